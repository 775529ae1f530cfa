//! The steps with which a transaction waits at a leader: for locks, as a hold; or for data, as a blocked client.

use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{View, ViewError};
use dstore_raft::Time;
use dstore_storage::layout::{Head, Kind};
use dstore_storage::{Engine, RangeId};
use dstore_transaction::messages::batch::Reserved;
use dstore_transaction::messages::{Grant, Hold, Id, Subject, Verdict, Wait, Why, WireKeys};
use dstore_transaction::{HoldState, KeySet, LockOwner, Locks};
use dstore_wire::Now;

use super::Leader;
use super::blocked::{Found, RemoteWait};
use super::execute::Served;
use super::feeds::FEED_KIND;
use super::steps::{CONFLICT, Response, answer, refusal};
use crate::eval::view::IoMode;
use crate::job::Token;
use crate::replica::Replica;
use crate::scheduler::{Reason, Resume, Scheduler};

impl Leader {
    pub(super) fn hold(
        &mut self,
        now: Now,
        subject: Subject,
        hold: &Hold,
        replica: &Replica<impl Engine>,
        scheduler: &Scheduler,
    ) -> Response {
        let locks = Locks::from(hold);
        if hold.is_reservation {
            return Response::Now(self.reserve(now, subject, locks, replica));
        }
        let keys_of = |owner| {
            let held = self.locks.of(owner);
            locks.reads.keys().filter(move |key| held.is_some_and(|it| it.reads.has(key))).cloned()
        };
        if let Some(in_doubt) = self.participant.in_doubt(&locks, &self.locks) {
            let keys = keys_of(LockOwner::Prepared(in_doubt.id));
            return refusal(Some(Why::InDoubt(in_doubt)), keys);
        }
        let conflicts = self.locks.conflicts_with(&locks);
        let long_owner = conflicts.then(|| self.holds.long_owner(&locks, &self.locks)).flatten();
        if let Some(owner) = long_owner.filter(|_| hold.is_for_batch) {
            return refusal(Some(Why::Stalled(subject.range.0)), keys_of(owner));
        }
        if hold.is_for_batch {
            self.holds.begin_for_batch(now.mono, subject);
        }
        if hold.invites && subject.id.node == replica.raft().id() {
            self.guests.invite(subject.id);
        }
        // The writes that have waited for the last batch go before the next one. They would starve otherwise.
        let writes_wait = || scheduler.waiting(Reason::Lock).values().any(|it| matches!(it.resume, Resume::Write(_)));
        if conflicts
            || self.holds.are_awaited(&locks)
            || (hold.is_for_batch && self.locks.has_released() && writes_wait())
        {
            self.holds.set(now.mono, subject, HoldState::Queued(locks));
            long_owner.map_or(Response::Nothing, |_| Response::Now(self.renew(now, subject.id, replica)))
        } else {
            Response::Now(Verdict::Granted(self.grant(now, subject, locks, replica)))
        }
    }

    /// Holds the keys that are free, and names the others.
    fn reserve(&mut self, now: Now, subject: Subject, wanted: Locks, replica: &Replica<impl Engine>) -> Verdict {
        self.holds.begin_for_batch(now.mono, subject);
        if !self.locks.conflicts_with(&wanted) && !self.holds.are_awaited(&wanted) && !self.locks.takes_turn(&wanted) {
            return Verdict::Granted(self.grant(now, subject, wanted, replica));
        }
        let (mut free, mut taken) = (Locks::default(), Vec::new());
        for key in wanted.reads.keys() {
            if self.locks.conflicts_on(key, &wanted) || self.holds.await_key(key, &wanted) {
                taken.push(key.clone());
                continue;
            }
            free.reads.add_record(key);
            if wanted.writes.has(key) {
                free.writes.add_record(key);
            }
        }
        Verdict::Reserved(Reserved { grant: self.grant(now, subject, free, replica), taken })
    }

    pub(super) fn keep_turn(&mut self, now: Now, subject: Subject, keys: &WireKeys) -> Response {
        if self.holds.accepts(subject.id) {
            self.locks.lock(LockOwner::Turn(subject.id), Locks::shared(keys.into()));
            self.holds.set(now.mono, subject, HoldState::Turn);
        }
        Response::Nothing
    }

    fn grant(&mut self, now: Now, subject: Subject, locks: Locks, replica: &Replica<impl Engine>) -> Grant {
        let (history, applied) = (&self.proposals.shard().1, replica.state().applied().stamp);
        let mut changed_at = history.changed_at(&locks.reads, applied, |_| false);
        // Its node knows the outcomes of its own batches.
        let mut needs = match changed_at > applied && self.holds.is_for_batch(subject.id) {
            true => history.changed_at(&locks.reads, applied, |batch| batch.node == subject.id.node),
            false => changed_at,
        };
        if locks.writes.covers(&KeySet::everything()) {
            // A change of the library that is left in doubt locks all ranges. Its coordinator waits for a new entry, which proves a quorum.
            self.proposals.keep_time(now, replica);
            changed_at = self.proposals.stamp(now, replica);
            needs = changed_at;
        }
        self.locks.lock(LockOwner::Hold(subject.id), locks);
        self.holds.set(now.mono, subject, HoldState::Granted(changed_at));
        self.holds.set_needs(subject.id, needs);
        Grant { changed_at: needs.as_u64(), date_ms: replica.next_stamp(now).ms() }
    }

