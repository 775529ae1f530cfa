//! [`Sweeper`]: active expiry. In periodic passes (*sweeps*), the leader logs the deletion of expired keys and old change feed records.

use std::cell::Cell;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Direction, Sweep, SweepLimits, SweepPosition, View, ViewError, Visitor};
use dstore_raft::Time;
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_wire::planted;

use super::proposals::Proposals;
use super::unsplit;
use crate::concurrency::ConcurrencyManager;
use crate::context::Context;
use crate::executor::prefetch::PrefetchState;
use crate::format::feeds;
use crate::job::Token;
use crate::pool::removals::count_expired_keys;

/// Interval between sweeps for expired keys; as in Redis.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The interval between expiry sweeps while more keys have expired than one sweep can remove. A sweep runs for about half of this interval.
const SWEEP_BULK_INTERVAL: Duration = Duration::from_millis(2);

/// Expiry sweeps run at the short `SWEEP_BULK_INTERVAL` only if at most this many log entries are uncommitted, so that deletions do not
/// outrun replication.
const BULK_SWEEP_UNCOMMITTED_MAX: usize = 4;

/// The shortened pause between two sweeps while work is left: expired keys whose deletion waits for replication, or other records to clean
/// up.
const SWEEP_BACKLOG_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of records that one sweep deletes for deadlines, and again for garbage. This limits how long the sweep blocks the event loop.
const SWEEP_RECORDS_MAX: usize = 500;

/// The orphans of a write become due within this time.
const ORPHANS_DUE_MS: u64 = 200;

/// The interval between cleanups of change feed records, which are kept for an hour.
const FEED_SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of outdated change feed records that one sweep deletes.
const FEED_RECORDS_PER_SWEEP_MAX: usize = 500;

/// Deadlines may fill `1 / ENTRY_SHARE_DIVISOR` of a log entry, and so may garbage. The rest is for the records of feeds and indexes.
const ENTRY_SHARE_DIVISOR: usize = 4;

/// The schedule and position of a leader's expiry sweep, and of its cleanup of change feeds.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    deadline: Time,
    /// The position at which the next sweep starts. The expiry index has no record before it.
    from: SweepPosition,
    /// The era of the last sweep. The time starts lower in the next one, and so must `from`.
    era: u64,
    /// Whether the last sweep has left due records. The next one then comes soon, also after an attempt that had to wait.
    has_backlog: bool,
    /// Where the sweeps go on while more locked records are due than one sweep passes. `from` stays before those.
    behind_locks: Option<SweepPosition>,
    prefetches: PrefetchState,
    feeds_deadline: Time,
    feed_prefetches: PrefetchState,
}

impl Sweeper {
    pub(super) fn new(now: Time) -> Sweeper {
        Sweeper { deadline: now + SWEEP_INTERVAL, ..Sweeper::default() }
    }

    pub(super) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Returns whether an expiry sweep should run now: it is due, and is not waiting for data from disk. Whenever a sweep is due, this also
    /// schedules the next one.
    pub(super) fn reschedule_if_due(&mut self, now: Time) -> bool {
        if now < self.deadline {
            return false;
        }
        let is_waiting = self.prefetches.is_running();
        self.deadline = now + if is_waiting || self.has_backlog { SWEEP_BACKLOG_INTERVAL } else { SWEEP_INTERVAL };
        !is_waiting
    }

    /// Brings the next sweep forward. Called when expired keys or old change feed records remain to be deleted.
    pub(super) fn schedule_soon(&mut self, now: Time) {
        self.deadline = self.deadline.min(now + SWEEP_BACKLOG_INTERVAL);
    }

    /// Brings the next sweep forward as far as replication allows. Called when more has expired than one sweep can delete, and when the
    /// data that a sweep has waited for is in memory.
    pub(super) fn schedule_bulk(&mut self, proposals: &Proposals, context: &Context<'_, impl Engine>) {
        if proposals.uncommitted_counts(context.replica).sealed_entries <= BULK_SWEEP_UNCOMMITTED_MAX {
            self.deadline = context.now.mono + SWEEP_BULK_INTERVAL;
        }
        self.schedule_soon(context.now.mono);
    }

    /// Makes the next expiry sweep start at `from_ms` or earlier, so that it does not miss newly written expiry times as early as
    /// `from_ms`.
    pub(super) fn rewind_expiry_cursor(&mut self, from_ms: u64) {
        self.from.rewind(from_ms);
    }

    /// Returns whether a sweep has waited for this prefetch.
    pub(super) fn handle_prefetch_finished(&mut self, token: Token) -> bool {
        self.prefetches.mark_finished(token) || self.feed_prefetches.mark_finished(token)
    }

