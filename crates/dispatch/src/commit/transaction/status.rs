//! What operators see of a transaction.

use dstore_transaction::messages::InDoubt;

use super::{Obstacle, Phase, Transaction};
use crate::cache::RangeCache;
use crate::commit::commits::Commits;
use crate::commit::locking::Awaits;
use crate::status::OpenTransaction;

impl Transaction {
    pub(in crate::commit) fn status(&self, ranges: &RangeCache, commits: &Commits) -> OpenTransaction {
        let (phase, range) = match (&self.phase, &self.obstacle) {
            (Phase::Backoff, Obstacle::Range(range) | Obstacle::Busy(range)) => ("backoff", Some(*range)),
            (Phase::Backoff, Obstacle::InDoubt(InDoubt { participants, .. })) => (
                "backoff",
                participants
                    .iter()
                    .map(|participant| participant.range)
                    .find(|range| ranges.participant(*range).is_none()),
            ),
            (Phase::Backoff | Phase::Ended, _) => ("backoff", None),
            (Phase::Locking(Awaits::Leader(range) | Awaits::Grant(range)), _) => ("holding", Some(*range)),
            (Phase::Locking(Awaits::Replica(range)), _) => ("catching-up", Some(*range)),
            (Phase::Evaluating { .. }, _) => ("drafting", None),
            (Phase::Validating { pending, .. }, _) => {
                ("validating", pending.first().map(|participant| participant.range))
            }
            (Phase::Staging(staging), _) => ("preparing", staging.range()),
            (Phase::Voting(id), _) => ("preparing", commits.awaited(*id)),
            (Phase::Idle, _) => ("blocked", None),
        };
        OpenTransaction {
            awaits_lock: matches!(self.phase, Phase::Locking(Awaits::Grant(_))),
            conflicts: self.conflicts,
            ..OpenTransaction::waiting(phase, range)
        }
    }
}
