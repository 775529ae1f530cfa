//! [`ClusterView`]: lets commands read the records of all ranges as if they were local.
//!
//! A read cannot wait for the network. So a remote record that is not fetched yet (a *miss*) is noted and reads as absent, which lets one
//! run of the commands find many misses. A scan of user keys fails with [`ViewError::NotHere`] instead. The result of a run with any miss
//! is discarded, even if it is an error, and the commands run again once the records are fetched.
//!
//! A command that [needs](Need) no values fetches only [`Stub`]s: a record's header and its value's length. For any other command, a stub
//! counts as a miss.

use std::cell::{Cell, RefCell};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{Direction, Need, RemoteRanges, ShardRequest, ShardResponse, View, ViewError, Visitor};
use dstore_range::eval::SpillingMemoryBudget;
use dstore_storage::RangeId;
use dstore_storage::layout::{Generation, Stamp, key};
use dstore_transaction::KeySet;
use dstore_transaction::messages::fetch::{SHARD_REQUEST_PREFIX, Scan, Stub};
use prost::Message as _;

use super::job::PassOutcome;
use super::remote::fetched_records::{FetchedRecords, UnfetchedSpan};
use super::source::{Location, RangeSource};
use super::sources::{EvaluationInputs, MISSING_SOURCE_MESSAGE};
use crate::evaluate::misses::Misses;
use crate::evaluation::EvaluationStatus;

/// A view of the whole key space for one run of the commands, made of local replicas and records fetched from other nodes.
pub(super) struct ClusterView<'a> {
    /// A view of this node's storage engine, at the applied states recorded in `sources`.
    local: &'a dyn View,
    sources: &'a EvaluationInputs,
    misses: RefCell<Misses>,
    /// The unreachable range that the commands need, if any. It is not set once they have read a record that is not fetched yet: from then
    /// on they run on a guess, and may not really need what they read.
    lacking: Cell<Option<&'a RangeSource>>,
    /// The size of `misses` in bytes at the last call of [`ClusterView::should_continue_evaluation`], which uses it to detect new misses.
    seen: Cell<u64>,
    /// Whether the current command needs values, their lengths, or only record headers.
    need: Cell<Need>,
    /// The memory budget, if the evaluation is long-running and so runs off the event loop.
    memory: Option<&'a SpillingMemoryBudget>,
    /// The key spans that the commands have read through search indexes.
    pub(super) searched: RefCell<KeySet>,
    /// The earliest key expiry time that any remote range has reported in its search response.
    pub(super) shard_deadline_ms: Cell<Option<u64>>,
}

/// A view of one range's records, including the range's internal records, such as its `KV.WATCH` change logs.
pub(super) struct SourceView<'b, 'a> {
    all: &'b ClusterView<'a>,
    source: &'a RangeSource,
}

