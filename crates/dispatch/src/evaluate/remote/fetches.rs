//! [`Fetches`]: reads records from remote ranges for this node's transactions, within memory limits.
//!
//! A transaction alternates between running its commands and fetching the records that they lacked. Each such fetch phase is a *round*.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_range::Job;
use dstore_resp::CommandId;
use dstore_storage::RangeId;
use dstore_storage::layout::key;
use dstore_storage::scratch::ScratchStorage;
use dstore_transaction::messages::fetch::{Fetch, Page, Pin, Purpose};
use dstore_transaction::messages::{Id, Subject, TransactionName};
use dstore_wire::{Batch, Charge, Command, Item, NodeLimits, ReplyBudget, Work};

use super::fetcher::{Fetcher, LEADER_SILENCE_TICKS_MAX};
use super::spill::{SpillFileHandle, SpilledLayer};
use super::{PAGE_FACTOR_MAX, fetch_response_bytes_max};
use crate::cache::RangeCache;
use crate::evaluate::job::{JobDone, JobResult, new_dispatcher_job, new_freeing_job};
use crate::evaluate::misses::Misses;
use crate::evaluate::source::RangeSource;
use crate::evaluation::EvaluationRequest;

/// A transaction that has had to stop and fetch remote records more than this many times restarts in the background. There it uses a
/// snapshot and a fixed time, so that each rerun gets further than the last.
const INLINE_FETCH_ROUNDS_MAX: u32 = 24;

/// A transaction restarts on a background thread once its remote reads add up to more than this many full-size responses.
const INLINE_FETCH_RESPONSES_MAX: u64 = 4;

/// Once a transaction has stopped this many times to fetch remote records, it also prefetches the records next to the last missing key.
const PREFETCH_AFTER_ROUNDS: u32 = 5;

/// The maximum bytes that a transaction reads ahead when it scans ranges on other nodes. Once it has fetched more than this, it may read
/// ahead as much as it has fetched so far.
const SCAN_READ_AHEAD_BYTES_MAX: u64 = 256 << 20;

/// A new scan of a remote range prefetches generously until its transaction has both fetched this many bytes and filled its memory budget.
/// Later scans prefetch less, to avoid fetching many records twice.
const EAGER_READ_AHEAD_BYTES_MIN: u64 = 8 << 20;

/// The records that a spill job has written to disk, by range. Unset until the job has succeeded.
type SpillResult = Arc<OnceLock<Vec<(RangeId, Arc<SpilledLayer>)>>>;

/// A message or background job that the event loop must send or start for a transaction's remote reads.
#[derive(Debug)]
pub(crate) enum EvaluationOutput {
    /// Send this remote read to a node, which may be the local node. The message may be lost.
    Fetch(NodeId, Box<Fetch>),
    /// Renew or release a pinned snapshot on a node, which may be this one. The message may be lost.
    Pin(NodeId, Pin),
    /// Run this job on another thread.
    Job(Job<JobDone>),
}

/// The outcome of asking remote ranges for the records that a transaction's commands were missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchRoundOutcome {
    /// Every range has answered, or counts as unreachable.
    Done,
    /// The evaluation has exceeded the fetch limits for running on the event loop, or it is long-running and has no disk space for its
    /// fetched records.
    TooMuch,
}

/// What one transaction has read, and is still reading, from ranges on other nodes.
#[derive(Debug, Default)]
struct FetchState {
    id: Id,
    is_long: bool,
    ranges: BTreeMap<RangeId, Fetcher>,
    rounds: u32,
    is_waiting: bool,
    cost: u64,
    /// Counts the fetched records in memory, and the index of those on disk, against the node's memory budget for replies.
    charge: Option<Charge>,
    /// The temporary file to which a long-running evaluation spills the fetched records that exceed its memory budget.
    spill: Option<SpillFileHandle>,
    spilled_bytes: u64,
    index_bytes: usize,
    /// Set while a background job writes the fetched records to disk. Until it ends, the transaction waits and sends no remote reads.
    spilling: Option<SpillResult>,
}

impl FetchState {
    fn in_memory_bytes(&self) -> u64 {
        self.ranges.values().map(Fetcher::fetched_bytes).sum()
    }

