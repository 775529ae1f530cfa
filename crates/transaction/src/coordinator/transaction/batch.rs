//! [`Attempt`]: what the transaction of a batch has besides. It makes one attempt; after a [`Setback`], its members are batched anew.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_wire::{Done, Refused, Told};

use super::{Phase, Transaction};
use crate::coordinator::Context;
use crate::coordinator::commits::Commits;
use crate::coordinator::holding::{BatchHolds, Holding};
use crate::coordinator::post::{Output, Post};
use crate::draft::{Draft, Member, MemberResult, Members, Waiter};
use crate::locks::Locks;
use crate::messages::batch::Reserved;
use crate::messages::{Refusal, Subject, Verdict, Why};

/// A batch may take one interval, and another for every so many commands. On a saturated node, a large one is slow without any fault.
const COMMANDS_PER_INTERVAL: usize = 64;
const INTERVALS_MAX: usize = 4;

/// A member at the coordinator.
#[derive(Debug)]
pub(crate) struct Seat {
    pub(crate) member: Member,
    /// Its client gets an error at this time.
    pub(crate) deadline: Time,
    /// The batches that leaders have refused while it was a member.
    pub(crate) refusals: u32,
    /// How often it has travelled as commands in vain.
    pub(crate) rounds: u32,
    /// Whether it was too much for a batch of its own.
    pub(crate) is_long: bool,
    /// Whether it must not share a batch with those before it.
    pub(crate) begins_batch: bool,
    /// Whether its client has left since its batch began. It joins no other.
    pub(crate) has_left: bool,
    /// Until this time it begins no batch by itself, and waits for other members.
    pub(crate) rests_until: Time,
    /// One of its keys that its batch could not reserve, with its range.
    pub(crate) taken: Option<(RangeId, Bytes)>,
}

impl Seat {
    pub(crate) fn new(member: Member, deadline: Time) -> Seat {
        Seat {
            member,
            deadline,
            refusals: 0,
            rounds: 0,
            is_long: false,
            begins_batch: false,
            has_left: false,
            rests_until: Time::default(),
            taken: None,
        }
    }
}

/// Why an attempt has changed nothing.
#[derive(Debug)]
pub(crate) enum Setback {
    /// It is too slow, or a range is unavailable.
    Apart,
    /// It reads or writes too much.
    TooLarge,
    /// The members at these places cannot run in a batch.
    Leaving(Vec<usize>),
    /// Its ranges or its blocked clients have changed. All members need a new draft.
    Outdated,
    /// Only so many members can run together.
    Fewer(usize),
    /// A leader has refused it, or would.
    Refused(Refusal),
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Attempt {
    /// The members that have no outcome yet.
    pub(crate) seats: Vec<Seat>,
    /// Those that its draft had no room for, and those whose keys were taken.
    pub(crate) postponed: Vec<Seat>,
    /// The blocked clients that its draft has served, while they have no outcome.
    pub(crate) woken: Vec<Waiter>,
    /// The members that have found nothing and must wait, once it is confirmed; each with its result after a timeout.
    pub(crate) blocked: Vec<(Seat, Done)>,
    /// The range in whose line it runs.
    pub(crate) line: Option<RangeId>,
    /// The ranges of its draft.
    pub(crate) ranges: Vec<RangeId>,
    /// The keys of its draft, after a setback.
    pub(crate) locks: BTreeMap<RangeId, Locks>,
    pub(crate) setback: Option<Setback>,
    /// The number of members that it began with.
    pub(crate) size: usize,
    /// Whether the first of them may write.
    pub(crate) writes: bool,
    began: Time,
}

impl Attempt {
    /// Whether it takes longer than its size explains.
    pub(crate) fn is_slow(&self, now: Time, interval: Duration) -> bool {
        let commands: usize = self.seats.iter().map(|seat| seat.member.request.batch.commands().count()).sum();
        now.since(self.began) >= interval * (1 + commands / COMMANDS_PER_INTERVAL).min(INTERVALS_MAX) as u32
    }

    pub(super) fn members(&self, commits: &Commits) -> Members {
        let all = self.seats.iter().map(|seat| seat.member.clone()).collect();
        Members { all, home: self.line, outcomes: commits.outcomes() }
    }

    pub(super) fn is_tracking(&self) -> bool {
        self.seats
            .iter()
            .map(|seat| &seat.member)
            .chain(self.woken.iter().map(|it| &it.member))
            .any(|member| member.request.batch.is_tracking())
    }

    /// Whether its home has refused it because of this guest's ticket.
    pub(crate) fn has_dismissed(&self, guest: &Member) -> bool {
        let Some(Setback::Refused(Refusal { why: Some(Why::Dismissed(tickets)), .. })) = &self.setback else {
            return false;
        };
        guest.ticket.is_some_and(|ticket| tickets.all.contains(&ticket))
    }

    pub(super) fn note_draft(&mut self, draft: &mut Draft) {
        self.woken = std::mem::take(&mut draft.woken);
        self.postponed.extend(self.seats.drain(draft.results.len() - self.woken.len()..));
        self.ranges = draft.parts.keys().copied().collect();
    }

