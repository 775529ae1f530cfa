//! [`Replica`]: the state machine of one range on this node. On the leader it evaluates commands and turns their
//! effects into log entries; on every node it applies committed entries.
//!
//! ```text
//!   evaluate ──> open entry ──seal──> logged ──committed──> applied (engine)
//!                    └────── overlay ──────┘
//! ```
//!
//! Commands of one turn of the loop, or of several, share the *open* entry. Sealing passes it to consensus. Once it is committed, its
//! operations and position go to the engine in one batch, and the replies that wait for it are sent. Until then its
//! effects are in the [`Overlay`], which later commands see and plain reads do not.
//!
//! A follower has no open entry and no overlay: [`Replica::take`] decodes its committed entries.
//!
//! Invariants: `applied <= committed <= last`. `logged` holds the entries from `applied + 1` on, in order without gaps;
//! on the leader up to `last`. On the leader the overlay holds exactly the effects of `logged` and of the open entry.
//! Stamps increase along the log.

mod apply;

use std::collections::VecDeque;

use bytes::Bytes;
use dstore_kv::{Changes, Feeds, Message, Mode, Outcome, Owner, Shared, Sweep, View, ViewError};
use dstore_resp::Reply;
use dstore_storage::layout::{Stamp, local};
use dstore_storage::snapshot::Checksum;
use dstore_storage::{Engine, LogIndex, Position, RangeId, Term, WriteOp};
use dstore_wire::{Now, planted};

use crate::applied::Applied;
use crate::date::Verdict;
use crate::entry::{self, Entry};
use crate::error::NodeError;
use crate::footprint::Footprint;
use crate::open::Open;
use crate::overlay::Overlay;
use crate::refusals::changes_too_large;
use crate::size::Size;
use crate::touches::Touches;
use crate::view::{OverlayView, Patience};

/// The data of a range, frozen at the entry of the check with this number.
pub(crate) type Frozen = (u64, Position, Checksum);

/// The state that a command is evaluated over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The applied state: for reads of a client without pending writes.
    Applied,
    /// The applied and logged state at the stamp of the open entry: for writes, and for reads that must follow them.
    Logged,
}

/// The replica of a range on this node. See the [module](self).
#[derive(Debug)]
pub(crate) struct Replica {
    owner: Owner,
    open: Option<Open>,
    logged: VecDeque<Logged>,
    overlay: Overlay,
    applied: Applied,
    /// Highest index known to be committed. Never moves back.
    committed: LogIndex,
    /// Highest index that is in `logged`, or was.
    last: LogIndex,
    /// Highest stamp up to `last`.
    last_stamp: Stamp,
    /// Bytes of operations in `logged` and `open`.
    inflight_bytes: usize,
    /// Effects of the current command. Empty between commands; kept to reuse its memory.
    effects: Vec<WriteOp>,
    /// The same for its changes.
    pub(crate) spare: Changes,
    /// Entries up to here were applied before this start and are replayed.
    pub(crate) replays_until: LogIndex,
    /// Data frozen at the entries of checks that were just applied.
    pub(crate) checks: Vec<Frozen>,
    /// What the other voters' clocks show.
    pub(crate) dates: Verdict,
    /// Messages to publish once their entries are applied. They are not logged: another leader does not know them.
    messages: VecDeque<(LogIndex, Vec<Message>)>,
    /// The watched prefixes, on the leader.
    feeds: Feeds,
    /// Prefixes with new changes; see [`Feeds::add`].
    pub(crate) called: Vec<Bytes>,
    /// Changed keys for clients that cache them.
    pub(crate) touches: Touches,
    /// Whether the cluster's settings may have changed since they were last read.
    pub(crate) has_new_settings: bool,
    /// Keys changed since the current long write began.
    pub(crate) written: Option<Footprint>,
    /// The size of the data, on a leader with a `maxmemory`.
    pub(crate) size: Option<Size>,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

#[derive(Debug)]
struct Logged {
    position: Position,
    ops: Vec<WriteOp>,
    last_stamp: Stamp,
    bytes: usize,
}

/// The result of an evaluation.
#[derive(Debug, PartialEq)]
pub(crate) enum Evaluated {
    /// The reply, and whether it changed anything.
    Done(Reply, bool),
    /// It depends on a time that the log has not reached. Nothing was done: retry with [`Order::Logged`].
    NeedsTime,
    /// The effects do not fit into the open entry. Nothing was done: retry after sealing it.
    EntryFull,
    /// It changes locked keys. Nothing was done: retry after they are unlocked.
    Locked,
}

/// The result of a sweep.
#[derive(Debug)]
pub(crate) enum Swept {
    /// Its effects were moved to the open entry.
    Proposed(Sweep),
    /// Its effects exceed the size of an entry. Nothing was done.
    TooLarge { resume_ms: u64 },
}

impl Replica {
    /// Creates a replica whose engine is at `applied`.
    pub(crate) fn new(range: RangeId, applied: Applied) -> Replica {
        Replica {
            owner: Owner::of_everything(range),
            open: None,
            logged: VecDeque::new(),
            overlay: Overlay::default(),
            applied,
            committed: applied.position.index,
            last: applied.position.index,
            last_stamp: applied.stamp,
            inflight_bytes: 0,
            effects: Vec::new(),
            spare: Changes::new(),
            replays_until: LogIndex::default(),
            checks: Vec::new(),
            dates: Verdict::default(),
            messages: VecDeque::new(),
            feeds: Feeds::default(),
            called: Vec::new(),
            touches: Touches::default(),
            has_new_settings: true,
            written: None,
            size: None,
            #[cfg(feature = "planted")]
            planted: None,
        }
    }

