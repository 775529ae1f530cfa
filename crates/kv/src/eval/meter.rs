//! [`Meter`]: limits an evaluation by the amount of data it reads, not by the number of commands.
//!
//! Every record read through the view counts with its size. So does work that takes longer than reading: the table of
//! LCS, pattern matching. No clock is involved, so the same command over the same data always costs the same. The unit
//! is one byte, which takes about a nanosecond.
//!
//! Its owner may also limit the memory of replies, changes and messages: [`Meter::with_memory`].
//!
//! It also carries the protocol of the reply, the caller of a script, and what scripts have called, which its owner takes when the evaluation has succeeded.
//! Its owner may lend it an [`Arena`] for the written records, and a list for the changes.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use dstore_call::{Caller, ScriptCalls};
use dstore_resp::ProtocolVersion;
use dstore_search::RowSpool;

use crate::eval::arena::Arena;
use crate::eval::change::Changes;
use crate::eval::error::ViewError;
use crate::eval::overflow::Overflow;
use crate::eval::page_writes::PageWrites;
use crate::eval::size::Replaced;
use crate::eval::value::WHOLE_BYTES_MAX;

/// The cost of a record besides its bytes: a lookup takes about as long as reading this much.
pub const RECORD_BYTES: u64 = 512;

/// The owner of a meter is asked whenever a reply has grown by this much.
const MEMORY_STEP_BYTES: usize = 64 << 10;

/// The memory that an evaluation may use. A function from bytes to a verdict is one without an overflow.
pub trait Memory {
    /// Whether the evaluation may go on, now that it holds so many bytes.
    fn may_hold(&self, bytes: usize) -> bool;

    /// Where large new values go. Without it they stay in memory.
    fn overflow(&self) -> Option<&dyn Overflow> {
        None
    }

    /// Creates a temporary file for the rows of a large cursor. Without it they stay in the reply.
    fn new_spool(&self) -> Option<Box<dyn RowSpool>> {
        None
    }
}

impl<F: Fn(usize) -> bool> Memory for F {
    fn may_hold(&self, bytes: usize) -> bool {
        self(bytes)
    }
}

/// Whether work may go on with changes of some size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// It may.
    Enough,
    /// The changes must fit into one log entry, and do not.
    ExceedsEntry,
    /// They can be deferred, but not be kept in memory until then.
    ExceedsMemory,
}

/// A limit on reads. One meter may serve several evaluations in sequence.
///
/// When it runs out, evaluation fails with [`ViewError::TooMuch`] and changes nothing, unless the `goes_on` callback
/// allows it to continue.
pub struct Meter<'a> {
    spent: Cell<u64>,
    /// The part of it that was spent on the command's own changes. `goes_on` is not told of it: it reads no more data.
    spent_on_own: Cell<u64>,
    /// Above this, `goes_on` is called.
    asks_at: Cell<u64>,
    portion: u64,
    goes_on: &'a dyn Fn(u64) -> bool,
    /// Memory of the finished replies, the changes and the messages of a transaction.
    kept_bytes: Cell<usize>,
    /// Above this much memory, `memory` is asked.
    asks_to_hold_at: Cell<usize>,
    memory: &'a dyn Memory,
    /// What scripts have called.
    script_calls: RefCell<Option<Box<ScriptCalls>>>,
    /// The caller of the next script.
    caller: Cell<Option<Arc<Caller>>>,
    /// None if the owner reads the replies itself.
    protocol: Cell<Option<ProtocolVersion>>,
    is_unwatched: Cell<bool>,
    has_exceeded_memory: Cell<bool>,
    shown_version: Cell<u64>,
    pub(crate) replaced: Replaced,
    /// Memory of the events `keymiss` of all its commands.
    pub(crate) miss_bytes: Cell<usize>,
    pub(crate) page_writes: PageWrites,
    arena: RefCell<Option<Arena>>,
    spare_changes: Cell<Changes>,
}