impl<'a> ClusterView<'a> {
    pub(super) fn new(local: &'a dyn View, sources: &'a EvaluationInputs) -> ClusterView<'a> {
        ClusterView {
            local,
            sources,
            misses: RefCell::default(),
            lacking: Cell::new(None),
            seen: Cell::new(0),
            need: Cell::default(),
            memory: None,
            searched: RefCell::default(),
            shard_deadline_ms: Cell::new(None),
        }
    }

    pub(super) fn with_memory_budget(self, memory: Option<&'a SpillingMemoryBudget>) -> ClusterView<'a> {
        ClusterView { memory, ..self }
    }

    pub(super) fn memory_budget(&self) -> Option<&'a SpillingMemoryBudget> {
        self.memory
    }

    fn accepts_value_stubs(&self) -> bool {
        self.need.get() != Need::Values
    }

    /// Builds a stand-in for a remote record of which only the header and the value's length were fetched. Returns `None` if the current
    /// command needs the real value.
    fn placeholder_for(&self, Stub { head, value_bytes }: Stub<'_>) -> Option<Bytes> {
        let mut record = head.to_vec();
        match self.need.get() {
            Need::Heads => {}
            Need::Lengths => record.resize(head.len() + value_bytes, 0),
            Need::Values => return None,
        }
        mark!(StubRead);
        Some(record.into())
    }

    pub(super) fn source_view(&self, source: &'a RangeSource) -> SourceView<'_, 'a> {
        SourceView { all: self, source }
    }

    /// Makes sure that the transaction learns how far a range has applied its log, by requesting a fetch if needed. Returns the range's id,
    /// or `None` if this node does not know which range owns the span; execution then fails.
    pub(super) fn fetch_applied_state_if_unknown(&self, source: &'a RangeSource) -> Option<RangeId> {
        if !matches!(source.location(), Location::Local(..) | Location::Fetched(_)) {
            _ = self.record_miss(source, |_, _| ());
        }
        source.range()
    }

    /// Whether the commands have tried to read remote records that are not fetched yet.
    pub(super) fn has_unfetched_reads(&self) -> bool {
        !self.misses.borrow().is_empty()
    }

    /// Whether the commands have tried to read an unreachable range since the last call of this method. If so, the caller must discard the
    /// results produced in that time.
    pub(super) fn take_unreachable_range_flag(&self) -> bool {
        self.lacking.take().is_some()
    }

    /// Whether long-running commands should keep executing. Returns false if they need unfetched remote records and have asked for no new
    /// ones since the last call. Unfetched records read as absent, which could make a script loop forever.
    pub(super) fn should_continue_evaluation(&self) -> bool {
        let bytes = self.misses.borrow().bytes();
        self.seen.replace(bytes) < bytes || bytes == 0
    }

    /// Decides whether one run of the commands produced a result, needs remote records to be fetched, or exceeded a limit. `spent` is the
    /// metered cost of that run.
    pub(super) fn classify_evaluation_outcome(
        &self,
        evaluated: Result<EvaluationStatus, ViewError>,
        spent: u64,
    ) -> Result<PassOutcome, ViewError> {
        let misses = self.misses.take();
        let has_fetched = || self.sources.all.iter().any(|source| matches!(source.location(), Location::Fetched(_)));
        Ok(match (evaluated, self.lacking.get()) {
            (Err(error @ (ViewError::Unreadable(_) | ViewError::NotInMemory)), _) => return Err(error),
            (_, Some(source)) => {
                let Some(range) = source.range() else {
                    return Ok(PassOutcome::Evaluated(EvaluationStatus::Unavailable));
                };
                mark!(FetchFailed);
                PassOutcome::Evaluated(EvaluationStatus::Unreachable(range))
            }
            _ if !misses.is_empty() => PassOutcome::Missed(misses, spent),
            (Err(ViewError::TooMuch), _) => PassOutcome::TooMuch,
            // Corrupt data from a peer must not stop this node.
            (Err(error @ ViewError::Corrupt { .. }), _) if has_fetched() => {
                tracing::warn!("a transaction over records of other nodes has failed: {error}");
                PassOutcome::Evaluated(EvaluationStatus::Unavailable)
            }
            (evaluated, _) => PassOutcome::Evaluated(evaluated?),
        })
    }

    /// Adds a record to those that must be fetched from another node. Fails if its range is unknown or unreachable, or if the list is full.
    fn record_miss(&self, source: &'a RangeSource, note: impl FnOnce(&mut Misses, RangeId)) -> Result<(), ViewError> {
        let mut misses = self.misses.borrow_mut();
        match source.range().filter(|_| !matches!(source.location(), Location::Unreachable)) {
            None => self.lacking.update(|first| first.or(misses.is_empty().then_some(source))),
            Some(_) if misses.is_full() => {}
            Some(range) => {
                misses.add_range(range, source.span());
                note(&mut misses, range);
                return Ok(());
            }
        }
        Err(ViewError::NotHere)
    }

    /// Whether a record belongs to a large value that this transaction is creating. Fetching the record is useless: no range has it, and
    /// its key may differ when the commands run again.
    fn is_in_new_large_value(&self, data_key: &[u8]) -> bool {
        let generation = key::head(data_key).ok().and_then(|head| Generation::decode(&data_key[head.len()..]));
        generation.is_some_and(|(generation, _)| generation.number >= self.sources.assumptions().stamp)
    }

    /// The data sources of the ranges that overlap `span`, which must not be empty.
    fn overlapping_sources(&self, span: &Range<&[u8]>) -> &'a [RangeSource] {
        let all = &self.sources.all[self.sources.all.partition_point(|source| source.span().end <= span.start)..];
        &all[..all.partition_point(|source| source.span().start < span.end)]
    }
}