    /// Resets the replica: a snapshot has replaced the data, which is now at `applied`.
    pub(crate) fn begin_again(&mut self, applied: Applied) {
        *self = Replica {
            dates: std::mem::take(&mut self.dates),
            touches: self.touches.begin_again(),
            #[cfg(feature = "planted")]
            planted: self.planted,
            ..Replica::new(self.range(), applied)
        };
    }

    pub(crate) fn range(&self) -> RangeId {
        self.owner.range
    }

    /// The range and its key spans.
    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    pub(crate) fn applied(&self) -> Applied {
        self.applied
    }

    pub(crate) fn last(&self) -> LogIndex {
        self.last
    }

    pub(crate) fn inflight_bytes(&self) -> usize {
        self.inflight_bytes
    }

    /// Whether committed entries wait because the engine was busy.
    pub(crate) fn is_behind(&self) -> bool {
        self.applied.position.index < self.committed
    }

    /// Evaluates work over the state given by the order. Its effects are added to the open entry; the reply may be sent
    /// once that is applied. If the effects exceed the size of an entry, the reply is an error and nothing changes.
    ///
    /// With a `patience` that does not wait, the error [`dstore_kv::ViewError::NotInMemory`] leaves everything unchanged.
    pub(crate) fn evaluate<E: Engine>(
        &mut self,
        now: Now,
        (order, patience): (Order, Patience),
        (engine, entry_bytes_max): (&E, usize),
        evaluate: impl FnOnce(&dyn View, Mode) -> Result<Outcome, ViewError>,
    ) -> Result<Evaluated, NodeError> {
        let mode = match order {
            Order::Applied if planted!(self, ExpiredByClockAlone) => {
                Mode::Read { applied: self.applied.stamp.max(Stamp::from_ms(now.wall_ms())) }
            }
            Order::Applied => Mode::Read { applied: self.applied.stamp },
            Order::Logged => {
                let open = self.open(now);
                Mode::Write { stamp: open.stamp, ordinal: open.next_version - open.stamp.as_u64() }
            }
        };
        let mut effects = std::mem::take(&mut self.effects);
        let view = self.view(order, patience, engine);
        let mut outcome = evaluate(&view, mode)?;
        let Mode::Write { stamp, .. } = mode else {
            (self.effects, self.spare) = (effects, outcome.changes);
            let needs_time = outcome.needs_time;
            return Ok(if needs_time { Evaluated::NeedsTime } else { Evaluated::Done(outcome.reply, false) });
        };
        dstore_kv::settle(outcome.changes.drain(..), &self.owner, stamp, &view, &mut effects)?;
        self.spare = std::mem::take(&mut outcome.changes);
        #[cfg(feature = "planted")]
        if let Some(bug) = self.planted {
            crate::planted::spoil(bug, self.range(), stamp, &mut effects);
        }
        let evaluated = self.take_in(now, outcome, &mut effects, (engine, entry_bytes_max))?;
        effects.clear();
        self.effects = effects;
        Ok(evaluated)
    }

