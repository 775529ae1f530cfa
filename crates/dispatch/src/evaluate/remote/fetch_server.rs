//! [`FetchServer`]: serves other nodes' remote reads (fetches) of the ranges that this node leads.
//!
//! The event loop answers a fetch only if the data is in memory; otherwise another thread reads it. A transaction whose fetches must all
//! see the same data can *pin* a snapshot, which is kept until it is released or expires. Pinned snapshots are read on other threads too.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dstore_kv::{View, ViewError};
use dstore_raft::Time;
use dstore_range::eval::{DecidedTransactions, IoMode, OverlayView, Ownership};
use dstore_range::{AppliedView, Job, NodeError, NodeResources, Range, spans_of};
use dstore_storage::{Caching, Engine, RangeId, Reader};
use dstore_transaction::messages::fetch::{Fetch, Page, Pin, Purpose, SHARD_REQUEST_PREFIX, Scan, State};
use dstore_transaction::messages::{Id, Subject};
use dstore_wire::{NodeLimits, Now};

use super::{fetch_response_bytes_max, page_factor, page_reader};
use crate::evaluate::job::{JobDone, JobResult, new_dispatcher_job};
use crate::evaluate::source::local_replica_state;
use crate::search::shard_executor::ShardExecutor;

/// The limit on unanswered fetches plus pinned snapshots. Further fetches are refused.
const OPEN_FETCHES_AND_PINS_MAX: usize = 16_384;

/// The most fetches that run on other threads at a time.
const FETCH_JOBS_MAX: usize = 8;

/// The maximum number of searches that this node runs concurrently for other nodes. Each search can occupy a thread for a long time.
const CONCURRENT_SHARD_SEARCHES_MAX: usize = 3;

/// The maximum number of engine snapshots kept for remote readers. Each may keep a copy of the write buffer.
const PINNED_SNAPSHOTS_MAX: usize = 32;

/// A pinned snapshot expires after this many election timeouts without renewal.
const PIN_TTL_ELECTION_TIMEOUTS: u32 = 3;

/// A response or background job that `FetchServer` asks the event loop to send or start.
#[derive(Debug)]
pub(crate) enum FetchServerOutput {
    /// Send this response to the node that asked for it.
    Page(Page),
    /// Send this response to the node that is creating a restore point (`KV.BACKUP POINT`). Until this node handles its next input, a
    /// snapshot of the range matches that restore point.
    Point(Page),
    /// Run this job on another thread.
    Job(Job<JobDone>),
}

/// A snapshot of the node's storage engine.
struct PinnedView {
    data: Box<dyn Reader + Send + Sync>,
    /// The applied log index of each range that this node led when the snapshot was taken.
    applied: BTreeMap<RangeId, u64>,
    _counted: Arc<()>,
}

/// The state of one range in a pinned engine snapshot.
#[derive(Clone)]
struct PinnedRangeState {
    frozen: Arc<PinnedView>,
    ownership: Arc<Ownership>,
    state: State,
    /// The prepared transactions that are known to have committed or aborted. This is empty if the snapshot is retained for later fetches.
    decided: DecidedTransactions,
    shard_executor: ShardExecutor,
}

/// A range's snapshot that is kept for a transaction's later fetches.
struct RetainedSnapshot {
    pinned: PinnedRangeState,
    used_at: Time,
    /// Dropping this cancels the searches that run on the snapshot.
    _alive: Arc<()>,
}

/// Why a fetch waits: for the event loop, for log entries to be applied, or for a reader thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchWait {
    Turn,
    Entries,
    Thread,
}

/// Serves other nodes' remote reads (fetches) of the ranges that this node leads.
pub(crate) struct FetchServer {
    pool: NodeResources,
    limits: NodeLimits,
    /// The waiting fetches, each with the time of its arrival.
    queue: VecDeque<(Fetch, Time)>,
    /// The number of queued fetches that are still to be tried in this event loop iteration.
    due: usize,
    /// The remote reads that are queued or running on background threads, and what each waits for. The key is the reader's id, the range
    /// and the read's sequence number.
    open: BTreeMap<((Id, RangeId), u64), FetchWait>,
    jobs: usize,
    /// The reference count tracks how many searches are running for other nodes: each search job holds a clone.
    shard_requests: Arc<()>,
    pins: BTreeMap<(Id, RangeId), RetainedSnapshot>,
    expires_at: Time,
    latest: Weak<PinnedView>,
    views: Arc<()>,
}