    /// Sends the results of a draft that is validated or committed.
    pub(super) fn succeed(&mut self, draft: Draft, post: &mut Post) {
        post.outputs.extend(draft.messages.into_iter().map(|message| Output::Tell(Told::Message(message.into()))));
        let mut results = draft.results.into_iter();
        for (seat, mut result) in self.seats.drain(..).zip(&mut results) {
            match result.done.pop_if(|_| result.blocks) {
                Some(nothing) => self.blocked.push((seat, nothing)),
                None => send(seat.member, result, post),
            }
        }
        self.woken.drain(..).zip(results).for_each(|(woken, result)| send(woken.member, result, post));
    }

    /// The outcome is not known in time.
    pub(super) fn lose(&mut self, post: &mut Post) {
        let members = self.seats.drain(..).map(|seat| seat.member).chain(self.woken.drain(..).map(|it| it.member));
        members.for_each(|member| post.answer(member.request, Err(Refused::Lost)));
    }
}

fn send(Member { request, .. }: Member, MemberResult { done, script_calls, .. }: MemberResult, post: &mut Post) {
    post.outputs.extend(script_calls.map(|calls| Output::Tell(Told::ScriptCalls(request.reply_to, calls))));
    post.answer(request, Ok(done));
}

impl Transaction {
    /// An attempt for these members, of which there is at least one.
    pub(in crate::coordinator) fn of_batch(
        now: Time,
        number: u64,
        seats: Vec<Seat>,
        line: Option<RangeId>,
        holds: BatchHolds,
    ) -> Transaction {
        let deadline = seats.iter().map(|seat| seat.deadline).max().unwrap_or(now);
        let first = Transaction::new(deadline, seats[0].member.request.clone());
        let attempt = Some(Attempt {
            size: seats.len(),
            writes: first.request.batch.writes(),
            seats,
            line,
            began: now,
            ..Attempt::default()
        });
        Transaction { name: number, attempt, deadline, holding: Holding::for_batch(number, holds), ..first }
    }

    /// The transaction of a member that goes on alone.
    pub(in crate::coordinator) fn of_seat(Seat { member, deadline, is_long, .. }: Seat) -> Transaction {
        Transaction { is_long, ..Transaction::new(deadline, member.request) }
    }

    /// The transaction of a guest that has found nothing in a batch of its home.
    pub(in crate::coordinator) fn of_blocked(number: u64, home: RangeId, seat: Seat, nothing: Done) -> Transaction {
        let guest = seat.member.ticket.map(|ticket| (home, ticket));
        let mut transaction =
            Transaction { name: number, guest, holding: Holding::new(number), ..Transaction::of_seat(seat) };
        transaction.blocking.nothing = Some(nothing);
        transaction
    }

    pub(in crate::coordinator) fn attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref()
    }

    /// The members of its batch that have no outcome yet.
    pub(in crate::coordinator) fn seats_mut(&mut self) -> impl Iterator<Item = &mut Seat> {
        self.attempt.iter_mut().flat_map(|attempt| attempt.seats.iter_mut().chain(&mut attempt.postponed))
    }

    pub(in crate::coordinator) fn into_attempt(self) -> Option<Attempt> {
        self.attempt
    }

    /// Whether it is a batch that takes long and can still be given up. Its members may wait for a range that only one of them needs.
    pub(super) fn is_slow_batch(&self, context: &Context) -> bool {
        !matches!(self.phase, Phase::Voting(_))
            && self.attempt.as_ref().is_some_and(|attempt| attempt.is_slow(context.now, context.interval()))
    }

    /// A reservation lacks some keys. The batch goes on without the members that name them.
    pub(super) fn handle_reserved(
        &mut self,
        subject: Subject,
        Reserved { grant, taken }: Reserved,
        context: &mut Context,
    ) {
        let (Some(attempt), taken) = (&mut self.attempt, BTreeSet::from_iter(taken)) else { return };
        attempt.postponed.extend(attempt.seats.extract_if(.., |seat| {
            let key = seat.member.request.batch.data_keys().find_map(|key| taken.get(&key[..]));
            seat.taken = key.map(|key| (RangeId(subject.range), key.clone()));
            seat.taken.is_some()
        }));
        let Some(first) = attempt.seats.first() else { return self.give_up(Setback::Outdated, context) };
        self.request = first.member.request.clone();
        self.handle_answer(subject, Verdict::Granted(grant), context);
    }

    /// Ends the attempt of a batch, which has changed nothing.
    pub(super) fn give_up(&mut self, setback: Setback, context: &mut Context) {
        let attempt = self.attempt.as_mut().expect("it is a batch");
        let parts = self.draft.iter_mut().flat_map(|draft| std::mem::take(&mut draft.parts));
        (attempt.locks, attempt.setback) = (parts.map(|(range, (locks, _))| (range, locks)).collect(), Some(setback));
        self.end(context);
    }
}