    /// Adds the effects of finished work to the open entry if it has room, and uses up this many versions.
    fn take_in<E: Engine>(
        &mut self,
        now: Now,
        Outcome { reply, versions_used, needs_time, messages, .. }: Outcome,
        effects: &mut Vec<WriteOp>,
        (engine, entry_bytes_max): (&E, usize),
    ) -> Result<Evaluated, NodeError> {
        let fed = self.feed(effects, versions_used);
        let bytes: usize = effects.iter().map(entry::encoded_len).sum();
        if bytes > entry_bytes_max {
            return Ok(Evaluated::Done(changes_too_large(), false));
        }
        if self.open_bytes() + bytes > entry_bytes_max {
            return Ok(Evaluated::EntryFull);
        }
        let changed = !effects.is_empty() || !messages.is_empty();
        let has_new_feeds = effects.iter().any(Feeds::is_changed_by);
        self.add(effects.drain(..), versions_used + fed, needs_time);
        self.publish(now, messages);
        if has_new_feeds {
            self.read_feeds(engine)?;
        }
        Ok(Evaluated::Done(reply, changed))
    }

    /// Logs the effects of work that another thread evaluated as of `done_at`. What it read must be unchanged, and there must be no open entry.
    pub(crate) fn log<E: Engine>(
        &mut self,
        now: Now,
        mut outcome: Outcome,
        done_at: Stamp,
        at_hand: (&E, usize),
    ) -> Result<Evaluated, NodeError> {
        assert!(!self.has_open(), "work that was done elsewhere has an entry of its own");
        // Versions in this entry must be above those used by this work. `last_stamp` stays: without changes there is no entry.
        let used = self.last_stamp.as_u64().max(done_at.as_u64() + outcome.versions_used);
        let stamp = self.open.insert(Open::at(Stamp::next(used, self.date_ms(now)))).stamp;
        let mut effects = Vec::new();
        let view = self.view(Order::Logged, Patience::Waits, at_hand.0);
        dstore_kv::settle(std::mem::take(&mut outcome.changes), &self.owner, stamp, &view, &mut effects)?;
        outcome.versions_used = 0; // They are below `stamp` already.
        self.take_in(now, outcome, &mut effects, at_hand)
    }

    /// The expected time of the next entry.
    pub(crate) fn next_ms(&self, now: Now) -> u64 {
        Stamp::next(self.last_stamp.as_u64(), self.date_ms(now)).ms()
    }

    /// The version of a key in the given order.
    pub(crate) fn version<E: Engine>(
        &mut self,
        now: Now,
        order: Order,
        (db, key): (u8, &[u8]),
        patience: Patience,
        engine: &E,
    ) -> Result<u64, NodeError> {
        let stamp = match order {
            Order::Applied => self.applied.stamp,
            Order::Logged => self.open(now).stamp,
        };
        let stamp = if planted!(self, WatchMissesExpiry) { Stamp::ZERO } else { stamp };
        Ok(dstore_kv::version_of(&self.view(order, patience, engine), db, key, stamp)?)
    }

    /// Logs the open entry's time even without effects: after a client has seen a key as expired, it must never
    /// reappear.
    pub(crate) fn keep_time(&mut self, now: Now) {
        self.open(now).carries_time = true;
    }

