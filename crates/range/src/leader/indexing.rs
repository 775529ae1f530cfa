//! [`IndexScheduler`]: keeps a range's search indexes up to date in the background.
//!
//! The range's [`Indexer`] picks the next step, such as indexing documents or merging segments. This module runs the step on a background
//! thread, and replicates its writes in Raft log entries of bounded size. A step reads a snapshot of the applied state, so it starts only
//! once the previous step's writes are applied.
//!
//! A *section* is the part of a search index that covers one span of keys.

use std::time::Duration;

use dstore_kv::{Catalog, IndexWork, Indexer, View, ViewError};
use dstore_raft::Time;
use dstore_storage::layout::index::SectionId;
use dstore_storage::{Caching, Engine, LogIndex};
use dstore_transaction::messages::{Action, Step};
use dstore_wire::Batch;

use super::Leader;
use super::proposals::Proposals;
use crate::context::Context;
use crate::eval::view::{IoMode, OverlayView};
use crate::format::shape::SplitMergePhase;
use crate::format::spans::METADATA_RANGE;
use crate::job::{JobOutput, JobPurpose, RangeJob, Token};
use crate::output::Output;
use crate::replica::Replica;

/// Limits the I/O of one search indexing job to this multiple of the `portion_bytes_max` setting, so that a job takes about a tenth of a
/// second.
const INDEXING_IO_BUDGET_FACTOR: u64 = 4;
/// An idle indexer is polled again after this time, or with the next expiry sweep.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// An idle indexer with many sections is polled less often: each group of this many sections adds one `POLL_INTERVAL`.
const INDEX_SECTIONS_PER_POLL_INTERVAL: u32 = 200;
/// The pause after indexing has found corrupt index data, because the rebuilt data may fail in the same way.
const CORRUPTION_BACKOFF: Duration = Duration::from_secs(1);
/// Index definitions are reread when the cluster metadata changes, and also at this interval, because the node may learn of a change before
/// the new definitions are in its engine.
const CATALOG_RELOAD_INTERVAL: Duration = Duration::from_secs(30);

/// Schedules a leader's background jobs for search indexes, one at a time.
#[derive(Debug, Default)]
pub(super) struct IndexScheduler {
    job: Option<Token>,
    /// The last log entry that holds search index updates. Indexing continues only once that entry is applied.
    logged: LogIndex,
    polls_at: Time,
    /// The executor's metadata reload count when the index definitions were last loaded, and the time of their next periodic reload. They
    /// are loaded again once the count changes or that time has come.
    catalog: Option<(u64, Time)>,
    /// True from a reload of the index definitions until the next attempt to index. No further reload starts meanwhile, so that frequent
    /// metadata changes cannot starve indexing.
    is_catalog_new: bool,
    /// True while documents may be half written. A step ignores locks, so none runs then, and no writer waits for one.
    is_paused: bool,
}

/// Loads the state of the range's search indexes, for a new leader.
pub(super) fn load_indexer(replica: &Replica<impl Engine>) -> Result<Indexer, ViewError> {
    if !may_hold_documents(replica) {
        return Ok(Indexer::default());
    }
    Indexer::read(&replica.state().view(IoMode::Blocking), replica.state().range_and_spans().span.clone())
}

fn may_hold_documents(replica: &Replica<impl Engine>) -> bool {
    !replica.is_system() && replica.id() != METADATA_RANGE
}

impl IndexScheduler {
    /// Passes a job's result to the indexer. Ignores a job of an earlier leader.
    pub(super) fn handle_job_result(
        &mut self,
        token: Token,
        read: JobOutput,
        indexer: &mut Indexer,
        context: &mut Context<'_, impl Engine>,
    ) {
        match self.job.take_if(|job| *job == token).map(|_| read) {
            Some(JobOutput::Catalog(catalog)) => indexer.set_catalog(catalog),
            Some(JobOutput::Indexed(done)) => {
                if done.is_damaged {
                    let range = context.replica.id();
                    tracing::error!("range {range}: a section of an index cannot be read, and is built again");
                    context.replica.counts_mut().sections_rebuilt += 1;
                    self.polls_at = context.now.mono + CORRUPTION_BACKOFF;
                }
                indexer.accept(*done);
            }
            _ => {}
        }
    }

