//! Executes a batch: the requests of several clients (its *members*), run in order as one transaction. Each sees the earlier ones' writes.
//!
//! Unlike in a MULTI, each command has its own limits. If a request exceeds one, or does something that batches do not support, such as a
//! key scan, the batch runs again without it. To keep reruns few, a run (a *pass*) continues after the first problem, and collects all
//! requests to exclude, or all remote records to fetch.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_kv::{Block, Change, Changes, Cursors, Meter, Mode, Outcome, ScriptCalls, ViewError};
use dstore_range::blocking::{StillBlockedReason, timeout_reply};
use dstore_range::eval::{
    Evaluator, Granularity, RecordingView, StagedChanges, encode_large_item_replies, event_loop_read_meter,
    finalize_script_calls, is_script_key, to_item_result,
};
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_storage::layout::{Stamp, key, receipt};
use dstore_transaction::messages::batch::{ForwardedRequest, Writer};
use dstore_transaction::messages::{Assumptions, Part};
use dstore_transaction::{Locks, Member, Waiter, awaited_keys};
use dstore_wire::{Done, Item, Origin, Outgoing, Tracks};

use super::blind::{BlindView, list_blind_changes};
use super::data::ClusterView;
use super::metadata::{MetadataReadTracker, must_bump_metadata_version};
use super::sources::{EvaluationInputs, MISSING_SOURCE_MESSAGE, forwarded_request_record};
use super::wakeup_keys::WakeupKeys;
use crate::evaluation::{BatchRequests, BatchedRequestResult, Evaluation, EvaluationStatus, Regroup};

/// A batch takes no further request once its changes and replies have this size.
const BATCH_RESULT_BYTES_MAX: usize = 512 << 10;

/// A request whose changes and replies exceed this size must run outside the batch.
const RESULT_BYTES_PER_REQUEST_MAX: usize = 2 << 20;

/// Why a request was excluded from its batch.
enum ExclusionReason {
    /// The request cannot run in a batch.
    Unbatchable,
    /// The request uses a key from which a blocked client must be served first. It can run in the next batch.
    Waits,
}

/// The result of a command or MULTI block, before it is merged into the batch's changes.
struct ItemResult {
    done: Done,
    outcome: Outcome,
    script_calls: Option<Box<ScriptCalls>>,
}

/// The state of one run through the requests of a batch.
struct BatchPass<'a, 'b> {
    sources: &'a EvaluationInputs,
    data: &'b ClusterView<'a>,
    blind: &'b BlindView<'b>,
    cursors: &'b mut Cursors,
    block: Block<'b>,
    filled: WakeupKeys<'a>,
    versions: u64,
    spent: u64,
    reply_bytes: usize,
    messages: Vec<Outgoing>,
    forwarded_requests: Vec<ForwardedRequest>,
    woken: Vec<(Waiter, BatchedRequestResult)>,
    /// The blocking commands that have found no data so far, each with its position in `results`.
    blocked: Vec<(usize, Member)>,
    /// The results of the requests so far.
    results: Vec<BatchedRequestResult>,
    /// The keys that some command of the batch has deleted.
    deleted: Vec<Bytes>,
    /// Maps each changed key to the client that wrote it, if that client is the key's only writer and uses `CLIENT TRACKING ... NOLOOP`.
    /// The map exists only if some client in the batch uses NOLOOP.
    writers: Option<BTreeMap<Bytes, Option<Origin>>>,
}