    /// Proposes the removal of expired keys. Reads up to `index_records_max` records of the expiry index, from
    /// `from_ms` on.
    pub(crate) fn sweep<E: Engine>(
        &mut self,
        now: Now,
        (from_ms, index_records_max): (u64, usize),
        patience: Patience,
        (engine, entry_bytes_max): (&E, usize),
    ) -> Result<Swept, NodeError> {
        let stamp = self.open(now).stamp;
        let stamp = if planted!(self, SweepEarly) { Stamp::from_ms(stamp.ms() + 1000) } else { stamp };
        let view = self.view(Order::Logged, patience, engine);
        let mut sweep = dstore_kv::sweep(&view, &self.owner, stamp, from_ms, index_records_max)?;
        if sweep.keys_removed > 0 {
            mark!(SweepRemoves);
        }
        let fed = self.feed(&mut sweep.effects, 0);
        if sweep.effects.iter().map(entry::encoded_len).sum::<usize>() > entry_bytes_max {
            return Ok(Swept::TooLarge { resume_ms: sweep.resume_ms });
        }
        self.add(sweep.effects.drain(..), fed, false);
        Ok(Swept::Proposed(sweep))
    }

    /// Adds records for the change feeds to the effects. Returns the number of versions that this uses, after `versions_used`.
    fn feed(&mut self, effects: &mut Vec<WriteOp>, versions_used: u64) -> u64 {
        let Some(open) = self.open.as_ref().filter(|_| !self.feeds.is_empty()) else { return 0 };
        let (versions, called) = self.feeds.add(effects, open.next_version + versions_used);
        self.called.extend(called);
        versions
    }

    /// Reads which prefixes are watched.
    pub(crate) fn read_feeds<E: Engine>(&mut self, engine: &E) -> Result<(), NodeError> {
        self.feeds = Feeds::read(&self.view(Order::Logged, Patience::Waits, engine))?;
        Ok(())
    }

    /// The number of keys in a database, including expired keys that are not removed yet.
    pub(crate) fn key_count<E: Engine>(&self, db: u8, engine: &E) -> Result<u64, NodeError> {
        let stored = engine.get(&local::count_key(self.range(), db))?;
        Ok(stored.and_then(|stored| local::decode_count(&stored)).unwrap_or(0))
    }

    /// The cluster-wide settings, if they may have changed since the last call.
    pub(crate) fn take_settings<E: Engine>(
        &mut self,
        before: &Shared,
        engine: &E,
    ) -> Result<Option<Shared>, NodeError> {
        if !std::mem::take(&mut self.has_new_settings) {
            return Ok(None);
        }
        Ok(Some(Shared::read(before, &self.view(Order::Applied, Patience::Waits, engine))?))
    }

    /// Reads a record, including logged and open effects that are not applied yet.
    pub(crate) fn get<E: Engine>(&self, key: &[u8], engine: &E) -> Result<Option<Bytes>, NodeError> {
        self.look_up(key, Patience::Waits, engine)
    }

    /// The same with a choice whether to wait for the disk.
    pub(crate) fn look_up<E: Engine>(
        &self,
        key: &[u8],
        patience: Patience,
        engine: &E,
    ) -> Result<Option<Bytes>, NodeError> {
        Ok(self.view(Order::Logged, patience, engine).get(key)?)
    }

    /// The data in the given order.
    pub(crate) fn view<'a, E>(&'a self, order: Order, patience: Patience, engine: &'a E) -> OverlayView<'a, E> {
        let overlay = (order == Order::Logged).then_some(&self.overlay);
        OverlayView { range: self.range(), engine, overlay, patience }
    }

    /// Whether the open entry must be logged.
    pub(crate) fn has_open(&self) -> bool {
        self.open.as_ref().is_some_and(Open::matters)
    }

    /// Whether there are logged or open effects that are not applied yet.
    pub(crate) fn has_pending(&self) -> bool {
        self.last > self.applied.position.index || self.has_open()
    }