    /// Notes whether the range's time is far ahead of the date, or has begun a new era.
    fn follow_time(&mut self, proposals: &mut Proposals, context: &Context<'_, impl Engine>) {
        let stamp = proposals.next_command_timestamp(context.now, context.replica);
        let date_ms = context.replica.corrected_wall_clock_ms(context.now);
        let is_ahead = context.executor.settings().limits.commands.is_far_ahead(stamp.ms(), date_ms);
        let was_ahead =
            std::mem::replace(&mut proposals.orphans_stamp, is_ahead.then(|| stamp.with_ms(date_ms))).is_some();
        if is_ahead && !was_ahead {
            // The time stands still from now on, so the orphans of the last writes would never become due.
            proposals.advance_clock_past(context.now, stamp.with_ms(stamp.ms() + ORPHANS_DUE_MS), context.replica);
        }
        // Orphans that are due by the date lie before `from`, and so do all deadlines of a new era.
        if std::mem::replace(&mut self.era, stamp.era()) != stamp.era() || (was_ahead && !is_ahead) {
            (self.from, self.behind_locks) = Default::default();
        }
    }

    /// Where the sweep after this one begins, if it must go on behind locked records. This one has stopped among them at `stopped_at`.
    fn next_behind_locks(&self, sweep: &Sweep, stopped_at: Option<SweepPosition>) -> Option<SweepPosition> {
        match stopped_at {
            Some(stopped_at) if sweep.more => Some(stopped_at.min(sweep.resume.clone())),
            None if sweep.more && self.behind_locks.is_some() => Some(sweep.resume.clone()),
            stopped_at => stopped_at,
        }
    }

