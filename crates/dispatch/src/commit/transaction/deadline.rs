//! The deadline of a transaction: progress extends it, and its timeout error names what the transaction last waited for.

use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::InDoubt;

use super::{IMMEDIATE_RETRIES_MAX, Phase, StallCause, Transaction};
use crate::commit::context::Context;

impl Transaction {
    pub(in crate::commit) fn extend_deadline(&mut self, context: &Context<'_>) {
        if self.conflicts < IMMEDIATE_RETRIES_MAX {
            self.deadline = self.deadline.max(context.now + context.request_timeout);
        }
    }

    pub(in crate::commit) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Caps the deadline at one request timeout from now, after CLIENT UNBLOCK has ended the wait for data.
    pub(in crate::commit) fn cap_deadline(&mut self, context: &Context<'_>) {
        self.deadline = self.deadline.min(context.now + context.request_timeout);
    }

    /// Records that the client has half-closed its connection. It may still read the reply, but has probably given up.
    pub(in crate::commit) fn note_end_of_input(&mut self) {
        self.is_half_closed = true;
    }

    /// Handles a leader's report that this transaction's lock request is queued behind another holder.
    pub(super) fn handle_lock_queued(&mut self, range: RangeId, context: &mut Context<'_>) {
        self.locking.handle_lock_queued(range, &mut context.outbox);
        if !dstore_wire::planted!(context.commits, KeepHoldsWhileQueued) {
            self.locking.handle_lock_stalled(range, &mut context.outbox);
        }
        // Do not extend the deadline for a half-closed client, which has probably given up. Metadata changes run one at a time, so this one
        // would delay the client's retry.
        if self.changes_metadata && self.is_half_closed {
            self.obstacle = StallCause::Queue;
            self.deadline = self.first_item().arrived + context.request_timeout;
        } else {
            self.extend_deadline(context);
        }
    }

    /// Extends the deadline of a metadata change (scripts, functions, indexes, users or settings) whenever a participant answers. Such a
    /// change needs more time because it waits for two Raft commits in every range.
    pub(super) fn extend_commit_deadline(&mut self, context: &Context<'_>) {
        if let Phase::Voting(id) = self.phase
            && self.changes_metadata
            && let Some(at) = context.commits.last_progress_at(id)
        {
            self.deadline = self.deadline.max(at + context.request_timeout);
        }
    }

    /// Whether the transaction should fail immediately because it needs a range that is down. Always false for a blocking command.
    pub(super) fn needs_down_range(&self, context: &Context<'_>) -> bool {
        let is_down = |range| context.outbox.ranges.route(range).is_down;
        self.work.waiting_command().is_none()
            && match &self.obstacle {
                StallCause::Range(range) => is_down(*range),
                StallCause::InDoubt(InDoubt { participants, .. }) => {
                    participants.iter().any(|participant| is_down(participant.range))
                }
                _ => false,
            }
    }

    pub(super) fn time_out(&mut self, context: &mut Context<'_>) {
        let why = match &self.obstacle {
            StallCause::Range(_) if context.outbox.ranges.range_of_all_keys().is_some() => {
                "no quorum of nodes answered".to_owned()
            }
            StallCause::Range(range) => format!("no quorum of range {range} answered"),
            StallCause::Busy(range) => format!("the leader of range {range} did not catch up with its writes"),
            StallCause::Replicas => "this node's replicas did not catch up".to_owned(),
            StallCause::Prepared => "a transaction on watched keys did not end".to_owned(),
            StallCause::Queue => "earlier transactions did not end".to_owned(),
            StallCause::Conflicts => "no attempt found its keys unchanged".to_owned(),
            StallCause::InDoubt(InDoubt { id, participants }) => {
                let silent = participants
                    .iter()
                    .find(|participant| context.outbox.ranges.participant(participant.range).is_none());
                let range =
                    silent.map_or("one of its ranges".to_owned(), |participant| format!("range {}", participant.range));
                format!("transaction {id} has locked a key, and no quorum of {range} answered")
            }
        };
        self.fail(&format!("NOQUORUM not executed: {why} within {} ms", context.request_timeout.as_millis()));
    }
}