    /// Grants the holds whose turn it is, after locks were released.
    pub(crate) fn grant_holds(&mut self, now: Now, replica: &Replica<impl Engine>, scheduler: &mut Scheduler) {
        for (subject, locks) in self.holds.dequeue(&self.locks) {
            scheduler.push(answer(
                subject.id.node,
                subject,
                Verdict::Granted(self.grant(now, subject, locks, replica)),
            ));
        }
    }

    /// Keeps a hold alive, and tells its state.
    pub(super) fn renew(&mut self, now: Now, id: Id, replica: &Replica<impl Engine>) -> Verdict {
        self.holds.renew(now.mono, id);
        self.holds.maybe_park(id, &mut self.locks);
        match self.holds.get(id) {
            None => Verdict::CONFLICT,
            Some(HoldState::Granted(at)) => {
                Verdict::Granted(Grant { changed_at: at.as_u64(), date_ms: replica.next_stamp(now).ms() })
            }
            Some(HoldState::Blocked(_) | HoldState::Turn) => Verdict::Waiting(()),
            Some(HoldState::Queued(locks)) => self
                .participant
                .in_doubt(locks, &self.locks)
                .map_or(Verdict::Waiting(()), |known| Why::InDoubt(known).into()),
        }
    }

    pub(super) fn end_hold(&mut self, id: Id) -> Option<HoldState> {
        let state = self.holds.end(id, &mut self.locks);
        if let Some(HoldState::Blocked(token)) = state {
            self.blocked.remove_remote(token);
        }
        state
    }

    /// Ends the holds of silent coordinators, and has their transactions recovered.
    pub(super) fn end_overdue(&mut self, now: Time, timeout: Duration, scheduler: &mut Scheduler) {
        self.holds.expired(now, timeout).into_iter().for_each(|id| drop(self.end_hold(id)));
        self.locks.set_in_doubt(self.participant.report_overdue(now, scheduler));
    }

    /// Puts a client that is blocked at a coordinator in line, if its draft is current.
    pub(super) fn wait(
        &mut self,
        now: Now,
        subject: Subject,
        wait: Wait,
        replica: &Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) -> Response {
        let (reads, is_unchecked) = (KeySet::from(&wait.part.locks.reads), wait.is_unchecked && wait.kind != 0);
        let is_current = self.check_reads(now, subject.id, &wait.part, &reads, replica).is_some();
        let is_covered = |key: &Bytes| if is_unchecked { self.proposals.shard().0.has(key) } else { reads.has(key) };
        if !(is_current || is_unchecked) || !wait.keys.iter().all(is_covered) {
            return CONFLICT;
        }
        let arrived = Time::from_nanos(now.mono.as_nanos().saturating_sub(wait.waited_us.saturating_mul(1000)));
        let token = scheduler.next_token();
        let remote = RemoteWait { keys: wait.keys.clone(), kind: wait.kind, home: wait.home.map(RangeId) };
        self.blocked.block_remote((arrived, token), subject, remote);
        for key in wait.keys.iter().filter(|_| is_unchecked) {
            // A prepared part that writes it does the same at its Finish.
            if !matches!(self.proposals.view(IoMode::NonBlocking, replica).get(key), Ok(None)) {
                self.blocked.signal(key);
            }
        }
        let interval = wait.claim_interval_ms.map(|ms| Duration::from_millis(ms.max(1).into()));
        self.blocked.set_claim_interval(now.mono, token, interval);
        self.holds.set(now.mono, subject, HoldState::Blocked(token));
        Response::Nothing
    }

    /// It is such a client's turn: holds its keys that have data, so that the clients behind it wait.
    pub(super) fn offer(
        &mut self,
        now: Now,
        token: Token,
        replica: &Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) -> Result<Served, ViewError> {
        let (subject, kind, keys) = self.blocked.remote(token).expect("it waits at a coordinator");
        if kind == FEED_KIND {
            self.end_hold(subject.id);
            scheduler.push(answer(subject.id.node, subject, Verdict::CONFLICT));
            return Ok(Served::Done);
        }
        let (mut offered, mut are_absent) = (KeySet::default(), true);
        for key in keys {
            let stored = self.proposals.view(IoMode::Blocking, replica).get(key)?;
            are_absent &= stored.is_none();
            if kind == 0
                || stored.and_then(|stored| Head::decode(&stored).ok()).is_some_and(|head| head.kind as u32 == kind)
            {
                offered.add(key);
            }
        }
        // XREAD takes nothing away.
        let writes = if kind == Kind::Stream as u32 { KeySet::default() } else { offered.clone() };
        let locks = Locks { reads: offered, writes };
        if locks.reads.is_empty() {
            let is_last = are_absent && kind != Kind::Stream as u32;
            return Ok(Served::Found(if is_last { Found::Nothing } else { Found::NothingForItself }));
        } else if self.locks.conflicts_with(&locks) || self.locks.takes_turn(&locks) {
            return Ok(Served::Locked);
        }
        self.blocked.remove_remote(token);
        scheduler.push(answer(subject.id.node, subject, Verdict::Granted(self.grant(now, subject, locks, replica))));
        Ok(Served::Done)
    }
}
