//! Validates a long-running read as soon as it has taken its snapshot, before it finishes executing.

use dstore_resp::CommandId;
use dstore_transaction::messages::{Assumptions, Part};

use super::Transaction;
use crate::commit::context::Context;

impl Transaction {
    /// Asks the leaders to validate a background read as soon as it has taken its snapshot under locks. Validation releases the locks, so
    /// writers need not wait for the read to finish.
    pub(super) fn validate_snapshot_and_unlock(&mut self, assumptions: &Assumptions, context: &mut Context<'_>) {
        let (lock_number, batch) = (self.locking.lock_request_number(), &self.work);
        if lock_number == 0
            || !batch.only_reads()
            || batch.watches()
            || self.first_item().work.commands().iter().any(|command| command.spec.id == CommandId::KvWatch)
            || self.locking.wanted_locks().values().any(|locks| !locks.writes.is_empty())
        {
            return;
        }
        mark!(TransactionFrozen);
        let changed_at = self.locking.last_change_timestamps();
        self.frozen_at = assumptions.stamp;
        let code = &self.used_code;
        let parts = self.locking.wanted_locks().iter().map(|(range, locks)| {
            let (assumptions, since) =
                (Assumptions { needs_time: true, ..assumptions.clone() }, *changed_at.get(range)?);
            Some((
                context.outbox.ranges.participant(*range)?,
                Part {
                    assumptions,
                    since,
                    locks: locks.into(),
                    lock_number,
                    used_code: Some(code.into()),
                    ..Part::default()
                },
            ))
        });
        if let Some((participants, parts)) = parts.collect::<Option<(Vec<_>, Vec<_>)>>() {
            self.locking.release(&participants, &mut context.outbox);
            self.validate(participants, parts, context);
        }
    }
}
