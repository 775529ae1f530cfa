//! The steps by which a leader splits a new range (the child) off its own. The leader counts the child's keys, copies its records, waits
//! for prepared transactions to end, stops serving, and logs the split.

use std::ops::Range;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::Caching;
use dstore_storage::layout::local;
use dstore_storage::{Engine, RangeId};
use dstore_transaction::{KeySet, Locks};
use dstore_wire::plan::Plan;
use dstore_wire::planted;

use super::mover::RecordMover;
use super::{InFlightWork, SplitMergeDriver, SplitMergeJob, entries, level_20};
use crate::context::Context;
use crate::division::SplitTracker;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::format::shape::{LocalDescriptor, SplitChildState, SplitMergePhase};
use crate::job::JobOutput;
use crate::leader::proposals::Proposals;
use crate::tally::KeyStats;

/// How long a split waits for background writes and long transactions, in election timeouts. After that, the split proceeds and forces them
/// to restart. The wait is bounded because new ones may keep arriving, and later splits and merges wait for this split.
const SPLIT_WAIT_ELECTION_TIMEOUTS: u32 = 30;

/// A split that the leader is preparing. The Raft entry that creates the new range is not in the log yet.
#[derive(Debug)]
pub(super) struct Split {
    plan: u64,
    child: RangeId,
    /// The span of user keys whose number and size the split must determine. This is the new range's span, or all keys in the cluster's
    /// first split, which creates the metadata range.
    counted: Range<Bytes>,
    mover: Option<RecordMover>,
    /// Until this time, the leader refuses new transactions on the child range's keys, so that the prepared ones can drain.
    drains_until: Option<Time>,
    /// The earliest time at which to try the split again, after prepared transactions did not end in time.
    retry_at: Time,
    /// The time at which the split stops waiting for background writes and long transactions. `None` until the split first has to wait for
    /// one.
    yields_until: Option<Time>,
}

impl Split {
    pub(super) fn split_key(&self) -> Option<&Bytes> {
        level_20::takes_keys(self.child).then_some(&self.counted.start)
    }

    /// Whether records are left to be copied to the new range.
    pub(super) fn is_copying(&self) -> bool {
        self.mover.as_ref().is_some_and(|mover| !mover.is_done())
    }

    pub(super) fn refuses_prepare(&self, locks: &Locks) -> bool {
        self.drains_until.is_some() && self.child_span_locks().conflict_with(locks)
    }

    fn child_span_locks(&self) -> Locks {
        Locks { reads: KeySet::default(), writes: self.counted.clone().into() }
    }
}

/// Begins to count the keys and copy the records that a split gives to the new range. The count runs in the background, on a snapshot of
/// the applied data.
fn begin_counting_and_copying(split: &mut Split, context: &mut Context<'_, impl Engine>) {
    let (range, token) = (context.replica.id(), context.scheduler.next_token());
    let data = context.replica.state().engine().freeze(Caching::Pass);
    let (division, count) = SplitTracker::begin((range, token), split.counted.clone(), data);
    context.replica.state_mut().begin_split_tracking(division);
    context.scheduler.spawn_job(range, token, || {
        Ok(count()?.map_or(JobOutput::Nothing, |tally| JobOutput::KeyStats(Box::new(tally))))
    });
    split.mover = level_20::takes_keys(split.child)
        .then(|| RecordMover::for_copy_to_child(range, split.child, split.counted.start.clone()));
    split.drains_until = None;
}

