//! Divides a large collection or string that an evaluation creates into portions, which its range logs before the Prepare.

use dstore_kv::{Change, ViewError};
use dstore_range::eval::{NewRecords, WorkMemory};
use dstore_transaction::Locks;
use dstore_transaction::messages::Part;

use super::sources::{HAVE_ALL_KEYS, Sources};
use crate::evaluation::StagedRecords;

impl Sources {
    /// Divides new records into portions, and adds their keys and their number to the share of each source.
    pub(super) fn stage(
        &self,
        records: NewRecords,
        memory: Option<&WorkMemory>,
        shares: &mut [(Locks, Part)],
    ) -> Result<StagedRecords, ViewError> {
        let mut owned = vec![NewRecords::default(); shares.len()];
        // The shares have the heads of the spilled values already.
        for name in records.spilled {
            owned[self.owner(&name).expect(HAVE_ALL_KEYS)].spilled.push(name);
        }
        for change in records.changes {
            let Change::Sub { key, .. } = &change else { unreachable!("only sub-records have generations") };
            let at = self.owner(key).expect(HAVE_ALL_KEYS);
            shares[at].0.writes.add(key);
            owned[at].changes.push(change);
        }
        let mut staged = StagedRecords::default();
        // Without locks, no portions are built: the evaluation only finds the keys that the next attempt must lock.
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
