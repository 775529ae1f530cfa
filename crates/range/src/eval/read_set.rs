//! [`RecordingView`]: records the [`ReadSet`] of a command on a background thread, so that conflicts with concurrent writes can be
//! detected.
//!
//! The evaluation reads an engine snapshot. Its result is valid if nothing in its read set has changed since the
//! snapshot.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use bytes::Bytes;
use dstore_cache::{Cached, EngineWrites};
use dstore_kv::{Meter, Need, RemoteRanges, View, ViewError, Visitor};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key, local, receipt};
use dstore_storage::{Direction, Engine, RangeId};
use dstore_transaction::KeySet;

use super::ownership::{scan_until_break, scanned_span};

/// Whether a read set tracks single engine records or whole Redis keys. In both cases, a scan counts as reading only up to the key at which
/// it stopped.
#[derive(Clone, Copy, Debug)]
pub enum Granularity {
    /// Tracks each engine record that is read, whether or not it exists. Includes the internal records of the given
    /// range, such as its key counts.
    Record(RangeId),
    /// Tracks whole Redis keys, the unit of locking; a script or function counts as one key. Holds the timestamp
    /// against which key expiry is checked.
    Key(Stamp),
}

/// The keys and key spans that a command or MULTI block has read.
#[derive(Debug)]
pub struct ReadSet {
    keys: KeySet,
    /// The earliest expiry time among the live keys that were read, or `u64::MAX` if none expires.
    first_deadline_ms: u64,
}

impl ReadSet {
    /// The keys that were read.
    pub fn keys(&self) -> &KeySet {
        &self.keys
    }

    /// The keys that were read.
    pub fn into_keys(self) -> KeySet {
        self.keys
    }

    /// The earliest expiry time among the live keys that were read.
    pub fn earliest_expiry_ms(&self) -> Option<u64> {
        Some(self.first_deadline_ms).filter(|ms| *ms < u64::MAX)
    }

    /// Whether all records in the read set are unchanged since the engine snapshot `frozen_at`. Checks for newer writes both in the engine
    /// and in its write buffer.
    pub(crate) fn is_unchanged_since(&self, engine: &Cached<impl Engine>, frozen_at: EngineWrites) -> bool {
        engine.is_current(
            frozen_at,
            self.keys.keys().map(|key| &key[..]),
            self.keys.spans().iter().map(|span| &span.start[..]..&span.end[..]),
        )
    }

    /// The lowest and the highest user key that was read individually. Scanned key spans do not count.
    pub fn key_bounds(&self) -> Option<(Bytes, Bytes)> {
        let keys = || self.keys.keys().filter(|key| key::is_users(key) && !receipt::is_name(key));
        keys().next().cloned().zip(keys().next_back().cloned())
    }
}

/// A view that records what is read through it.
pub struct RecordingView<'a> {
    view: &'a dyn View,
    granularity: Granularity,
    read: RefCell<ReadSet>,
    /// Whether a search has read the span of its index.
    has_searched: Cell<bool>,
}

impl<'a> RecordingView<'a> {
    /// Begins to record the reads of a view.
    pub fn new(view: &'a dyn View, granularity: Granularity) -> RecordingView<'a> {
        let read = RefCell::new(ReadSet { keys: KeySet::default(), first_deadline_ms: u64::MAX });
        RecordingView { view, granularity, read, has_searched: Cell::new(false) }
    }

    /// Ends the recording, and returns the read set.
    pub fn finish(self) -> ReadSet {
        self.read.into_inner()
    }

    /// The lowest and the highest user key that was read individually so far. Scanned key spans do not count.
    pub fn key_bounds(&self) -> Option<(Bytes, Bytes)> {
        self.read.borrow().key_bounds()
    }

    /// Tracks the earliest future expiry time among the keys read. If `record` is a key's head (metadata) record, the expiry times of both
    /// the key and its members count.
    fn record_expiry(&self, data_key: &[u8], record: &[u8]) {
        if let Granularity::Key(at) = self.granularity
            && key::is_head(data_key) == Ok(true)
            && let Ok(head) = Head::decode(record)
        {
            let deadlines = [head.expires_at_ms, head.members_expire_from_ms].into_iter().flatten();
            let mut read = self.read.borrow_mut();
            for deadline_ms in deadlines.filter(|deadline_ms| *deadline_ms > at.ms()) {
                read.first_deadline_ms = read.first_deadline_ms.min(deadline_ms);
            }
        }
    }
}

impl View for RecordingView<'_> {
    fn announce(&self, need: Need) {
        self.view.announce(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match self.granularity {
            Granularity::Record(_) => self.read.borrow_mut().keys.add_record(key),
            // Too many single documents would merge into a span that reaches beyond their index.
            Granularity::Key(_) if self.has_searched.get() && self.read.borrow().keys.has(key) => {}
            Granularity::Key(_) => self.read.borrow_mut().keys.add(key),
        }
        let found = self.view.get(key)?;
        if let Some(record) = &found {
            self.record_expiry(key, record);
        }
        Ok(found)
    }

    fn preload(&self, keys: &[&[u8]]) {
        self.view.preload(keys);
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        // Counts the whole span as read, since a write to any key in it may change the search index.
        if let Granularity::Key(_) = self.granularity {
            self.read.borrow_mut().keys.add_span(span.start, span.end);
            self.has_searched.set(true);
        }
        self.view.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.view.remote()
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let stopped_at = scan_until_break(self.view, span.clone(), direction, &mut |key, value| {
            self.record_expiry(key, value);
            visit(key, value)
        })?;
        let (Range { start, end }, keys) =
            (scanned_span(span, direction, stopped_at), &mut self.read.borrow_mut().keys);
        match self.granularity {
            Granularity::Key(_) => keys.add_scanned(&start, &end),
            Granularity::Record(_) => keys.add_records(&start, &end),
        }
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        if let Granularity::Record(range) = self.granularity {
            self.read.borrow_mut().keys.add_record(&local::count_key(range, db));
            return self.view.key_count(db);
        }
        let span = key::db_span(db);
        self.read.borrow_mut().keys.add_span(&span.start, &span.end);
        self.view.key_count(db)
    }

    fn meter(&self) -> Option<&Meter<'_>> {
        self.view.meter()
    }
}