    /// Discards corrupt sections (parts of search indexes). Until the indexer has rebuilt these sections, searches scan the documents
    /// instead.
    pub(super) fn discard_corrupt_sections(
        &mut self,
        sections: &[SectionId],
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) {
        context.replica.counts_mut().sections_rebuilt += sections.len() as u64;
        for op in proposals.indexer.discard(sections) {
            proposals.propose_entry_if_half_full(context.replica);
            proposals.append_internal_op(context.now, op, context.replica);
        }
        proposals.propose_open_entry(context.replica);
        self.logged = context.replica.state().last_index();
    }

    /// Proposes the next pending writes to search indexes, in a Raft log entry of their own. Returns false if there are none.
    fn log_next_index_writes(&mut self, proposals: &mut Proposals, context: &mut Context<'_, impl Engine>) -> bool {
        let limits = &context.executor.settings().limits;
        let bytes_max = (limits.portion_bytes_max as usize).min(limits.entry_bytes_max / 4);
        let Some(first) = proposals.indexer.next_write() else { return false };
        proposals.propose_open_entry(context.replica);
        proposals.append_internal_op(context.now, first, context.replica);
        while proposals.open_entry_bytes() < bytes_max
            && let Some(op) = proposals.indexer.next_write()
        {
            proposals.append_internal_op(context.now, op, context.replica);
        }
        proposals.propose_open_entry(context.replica);
        self.logged = context.replica.state().last_index();
        true
    }

    /// Starts a job that rereads the search index definitions if they may have changed, and returns whether a job was started. No job
    /// starts while the node's metadata is older than the range's, because that metadata could lack indexes that the range has already
    /// built.
    fn maybe_reload_index_definitions(&mut self, context: &mut Context<'_, impl Engine>) -> bool {
        let (now, reads, state) = (context.now.mono, context.executor.metadata_reload_count(), context.replica.state());
        let is_due = !self.is_catalog_new
            && self.catalog.is_none_or(|(known, until)| known != reads || until <= now)
            && state
                .ownership()
                .is_none_or(|ownership| context.executor.has_metadata_version_at_least(ownership.metadata_version()));
        if is_due {
            self.is_catalog_new = true;
            let span = state.range_and_spans().span.clone();
            let settings = context.executor.settings().clone();
            self.catalog = Some((reads, now + CATALOG_RELOAD_INTERVAL));
            self.spawn_indexing_job(JobPurpose::Clients, context, move |view| {
                Catalog::read(view, &span, &settings.state).map(JobOutput::Catalog)
            });
        }
        is_due
    }

    fn start_next_indexing_step(&mut self, indexer: &mut Indexer, context: &mut Context<'_, impl Engine>) {
        let (now, settings) = (context.now.mono, context.executor.settings().clone());
        self.is_catalog_new = false;
        let Some(step) = indexer.next_step(now.since(Time::default()).as_millis() as u64) else {
            self.polls_at = now + POLL_INTERVAL * (1 + indexer.len() as u32 / INDEX_SECTIONS_PER_POLL_INTERVAL);
            return;
        };
        #[cfg(feature = "marks")]
        coverage_mark_of(step.work()).reach();
        let purpose = match step.work() {
            IndexWork::Flush | IndexWork::Collect | IndexWork::Remove => JobPurpose::Clients,
            IndexWork::Fill | IndexWork::TakeOver | IndexWork::Merge => JobPurpose::Indexing,
        };
        self.spawn_indexing_job(purpose, context, move |view| {
            let (limits, cache) = (&settings.limits, settings.state.segments.clone());
            Ok(JobOutput::Indexed(
                step.run(view, INDEXING_IO_BUDGET_FACTOR * limits.portion_bytes_max, &limits.commands, cache)?.into(),
            ))
        });
    }

