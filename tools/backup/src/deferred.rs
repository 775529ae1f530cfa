//! [`DeferredChanges`]: makes the Prepare of a large transaction look like any other to the readers of the archive.
//!
//! Such a transaction logs its changes as [portions](DeferredPortion) before its Prepare. No restore point lies in between, so a replay
//! that meets the Prepare has met all portions.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::WriteOp;
use dstore_storage::layout::local;
use dstore_transaction::DeferredPortion;
use dstore_transaction::messages::{Id, Record};
use prost::Message as _;

/// The portions that a replay has met, until their transaction ends.
#[derive(Default)]
pub(crate) struct DeferredChanges {
    /// By range and lock.
    portions: BTreeMap<(u64, Id), Vec<Bytes>>,
    /// The lock of each prepared part that has portions, by range and transaction.
    locks: BTreeMap<(u64, Id), Id>,
}

impl DeferredChanges {
    /// Takes in the next entry of a range, and adds the deferred changes to the records of the parts that it prepares.
    pub(crate) fn add_to_prepares(&mut self, range: u64, entry: &mut Entry) -> Result<(), String> {
        for op in &mut entry.ops {
            match op {
                WriteOp::Put { key, value } if let Some((lock, _)) = local::decode_deferred(key) => {
                    // A slice would keep the whole decompressed frame in memory.
                    let portions = self.portions.entry((range, Id::from_numbers(lock))).or_default();
                    portions.push(Bytes::copy_from_slice(value));
                }
                WriteOp::Put { key, value } if let Some(id) = local::decode_transaction(key).map(Id::from_numbers) => {
                    self.complete_record((range, id), value)?;
                }
                WriteOp::Delete { key } if let Some(id) = local::decode_transaction(key).map(Id::from_numbers) => {
                    self.end_part((range, id));
                }
                WriteOp::DeleteRange { start, .. } if let Some((lock, _)) = local::decode_deferred(start) => {
                    self.portions.remove(&(range, Id::from_numbers(lock)));
                }
                WriteOp::Put { .. } | WriteOp::Delete { .. } | WriteOp::DeleteRange { .. } => {}
            }
        }
        Ok(())
    }

    fn complete_record(&mut self, (range, id): (u64, Id), stored: &mut Bytes) -> Result<(), String> {
        let malformed = || format!("transaction {id} is malformed");
        let mut record = Record::decode(stored.clone()).map_err(|_| malformed())?;
        if record.is_committed {
            self.end_part((range, id));
        } else if record.part.deferred_portions > 0 {
            let (part, lock) = (record.part.clone(), record.part.lock_id(id));
            let portions = self.portions.get(&(range, lock)).filter(|all| all.len() as u64 == part.deferred_portions);
            for portion in portions.ok_or_else(|| format!("changes of transaction {id} are missing"))? {
                let mut changes = DeferredPortion::read(portion.clone()).ok_or_else(malformed)?.changes;
                changes.iter_mut().for_each(|change| part.renumber_deferred(change));
                record.part.changes.append(&mut changes);
            }
            self.locks.insert((range, id), lock);
            *stored = record.encode_to_vec().into();
        }
        Ok(())
    }

    fn end_part(&mut self, (range, id): (u64, Id)) {
        if let Some(lock) = self.locks.remove(&(range, id)) {
            self.portions.remove(&(range, lock));
        }
    }
}
