//! The [`Evaluation`] that every command works with: lookups that respect expiry, and writes that
//! assign versions and record what they replace.

use std::cell::Cell;

use bytes::Bytes;
use dstore_call::Message;
use dstore_resp::{CommandSpec, Reply};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::{Chunked, chunk, key};

use crate::eval::change::{Change, Changes};
use crate::eval::context::{Context, Mode, Outcome};
use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::events::KeyspaceEvent;
use crate::eval::fusion::FusedArgs;
use crate::eval::keymiss::MissedKeys;
use crate::eval::meter::Meter;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::value::{Chunks, Record, WHOLE_BYTES_MAX, chunk_bits, chunk_index};
use crate::eval::view::View;

/// A request with its entry in the command table.
#[derive(Clone, Copy)]
pub(crate) struct Command<'a> {
    pub(crate) spec: &'static CommandSpec,
    /// The full request; its length matches the table's arity.
    pub(crate) args: &'a [Bytes],
}

/// The implementation of one command.
pub(crate) type Handler = fn(&mut Evaluation<'_>, Command<'_>) -> Result<Reply, Stop>;

/// A key that a command may change, with its stored record.
pub(crate) struct Slot {
    data_key: key::KeyBuf,
    /// The stored record, expired or not: a write must know what it replaces.
    stored: Option<Record>,
    live: bool,
}

impl Slot {
    /// The slot of a record that a walk has found, and that is not expired.
    pub(crate) fn of_live(data_key: &[u8], record: Record) -> Slot {
        Slot { data_key: data_key.into(), stored: Some(record), live: true }
    }

    /// The record, unless it is expired.
    pub(crate) fn live(&self) -> Option<&Record> {
        self.stored.as_ref().filter(|_| self.live)
    }

    /// The current string as a reply.
    pub(crate) fn string(&self, view: &dyn View) -> Result<Reply, Stop> {
        check_kind(Kind::String, self.live())?;
        Ok(self.live().map_or(Ok(Reply::Null), |record| record.value(view).map(Reply::Bulk))?)
    }

    /// The key of its head record.
    pub(crate) fn data_key(&self) -> &[u8] {
        &self.data_key
    }

    /// The current version.
    pub(crate) fn version(&self) -> u64 {
        self.live().map_or(0, |record| record.head.version)
    }

    /// The current deadline.
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        self.live().and_then(|record| record.head.expires_at_ms)
    }
}

/// The evaluation of one command, and of those that are fused with it.
pub(crate) struct Evaluation<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) context: Context<'a>,
    pub(crate) changes: Changes,
    /// The commands that are [fused](crate::eval::fusion) with this one.
    pub(crate) fused: FusedArgs<'a>,
    versions_used: u64,
    messages: Vec<Message>,
    /// See [`Evaluation::tell`].
    told: Vec<KeyspaceEvent>,
    /// None unless `keymiss` is published.
    pub(crate) missed: Option<Box<MissedKeys>>,
    /// In [`Mode::Write`]: whether a key was found expired by the entry's stamp.
    met_expired: Cell<bool>,
}

impl<'a> Evaluation<'a> {
    #[inline]
    pub(crate) fn new(view: &'a dyn View, context: Context<'a>) -> Evaluation<'a> {
        let changes = context.meter.take_spare_changes();
        assert!(changes.is_empty(), "changes of an earlier command");
        Evaluation {
            view,
            missed: context.state.shared.events.has_misses().then(Box::default),
            context,
            changes,
            fused: &[],
            versions_used: 0,
            messages: Vec::new(),
            told: Vec::new(),
            met_expired: Cell::new(false),
        }
    }
}

