//! [`SearchClient`]: a request that may search an index. After a conflict, a read-only search takes no locks of its own. It reads a
//! [`SharedSnapshot`]: one consistent cross-range snapshot that serves several searches.

use std::sync::Arc;

use bytes::Bytes;
use dstore_transaction::KeySet;
use dstore_transaction::messages::Refusal;
use dstore_wire::Work;

use super::shared_snapshot::{SnapshotClient, SnapshotOutcome};
use super::single::UnbatchedClient;
use crate::commit::context::Context;
use crate::commit::transaction::{Event, Transaction};
use crate::evaluation::{Evaluation, EvaluationRequest, SharedSnapshot, SnapshotUse};
use crate::search::indexes::searched_index;

/// A search takes its own locks after this many cross-range snapshots have failed or lacked one of its keys, so that it cannot starve.
const SNAPSHOT_ATTEMPTS_MAX: u32 = 3;

/// Runs a search or a script as a transaction. It first tries without locks. After a conflict, a read-only search tries snapshots that it
/// shares with other searches; taking its own locks is the last resort.
#[derive(Debug)]
pub(super) struct SearchClient {
    pub(super) single: UnbatchedClient,
    /// The first search index that the request names.
    index: Option<Bytes>,
    /// All keys that the request's attempts have read so far, which a snapshot for the search must cover. Empty unless the last attempt was
    /// a read-only index search.
    keys: KeySet,
    shared_snapshots: u32,
    /// The id of the cross-range snapshot that the search waits for.
    awaited: Option<u64>,
    /// The cross-range snapshot that the current attempt reads, with the snapshot's timestamp.
    reading: Option<(Arc<SharedSnapshot>, u64)>,
}

/// Whether a request may search an index: it contains a search command, or a script that might call one.
pub(super) fn may_run_search_command(work: &Work) -> bool {
    work.runs_script() || work.commands().iter().any(|command| searched_index(command).is_some())
}

/// Whether the executed commands were plain reads: they wrote nothing, watched no keys, and read no `KV.WATCH` changes.
fn is_pure_read(evaluation: &Evaluation) -> bool {
    !evaluation.has_writes()
        && evaluation.parts.values().all(|(_, part)| part.watched.is_empty() && part.feeds.is_empty())
}

impl SearchClient {
    pub(super) fn new(single: UnbatchedClient) -> SearchClient {
        let index = single.request.batch.commands().find_map(searched_index).cloned();
        SearchClient { single, index, keys: KeySet::default(), shared_snapshots: 0, awaited: None, reading: None }
    }

    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        let may_wait = self.shared_snapshots < SNAPSHOT_ATTEMPTS_MAX && transaction.locking.wanted_locks().is_empty();
        match event {
            Event::Begun if may_wait && self.try_skip_optimistic_attempt(context) => {
                self.wait_for_shared_snapshot(transaction, context)
            }
            Event::Evaluated(evaluation) => self.handle_evaluation_result(evaluation, transaction, context),
            Event::Refused(Refusal { why: None, .. }) if may_wait && !self.keys.is_empty() => {
                self.record_optimistic_attempt(true, context);
                self.wait_for_shared_snapshot(transaction, context);
            }
            Event::Confirmed { has_written: false } => {
                self.record_optimistic_attempt(false, context);
                self.single.handle(event, transaction, context);
            }
            // Keep waiting for the shared snapshot: taking it has a deadline of its own.
            Event::Timeout => transaction.extend_deadline(context),
            Event::Reshaped { is_void: false } => {}
            event => {
                self.reading = None;
                self.single.handle(event, transaction, context);
            }
        }
    }

    /// Whether the search should skip its attempt to read without locks, because recent searches of the index conflicted with writes. If
    /// so, sets `keys` to the index's key spans.
    fn try_skip_optimistic_attempt(&mut self, context: &mut Context<'_>) -> bool {
        let is_plain = self.shared_snapshots == 0 && matches!(self.single.request.batch.items[0].work, Work::One(_));
        let index = self.index.as_ref().filter(|_| is_plain);
        let Some(spans) = index.and_then(|name| context.outbox.ranges.indexes.take_optimistic_skip(name)) else {
            return false;
        };
        self.keys = spans;
        true
    }

    fn record_optimistic_attempt(&self, met_conflict: bool, context: &mut Context<'_>) {
        if let Some(name) = self.index.as_ref().filter(|_| self.shared_snapshots == 0) {
            context.outbox.ranges.indexes.record_optimistic_attempt(name, met_conflict);
        }
    }

    fn wait_for_shared_snapshot(&mut self, transaction: &mut Transaction, context: &mut Context<'_>) {
        transaction.end(context);
        transaction.go_idle(None);
        transaction.timer = context.now + context.interval;
        self.shared_snapshots += 1;
        self.awaited =
            Some(context.shared_snapshots.join_next_snapshot(&self.keys, transaction.name(), &transaction.work));
    }

    /// Resumes the search after the attempt to take its shared snapshot has ended. Does nothing if `ended` is a different snapshot, which
    /// an earlier request on the same connection asked for.
    pub(super) fn handle_shared_snapshot(
        &mut self,
        ended: &SnapshotClient,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) {
        if self.awaited.take_if(|number| *number == ended.snapshot.number).is_none() {
            return;
        }
        match &ended.end {
            SnapshotOutcome::Refused => transaction.begin_attempt(context),
            SnapshotOutcome::Failed(error) => self.single.answer(Ok(vec![error.clone()]), transaction, context),
            SnapshotOutcome::Confirmed => {
                self.reading = Some((ended.snapshot.clone(), ended.stamp));
                let snapshot = Some(SnapshotUse::Reads(ended.snapshot.clone()));
                let request =
                    EvaluationRequest { snapshot, ..self.single.evaluation_request(transaction, context.now) };
                transaction.begin_evaluation(request, context);
            }
        }
    }

    fn handle_evaluation_result(
        &mut self,
        mut evaluation: Box<Evaluation>,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) {
        if let Some(name) = &self.index {
            context.outbox.ranges.indexes.update_spans(name, &evaluation.searched);
        }
        self.add_read_keys(&evaluation);
        let Some((snapshot, stamp)) = self.reading.take() else {
            return transaction.precheck_evaluation(evaluation, context);
        };
        let is_confirmed = is_pure_read(&evaluation)
            && evaluation.is_read_only_at(stamp)
            && evaluation.parts.values().all(|(locks, _)| snapshot.keys.covers(&locks.reads));
        self.single.request.sign(0, &mut evaluation.messages);
        transaction.evaluation = Some(evaluation);
        if is_confirmed {
            mark!(SearchAtMoment);
            self.single.handle(Event::Confirmed { has_written: false }, transaction, context);
        } else if self.keys.is_empty() {
            transaction.begin_attempt(context);
        } else {
            self.handle(Event::Refused(Refusal::default()), transaction, context);
        }
    }

    /// Adds the keys that an evaluation has read to `keys`. Single keys inside the searched spans are left out: the spans already cover
    /// them, and searches can share a snapshot only if their key sets are equal.
    fn add_read_keys(&mut self, evaluation: &Evaluation) {
        if evaluation.searched.is_empty() || !is_pure_read(evaluation) {
            self.keys = KeySet::default();
            return;
        }
        self.keys.join(&evaluation.searched);
        for (locks, _) in evaluation.parts.values() {
            for span in locks.reads.spans() {
                self.keys.add_span(&span.start, &span.end);
            }
            for key in locks.reads.keys().filter(|key| !evaluation.searched.has(key)) {
                self.keys.add_record(key);
            }
        }
    }
}