impl FetchServer {
    /// Creates a server with no pending fetches and no snapshots.
    pub(crate) fn new(pool: NodeResources, limits: &NodeLimits) -> FetchServer {
        let (queue, open, shard_requests, pins, expires_at, latest, views) = Default::default();
        FetchServer {
            pool,
            limits: limits.clone(),
            queue,
            due: 0,
            open,
            jobs: 0,
            shard_requests,
            pins,
            expires_at,
            latest,
            views,
        }
    }

    /// Queues a fetch. Returns a response only to refuse the fetch, or to report that a repeated one is still pending.
    pub(crate) fn handle_fetch(&mut self, now: Time, fetch: Fetch) -> Option<Page> {
        self.handle_snapshot_pin(now, Pin { subject: fetch.subject, is_needed: true });
        let name = (transaction_and_range(fetch.subject), fetch.number);
        match self.open.get(&name) {
            // Do not reply "pending": that would keep the requester waiting on a range that may have no quorum.
            Some(FetchWait::Entries) => None,
            Some(FetchWait::Turn | FetchWait::Thread) => Some(Page { is_pending: true, ..refusal_response(&fetch) }),
            None if self.open.len() + self.pins.len() >= OPEN_FETCHES_AND_PINS_MAX => Some(refusal_response(&fetch)),
            None => {
                self.open.insert(name, FetchWait::Turn);
                self.queue.push_back((fetch, now));
                None
            }
        }
    }

    /// Renews or releases a pinned snapshot.
    pub(crate) fn handle_snapshot_pin(&mut self, now: Time, Pin { subject, is_needed }: Pin) {
        if is_needed {
            self.pins.entry(transaction_and_range(subject)).and_modify(|pin| pin.used_at = now);
        } else {
            self.pins.remove(&transaction_and_range(subject));
        }
    }

    /// Marks a fetch as finished, once a background job has read its response, `page`, from storage.
    pub(crate) fn handle_read_job_done(&mut self, page: &Page) {
        self.jobs -= 1;
        self.open.remove(&(transaction_and_range(page.subject), page.number));
    }

    /// Makes [`FetchServer::poll`] retry each waiting fetch once, and expires unused snapshots. Call it after the ranges have
    /// applied entries.
    #[inline]
    pub(crate) fn retry_waiting_fetches(&mut self, now: Time) {
        self.due = self.queue.len();
        if !self.pins.is_empty() && now >= self.expires_at {
            self.expires_at = now + self.limits.election_timeout;
            self.pins
                .retain(|_, pin| now.since(pin.used_at) < self.limits.election_timeout * PIN_TTL_ELECTION_TIMEOUTS);
        }
    }

    /// Returns zero if [`FetchServer::poll`] has queued fetches to try now, and `Duration::MAX` otherwise.
    #[inline]
    pub(crate) fn poll_timeout(&self) -> Duration {
        if self.due > 0 { Duration::ZERO } else { Duration::MAX }
    }

    /// Processes queued fetches until one produces an output for the node: a response to send or a job to run.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    #[inline]
    pub(crate) fn poll<'a, E: Engine + 'a>(
        &mut self,
        now: Now,
        ranges: impl Iterator<Item = &'a Range<E>> + Clone,
    ) -> Result<Option<FetchServerOutput>, NodeError> {
        while self.due > 0
            && !self.pool.turn.is_spent()
            && let Some((fetch, arrived)) = self.queue.pop_front()
        {
            self.due -= 1;
            let name = (transaction_and_range(fetch.subject), fetch.number);
            let is_cold = self.open.remove(&name) == Some(FetchWait::Thread);
            let led = ranges.clone().filter(|range| range.is_leader() && !range.is_receiving_snapshot());
            match self.serve(now, &fetch, is_cold, led)? {
                Ok(served) => return Ok(Some(served)),
                Err(FetchWait::Entries) if now.mono.since(arrived) > self.limits.election_timeout => {
                    return Ok(Some(FetchServerOutput::Page(refusal_response(&fetch))));
                }
                Err(awaits) => {
                    self.open.insert(name, awaits);
                    self.queue.push_back((fetch, arrived));
                }
            }
        }
        Ok(None)
    }

