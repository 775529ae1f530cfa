//! The changes of a transaction can be too many for its Prepare. This module divides them into portions of one log entry each, which their
//! ranges log before the transaction prepares.

use dstore_kv::{Change, ViewError};
use dstore_range::eval::{SpillingMemoryBudget, StagedChanges};
use dstore_transaction::Locks;
use dstore_transaction::messages::Part;

use super::sources::{EvaluationInputs, MISSING_SOURCE_MESSAGE};
use crate::evaluation::StagedRecords;

impl EvaluationInputs {
    /// Divides the staged changes into portions. Adds the written keys and the number of portions to each range's entry in `shares`.
    pub(super) fn divide_into_portions(
        &self,
        all: StagedChanges,
        memory: Option<&SpillingMemoryBudget>,
        shares: &mut [(Locks, Part)],
    ) -> Result<StagedRecords, ViewError> {
        let mut owned = vec![StagedChanges { defers_all: all.defers_all, ..StagedChanges::default() }; shares.len()];
        // The heads of the spilled values are among the other changes, and so their keys are locked.
        for name in all.spilled {
            owned[self.owner_position(&name).expect(MISSING_SOURCE_MESSAGE)].spilled.push(name);
        }
        for (changes, are_deferred) in [(all.changes, false), (all.deferred, true)] {
            for change in changes {
                let (Change::Key { key, .. } | Change::Sub { key, .. }) = &change else {
                    unreachable!("a flush is never staged")
                };
                let at = self.owner_position(key).expect(MISSING_SOURCE_MESSAGE);
                shares[at].0.writes.add(key);
                shares[at].1.deferred_keys += u64::from(matches!(change, Change::Key { .. }));
                if are_deferred { &mut owned[at].deferred } else { &mut owned[at].changes }.push(change);
            }
        }
        let mut staged = StagedRecords::default();
        // An attempt that holds no locks builds no portions: it only finds the keys that the next attempt must lock.
        for ((source, (_, part)), changes) in self.all.iter().zip(shares).zip(owned).filter(|_| self.has_locks) {
            let (portions, deferred) = changes.into_portions(self.limits(), memory)?;
            (part.portions, part.deferred_portions) = (portions.len() as u64, deferred);
            if let Some(range) = source.range() {
                staged.portions.extend(range, portions);
            }
        }
        Ok(staged)
    }
}
