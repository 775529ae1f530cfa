//! [`Transaction`]: one request of a client that runs alone, through all its attempts; or one attempt of a batch.
//!
//! ```text
//!  Holding ──> Drafting ──> Validating, Voting ──> answered
//!   ^  ^          └───────> Blocked ── a key is offered ─┐
//!   │  └─────────────────────────────────────────────────┘
//!   └── Backoff <── a conflict, or a leader is gone
//! ```
//!
//! The first attempt wants no holds, so it passes `Holding` at once. A large draft needs holds, and is `Staging` before `Voting`.

mod batch;
mod blocking;
mod deadline;
mod status;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, Reply};
use dstore_storage::RangeId;
use dstore_wire::messages::UNBLOCKED;
use dstore_wire::{Done, Item, Refused, Request, Told, Work};

pub(super) use self::batch::{Attempt, Seat, Setback};
use self::blocking::Blocking;
use super::Context;
use super::following::{Following, Next};
use super::holding::{Awaits, Holding};
use super::post::Output;
use super::staging::Staging;
use crate::draft::{Draft, DraftRequest, Drafted, asks_for_point};
use crate::locks::Locks;
use crate::messages::batch::Ticket;
use crate::messages::{Action, Basis, FeedWait, Id, InDoubt, Part, Party, Refusal, Room, Subject, Verdict, Why};

/// The delay of the next attempt while a range or a key is unavailable.
const BACKOFF: Duration = Duration::from_millis(20);

/// After so many conflicts, the next attempts are delayed too, and their work no longer extends the timeout.
const QUICK_CONFLICTS: u32 = 8;

#[derive(Debug)]
enum Phase {
    Backoff,
    Holding(Awaits),
    Drafting,
    Staging(Staging),
    /// Until all parties have said Yes. A long read under holds is validated before its draft is there.
    Validating {
        id: Id,
        pending: Vec<Party>,
    },
    Voting(Id),
    /// A draft of KV.WATCH may lack changes.
    Following,
    Blocked,
    Ended,
}

/// Why a transaction has not got on lately.
#[derive(Debug)]
enum Obstacle {
    Range(u64),
    Busy(u64),
    InDoubt(InDoubt),
    Replicas,
    Conflicts,
    Prepared,
    Queue,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Transaction {
    /// For a batch, that of its first member.
    request: Request,
    /// Names it at the coordinator: the connection of that request, or the number of the batch.
    name: u64,
    /// Set for a batch.
    attempt: Option<Attempt>,
    /// Set for a blocked client that waits at its home.
    guest: Option<(RangeId, Ticket)>,
    /// See [`DraftRequest::is_long`].
    is_long: bool,
    phase: Phase,
    holding: Holding,
    following: Following,
    /// The draft of this attempt, once it is there.
    draft: Option<Box<Draft>>,
    /// The versions that leaders have told a WATCH.
    versions: BTreeMap<Bytes, u64>,
    blocking: Blocking,
    room: Room,
    conflicts: u32,
    obstacle: Obstacle,
    /// The client gets an error at this time. Signs of progress move it.
    deadline: Time,
    /// When the current draft began, and the deadline then.
    before_draft: (Time, Time),
    /// The stamp at which a long read was validated.
    frozen_at: u64,
    /// Whether its last draft does.
    changes_library: bool,
    /// Whether its client has closed its sending side.
    is_half_closed: bool,
    /// Whether an attempt was revoked because a vote was slow. The next one waits until the deadline.
    was_revoked: bool,
    timer: Time,
}

impl Transaction {
    pub(super) fn new(deadline: Time, request: Request) -> Transaction {
        let command = request.batch.waiting_command();
        let timeout = command.and_then(|it| dstore_kv::Wait::of(it.spec, &it.args)).map(|wait| wait.timeout);
        let until = timeout.map_or(Time::default(), |timeout| request.batch.items[0].arrived + timeout);
        let has_found_nothing = request.batch.items[0].has_waited && request.batch.taker().is_some();
        Transaction {
            holding: Holding::new(request.origin.connection),
            name: request.origin.connection,
            request,
            attempt: None,
            guest: None,
            is_long: false,
            following: Following::default(),
            phase: Phase::Backoff,
            draft: None,
            versions: BTreeMap::new(),
            blocking: Blocking { until, has_found_nothing, ..Blocking::default() },
            room: Room::default(),
            conflicts: 0,
            obstacle: Obstacle::Conflicts,
            deadline: deadline + timeout.unwrap_or_default(),
            before_draft: Default::default(),
            frozen_at: 0,
            changes_library: false,
            is_half_closed: false,
            was_revoked: false,
            timer: Time::default(),
        }
    }

