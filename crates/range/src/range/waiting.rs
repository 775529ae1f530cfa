//! Blocked clients: see [`Line`](crate::line::Line).

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion, Reply};
use dstore_storage::Engine;
use dstore_wire::messages::{UNBLOCKED, Unblock};
use dstore_wire::{Command, Done, Item, Now, Origin, Refused, Work, planted};

use super::Range;
use crate::error::NodeError;
use crate::line::{Found, Place, Waiting};
use crate::load::turn_bytes;
use crate::parked::{Chore, Parked};
use crate::replica::Order;
use crate::task::{Task, Tried, has_nothing};
use crate::view::Patience;

/// What became of a blocked client whose key was written.
enum Served {
    /// It no longer waits.
    Done,
    /// It keeps waiting.
    Found(Found),
    /// Try again when no keys are locked.
    Locked,
    /// Try again when there is a new entry, or when its data is in memory.
    NotYet,
}

impl<E: Engine> Range<E> {
    /// Blocks a batch whose first command found no data, until there is some or its timeout ends.
    pub(super) fn line_up(&mut self, now: Now, task: Task, nothing: Reply) {
        let batch = task.batch();
        let end = batch.waiting_command().and_then(Command::waits).map(|wait| batch.items[0].arrived + wait.timeout);
        if end.is_none_or(|end| end <= now.mono) {
            return self.await_outcome(now, task, Done::Reply(nothing));
        }
        mark!(ClientLinesUp);
        self.line.take_of(task.origin());
        self.line.add(task, nothing);
    }

    /// Whether blocked clients can be served now. Not if consensus knows that this node no longer leads.
    pub(super) fn serves_line(&self) -> bool {
        let waits = self.has_served_enough() || self.parking.is_rehearsed(Chore::Line);
        self.line.is_called() && self.serving().is_some() && !waits
    }

    /// Whether this turn has done enough for blocked clients. They have a share of their own, so that busy turns do not
    /// change their order.
    pub(super) fn has_served_enough(&self) -> bool {
        self.load.line_bytes >= turn_bytes(&self.limits)
    }

    /// Serves blocked clients whose keys were written, in order. Does not seal the open entry: clients whose effects do
    /// not fit are served again after it is sealed.
    pub(super) fn serve_line(&mut self, now: Now) -> Result<(), NodeError> {
        while self.serves_line()
            && let Some(key) = self.line.pop_written()
        {
            if !self.serve_waiting(now, &key)? {
                self.line.put_back(key);
                break;
            }
        }
        Ok(())
    }

    /// Serves the clients that wait for a key. False if some of them must be looked at again.
    fn serve_waiting(&mut self, now: Now, key: &Bytes) -> Result<bool, NodeError> {
        let mut behind = None;
        while let Some((place, task)) = self.line.next(key, behind) {
            behind = Some(place);
            let found = match self.line.found(place) {
                Some(found) => found,
                None if self.has_served_enough() => return Ok(false),
                None => match self.serve_one(now, place, &task)? {
                    Served::Done => continue,
                    Served::Found(found) => {
                        self.line.note_found(place, found);
                        found
                    }
                    Served::Locked => {
                        self.long_writes.called.push(key.clone());
                        break;
                    }
                    Served::NotYet => return Ok(false),
                },
            };
            if found == Found::Nothing {
                break;
            }
        }
        Ok(true)
    }

    /// Evaluates a blocked client's command again.
    fn serve_one(&mut self, now: Now, place: Place, task: &Task) -> Result<Served, NodeError> {
        let item = &task.batch().items[0];
        let before = self.load.read_bytes;
        self.replica.touches.writer = Some(task.origin());
        let tried = self.try_item(now, (Order::Logged, self.parking.patience_of(Chore::Line)), item);
        self.replica.touches.writer = None;
        let tried = tried?;
        self.load.line_bytes += self.load.read_bytes - before;
        if !matches!(tried, Tried::NotInMemory) {
            self.parking.has_done(Chore::Line);
        }
        let (outcome, mut wrote) = match tried {
            // Earlier clients took everything. In a stream, later clients may still find what this one skips.
            Tried::Done(outcome, _) if has_nothing(item, &outcome) => {
                let found = if shares(&item.work) { Found::NothingForItself } else { Found::Nothing };
                return Ok(Served::Found(found));
            }
            // It waits for something else on the same key.
            Tried::Done(outcome, _) if goes_on_waiting(&item.work, &outcome) => {
                if !self.has_wrong_destination(now, &item.work)? {
                    return Ok(Served::Found(Found::NothingForItself));
                }
                (outcome, false)
            }
            Tried::Done(outcome, wrote) => (outcome, wrote),
            // Another thread looks at it. If it finds nothing either, the client waits again.
            Tried::TooMuch => {
                if let Some(Waiting { task, .. }) = self.line.take(place) {
                    self.write_at_length(task);
                }
                return Ok(Served::Done);
            }
            // The others wait as well, so that their order stays.
            Tried::NotInMemory => {
                mark!(ColdLine);
                let token = self.rehearse_batch(now, task);
                self.parking.keep(token, Parked::Chore(Chore::Line));
                return Ok(Served::NotYet);
            }
            Tried::Locked => return Ok(Served::Locked),
            Tried::EntryFull | Tried::NeedsTime => return Ok(Served::NotYet),
        };
        mark!(ClientServedInLine);
        if !planted!(self, ServeAgain) {
            self.line.take(place);
        }
        self.remember(now, task, std::slice::from_ref(&outcome), &mut wrote);
        self.await_outcome(now, task.clone(), outcome);
        Ok(Served::Done)
    }