impl<'a> Meter<'a> {
    /// A meter with a fixed limit in bytes.
    #[inline]
    pub fn new(bytes_max: u64) -> Meter<'a> {
        Meter::in_portions(bytes_max, &|_| false)
    }

    /// A meter that calls `goes_on` with the total after every `portion` bytes, to decide whether to continue.
    #[inline]
    pub fn in_portions(portion: u64, goes_on: &'a dyn Fn(u64) -> bool) -> Meter<'a> {
        let (spent, spent_on_own) = (Cell::new(0), Cell::new(0));
        Meter {
            spent,
            spent_on_own,
            asks_at: Cell::new(portion),
            portion,
            goes_on,
            kept_bytes: Cell::new(0),
            asks_to_hold_at: Cell::new(MEMORY_STEP_BYTES),
            memory: &|_: usize| true,
            script_calls: RefCell::default(),
            caller: Cell::new(None),
            protocol: Cell::default(),
            is_unwatched: Cell::new(false),
            has_exceeded_memory: Cell::new(false),
            shown_version: Cell::new(0),
            replaced: Replaced::default(),
            miss_bytes: Cell::new(0),
            page_writes: PageWrites::default(),
            arena: RefCell::new(None),
            spare_changes: Cell::default(),
        }
    }

    /// The same meter, which asks `memory` whether to continue while the result grows.
    pub fn with_memory(self, memory: &'a dyn Memory) -> Meter<'a> {
        Meter { memory, ..self }
    }

    /// Lends the meter an arena for written records, or takes it back. Only plain commands may have one: in a MULTI or script, a few
    /// surviving records could keep many blocks alive, which nothing counts.
    #[inline]
    pub fn swap_arena(&self, arena: &mut Option<Arena>) {
        std::mem::swap(&mut *self.arena.borrow_mut(), arena);
    }

    /// Copies a key and the parts of its record into the arena. None if there is none, or if they are too long for it.
    #[inline]
    pub(crate) fn copy_to_arena(&self, key: &[u8], parts: &[&[u8]]) -> Option<(Bytes, Bytes)> {
        self.arena.borrow_mut().as_mut()?.copy(key, parts)
    }

    /// Sets an empty list for the changes of the next command. That of an earlier outcome saves an allocation.
    #[inline]
    pub fn lend_changes(&self, changes: Changes) {
        self.spare_changes.set(changes);
    }

    #[inline]
    pub(crate) fn take_spare_changes(&self) -> Changes {
        self.spare_changes.take()
    }

    /// See [`Memory::overflow`].
    pub fn overflow(&self) -> Option<&'a dyn Overflow> {
        self.memory.overflow()
    }

    /// Counts the rewritten records of a small generation as a page. If the work has reached `bytes_max`, returns the overflow that must
    /// take them. Work on the loop has none, so it ends and starts again on another thread.
    pub(crate) fn overflow_for_rewrite(
        &self,
        generation: u64,
        bytes: usize,
        bytes_max: usize,
    ) -> Result<Option<&'a dyn Overflow>, ViewError> {
        if self.page_writes.try_rewrite((generation, 0), bytes, bytes_max) {
            return Ok(None);
        }
        if self.overflow().is_none() {
            self.expect(self.portion)?;
        }
        Ok(self.overflow())
    }

    /// Whether the work may have changes of `bytes`, of which one log entry takes `entry_bytes_max`.
    ///
    /// # Errors
    /// [`ViewError::TooMuch`] if they exceed an entry, and the work runs on the loop.
    #[inline]
    pub fn room_for_changes(&self, bytes: usize, entry_bytes_max: usize) -> Result<Room, ViewError> {
        if bytes <= entry_bytes_max {
            return Ok(Room::Enough);
        }
        let Some(overflow) = self.overflow() else { return self.expect(self.portion).map(|()| Room::ExceedsEntry) };
        Ok(match overflow.deferred_bytes_max() {
            None => Room::ExceedsEntry,
            Some(bytes_max) if bytes > bytes_max => Room::ExceedsMemory,
            Some(_) => Room::Enough,
        })
    }

    /// The changes of the current command grow to `bytes`.
    ///
    /// # Errors
    /// [`ViewError::TooMuch`] if they must wait for memory, or if they [exceed it](Meter::has_exceeded_memory).
    pub(crate) fn hold_changes(&self, bytes: usize) -> Result<(), ViewError> {
        let Some(bytes_max) = self.overflow().and_then(Overflow::deferred_bytes_max) else { return Ok(()) };
        self.has_exceeded_memory.set(bytes > bytes_max);
        if bytes > bytes_max { Err(ViewError::TooMuch) } else { self.hold(bytes) }
    }

    /// Whether the work has ended because the changes of a command could not be kept in memory until they are deferred.
    pub fn has_exceeded_memory(&self) -> bool {
        self.has_exceeded_memory.get()
    }

    /// See [`Memory::new_spool`].
    pub(crate) fn new_spool(&self) -> Option<Box<dyn RowSpool>> {
        self.memory.new_spool()
    }

    /// Counts a finished reply that stays in memory while further commands are evaluated.
    ///
    /// # Errors
    /// [`ViewError::TooMuch`].
    pub fn keep(&self, bytes: usize) -> Result<(), ViewError> {
        self.kept_bytes.set(self.kept_bytes.get() + bytes);
        self.hold(0)
    }

    /// Takes back what [`Meter::keep`] has counted.
    pub(crate) fn release(&self, bytes: usize) {
        self.kept_bytes.update(|kept| kept - bytes);
    }

    /// The reply of the current command grows to `bytes`.
    #[inline]
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), ViewError> {
        let total = self.kept_bytes.get() + bytes;
        if total > self.asks_to_hold_at.get() {
            if !self.memory.may_hold(total) {
                return Err(ViewError::TooMuch);
            }
            self.asks_to_hold_at.set(total + MEMORY_STEP_BYTES);
        }
        Ok(())
    }

    /// The highest version of a key that a command has returned, to a client or to a script.
    pub fn shown_version(&self) -> u64 {
        self.shown_version.get()
    }

    pub(crate) fn note_shown(&self, version: u64) {
        self.shown_version.update(|shown| shown.max(version));
    }

    /// The total so far.
    #[inline]
    pub fn spent(&self) -> u64 {
        self.spent.get()
    }

    /// Counts a record that was read without the metered view.
    ///
    /// # Errors
    /// [`ViewError::TooMuch`].
    #[inline]
    pub fn count_record(&self, bytes: usize) -> Result<(), ViewError> {
        self.spend(RECORD_BYTES + bytes as u64)
    }

    /// Counts a record that the command has changed itself, and reads again.
    pub(crate) fn count_own_record(&self, bytes: usize) -> Result<(), ViewError> {
        let cost = RECORD_BYTES + bytes as u64;
        self.spent_on_own.set(self.spent_on_own.get().saturating_add(cost));
        self.spend(cost)
    }

    /// Counts measured time. It uses up a fixed limit, such as that of the loop, but `goes_on` is not told of it.
    pub(crate) fn count_delay(&self, ns: u64) -> Result<(), ViewError> {
        self.spent_on_own.set(self.spent_on_own.get().saturating_add(ns));
        self.spend(ns)
    }

    /// Counts bytes that were read or produced.
    #[inline]
    pub(crate) fn spend(&self, bytes: u64) -> Result<(), ViewError> {
        let spent = self.spent.get().saturating_add(bytes);
        self.spent.set(spent);
        if spent <= self.asks_at.get() { Ok(()) } else { self.ask(spent) }
    }

    /// Fails if reading `bytes` more would exceed the limit. They are counted when they are read.
    pub(crate) fn expect(&self, bytes: u64) -> Result<(), ViewError> {
        let expected = self.spent.get().saturating_add(bytes);
        if expected <= self.asks_at.get() || (self.goes_on)(expected - self.spent_on_own.get()) {
            Ok(())
        } else {
            Err(ViewError::TooMuch)
        }
    }

    /// Fails if the meter has a fixed limit, as on the loop. The work then runs again as long work.
    pub(crate) fn expect_long_work(&self) -> Result<(), ViewError> {
        let goes_on = self.portion == u64::MAX || (self.goes_on)(self.spent.get() - self.spent_on_own.get());
        if goes_on { Ok(()) } else { Err(ViewError::TooMuch) }
    }

    /// Sets the protocol that the next commands reply in. Long replies may then be encoded already.
    #[inline]
    pub fn set_protocol(&self, protocol: ProtocolVersion) {
        self.protocol.set(Some(protocol));
    }

    /// The protocol of the reply. Some commands of JSON and search give other values in RESP3, and not only another encoding.
    pub fn protocol(&self) -> ProtocolVersion {
        self.protocol.get().unwrap_or_default()
    }

    /// Whether replies go to a client as they are. A script or a tool reads them, so it needs their elements.
    #[inline]
    pub(crate) fn may_encode_replies(&self) -> bool {
        self.protocol.get().is_some() && !self.has_script()
    }

    /// Says whether the changes of the next commands certainly go to no feed of KV.WATCH. Only a range's leader knows that.
    #[inline]
    pub fn set_unwatched(&self, is_unwatched: bool) {
        self.is_unwatched.set(is_unwatched);
    }

    /// Whether a string of this length must be stored in its head, where a feed of KV.WATCH finds its value.
    pub(crate) fn needs_whole(&self, len: usize) -> bool {
        len <= WHOLE_BYTES_MAX && !self.is_unwatched.get()
    }

    /// Names the caller of the next script.
    pub fn set_caller(&self, caller: Option<Arc<Caller>>) {
        self.caller.set(caller);
    }

    /// A script begins to run. Returns its caller.
    pub(crate) fn begin_script(&self) -> Option<Arc<Caller>> {
        self.note_script(|_| ());
        self.set_protocol(ProtocolVersion::Resp2);
        self.caller.take()
    }

    /// Whether a script has begun to run.
    pub(crate) fn has_script(&self) -> bool {
        self.script_calls.borrow().is_some()
    }

    /// Whether a script has ended with a [question](ScriptCalls::question).
    pub fn has_question(&self) -> bool {
        self.script_calls.borrow().as_ref().is_some_and(|calls| calls.question.is_some())
    }

    /// Notes what a script calls.
    pub(crate) fn note_script(&self, note: impl FnOnce(&mut ScriptCalls)) {
        note(self.script_calls.borrow_mut().get_or_insert_default());
    }

    /// What scripts have called since the last time, if one ran.
    #[inline]
    pub fn take_script_calls(&self) -> Option<Box<ScriptCalls>> {
        self.script_calls.take()
    }

    #[cold]
    fn ask(&self, spent: u64) -> Result<(), ViewError> {
        if !(self.goes_on)(spent - self.spent_on_own.get()) {
            return Err(ViewError::TooMuch);
        }
        self.asks_at.set(spent.saturating_add(self.portion));
        Ok(())
    }
}
