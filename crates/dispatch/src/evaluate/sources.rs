//! [`EvaluationInputs`]: runs a transaction's commands over the data of all ranges, each read at a single log index. It then partitions the
//! reads and writes by range, so that each leader can validate its own share.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_cache::Cached;
use dstore_kv::{CHANGES_EXCEED_MEMORY, Change, Cursors, Meter, Need, Outcome, View, ViewError};
use dstore_range::eval::{
    CHANGES_TOO_LARGE, Evaluator, Settings, StagedChanges, encode_large_item_replies, finalize_script_calls,
    limit_exceeded_message, rejection_reply, to_item_result,
};
use dstore_range::{AppliedView, METADATA_RANGE, encode_request_record, metadata_span};
use dstore_resp::{DatabaseCount, Group, Reply};
use dstore_storage::layout::{Stamp, key, receipt};
use dstore_storage::{Engine, RangeId};
use dstore_transaction::messages::batch::ForwardedRequest;
use dstore_transaction::messages::{Assumptions, Part, QuotaState};
use dstore_transaction::{KeySet, Locks, Member, Waiters};
use dstore_wire::{Batch, Command, Done, Item, NodeLimits, Now, Work};
use prost::Message as _;

use super::blind::is_blind;
use super::data::ClusterView;
use super::feeds::{self, MergedFeeds};
use super::job::PassOutcome;
use super::metadata::{
    MetadataLockScope, MetadataReadTracker, add_metadata_change_locks, locks_needed_to_prepare,
    must_bump_metadata_version, only_drops_indexes, removed_script_and_index_keys, used_script_and_index_keys,
};
use super::point;
use super::remote::fetches::Fetches;
use super::revocations;
use super::source::{RangeSource, fix_span_gaps_and_overlaps};
use crate::cache::RangeCache;
use crate::commit::Coordinator;
use crate::evaluate::misses::Misses;
use crate::evaluation::{
    BatchRequests, Evaluation, EvaluationRequest, EvaluationStatus, Regroup, is_restore_point_request,
};

pub(super) const MISSING_SOURCE_MESSAGE: &str = "the sources have all keys and the library";

/// What a transaction's commands run on: the data of each range, the settings, and assumptions, such as the current time, that the leaders
/// check later.
#[derive(Clone)]
pub(super) struct EvaluationInputs {
    /// The data source for each range, in key order and without a gap. The metadata range is the last.
    pub(super) all: Vec<RangeSource>,
    /// Whether all sources are replicas on this node.
    pub(super) are_local: bool,
    /// Whether reads can go straight to the storage engine. This holds if all ranges are local and none needs a prepared transaction's
    /// writes overlaid on its data.
    pub(super) are_plain: bool,
    /// Whether the engine snapshot and the wall-clock time stay the same if the commands have to run again.
    pub(super) are_frozen: bool,
    /// The requests, if several are evaluated as one transaction.
    pub(super) members: Option<Arc<BatchRequests>>,
    /// For an unbatched request that a range leader forwarded to this coordinator: that range, and the request.
    forwarded: Option<(RangeId, Member)>,
    /// The clients waiting in commands such as BLPOP, by key. It covers only clients of the range where this transaction's requests were
    /// queued.
    pub(super) waiters: BTreeMap<Bytes, Waiters>,
    /// The number of further remote ranges that a scan prefetches when it reaches unfetched records.
    pub(super) ranges_ahead: usize,
    pub(super) settings: Arc<Settings>,
    assumptions: Assumptions,
    pub(super) has_locks: bool,
    must_defer: bool,
    /// The unavailable ranges that a change to cluster metadata may commit without. They catch up later.
    skipped: Vec<RangeId>,
}