impl Evaluation<'_> {
    /// The time for relative expiries and TTLs. A read uses the clock, or the log's time if that is later, so that a
    /// TTL never seems longer than it was set.
    pub(crate) fn time_ms(&self) -> u64 {
        match self.context.mode {
            Mode::Write { stamp, .. } => stamp.ms(),
            Mode::Read { applied } => applied.ms().max(self.context.now_ms),
        }
    }

    /// The time for stream ids, idle times and scripts. As in Redis, it follows a date that was set far back.
    pub(crate) fn date_ms(&self) -> u64 {
        self.context.limits.date_for(self.time_ms(), self.context.now_ms)
    }

    /// Whether the key with this head is not expired.
    pub(crate) fn is_live(&self, head: &Head) -> Result<bool, Stop> {
        Ok(!self.has_passed(head.expires_at_ms)?)
    }

    /// Whether the deadline of a key or field has passed.
    pub(crate) fn has_passed(&self, deadline_ms: Option<u64>) -> Result<bool, Stop> {
        let Some(deadline_ms) = deadline_ms else { return Ok(false) };
        match self.context.mode {
            Mode::Write { stamp, .. } => {
                let expired = deadline_ms <= stamp.ms();
                self.met_expired.set(self.met_expired.get() || expired);
                Ok(expired)
            }
            Mode::Read { applied } if deadline_ms <= applied.ms() => Ok(true),
            Mode::Read { .. } if deadline_ms <= self.context.now_ms => Err(Stop::NeedsTime),
            Mode::Read { .. } => Ok(false),
        }
    }

    /// Counts work as expensive as reading this many bytes.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), ViewError> {
        self.context.meter.spend(bytes as u64)
    }

    /// The record at `user_key`, unless it is expired.
    pub(crate) fn read(&self, user_key: &[u8]) -> Result<Option<Record>, Stop> {
        let data_key = key::encode_buf(self.context.db, user_key);
        match Record::get(self.view, &data_key)? {
            Some(record) if self.is_live(&record.head)? => Ok(Some(record)),
            _ => {
                self.note_missed(&data_key);
                Ok(None)
            }
        }
    }

    /// Whether a key exists. Its absence is no `keymiss`.
    pub(crate) fn is_present(&self, user_key: &[u8]) -> Result<bool, Stop> {
        let record = Record::get(self.view, &key::encode_buf(self.context.db, user_key))?;
        record.map_or(Ok(false), |record| self.is_live(&record.head))
    }

    #[inline]
    fn note_missed(&self, data_key: &[u8]) {
        if let Some(missed) = &self.missed {
            missed.note(data_key);
        }
    }

    /// Like [`Evaluation::read`], for a command on one type. Fails for a key of another type.
    pub(crate) fn read_as(&self, kind: Kind, user_key: &[u8]) -> Result<Option<Record>, Stop> {
        let record = self.read(user_key)?;
        check_kind(kind, record.as_ref())?;
        Ok(record)
    }

    /// Like [`Evaluation::open`], for a command on one type. Fails for a key of another type.
    pub(crate) fn open_as(&self, kind: Kind, user_key: &[u8]) -> Result<Slot, Stop> {
        let slot = self.open(user_key)?;
        check_kind(kind, slot.live())?;
        Ok(slot)
    }

    /// Looks up `user_key` for a possible change.
    pub(crate) fn open(&self, user_key: &[u8]) -> Result<Slot, Stop> {
        self.open_in(self.context.db, user_key)
    }

    /// Like [`Evaluation::open`], in any database.
    pub(crate) fn open_in(&self, db: u8, user_key: &[u8]) -> Result<Slot, Stop> {
        self.look_up(db, user_key, true)
    }

    /// Like [`Evaluation::open`], for a key that the command does not name. Its absence is no `keymiss`.
    pub(crate) fn open_unnamed(&self, user_key: &[u8]) -> Result<Slot, Stop> {
        self.look_up(self.context.db, user_key, false)
    }

    #[inline]
    fn look_up(&self, db: u8, user_key: &[u8], is_named: bool) -> Result<Slot, Stop> {
        // A slot is large, so it is filled in place.
        let mut slot = Slot { data_key: key::encode_buf(db, user_key), stored: None, live: false };
        slot.stored = Record::get(self.view, &slot.data_key)?;
        if let Some(record) = &slot.stored {
            slot.live = self.is_live(&record.head)?;
        }
        if !slot.live && is_named {
            self.note_missed(&slot.data_key);
        }
        Ok(slot)
    }

    /// Stores a string in a slot, replacing everything. Returns the new version. The chunks of a long string share its memory.
    #[inline]
    pub(crate) fn put(&mut self, slot: &Slot, value: &Bytes, expires_at_ms: Option<u64>) -> Result<u64, Stop> {
        if value.len() > self.context.limits.value_bytes_max {
            return Err(Stop::value_too_long(self.context.limits, value.len() as u64, errors::STRING_TOO_LONG));
        }
        if value.len() > WHOLE_BYTES_MAX {
            return self.put_long(slot, value, expires_at_ms);
        }
        self.put_unbounded(slot, value, expires_at_ms)
    }

    /// Like [`Evaluation::put`], for a command that has checked the length itself.
    pub(crate) fn put_unbounded(&mut self, slot: &Slot, value: &[u8], expires_at_ms: Option<u64>) -> Result<u64, Stop> {
        if value.len() > WHOLE_BYTES_MAX {
            return self.put_long(slot, &Bytes::copy_from_slice(value), expires_at_ms);
        }
        self.check_key(slot)?;
        let version = self.next_version();
        self.put_head(slot, Head::string(version, expires_at_ms), [value, b""]);
        Ok(version)
    }

    /// Stores a string in new chunks.
    pub(crate) fn put_long(&mut self, slot: &Slot, value: &Bytes, expires_at_ms: Option<u64>) -> Result<u64, Stop> {
        let chunked = Chunked { len: value.len() as u64, bits: chunk_bits(&slot.data_key) };
        let chunks = value.chunks(1 << chunked.bits).map(|chunk| value.slice_ref(chunk)).enumerate();
        self.put_new_chunks(slot, chunked, chunks, expires_at_ms)
    }

    /// Stores a string as chunks. `chunks` are the changed ones, or all of them if the slot had no chunks before. They lose their
    /// patches.
    pub(crate) fn put_chunks(
        &mut self,
        slot: &Slot,
        chunked: Chunked,
        chunks: impl Iterator<Item = (usize, Bytes)>,
        expires_at_ms: Option<u64>,
    ) -> Result<u64, Stop> {
        let Some(Chunks { generation, is_patched, .. }) = slot.live().and_then(|record| record.chunks()) else {
            return self.put_new_chunks(slot, chunked, chunks, expires_at_ms);
        };
        let version = self.next_version();
        for (index, chunk) in chunks {
            self.put_each_chunk(slot, generation, std::iter::once((index, chunk)));
            if is_patched {
                self.put_patch(slot, generation, index, None);
            }
        }
        let (generation, chunked) = (Some(generation), Some(chunked));
        self.put_head(slot, Head { generation, chunked, ..Head::string(version, expires_at_ms) }, [b"", b""]);
        Ok(version)
    }

    /// Writes or removes the patch of a chunk. The string's head must be written too, and say that it has patches.
    pub(crate) fn put_patch(&mut self, slot: &Slot, generation: u64, index: usize, record: Option<Bytes>) {
        self.changes
            .push(Change::Sub { key: chunk::patch_key(&slot.data_key, generation, chunk_index(index)), record });
    }

    /// Stores a string as these chunks, in a new generation.
    pub(crate) fn put_new_chunks(
        &mut self,
        slot: &Slot,
        chunked: Chunked,
        chunks: impl Iterator<Item = (usize, Bytes)>,
        expires_at_ms: Option<u64>,
    ) -> Result<u64, Stop> {
        self.check_key(slot)?;
        let version = self.next_version();
        self.put_each_chunk(slot, version, chunks);
        let (generation, chunked) = (Some(version), Some(chunked));
        self.put_head(slot, Head { generation, chunked, ..Head::string(version, expires_at_ms) }, [b"", b""]);
        Ok(version)
    }

    /// Stores a copy of a value's chunks, in a new generation.
    pub(crate) fn copy_chunks(
        &mut self,
        slot: &Slot,
        kind: Kind,
        source: Chunks<'_>,
        chunked: Chunked,
        expires_at_ms: Option<u64>,
    ) -> Result<(), Stop> {
        self.check_key(slot)?;
        let version = self.next_version();
        let overflow = self.context.meter.overflow().filter(|overflow| !overflow.may_keep(chunked.len as usize));
        source.visit(self.view, 0..chunked.count() as usize, &mut |index, stored| {
            let key = chunk::chunk_key(&slot.data_key, version, chunk_index(index));
            let record = Bytes::copy_from_slice(stored);
            match overflow {
                Some(overflow) => overflow.spill(&mut std::iter::once((key, record))),
                None => self.changes.push(Change::Sub { key, record: Some(record) }),
            }
        })?;
        // The copies include the patches.
        let (generation, chunked) = (Some(version), Some(Chunked { bits: source.bits, ..chunked }));
        self.put_head(slot, Head { generation, chunked, ..Head::of(kind, version, expires_at_ms) }, [b"", b""]);
        Ok(())
    }

    fn put_each_chunk(&mut self, slot: &Slot, generation: u64, chunks: impl Iterator<Item = (usize, Bytes)>) {
        self.changes.extend(chunks.map(|(index, chunk)| Change::Sub {
            key: chunk::chunk_key(&slot.data_key, generation, chunk_index(index)),
            record: Some(chunk),
        }));
    }

    /// Changes or removes the expiry of a slot. Its chunks are not rewritten.
    pub(crate) fn set_expiry(&mut self, slot: Slot, expires_at_ms: Option<u64>) -> Result<(), Stop> {
        let record = slot.live().expect("only what is there has an expiry");
        if record.head.kind == Kind::String
            && record.head.chunked.is_some()
            && self.context.meter.needs_whole(record.len())
        {
            return self.put_unbounded(&slot, &record.value(self.view)?, expires_at_ms).map(drop);
        }
        let value = if record.head.chunked.is_some() { Bytes::new() } else { record.value(self.view)? };
        let version = self.next_version();
        let head = Head { version, expires_at_ms, ..record.head };
        self.put_head(&slot, head, [&value, b""]);
        Ok(())
    }

    /// The limit applies to the encoded key, which escapes may make twice as long.
    pub(crate) fn check_key(&self, slot: &Slot) -> Result<(), Stop> {
        if slot.data_key.len() > self.context.limits.key_bytes_max {
            return Err(Stop::from(OwnError::KeySize));
        }
        Ok(())
    }

    /// Stores a value, given in two parts, behind its head record.
    pub(crate) fn put_whole(&mut self, slot: Slot, head: Head, value: [&[u8]; 2]) -> Result<(), Stop> {
        self.check_key(&slot)?;
        self.put_head(&slot, head, value);
        Ok(())
    }

    /// Replaces the head record of a slot.
    fn put_head(&mut self, slot: &Slot, head: Head, value: [&[u8]; 2]) {
        let copy = |encoded: &[u8]| self.context.meter.copy_to_arena(&slot.data_key, &[encoded, value[0], value[1]]);
        let (key, record) =
            head.lend_encoded(value[0], copy).unwrap_or_else(|| head.encode_with_key(&slot.data_key, value));
        let was = slot.stored.as_ref().map(|record| record.head);
        self.context.meter.replaced.note_head(&slot.data_key, slot.stored.as_ref().map(Record::stored_len));
        self.changes.push(Change::Key { key, record: Some(record), was });
    }

    /// Removes the key in a slot if there is one, expired or not.
    pub(crate) fn remove(&mut self, slot: &Slot) {
        if let Some(stored) = &slot.stored {
            let key = Bytes::copy_from_slice(&slot.data_key);
            self.context.meter.replaced.note_head(&key, Some(stored.stored_len()));
            self.changes.push(Change::Key { key, record: None, was: Some(stored.head) });
        }
    }

    /// Reports a keyspace event, for a command on one key whose changes do not show what has happened. Such a command reports all its
    /// events but the creation and removal of the key. Repeating the last event only adds fields to it.
    #[inline]
    pub(crate) fn tell<'f>(
        &mut self,
        slot: &Slot,
        kind: u8,
        name: &'static str,
        fields: impl IntoIterator<Item = &'f Bytes>,
    ) {
        if !self.context.state.shared.events.is_any() {
            return;
        }
        let last = self.told.pop_if(|last| last.name == name);
        let mut event = last.unwrap_or_else(|| KeyspaceEvent::new(kind, name, Bytes::copy_from_slice(&slot.data_key)));
        event.fields.extend(fields.into_iter().cloned());
        self.told.push(event);
    }

    /// Reports a keyspace event of a module's type. The command must change a key that it creates before any other.
    #[inline]
    pub(crate) fn tell_of_module(&mut self, user_key: &[u8], name: &'static str) {
        if self.context.state.shared.events.is_any() {
            self.told.push(KeyspaceEvent::new(b'd', name, key::encode(self.context.db, user_key)));
        }
    }

    /// The events that the command has reported.
    pub(crate) fn take_told(&mut self) -> Vec<KeyspaceEvent> {
        std::mem::take(&mut self.told)
    }

    /// Whether the command found a key expired by the time of its log entry.
    pub(crate) fn met_expired(&self) -> bool {
        self.met_expired.get()
    }

    /// What the command did, with its reply.
    #[inline]
    pub(crate) fn into_outcome(self, reply: Reply) -> Outcome {
        let Evaluation { changes, versions_used, messages, met_expired, .. } = self;
        Outcome { reply, changes, versions_used, needs_time: met_expired.get(), messages, own_error: None }
    }

    /// Adopts the outcome of an evaluation over the same view as this command's own, and returns its reply.
    pub(crate) fn take_over(&mut self, outcome: Outcome) -> Reply {
        let Outcome { reply, changes, versions_used, needs_time, messages, own_error: _ } = outcome;
        self.messages.extend(messages);
        if self.changes.is_empty() {
            self.changes = changes
        } else {
            self.changes.extend(changes)
        }
        self.versions_used += versions_used;
        self.met_expired.set(self.met_expired.get() || needs_time);
        reply
    }

    /// The version for the next written key.
    pub(crate) fn next_version(&mut self) -> u64 {
        let Mode::Write { stamp, ordinal } = self.context.mode else {
            panic!("a read gives out no versions");
        };
        let version = stamp.as_u64() + ordinal + self.versions_used;
        self.versions_used += 1;
        version
    }
}