    /// Ends the open entry and assigns it the next log position in `term`. `None` if it need not be logged.
    pub(crate) fn seal(&mut self, term: Term) -> Option<(Position, Bytes)> {
        let open = self.open.take()?;
        if !open.matters() {
            return None;
        }
        self.overlay.end_entry();
        let last_stamp = open.last_stamp();
        let entry = Entry { stamp: open.first_stamp, last_stamp, ops: open.ops };
        let (payload, ops) = (entry.encode(), entry.ops);
        (self.last, self.last_stamp) = (self.last.next(), last_stamp);
        let position = Position { index: self.last, term };
        self.logged.push_back(Logged { position, ops, last_stamp, bytes: open.bytes });
        if !open.messages.is_empty() {
            self.messages.push_back((position.index, open.messages));
        }
        Some((position, payload))
    }

    /// Keeps the open entry for the commands of later turns.
    pub(crate) fn keep_open(&mut self) {
        self.open.iter_mut().for_each(|open| open.is_kept = true);
    }

    /// Bytes of operations in the open entry.
    pub(crate) fn open_bytes(&self) -> usize {
        self.open.as_ref().map_or(0, |open| open.bytes)
    }

    /// Takes a committed entry with effects of commands. The leader that logged it has it already.
    pub(crate) fn take(&mut self, position: Position, payload: &Bytes) -> Result<(), NodeError> {
        if self.knows(position) {
            return Ok(());
        }
        let entry = Entry::decode(payload).map_err(|error| NodeError::Entry { position, error })?;
        if entry.stamp <= self.last_stamp {
            return Err(NodeError::StampOrder { position });
        }
        self.push(Logged { position, ops: entry.ops, last_stamp: entry.last_stamp, bytes: payload.len() });
        Ok(())
    }

    /// Takes a committed entry that consensus created, with the operations that it implies here.
    pub(crate) fn take_own(&mut self, position: Position, ops: Vec<WriteOp>) {
        if !self.knows(position) {
            self.push(Logged { position, ops, last_stamp: self.last_stamp, bytes: 0 });
        }
    }

    /// Records an entry that consensus has just appended on this leader.
    pub(crate) fn log_own(&mut self, position: Position, ops: Vec<WriteOp>) {
        assert_eq!(position.index, self.last.next(), "entries are logged in order");
        if self.open.is_some() && !planted!(self, KeepPlaceOfOpenEntry) {
            // Consensus took the open entry's index, so the open entry moves up by one.
            mark!(OwnEntryBeforeOpen);
            self.overlay.move_entry(position.index, position.index.next());
        }
        // Commands neither read nor write these records, so the overlay does not need them.
        self.last = position.index;
        self.logged.push_back(Logged { position, ops, last_stamp: self.last_stamp, bytes: 0 });
    }

    fn push(&mut self, logged: Logged) {
        assert!(self.open.is_none(), "entry {} of another came while one is open here", logged.position);
        assert_eq!(logged.position.index, self.last.next(), "committed entries come in order");
        (self.last, self.last_stamp) = (logged.position.index, logged.last_stamp);
        self.committed = self.last;
        self.inflight_bytes += logged.bytes;
        self.logged.push_back(logged);
    }

    /// Marks an entry as committed, if this replica logged it itself.
    fn knows(&mut self, position: Position) -> bool {
        if position.index > self.last {
            return false;
        }
        let at = position.index.0 - self.applied.position.index.0 - 1;
        let logged = usize::try_from(at).ok().and_then(|at| self.logged.get(at));
        assert_eq!(logged.map(|logged| logged.position), Some(position), "a committed entry is the one logged here");
        self.committed = position.index;
        true
    }

    /// Leadership is lost: drops everything uncommitted. If another leader commits it, it comes back through the log.
    pub(crate) fn step_down(&mut self) {
        (self.open, self.size) = (None, None);
        self.touches.forget_writers();
        let committed = self.committed;
        if self.last > committed {
            mark!(StepDownDropsEntries);
        }
        self.logged.retain(|logged| logged.position.index <= committed);
        if !planted!(self, KeepOverlay) {
            self.overlay = Overlay::default();
        }
        self.last = committed;
        self.last_stamp = self.logged.back().map_or(self.applied.stamp, |logged| logged.last_stamp);
        self.inflight_bytes = self.logged.iter().map(|logged| logged.bytes).sum();
    }