impl EvaluationInputs {
    /// Collects the current state of all ranges, and returns it with the local engine. None while the node lacks the
    /// metadata range.
    pub(super) fn from_current_state<'a, E: Engine + 'a>(
        now: Now,
        ranges: impl Iterator<Item = &'a dstore_range::Range<E>>,
        cache: &RangeCache,
        coordinator: &Coordinator,
        request: &EvaluationRequest,
        passed: u64,
    ) -> Option<(EvaluationInputs, &'a Cached<E>)> {
        let mut all = remote_user_ranges(cache);
        let (remote_count, mut metadata, mut latest) = (all.len(), None, passed);
        let (members, mut waiters) = (request.members.clone(), BTreeMap::new());
        for local in ranges {
            let range = local.id();
            if let Some(view @ AppliedView { ownership, applied, .. }) = local.applied_view(now)
                && all[..remote_count].binary_search_by_key(&Some(range), RangeSource::range).is_err()
                && request.at_least.get(&range).is_none_or(|stamp| *stamp <= applied.stamp.as_u64())
            {
                let decided =
                    members.as_ref().map(|members| local.decided_transactions(|id| members.outcomes.get(&id).copied()));
                let decided =
                    view.unfinished_metadata.clone().or(decided).unwrap_or_default().hiding_torn_keys(ownership);
                all.push(RangeSource::local(range, ownership.clone(), applied, decided));
                if let Some(members) = members.as_ref().filter(|members| members.home == Some(range)) {
                    waiters = super::waiters::waiters_for_batch(local, ownership.span(), &members.all, coordinator);
                }
                latest = latest.max(applied.stamp.as_u64());
                metadata = metadata.or((range == METADATA_RANGE).then_some(view));
            }
        }
        let metadata = metadata?;
        fix_span_gaps_and_overlaps(&mut all);
        // A range without a leader would stall all batched requests. Mark it unreachable, to exclude just the requests that need it.
        let is_leaderless = |it: &&mut RangeSource| {
            it.range().is_some_and(|range| range != METADATA_RANGE && cache.leader(range).is_none())
        };
        if members.is_some() {
            all.iter_mut().filter(is_leaderless).for_each(RangeSource::set_unreachable);
        }
        all.iter_mut()
            .filter(|it| !it.is_local() && it.range().is_some_and(|range| cache.route(range).is_down))
            .for_each(RangeSource::set_unreachable);
        let date_ms = request.date_ms.unwrap_or(metadata.date_ms).min(Stamp::MS_MAX);
        let stamp = Stamp::next(latest, date_ms).as_u64();
        let mut settings = metadata.settings.clone();
        let known = QuotaState::of(&settings.state);
        let quota_state = known.join(&request.quota_state);
        if quota_state != known {
            quota_state.apply_to(&mut Arc::make_mut(&mut settings).state);
        }
        let metadata_version = metadata.metadata_version;
        let assumptions = Assumptions { stamp, date_ms, metadata_version, quota_state, ..Assumptions::default() };
        let sources = EvaluationInputs {
            are_local: all.iter().all(RangeSource::is_local),
            are_plain: all.iter().all(|source| source.is_local() && source.decided_transactions().is_empty()),
            members,
            forwarded: request.forwarded.clone(),
            waiters,
            all,
            ranges_ahead: 0,
            are_frozen: false,
            settings,
            assumptions,
            has_locks: request.date_ms.is_some(),
            must_defer: request.must_defer,
            skipped: cache.down_ranges().filter(|_| coordinator.may_skip_down_ranges()).collect(),
        };
        Some((sources, metadata.engine))
    }

    /// Adds the records fetched from other nodes. Also moves the transaction's timestamp past each range's applied timestamp, so that the
    /// transaction is ordered after the data it reads.
    pub(super) fn with_fetched_records(mut self, request: &EvaluationRequest, fetches: &Fetches) -> EvaluationInputs {
        if !self.are_local {
            self.ranges_ahead = fetches.attach_fetched_records(request, &mut self.all);
            let latest = self.all.iter().map(|source| source.applied_state().stamp).max().unwrap_or(0);
            self.assumptions.stamp = self.assumptions.stamp.max(Stamp::next(latest, self.assumptions.date_ms).as_u64());
        }
        self
    }

    /// Returns the remote ranges that the transaction must read ([`EvaluationRequest::at_least`]) but has not fetched anything from yet.
    pub(super) fn unfetched_ranges(&self, request: &EvaluationRequest) -> Misses {
        let mut misses = Misses::default();
        for source in &self.all {
            if let Some(range) = source.unfetched_range().filter(|range| request.at_least.contains_key(range)) {
                misses.add_range(range, source.span());
            }
        }
        misses
    }

