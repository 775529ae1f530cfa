//! Divides a large new collection or string into chunks of one log entry each (*portions*), which its range replicates
//! before the Prepare.

use dstore_kv::{Change, ViewError};
use dstore_range::eval::{NewRecords, WorkMemory};
use dstore_transaction::Locks;
use dstore_transaction::messages::Part;

use super::sources::{SOURCES_COVER_ALL_KEYS, Sources};
use crate::evaluation::StagedRecords;

impl Sources {
    /// Divides the records of large new values into chunks, and adds their keys and the chunk count to each range's
    /// entry in `shares`.
    pub(super) fn stage(
        &self,
        records: NewRecords,
        memory: Option<&WorkMemory>,
        shares: &mut [(Locks, Part)],
    ) -> Result<StagedRecords, ViewError> {
        let mut owned = vec![NewRecords::default(); shares.len()];
        // `shares` already has the main records of the values that were spilled to disk.
        for name in records.spilled {
            owned[self.owner(&name).expect(SOURCES_COVER_ALL_KEYS)].spilled.push(name);
        }
        for change in records.changes {
            let Change::Sub { key, .. } = &change else { unreachable!("only sub-records have generations") };
            let at = self.owner(key).expect(SOURCES_COVER_ALL_KEYS);
            shares[at].0.writes.add(key);
            owned[at].changes.push(change);
        }
        let mut staged = StagedRecords::default();
        // Without locks, no chunks are built: the evaluation only finds the keys that the next attempt must lock.
        for ((source, (_, part)), records) in self.all.iter().zip(shares).zip(owned).filter(|_| self.has_locks) {
            let portions = records.into_portions(self.limits(), memory)?;
            part.portions += portions.len() as u64;
            if let Some(range) = source.range() {
                staged.portions.extend(range, portions);
            }
        }
        Ok(staged)
    }
}
