//! The transaction of a blocking command, such as BLPOP, while it finds no data.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, Group, Reply};
use dstore_storage::RangeId;
use dstore_storage::layout::Kind;
use dstore_wire::messages::UNBLOCKED;
use dstore_wire::{Done, Hint, Refused};

use super::{Obstacle, Phase, Transaction};
use crate::coordinator::Context;
use crate::draft::{Draft, Member, awaited_keys};
use crate::messages::{Action, Part, Party, Wait};

/// The state of a blocking command.
#[derive(Debug, Default)]
pub(super) struct Blocking {
    /// It is answered without data from this time on.
    pub(super) until: Time,
    /// Instead with an error: CLIENT UNBLOCK.
    pub(super) fails: bool,
    /// It has found nothing before. What that has changed, such as a new consumer, is committed.
    pub(super) has_found_nothing: bool,
    /// A leader has offered it a key of the right type since it last began to wait.
    pub(super) was_offered: bool,
    /// Its result after a timeout, if a batch that was confirmed has found nothing for it. It needs no further draft for that.
    pub(super) nothing: Option<Done>,
    /// It renews its waits at multiples of this time.
    pub(super) renewal_step: Duration,
}

impl Transaction {
    /// Whether a blocking command that runs alone has found no data.
    pub(super) fn has_nothing(&self, draft: &Draft) -> bool {
        let Some(command) = self.request.batch.waiting_command().filter(|_| self.attempt.is_none()) else {
            return false;
        };
        // With data in its source, the wrong type of a move is that of its destination.
        let stays_on_wrong_type = match command.spec.id {
            CommandId::BLMove | CommandId::BRPopLPush => !self.blocking.was_offered,
            id => id != CommandId::XReadGroup,
        };
        match &draft.done[0] {
            Done::Reply(Reply::Error(text)) => {
                self.blocking.has_found_nothing && stays_on_wrong_type && text.starts_with(b"WRONGTYPE")
            }
            done => matches!(done, Done::Reply(Reply::Null | Reply::NullArray)),
        }
    }

    pub(super) fn goes_on_waiting(&self, draft: &Draft, context: &Context) -> bool {
        context.now < self.blocking.until && self.has_nothing(draft)
    }

    /// Puts the client in line for its keys, after a draft that has found nothing.
    pub(super) fn block(&mut self, parties: &[Party], draft: &mut Draft, context: &mut Context) {
        let (keys, mut wait) = self.begin_wait(context);
        // The source of a move may have data all the same.
        wait.is_unchecked =
            matches!(draft.done[0], Done::Reply(Reply::Error(_))) && self.request.batch.taker().is_some();
        for (party, (locks, part)) in parties.iter().zip(draft.parts.values_mut()) {
            let keys = keys.iter().filter(|key| locks.reads.has(key)).cloned().collect();
            let part = Part { changes: Vec::new(), ..std::mem::take(part) };
            self.holding.ask(*party, Action::Wait(Wait { part, keys, ..wait.clone() }.into()), &mut context.post);
        }
        // A draft that has stopped at a key of the wrong type has not read the later ones.
        if wait.is_unchecked {
            self.wait_unchecked(&keys, &wait, context);
        }
    }

    /// The same for a guest for which a batch has found nothing. Its keys may have changed since, so their leaders look again.
    pub(in crate::coordinator) fn block_after_batch(&mut self, context: &mut Context) {
        self.timer = context.now + context.interval();
        self.wait_again(context);
    }

    /// Whether it has waited, and lost its place to a split, a merge or a new leader. A draft could take an earlier client's element.
    pub(super) fn only_lacks_place(&self, context: &Context) -> bool {
        let Blocking { has_found_nothing, was_offered, until, .. } = self.blocking;
        has_found_nothing
            && !was_offered
            && context.now < until
            && context.post.has_isolation
            && self.attempt.is_none()
            && self.request.batch.taker().is_some()
    }

    /// Takes its places again, by the time of its arrival.
    pub(super) fn wait_again(&mut self, context: &mut Context) {
        let (keys, wait) = self.begin_wait(context);
        if !self.wait_unchecked(&keys, &Wait { is_unchecked: true, ..wait }, context) {
            self.back_off(Obstacle::Replicas, context);
        }
    }