    /// The remote keys that a batch's commands declare, in ranges with nothing fetched yet. Prefetching these keys saves one run of the
    /// commands.
    pub(super) fn declared_key_misses(&self, request: &EvaluationRequest) -> Misses {
        let mut misses = Misses::default();
        let skips_blind = request.members.as_ref().is_some_and(|members| self.allows_blind_writes(members));
        let works = request.batches().flat_map(|batch| &batch.items).map(|item| &item.work);
        for command in works.filter(|work| !(skips_blind && is_blind(work))).flat_map(Work::commands) {
            // For a script, fetch only headers and value lengths: only running it shows whether it needs the values.
            let takes_stub =
                command.spec.group == Group::Scripting || Need::of(command.spec, &command.args) != Need::Values;
            let mut add = |key: &[u8]| {
                if let Some(source) = self.owner_position(key).map(|at| &self.all[at])
                    && let Some(range) = source.unfetched_range()
                {
                    misses.add_range(range, source.span());
                    misses.add_key(range, key, takes_stub);
                }
            };
            command.data_keys().for_each(|key| add(&key));
            command.once.iter().for_each(|once| add(&once.receipt_key));
        }
        misses
    }

    pub(super) fn assumptions(&self) -> &Assumptions {
        &self.assumptions
    }

    /// The date that the transaction's commands see.
    pub(super) fn date_ms(&self) -> u64 {
        self.limits().commands.date_for(Stamp::from_u64(self.assumptions.stamp).ms(), self.assumptions.date_ms)
    }

    pub(super) fn limits(&self) -> &NodeLimits {
        &self.settings.limits
    }