    /// Returns a background job that moves the fetched records from memory to a temporary file.
    fn begin_spill(&mut self, scratch: Arc<dyn ScratchStorage>) -> Job<JobDone> {
        mark!(DraftSpills);
        self.spilled_bytes += self.in_memory_bytes();
        let filled = self.ranges.iter_mut().filter(|(_, fetcher)| fetcher.fetched_bytes() > 0);
        let layers = Vec::from_iter(
            filled.filter_map(|(range, fetcher)| Some((*range, fetcher.records_mut()?.take_in_memory_layer()))),
        );
        let id = self.id;
        let (spill, result) =
            (self.spill.get_or_insert_default().clone(), self.spilling.insert(Arc::default()).clone());
        new_dispatcher_job(move || {
            let written =
                layers.into_iter().map(|(range, layer)| Ok((range, Arc::new(spill.write(layer, &*scratch)?))));
            match written.collect::<std::io::Result<_>>() {
                Ok(layers) => _ = result.set(layers),
                Err(error) => tracing::warn!("a transaction cannot keep what it has read from other nodes: {error}"),
            }
            Ok(JobResult::Spilled(id))
        })
    }
}

/// The remote reads of all transactions that this node is evaluating.
pub(crate) struct Fetches {
    all: BTreeMap<TransactionName, FetchState>,
    scratch: Arc<dyn ScratchStorage>,
    last_id: Id,
    ticks_at: Time,
    limits: NodeLimits,
    replies: ReplyBudget,
    outputs: VecDeque<EvaluationOutput>,
    ended: VecDeque<(TransactionName, FetchRoundOutcome)>,
}

impl Fetches {
    pub(crate) fn new(
        last_id: Id,
        limits: &NodeLimits,
        replies: ReplyBudget,
        scratch: Arc<dyn ScratchStorage>,
    ) -> Fetches {
        Fetches {
            all: BTreeMap::new(),
            scratch,
            last_id,
            ticks_at: Time::default(),
            limits: limits.clone(),
            replies,
            outputs: VecDeque::new(),
            ended: VecDeque::new(),
        }
    }

    /// The maximum size, in bytes, of the fetched records that a long-running evaluation keeps in memory.
    fn fetched_bytes_max(&self) -> u64 {
        self.limits.fetched_bytes_max.min(self.limits.commands.reply_bytes_max / 4) as u64
    }

    /// Gives each remote range in `sources` the records fetched from it so far for `request`. Returns how many further ranges a scan should
    /// prefetch when it reaches data that is not fetched yet.
    pub(crate) fn attach_fetched_records(&self, request: &EvaluationRequest, sources: &mut [RangeSource]) -> usize {
        let fetching = self.all.get(&request.name);
        for source in sources {
            if let Some(fetcher) = fetching.and_then(|fetching| fetching.ranges.get(&source.unfetched_range()?)) {
                source.set_location(fetcher.records_or_unreachable(source.span()));
            }
        }
        if is_keys_command(&request.batch) { usize::MAX } else { fetching.map_or(0, |fetching| fetching.ranges.len()) }
    }

    /// Lets transaction `name` read the remote snapshots that `owner` has pinned, unless `name` has already fetched records.
    pub(crate) fn share_pinned_snapshots(&mut self, owner: TransactionName, name: TransactionName, is_long: bool) {
        let Some(pinned) = self.all.get(&owner).filter(|_| !self.all.contains_key(&name)) else { return };
        self.last_id.number += 1;
        let id = self.last_id;
        let ranges = pinned
            .ranges
            .iter()
            .map(|(&range, fetcher)| (range, fetcher.share_pinned_snapshot(Subject { range, id, name })))
            .collect();
        self.all.insert(name, FetchState { id, is_long, ranges, ..FetchState::default() });
    }

    /// Begins to fetch the records that a run of the commands lacked. `spent` is the metered cost of that run.
    pub(crate) fn begin_round(
        &mut self,
        (request, is_long): (&EvaluationRequest, bool),
        (misses, spent): (Misses, u64),
        cache: &RangeCache,
    ) {
        mark!(DraftFetches);
        let (name, eager) = (request.name, self.fetched_bytes_max().max(EAGER_READ_AHEAD_BYTES_MIN));
        let fetching = self.all.entry(name).or_insert_with(|| {
            self.last_id.number += 1;
            FetchState { id: self.last_id, is_long, ..FetchState::default() }
        });
        (fetching.rounds, fetching.is_waiting) = (fetching.rounds + 1, true);
        // Prefetch in proportion to what the commands last read. Fetched data then grows geometrically, which bounds the total cost of
        // reruns.
        let bytes = fetching.in_memory_bytes() + fetching.spilled_bytes;
        let far = spent.min(bytes.max(SCAN_READ_AHEAD_BYTES_MAX));
        let near = (spent / if bytes < eager { 4 } else { 32 }).min(eager);
        let (near, far) = if is_keys_command(&request.batch) { (u64::MAX, u64::MAX) } else { (near, far) };
        let widens = fetching.rounds > PREFETCH_AFTER_ROUNDS;
        for (range, wanted) in misses.assign_read_ahead(near, far, widens) {
            let fetcher = fetching.ranges.entry(range).or_insert_with(|| {
                let fetch = Fetch {
                    subject: Subject { range, id: fetching.id, name },
                    start: wanted.span.start.clone(),
                    end: wanted.span.end.clone(),
                    at_least: request.at_least.get(&range).copied().unwrap_or(0),
                    pins: is_long || request.snapshot.is_some(),
                    purpose: if request.snapshot.is_some() {
                        Some(Purpose::SharedSnapshot(()))
                    } else {
                        fetch_purpose(&request.batch)
                    },
                    is_for_batch: request.members.is_some(),
                    is_for_script: request.batches().flat_map(|batch| &batch.items).any(|item| item.work.runs_script()),
                    ..Fetch::default()
                };
                Fetcher::new(cache.leader(range), fetch)
            });
            fetcher.queue_misses(wanted);
        }
        self.advance_remote_reads(name);
    }

