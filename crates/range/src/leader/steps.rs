//! Answers the steps of transactions across ranges: see [`Action`], and `docs/internals/transactions.md`.
//!
//! Invariants:
//!
//! 1. A Yes, and an answer to a step that follows a Prepare, is sent only after an entry that was proposed later is committed. For a Validate,
//!    the lease will do.
//! 2. Prepare never waits. The steps that follow it are never refused for load.
//! 3. Nothing changes a key that a hold or a prepared part has locked, except that part's Finish.

use std::ops::RangeInclusive;

use bytes::Bytes;
use dstore_kv::{Change, View, ViewError};
use dstore_raft::NodeId;
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{Engine, WriteOp};
use dstore_transaction::messages::{
    Action, Answer, Basis, Followers, Id, Part, Party, Record, Refusal, Step, Subject, Verdict, Versions, WatchedKey,
    Why, WireKeys,
};
use dstore_transaction::{HoldState, KeySet, LockOwner, Locks};
use dstore_wire::{Now, planted};
use prost::Message as _;

use super::Leader;
use super::execute::SHARED_BYTES_MAX;
use super::portions::{adoptions, lacks_room};
use super::versions::{self, FeedVersions};
use crate::eval::unmetered;
use crate::eval::view::IoMode;
use crate::executor::Executor;
use crate::format::spans::LIBRARY_RANGE;
use crate::format::stored_size::SIZES_BYTES_MAX;
use crate::format::{entry, transaction_record};
use crate::output::Output;
use crate::replica::Replica;
use crate::replica::commits::Uncommitted;
use crate::replica::tracking::Author;
use crate::replica::validator::STAMP_MAX;
use crate::scheduler::{Reason, Scheduler};

/// How far the date of a draft may be from the leader's, in milliseconds. An earlier date shortens the deadlines that it sets; a later one
/// makes all keys of the range expire early.
const DATE_ERROR_MS: RangeInclusive<i64> = -100..=5;

/// No coordinator asks for a longer timeout before recovery.
const TIMEOUT_MS_MAX: u64 = 600_000;

/// A refusal names at most so many keys.
const NAMED_KEYS_MAX: usize = 128;

/// An answer, and when it may be sent.
pub(super) enum Response {
    Nothing,
    Now(Verdict),
    AfterCommit(Verdict),
    /// The same, but no client waits for it.
    Receipt(Verdict),
}

pub(super) const CONFLICT: Response = Response::Now(Verdict::CONFLICT);

/// The answer to a step for which this node is not the leader.
pub(crate) fn not_leader(to: NodeId, subject: Subject) -> Output {
    answer(to, subject, Verdict::NotLeader(()))
}

pub(super) fn answer(to: NodeId, subject: Subject, verdict: Verdict) -> Output {
    Output::Answer(to, Box::new(Answer::new(subject, verdict)))
}

pub(super) fn refusal(why: Option<Why>, keys: impl IntoIterator<Item = Bytes>) -> Response {
    Response::Now(Verdict::No(Refusal { why, keys: keys.into_iter().take(NAMED_KEYS_MAX).collect() }))
}

fn followers(replica: &Replica<impl Engine>) -> Followers {
    let matched = replica.raft().status().peers.iter().map(|peer| peer.matched.0).collect();
    Followers { last: replica.raft().last().index.0, matched }
}

