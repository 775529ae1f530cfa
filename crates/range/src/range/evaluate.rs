//! Evaluation over the data of a range.

use bytes::Bytes;
use dstore_kv::{Change, Changes, Mode, Outcome, View, ViewError};
use dstore_resp::{CommandId, Reply};
use dstore_storage::Engine;
use dstore_storage::layout::{Stamp, key};
use dstore_wire::{Command, Done, Now, Watched, Work, planted};

use super::Range;
use crate::error::NodeError;
use crate::gone::{self, Gone};
use crate::line::Line;
use crate::replica::{Evaluated, Order};
use crate::task::{Tried, Way};
use crate::tools::Tools;
#[cfg(feature = "planted")]
use crate::view::OverlayView;

impl<E: Engine> Range<E> {
    /// Evaluates a piece of work over the data.
    pub(super) fn evaluate(
        &mut self,
        now: Now,
        Way { order, patience, meter }: Way<'_>,
        work: impl FnOnce(&mut Tools<'_>, &dyn View, Mode) -> Result<Outcome, ViewError>,
    ) -> Result<Evaluated, NodeError> {
        let (term, applied_until) = (self.serving(), self.replica.applied().stamp);
        let ignores_locks = planted!(self, IgnoreLocks);
        let Range { replica, engine, limits, cursors, line, gone, long_writes, load, .. } = self;
        let (locked, mut is_locked) = (&long_writes.locked, false);
        #[cfg(feature = "planted")]
        let applied = OverlayView { range: replica.range(), engine: &*engine, overlay: None, patience };
        let mut tools = Tools::new(replica.date_ms(now), limits, cursors, meter);
        tools.spare = std::mem::take(&mut replica.spare);
        #[cfg(feature = "planted")]
        {
            tools.planted = self.planted;
            tools.stale = planted!(self, StaleIncrement).then_some(&applied);
        }
        let at_hand = (&*engine, limits.entry_bytes_max);
        let evaluated = replica.evaluate(now, (order, patience), at_hand, |view, mode| {
            let outcome = work(&mut tools, view, mode)?;
            if !load.replies.admits(|| outcome.reply.bytes_len()) {
                // As long work, it waits for memory.
                return Err(ViewError::TooMuch);
            }
            is_locked = !locked.is_empty()
                && !ignores_locks
                && outcome.changes.iter().any(|change| locked.is_changed_by(change));
            if is_locked {
                return Ok(Outcome::unchanged(Reply::Null));
            }
            if let Mode::Write { stamp, .. } = mode
                && !outcome.changes.is_empty()
            {
                note_changes(&outcome.changes, (stamp, applied_until), line, gone.of(term));
            }
            Ok(outcome)
        })?;
        self.call_watchers();
        Ok(if is_locked { Evaluated::Locked } else { evaluated })
    }

    /// Answers a GET from the applied state without an evaluation, if it is [plain](dstore_kv::get_plain).
    #[inline]
    pub(super) fn get_plain(&self, now: Now, way: Way<'_>, command: &Command) -> Result<Option<Reply>, ViewError> {
        let (CommandId::Get, Order::Applied, [_, name]) = (command.spec.id, way.order, &command.args[..]) else {
            return Ok(None);
        };
        // A key is only certainly alive if it is so by the clock and by the log.
        let now_ms = self.replica.date_ms(now).max(self.replica.applied().stamp.ms());
        let view = self.replica.view(Order::Applied, way.patience, &self.engine);
        dstore_kv::get_plain(&view, way.meter, (command.db, name), now_ms)
    }

    /// Queues the clients that watch a prefix with new changes.
    pub(super) fn call_watchers(&mut self) {
        let line = &mut self.line;
        self.replica.called.drain(..).for_each(|name| line.call(&name));
    }

    /// Records the changes of work that ran on another thread.
    pub(super) fn note_changes(&mut self, changes: &Changes, stamp: Stamp) {
        let (term, applied) = (self.serving(), self.replica.applied().stamp);
        note_changes(changes, (stamp, applied), &mut self.line, self.gone.of(term));
    }

    /// The error reply for work that may grow the data while the disks are full.
    pub(super) fn has_no_room(&self, work: &Work) -> Option<Done> {
        let limits = &self.limits.commands;
        if limits.growth.is_none() && !limits.is_full {
            return None;
        }
        let oom = work.commands().iter().find_map(|command| limits.refusal(command.spec))?;
        let text = match work {
            Work::Block { .. } => format!("EXECABORT Transaction discarded because of: {oom}"),
            _ => oom,
        };
        Some(Done::Reply(Reply::error(text)))
    }

    /// Runs commands as one: at one stamp, in one entry, over one state. Fails if a watched key has changed.
    pub(super) fn try_block(
        &mut self,
        now: Now,
        way: Way<'_>,
        watched: &[Watched],
        commands: &[Command],
    ) -> Result<Tried, NodeError> {
        if !self.unchanged(now, way, watched)? {
            return Ok(Tried::Done(Done::Block(None), false));
        }
        let evaluated = if planted!(self, SplitBlock) {
            self.split_block(now, way, commands)?
        } else {
            self.evaluate(now, way, |tools, view, mode| tools.block(commands, view, mode))?
        };
        if planted!(self, KeepHalfBlock) && matches!(evaluated, Evaluated::Done(Reply::Null, _)) {
            return Ok(Tried::NotInMemory);
        }
        Ok(Tried::of(evaluated, |reply| match reply {
            Reply::Array(replies) => Done::Block(Some(replies)),
            refusal => Done::Reply(refusal),
        }))
    }

    /// Implements [`Planted::SplitBlock`](dstore_wire::Planted): a separate entry for each command.
    fn split_block(&mut self, now: Now, way: Way<'_>, commands: &[Command]) -> Result<Evaluated, NodeError> {
        let mut replies = Vec::new();
        for command in commands {
            match self.evaluate(now, way, |tools, view, mode| tools.one(command, view, mode))? {
                Evaluated::Done(reply, _) => replies.push(reply),
                other => return Ok(other),
            }
            self.seal();
        }
        Ok(Evaluated::Done(Reply::Array(replies), true))
    }

    /// The versions of keys, for WATCH.
    pub(super) fn versions(&mut self, now: Now, way: Way<'_>, db: u8, keys: &[Bytes]) -> Result<Vec<u64>, NodeError> {
        // Use the batch's own order: a later GET must not see an older state than this one.
        let order = if planted!(self, WatchAhead) { Order::Logged } else { way.order };
        keys.iter().map(|key| self.version(now, Way { order, ..way }, db, key)).collect()
    }

    /// The version of a key. For an absent key see [`Gone`](crate::gone::Gone).
    fn version(&mut self, now: Now, way: Way<'_>, db: u8, name: &[u8]) -> Result<u64, NodeError> {
        way.meter.count_record(0)?;
        let term = self.serving();
        let version = self.replica.version(now, way.order, (db, name), way.patience, &self.engine)?;
        let seen = match way.order {
            Order::Applied => self.replica.applied().stamp,
            Order::Logged => Stamp::from_u64(u64::MAX),
        };
        Ok(if version == 0 { self.gone.of(term).version(&key::encode(db, name), seen) } else { version })
    }

    /// Whether all watched keys still have their versions.
    pub(super) fn unchanged(&mut self, now: Now, way: Way<'_>, watched: &[Watched]) -> Result<bool, NodeError> {
        for Watched { db, key, version } in watched {
            let current = self.version(now, Way { order: Order::Logged, ..way }, *db, key)?;
            if current != *version {
                mark!(WatchedKeyChanged);
                if gone::is_gone(current) {
                    mark!(WatchedKeyExpired);
                    // The key may have expired. Log the time, so that it never reappears.
                    self.replica.keep_time(now);
                }
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Records written keys that clients wait for, and created and deleted keys. `stamp` is that of the entry with the changes.
fn note_changes(changes: &Changes, (stamp, applied): (Stamp, Stamp), line: &mut Line, gone: &mut Gone) {
    gone.begin(stamp, applied);
    for change in changes {
        if let Change::Key { key, record, was } = change
            && record.is_some() != was.as_ref().is_some_and(|was| !was.expired_at(stamp.ms()))
        {
            gone.note(key);
        }
        // A deleted key matters too: clients may wait for a consumer group of that stream.
        if !line.is_empty() {
            line.note(change);
        }
    }
}