    /// Waits in those ranges of these keys that were not asked yet. False if one has no leader.
    fn wait_unchecked(&mut self, keys: &[Bytes], wait: &Wait, context: &mut Context) -> bool {
        let mut by_range = BTreeMap::<_, Vec<Bytes>>::new();
        keys.iter().for_each(|key| by_range.entry(context.post.range_of(key)).or_default().push(key.clone()));
        by_range.into_iter().all(|(range, keys)| {
            let Some(party) = range.and_then(|range| context.post.party(range)) else { return false };
            if !self.holding.has(RangeId(party.range)) {
                self.holding.ask(party, Action::Wait(Wait { keys, ..wait.clone() }.into()), &mut context.post);
            }
            true
        })
    }

    /// Enters the phase. Returns the data keys that it waits for, and what all its waits have in common.
    fn begin_wait(&mut self, context: &mut Context) -> (Vec<Bytes>, Wait) {
        let command = self.request.batch.waiting_command().expect("it has found nothing");
        self.holding.end_turn(&mut context.post);
        let kind = match command.spec.group {
            Group::List => Kind::List as u32,
            Group::SortedSet => Kind::SortedSet as u32,
            _ if command.spec.id == CommandId::XRead => Kind::Stream as u32,
            _ => 0,
        };
        let claim_interval_ms =
            dstore_kv::claim_interval(command.spec, &command.args).map(|interval| interval.as_millis() as u32);
        let waited_us = context.now.since(self.item().arrived).as_micros() as u64;
        self.blocking.renewal_step = context.interval() / 4;
        let home = self.guest.map(|(home, _)| home.0);
        (self.phase, self.blocking.has_found_nothing, self.blocking.was_offered) = (Phase::Blocked, true, false);
        (self.awaited_keys(), Wait { kind, waited_us, claim_interval_ms, home, ..Wait::default() })
    }

    /// The data keys that its blocking command waits for.
    pub(in crate::coordinator) fn awaited_keys(&self) -> Vec<Bytes> {
        self.request.batch.waiting_command().map(awaited_keys).unwrap_or_default()
    }

    /// Its wait is over without data.
    pub(super) fn end_wait(&mut self, context: &mut Context) {
        match self.blocking.nothing.take() {
            Some(_) if self.blocking.fails => self.fail(UNBLOCKED, context),
            Some(nothing) => self.answer(Ok(vec![nothing]), context),
            None => self.begin_attempt(context),
        }
    }

    /// Its home and itself, if it is a guest.
    pub(in crate::coordinator) fn guest(&self) -> Option<(RangeId, Member)> {
        self.guest.map(|(home, ticket)| (home, Member { request: self.request.clone(), ticket: Some(ticket) }))
    }

    /// Whether a batch may serve it: it waits for data, or for its next attempt to take an offered element.
    pub(in crate::coordinator) fn may_be_served(&self) -> bool {
        let is_between_attempts = matches!(self.phase, Phase::Backoff | Phase::Holding(_));
        matches!(self.phase, Phase::Blocked) || (self.blocking.was_offered && is_between_attempts)
    }

    /// Whether it is amid an attempt to take an offered element.
    pub(in crate::coordinator) fn is_taking(&self) -> bool {
        self.blocking.was_offered && !self.may_be_served()
    }

    /// When it renews its waits, or they end. All blocked clients renew at the same times, so that they share their messages.
    pub(super) fn wait_timer(&self) -> Time {
        let step = self.blocking.renewal_step.as_nanos() as u64;
        let aligned = self.timer.as_nanos().checked_next_multiple_of(step).map_or(self.timer, Time::from_nanos);
        aligned.min(self.blocking.until)
    }

    /// A guest's ticket has ended. Its gateway sends it again, if its client still waits.
    pub(in crate::coordinator) fn dismiss(&mut self, context: &mut Context) {
        if !matches!(self.phase, Phase::Voting(_)) {
            mark!(GuestDismissed);
            self.end(context);
            context.post.refuse(self.request.clone(), Refused::NotLeader, Hint { has_waited: true, ..Hint::default() });
        }
    }

    /// Goes on after a batch that would have served it has failed. It has missed the answers meanwhile, so it asks again.
    pub(in crate::coordinator) fn resume_wait(&mut self, context: &mut Context) {
        if !self.holding.renew(&mut context.post) {
            self.begin_attempt(context);
        }
    }

    pub(in crate::coordinator) fn unblock(&mut self, with_error: bool, context: &Context) {
        (self.blocking.until, self.blocking.fails) = (context.now, with_error);
        self.deadline = self.deadline.min(context.now + context.request_timeout);
    }
}
