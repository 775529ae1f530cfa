//! [`View`]: the data as evaluation sees it.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::Direction;
use smallvec::SmallVec;

use crate::eval::error::ViewError;
use crate::eval::meter::Meter;
use crate::eval::need::Need;
use crate::eval::remote::RemoteRanges;

/// Called with each key and value of a scan; returns whether to continue.
pub type Visitor<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

/// A consistent, ordered view of encoded keys and values: the engine with an overlay of logged but unapplied changes, a
/// snapshot, several ranges at once, or a `BTreeMap` in a test.
///
/// All calls during one evaluation must see the same data.
pub trait View {
    /// The value of `key`, if it exists.
    ///
    /// # Errors
    /// If the data cannot be read, or not without waiting. [`evaluate`](crate::evaluate) returns this error to its caller.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError>;

    /// As [`View::get`], for a value that is passed on without being looked at: its length costs little.
    ///
    /// # Errors
    /// As [`View::get`].
    fn get_unread(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.get(key)
    }

    /// Says that these keys are about to be read, so that their records can be loaded together: into the processor's caches on the
    /// loop, and from the disk on other threads. Only a hint.
    fn preload(&self, _keys: &[&[u8]]) {}

    /// Lends `visit` the values of those keys that are cached, each with the position of its key. That costs much less than a
    /// [`View::get`] for each, which the caller still needs for the others. `visit` may run under a lock, so it must be short, and must not read.
    ///
    /// # Errors
    /// If the meter runs out.
    fn visit_cached(&self, keys: &[&[u8]], _visit: &mut dyn FnMut(usize, &[u8])) -> Result<(), ViewError> {
        self.preload(keys);
        Ok(())
    }

    /// Says what the reads from now on need of head records. A view may ignore it, and show whole records.
    fn announce(&self, _need: Need) {}

    /// Calls `visit` with every key in `span` (end exclusive) and its value, in order, until it breaks.
    ///
    /// # Errors
    /// As [`View::get`].
    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError>;

    /// Says that a search reads the keys of a span through their index. It must count like a scan, for locks and for validation.
    /// Calls `changed` with each record there that the view has changed without a line in the index's journal.
    /// False if the view has no indexes: the search then scans the span.
    ///
    /// # Errors
    /// As [`View::scan`].
    fn read_indexed(&self, _span: Range<&[u8]>, _changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        Ok(false)
    }

    /// The ranges whose records and indexes are on other nodes. A view over several ranges must pass this on.
    fn remote(&self) -> Option<&dyn RemoteRanges> {
        None
    }

    /// The number of keys in a database, including expired keys that are not removed yet. For a single range there is a
    /// record of it: [`key_count`](crate::key_count).
    ///
    /// # Errors
    /// As [`View::get`].
    fn key_count(&self, db: u8) -> Result<u64, ViewError>;

    /// The meter for the records of this view. Code that produces much data from few records, as from a value with
    /// gaps, must also count it there.
    fn meter(&self) -> Option<&Meter<'_>> {
        None
    }
}

/// A value that is only passed on counts with this part of its length.
pub(crate) const UNREAD_SHARE: usize = 8;

/// A view that meters every record.
pub(crate) struct Metered<'a, V: ?Sized> {
    pub(crate) view: &'a V,
    pub(crate) meter: &'a Meter<'a>,
}

impl<V: View + ?Sized> View for Metered<'_, V> {
    fn announce(&self, need: Need) {
        self.view.announce(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let found = self.view.get(key)?;
        self.meter.count_record(found.as_ref().map_or(0, Bytes::len))?;
        Ok(found)
    }

    fn get_unread(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let found = self.view.get(key)?;
        self.meter.count_record(found.as_ref().map_or(0, Bytes::len) / UNREAD_SHARE)?;
        Ok(found)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.view.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.view.remote()
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        // Finding the start of a scan costs a lookup, even if nothing is there.
        self.meter.count_record(0)?;
        let mut counted = Ok(());
        self.view.scan(span, direction, &mut |key, value| {
            counted = self.meter.count_record(key.len() + value.len());
            if counted.is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        counted
    }

    fn preload(&self, keys: &[&[u8]]) {
        self.view.preload(keys);
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) -> Result<(), ViewError> {
        // The meter may call back, so it is told after the lock is released.
        let mut lengths = SmallVec::<[usize; 16]>::new();
        self.view.visit_cached(keys, &mut |at, value| {
            lengths.push(value.len());
            visit(at, value);
        })?;
        lengths.iter().try_for_each(|&bytes| self.meter.count_record(bytes))
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.meter.count_record(0)?;
        self.view.key_count(db)
    }

    fn meter(&self) -> Option<&Meter<'_>> {
        Some(self.meter)
    }
}