    /// Whether a move failed because the destination has the wrong type: the client gets the error and stops waiting.
    fn has_wrong_destination(&mut self, now: Now, work: &Work) -> Result<bool, NodeError> {
        let Work::One(Command { spec, args, db, .. }) = work else { return Ok(false) };
        if !matches!(spec.id, CommandId::BLMove | CommandId::BRPopLPush) {
            return Ok(false);
        }
        let args = vec![Bytes::from_static(b"LLEN"), args[1].clone()];
        let len = Command { spec: CommandSpec::of(CommandId::LLen), args, db: *db, user: None };
        let item = Item { work: Work::One(len), version: ProtocolVersion::Resp2, arrived: now.mono };
        // The command has just read this key, so it is in memory.
        let tried = self.try_item(now, (Order::Logged, Patience::Waits), &item)?;
        Ok(matches!(tried, Tried::Done(Done::Reply(Reply::Integer(_)), _)))
    }

    /// Answers blocked clients whose timeout has ended.
    pub(super) fn end_waits(&mut self, now: Now) {
        let until = if planted!(self, EndWaitsEarly) { Time::FAR_FUTURE } else { now.mono };
        while self.serving().is_some()
            && let Some(Waiting { task, nothing, .. }) = self.line.take_ended(until)
        {
            self.await_outcome(now, task, Done::Reply(nothing));
        }
    }

    /// Leadership is lost: returns all blocked batches; they will wait on the next leader.
    pub(super) fn dissolve_line(&mut self) {
        for task in self.line.dissolve() {
            mark!(LineDissolved);
            self.hand_back(task, Refused::NotLeader);
        }
    }

    /// Removes a connection's blocked batch.
    pub(super) fn leave_line(&mut self, origin: Origin) {
        if let Some(Waiting { task, .. }) = self.line.take_of(origin) {
            mark!(ClientLeftLine);
            self.hand_back(task, Refused::Stale);
        }
    }

    /// Removes the blocked batches of a node that may have died: nobody would get the elements that they take. If it lives, it
    /// sends them again, with their times of arrival.
    pub(super) fn leave_line_of(&mut self, node: u64) {
        for origin in self.line.origins().filter(|origin| origin.node == node).collect::<Vec<_>>() {
            self.leave_line(origin);
        }
    }

    /// Ends a client's wait early: CLIENT UNBLOCK.
    pub fn unblock(&mut self, now: Now, node: u64, unblock: &Unblock) {
        if self.serving().is_none() {
            return;
        }
        let is_meant = |of: &Origin| (of.node, of.connection) == (node, unblock.connection);
        for origin in self.line.origins().filter(is_meant).collect::<Vec<_>>() {
            let Some(Waiting { task, nothing, .. }) = self.line.take_of(origin) else { continue };
            let reply = if unblock.with_error { Reply::error(UNBLOCKED) } else { nothing };
            self.await_outcome(now, task, Done::Reply(reply));
        }
    }
}

/// Whether several clients can receive the same data.
fn shares(work: &Work) -> bool {
    let shared = |id| matches!(id, CommandId::XRead | CommandId::XReadGroup | CommandId::KvWatch);
    matches!(work, Work::One(command) if shared(command.spec.id))
}

/// Whether a client keeps waiting although its key has the wrong type: the key may be replaced. A client that waits for
/// a consumer group gets an error instead.
fn goes_on_waiting(work: &Work, outcome: &Done) -> bool {
    let is_of_group = matches!(work, Work::One(command) if command.spec.id == CommandId::XReadGroup);
    !is_of_group && matches!(outcome, Done::Reply(Reply::Error(text)) if text.starts_with(b"WRONGTYPE"))
}