impl EvaluationInputs {
    /// Executes several clients' requests in order as one transaction, stopping early at the limits on bytes read and result size. Adds the
    /// cost of the reads to `meter`. With `is_blind`, [blind writes](super::blind) skip their reads.
    pub(super) fn evaluate_batch<'a>(
        &'a self,
        (members, is_blind): (&BatchRequests, bool),
        data: &ClusterView<'a>,
        cursors: &mut Cursors,
        meter: &Meter<'_>,
    ) -> Result<EvaluationStatus, ViewError> {
        let metadata = MetadataReadTracker::new(data);
        let blind = BlindView::new(&metadata, self, is_blind.then_some(members));
        let view = RecordingView::new(&blind, Granularity::Key(Stamp::from_u64(self.assumptions().stamp)));
        let mut pass = BatchPass::new(self, members, (data, &blind), cursors, Block::new(&view));
        let mut ends = None;
        let results = pass.evaluate_members(&members.all, || ends = view.key_bounds());
        _ = meter.count_record(pass.spent as usize);
        let results = match results? {
            ControlFlow::Continue(results) => results,
            ControlFlow::Break(evaluated) => return Ok(evaluated),
        };
        let BatchPass { block, filled, messages, forwarded_requests, woken, deleted, writers, .. } = pass;
        let Outcome { mut changes, versions_used, needs_time, .. } = block.into_outcome(Reply::Null);
        add_transient_key_deletions(&mut changes, deleted);
        let Some(unread) = blind.take_unread(&changes) else {
            return self.evaluate_batch((members, false), data, cursors, meter);
        };
        let (read, (woken, of_woken)): (_, (Vec<_>, Vec<_>)) = (view.finish(), woken.into_iter().unzip());
        let assumptions = Assumptions {
            versions: versions_used,
            expires_at_ms: read.earliest_expiry_ms(),
            needs_time,
            is_pipeline: results.len() + woken.len() > 1 || results[0].done.len() > 1,
            is_batch: true,
            ..self.assumptions().clone()
        };
        let mut shares = self.partition_by_range(read.keys(), changes).expect(MISSING_SOURCE_MESSAGE);
        shares.iter_mut().for_each(|(_, part)| list_blind_changes(part, &unread));
        self.ensure_nonempty_read_set(
            members.all.iter().flat_map(|member| member.request.batch.commands()),
            &mut shares,
        );
        self.add_wakeup_and_noloop_keys(&mut shares, members.home, filled, writers.unwrap_or_default());
        if !forwarded_requests.is_empty() {
            let Some(home) = members.home.and_then(|home| self.source_position_for_range(home)) else {
                return Ok(EvaluationStatus::Unavailable);
            };
            shares[home].1.forwarded_requests = forwarded_requests;
        }
        let results = results.into_iter().chain(of_woken).collect();
        let evaluation = Box::new(Evaluation { results, woken, messages, ends, ..Evaluation::default() });
        Ok(self.with_participants(evaluation, shares, &assumptions, metadata.lock_scope(), data))
    }

    /// Adds to each range's Prepare the written keys that blocked clients may be waiting for. Also adds the keys whose only writer uses
    /// `CLIENT TRACKING ... NOLOOP`, since that client must not get invalidations for its own writes.
    fn add_wakeup_and_noloop_keys(
        &self,
        shares: &mut [(Locks, Part)],
        home: Option<RangeId>,
        filled: WakeupKeys<'_>,
        writers: BTreeMap<Bytes, Option<Origin>>,
    ) {
        let (reused, served) = filled.into_reused_and_awaited_keys();
        for key in reused {
            shares[self.owner_position(&key).expect(MISSING_SOURCE_MESSAGE)].1.reused.push(key);
        }
        // Tell the other ranges which keys served blocked clients. Skip `home`: all clients blocked there were already considered.
        for (at, key) in served.into_iter().map(|key| (self.owner_position(&key).expect(MISSING_SOURCE_MESSAGE), key)) {
            if self.all[at].range() != home {
                shares[at].1.served.push(key);
                shares[at].1.home = home.map(|home| home.0);
            }
        }
        for (key, origin) in writers.into_iter().filter_map(|(key, origin)| Some((key, origin?))) {
            shares[self.owner_position(&key).expect(MISSING_SOURCE_MESSAGE)].1.writers.push(Writer { origin, key });
        }
    }
}

