//! [`IndexChecker`]: the second phase of a consistency check. Once the replicas agree, the leader compares its search indexes with their
//! documents.
//!
//! The comparison runs as a series of short background jobs on one snapshot, so it never holds a thread for long, and stops when the leader
//! steps down.

use std::sync::Arc;

use dstore_kv::{Disagreement, IndexCheck};
use dstore_storage::{Caching, Engine, Reader};

use super::Leader;
use super::check::IndexVerdict;
use crate::context::Context;
use crate::eval::view::OverlayView;
use crate::job::{JobOutput, JobPurpose, RangeJob, Token};
use crate::output::Output;

/// The progress of comparing a range's search indexes with their documents.
#[derive(Default)]
pub(super) struct IndexChecker {
    /// The snapshot in which the search indexes are compared with their documents. `None` until the comparison starts.
    data: Option<Arc<dyn Reader + Send + Sync>>,
    job: Option<Token>,
    /// The progress of comparing the search indexes with their documents. A background job takes this value while it runs, and leaves
    /// `None` here.
    check: Option<IndexCheck>,
    found: Vec<Disagreement>,
}

impl IndexChecker {
    /// Stores the progress of a background job that checked the search indexes, and any mismatch that the job found. Ignores a job that
    /// belongs to an earlier consistency check.
    pub(super) fn store_check_job_result(&mut self, token: Token, (check, found): (IndexCheck, Option<Disagreement>)) {
        if self.job.take_if(|job| *job == token).is_some() {
            self.check = Some(check);
            self.found.extend(found);
        }
    }

    fn spawn_check_job(&mut self, context: &mut Context<'_, impl Engine>) {
        let (range, state) = (context.replica.id(), context.replica.state());
        let data = self.data.get_or_insert_with(|| state.engine().freeze(Caching::Pass).into()).clone();
        let (begun, span, settings) =
            (self.check.take(), state.range_and_spans().span.clone(), context.executor.settings().clone());
        let job = RangeJob::new(range, *self.job.insert(context.scheduler.next_token()), move || {
            let view = OverlayView::of_snapshot(range, &*data);
            let mut check = begun.map_or_else(|| IndexCheck::begin(&view, &span), Ok)?;
            let found = check.step(&view, &settings.limits.commands)?;
            Ok(JobOutput::IndexChecked((check, found).into()))
        });
        context.scheduler.push_output(Output::Read(job.with_purpose(JobPurpose::Check)));
    }
}

impl Leader {
    /// Continues comparing the search indexes with their documents, as part of a consistency check. Called at the end of an event loop
    /// iteration.
    #[inline(never)]
    pub(super) fn check_indexes(&mut self, context: &mut Context<'_, impl Engine>) {
        let serves = self.is_serving(context.replica);
        let (Some(status), Some(checker)) = (&mut self.check, &mut self.index_checker) else { return };
        let awaits_whole_keys = checker.data.is_none() && context.replica.state().has_torn_keys();
        if !serves || !status.finished || checker.job.is_some() || awaits_whole_keys {
            return;
        }
        let mut verdict = if checker.check.as_ref().is_some_and(IndexCheck::is_done) {
            mark!(CheckOfIndexes);
            IndexVerdict::Agree
        } else if !status.diverged_nodes().is_empty() {
            // The leader's documents may be the corrupt copy. A repair would then put them into the index of every replica.
            IndexVerdict::Skipped("the replicas differ")
        } else if context.executor.settings().state.growth.is_some() {
            // The check's snapshot would keep the disk space of deleted keys from being freed.
            IndexVerdict::Skipped("a disk is nearly full")
        } else {
            return checker.spawn_check_job(context);
        };
        if checker.found.is_empty() {
            tracing::info!("range {}: {verdict}", context.replica.id());
        } else {
            let (names, sections): (_, Vec<_>) = checker.found.drain(..).map(|it| (it.name, it.section)).unzip();
            verdict = IndexVerdict::Differ(names);
            tracing::error!("INDEXES DIFFER: range {}: {verdict}", context.replica.id());
            self.indexing.discard_corrupt_sections(&sections, &mut self.proposals, context);
        }
        status.indexes = Some(verdict);
        self.index_checker = None;
    }
}