    /// Runs the transaction's commands once over these range states. If the commands exceed the read limit and cannot be retried with a
    /// higher limit, the reply is an error.
    pub(super) fn run_pass<'a>(
        &'a self,
        batch: &Batch,
        data: &ClusterView<'a>,
        cursors: &mut Cursors,
        meter: &Meter<'_>,
        is_last_try: &dyn Fn() -> bool,
    ) -> Result<PassOutcome, ViewError> {
        let users_version = self.settings.state.shared.user_changes;
        if let Some(status) = revocations::send_back_outdated(batch, self.members.as_deref(), users_version) {
            return Ok(PassOutcome::Evaluated(status));
        }
        let evaluated = match &self.members {
            Some(members) => self.evaluate_batch((members, self.allows_blind_writes(members)), data, cursors, meter),
            None if is_restore_point_request(batch) => Ok(point::evaluate_restore_point(self, data)),
            None => self.evaluate(&batch.items[0], data, cursors, meter, is_last_try),
        };
        data.classify_evaluation_outcome(evaluated, meter.spent())
    }

    fn evaluate<'a>(
        &'a self,
        first: &Item,
        all_data: &ClusterView<'a>,
        cursors: &mut Cursors,
        meter: &Meter<'_>,
        is_last_try: &dyn Fn() -> bool,
    ) -> Result<EvaluationStatus, ViewError> {
        if let Some(refusal) = self.settings.oom_error(&first.work) {
            return Ok(EvaluationStatus::Refused(refusal));
        }
        let data = &MergedFeeds::new(all_data, self, &first.work);
        let (all, stamp) = (MetadataReadTracker::new(data), Stamp::from_u64(self.assumptions.stamp));
        let mut evaluator = Evaluator::new(self.date_ms(), &self.settings, cursors, meter);
        (evaluator.finds_misses, evaluator.must_defer) = (true, self.must_defer);
        let (result, read) = evaluator.evaluate_optimistically(&first.work, &all, stamp, all_data.memory_budget());
        let (Outcome { reply, changes, versions_used, needs_time, messages, own_error: _ }, staged) =
            self.map_limit_error_to_reply(result, &first.work, meter, is_last_try)?;
        let mut done = vec![to_item_result(&first.work, encode_large_item_replies(first, reply))];
        let (ends, changes_metadata) = (read.key_bounds(), changes.iter().any(must_bump_metadata_version));
        let assumptions = Assumptions {
            versions: versions_used,
            expires_at_ms: read.earliest_expiry_ms().into_iter().chain(all_data.shard_deadline_ms.get()).min(),
            // Range leaders must persist this timestamp, so that no later write gets a version below one that `KV.WATCH` returned.
            needs_time: needs_time || !data.read_spans().is_empty(),
            shows_versions: meter.shown_version() >= self.assumptions.stamp,
            is_staged: !staged.is_empty(),
            changes_metadata,
            ..self.assumptions.clone()
        };
        let script_calls = meter.take_script_calls().map(|calls| done.iter_mut().fold(calls, finalize_script_calls));
        let flushes_nothing = flushes_nothing(&changes, self.settings.state.shared.databases, &all)?;
        let feed = data.watched_prefix_and_states();
        let messages = messages.into_iter().map(Into::into).collect();
        let mut evaluation =
            Box::new(Evaluation { done, messages, script_calls, feed, flushes_nothing, ends, ..Evaluation::default() });
        if evaluation.feed.is_some() {
            return Ok(EvaluationStatus::Done(evaluation));
        }
        evaluation.searched = all_data.searched.take();
        let mut reads = read.into_keys();
        data.read_spans().iter().for_each(|span| reads.add_span(&span.start, &span.end));
        let has_changes = !changes.is_empty() || assumptions.is_staged;
        evaluation.read_keys_expire_in = (assumptions.expires_at_ms.filter(|_| has_changes))
            .map(|at_ms| Duration::from_millis(at_ms.saturating_sub(stamp.ms())));
        let forwarded = self.forwarded.as_ref().filter(|_| has_changes);
        // A request of KV.ONCE has changes whenever it runs. If its receipt has answered it, its watched keys no longer matter.
        let checks_watch = first.work.once().is_none() || has_changes;
        let removed = removed_script_and_index_keys(&changes, all_data)?;
        let pauses_ranges = !(assumptions.is_staged && only_drops_indexes(&changes));
        let mut shares = self.partition_by_range(&reads, changes).expect(MISSING_SOURCE_MESSAGE);
        if let Some((home, member)) = forwarded {
            let Some(home) = self.source_position_for_range(*home) else { return Ok(EvaluationStatus::Unavailable) };
            shares[home].1.forwarded_requests.extend(forwarded_request_record(member, &evaluation.done));
        }
        if checks_watch {
            self.add_watched_keys(&first.work, all_data, &mut evaluation.done[0], &mut shares)?;
        }
        self.ensure_nonempty_read_set(first.work.commands().iter(), &mut shares);
        evaluation.staged = assumptions
            .is_staged
            .then(|| self.divide_into_portions(staged, all_data.memory_budget(), &mut shares))
            .transpose()?;
        if changes_metadata {
            let skipped = self.add_metadata_participants(&removed, &assumptions, pauses_ranges, &mut shares);
            revocations::report_skipped(&first.work, &mut evaluation.done[0], &self.settings.state.shared, &skipped);
        }
        Ok(self.with_participants(evaluation, shares, &assumptions, all.lock_scope(), all_data))
    }

    /// Adds every range as a participant of a transaction that changes cluster metadata. Skips unavailable ranges if they can safely learn
    /// of the change later, and returns those.
    fn add_metadata_participants(
        &self,
        removed: &KeySet,
        assumptions: &Assumptions,
        pauses_ranges: bool,
        shares: &mut [(Locks, Part)],
    ) -> Vec<RangeId> {
        let down = if removed.is_empty() && !assumptions.shows_versions { &self.skipped[..] } else { &[] };
        let mut skipped = Vec::new();
        for (source, share) in self.all.iter().zip(shares) {
            let is_unused = share.0 == Locks::default() && share.1.changes.is_empty();
            if let Some(range) = source.range().filter(|range| is_unused && down.contains(range)) {
                skipped.push(range);
                continue;
            }
            let pauses = pauses_ranges || source.range() == Some(METADATA_RANGE);
            add_metadata_change_locks(share, removed, if pauses { None } else { Some(source.span()) });
        }
        skipped
    }

    /// Adds each range that the commands read or wrote as a participant of the transaction. `shares` holds each range's locks and writes,
    /// in the order of `self.all`.
    pub(super) fn with_participants<'a>(
        &'a self,
        mut evaluation: Box<Evaluation>,
        shares: Vec<(Locks, Part)>,
        assumptions: &Assumptions,
        extent: MetadataLockScope,
        data: &ClusterView<'a>,
    ) -> EvaluationStatus {
        let code = used_script_and_index_keys(&shares.last().expect(MISSING_SOURCE_MESSAGE).0.reads);
        for (source, (mut locks, mut part)) in self.all.iter().zip(shares) {
            if source.range() == Some(METADATA_RANGE) {
                // If no other range takes part, the metadata range checks that the metadata is unchanged.
                let least = match (evaluation.parts.is_empty(), code.is_empty()) {
                    (false, _) => MetadataLockScope::Nothing,
                    (true, false) => MetadataLockScope::Scripts,
                    (true, true) => MetadataLockScope::All,
                };
                locks = match assumptions.changes_metadata {
                    true => Locks { reads: metadata_span().into(), ..locks },
                    false => extent.max(least).required_locks(&part),
                };
            }
            if locks != Locks::default() || !part.forwarded_requests.is_empty() {
                let range = if is_all_blind(&locks, &part) {
                    source.range()
                } else {
                    data.fetch_applied_state_if_unknown(source)
                };
                let Some(range) = range else { continue };
                if source.collect_locked_keys(&locks.reads, &mut evaluation.locked_keys) {
                    evaluation.locked_ranges.push(range);
                }
                let (since, after) = (source.applied_state().stamp, source.overlaid_transactions());
                if !after.is_empty() {
                    mark!(DraftAfterBatch);
                }
                part.used_code = Some((&code).into());
                let needed = locks_needed_to_prepare(&locks, &part);
                let part = Part { assumptions: assumptions.clone(), since, after, locks: needed, ..part };
                if part.encoded_len() > self.limits().entry_bytes_max {
                    return if assumptions.is_batch {
                        EvaluationStatus::Regroup(Regroup::TooMany)
                    } else {
                        limit_error_result(CHANGES_TOO_LARGE)
                    };
                }
                evaluation.parts.insert(range, (locks, part));
            }
        }
        evaluation.used_code = code;
        EvaluationStatus::Done(evaluation)
    }

    /// If the commands exceeded a read or write limit, replaces their outcome with an error reply and no writes. The range leaders still
    /// validate the reads, because the commands may have hit the limit only by reading stale data.
    fn map_limit_error_to_reply(
        &self,
        outcome: Result<(Outcome, StagedChanges), ViewError>,
        work: &Work,
        meter: &Meter<'_>,
        is_last_try: &dyn Fn() -> bool,
    ) -> Result<(Outcome, StagedChanges), ViewError> {
        let reply = match &outcome {
            Err(ViewError::TooMuch) if meter.has_exceeded_memory() => Reply::error(CHANGES_EXCEED_MEMORY),
            Err(ViewError::TooMuch) if is_last_try() => rejection_reply(limit_exceeded_message(work)),
            Ok((outcome, _))
                if outcome.changes.iter().map(Change::bytes_len).sum::<usize>() > self.limits().entry_bytes_max =>
            {
                rejection_reply(CHANGES_TOO_LARGE)
            }
            _ => return outcome,
        };
        Ok((Outcome::unchanged(reply), StagedChanges::default()))
    }

    /// The position in `all` of the range that owns an encoded key.
    pub(super) fn owner_position(&self, data_key: &[u8]) -> Option<usize> {
        let data_key = receipt::routing_key(data_key);
        let at = self.all.partition_point(|source| source.span().end[..] <= *data_key);
        (self.all.get(at)?.span().start <= data_key).then_some(at)
    }

    /// Returns the index of `range` in `self.all`.
    pub(super) fn source_position_for_range(&self, range: RangeId) -> Option<usize> {
        self.all.iter().position(|source| source.range() == Some(range))
    }

    /// Partitions the reads and changes by range, in the order of `all`. None if no range owns a changed key.
    pub(super) fn partition_by_range(&self, reads: &KeySet, changes: Vec<Change>) -> Option<Vec<(Locks, Part)>> {
        let spans = || self.all.iter().map(RangeSource::span);
        let mut shares: Vec<_> = spans().map(|span| (Locks::shared(reads.within(span)), Part::default())).collect();
        for change in changes {
            if let Some(prefix) = feeds::feed_prefix_of(&change) {
                let covered =
                    spans().zip(&mut shares).filter(|(span, _)| dstore_range::prefix_overlaps_span(&prefix, span));
                covered.for_each(|(_, (_, part))| part.feeds.push(prefix.clone()));
                continue;
            }
            if let Change::Key { key, .. } | Change::Sub { key, .. } = &change {
                let (locks, part) = &mut shares[self.owner_position(key)?];
                locks.writes.add(key);
                part.changes.push(change.into());
                continue;
            }
            let mut emptied = KeySet::default();
            emptied.add_change(&change);
            for (keys, (locks, part)) in
                spans().map(|span| emptied.within(span)).zip(&mut shares).filter(|(keys, _)| !keys.is_empty())
            {
                locks.writes.join(&keys);
                part.changes.push(change.clone().into());
            }
        }
        Some(shares)
    }

    /// If the transaction accessed no key, treats the first key that its scripts declare as read. That key's leader then checks that the
    /// metadata is unchanged, so the transaction does not need the metadata range.
    pub(super) fn ensure_nonempty_read_set<'a>(
        &self,
        commands: impl Iterator<Item = &'a Command>,
        shares: &mut [(Locks, Part)],
    ) {
        if let Some(((_, of_metadata), of_users)) = shares.split_last_mut()
            && of_metadata.changes.is_empty()
            && of_users.iter().all(|(locks, _)| *locks == Locks::default())
            && let Some(key) =
                commands.filter(|it| it.spec.group == Group::Scripting).flat_map(Command::data_keys).next()
        {
            of_users[self.owner_position(&key).expect(MISSING_SOURCE_MESSAGE)].0.reads.add_record(&key);
        }
    }
}