    fn spawn_indexing_job(
        &mut self,
        purpose: JobPurpose,
        context: &mut Context<'_, impl Engine>,
        work: impl FnOnce(&dyn View) -> Result<JobOutput, ViewError> + Send + 'static,
    ) {
        let (range, token) = (context.replica.id(), *self.job.insert(context.scheduler.next_token()));
        let data = context.replica.state().engine().freeze(Caching::Keep);
        let job = RangeJob::new(range, token, move || Ok(work(&OverlayView::of_snapshot(range, &*data))?));
        context.scheduler.push_output(Output::Read(job.with_purpose(purpose)));
    }
}

#[cfg(feature = "marks")]
fn coverage_mark_of(work: IndexWork) -> crate::marks::Mark {
    use crate::marks::Mark;
    match work {
        IndexWork::Flush => Mark::JournalFlushed,
        IndexWork::Fill => Mark::SectionFilled,
        IndexWork::TakeOver => Mark::SectionTakesOver,
        IndexWork::Merge => Mark::SegmentsMerged,
        IndexWork::Collect => Mark::OrphanedFilesDeleted,
        IndexWork::Remove => Mark::SectionRemoved,
    }
}

impl Leader {
    pub(crate) fn indexer(&self) -> &Indexer {
        &self.proposals.indexer
    }

    /// Advances index maintenance, at the end of an event loop iteration.
    #[inline]
    pub(super) fn maintain_indexes(&mut self, context: &mut Context<'_, impl Engine>) {
        if context.executor.settings().state.shared.has_indexes || !self.proposals.indexer.is_empty() {
            self.step_indexing(context);
        }
    }

    #[inline(never)]
    fn step_indexing(&mut self, context: &mut Context<'_, impl Engine>) {
        let (serves, state) = (self.is_serving(context.replica), context.replica.state());
        let Leader { indexing, proposals, reshaper, .. } = self;
        proposals.indexer.set_growth(context.executor.settings().state.growth.as_ref());
        let waits = indexing.job.is_some()
            || context.now.mono < indexing.polls_at
            || state.applied().position.index < indexing.logged;
        if waits || !serves || !may_hold_documents(context.replica) {
            return;
        }
        // A new leader may not know the key of a running split yet. It must keep the index data that was built for that split.
        let lacks_split_key = reshaper.split_key().is_none()
            && state.descriptor().is_some_and(|it| matches!(it.phase, Some(SplitMergePhase::Dividing(_))));
        if indexing.log_next_index_writes(proposals, context) || indexing.maybe_reload_index_definitions(context) {
            return;
        }
        if !lacks_split_key {
            proposals.indexer.set_split_key(reshaper.split_key());
            proposals.indexer.lay_out();
        }
        indexing.is_paused = (context.replica.state().ownership().into_iter().flat_map(|it| it.torn_keys()))
            .any(|torn| proposals.indexer.spans().any(|span| torn.keys.overlaps_span(span.start, span.end)));
        if !indexing.log_next_index_writes(proposals, context) && !indexing.is_paused {
            indexing.start_next_indexing_step(&mut proposals.indexer, context);
        }
    }

    /// Whether a batch writes a key whose search index lags too far behind the writes.
    #[inline]
    pub(super) fn batch_writes_lagging_index(&self, batch: &Batch) -> bool {
        let indexer = &self.proposals.indexer;
        !indexer.is_empty()
            && !self.indexing.is_paused
            && batch.writes()
            && batch.data_keys().any(|key| indexer.is_outrun_at(&key))
    }

    /// Whether a transaction's Prepare writes a key whose search index lags too far behind the writes.
    pub(crate) fn writes_to_lagging_index(&self, step: &Step) -> bool {
        let (indexer, Some(Action::Prepare(part))) = (&self.proposals.indexer, &step.action) else { return false };
        !indexer.is_empty()
            && !self.indexing.is_paused
            && part.changes.iter().any(|change| indexer.is_outrun_at(&change.key))
    }
}