    /// When [`Transaction::handle_timeout`] is due.
    pub(super) fn timer(&self) -> Time {
        if matches!(self.phase, Phase::Blocked) { self.wait_timer() } else { self.timer }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    pub(super) fn is_catching_up(&self) -> bool {
        matches!(self.phase, Phase::Holding(Awaits::Replica(_)) | Phase::Following)
    }

    /// A replica has applied entries while it was catching up.
    pub(super) fn handle_applied(&mut self, context: &mut Context) {
        if matches!(self.phase, Phase::Following) { self.follow(context) } else { self.advance_holds(context) }
    }

    /// A range has split or merged. Its leader has dropped all holds and waits, and finds no earlier draft current.
    pub(super) fn handle_reshaped(&mut self, range: RangeId, context: &mut Context) {
        let had_holds = self.holding.concerns(range);
        // Its goal may be that of a parent, which lacks the later changes of the child.
        self.following = Following::default();
        let begins_anew = match &self.phase {
            Phase::Backoff | Phase::Voting(_) | Phase::Ended => false,
            Phase::Following => true,
            Phase::Validating { pending, .. } => pending.iter().any(|party| party.range == range.0),
            Phase::Holding(_) | Phase::Drafting | Phase::Staging(_) | Phase::Blocked => had_holds,
        };
        if begins_anew && self.attempt.is_some() {
            self.give_up(Setback::Outdated, context);
        } else if begins_anew {
            self.conflicts = 0;
            self.begin_attempt(context);
        }
    }

    fn item(&self) -> &Item {
        &self.request.batch.items[0]
    }

    pub(super) fn awaits_draft(&self) -> bool {
        matches!(self.phase, Phase::Drafting | Phase::Validating { .. }) && self.draft.is_none()
    }

    pub(super) fn begin_attempt(&mut self, context: &mut Context) {
        self.end_attempt(context);
        self.timer = context.now + context.interval();
        self.following.repeat();
        if self.only_lacks_place(context) { self.wait_again(context) } else { self.advance_holds(context) }
    }

    /// Takes the next hold, or begins the draft.
    pub(super) fn advance_holds(&mut self, context: &mut Context) {
        match self.holding.advance(&mut context.post) {
            Some(Awaits::Leader(range)) => self.back_off(Obstacle::Range(range.0), context),
            Some(awaits @ Awaits::Grant(range)) => {
                (self.phase, self.obstacle) = (Phase::Holding(awaits), Obstacle::Range(range.0))
            }
            Some(awaits @ Awaits::Replica(_)) => {
                (self.phase, self.obstacle) = (Phase::Holding(awaits), Obstacle::Replicas)
            }
            None => {
                (self.phase, self.draft, self.before_draft) = (Phase::Drafting, None, (context.now, self.deadline));
                let (room, mut at_least) = (self.room.clone(), self.holding.changed_at());
                at_least.extend(self.following.goals());
                let (batch, date_ms) = (self.request.batch.clone(), self.holding.date_ms(context.now));
                let members = self.attempt.as_ref().map(|attempt| attempt.members(&context.commits).into());
                let (guest, is_long) = (self.guest(), self.is_long);
                let request =
                    DraftRequest { connection: self.name, batch, members, guest, is_long, date_ms, room, at_least };
                context.post.outputs.push_back(Output::Draft(request));
            }
        }
    }

    pub(super) fn handle_drafted(&mut self, drafted: Drafted, context: &mut Context) {
        let is_validated = matches!(self.phase, Phase::Validating { .. });
        match drafted {
            _ if !self.awaits_draft() => {}
            Drafted::Refused(error) => self.answer(Ok(vec![error]), context),
            Drafted::TooMany => self.give_up(Setback::TooLarge, context),
            Drafted::Leaving(places) => self.give_up(Setback::Leaving(places), context),
            Drafted::Outdated => self.give_up(Setback::Outdated, context),
            Drafted::Fewer(count) => self.give_up(Setback::Fewer(count), context),
            Drafted::Unavailable => self.back_off(Obstacle::Replicas, context),
            Drafted::Unreachable(range) => {
                // Waiting for a silent leader is no progress. Only work that took longer than that keeps the time it has gained.
                let (began, deadline) = self.before_draft;
                if context.now.since(began) < context.election_timeout * 2 {
                    self.deadline = self.deadline.min(deadline);
                } else {
                    self.conflicts += 1;
                }
                self.back_off(Obstacle::Range(range.0), context)
            }
            // It begins again, on other data than what was validated.
            Drafted::Frozen(_) if is_validated => self.phase = Phase::Drafting,
            Drafted::Frozen(basis) => {
                self.validate_holds(&basis, context);
                // Splits and merges wait for holds that were renewed.
                self.holding.renew(&mut context.post);
            }
            Drafted::Done(draft) if draft.feed.is_some() => {
                // If a message is lost, the attempt is repeated then.
                (self.draft, self.timer) = (Some(draft), self.deadline.min(context.now + context.election_timeout));
                self.holding.release(&[], &mut context.post);
                self.follow(context);
            }
            Drafted::Done(draft) if is_validated && draft.is_read_at(self.frozen_at) && self.holding.covers(&draft) => {
                self.draft = Some(draft);
                self.maybe_validated(context);
            }
            Drafted::Done(mut draft) => {
                self.attempt.iter_mut().for_each(|attempt| attempt.note_draft(&mut draft));
                self.submit(draft, context)
            }
        }
    }

    /// A long read has frozen its data under holds. They end now, so that writers do not wait for the evaluation.
    fn validate_holds(&mut self, basis: &Basis, context: &mut Context) {
        let (hold, batch) = (self.holding.number(), &self.request.batch);
        if hold == 0
            || !batch.only_reads()
            || batch.watches()
            || self.item().work.commands().iter().any(|command| command.spec.id == CommandId::KvWatch)
            || self.holding.wanted().values().any(|locks| !locks.writes.is_empty())
        {
            return;
        }
        mark!(TransactionFrozen);
        let changed_at = self.holding.changed_at();
        self.frozen_at = basis.stamp;
        let parts = self.holding.wanted().iter().map(|(range, locks)| {
            let (basis, since) = (Basis { needs_time: true, ..basis.clone() }, *changed_at.get(range)?);
            Some((context.post.party(*range)?, Part { basis, since, locks: locks.into(), hold, ..Part::default() }))
        });
        if let Some((parties, parts)) = parts.collect::<Option<(Vec<_>, Vec<_>)>>() {
            self.holding.release(&parties, &mut context.post);
            self.validate(parties, parts, context);
        }
    }

    /// Goes on with the draft of a `KV.WATCH ... FROM`.
    fn follow(&mut self, context: &mut Context) {
        let Some(draft @ Draft { feed: Some(read), .. }) = self.draft.as_deref() else { return };
        let parties: Vec<Party> =
            match read.ranges.keys().map(|range| context.post.party(*range).ok_or(range.0)).collect() {
                Ok(parties) => parties,
                Err(range) => return self.back_off(Obstacle::Range(range), context),
            };
        match self.following.advance(read, &parties, self.name, &mut context.post) {
            Next::Await(range) => (self.phase, self.obstacle) = (Phase::Following, Obstacle::Range(range.0)),
            Next::AwaitPrepared => (self.phase, self.obstacle) = (Phase::Following, Obstacle::Prepared),
            Next::Draft => self.advance_holds(context),
            Next::Answer if self.goes_on_waiting(draft, context) => {
                let wait = Action::FeedWait(FeedWait { prefix: read.prefix.clone(), cursor: read.cursor }.into());
                parties.iter().for_each(|party| self.holding.ask(*party, wait.clone(), &mut context.post));
                (self.phase, self.following) = (Phase::Blocked, Following::default());
                self.timer = context.now + context.interval();
            }
            Next::Answer => {
                context.counts.reads += 1;
                self.succeed(context);
            }
        }
    }

    /// Sends a draft to the leaders of its parts.
    fn submit(&mut self, mut draft: Box<Draft>, context: &mut Context) {
        let parties = draft.parts.keys().map(|range| context.post.party(*range).ok_or(range.0));
        let parties: Vec<Party> = match parties.collect() {
            Ok(parties) => parties,
            Err(range) => return self.back_off(Obstacle::Range(range), context),
        };
        self.holding.keep_turn(&draft, &mut context.post);
        if draft.staged.is_some() {
            return self.begin_staging(draft, context);
        }
        let hold = self.holding.number();
        // If it were left in doubt, it would lock all keys. Holds show first that all leaders answer.
        let locks_all = draft.parts.values().any(|(_, part)| part.basis.changes_library);
        self.changes_library = locks_all;
        if let Some(keys) = self.foreseen_conflict(&mut draft, context).or((hold == 0 && locks_all).then(Vec::new)) {
            self.draft = Some(draft);
            return self.handle_refusal(Refusal { why: None, keys }, context);
        }
        self.holding.release(&parties, &mut context.post);
        // Nodes read users and settings without looking at locks. Clients that cache keys hear of a write or a flush when it is finished.
        let flushes = draft.parts.values().any(|(locks, _)| !locks.writes.spans().is_empty());
        let is_awaited = locks_all || flushes || self.is_tracking();
        let has_woken = self.blocking.was_offered || self.attempt.as_ref().is_some_and(|it| !it.woken.is_empty());
        for (_, part) in draft.parts.values_mut() {
            (part.hold, part.is_awaited, part.has_woken) = (hold, is_awaited, has_woken);
        }
        let waits = self.goes_on_waiting(&draft, context);
        if !waits && self.attempt.is_none() {
            self.request.sign(0, &mut draft.messages);
        }
        if draft.writes() && !(waits && self.blocking.has_found_nothing) {
            let client = (self.name, context.election_timeout + context.request_timeout / 2 * self.was_revoked.into());
            self.phase =
                Phase::Voting(context.commits.prepare(context.now, client, parties, &mut draft, &mut context.post));
        } else if waits {
            self.block(&parties, &mut draft, context);
        } else {
            self.validate(parties, draft.parts.values_mut().map(|(_, part)| std::mem::take(part)), context);
        }
        self.draft = Some(draft);
    }

    /// Whether this node already knows that a leader would refuse a draft. For a batch, it returns the keys that are the cause.
    fn foreseen_conflict(&self, draft: &mut Draft, context: &Context) -> Option<Vec<Bytes>> {
        // Under a hold, the locks that this node sees may be released already.
        let is_unheld = |range: &RangeId| match self.attempt {
            Some(_) => !self.holding.has(*range),
            None => self.holding.number() == 0,
        };
        let unheld = draft.parts.iter().filter(|(range, _)| is_unheld(range)).map(|(_, (locks, _))| locks);
        let mut conflicting = unheld.filter(|locks| context.commits.conflict_with(locks)).peekable();
        (conflicting.peek().is_some() || draft.locked_ranges.iter().any(is_unheld)).then(|| {
            let own = conflicting.flat_map(|locks| context.commits.conflicting_keys(locks));
            own.chain(std::mem::take(&mut draft.locked_keys)).collect()
        })
    }

    fn is_tracking(&self) -> bool {
        self.attempt.as_ref().map_or_else(|| self.request.batch.is_tracking(), Attempt::is_tracking)
    }

    /// Only holds keep the sweep from staged records. A draft without them runs again.
    fn begin_staging(&mut self, mut draft: Box<Draft>, context: &mut Context) {
        let staged = draft.staged.take().filter(|staged| !staged.portions.is_empty() && self.holding.covers(&draft));
        self.draft = Some(draft);
        let Some(staged) = staged else { return self.handle_refusal(Refusal::default(), context) };
        self.phase = Phase::Staging(Staging::new(staged));
        self.stage(context);
    }

    /// Sends the next portion if it is due, or the parts after the last.
    pub(super) fn stage(&mut self, context: &mut Context) {
        let Phase::Staging(staging) = &mut self.phase else { return };
        let Some(draft) = self.draft.take() else { return };
        let Some(range) = staging.range() else { return self.submit(draft, context) };
        if !staging.load(self.name, &mut context.post) {
            self.deadline = self.deadline.max(context.now + context.request_timeout);
        }
        staging.send(context.now, context.election_timeout, &draft, &self.holding, &mut context.post);
        (self.draft, self.obstacle) = (Some(draft), Obstacle::Range(range.0));
    }

    /// A congested leader has refused a Hold or a Stage. The attempt keeps what it has, and asks again soon.
    fn put_off(&mut self, range: RangeId, context: &mut Context) {
        mark!(TransactionBusy);
        (self.obstacle, self.timer) = (Obstacle::Busy(range.0), self.timer.min(context.now + BACKOFF));
        match &mut self.phase {
            Phase::Staging(staging) => staging.put_off(self.timer),
            _ => self.holding.note_busy(range, &mut context.post),
        }
    }

    fn validate(&mut self, parties: Vec<Party>, parts: impl IntoIterator<Item = Part>, context: &mut Context) {
        let id = context.post.next_id();
        for (party, part) in parties.iter().zip(parts) {
            context.post.send(*party, (id, self.name), Action::Validate(part.into()));
        }
        // If a message is lost, the attempt is repeated then.
        (self.phase, self.timer) = (Phase::Validating { id, pending: parties }, context.now + context.election_timeout);
    }

    /// Takes the answer to a Validate, a Hold, a Stage, a Wait or a Renew.
    pub(super) fn handle_answer(&mut self, subject: Subject, verdict: Verdict, context: &mut Context) {
        let is_expected = match &self.phase {
            Phase::Validating { id, pending } => {
                *id == subject.id && pending.iter().any(|party| party.range == subject.range)
            }
            Phase::Holding(_) | Phase::Staging(_) | Phase::Blocked => self.holding.is_about(subject),
            Phase::Following => self.following.is_about(subject),
            Phase::Backoff | Phase::Drafting | Phase::Voting(_) | Phase::Ended => false,
        };
        match (verdict, &mut self.phase) {
            _ if !is_expected => {}
            (Verdict::Yes(versions), Phase::Validating { pending, .. }) => {
                pending.retain(|party| party.range != subject.range);
                self.versions.extend(versions.keys.into_iter().filter_map(|key| Some((key.name, key.version?))));
                self.maybe_validated(context);
            }
            (Verdict::Granted(grant), phase @ (Phase::Holding(_) | Phase::Blocked)) => {
                if matches!(phase, Phase::Blocked) {
                    mark!(TransactionWoken);
                    self.holding.keep_only(RangeId(subject.range), &mut context.post);
                    (self.conflicts, self.blocking.was_offered) = (0, true);
                }
                self.holding.note_grant(context.now, RangeId(subject.range), grant);
                if self.holding.note_progress() {
                    self.prolong(context);
                }
                self.advance_holds(context);
            }
            (Verdict::Reserved(reserved), Phase::Holding(_)) => self.handle_reserved(subject, reserved, context),
            (Verdict::Granted(end), Phase::Following) => {
                self.following.note_end(RangeId(subject.range), end.changed_at);
                self.follow(context);
            }
            (Verdict::Staged(count), Phase::Staging(staging)) => {
                if staging.note_logged(RangeId(subject.range), count) {
                    self.deadline = self.deadline.max(context.now + context.request_timeout);
                    self.stage(context);
                }
            }
            (Verdict::No(Refusal { why: Some(Why::Busy(_)), .. }), Phase::Holding(_) | Phase::Staging(_)) => {
                self.put_off(RangeId(subject.range), context)
            }
            (Verdict::No(_), _) if self.draft.as_ref().is_some_and(|draft| draft.feed.is_some()) => {
                self.begin_attempt(context)
            }
            (Verdict::Waiting(()), Phase::Holding(_)) => self.handle_queued(RangeId(subject.range), context),
            (Verdict::Waiting(()), _) => self.prolong(context),
            (Verdict::No(refusal), _) => self.handle_refusal(refusal, context),
            (Verdict::NotLeader(()), _) => self.back_off(Obstacle::Range(subject.range), context),
            (Verdict::Yes(_) | Verdict::Granted(_) | Verdict::Finished(()) | Verdict::Forgotten(()), _) => {}
            (Verdict::Staged(_) | Verdict::Followers(_) | Verdict::Replies(_), _) => {}
            (Verdict::Confirmed(()) | Verdict::Reserved(_), _) => {}
        }
    }

    fn maybe_validated(&mut self, context: &mut Context) {
        if matches!(&self.phase, Phase::Validating { pending, .. } if pending.is_empty()) && self.draft.is_some() {
            context.counts.reads += self.clients();
            self.succeed(context);
        }
    }

    fn clients(&self) -> u64 {
        self.attempt.as_ref().map_or(1, |attempt| attempt.seats.len() as u64)
    }

    /// Takes the outcome of a Prepare.
    pub(super) fn handle_vote(&mut self, id: Id, vote: Result<(), Refusal>, context: &mut Context) {
        match vote {
            _ if !matches!(self.phase, Phase::Voting(own) if own == id) => {}
            Err(refusal) => self.handle_refusal(refusal, context),
            Ok(()) if self.draft.as_ref().is_some_and(|draft| self.goes_on_waiting(draft, context)) => {
                self.blocking.has_found_nothing = true;
                self.begin_attempt(context);
            }
            Ok(()) => {
                context.counts.commits += self.clients();
                self.succeed(context);
            }
        }
    }

    /// An attempt has failed, and has changed nothing.
    fn handle_refusal(&mut self, refusal: Refusal, context: &mut Context) {
        context.counts.conflicts += u64::from(refusal.why.is_none());
        match refusal.why {
            // The next draft finds the members that need this range.
            Some(Why::Stalled(range)) if self.attempt.is_some() && context.post.party(RangeId(range)).is_none() => {
                self.give_up(Setback::Outdated, context)
            }
            _ if self.attempt.is_some() => self.give_up(Setback::Refused(refusal), context),
            Some(Why::Stalled(range)) => {
                self.was_revoked = context.post.party(RangeId(range)).is_some();
                self.back_off(Obstacle::Range(range), context)
            }
            Some(Why::WatchedKeyChanged(())) => self.answer(Ok(vec![Done::Block(None)]), context),
            Some(Why::TooLarge(())) => {
                self.fail("ERR the changes are too large for one log entry; nothing was done", context)
            }
            Some(Why::NoRoom(room)) => {
                self.room = self.room.join(&room);
                self.begin_attempt(context);
            }
            Some(Why::Overtaken(())) => {
                self.draft.iter().for_each(|draft| self.holding.want_ranges(draft, &context.post));
                self.handle_refusal(Refusal::default(), context);
            }
            Some(Why::Busy(range)) => {
                mark!(TransactionBusy);
                // A Prepare under holds is admitted. Otherwise one large part could keep the next one out, at every attempt.
                self.draft.iter().for_each(|draft| self.holding.want(draft, &context.post));
                self.back_off(Obstacle::Busy(range), context);
            }
            Some(Why::InDoubt(in_doubt)) => {
                mark!(TransactionInDoubt);
                self.back_off(Obstacle::InDoubt(in_doubt), context);
            }
            Some(Why::Dismissed(_)) => {
                self.phase = Phase::Backoff;
                self.dismiss(context);
            }
            // Only batches are observed.
            None | Some(Why::Observed(())) => {
                mark!(TransactionHolds);
                self.draft.iter().for_each(|draft| self.holding.want(draft, &context.post));
                self.conflicts += 1;
                if self.conflicts < QUICK_CONFLICTS && context.now < self.deadline {
                    self.begin_attempt(context)
                } else {
                    self.back_off(Obstacle::Conflicts, context)
                }
            }
        }
    }

    fn back_off(&mut self, obstacle: Obstacle, context: &mut Context) {
        if self.attempt.is_some() && !dstore_wire::planted!(context.commits, BatchPastLeaderless) {
            return self.give_up(Setback::Apart, context);
        }
        self.end(context);
        (self.phase, self.obstacle, self.timer) = (Phase::Backoff, obstacle, context.now + BACKOFF);
        if self.is_hopeless(context) {
            self.time_out(context);
        }
    }

    pub(super) fn handle_timeout(&mut self, context: &mut Context) {
        if self.is_slow_batch(context) {
            return self.give_up(Setback::Apart, context);
        }
        self.timer = context.now + context.interval();
        if self.awaits_draft() {
            self.prolong(context);
        }
        self.prolong_commit(context);
        let is_late = context.now >= self.deadline;
        match &self.phase {
            // A Finish is late. The client hears of its write behind the reply then.
            Phase::Voting(id) if context.commits.is_committed(*id) && !self.changes_library => {
                self.handle_vote(*id, Ok(()), context)
            }
            Phase::Voting(_) if is_late => self.answer(Err(Refused::Lost), context),
            Phase::Validating { pending, .. } if !pending.is_empty() => {
                self.back_off(Obstacle::Range(pending[0].range), context)
            }
            _ if is_late => self.time_out(context),
            Phase::Backoff | Phase::Following => self.begin_attempt(context),
            Phase::Blocked if context.now >= self.blocking.until => self.end_wait(context),
            &Phase::Holding(Awaits::Replica(range)) if self.holding.has_lagged_too_long(range, &mut context.post) => {
                // A point holds all keys, and a backup can use another node.
                if asks_for_point(&self.request.batch) {
                    return self.fail("TRYAGAIN this node does not have all data yet", context);
                }
                self.back_off(Obstacle::Replicas, context)
            }
            Phase::Holding(_) | Phase::Staging(_) | Phase::Blocked => {
                if !self.holding.renew(&mut context.post) {
                    self.begin_attempt(context);
                } else if matches!(self.phase, Phase::Staging(_)) {
                    self.stage(context);
                }
            }
            Phase::Drafting => _ = self.holding.renew(&mut context.post),
            Phase::Validating { .. } | Phase::Voting(_) | Phase::Ended => {}
        }
    }

    fn fail(&mut self, error: &str, context: &mut Context) {
        self.answer(Ok(vec![Done::Reply(Reply::error(error.to_owned()))]), context);
    }

    /// Sends the results of a draft that is validated or committed.
    fn succeed(&mut self, context: &mut Context) {
        let mut draft = self.draft.take().expect("it was confirmed");
        self.phase = Phase::Ended;
        if let Some((first, last)) = &draft.ends {
            let others = self.attempt.iter().flat_map(|attempt| &attempt.seats[1..]).map(|seat| &seat.member.request);
            let all = std::iter::once(&self.request).chain(others).map(|request| &*request.batch);
            let counted =
                |locks: &Locks| if locks.writes.is_empty() { &locks.reads } else { &locks.writes }.keys().count();
            let keys = draft.parts.values().map(|(locks, _)| counted(locks)).sum();
            context.crossings.note((first, last), all, keys, &context.post);
        }
        if let Some(attempt) = &mut self.attempt {
            attempt.succeed(*draft, &mut context.post);
            return self.end(context);
        }
        if let Work::Watch { keys, .. } = &self.item().work {
            // No key has the version 0, so EXEC fails if a leader has left one out.
            draft.done =
                vec![Done::Versions(keys.iter().map(|name| self.versions.get(name).copied().unwrap_or(0)).collect())];
        } else if self.has_nothing(&draft) && self.blocking.fails {
            draft.done = vec![Done::Reply(Reply::error(UNBLOCKED))];
        } else if self.has_nothing(&draft) && matches!(draft.done[0], Done::Reply(Reply::Error(_))) {
            draft.done = vec![Done::Reply(Reply::NullArray)];
        }
        let calls = draft.script_calls.map(|calls| Told::ScriptCalls(self.request.reply_to, calls));
        let messages = draft.messages.into_iter().map(|message| Told::Message(message.into()));
        context.post.outputs.extend(messages.chain(calls).map(Output::Tell));
        if draft.flushes_nothing {
            context.post.outputs.push_back(Output::Tell(Told::FlushedNothing));
        }
        self.answer(Ok(draft.done), context);
    }

    fn answer(&mut self, result: Result<Vec<Done>, Refused>, context: &mut Context) {
        self.end(context);
        match (&mut self.attempt, result) {
            (None, result) => context.post.answer(self.request.clone(), result),
            (Some(attempt), Err(Refused::Lost)) => attempt.lose(&mut context.post),
            (Some(attempt), _) => attempt.setback = Some(Setback::Apart),
        }
    }

    /// Ends the attempt, and lets the next blocked client have its turn.
    pub(super) fn end(&mut self, context: &mut Context) {
        self.end_attempt(context);
        self.holding.end_turn(&mut context.post);
    }

    /// Drops the draft and the holds of this attempt.
    fn end_attempt(&mut self, context: &mut Context) {
        if self.awaits_draft() {
            let connection = self.name;
            context
                .post
                .outputs
                .retain(|output| !matches!(output, Output::Draft(draft) if draft.connection == connection));
            context.post.outputs.push_back(Output::CancelDraft(connection));
        }
        self.holding.release(&[], &mut context.post);
        (self.phase, self.draft) = (Phase::Ended, None);
    }
}
