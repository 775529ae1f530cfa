//! Reports a transaction's phase and the cause of its current wait, for operators.

use dstore_raft::NodeId;
use dstore_storage::RangeId;
use dstore_transaction::messages::{Id, InDoubt};
use dstore_wire::waits::Cause;

use super::{Phase, StallCause, Transaction};
use crate::cache::RangeCache;
use crate::commit::commits::Commits;
use crate::commit::locking::LockWait;
use crate::status::OpenTransaction;

impl Transaction {
    /// Returns why the transaction is waiting, and for which node. Returns `None` when its commands are executing or the range leaders are
    /// voting, because the evaluator and the leaders report those waits themselves.
    pub(in crate::commit) fn wait(&self, ranges: &RangeCache, commits: &Commits) -> Option<(Cause, Option<NodeId>)> {
        let at_leader = |cause, range| ranges.leader(range).map_or((Cause::Leader, None), |node| (cause, Some(node)));
        Some(match &self.phase {
            Phase::Backoff => match self.obstacle {
                StallCause::Range(_) => (Cause::Leader, None),
                StallCause::Busy(range) => at_leader(Cause::Peer, range),
                StallCause::Replicas => (Cause::Peer, None),
                StallCause::InDoubt(_) | StallCause::Conflicts | StallCause::Prepared | StallCause::Queue => {
                    (Cause::Lock, None)
                }
            },
            Phase::Locking(LockWait::Leader(_)) => (Cause::Leader, None),
            Phase::Locking(LockWait::Grant(range)) => at_leader(Cause::Lock, *range),
            Phase::Locking(LockWait::Replica(range)) => at_leader(Cause::Peer, *range),
            Phase::Validating { pending, .. } => at_leader(Cause::Peer, pending.first()?.range),
            Phase::Staging(staging) => at_leader(Cause::Peer, staging.current_chunk_range()?),
            Phase::Voting(id) if ranges.leader(commits.awaited_range(*id)?).is_none() => (Cause::Leader, None),
            Phase::Idle => (Cause::Lock, None),
            Phase::Voting(_) | Phase::CollectingKeys | Phase::Evaluating { .. } | Phase::Ended => return None,
        })
    }

    /// Whether the transaction waits for an answer of this range's leader.
    pub(in crate::commit) fn awaits_range(&self, range: RangeId, commits: &Commits) -> bool {
        match &self.phase {
            Phase::Voting(id) => commits.pending_participants(*id).iter().any(|participant| participant.range == range),
            Phase::Validating { pending, .. } => pending.iter().any(|participant| participant.range == range),
            Phase::Locking(awaits) => matches!(awaits, LockWait::Grant(asked) if *asked == range),
            Phase::Staging(staging) => staging.current_chunk_range() == Some(range),
            Phase::Backoff | Phase::CollectingKeys | Phase::Evaluating { .. } | Phase::Idle | Phase::Ended => false,
        }
    }

    /// Whether the transaction waits for the leaders to vote on this attempt, or to replicate its large values.
    pub(in crate::commit) fn awaits_answers(&self, attempt: Id) -> bool {
        matches!(self.phase, Phase::Voting(id) | Phase::Validating { id, .. } if id == attempt)
            || matches!(self.phase, Phase::Staging(_))
    }

    pub(in crate::commit) fn status(&self, ranges: &RangeCache, commits: &Commits) -> OpenTransaction {
        let (phase, range) = match (&self.phase, &self.obstacle) {
            (Phase::Backoff, StallCause::Range(range) | StallCause::Busy(range)) => ("backoff", Some(*range)),
            (Phase::Backoff, StallCause::InDoubt(InDoubt { participants, .. })) => (
                "backoff",
                participants
                    .iter()
                    .map(|participant| participant.range)
                    .find(|range| ranges.participant(*range).is_none()),
            ),
            (Phase::Backoff | Phase::Ended, _) => ("backoff", None),
            (Phase::Locking(LockWait::Leader(range) | LockWait::Grant(range)), _) => ("holding", Some(*range)),
            (Phase::Locking(LockWait::Replica(range)), _) => ("catching-up", Some(*range)),
            (Phase::CollectingKeys | Phase::Evaluating { .. }, _) => ("drafting", None),
            (Phase::Validating { pending, .. }, _) => {
                ("validating", pending.first().map(|participant| participant.range))
            }
            (Phase::Staging(staging), _) => ("preparing", staging.current_chunk_range()),
            (Phase::Voting(id), _) => ("preparing", commits.awaited_range(*id)),
            (Phase::Idle, _) => ("blocked", None),
        };
        OpenTransaction {
            awaits_lock: matches!(self.phase, Phase::Locking(LockWait::Grant(_))),
            conflicts: self.conflicts,
            ..OpenTransaction::waiting(phase, range)
        }
    }
}