/// Whether a part has only blind writes, and so depends on no state of its range.
fn is_all_blind(Locks { reads, .. }: &Locks, part: &Part) -> bool {
    !part.blind.is_empty() && reads.spans().is_empty() && reads.keys().count() == part.blind.len()
}

/// The ranges of user data that this node cannot read from a replica of its own.
fn remote_user_ranges(cache: &RangeCache) -> Vec<RangeSource> {
    let is_of_users = |span: &Range<Bytes>| key::is_users(&span.start) && !span.is_empty();
    cache
        .read_states()
        .filter(|(range, state)| state.applied.is_none() && *range != METADATA_RANGE && is_of_users(&state.span))
        .map(|(range, state)| RangeSource::remote(range, state.span.clone()))
        .collect()
}

/// Describes a forwarded request for the Prepare message to the range that forwarded it. That range checks the `ticket`, its permission to
/// commit, and stores the deduplication record. Returns `None` if the request was not forwarded.
pub(super) fn forwarded_request_record(Member { request, ticket }: &Member, done: &[Done]) -> Option<ForwardedRequest> {
    let (batch, ticket) = (&request.batch, (*ticket)?);
    let record = (request.is_remembered && batch.writes()).then(|| encode_request_record(batch, done));
    Some(ForwardedRequest { origin: request.origin, ticket, end: batch.first + batch.items.len() as u64, record })
}

/// Returns the status that rejects a request for exceeding a limit, with `why` as the error message.
pub(super) fn limit_error_result(why: &str) -> EvaluationStatus {
    EvaluationStatus::Refused(Done::Reply(rejection_reply(why)))
}

/// Whether `changes` flush databases that are all empty already. Flushes come first in `changes`.
fn flushes_nothing(changes: &[Change], count: DatabaseCount, view: &dyn View) -> Result<bool, ViewError> {
    let mut keys = None;
    for change in changes {
        let Change::Emptied { db } = change else { break };
        for db in db.map_or(count.all(), |db| db..=db) {
            *keys.get_or_insert(0) |= view.key_count(db)?;
        }
    }
    Ok(keys == Some(0))
}