impl<'a, 'b> BatchPass<'a, 'b> {
    fn new(
        sources: &'a EvaluationInputs,
        members: &BatchRequests,
        (data, blind): (&'b ClusterView<'a>, &'b BlindView<'b>),
        cursors: &'b mut Cursors,
        block: Block<'b>,
    ) -> BatchPass<'a, 'b> {
        let clients =
            members.all.iter().chain(sources.waiters.values().flat_map(|waiters| &waiters.first).map(|it| &it.member));
        let mut items = clients.flat_map(|member| &member.request.batch.items);
        let writers = items.any(|item| item.tracks == Tracks::WritesOfOthers).then(BTreeMap::new);
        let (versions, spent, reply_bytes, messages, forwarded_requests, woken, deleted) = Default::default();
        let filled = WakeupKeys::new(&sources.waiters);
        BatchPass {
            sources,
            data,
            blind,
            cursors,
            block,
            filled,
            versions,
            spent,
            reply_bytes,
            messages,
            forwarded_requests,
            woken,
            blocked: Vec::new(),
            results: Vec::with_capacity(members.all.len()),
            deleted,
            writers,
        }
    }

    fn result_bytes(&self) -> usize {
        self.block.bytes_len() + self.reply_bytes
    }

    /// Evaluates the batch's requests in order until the batch's budget is spent. Returns `Break` if the batch must be evaluated again with
    /// fewer requests.
    fn evaluate_members(
        &mut self,
        members: &[Member],
        after_first: impl FnOnce(),
    ) -> Result<ControlFlow<EvaluationStatus, Vec<BatchedRequestResult>>, ViewError> {
        let mut leaving = Vec::new();
        let mut after_first = Some(after_first);
        for (at, member) in members.iter().enumerate() {
            match self.evaluate_member(member)? {
                Ok(result) => {
                    self.blocked.extend(result.blocks.then(|| (self.results.len(), member.clone())));
                    self.results.push(result);
                }
                Err(ExclusionReason::Unbatchable) => leaving.push(at),
                Err(ExclusionReason::Waits) if leaving.is_empty() => {
                    return Ok(ControlFlow::Break(EvaluationStatus::Regroup(Regroup::Fewer(at))));
                }
                Err(ExclusionReason::Waits) => break,
            }
            after_first.take().into_iter().for_each(|after_first| after_first());
            if self.result_bytes() >= BATCH_RESULT_BYTES_MAX || self.spent >= self.sources.limits().read_bytes_max {
                break;
            }
        }
        Ok(if leaving.is_empty() {
            ControlFlow::Continue(std::mem::take(&mut self.results))
        } else {
            ControlFlow::Break(EvaluationStatus::Regroup(Regroup::Excluded(leaving)))
        })
    }

    fn evaluate_member(&mut self, member: &Member) -> Result<Result<BatchedRequestResult, ExclusionReason>, ViewError> {
        let (items, (spent, bytes)) = (&member.request.batch.items, (self.spent, self.result_bytes()));
        let (mut result, mut has_changed) =
            (BatchedRequestResult { done: Vec::with_capacity(items.len()), ..BatchedRequestResult::default() }, false);
        let was_due = self.filled.has_unserved_waiters();
        for item in items {
            let item_result = self.evaluate(item)?;
            if self.filled.take_waiter_overtaken_flag() {
                return Ok(Err(if was_due { ExclusionReason::Waits } else { ExclusionReason::Unbatchable }));
            }
            match item_result {
                Some(ItemResult { done, .. })
                    if StillBlockedReason::from_result(&item.work, &done, item.has_waited).is_some() =>
                {
                    result.done = vec![Done::Reply(timeout_reply(&done))];
                    result.blocks = true;
                }
                Some(item_result) => has_changed |= self.merge_item_result(member, item_result, &mut result),
                // The batch will rerun after the fetch. Continue, to learn which remote records the later commands need.
                None if self.data.has_unfetched_reads() => result.done.push(Done::Block(None)),
                None => return Ok(Err(ExclusionReason::Unbatchable)),
            }
            self.serve_ready_keys()?;
            while self.serve_next_blocked_request()? {
                self.serve_ready_keys()?;
            }
            if self.spent - spent > self.sources.limits().read_bytes_max
                || self.result_bytes() > bytes + RESULT_BYTES_PER_REQUEST_MAX
            {
                return Ok(Err(ExclusionReason::Unbatchable));
            }
        }
        if has_changed {
            self.add_forwarded_dedup_record(member, &result.done);
        }
        Ok(Ok(result))
    }