    /// Adds an operation that does not come from a command to the open entry.
    pub(crate) fn put(&mut self, now: Now, op: WriteOp) {
        self.open(now);
        self.add([op].into_iter(), 0, false);
    }

    /// The current date: this node's clock, or the other voters' if it strays from them.
    pub(crate) fn date_ms(&self, now: Now) -> u64 {
        if planted!(self, TrustOwnClock) { now.wall_ms() } else { self.dates.date_ms(now, self.last_stamp) }
    }

    fn open(&mut self, now: Now) -> &mut Open {
        if self.open.as_ref().is_none_or(|open| open.is_kept) {
            let date_ms = self.date_ms(now);
            match &mut self.open {
                Some(open) => open.resume(date_ms),
                None => self.open = Some(Open::at(Stamp::next(self.last_stamp.as_u64(), date_ms))),
            }
        }
        self.open.as_mut().expect("it was opened")
    }

    /// Publishes messages when the open entry is applied.
    pub(crate) fn publish(&mut self, now: Now, messages: Vec<Message>) {
        if !messages.is_empty() {
            self.open(now).messages.extend(messages);
        }
    }

    /// The messages whose entries are applied.
    pub(crate) fn take_messages(&mut self) -> Vec<Message> {
        let applied = self.applied.position.index;
        let mut ready = Vec::new();
        while let Some((_, messages)) = self.messages.pop_front_if(|(index, _)| *index <= applied) {
            ready.extend(messages);
        }
        ready
    }

    /// Leadership is lost: it is unknown whether their entries will be applied.
    pub(crate) fn drop_messages(&mut self) {
        self.messages.clear();
    }

    fn add(&mut self, effects: impl Iterator<Item = WriteOp>, versions_used: u64, carries_time: bool) {
        let open = self.open.as_mut().expect("a command in the log's order opened an entry");
        let (index, written) = (self.last.next(), &mut self.written);
        open.next_version += versions_used;
        open.carries_time |= carries_time;
        for op in effects {
            if let Some(written) = written {
                written.add_op(&op);
            }
            self.touches.note(&op, index);
            let bytes = entry::encoded_len(&op);
            let is_missed = planted!(self, MissDeletedRange) && matches!(op, WriteOp::DeleteRange { .. });
            let place = if is_missed { None } else { self.overlay.add(&op, index, open.ops.len()) };
            match place {
                Some(position) => {
                    let before = entry::encoded_len(&open.ops[position]);
                    (open.bytes, self.inflight_bytes) = (open.bytes - before, self.inflight_bytes - before);
                    open.ops[position] = op;
                }
                None => open.ops.push(op),
            }
            open.bytes += bytes;
            self.inflight_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_raft::Time;
    use dstore_storage::MemoryEngine;

    use super::*;

    /// Otherwise the leader's stamp would be ahead of the log, and it would refuse the entries of the next leader.
    #[test]
    fn work_without_changes_leaves_the_stamp_as_the_log_has_it() {
        let mut replica = Replica::new(RangeId(1), Applied::default());
        let now = Now { wall_us: 1_000_000, mono: Time::from_millis(1) };
        let outcome = Outcome::unchanged(Reply::OK);
        let done = replica.log(now, outcome, Stamp::from_ms(5000), (&MemoryEngine::new(), 1 << 20));
        assert_eq!(done.unwrap(), Evaluated::Done(Reply::OK, false));
        assert!(replica.open(now).stamp > Stamp::from_ms(5000) && !replica.has_open());
        replica.log_own(Position::new(1, 1), Vec::new());
        assert_eq!(replica.logged[0].last_stamp, Stamp::ZERO);
    }
}