impl Leader {
    /// Carries out a step from a node. This leader serves, and its range has a span.
    pub(crate) fn handle_step(
        &mut self,
        now: Now,
        (from, step): (NodeId, Step),
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<(), ViewError> {
        let Step { subject: subject @ Subject { id, .. }, term, action: Some(action) } = step else { return Ok(()) };
        executor.note_part(now, &action, replica);
        let writer = subject.origin().map_or(Author::Batch(id), Author::Client);
        let send = match action {
            _ if term > self.proposals.term().0 => Response::Now(Verdict::NotLeader(())),
            Action::Probe(()) | Action::Revoke(()) | Action::Prepare(_)
                if self.may_be_forgotten(from, id, &action, replica)? =>
            {
                Response::Nothing
            }
            Action::Probe(()) => self.probe(id, replica),
            Action::Revoke(()) => self.revoke(now, id, replica, executor)?,
            Action::Confirm(()) => self.confirm(now, id, replica, executor),
            Action::Finish(commits) => {
                let chained = self.participant.get(id).map_or(Vec::new(), |record| self.chained_keys(&record.part));
                self.proposals.set_writer(Some(writer));
                let response = self.finish(now, id, commits, replica, executor)?;
                self.proposals.set_writer(None);
                self.wake_blocked(now, replica, executor, scheduler)?;
                let is_chained = commits && !chained.is_empty() && !matches!(response, Response::Nothing);
                if is_chained { self.await_chain(now, (from, subject), chained) } else { response }
            }
            Action::Forget(()) => self.forget_record(now, id, replica),
            _ if term < self.proposals.term().0 || from != id.node => Response::Now(Verdict::NotLeader(())),
            Action::Validate(part) => self.validate(now, id, &part, replica)?,
            Action::Prepare(part) => {
                self.proposals.set_writer(Some(writer));
                let response = self.prepare(now, id, Part { feed_version: 0, ..*part }, replica, executor)?;
                self.proposals.set_writer(None);
                response
            }
            Action::Read(reads) => self.read(now, reads, replica, executor)?,
            Action::Stage(portion) => self.stage(now, id, &portion, replica, executor)?,
            Action::KeepTurn(keys) => self.keep_turn(now, subject, &keys),
            Action::Followers(()) => Response::Now(Verdict::Followers(followers(replica))),
            Action::Hold(hold) if self.holds.accepts(id) => self.hold(now, subject, &hold, replica, scheduler),
            Action::Wait(wait) if self.holds.accepts(id) => self.wait(now, subject, *wait, replica, scheduler),
            Action::FeedWait(wait) if self.holds.accepts(id) => {
                self.wait_for_feed(now, subject, &wait, replica, scheduler)?
            }
            Action::FeedEnd(prefix) => self.feed_end(now, &prefix, replica)?,
            Action::Pass(stamp) => {
                self.proposals.catch_up(now, stamp, replica);
                Response::Nothing
            }
            Action::Hold(_) | Action::Wait(_) | Action::FeedWait(_) | Action::Renew(()) => {
                Response::Now(self.renew(now, id, replica))
            }
            Action::Release(()) => {
                self.end_hold(id);
                Response::Nothing
            }
        };
        self.respond(now, (from, subject), send, replica, scheduler);
        self.end_chains(now, replica);
        Ok(())
    }

    /// Whether a step asks for a vote that may be forgotten, so that a No would be wrong. Records do not wait for a coordinator that is removed.
    fn may_be_forgotten(
        &self,
        from: NodeId,
        id: Id,
        action: &Action,
        replica: &Replica<impl Engine>,
    ) -> Result<bool, ViewError> {
        let is_first_vote = matches!(action, Action::Prepare(_)) && self.participant.is_ahead_of_fence(id);
        if from != id.node || is_first_vote || self.participant.has(id) {
            return Ok(false);
        }
        Ok(self.proposals.view(IoMode::Blocking, replica).get(&local::removed_key(replica.id(), from.0))?.is_some())
    }

    /// The node is congested. Returns the refusal of a step that would add to that, or lead to such a step.
    /// If the range `is_stalled`, it also refuses those whose transactions would wait for it with keys of other ranges.
    pub(crate) fn refuse_for_load(&mut self, from: NodeId, step: &Step, is_stalled: bool) -> Option<Output> {
        let Step { subject: subject @ Subject { id, range, .. }, term, ref action } = *step;
        let is_refused = match action.as_ref().filter(|_| term == self.proposals.term().0 && from == id.node)? {
            Action::Probe(()) if is_stalled => return Some(answer(from, subject, Verdict::Waiting(()))),
            Action::Prepare(part) if is_stalled && part.portions == 0 => {
                self.end_hold(Id { number: part.hold, ..id });
                self.participant.raise_fence(id)
            }
            // It was admitted with its hold, if it has one. The fence makes the No final.
            Action::Prepare(part) => part.hold == 0 && !part.changes.is_empty() && self.participant.raise_fence(id),
            Action::Hold(locks) => (is_stalled || locks.writes != WireKeys::default()) && self.holds.accepts(id),
            action => matches!(action, Action::Stage(_)),
        };
        is_refused.then(|| answer(from, subject, Why::Busy(range.0).into()))
    }

    fn respond(
        &mut self,
        now: Now,
        (from, subject): (NodeId, Subject),
        response: Response,
        replica: &Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) {
        match response {
            Response::Nothing => {}
            Response::Now(verdict) => scheduler.push(answer(from, subject, verdict)),
            Response::AfterCommit(verdict) => self.answer_after_commit(now, (from, subject), verdict, true, replica),
            Response::Receipt(verdict) => self.answer_after_commit(now, (from, subject), verdict, false, replica),
        }
    }

    pub(super) fn answer_after_commit(
        &mut self,
        now: Now,
        (to, subject): (NodeId, Subject),
        verdict: Verdict,
        is_awaited: bool,
        replica: &Replica<impl Engine>,
    ) {
        self.proposals.keep_time(now, replica);
        let answer = Box::new(Answer::new(subject, verdict));
        self.participant.answer_at(self.proposals.stamp(now, replica), to, answer, is_awaited);
    }

    /// The writes that are not committed yet, those of transactions included.
    #[inline]
    pub(crate) fn uncommitted(&self, replica: &Replica<impl Engine>, scheduler: &Scheduler) -> Uncommitted {
        let mut load = self.proposals.uncommitted(replica);
        if self.proposals.ownership().is_some() {
            let sealed = replica.state().last_stamp();
            let has_endings = self.participant.count(sealed, &mut load);
            let is_awaited = load.open_writers > 0
                || self.participant.has_woken_behind(sealed)
                || self.holds.need_more_than(sealed)
                || !scheduler.waiting(Reason::Lock).is_empty();
            load.patient_entries = if has_endings && !is_awaited { load.open_entries } else { 0 };
        }
        load
    }

    /// Ends the hold of a part. None unless its draft would read the same now; else whether it had the hold.
    pub(super) fn check_reads(
        &mut self,
        now: Now,
        id: Id,
        part: &Part,
        reads: &KeySet,
        replica: &Replica<impl Engine>,
    ) -> Option<bool> {
        let (hold, since, basis) = (Id { number: part.hold, ..id }, Stamp::from_u64(part.since), &part.basis);
        let is_covered = self.locks.of(LockOwner::Hold(hold)).is_some_and(|held| held.reads.covers(reads));
        let held_at =
            if let Some(HoldState::Granted(changed_at)) = self.end_hold(hold) { Some(changed_at) } else { None };
        let (ownership, history) = self.proposals.shard();
        let is_unchanged = (is_covered && held_at.is_some_and(|at| at <= since))
            || history.is_unchanged(reads, since, &part.after)
            || (planted!(replica, IgnoreChangesAfterBatch) && !part.after.is_empty())
            || (planted!(replica, TrustEndedHold) && part.hold != 0);
        // A draft under holds has its date from the leaders.
        let is_timeless =
            part.changes.is_empty() && part.parties.is_empty() && basis.expires_at_ms.is_none() && !basis.needs_time;
        let is_on_time = is_timeless
            || part.hold != 0
            || DATE_ERROR_MS.contains(&basis.date_ms.wrapping_sub(replica.date_ms(now)).cast_signed());
        let is_current = is_unchanged
            && is_on_time
            && basis.end() < STAMP_MAX
            && u32::try_from(basis.versions).is_ok()
            && basis.library_version == ownership.library_version()
            && KeySet::from(ownership.span().clone()).covers(reads)
            && (!ownership.locked().meets(reads) || planted!(replica, ValidatePastPrepared));
        if is_current && basis.needs_time && !part.watched.is_empty() {
            // A watched key that has expired for the draft must count as changed, though this clock is behind.
            self.proposals.pass(now, Stamp::from_u64(basis.stamp), replica);
        }
        is_current.then_some(held_at.is_some())
    }

    /// The No after a conflict. For a batch it names the keys that are locked or have changed.
    fn conflict(&self, part: &Part, locks: &Locks) -> Response {
        if !part.basis.is_batch && !part.basis.is_pipeline {
            return CONFLICT;
        }
        let (ownership, history) = self.proposals.shard();
        let changed = history.changed_keys(Stamp::from_u64(part.since), &part.after).unwrap_or_default();
        let is_locked = |key: &[u8]| match part.parties.is_empty() {
            true => ownership.locked().has(key),
            false => self.locks.conflicts_on(key, locks) || self.holds.await_key(key, locks),
        };
        refusal(None, locks.reads.keys().filter(|key| changed.has(key) || is_locked(key)).cloned())
    }

    /// Whether this range may have shown a key as expired that a draft has read as present.
    fn has_expired(&mut self, now: Now, basis: &Basis, replica: &Replica<impl Engine>) -> bool {
        basis.expires_at_ms.is_some_and(|at_ms| at_ms <= self.proposals.stamp(now, replica).ms())
    }

    /// Looks up the watched keys of a part. Returns the versions that it asks for, or the refusal.
    fn check_watched(
        &mut self,
        now: Now,
        part: &Part,
        replica: &Replica<impl Engine>,
    ) -> Result<Result<Versions, Response>, ViewError> {
        let mut keys = Vec::new();
        for watched @ WatchedKey { db, name, version } in &part.watched {
            let current =
                match self.with_versions(now, (IoMode::Blocking, &unmetered()), replica, |all| match version {
                    Some(version) => all.since(*db as u8, name, *version),
                    // The answer does not wait for the open entry. The key is unchanged since the draft.
                    None => crate::eval::Versions { seen: Stamp::from_u64(part.since), ..all }.of(*db as u8, name),
                }) {
                    Err(ViewError::NotHere | ViewError::Locked) => return Ok(Err(CONFLICT)),
                    current => Some(current?),
                };
            if version.is_none() {
                keys.push(WatchedKey { version: current, ..watched.clone() });
            } else if *version != current {
                return Ok(Err(Response::AfterCommit(Why::WatchedKeyChanged(()).into())));
            }
        }
        Ok(Ok(Versions { keys, ..Versions::default() }))
    }

    fn validate(
        &mut self,
        now: Now,
        id: Id,
        part: &Part,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Response, ViewError> {
        let locks = Locks::shared((&part.locks.reads).into());
        let checked = self.check_reads(now, id, part, &locks.reads, replica);
        let versions = match self.check_watched(now, part, replica)? {
            Ok(versions) => versions,
            Err(refusal) => return Ok(refusal),
        };
        // Under a hold, the read takes effect at the time of its draft.
        if checked.is_none_or(|was_held| !was_held && self.has_expired(now, &part.basis, replica)) {
            return Ok(self.conflict(part, &locks));
        }
        self.keep_feeds(now, part, replica)?;
        if part.basis.needs_time {
            self.proposals.pass(now, Stamp::from_u64(part.basis.stamp), replica);
        } else if replica.is_latest(now, self.proposals.term()) {
            return Ok(Response::Now(Verdict::Yes(versions)));
        }
        Ok(Response::AfterCommit(Verdict::Yes(versions)))
    }

    fn prepare(
        &mut self,
        now: Now,
        id: Id,
        part: Part,
        replica: &mut Replica<impl Engine>,
        executor: &Executor,
    ) -> Result<Response, ViewError> {
        if self.participant.has(id) || !self.participant.raise_fence(id) {
            // Its part may be revoked in an entry that is not committed yet.
            self.end_hold(Id { number: part.hold, ..id });
            return Ok(self.probe(id, replica));
        }
        let mut locks = Locks::of(&part);
        let has_its_portions = part.portions == self.holds.portions(Id { number: part.hold, ..id });
        let checked = self.check_reads(now, id, &part, &locks.reads, replica).filter(|_| has_its_portions);
        if let Err(refusal) = self.check_watched(now, &part, replica)? {
            return Ok(refusal);
        }
        let is_its_turn = checked
            .is_some_and(|was_held| was_held || !(self.holds.are_awaited(&locks) || self.locks.takes_turn(&locks)));
        let own = Party { range: replica.id(), term: self.proposals.term() };
        if !part.parties.contains(&own)
            || !is_its_turn
            || self.locks.conflicts_with(&locks)
            || self.reshaper.refuses(&locks)
            || self.has_expired(now, &part.basis, replica)
        {
            return Ok(self.conflict(&part, &locks));
        }
        if let Some(refusal) = self.check_members(id, &part, replica) {
            return Ok(refusal);
        }
        if let Some(room) = lacks_room(&part.basis, part.basis.is_staged, executor).filter(|_| !part.changes.is_empty())
        {
            return Ok(Response::Now(Why::NoRoom(room).into()));
        }
        if versions::is_overtaken(&part, &self.proposals) {
            return Ok(Response::Now(Why::Overtaken(()).into()));
        }
        self.keep_feeds(now, &part, replica)?;
        let Some((effect_bytes, feed_records)) = self.effect_bytes(&part, &locks.writes, replica)? else {
            return Ok(CONFLICT);
        };
        // A feed has each command of a pipeline, in order; a draft has only the last change of each key.
        if part.basis.is_pipeline && feed_records > 0 {
            return Ok(Response::Now(Why::Observed(()).into()));
        }
        let continues_chain = !self.chained_keys(&part).is_empty();
        let mut record = record_of(part, continues_chain);
        let (bytes, bytes_max) = (record.encoded_len(), executor.settings().limits.entry_bytes_max);
        if bytes.max(effect_bytes) > bytes_max {
            return Ok(Response::Now(Why::TooLarge(()).into()));
        }
        if self.proposals.open_bytes() + bytes > SHARED_BYTES_MAX.min(bytes_max) {
            self.proposals.seal(replica);
        }
        if planted!(replica, SkipReadLocks) {
            locks.reads = KeySet::default();
        }
        self.locks.lock(LockOwner::Prepared(id), locks);
        self.guests.note_prepared(Id { number: record.part.hold, ..id }, id);
        versions::assign(now, &mut record.part, feed_records, &mut self.proposals, replica);
        self.store(now, id, Some(record), replica);
        let yes = Verdict::Yes(Versions { continues_chain, ..Versions::default() });
        Ok(if planted!(replica, VoteBeforeCommit) { Response::Now(yes) } else { Response::AfterCommit(yes) })
    }

    #[cfg_attr(not(feature = "planted"), expect(unused_variables))]
    fn probe(&mut self, id: Id, replica: &Replica<impl Engine>) -> Response {
        if !planted!(replica, PrepareBehindFence) {
            self.participant.raise_fence(id);
        }
        Response::AfterCommit(if self.participant.has(id) { Verdict::YES } else { Verdict::CONFLICT })
    }

    /// Aborts a part, unless recovery may have decided to commit it.
    fn revoke(
        &mut self,
        now: Now,
        id: Id,
        replica: &mut Replica<impl Engine>,
        executor: &Executor,
    ) -> Result<Response, ViewError> {
        let is_final = |record: &Record| {
            record.is_committed
                || !record.part.is_revocable
                || (record.is_confirmed && !planted!(replica, RevokeConfirmed))
        };
        if self.participant.get(id).is_some_and(is_final) {
            return Ok(Response::AfterCommit(Verdict::Confirmed(())));
        }
        self.finish(now, id, false, replica, executor)?;
        Ok(Response::AfterCommit(Verdict::CONFLICT))
    }

    /// Logs that a part can no longer be revoked.
    fn confirm(&mut self, now: Now, id: Id, replica: &mut Replica<impl Engine>, executor: &Executor) -> Response {
        let Some(record) = self.participant.get(id) else { return self.probe(id, replica) };
        if !record.is_confirmed
            && let Some(record) = self.participant.take(id, false)
        {
            if self.proposals.open_bytes() + record.encoded_len()
                > SHARED_BYTES_MAX.min(executor.settings().limits.entry_bytes_max)
            {
                self.proposals.seal(replica);
            }
            self.store(now, id, Some(Record { is_confirmed: true, ..record }), replica);
        }
        Response::AfterCommit(Verdict::Confirmed(()))
    }

    fn forget_record(&mut self, now: Now, id: Id, replica: &mut Replica<impl Engine>) -> Response {
        if self.participant.take(id, true).is_some() {
            self.proposals.make_room_for_cleanup(replica);
            self.store(now, id, None, replica);
        }
        Response::Receipt(Verdict::Forgotten(()))
    }

    /// The refusal of a batch that has a guest without a ticket, or has passed a blocked client.
    #[cfg_attr(not(feature = "planted"), expect(unused_variables))]
    fn check_members(&self, id: Id, part: &Part, replica: &Replica<impl Engine>) -> Option<Response> {
        if let Some(tickets) = self.dismissed(part).filter(|_| !planted!(replica, IgnoreTickets)) {
            return Some(Response::Now(Why::Dismissed(tickets).into()));
        }
        let awaited = self.awaited_keys(id.node, part);
        (!awaited.is_empty() && !planted!(replica, PassBlockedClients))
            .then(|| refusal(Some(Why::Observed(())), awaited))
    }

    /// An upper bound for the bytes that Finish will log for the changes of a part, and for its records in feeds.
    /// None if no correct coordinator sends such changes.
    fn effect_bytes(
        &self,
        part: &Part,
        locked: &KeySet,
        replica: &Replica<impl Engine>,
    ) -> Result<Option<(usize, u64)>, ViewError> {
        let (ownership, _) = self.proposals.shard();
        let is_own = |change: &Change| match change {
            Change::Key { key, .. } | Change::Sub { key, .. } => {
                ownership.has(key) && (locked.has(key) || !key::is_users(key))
            }
            Change::Emptied { .. } => replica.id() != LIBRARY_RANGE && locked.is_changed_by(change),
        };
        let Some(changes) = part.changes.iter().map(|wire| wire.to_change().filter(is_own)).collect::<Option<Vec<_>>>()
        else {
            return Ok(None);
        };
        let (view, mut effects) =
            (self.proposals.view(IoMode::Blocking, replica), adoptions(replica.id(), part, &part.changes));
        // Until then only the range's key counts can change: a deletion of one may become a write. Finish adds the sizes.
        let spare = 256 * size_of::<u64>() + SIZES_BYTES_MAX;
        match dstore_kv::settle(changes, replica.state().owner(), Stamp::ZERO, &view, &mut effects) {
            Err(ViewError::Corrupt { .. }) => Ok(None),
            settled => settled.map(|()| {
                let (records, _) = FeedVersions::of(part).add(self.proposals.feeds(), replica.id(), &mut effects);
                Some((spare + effects.iter().map(entry::encoded_len).sum::<usize>(), records))
            }),
        }
    }

    /// Writes or drops the changes of a prepared part, and releases its locks.
    fn finish(
        &mut self,
        now: Now,
        id: Id,
        commits: bool,
        replica: &mut Replica<impl Engine>,
        executor: &Executor,
    ) -> Result<Response, ViewError> {
        self.participant.raise_fence(id);
        let Some(record) = self.participant.take(id, false) else {
            return Ok(Response::Receipt(Verdict::Finished(())));
        };
        self.proposals.make_room_for_cleanup(replica);
        self.proposals.set_finishing(record.part.basis.is_batch.then_some(id));
        let bytes_max = executor.settings().limits.entry_bytes_max;
        let drops_changes = !commits || (planted!(replica, FinishOnlyBatches) && !record.part.basis.is_batch);
        let is_written = drops_changes || self.write_changes(now, &record.part, bytes_max, replica)?;
        self.proposals.set_finishing(None);
        if !is_written {
            tracing::warn!(
                "range {}: the keys of transaction {id} stay locked, because a member is too long for a log entry; \
                 raise value_bytes_max and log_segment_bytes to what they were",
                replica.id()
            );
            self.participant.put_back(now.mono, id, record);
            return Ok(Response::Nothing);
        }
        let part = record.part;
        self.locks.release(LockOwner::Prepared(id));
        if commits {
            self.proposals.name_writers(&part.writers, replica);
            self.remember_guests(now, &part.guests, replica)?;
            let view = self.proposals.view(IoMode::Blocking, replica);
            let op = transaction_record::add_to_balance(replica.id(), id, &part.parties, &view)?;
            self.proposals.put(now, op, replica);
        }
        let left = Part { parties: part.parties, timeout_ms: part.timeout_ms, ..Part::default() };
        let keeps_record = commits && !planted!(replica, ForgetAtFinish);
        self.store(
            now,
            id,
            keeps_record.then_some(Record { part: left, is_committed: true, is_confirmed: false }),
            replica,
        );
        if self.blocked.has_ready_keys() {
            self.participant.note_woken(self.proposals.stamp(now, replica));
        }
        let (finished, frees_guests) = (Verdict::Finished(()), !commits && !part.guests.is_empty());
        if frees_guests {
            self.participant.note_aborted(self.proposals.stamp(now, replica), part.guests);
        }
        Ok(if part.is_awaited || frees_guests { Response::AfterCommit(finished) } else { Response::Receipt(finished) })
    }

    /// Logs the record of a part, or its deletion.
    fn store(&mut self, now: Now, id: Id, record: Option<Record>, replica: &mut Replica<impl Engine>) {
        let key = transaction_record::key(replica.id(), id);
        let Some(record) = record else { return self.proposals.put(now, WriteOp::Delete { key }, replica) };
        self.proposals.put(now, WriteOp::Put { key, value: record.encode_to_vec().into() }, replica);
        self.participant.insert(now.mono, id, record);
    }
}

/// The record of a part that is prepared. It lacks what only the vote has needed.
fn record_of(part: Part, continues_chain: bool) -> Record {
    let (watched, after, reused, served, home) = Default::default();
    let timeout_ms = part.timeout_ms.min(TIMEOUT_MS_MAX);
    let (has_woken, is_awaited) = (continues_chain, part.is_awaited || continues_chain);
    let part = Part { watched, after, reused, served, home, timeout_ms, has_woken, is_awaited, ..part };
    Record { part, is_committed: false, is_confirmed: false }
}
