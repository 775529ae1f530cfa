//! [`Block`]: runs several commands that see each other's changes and take effect together. MULTI uses one.
//!
//! ```text
//!  evaluate ──> changes ──┐ merged, one for each key
//!     ^                   v
//!     └── view ──────── Block ── into_outcome ──> the outcome of one command
//!                         │
//!                    the view below
//! ```
//!
//! A block is itself a [`View`]: the view below with its changes on top. Dropping a block discards its changes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_call::Message;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::key;

use crate::eval::change::{Change, Changes, Databases};
use crate::eval::context::{Context, Mode, Outcome};
use crate::eval::covered::Covered;
use crate::eval::error::ViewError;
use crate::eval::layer::{Bounds, Layer, scan_through};
use crate::eval::meter::Meter;
use crate::eval::need::Need;
use crate::eval::overflow::{CHANGE_OVERHEAD_BYTES, Overflow};
use crate::eval::own_error::OwnError;
use crate::eval::remote::RemoteRanges;
use crate::eval::view::{View, Visitor};

/// The memory for the messages of a block's commands, which wait until it has ended.
const EVENT_BYTES_MAX: usize = 256 << 20;

/// A view with the changes of several commands on top, which take effect together or not at all.
pub struct Block<'a> {
    below: &'a dyn View,
    /// One merged change per written record, by key. Its old value is that of the view below.
    records: BTreeMap<Bytes, Change>,
    /// The same for removed records, which scans need not pass. No key is in both.
    removed: BTreeMap<Bytes, Change>,
    /// Where the view below is not read.
    covered: Covered,
    /// Its records show through the view below, although their generations are new and so `covered`.
    overflow: Option<&'a dyn Overflow>,
    /// Takes the place of `covered` within these generations.
    covered_spilled: Covered,
    databases: Databases,
    /// Total size of keys and records in `records` and `removed`.
    bytes: usize,
    versions_used: u64,
    needs_time: bool,
    messages: Vec<Message>,
    /// The memory of those that commands have caused.
    event_bytes: usize,
    /// The most memory that the meter was told of.
    counted_bytes: usize,
    /// See [`Block::own_error`].
    pub(crate) own_error: Option<OwnError>,
}

impl<'a> Block<'a> {
    /// Starts without changes.
    pub fn new(below: &'a dyn View) -> Block<'a> {
        let (records, removed, covered, databases) = Default::default();
        Block {
            below,
            records,
            removed,
            covered,
            databases,
            bytes: 0,
            versions_used: 0,
            needs_time: false,
            messages: Vec::new(),
            event_bytes: 0,
            counted_bytes: 0,
            own_error: None,
            overflow: None,
            covered_spilled: Covered::default(),
        }
    }

    /// Starts without changes, for commands that may spill to the overflow of this meter.
    pub fn with_meter(below: &'a dyn View, meter: &Meter<'a>) -> Block<'a> {
        Block { overflow: meter.overflow(), ..Block::new(below) }
    }