    /// Evaluates a command or MULTI block over the batch's changes so far. `None` if that work cannot run in a batch.
    fn evaluate(&mut self, item: &Item) -> Result<Option<ItemResult>, ViewError> {
        let (sources, stamp) = (self.sources, Stamp::from_u64(self.sources.assumptions().stamp));
        if sources.settings.oom_error(&item.work).is_some() {
            return Ok(None);
        }
        self.blind.begin(&item.work);
        let meter = event_loop_read_meter(sources.limits(), &item.work);
        let mut evaluator = Evaluator::new(sources.date_ms(), &sources.settings, self.cursors, &meter);
        evaluator.finds_misses = true;
        let mode = Mode::Write { stamp, ordinal: self.versions };
        let outcome = evaluator.evaluate_without_watch_check(&item.work, &self.filled.tracking_view(&self.block), mode);
        self.spent += meter.spent();
        let is_lacking = self.data.take_unreachable_range_flag();
        let mut outcome = match outcome {
            Err(ViewError::TooMuch | ViewError::NotHere | ViewError::Locked) => return Ok(None),
            outcome => outcome?,
        };
        // A batch may write user keys, receipts, and the new scripts that EVAL stores, but no other metadata.
        let is_plain = |change: &Change| match change {
            Change::Key { key, .. } | Change::Sub { key, .. } => {
                key::is_users(receipt::routing_key(key)) || (is_script_key(key) && !must_bump_metadata_version(change))
            }
            Change::Emptied { .. } => false,
        };
        if is_lacking
            || meter.has_question()
            || meter.shown_version() >= stamp.as_u64()
            || !outcome.changes.iter().all(is_plain)
            || !StagedChanges::fit_one_entry(&outcome.changes, stamp, sources.limits())
        {
            return Ok(None);
        }
        let mut done = to_item_result(
            &item.work,
            encode_large_item_replies(item, std::mem::replace(&mut outcome.reply, Reply::Null)),
        );
        let script_calls = meter.take_script_calls().map(|calls| finalize_script_calls(calls, &mut done));
        Ok(Some(ItemResult { done, outcome, script_calls }))
    }

    /// Merges a command's changes into the batch, and its reply into `result`. True if it has written or published anything.
    fn merge_item_result(
        &mut self,
        member: &Member,
        item_result: ItemResult,
        result: &mut BatchedRequestResult,
    ) -> bool {
        let (ItemResult { done, mut outcome, script_calls }, at) = (item_result, result.done.len());
        let (request, first_message) = (&member.request, self.messages.len());
        let has_changed = !outcome.changes.is_empty() || !outcome.messages.is_empty();
        if !outcome.messages.is_empty() {
            self.reply_bytes += outcome.messages.iter().map(|it| it.channel.len() + it.payload.len()).sum::<usize>();
            self.messages.extend(outcome.messages.drain(..).map(Outgoing::from));
            request.sign(at, &mut self.messages[first_message..]);
        }
        for change in &outcome.changes {
            let Change::Key { key, record, .. } = change else { continue };
            self.filled.record_write(key, record.as_deref());
            self.deleted.extend(record.is_none().then(|| key.clone()));
            if let Some(writers) = &mut self.writers {
                let writer = (request.batch.items[at].tracks == Tracks::WritesOfOthers).then_some(request.origin);
                let known = writers.entry(key.clone()).or_insert(writer);
                *known = known.filter(|_| *known == writer);
            }
        }
        (self.versions, self.reply_bytes) = (self.versions + outcome.versions_used, self.reply_bytes + done.bytes());
        self.block.take(outcome);
        if let Some(calls) = script_calls {
            result.script_calls.get_or_insert_default().add(*calls);
        }
        result.done.push(done);
        has_changed
    }

    fn add_forwarded_dedup_record(&mut self, member: &Member, done: &[Done]) {
        if let Some(forwarded) = forwarded_request_record(member, done) {
            self.reply_bytes += forwarded.record.as_ref().map_or(0, Bytes::len);
            self.forwarded_requests.push(forwarded);
        }
    }