impl SplitMergeDriver {
    /// Begins the split that `plan` describes, and returns true. Returns false if the range is still busy with a split or merge, or if the
    /// plan does not fit the range.
    pub(super) fn begin_split(
        &mut self,
        plan: &Plan,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> bool {
        let child = RangeId(plan.right);
        let counted = match context.replica.state().descriptor() {
            _ if self.job.is_some() => return false,
            shape if let Some(all) = level_20::counted_span(shape, child) => all,
            Some(shape)
                if plan.right == plan.number
                    && shape.span.start < plan.split_key
                    && plan.split_key < shape.span.end =>
            {
                let dividing = LocalDescriptor { phase: Some(SplitMergePhase::Dividing(plan.right)), ..shape.clone() };
                if shape.phase.is_none() {
                    proposals.propose_open_entry(context.replica);
                    self.log_descriptor(&dividing, proposals, context);
                }
                plan.split_key.clone()..dividing.span.end
            }
            _ => return false,
        };
        let split = Split {
            plan: plan.number,
            child,
            counted,
            mover: None,
            drains_until: None,
            retry_at: context.now.mono,
            yields_until: None,
        };
        context.replica.state_mut().end_split_tracking();
        self.job = Some(SplitMergeJob::Split(Box::new(split)));
        true
    }

    pub(super) fn step_split(
        &mut self,
        mut split: Box<Split>,
        activity: &InFlightWork<'_>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<SplitMergeJob, NodeError> {
        let Some(division) = context.replica.state_mut().pending_split_mut() else {
            // Start to count and copy the child's records, or start over after a database flush.
            begin_counting_and_copying(&mut split, context);
            self.has_more = true;
            return Ok(SplitMergeJob::Split(split));
        };
        let (changed, tally) = (std::mem::take(division.keys_to_recopy_mut()), division.child_key_stats().cloned());
        if let Some(mover) = split.mover.as_mut().filter(|_| !planted!(context.replica, CopyNothing)) {
            if !changed.is_empty() {
                let ops = mover.ops_to_update_child(&changed, &proposals.view(IoMode::Blocking, context.replica))?;
                self.log_moved_records(ops, proposals, context);
            }
            if !mover.is_done() {
                self.move_next_records(mover, proposals, context)?;
                return Ok(SplitMergeJob::Split(split));
            }
        }
        match tally {
            // The child inherits the Raft membership at this entry, so no membership change may be under way.
            Some(tally) if self.is_paused && !context.replica.raft().configuration().is_joint() => {
                self.log_split(&split, &tally, proposals, context)?;
                return Ok(SplitMergeJob::Resume);
            }
            Some(_) if !self.is_paused => self.drain_for_split(&mut split, activity, proposals, context),
            Some(_) | None => {}
        }
        Ok(SplitMergeJob::Split(split))
    }

    /// Waits for the prepared transactions on the new range's keys to finish, and then pauses this range for the split.
    fn drain_for_split(
        &mut self,
        split: &mut Split,
        activity: &InFlightWork<'_>,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) {
        let (now, timeout) = (context.now.mono, context.election_timeout());
        let is_changing = context.replica.raft().configuration().is_joint();
        let yields = activity.has_long_work
            && now < *split.yields_until.get_or_insert(now + SPLIT_WAIT_ELECTION_TIMEOUTS * timeout);
        // Wait until the search indexes are split too, or searches in the child would be slow. Do not wait while disks are nearly full,
        // since indexing is stopped then.
        let lacks_sections = split.split_key().is_some_and(|split_key| !proposals.indexer.is_divided_at(split_key))
            && context.executor.settings().state.growth.is_none();
        if now < split.retry_at || yields || is_changing || lacks_sections {
            split.drains_until = None;
        } else if !activity.participant.prepared_transactions().any(|it| {
            it.part.assumptions.changes_metadata || split.child_span_locks().conflict_with(&Locks::of(it.part))
        }) {
            self.pause_serving(proposals, context);
        } else if *split.drains_until.get_or_insert(now + timeout / 4) <= now {
            (split.drains_until, split.retry_at) = (None, now + timeout);
        }
    }

    /// Logs the split entry. All earlier writes must be applied, counted and copied.
    fn log_split(
        &mut self,
        split: &Split,
        tally: &KeyStats,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), NodeError> {
        for op in split.split_key().map(|split_key| proposals.indexer.clip(split_key)).unwrap_or_default() {
            mark!(SectionDivided);
            proposals.append_internal_op(context.now, op, context.replica);
            proposals.propose_entry_if_half_full(context.replica);
        }
        let (range, view) = (context.replica.id(), proposals.view(IoMode::Blocking, context.replica));
        let (ops, span, phase) = if let Some((ops, phase)) = level_20::convert((range, split.child), tally, &view)? {
            (ops, split.counted.clone(), phase)
        } else {
            let Range { start: split_key, end } = split.counted.clone();
            let expiring = dstore_kv::expiring_counts(&view, range)?
                .map(|_| local::encode_counts(tally.expiring_key_counts().values()));
            let (keys, bytes) = (tally.key_counts().values().into(), tally.bytes().values().into());
            let child = SplitChildState { child: split.child.0, end, keys, bytes, expiring };
            (
                entries::split_ops(range, tally, &view)?,
                context.descriptor().span.start..split_key,
                SplitMergePhase::Divided(child),
            )
        };
        ops.into_iter().for_each(|op| proposals.append_internal_op(context.now, op, context.replica));
        self.log_descriptor(&LocalDescriptor { span, generation: split.plan, phase: Some(phase) }, proposals, context);
        Ok(())
    }
}
