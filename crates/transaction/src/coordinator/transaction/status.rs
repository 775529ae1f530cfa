//! What operators see of a transaction.

use dstore_storage::RangeId;

use super::{Obstacle, Phase, Transaction};
use crate::coordinator::Context;
use crate::coordinator::holding::Awaits;
use crate::messages::InDoubt;
use crate::status::OpenTransaction;

impl Transaction {
    pub(in crate::coordinator) fn status(&self, context: &Context) -> OpenTransaction {
        let (phase, range) = match (&self.phase, &self.obstacle) {
            (Phase::Backoff, Obstacle::Range(range) | Obstacle::Busy(range)) => ("backoff", Some(*range)),
            (Phase::Backoff, Obstacle::InDoubt(InDoubt { parties, .. })) => (
                "backoff",
                parties.iter().map(|party| party.range).find(|range| context.post.party(RangeId(*range)).is_none()),
            ),
            (Phase::Backoff | Phase::Ended, _) => ("backoff", None),
            (Phase::Holding(Awaits::Leader(range) | Awaits::Grant(range)), _) => ("holding", Some(range.0)),
            (Phase::Holding(Awaits::Replica(range)), _) => ("catching-up", Some(range.0)),
            (Phase::Drafting, _) => ("drafting", None),
            (Phase::Validating { pending, .. }, _) => ("validating", pending.first().map(|party| party.range)),
            (Phase::Staging(staging), _) => ("preparing", staging.range().map(|range| range.0)),
            (Phase::Voting(id), _) => ("preparing", context.commits.awaited(*id)),
            (Phase::Blocked, _) => ("blocked", None),
            (Phase::Following, _) => ("catching-up", None),
        };
        OpenTransaction {
            client: dstore_wire::client_of(self.request.origin.connection),
            arrived: self.item().arrived,
            phase,
            range: range.map(RangeId),
            awaits_hold: matches!(self.phase, Phase::Holding(Awaits::Grant(_))),
            conflicts: self.conflicts,
        }
    }
}