impl View for ClusterView<'_> {
    fn announce(&self, need: Need) {
        self.need.set(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match (!self.sources.are_plain).then(|| self.sources.owner_position(key)).flatten() {
            Some(at) => self.source_view(&self.sources.all[at]).get(key),
            None => self.local.get(key),
        }
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.searched.borrow_mut().add_span(span.start, span.end);
        self.overlapping_sources(&span).iter().try_fold(true, |is_indexed, source| {
            Ok(source.decided_transactions().overlay_on(self.local).read_indexed(span.clone(), changed)? && is_indexed)
        })
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        (!self.sources.are_local).then_some(self)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        if self.sources.are_plain || span.is_empty() || self.sources.owner_position(span.start).is_none() {
            return self.local.scan(span, direction, visit);
        }
        let mut sources = self.overlapping_sources(&span).iter();
        let next = || if direction == Direction::Forward { sources.next() } else { sources.next_back() };
        let mut parts = std::iter::from_fn(next).map(|source| {
            (self.source_view(source), span.start.max(&source.span().start)..span.end.min(&source.span().end))
        });
        let mut flow = ControlFlow::Continue(());
        while flow.is_continue()
            && let Some((data, part)) = parts.next()
        {
            let is_known = data.scan_local_or_fetched(part, direction, &mut |key, value| {
                flow = visit(key, value);
                flow
            })?;
            if !is_known {
                for (data, part) in parts.filter(|(data, _)| !data.source.is_local()).take(self.sources.ranges_ahead) {
                    data.scan_local_or_fetched(part, direction, &mut |_, _| ControlFlow::Break(()))?;
                }
                return Err(ViewError::NotHere);
            }
        }
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        let span = key::db_span(db);
        let mut sources = self.overlapping_sources(&(&span.start[..]..&span.end[..])).iter();
        sources.try_fold(0, |sum, source| Ok(self.source_view(source).key_count(db)?.saturating_add(sum)))
    }
}

impl RemoteRanges for ClusterView<'_> {
    fn spans(&self, span: Range<&[u8]>) -> Vec<Range<Bytes>> {
        self.overlapping_sources(&span)
            .iter()
            .filter(|source| !source.is_local())
            .map(|source| source.span().clone())
            .collect()
    }

    /// Returns a remote range's response to a search request, or `None` if it is not fetched yet. A rerun of the commands finds the
    /// response only if it makes an identical request, so the request uses time 0 instead of the current time. If the response shows that a
    /// key has expired, the commands restart on a snapshot and use its fixed time.
    fn ask(&self, start: &[u8], shard_request: ShardRequest) -> Result<Option<ShardResponse>, ViewError> {
        let source = &self.sources.all[self.sources.owner_position(start).expect(MISSING_SOURCE_MESSAGE)];
        let now_ms = Stamp::from_u64(self.sources.assumptions().stamp).ms();
        let shard_request = ShardRequest { time_ms: if self.sources.are_frozen { now_ms } else { 0 }, ..shard_request };
        let stored =
            self.source_view(source).get(&[&SHARD_REQUEST_PREFIX[..], &shard_request.encode_to_vec()].concat())?;
        if stored.is_none() && self.has_unfetched_reads() {
            return Ok(None);
        }
        // Treat an undecodable response as if the leader had declined the request.
        let answer = stored.and_then(|stored| ShardResponse::decode(stored).ok()).unwrap_or_default();
        if answer.first_deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms) {
            return Err(ViewError::TooMuch);
        }
        self.shard_deadline_ms.update(|first| first.into_iter().chain(answer.first_deadline_ms).min());
        Ok(Some(answer))
    }

    fn has_misses(&self) -> bool {
        ClusterView::has_unfetched_reads(self)
    }

    fn missed_bytes(&self) -> u64 {
        self.misses.borrow().bytes()
    }
}

