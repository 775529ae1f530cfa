//! Merges two adjacent ranges: the left one absorbs the right one.
//!
//! The ranges have separate Raft logs, but must agree on whether the merge happens. Each leader logs its progress in its range's
//! [`LocalDescriptor`], and chooses its next step from the other range's applied descriptor:
//!
//! 1. The right range *freezes*: it logs that it has stopped serving.
//! 2. Once all its replicas have stored that entry, it logs that it is *ready*.
//! 3. The left range logs the merge.
//!
//! The left range absorbs only a ready range, and a ready range aborts only after the left one has. So they never decide differently. To
//! abort, a range keeps its key span and sets its descriptor's version (`generation`) to the number of the merge's [`Plan`].

use dstore_raft::{ProgressState, Time};
use dstore_storage::{Engine, LogIndex, Position, RangeId};
use dstore_wire::plan::Plan;
use dstore_wire::planted;

use super::{InFlightWork, SplitMergeDriver, SplitMergeJob, entries};
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::ownership::stored_descriptor;
use crate::eval::view::IoMode;
use crate::format::feeds::LocalFeeds;
use crate::format::shape::{AbsorbedRange, FreezePoint, FrozenForMerge, LocalDescriptor, SplitMergePhase};
use crate::leader::proposals::Proposals;
use crate::replica::applied::AppliedState;

/// How long the right range of a merge waits for background writes, long transactions and lagging replicas, in election timeouts.
const MERGE_WAIT_ELECTION_TIMEOUTS: u32 = 3;

/// How far the right range of a merge has got with freezing, so that its left neighbour can absorb it.
#[derive(Debug)]
pub(super) enum MergeFreeze {
    /// Before the merge, the range waits for its background writes and long transactions to end, and for lagging replicas to catch up.
    Waiting { plan: u64, until: Time },
    /// The range refuses new transactions, and waits until the existing ones have ended and their records are deleted.
    Draining { plan: u64, until: Time },
    /// The range has logged that it no longer serves, and waits for all replicas to store that log entry. The fields are the time at which
    /// the wait began, and the entry's position.
    Sealed(Time, Position),
}

/// Whether no membership change is under way, and all replicas are replicating and have the log durably up to `index`.
fn is_fully_replicated(index: LogIndex, context: &Context<'_, impl Engine>) -> bool {
    let status = context.replica.raft().status();
    let follows = |peer: &dstore_raft::PeerStatus| {
        peer.state == ProgressState::Replicate && context.now.mono.since(peer.heard_at) < context.election_timeout() / 2
    };
    !status.configuration.is_joint()
        && status.durable >= index
        && status.peers.iter().all(|peer| follows(peer) && peer.matched >= index)
}