fn check_kind(kind: Kind, record: Option<&Record>) -> Result<(), Stop> {
    match record {
        Some(record) if record.head.kind != kind => Err(Stop::error(errors::WRONG_TYPE)),
        _ => Ok(()),
    }
}

/// The remaining space in a reply. It tells the meter how much memory the reply takes.
pub(crate) struct ReplyRoom<'a> {
    meter: &'a Meter<'a>,
    bytes_max: usize,
    bytes_left: usize,
}

/// The cost of an element besides its bytes.
const ELEMENT_OVERHEAD_BYTES: usize = 64;

impl<'a> ReplyRoom<'a> {
    pub(crate) fn new(evaluation: &Evaluation<'a>) -> ReplyRoom<'a> {
        let bytes_max = evaluation.context.limits.reply_bytes_max;
        ReplyRoom { meter: evaluation.context.meter, bytes_max, bytes_left: bytes_max }
    }

    /// Fails the command if there is no space for so many elements, however short they are.
    pub(crate) fn has_for(&self, elements: u64) -> Result<(), Stop> {
        match elements.saturating_mul(ELEMENT_OVERHEAD_BYTES as u64) > self.bytes_left as u64 {
            true => Err(Stop::from(OwnError::ReplySize)),
            false => Ok(self.meter.hold(elements as usize * ELEMENT_OVERHEAD_BYTES)?),
        }
    }

    /// Reserves space for an element of `len` bytes, or fails the command.
    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Result<(), Stop> {
        self.take_on_disk(len)?;
        Ok(self.meter.hold(self.bytes_max - self.bytes_left)?)
    }

    /// The same for bytes that are no element of their own, such as those of a payload.
    pub(crate) fn take_bytes(&mut self, len: usize) -> Result<(), Stop> {
        self.bytes_left = self.bytes_left.checked_sub(len).ok_or_else(|| Stop::from(OwnError::ReplySize))?;
        Ok(self.meter.hold(self.taken())?)
    }

    #[inline]
    pub(crate) fn taken(&self) -> usize {
        self.bytes_max - self.bytes_left
    }

    pub(crate) fn left(&self) -> usize {
        self.bytes_left
    }

    /// Gives all space back.
    pub(crate) fn clear(&mut self) {
        self.bytes_left = self.bytes_max;
    }

    /// Reserves space for an element that does not stay in memory.
    #[inline]
    pub(crate) fn take_on_disk(&mut self, len: usize) -> Result<(), Stop> {
        self.bytes_left = self
            .bytes_left
            .checked_sub(len.saturating_add(ELEMENT_OVERHEAD_BYTES))
            .ok_or_else(|| Stop::from(OwnError::ReplySize))?;
        Ok(())
    }
}
