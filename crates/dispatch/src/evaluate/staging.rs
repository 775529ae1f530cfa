//! A new collection or string can be too large for a transaction's Prepare message. This module splits it into chunks of one Raft log entry
//! each (`portions` in the code), which its range replicates before the transaction prepares.

use dstore_kv::{Change, ViewError};
use dstore_range::eval::{NewValueRecords, SpillingMemoryBudget};
use dstore_transaction::Locks;
use dstore_transaction::messages::Part;

use super::sources::{EvaluationInputs, MISSING_SOURCE_MESSAGE};
use crate::evaluation::StagedRecords;

impl EvaluationInputs {
    /// Splits large new values into chunks that each fit in one Raft log entry. Adds the written keys and the number of chunks to each
    /// range's entry in `shares`.
    pub(super) fn stage_large_values(
        &self,
        records: NewValueRecords,
        memory: Option<&SpillingMemoryBudget>,
        shares: &mut [(Locks, Part)],
    ) -> Result<StagedRecords, ViewError> {
        let mut owned = vec![NewValueRecords::default(); shares.len()];
        // The keys of values spilled to disk are already in the lock sets.
        for name in records.spilled {
            owned[self.owner_position(&name).expect(MISSING_SOURCE_MESSAGE)].spilled.push(name);
        }
        for change in records.changes {
            let Change::Sub { key, .. } = &change else { unreachable!("only sub-records have generations") };
            let at = self.owner_position(key).expect(MISSING_SOURCE_MESSAGE);
            shares[at].0.writes.add(key);
            owned[at].changes.push(change);
        }
        let mut staged = StagedRecords::default();
        // An attempt that holds no locks builds no chunks: it only finds the keys that the next attempt must lock.
        for ((source, (_, part)), records) in self.all.iter().zip(shares).zip(owned).filter(|_| self.has_locks) {
            let portions = records.into_chunks(self.limits(), memory)?;
            part.portions += portions.len() as u64;
            if let Some(range) = source.range() {
                staged.portions.extend(range, portions);
            }
        }
        Ok(staged)
    }
}