    fn serve<'a, E: Engine + 'a>(
        &mut self,
        now: Now,
        fetch: &Fetch,
        is_cold: bool,
        led: impl Iterator<Item = &'a Range<E>> + Clone,
    ) -> Result<Result<FetchServerOutput, FetchWait>, NodeError> {
        let (range, refused) = (fetch.subject.range, || Ok(Ok(FetchServerOutput::Page(refusal_response(fetch)))));
        let pin = (Id { number: fetch.pinned_by.unwrap_or(fetch.subject.id.number), ..fetch.subject.id }, range);
        // Writers are blocked until a search's snapshot is pinned, so pin it at once. Other snapshots wait for a free thread, so that a
        // transaction notices a stalled disk while it can still release its locks.
        let is_empty = fetch.keys.is_empty() && fetch.scans.is_empty();
        let only_pins = fetch.purpose == Some(Purpose::SharedSnapshot(())) && is_empty && !self.pins.contains_key(&pin);
        if (is_cold || fetch.pins) && !only_pins && !self.has_thread_for(fetch) {
            return Ok(Err(FetchWait::Thread));
        } else if let Some(pinned) = self.pins.get(&pin).filter(|_| fetch.pins).map(|pin| pin.pinned.clone()) {
            let is_valid = self.is_valid_fetch(fetch, &pinned.ownership);
            return if is_valid { Ok(Ok(self.start_background_read(fetch, pinned))) } else { refused() };
        }
        let Some(asked) = led.clone().find(|led| led.id() == range && fetch.pinned_by.is_none()) else {
            return refused();
        };
        let is_allowed = |view: &AppliedView<'_, E>| self.is_valid_fetch(fetch, view.ownership);
        let Some(AppliedView { ownership, applied, engine, settings, .. }) = asked.applied_view(now).filter(is_allowed)
        else {
            return refused();
        };
        let feed = if let Some(Purpose::Feed(prefix)) = &fetch.purpose { Some(prefix) } else { None };
        let state = local_replica_state(ownership, applied, feed);
        if state.complete_to < fetch.at_least {
            mark!(FetchWaits);
            return Ok(Err(FetchWait::Entries));
        }
        let decided = if fetch.is_for_batch && !fetch.pins {
            asked.decided_transactions(|_| None)
        } else {
            DecidedTransactions::default()
        };
        let decided = decided.hiding_torn_keys(ownership);
        if !fetch.pins {
            let view = OverlayView::of_all_ranges(engine, IoMode::NonBlocking);
            let bytes_max = fetch_response_bytes_max(&self.limits);
            match read_fetch_response(fetch, &view, (state, ownership, &decided), None, bytes_max) {
                Err(ViewError::NotInMemory) if self.jobs >= FETCH_JOBS_MAX => return Ok(Err(FetchWait::Thread)),
                Err(ViewError::NotInMemory) => {}
                page => {
                    let (page, is_point) = (page?, fetch.purpose == Some(Purpose::Point(())));
                    self.pool.turn.spend(page.cost.into());
                    let output = if is_point { FetchServerOutput::Point } else { FetchServerOutput::Page };
                    return Ok(Ok(output(page)));
                }
            }
        }
        let Some(frozen) = self.pin_engine_snapshot(fetch, state.index, engine, led) else { return refused() };
        let alive = Arc::new(());
        let shard_executor =
            ShardExecutor { span: ownership.span().clone(), settings: settings.clone(), pin: Arc::downgrade(&alive) };
        let pinned = PinnedRangeState { frozen, ownership: ownership.clone(), state, decided, shard_executor };
        if fetch.pins {
            mark!(StatePinned);
            self.pins.insert(pin, RetainedSnapshot { pinned: pinned.clone(), used_at: now.mono, _alive: alive });
        }
        Ok(Ok(if only_pins {
            FetchServerOutput::Page(Page { state: Some(state), ..refusal_response(fetch) })
        } else {
            self.start_background_read(fetch, pinned)
        }))
    }