impl SplitMergeDriver {
    /// Advances a merge in the right range, which is the one to be absorbed. Once neither range is busy with another split or merge, this
    /// range prepares to stop serving. If the left range has aborted the merge, this range aborts too.
    pub(super) fn advance_merge_as_right(
        &mut self,
        plan: &Plan,
        left: Option<&LocalDescriptor>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> bool {
        let Some(left) = left.filter(|left| left.span.end == context.descriptor().span.start) else { return false };
        self.job = match self.job {
            None if left.phase.is_none() && left.generation < plan.number => {
                let until = context.now.mono + MERGE_WAIT_ELECTION_TIMEOUTS * context.election_timeout();
                Some(SplitMergeJob::Seal(MergeFreeze::Waiting { plan: plan.number, until }))
            }
            None | Some(SplitMergeJob::Seal(_)) if left.generation == plan.number => {
                self.abort_merge(plan.number, proposals, context)
            }
            _ => return false,
        };
        true
    }

    pub(super) fn step_merge_freeze(
        &mut self,
        sealing: MergeFreeze,
        activity: &InFlightWork<'_>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Option<SplitMergeJob> {
        let (now, timeout, shape) = (context.now.mono, context.election_timeout(), context.descriptor());
        let is_good_moment = !activity.has_long_work && is_fully_replicated(LogIndex(1), context);
        match (sealing, &shape.phase) {
            (MergeFreeze::Waiting { plan, .. } | MergeFreeze::Draining { plan, .. }, _)
                if activity.participant.is_empty() && is_good_moment =>
            {
                self.pause_serving(proposals, context);
                self.log_descriptor(
                    &LocalDescriptor {
                        phase: Some(SplitMergePhase::Sealed(FrozenForMerge { plan, ..FrozenForMerge::default() })),
                        ..shape
                    },
                    proposals,
                    context,
                );
                Some(SplitMergeJob::Resume)
            }
            (MergeFreeze::Waiting { plan, .. }, _) if is_good_moment => {
                Some(SplitMergeJob::Seal(MergeFreeze::Draining { plan, until: now + timeout * 3 / 4 }))
            }
            (MergeFreeze::Waiting { plan, until } | MergeFreeze::Draining { plan, until }, _) if until <= now => {
                self.abort_merge(plan, proposals, context)
            }
            (sealing @ MergeFreeze::Sealed(since, Position { index, term }), Some(SplitMergePhase::Sealed(sealed)))
                if sealed.seal.is_none() =>
            {
                if is_fully_replicated(index, context) {
                    let members = context.replica.raft().configuration().members().iter().map(|node| node.0).collect();
                    let ready = FrozenForMerge {
                        plan: sealed.plan,
                        seal: Some(FreezePoint { index: index.0, term: term.0 }),
                        members,
                    };
                    self.log_descriptor(
                        &LocalDescriptor { phase: Some(SplitMergePhase::Sealed(ready)), ..shape },
                        proposals,
                        context,
                    );
                } else if since + timeout / 2 <= now {
                    return self.abort_merge(sealed.plan, proposals, context);
                }
                Some(SplitMergeJob::Seal(sealing))
            }
            (sealing, _) => Some(SplitMergeJob::Seal(sealing)),
        }
    }

    /// Aborts a merge. Returns the next state.
    fn abort_merge(
        &mut self,
        plan: u64,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Option<SplitMergeJob> {
        tracing::info!(
            "range {}: a merge is declined, since a node lags or work on the keys does not end",
            context.replica.id()
        );
        self.log_split_or_merge_abort(plan, proposals, context)
    }

    /// Advances a merge in the left range, by absorbing the right range once that is ready. Aborts if one of this range's nodes lacks the
    /// entry that froze the right range, or if lagging replicas or long-running work delay the merge for too long.
    pub(super) fn advance_merge_as_left(
        &mut self,
        plan: &Plan,
        activity: &InFlightWork<'_>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, NodeError> {
        let (right, now) = (RangeId(plan.right), context.now.mono);
        let shape = stored_descriptor(context.replica.state().engine(), right)?;
        // This node has no replica of the right range, and might never get one, because a range that is frozen for a
        // merge adds no replicas.
        if shape.is_none() && self.job.is_none() && context.descriptor().phase.is_none() {
            self.job = self.abort_merge(plan.number, proposals, context);
            return Ok(true);
        }
        let Some(LocalDescriptor {
            span,
            phase: Some(SplitMergePhase::Sealed(FrozenForMerge { plan: number, seal: Some(seal), members })),
            ..
        }) = shape
        else {
            return Ok(false);
        };
        let until = match self.job {
            _ if number != plan.number || span.start != context.descriptor().span.end => return Ok(false),
            None => now + context.election_timeout() / 4,
            Some(SplitMergeJob::Absorb(until)) => until,
            Some(_) => return Ok(false),
        };
        let have_seal = context.replica.raft().configuration().members().iter().all(|node| members.contains(&node.0));
        // Wait until every replica has data. An empty one could get a pre-merge snapshot after its node has already dropped the right
        // range.
        self.job = if have_seal && is_fully_replicated(LogIndex(1), context) && !activity.has_long_work {
            self.pause_serving(proposals, context);
            self.log_merge(
                plan.number,
                AbsorbedRange { range: plan.right, seal },
                &LocalDescriptor { span, ..LocalDescriptor::default() },
                proposals,
                context,
            )?;
            Some(SplitMergeJob::Resume)
        } else if have_seal && now < until {
            self.job = Some(SplitMergeJob::Absorb(until));
            return Ok(false);
        } else {
            self.abort_merge(plan.number, proposals, context)
        };
        Ok(true)
    }

    /// Logs the merge entry. Its timestamp is above every timestamp that the right range has used.
    fn log_merge(
        &mut self,
        plan: u64,
        absorbed: AbsorbedRange,
        right: &LocalDescriptor,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), NodeError> {
        let (id, left) = (RangeId(absorbed.range), context.descriptor());
        let applied = AppliedState::decode(
            dstore_storage::Reader::get(context.replica.state().engine(), &AppliedState::key(id))?.as_deref(),
        )?;
        proposals.begin_entry_after_timestamp(context.now, applied.stamp, context.replica);
        let feeds = LocalFeeds { view: &context.replica.state().view(IoMode::Blocking), range: id }.all()?.len() as u64;
        let first = proposals.reserve_versions(context.now, feeds + 1, context.replica);
        let view = proposals.view(IoMode::Blocking, context.replica);
        let ops =
            entries::merge_ops((context.replica.id(), &left.span), (id, &right.span), first..first + feeds + 1, &view)?;
        let ops = if planted!(context.replica, DropRightCounts) { Vec::new() } else { ops };
        ops.into_iter().for_each(|op| proposals.append_internal_op(context.now, op, context.replica));
        let span = left.span.start..right.span.end.clone();
        self.log_descriptor(
            &LocalDescriptor { span, generation: plan, phase: Some(SplitMergePhase::Absorbed(absorbed)) },
            proposals,
            context,
        );
        Ok(())
    }
}