    /// Serves the clients that are blocked on keys which the last command wrote, as the range's leader would. Only the clients listed in
    /// `sources.waiters` are considered.
    fn serve_ready_keys(&mut self) -> Result<(), ViewError> {
        let mut ready = VecDeque::from(self.filled.take_ready_keys());
        while let Some(key) = ready.pop_front() {
            if !self.serve_clients_blocked_on(&key)? {
                self.filled.mark_unserved(key);
            }
            ready.extend(self.filled.take_ready_keys());
        }
        Ok(())
    }

    /// Retries the batch's blocking commands that found no data, since a later command may have written their keys. Serves the first one
    /// that now succeeds, and returns false if none does.
    fn serve_next_blocked_request(&mut self) -> Result<bool, ViewError> {
        for at in 0..self.blocked.len() {
            let batch = self.blocked[at].1.request.batch.clone();
            if batch.blocking_pop().into_iter().flat_map(awaited_keys).any(|key| self.filled.contains(&key))
                && let Some(item_result) = self.evaluate_blocked(&batch.items[0])?
                && StillBlockedReason::from_result(&batch.items[0].work, &item_result.done, true).is_none()
            {
                let (place, member) = self.blocked.remove(at);
                self.results[place] = self.merge_served_waiter_result(&member, item_result);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Retries a blocked command, such as BLPOP, against the batch's writes so far. Returns `None` if the batch cannot serve the command,
    /// for example because it is full or another client must be served first.
    fn evaluate_blocked(&mut self, item: &Item) -> Result<Option<ItemResult>, ViewError> {
        let has_room =
            self.result_bytes() < BATCH_RESULT_BYTES_MAX && self.spent < self.sources.limits().read_bytes_max;
        let item_result = if has_room { self.evaluate(item)? } else { None };
        let overtook_waiter = self.filled.take_waiter_overtaken_flag();
        Ok(item_result.filter(|it| !overtook_waiter && !matches!(it.done, Done::Reply(Reply::Error(_)))))
    }

    fn merge_served_waiter_result(&mut self, member: &Member, item_result: ItemResult) -> BatchedRequestResult {
        let mut result = BatchedRequestResult::default();
        self.merge_item_result(member, item_result, &mut result);
        self.add_forwarded_dedup_record(member, &result.done);
        result
    }

    /// Serves the clients that are blocked on a key. Returns false if data may remain in the key while a client that this batch cannot
    /// serve is still waiting for it.
    fn serve_clients_blocked_on(&mut self, data_key: &Bytes) -> Result<bool, ViewError> {
        let waiters = &self.sources.waiters[data_key];
        for waiter in &waiters.first {
            if !self.filled.contains(data_key) {
                return Ok(true);
            } else if self.woken.iter().any(|(woken, _)| woken.member.ticket == waiter.member.ticket) {
                continue;
            }
            let item = &waiter.member.request.batch.items[0];
            let Some(item_result) = self.evaluate_blocked(item)? else { return Ok(false) };
            match StillBlockedReason::from_result(&item.work, &item_result.done, true) {
                Some(StillBlockedReason::Nothing) => return Ok(true),
                Some(StillBlockedReason::NothingForItself | StillBlockedReason::WrongType) => {}
                None => {
                    let result = self.merge_served_waiter_result(&waiter.member, item_result);
                    self.woken.push((waiter.clone(), result));
                }
            }
        }
        Ok(!waiters.has_more || !self.filled.contains(data_key))
    }
}

/// Adds a deletion to `changes` for each key that the batch created and then deleted. Such a key has no net change, but WATCH, `KV.WATCH`
/// and client-side caches must still see it as modified.
fn add_transient_key_deletions(changes: &mut Changes, deleted: Vec<Bytes>) {
    for key in deleted {
        let place = changes.binary_search_by(|change| match change {
            Change::Key { key: other, .. } | Change::Sub { key: other, .. } => other.cmp(&key),
            Change::Emptied { .. } => unreachable!("a member that empties a database leaves"),
        });
        if let Err(at) = place {
            changes.insert(at, Change::Key { key, record: None, was: None });
        }
    }
}
