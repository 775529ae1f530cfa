//! What operators see of a transaction.

use dstore_transaction::messages::InDoubt;

use super::{Obstacle, Phase, Transaction};
use crate::cache::RangeCache;
use crate::commit::commits::Commits;
use crate::commit::holding::Awaits;
use crate::status::OpenTransaction;

impl Transaction {
    pub(in crate::commit) fn status(&self, ranges: &RangeCache, commits: &Commits) -> OpenTransaction {
        let (phase, range) = match (&self.phase, &self.obstacle) {
            (Phase::Backoff, Obstacle::Range(range) | Obstacle::Busy(range)) => ("backoff", Some(*range)),
            (Phase::Backoff, Obstacle::InDoubt(InDoubt { parties, .. })) => {
                ("backoff", parties.iter().map(|party| party.range).find(|range| ranges.party(*range).is_none()))
            }
            (Phase::Backoff | Phase::Ended, _) => ("backoff", None),
            (Phase::Holding(Awaits::Leader(range) | Awaits::Grant(range)), _) => ("holding", Some(*range)),
            (Phase::Holding(Awaits::Replica(range)), _) => ("catching-up", Some(*range)),
            (Phase::Drafting { .. }, _) => ("drafting", None),
            (Phase::Validating { pending, .. }, _) => ("validating", pending.first().map(|party| party.range)),
            (Phase::Staging(staging), _) => ("preparing", staging.range()),
            (Phase::Voting(id), _) => ("preparing", commits.awaited(*id)),
            (Phase::Idle, _) => ("blocked", None),
        };
        OpenTransaction {
            awaits_hold: matches!(self.phase, Phase::Holding(Awaits::Grant(_))),
            conflicts: self.conflicts,
            ..OpenTransaction::waiting(phase, range)
        }
    }
}
