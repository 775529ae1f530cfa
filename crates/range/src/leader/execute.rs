//! Runs batches in log order, and wakes blocked clients.
//!
//! ```text
//!  execute ──> run_batch ──> try_work ──> append ──> open entry
//!     │            └── a key with blocked clients was written ──> wake_blocked ──> try_work
//!     └── the result waits for its entry; or the batch waits in the scheduler, if its first piece cannot run
//! ```
//!
//! A remembered batch leaves its request record in the entry with its effects. A batch with a record is not executed again.
//! The gateway resends the unfinished rest of a batch.

use bytes::Bytes;
use dstore_kv::{Change, Changes, Meter, Outcome, View, ViewError};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, Position};
use dstore_wire::{Batch, Command, Done, Hint, Now, Refused, Told, Watched, Way, Work, planted};

use super::Leader;
use super::blocked::{Found, goes_on_waiting, has_nothing, shares};
use super::proposals::Proposals;
use super::results::Pending;
use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::eval::{Tried, Versions, done_of};
use crate::executor::{Executor, prefetch};
use crate::format::request_record;
use crate::format::request_record::{Record, Remembered};
use crate::format::shape::Shape;
use crate::job::Token;
use crate::pool::absent_keys::is_absent;
use crate::replica::Replica;
use crate::replica::tracking::Author;
use crate::scheduler::{Reason, Scheduler, Task};

/// An entry is sealed early once it holds this many bytes of effects, and work with larger arguments gets a new entry.
/// So a flood of writes does not become one huge write to disk.
pub(super) const SHARED_BYTES_MAX: usize = 1 << 20;

/// The result of running a batch in log order.
enum Ran {
    /// At least the first piece is done. Also has the batch's first entry, if that is sealed already.
    Done(Option<Position>, Vec<Done>),
    /// The batch must not be executed.
    Refused(Refused),
    /// Nothing is done: it should run in a batch across ranges, with this range as its home.
    Joins,
    /// The same with another home.
    HasHome(Hint),
    /// Nothing is done: the first piece must wait.
    Waits(Reason),
    /// Nothing is done: the first piece is a blocking command without data. Holds its reply after a timeout.
    Blocks(Reply),
}

/// What became of a blocked client whose key was written.
pub(super) enum Served {
    /// It no longer waits.
    Done,
    /// It keeps waiting.
    Found(Found),
    /// Try again when locks are released.
    Locked,
    /// Try again when there is a new entry, or when its data is in memory.
    NotYet,
}

