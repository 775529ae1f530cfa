//! The deadline of a transaction: progress extends it, and its timeout error names the last obstacle.

use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::InDoubt;

use super::{Obstacle, Phase, QUICK_CONFLICTS, Transaction};
use crate::commit::context::Context;

impl Transaction {
    pub(in crate::commit) fn prolong(&mut self, context: &Context<'_>) {
        if self.conflicts < QUICK_CONFLICTS {
            self.deadline = self.deadline.max(context.now + context.request_timeout);
        }
    }

    pub(in crate::commit) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Caps the deadline at one request timeout from now, after CLIENT UNBLOCK has ended the wait for data.
    pub(in crate::commit) fn hurry(&mut self, context: &Context<'_>) {
        self.deadline = self.deadline.min(context.now + context.request_timeout);
    }

    /// The transaction's client has closed its sending side. It may still read the reply, but has probably given up.
    pub(in crate::commit) fn note_end_of_input(&mut self) {
        self.is_half_closed = true;
    }

    /// One of the transaction's locks waits in the queue of a range.
    pub(super) fn handle_queued(&mut self, range: RangeId, context: &mut Context<'_>) {
        self.locking.note_queued(range, &mut context.outbox);
        if !dstore_wire::planted!(context.commits, KeepHoldsWhileQueued) {
            self.locking.note_stalled(range, &mut context.outbox);
        }
        // Metadata changes run one at a time. Without a fixed deadline, a client that gives up and retries would queue behind its own requests.
        if self.changes_metadata && self.is_half_closed {
            self.obstacle = Obstacle::Queue;
            self.deadline = self.item().arrived + context.request_timeout;
        } else {
            self.prolong(context);
        }
    }

    /// Extends the deadline of a metadata change after each participant's answer, because the change waits for two commits in every range.
    pub(super) fn prolong_commit(&mut self, context: &Context<'_>) {
        if let Phase::Voting(id) = self.phase
            && self.changes_metadata
            && let Some(at) = context.commits.advanced_at(id)
        {
            self.deadline = self.deadline.max(at + context.request_timeout);
        }
    }

    /// Whether the transaction should fail at once because it needs a range that is down. Never true for a blocking command.
    pub(super) fn is_hopeless(&self, context: &Context<'_>) -> bool {
        let is_down = |range| context.outbox.ranges.route(range).is_down;
        self.work.waiting_command().is_none()
            && match &self.obstacle {
                Obstacle::Range(range) => is_down(*range),
                Obstacle::InDoubt(InDoubt { participants, .. }) => {
                    participants.iter().any(|participant| is_down(participant.range))
                }
                _ => false,
            }
    }

    pub(super) fn time_out(&mut self, context: &mut Context<'_>) {
        let why = match &self.obstacle {
            Obstacle::Range(range) => format!("no quorum of range {range} answered"),
            Obstacle::Busy(range) => format!("the leader of range {range} did not catch up with its writes"),
            Obstacle::Replicas => "this node's replicas did not catch up".to_owned(),
            Obstacle::Prepared => "a transaction on watched keys did not end".to_owned(),
            Obstacle::Queue => "earlier transactions did not end".to_owned(),
            Obstacle::Conflicts => "no attempt found its keys unchanged".to_owned(),
            Obstacle::InDoubt(InDoubt { id, participants }) => {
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