impl SourceView<'_, '_> {
    /// The id of the range that this view reads. Fails with `NotHere` if the id is unknown.
    pub(super) fn range(&self) -> Result<RangeId, ViewError> {
        self.source.range().or_else(|| self.all.fetch_applied_state_if_unknown(self.source)).ok_or(ViewError::NotHere)
    }

    /// Scans the records fetched from a remote range. Records that were fetched without their values are replaced by
    /// placeholders.
    fn scan_fetched(
        &self,
        excerpt: &FetchedRecords,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<Option<UnfetchedSpan>, ViewError> {
        let mut result = Ok(());
        let gap = excerpt.scan(span, direction, &mut |key, record| {
            let Some(stub) = Stub::decode(key, record) else { return visit(key, record) };
            match self.all.placeholder_for(stub).map_or_else(|| self.get(key), |record| Ok(Some(record))) {
                Ok(Some(record)) => visit(key, &record),
                // The value is not fetched yet. Pass just its header to `visit`, so that the record still counts toward the scan's limit.
                Ok(None) => visit(key, stub.head),
                Err(error) => {
                    result = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        result.map(|()| gap)
    }

    /// Scans the records that are local or already fetched. If the scan reaches unfetched records before `visit` stops it, marks the rest
    /// of the span for fetching and returns false.
    fn scan_local_or_fetched(
        &self,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<bool, ViewError> {
        let is_backward = direction == Direction::Backward;
        let is_of_one_key = || key::head(span.start).is_ok_and(|head| span.end.starts_with(head));
        let gap = match self.source.location() {
            Location::Local(..) => {
                return self
                    .source
                    .decided_transactions()
                    .overlay_on(self.all.local)
                    .scan(span, direction, visit)
                    .map(|()| true);
            }
            _ if span.is_empty() || (is_of_one_key() && self.all.is_in_new_large_value(span.start)) => return Ok(true),
            Location::Fetched(excerpt) => self.scan_fetched(excerpt, span.clone(), direction, visit)?,
            Location::Unfetched | Location::Unreachable => Some(UnfetchedSpan::new(span.clone(), false)),
        };
        let Some(UnfetchedSpan { span: Range { start, end }, continues }) = gap else { return Ok(true) };
        let scan = Scan {
            start,
            end,
            is_backward,
            leaps: !is_of_one_key(),
            bytes: 0,
            takes_stubs: self.all.accepts_value_stubs(),
        };
        self.all.record_miss(self.source, |misses, range| misses.add_scan(range, scan, continues)).map(|()| false)
    }
}

impl View for SourceView<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let known = match self.source.location() {
            Location::Local(..) => return self.source.decided_transactions().overlay_on(self.all.local).get(key),
            Location::Fetched(excerpt) => {
                let known = excerpt.get(key)?;
                match known.as_ref().and_then(|record| Stub::decode(key, record.as_ref()?)) {
                    Some(stub) => self.all.placeholder_for(stub).map(Some),
                    None => known,
                }
            }
            Location::Unfetched | Location::Unreachable => None,
        };
        if known.is_none() && !self.all.is_in_new_large_value(key) {
            self.all
                .record_miss(self.source, |misses, range| misses.add_key(range, key, self.all.accepts_value_stubs()))?;
        }
        Ok(known.flatten())
    }

    /// Scans the available records, and treats the unfetched part of the span as empty. One run of `KV.WATCH` can thus discover what it
    /// must fetch from the change feeds of all ranges.
    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.scan_local_or_fetched(span, direction, visit).map(drop)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        dstore_kv::key_count(self, self.range()?, db)
    }
}