impl Leader {
    /// Executes a batch, or parks it. Returns it if its first piece is a read that is too long for the loop.
    pub(crate) fn execute(
        &mut self,
        now: Now,
        mut task: Task,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<Option<Task>, NodeError> {
        let ran = match self.recall(&task, replica) {
            Err(NodeError::View(ViewError::NotInMemory)) => Ran::Waits(Reason::Disk),
            Ok(Some(record)) if record.is_later_than(task.batch().first) && !planted!(replica, AcceptStale) => {
                // An outdated copy. Only a read-only batch gets here: its gateway gave it up while it waited for confirmation.
                // Writing batches are given up only with their connection, and their late copies come from an earlier life.
                mark!(BatchOvertaken);
                Ran::Refused(Refused::Stale)
            }
            Ok(_) if self.is_in_prepared_part(&task) && !planted!(replica, IgnorePreparedGuests) => {
                mark!(GuestComesAgain);
                Ran::Refused(Refused::Lost)
            }
            Ok(record)
                if self.may_have_home(&task)
                    && let Some(ran) = self.send_home(&task, record.as_ref(), replica, executor, scheduler) =>
            {
                ran
            }
            record => {
                executor.begin_batch(task.batch(), replica);
                let record = record?;
                let ran = self.run_batch(now, &task, record.as_ref(), replica, executor, scheduler)?;
                // A record lacks the calls of scripts. The gateway must not take the others for all.
                let is_new = || record.is_none_or(|record| !record.has(task.batch().first));
                task.script_calls = executor.take_script_calls().filter(|_| is_new());
                ran
            }
        };
        match ran {
            Ran::Done(begun, done) => self.proposals.answer(now, Pending { begun, task, done }, replica, scheduler),
            Ran::Refused(why) => scheduler.refuse(task, why),
            Ran::Joins if executor.has_homes() => self.hand_over(now, task, scheduler),
            Ran::Joins => scheduler.refuse(task, Refused::Elsewhere),
            Ran::HasHome(hint) => scheduler.refuse_with(task, Refused::Contended, hint),
            Ran::Blocks(nothing) => self.block(now, task, nothing, replica, scheduler),
            Ran::Waits(Reason::LongRead) => return Ok(Some(task)),
            Ran::Waits(reason) => self.park(now, task, reason, replica, executor, scheduler),
        }
        Ok(None)
    }

    /// Parks a batch that will run in log order, and starts what it waits for.
    pub(crate) fn park(
        &mut self,
        now: Now,
        task: Task,
        reason: Reason,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) {
        let resume = self.gateways.resume(&task);
        match reason {
            Reason::Disk => {
                mark!(ColdWrite);
                prefetch::park(now, task, resume, replica, executor, scheduler);
            }
            Reason::LongWrite => self.long_writes.push(now.mono, resume, task, executor, scheduler),
            Reason::NextTurn | Reason::Lock | Reason::Eviction => _ = scheduler.park(now.mono, task, reason, resume),
            Reason::Quorum | Reason::LongRead | Reason::Key => unreachable!("{reason:?} has a way of its own"),
        }
    }

    #[inline]
    fn may_have_home(&self, task: &Task) -> bool {
        task.request.way == Way::ToHome || self.guests.is_inviting() || self.blocked.has_guests()
    }

    /// Decides whether a batch that has not run yet is better off at a home.
    fn send_home(
        &self,
        task: &Task,
        record: Option<&Record>,
        replica: &Replica<impl Engine>,
        executor: &Executor,
        scheduler: &Scheduler,
    ) -> Option<Ran> {
        if record.is_some_and(|record| record.has(task.batch().first)) {
            return None;
        } else if self.is_invited(&task.request, executor.has_homes()) {
            return Some(Ran::Joins);
        }
        let (key, home) = self.awaited_at_home(task.batch(), replica.id(), scheduler)?;
        let hint = Hint { contended: Some(key), home: Some(home.0), ..Hint::default() };
        Some(if home == replica.id() { Ran::Joins } else { Ran::HasHome(hint) })
    }

    #[inline]
    fn is_in_prepared_part(&self, task: &Task) -> bool {
        task.remembered().is_some_and(|origin| self.participant.has_guest(origin, task.batch().first))
    }

    /// The request record of the batch's connection.
    fn recall(&self, task: &Task, replica: &Replica<impl Engine>) -> Result<Option<Record>, NodeError> {
        let Some(origin) = task.remembered().filter(|_| !planted!(replica, ForgetRequests)) else { return Ok(None) };
        let read = |range| {
            let stored = self.proposals.view(task.io(), replica).get(&request_record::key(range, origin))?;
            stored.map(|stored| Record::decode(stored).ok_or(NodeError::RequestRecord { range })).transpose()
        };
        let Some(annex) = replica.state().shape().and_then(Shape::inherited) else { return read(replica.id()) };
        Ok([read(replica.id())?, read(annex)?].into_iter().flatten().max_by_key(Record::progress))
    }

    /// Runs the pieces of a batch, as many as one turn allows.
    fn run_batch(
        &mut self,
        now: Now,
        task: &Task,
        record: Option<&Record>,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<Ran, ViewError> {
        let Batch { first, items } = task.batch();
        let mut run = Progress { task, done: Vec::with_capacity(items.len()), begun: None, is_unrecorded: false };
        let mut bytes = 0;
        for (at, item) in items.iter().enumerate() {
            let item = if planted!(replica, ReorderConnection) { &items[items.len() - 1 - at] } else { item };
            match record.map_or(Remembered::No, |record| record.recall(first + at as u64)) {
                Remembered::Done(done) => {
                    mark!(BatchRemembered);
                    self.proposals.publish(now, task.request.copies(at, &done), replica);
                    run.done.push(done);
                }
                Remembered::Forgotten => {
                    mark!(BatchForgotten);
                    return Ok(Ran::Refused(Refused::Forgotten));
                }
                Remembered::No => match self.run_piece(now, &item.work, &mut run, replica, executor)? {
                    // It is returned alone, so that no request record has it.
                    Tried::Done(question @ Done::Question(_), _) if at == 0 => {
                        return Ok(Ran::Done(None, vec![question]));
                    }
                    Tried::Done(Done::Question(_), _) => break,
                    // Side effects of an empty result (a new consumer) may safely be repeated.
                    Tried::Done(done, _) if has_nothing(item, &done) => match done {
                        Done::Reply(nothing) if at == 0 => return Ok(Ran::Blocks(nothing)),
                        _ => break,
                    },
                    Tried::Done(done, _) if item.has_waited && at == 0 && goes_on_waiting(&item.work, &done) => {
                        return Ok(Ran::Blocks(Reply::NullArray));
                    }
                    Tried::Done(done, has_changed) => {
                        if !has_changed && has_flushed(&item.work, &done) {
                            scheduler.tell(Told::FlushedNothing);
                        }
                        self.proposals.sign_messages(task, at);
                        run.is_unrecorded |= has_changed;
                        run.done.push(done);
                        if self.blocked.has_ready_keys() {
                            // The record must be in the same entry as the effects, whatever is added to the entry next.
                            run.record(now, &mut self.proposals, replica);
                            self.wake_blocked(now, replica, executor, scheduler)?;
                        }
                    }
                    Tried::NotHere if at == 0 => return Ok(self.not_here(task.batch())),
                    tried if at == 0 => return Ok(Ran::Waits(reason_to_wait(&tried, &item.work))),
                    _ => break,
                },
            }
            bytes += run.done.last().map_or(0, Done::bytes);
            // The gateway routes the rest anew, perhaps to a range without the record.
            if executor.ends_batch(bytes) && !record.is_some_and(|record| record.has(first + at as u64 + 1)) {
                break;
            }
        }
        if planted!(replica, ReorderConnection) {
            run.done.reverse();
        }
        run.record(now, &mut self.proposals, replica);
        Ok(Ran::Done(run.begun, run.done))
    }

    /// The first piece of a batch needs keys of other ranges.
    fn not_here(&self, batch: &Batch) -> Ran {
        mark!(BatchNotHere);
        if self.is_home_of_script(batch) { Ran::Joins } else { Ran::Refused(Refused::Elsewhere) }
    }

    /// Runs the next piece of a batch. Seals the open entry first if the effects do not fit into it.
    fn run_piece(
        &mut self,
        now: Now,
        work: &Work,
        run: &mut Progress<'_>,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<Tried, ViewError> {
        let mut is_full = self.proposals.has_open() && work.bytes().max(self.proposals.open_bytes()) > SHARED_BYTES_MAX;
        loop {
            if is_full {
                run.record(now, &mut self.proposals, replica);
                // This entry may be committed without the rest of the batch.
                let sealed = self.proposals.seal(replica);
                run.begun = run.begun.or(sealed.filter(|_| !run.done.is_empty()));
            }
            match self.try_work(now, work, run.task, run.task.io(), replica, executor) {
                Ok(Tried::EntryFull) if !is_full => is_full = true,
                tried => return tried,
            }
        }
    }

    /// Runs a piece of work of `task` in log order, or returns why it cannot run now. The commands of a block run as one:
    /// at one stamp, in one entry, over one state.
    pub(crate) fn try_work(
        &mut self,
        now: Now,
        work: &Work,
        task: &Task,
        io: IoMode,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<Tried, ViewError> {
        self.proposals.set_writer(Some(Author::Client(task.origin())));
        let tried = executor.metered(now, work, replica, |executor, replica, meter| match work {
            Work::Watch { db, keys } => Ok(Tried::Done(
                self.with_versions(now, (io, meter), replica, |versions| versions.watch(*db, keys))?,
                false,
            )),
            Work::Block { watched, .. } if !self.are_unchanged(now, watched, (io, meter), replica)? => {
                Ok(Tried::Done(Done::Block(None), false))
            }
            Work::Block { commands, .. } if planted!(replica, SplitBlock) => {
                let mut replies = Vec::new();
                for command in commands {
                    match self.evaluate(now, &Work::One(command.clone()), (io, meter), replica, executor)? {
                        Tried::Done(Done::Reply(reply), _) => replies.push(reply),
                        other => return Ok(other),
                    }
                    self.proposals.seal(replica);
                }
                Ok(Tried::Done(Done::Block(Some(replies)), true))
            }
            Work::One(_) | Work::Block { .. } => self.evaluate(now, work, (io, meter), replica, executor),
        });
        self.proposals.set_writer(None);
        tried
    }

    /// Evaluates a command or block over the overlay, and adds its changes to the open entry.
    #[inline]
    fn evaluate(
        &mut self,
        now: Now,
        work: &Work,
        (io, meter): (IoMode, &Meter<'_>),
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<Tried, ViewError> {
        let mode = self.proposals.mode(now, replica);
        let mut outcome = {
            let view = self.proposals.view(io, replica).within(self.proposals.ownership());
            #[cfg(feature = "planted")]
            let applied = replica.state().view(io);
            let mut evaluator = executor.evaluator(replica.date_ms(now), meter);
            #[cfg(feature = "planted")]
            {
                evaluator.planted = replica.planted;
                evaluator.stale = Some(&applied);
            }
            match work {
                Work::One(command) => evaluator.one(command, &view, mode),
                block => evaluator.block(block.commands(), &view, mode),
            }?
        };
        executor.admit(&outcome.reply)?;
        if let Some(ownership) = self.proposals.ownership() {
            ownership.check_changes(&outcome.changes)?;
        }
        if self.locks.forbids(None, &outcome.changes) && !planted!(replica, IgnoreLocks) {
            return Ok(Tried::Locked);
        }
        let Some(has_changed) = self.append(now, &mut outcome, io, replica)? else { return Ok(Tried::EntryFull) };
        executor.recycle(outcome.changes);
        if planted!(replica, KeepHalfBlock) && matches!((work, &outcome.reply), (Work::Block { .. }, Reply::Null)) {
            return Ok(Tried::NotInMemory);
        }
        Ok(Tried::Done(done_of(work, outcome.reply), has_changed))
    }

    /// [`Proposals::append`], and tells the parts that follow changes.
    #[inline]
    pub(super) fn append(
        &mut self,
        now: Now,
        outcome: &mut Outcome,
        io: IoMode,
        replica: &mut Replica<impl Engine>,
    ) -> Result<Option<bool>, ViewError> {
        if !outcome.changes.is_empty() {
            let stamp = self.proposals.stamp(now, replica);
            self.note_changes(&outcome.changes, stamp, replica.state().applied().stamp);
        }
        let appended = self.proposals.append(outcome, io, replica)?;
        self.proposals.signal_feeds(&mut self.blocked);
        Ok(appended)
    }

    /// Records written keys that clients wait for, and created and deleted keys. `stamp` is the time of the changes.
    #[inline]
    pub(super) fn note_changes(&mut self, changes: &Changes, stamp: Stamp, applied: Stamp) {
        self.absent.begin(stamp, applied);
        for change in changes {
            if let Change::Key { key, record, was } = change
                && record.is_some() != was.as_ref().is_some_and(|was| !was.expired_at(stamp.ms()))
            {
                self.absent.note(key, record.as_deref());
            } else if let Change::Key { key, record: None, was: None } = change {
                self.absent.note_passing(key);
            }
            // A deleted key matters too: clients may wait for a consumer group of that stream.
            if !self.blocked.is_empty() {
                self.blocked.note(change);
            }
        }
    }

    /// Calls `read` with the versions of keys in log order.
    pub(super) fn with_versions<T>(
        &mut self,
        now: Now,
        (io, meter): (IoMode, &Meter<'_>),
        replica: &Replica<impl Engine>,
        read: impl FnOnce(Versions<'_>) -> T,
    ) -> T {
        let stamp = self.proposals.stamp(now, replica);
        let at = if planted!(replica, WatchMissesExpiry) { Stamp::ZERO } else { stamp };
        let view = &self.proposals.view(io, replica).within(self.proposals.ownership());
        let seen = view.ownership.map_or(Stamp::from_u64(u64::MAX), |_| self.proposals.before_next_version(replica));
        read(Versions { view, absent: Some(&self.absent), at, seen, meter })
    }

    /// Whether all watched keys still have their versions.
    pub(super) fn are_unchanged(
        &mut self,
        now: Now,
        watched: &[Watched],
        reading: (IoMode, &Meter<'_>),
        replica: &Replica<impl Engine>,
    ) -> Result<bool, ViewError> {
        for Watched { db, key, version } in watched {
            let current = self.with_versions(now, reading, replica, |versions| versions.since(*db, key, *version))?;
            if current != *version {
                mark!(WatchedKeyChanged);
                if is_absent(current) {
                    mark!(WatchedKeyExpired);
                    // The key may have expired. Log the time, so that it never reappears.
                    self.proposals.keep_time(now, replica);
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Blocks a batch whose first command found no data; or answers it with `nothing`, if its timeout has ended.
    pub(super) fn block(
        &mut self,
        now: Now,
        task: Task,
        nothing: Reply,
        replica: &mut Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) {
        if let Some((task, nothing)) = self.blocked.block(now.mono, task, nothing, scheduler) {
            self.proposals.answer_one(now, task, (Done::Reply(nothing), false), replica, scheduler);
        }
    }

    /// Ends a client's wait without data: with `error`, or as after its timeout.
    pub(crate) fn unblock(
        &mut self,
        now: Now,
        token: Token,
        error: Option<Reply>,
        replica: &mut Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) {
        if let Some((task, nothing)) = self.blocked.take(token, scheduler) {
            let done = Done::Reply(error.unwrap_or(nothing));
            self.proposals.answer_one(now, task, (done, false), replica, scheduler);
        }
    }

    /// Whether blocked clients can be served now. Not if consensus knows that this node no longer leads.
    pub(super) fn can_wake(&self, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        self.blocked.can_wake() && self.serves(replica) && !executor.pool().turn.is_spent_on_waking()
    }

    /// Serves blocked clients whose keys were written, in order. Does not seal the open entry: clients whose effects do
    /// not fit are served again after it is sealed.
    pub(crate) fn wake_blocked(
        &mut self,
        now: Now,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<(), ViewError> {
        while self.can_wake(replica, executor)
            && let Some(key) = self.blocked.pop_ready()
        {
            let mut behind = None;
            while let Some(place @ (_, token)) = self.blocked.next(&key, behind) {
                behind = Some(place);
                let served = match self.blocked.found(token) {
                    Some(found) => Served::Found(found),
                    None if executor.pool().turn.is_spent_on_waking() => Served::NotYet,
                    None if self.blocked.remote(token).is_some() => self.offer(now, token, replica, scheduler)?,
                    None => self.wake(now, token, replica, executor, scheduler)?,
                };
                match served {
                    Served::Done => {}
                    Served::Found(found) => {
                        self.blocked.note_found(token, found);
                        if found == Found::Nothing {
                            break;
                        }
                    }
                    Served::Locked => {
                        self.blocked.wait_for_locks(key);
                        break;
                    }
                    Served::NotYet => {
                        self.blocked.put_back(key);
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Evaluates a blocked client's command again.
    fn wake(
        &mut self,
        now: Now,
        token: Token,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
        scheduler: &mut Scheduler,
    ) -> Result<Served, ViewError> {
        let task = scheduler.waiting(Reason::Key)[&token].task.clone();
        let (item, io) = (&task.batch().items[0], self.blocked.prefetches().io());
        let before = executor.pool().turn.read_bytes();
        let tried = self.try_work(now, &item.work, &task, io, replica, executor)?;
        executor.pool().turn.spend_on_waking(before);
        if !matches!(tried, Tried::NotInMemory) {
            self.blocked.prefetches().succeeded();
        }
        Ok(match tried {
            // Earlier clients took everything. In a stream, later clients may still find what this one skips.
            Tried::Done(done, _) if has_nothing(item, &done) => {
                Served::Found(if shares(&item.work) { Found::NothingForItself } else { Found::Nothing })
            }
            // It waits for something else on the same key.
            Tried::Done(done, _)
                if goes_on_waiting(&item.work, &done)
                    && !self.has_wrong_destination(now, &task, replica, executor)? =>
            {
                Served::Found(Found::NothingForItself)
            }
            Tried::Done(done, has_changed) => {
                mark!(ClientServedInLine);
                self.proposals.sign_messages(&task, 0);
                if !planted!(replica, ServeAgain) {
                    self.blocked.take(token, scheduler);
                }
                self.proposals.answer_one(now, task, (done, has_changed), replica, scheduler);
                Served::Done
            }
            // Another thread looks at it. If it finds nothing either, the client waits again.
            Tried::TooMuch => {
                self.blocked.take(token, scheduler);
                self.park(now, task, Reason::LongWrite, replica, executor, scheduler);
                Served::Done
            }
            Tried::NotInMemory => {
                mark!(ColdLine);
                let read = prefetch::of_batch(now, &task, replica, executor);
                self.blocked.prefetches().start(replica, scheduler, read);
                Served::NotYet
            }
            Tried::NotHere => {
                self.blocked.take(token, scheduler);
                scheduler.refuse(task, Refused::Elsewhere);
                Served::Done
            }
            Tried::Locked => Served::Locked,
            Tried::EntryFull | Tried::NeedsTime => Served::NotYet,
        })
    }

    /// Whether a move failed because the destination has the wrong type: the client gets the error and stops waiting.
    fn has_wrong_destination(
        &mut self,
        now: Now,
        task: &Task,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<bool, ViewError> {
        let moves = |command: &&Command| matches!(command.spec.id, CommandId::BLMove | CommandId::BRPopLPush);
        let Some(Command { args, db, .. }) = task.batch().waiting_command().filter(moves) else { return Ok(false) };
        let args = vec![Bytes::from_static(b"LLEN"), args[1].clone()];
        let len =
            Work::One(Command { spec: CommandSpec::of(CommandId::LLen), args, db: *db, user: None, caller: None });
        // The command has just read this key, so it is in memory.
        let tried = self.try_work(now, &len, task, IoMode::Blocking, replica, executor)?;
        Ok(matches!(tried, Tried::Done(Done::Reply(Reply::Integer(_)), _)))
    }
}

/// A batch while it runs.
struct Progress<'a> {
    task: &'a Task,
    done: Vec<Done>,
    /// Its first entry, once that is sealed.
    begun: Option<Position>,
    /// It has changed something since its request record was last written.
    is_unrecorded: bool,
}

impl Progress<'_> {
    #[inline]
    fn record(&mut self, now: Now, proposals: &mut Proposals, replica: &mut Replica<impl Engine>) {
        if std::mem::take(&mut self.is_unrecorded) {
            proposals.remember(now, self.task, &self.done, replica);
        }
    }
}

fn reason_to_wait(tried: &Tried, work: &Work) -> Reason {
    match tried {
        Tried::TooMuch if work.writes() => Reason::LongWrite,
        Tried::TooMuch => Reason::LongRead,
        Tried::NotInMemory => Reason::Disk,
        Tried::Locked => {
            mark!(BatchWaitsForLock);
            Reason::Lock
        }
        Tried::Done(..) | Tried::NotHere | Tried::NeedsTime | Tried::EntryFull => {
            unreachable!("no wait helps with these")
        }
    }
}

/// Whether it has emptied a database, or found it empty.
fn has_flushed(work: &Work, done: &Done) -> bool {
    let flushes = |command: &Command| matches!(command.spec.id, CommandId::FlushAll | CommandId::FlushDb);
    let succeeded = matches!(done, Done::Reply(reply) if *reply == Reply::OK) || matches!(done, Done::Block(Some(_)));
    succeeded && work.commands().iter().any(flushes)
}