    /// Drops what a batch has fetched beside its try-locks, if that is older than the grant of its range. Returns whether records are
    /// missing now, so that the batch needs another round.
    pub(crate) fn refresh_early_fetches(&mut self, request: &EvaluationRequest) -> bool {
        let Some(fetching) = self.all.get_mut(&request.name) else { return false };
        for (range, fetcher) in &mut fetching.ranges {
            fetcher.refetch_if_older(request.at_least.get(range).copied().unwrap_or(0));
        }
        fetching.ranges.values().any(Fetcher::is_busy)
    }

    pub(crate) fn handle_response(&mut self, from: NodeId, page: &Page) {
        let Subject { range, name, .. } = page.subject;
        if let Some(fetching) = self.all.get_mut(&name)
            && fetching.ranges.get_mut(&range).is_some_and(|fetcher| fetcher.handle_response(from, page))
        {
            fetching.cost += u64::from(page.cost);
            self.advance_remote_reads(name);
        }
    }

    /// Resumes fetching after a job has moved a transaction's fetched records to a temporary file. If the job failed, reports that the
    /// transaction reads too much.
    pub(crate) fn handle_spill_done(&mut self, id: Id) {
        let Some((&name, fetching)) = self.all.iter_mut().find(|(_, it)| it.id == id) else { return };
        let result = fetching.spilling.take().unwrap_or_default();
        let Some(layers) = result.get() else {
            fetching.is_waiting = false;
            return self.ended.push_back((name, FetchRoundOutcome::TooMuch));
        };
        for (range, layer) in layers {
            fetching.index_bytes += layer.index_bytes();
            if let Some(excerpt) = fetching.ranges.get_mut(range).and_then(Fetcher::records_mut) {
                excerpt.add_spilled(layer.clone());
            }
        }
        self.advance_remote_reads(name);
    }

    /// Sends a transaction's next remote reads, or spills its fetched records to disk if they use too much memory. Ends the transaction's
    /// wait once all reads have finished or a limit is exceeded.
    fn advance_remote_reads(&mut self, name: TransactionName) {
        let (bytes_max, page_bytes) = (self.fetched_bytes_max(), fetch_response_bytes_max(&self.limits));
        let Some(fetching) = self.all.get_mut(&name).filter(|it| it.is_waiting && it.spilling.is_none()) else {
            return;
        };
        let bytes = fetching.in_memory_bytes();
        let is_short = fetching.rounds <= INLINE_FETCH_ROUNDS_MAX
            && fetching.cost <= INLINE_FETCH_RESPONSES_MAX * page_bytes
            && self.replies.admits(|| bytes as usize);
        let memory_bytes = bytes as usize + fetching.index_bytes;
        fetching.charge = (!self.replies.is_small(memory_bytes)).then(|| self.replies.charge(memory_bytes));
        let fits = fetching.is_long || is_short;
        if fetching.is_long && bytes > bytes_max {
            self.outputs.push_back(EvaluationOutput::Job(fetching.begin_spill(self.scratch.clone())));
        } else if !fits || !fetching.ranges.values().any(Fetcher::is_busy) {
            fetching.is_waiting = false;
            self.ended.push_back((name, if fits { FetchRoundOutcome::Done } else { FetchRoundOutcome::TooMuch }));
        } else {
            // A long evaluation asks for half as much as it has fetched so far, divided among its ranges.
            let earned = if fetching.is_long { fetching.cost / (2 * page_bytes) } else { 0 };
            let busy = fetching.ranges.values().filter(|fetcher| fetcher.is_busy()).count() as u32;
            let factor = earned.min(PAGE_FACTOR_MAX.into()) as u32 / busy;
            for fetcher in fetching.ranges.values_mut() {
                let fetch = fetcher.poll(page_bytes, factor);
                self.outputs.extend(fetch.map(|fetch| EvaluationOutput::Fetch(fetcher.target_node(), fetch.into())));
            }
        }
    }