    /// Begins the next command of the block, and returns its context.
    pub(crate) fn within<'c>(&self, mut context: Context<'c>) -> Context<'c> {
        if let Mode::Write { stamp, ordinal } = &mut context.mode {
            *ordinal += self.versions_used;
            if let Some(overflow) = self.overflow {
                overflow.discard_from(stamp.as_u64() + *ordinal);
            }
        }
        context
    }

    /// By how much the memory of its changes and messages exceeds that at all earlier calls.
    pub fn take_growth(&mut self) -> usize {
        let count = self.records.len() + self.removed.len() + self.messages.len();
        let growth = (self.bytes + self.event_bytes + count * CHANGE_OVERHEAD_BYTES).saturating_sub(self.counted_bytes);
        self.counted_bytes += growth;
        growth
    }

    fn covered_in(&self, span: &Range<&[u8]>) -> &Covered {
        if self.overflow.is_some_and(|overflow| overflow.covers(span)) { &self.covered_spilled } else { &self.covered }
    }

    /// Adds what a command of the block did. Returns its reply.
    pub fn take(&mut self, outcome: Outcome) -> Reply {
        let Outcome { reply, changes, versions_used, needs_time, messages, own_error: _ } = outcome;
        for message in messages {
            self.event_bytes += size_of::<Message>() + message.channel.len() + message.payload.len();
            self.messages.push(message);
        }
        self.versions_used += versions_used;
        self.needs_time |= needs_time;
        changes.into_iter().for_each(|change| self.merge(change));
        reply
    }

    /// Adds a message that is published with the changes.
    pub(crate) fn publish(&mut self, message: Message) {
        self.bytes += message.channel.len() + message.payload.len();
        self.messages.push(message);
    }

    /// See [`Outcome::needs_time`].
    pub fn needs_time(&self) -> bool {
        self.needs_time
    }

    /// Whether the block must be given up. Unlike its changes, its events grow when the same key is changed again.
    pub fn has_too_many_events(&self) -> bool {
        self.event_bytes > EVENT_BYTES_MAX
    }

    /// The first error that Redis lacks among the commands of [`Block::evaluate`]. The block must then be given up.
    pub fn own_error(&self) -> Option<OwnError> {
        self.own_error
    }

    /// Size of the changes in bytes.
    pub fn bytes_len(&self) -> usize {
        self.bytes
    }

    /// Merges everything into one outcome with this reply, as if a single command had done it.
    pub fn into_outcome(self, reply: Reply) -> Outcome {
        let mut changes: Changes = self.databases.emptied().collect();
        changes.reserve(self.records.len() + self.removed.len());
        let mut removed = self.removed.into_iter().peekable();
        for (key, change) in self.records {
            while let Some((_, earlier)) = removed.next_if(|(other, _)| *other < key) {
                changes.push(earlier);
            }
            changes.push(change);
        }
        changes.extend(removed.map(|(_, change)| change));
        Outcome {
            reply,
            changes,
            versions_used: self.versions_used,
            needs_time: self.needs_time,
            messages: self.messages,
            own_error: None,
        }
    }

    fn merge(&mut self, change: Change) {
        match change {
            Change::Emptied { db } => {
                let span = db.map_or_else(key::user_span, key::db_span);
                self.forget(span);
                self.databases.empty(db);
            }
            Change::Sub { ref key, .. } => {
                let key = key.clone();
                self.insert(key, change);
            }
            Change::Key { key, record, was: replaced } => {
                self.databases.count(key[1], replaced.is_some(), record.is_some());
                self.change_generation(&key, replaced, record.as_deref());
                self.insert(key.clone(), Change::Key { key, record, was: replaced });
            }
        }
    }

    /// Drops changes to sub-records of a replaced head, unless the new head keeps them. For a generation that the block
    /// itself started this is their only removal; others are left to the sweep.
    fn change_generation(&mut self, key: &[u8], replaced: Option<Head>, record: Option<&[u8]>) {
        let head = record.and_then(|record| Head::decode(record).ok());
        let [old, new] = [replaced, head].map(|head| head.and_then(|head| head.sub_records()));
        if old == new {
            return;
        }
        if let Some(orphans) = old {
            self.forget(orphans.span(key));
        }
        // A generation that starts now has no records below.
        if let Some(new) = new.filter(|_| head.is_some_and(|head| head.generation == Some(head.version))) {
            let span = new.span(key);
            self.covered.add(&span.start..&span.end);
        }
    }

    /// Adds a change in place of an earlier one of the same record.
    fn insert(&mut self, key: Bytes, mut change: Change) {
        let (own, other) = match change.record() {
            Some(_) => (&mut self.records, &mut self.removed),
            None => (&mut self.removed, &mut self.records),
        };
        let moved = other.remove(&key);
        let place = own.entry(key);
        let earlier = if let Entry::Occupied(place) = &place { Some(place.get()) } else { moved.as_ref() };
        self.bytes -= earlier.map_or(0, Change::bytes_len);
        if let (Change::Key { was, .. }, Some(Change::Key { was: first, .. })) = (&mut change, earlier) {
            *was = *first;
        }
        // A key that the block has created and removed leaves no change.
        if !matches!(change, Change::Key { record: None, was: None, .. }) {
            self.bytes += change.bytes_len();
            place.insert_entry(change);
        }
    }

    /// Drops the changes in a span, and hides the records below it.
    fn forget(&mut self, span: Range<Vec<u8>>) {
        self.covered.add(&span.start..&span.end);
        let span = Bytes::from(span.start)..Bytes::from(span.end);
        for changes in [&mut self.records, &mut self.removed] {
            let forgotten = changes.extract_if(span.clone(), |_, _| true);
            self.bytes -= forgotten.map(|(_, change)| change.bytes_len()).sum::<usize>();
        }
    }
}

impl View for Block<'_> {
    fn announce(&self, need: Need) {
        self.below.announce(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match self.records.get(key) {
            Some(change) => Ok(change.record().cloned()),
            None if self.removed.contains_key(key) || self.covered_in(&(key..key)).contains(key) => Ok(None),
            None => self.below.get(key),
        }
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        if self.databases.is_emptied(span.start[1]) {
            return Ok(false);
        }
        let bounds = (Bound::Included(span.start), Bound::Excluded(span.end));
        for changes in [&self.records, &self.removed] {
            changes.range::<[u8], _>(bounds).for_each(|(key, _)| changed(key));
        }
        self.below.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.below.remote()
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let is_removed = |key: &[u8]| self.removed.contains_key(key);
        scan_through(self, span.clone(), direction, visit, |visit| {
            self.covered_in(&span).scan(self.below, is_removed, span, direction, visit)
        })
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.databases.key_count(db, || self.below.key_count(db))
    }
}

impl Layer for Block<'_> {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let mut records = self.records.range::<[u8], _>(bounds);
        let (key, change) = match direction {
            Direction::Forward => records.next(),
            Direction::Backward => records.next_back(),
        }?;
        Some((key, change.record()))
    }

    fn hides(&self, _: &[u8]) -> bool {
        // The scan below has left them out already.
        false
    }
}