    fn has_thread_for(&self, fetch: &Fetch) -> bool {
        self.jobs < FETCH_JOBS_MAX
            && (Arc::strong_count(&self.shard_requests) <= CONCURRENT_SHARD_SEARCHES_MAX || !fetch.has_shard_request())
    }

    /// Returns a storage snapshot in which the requested range is at applied index `index`. If too many snapshots are pinned, returns
    /// `None` rather than waiting: the transaction may hold snapshots on other nodes, so waiting could deadlock.
    fn pin_engine_snapshot<'a, E: Engine + 'a>(
        &mut self,
        fetch: &Fetch,
        index: u64,
        engine: &impl Engine,
        led: impl Iterator<Item = &'a Range<E>>,
    ) -> Option<Arc<PinnedView>> {
        let latest = self.latest.upgrade().filter(|frozen| frozen.applied.get(&fetch.subject.range) == Some(&index));
        if latest.is_some() || (fetch.pins && Arc::strong_count(&self.views) > PINNED_SNAPSHOTS_MAX) {
            return latest;
        }
        let walks = fetch.scans.iter().any(|scan| scan.leaps);
        let data = engine.freeze(if walks { Caching::Pass } else { Caching::Keep });
        let applied = led.map(|range| (range.id(), range.applied_state().position.index.0)).collect();
        let frozen = Arc::new(PinnedView { data, applied, _counted: self.views.clone() });
        self.latest = Arc::downgrade(&frozen);
        Some(frozen)
    }

    /// Whether this range can serve a remote read. The range must have the bounds that the requester expects and own all requested keys,
    /// and any glob pattern must be within the size limit.
    fn is_valid_fetch(&self, fetch: &Fetch, ownership: &Ownership) -> bool {
        let spans = spans_of(fetch.subject.range, Some(ownership.descriptor()));
        let is_own = |scan: &Scan| spans.iter().any(|span| span.start <= scan.start && scan.end <= span.end);
        let pattern_bytes = if let Some(Purpose::Names(pattern)) = &fetch.purpose { pattern.len() } else { 0 };
        (&ownership.span().start, &ownership.span().end) == (&fetch.start, &fetch.end)
            && fetch.keys.iter().all(|key| spans.contain(key) || (fetch.pins && key.starts_with(&SHARD_REQUEST_PREFIX)))
            && fetch.scans.iter().all(is_own)
            && pattern_bytes <= self.limits.commands.pattern_bytes_max
    }

    fn start_background_read(
        &mut self,
        fetch: &Fetch,
        PinnedRangeState { frozen, ownership, state, decided, shard_executor }: PinnedRangeState,
    ) -> FetchServerOutput {
        let (fetch, cost_max) = (fetch.clone(), fetch_response_bytes_max(&self.limits) * page_factor(fetch));
        let counted = fetch.has_shard_request().then(|| self.shard_requests.clone());
        self.jobs += 1;
        self.open.insert((transaction_and_range(fetch.subject), fetch.number), FetchWait::Thread);
        FetchServerOutput::Job(new_dispatcher_job(move || {
            let view = OverlayView::of_all_ranges(&*frozen.data, IoMode::Blocking);
            let page =
                read_fetch_response(&fetch, &view, (state, &ownership, &decided), Some(&shard_executor), cost_max)?;
            drop(counted);
            Ok(JobResult::Page(page.into()))
        }))
    }
}

fn read_fetch_response(
    fetch: &Fetch,
    view: &dyn View,
    (state, ownership, decided): (State, &Ownership, &DecidedTransactions),
    shard_executor: Option<&ShardExecutor>,
    cost_max: u64,
) -> Result<Page, ViewError> {
    let page = page_reader::read_keys_and_scans(
        fetch,
        &decided.overlay_on(view),
        (state, &decided.undecided_locks(ownership)),
        shard_executor,
        cost_max,
    )?;
    Ok(Page { after: decided.committed_ids(), ..page })
}

fn transaction_and_range(subject: Subject) -> (Id, RangeId) {
    (subject.id, subject.range)
}

fn refusal_response(fetch: &Fetch) -> Page {
    Page { subject: fetch.subject, number: fetch.number, ..Page::default() }
}