    /// Returns the remote ranges from which transaction `name` reads records.
    pub(crate) fn source_ranges_of(&self, name: TransactionName) -> impl Iterator<Item = RangeId> {
        self.all.get(&name).into_iter().flat_map(|fetching| fetching.ranges.keys().copied())
    }

    /// Drops an evaluation's fetched records, and releases its snapshots at the leaders.
    pub(crate) fn end_evaluation(&mut self, name: TransactionName) {
        let Some(fetching) = self.all.remove(&name) else { return };
        self.ended.retain(|(ended, _)| *ended != name);
        for fetcher in fetching.ranges.values() {
            self.outputs.extend(
                fetcher.snapshot_pin_message(false).map(|pin| EvaluationOutput::Pin(fetcher.target_node(), pin)),
            );
        }
        // Freeing millions of records, or a file, would stall the event loop.
        if fetching.spill.is_some()
            || fetching.in_memory_bytes() > INLINE_FETCH_RESPONSES_MAX * fetch_response_bytes_max(&self.limits)
        {
            self.outputs.push_back(EvaluationOutput::Job(new_freeing_job(fetching)));
        }
    }

    /// Resends unanswered fetches and renews pinned snapshots, if the timer is due.
    #[inline]
    pub(crate) fn resend_and_renew_if_due(&mut self, now: Time, cache: &RangeCache) {
        if self.all.is_empty() || now < self.ticks_at {
            return;
        }
        self.ticks_at = now + self.limits.election_timeout / LEADER_SILENCE_TICKS_MAX;
        for (range, fetcher) in self.all.values_mut().flat_map(|fetching| &mut fetching.ranges) {
            let again = fetcher.tick(cache.leader(*range), fetch_response_bytes_max(&self.limits));
            self.outputs.extend(again.map(|fetch| EvaluationOutput::Fetch(fetcher.target_node(), fetch.into())));
            self.outputs.extend(
                fetcher.snapshot_pin_message(true).map(|pin| EvaluationOutput::Pin(fetcher.target_node(), pin)),
            );
        }
        Vec::from_iter(self.all.keys().copied()).into_iter().for_each(|name| self.advance_remote_reads(name));
    }

    #[inline]
    pub(crate) fn poll_timeout(&self, now: Time) -> Duration {
        match (self.outputs.is_empty() && self.ended.is_empty(), self.all.is_empty()) {
            (false, _) => Duration::ZERO,
            (true, false) => self.ticks_at.since(now),
            (true, true) => Duration::MAX,
        }
    }

    #[inline]
    pub(crate) fn poll_output(&mut self) -> Option<EvaluationOutput> {
        self.outputs.pop_front()
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.all.is_empty() && self.outputs.is_empty()
    }

    /// Takes the next transaction that has finished waiting for records from other nodes, with the outcome of the fetch.
    #[inline]
    pub(crate) fn poll_finished_round(&mut self) -> Option<(TransactionName, FetchRoundOutcome)> {
        self.ended.pop_front()
    }
}

fn as_single_command(batch: &Batch) -> Option<&Command> {
    if let [Item { work: Work::One(command), .. }] = &batch.items[..] { Some(command) } else { None }
}

/// Whether the request is a single KEYS command. KEYS always scans to the end, so its remote reads prefetch without limit.
fn is_keys_command(batch: &Batch) -> bool {
    as_single_command(batch).is_some_and(|command| command.spec.id == CommandId::Keys)
}

fn fetch_purpose(batch: &Batch) -> Option<Purpose> {
    let command = as_single_command(batch)?;
    match command.spec.id {
        CommandId::Keys => command.args.get(1).cloned().map(Purpose::Names),
        CommandId::Scan | CommandId::RandomKey => Some(Purpose::Names(Bytes::from_static(b"*"))),
        CommandId::KvBackup => Some(Purpose::Point(())),
        CommandId::KvWatch if dstore_kv::feed_cursor(&command.args).is_some() => {
            Some(Purpose::Feed(key::encode_prefix(command.db, &command.args[1]).into()))
        }
        _ => None,
    }
}