    /// Removes expired keys, in a new log entry. Returns whether expired keys remain, or `None` if the sweep could not run.
    pub(super) fn sweep_expired_keys(
        &mut self,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Option<bool>, ViewError> {
        proposals.propose_open_entry(context.replica);
        self.follow_time(proposals, context);
        let settings = context.executor.settings();
        let stamp = proposals.next_command_timestamp(context.now, context.replica);
        let stamp = if planted!(context.replica, SweepEarly) { Stamp::from_ms(stamp.ms() + 1000) } else { stamp };
        let (from, io) = (self.behind_locks.as_ref().unwrap_or(&self.from).clone(), self.prefetches.next_io_mode());
        let bytes_max = settings.limits.entry_bytes_max / ENTRY_SHARE_DIVISOR;
        let mut beyond = from.clone();
        for records_max in [SWEEP_RECORDS_MAX, SWEEP_RECORDS_MAX / 16, 1] {
            let limits = SweepLimits { records_max, bytes_max };
            let owner = context.replica.state().range_and_spans();
            let view = UnlockedKeysView {
                view: &proposals.view(io, context.replica),
                concurrency,
                end: &owner.span.end,
                skipped_ms: Cell::new(u64::MAX),
                stopped_at: Cell::new(None),
            };
            let mut sweep = match dstore_kv::sweep(&view, owner, stamp, from.clone(), limits) {
                Err(ViewError::NotInMemory) => {
                    mark!(ColdSweep);
                    let (owner, stamp) = (owner.clone(), Stamp::from_ms(context.now.wall_ms()));
                    self.prefetches.start(context.replica, context.scheduler, move |view| {
                        dstore_kv::sweep(view, &owner, stamp, from, limits).map(drop)
                    });
                    self.schedule_soon(context.now.mono);
                    return Ok(None);
                }
                sweep => sweep?,
            };
            if sweep.keys_removed > 0 {
                mark!(SweepRemoves);
            }
            let behind_locks = self.next_behind_locks(&sweep, view.stopped_at.take());
            sweep.resume.rewind(view.skipped_ms.get());
            if records_max == 1 {
                beyond.pass_over(&sweep);
            }
            let is_complete =
                sweep.effects.is_empty() && view.skipped_ms.get() == u64::MAX && self.behind_locks.is_none();
            proposals.swept.record(is_complete.then_some(stamp), context.replica);
            proposals.orphans_stamp.into_iter().for_each(|due| redate_orphans(&mut sweep.effects, owner.range, due));
            let expired = count_expired_keys(&sweep.effects);
            let messages = settings.state.shared.events.messages(&sweep.happened);
            if proposals.append_expiry_sweep(sweep.effects, messages, concurrency, context.replica)? {
                proposals.mark_ops_as_swept(&settings.state.level, context.replica);
                self.prefetches.reset_attempts();
                self.has_backlog = sweep.more || behind_locks.is_some();
                if std::mem::replace(&mut self.behind_locks, behind_locks).is_none() {
                    self.from = sweep.resume;
                }
                if sweep.more {
                    self.schedule_bulk(proposals, context);
                }
                let pool = context.executor.node_resources();
                sweep.series.iter().for_each(|data_key| pool.stale_series.note(data_key));
                pool.removed_key_counts().expired.merge(&expired, u64::saturating_add);
                return Ok(Some(sweep.more));
            }
        }
        self.pass_over_oversized(beyond, proposals, context);
        Ok(None)
    }

    /// Goes on at `beyond`, past a record that was written under higher size limits and is now too large to delete in one log
    /// entry. The next leader retries the deletion.
    fn pass_over_oversized(
        &mut self,
        beyond: SweepPosition,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) {
        tracing::warn!(
            "range {}: the space of a deleted or expired member is not freed, because the member is too long for a log entry; \
             raise value_bytes_max to what it was",
            context.replica.id()
        );
        proposals.ensure_timestamp_is_logged(context.now, context.replica);
        self.prefetches.reset_attempts();
        *self.behind_locks.as_mut().unwrap_or(&mut self.from) = beyond;
        self.has_backlog = false;
    }

    /// Deletes old change feed records, if it is time. True if there may be more.
    pub(super) fn sweep_feeds(
        &mut self,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, ViewError> {
        if context.now.mono < self.feeds_deadline || self.feed_prefetches.is_running() {
            return Ok(false);
        }
        let now =
            context.replica.state().last_timestamp().with_ms(context.replica.corrected_wall_clock_ms(context.now));
        let local = unsplit::change_feed_range_id(context.replica);
        let sweep = move |view: &dyn View| feeds::feed_cleanup_ops(view, local, now, FEED_RECORDS_PER_SWEEP_MAX);
        let ops = match sweep(&proposals.view(self.feed_prefetches.next_io_mode(), context.replica)) {
            Err(ViewError::NotInMemory) => {
                self.feed_prefetches.start(context.replica, context.scheduler, move |view| sweep(view).map(drop));
                return Ok(true);
            }
            ops => ops?,
        };
        self.feed_prefetches.reset_attempts();
        let has_more = ops.len() >= FEED_RECORDS_PER_SWEEP_MAX;
        if !ops.is_empty() {
            ops.into_iter().for_each(|op| proposals.append_internal_op(context.now, op, context.replica));
            proposals.reload_feeds(context.replica)?;
        }
        if !has_more {
            self.feeds_deadline = context.now.mono + FEED_SWEEP_INTERVAL;
        }
        Ok(has_more)
    }
}

/// Makes the orphans that a sweep leaves due at another time than its own.
fn redate_orphans(effects: &mut [WriteOp], range: RangeId, due: Stamp) {
    for op in effects {
        if let WriteOp::Put { key: index_key, .. } = op
            && let Some((_, data_key)) = local::decode_expiry(index_key)
            && key::decode(data_key).is_ok_and(|decoded| !decoded.sub.is_empty())
        {
            *index_key = local::expiry_key(range, due.ms(), data_key);
        }
    }
}

/// A view whose expiry index hides the locked keys, so that an expiry sweep skips them.
struct UnlockedKeysView<'a> {
    view: &'a dyn View,
    concurrency: &'a ConcurrencyManager,
    /// The end of the range's span. Just after a split, the expiry index still has keys beyond it.
    end: &'a [u8],
    /// The earliest expiry time among the keys that the sweep has skipped, because they are locked or now belong to another range.
    skipped_ms: Cell<u64>,
    /// The first place at which a scan has ended because it had skipped so many.
    stopped_at: Cell<Option<SweepPosition>>,
}

impl View for UnlockedKeysView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.view.get(key)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut skipped = 0;
        self.view.scan(span, direction, &mut |key, value| match local::decode_expiry(key) {
            Some((deadline_ms, data_key)) if self.concurrency.is_locked(data_key) || data_key >= self.end => {
                mark!(SweepPassesLock);
                self.skipped_ms.update(|ms| ms.min(deadline_ms));
                skipped += 1;
                if skipped < SWEEP_RECORDS_MAX {
                    return ControlFlow::Continue(());
                }
                let here = SweepPosition::at(deadline_ms, data_key);
                self.stopped_at.set(self.stopped_at.take().into_iter().chain([here]).reduce(SweepPosition::min));
                ControlFlow::Break(())
            }
            _ => visit(key, value),
        })
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.view.key_count(db)
    }
}
