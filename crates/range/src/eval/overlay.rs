//! [`Overlay`]: the leader's writes that are not yet applied to the engine: those of proposed log entries, and of the
//! entry being built.
//!
//! Commands read the engine *and* the overlay, so each sees the writes of earlier commands that are not committed yet.
//! Once an entry is applied, its writes are removed from the overlay.

use bytes::Bytes;
use dstore_cache::{KeyMap, Keyed};
use dstore_kv::{Bounds, Layer};
use dstore_storage::{Direction, LogIndex, WriteOp};

/// Sets how fast the overlay forgets its peak size: `keys_peak` drops by 1/N with each proposed log entry.
const PEAK_KEY_COUNT_DECAY_DIVISOR: usize = 32;

/// Removing one write by its key takes about as long as a walk over so many entries of the key table, or eight times as many free slots.
const WALKED_PER_LOOKUP: usize = 4;

/// The newest unapplied write to each key, and the unapplied range deletions.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    /// The newest write to each key. Always newer than every range tombstone that covers the key.
    keys: KeyMap<UnappliedWrite>,
    /// Deleted key ranges: they hide the engine's records.
    range_tombstones: Vec<RangeTombstone>,
    /// The recent peak of `keys.len()`, which decays with each log entry. Determines how much capacity `keys` keeps when it is shrunk.
    keys_peak: usize,
}

#[derive(Debug)]
struct UnappliedWrite {
    key: Bytes,
    /// The key's new value, or `None` if the key is deleted.
    value: Option<Bytes>,
    /// The index of the log entry that contains this write.
    index: LogIndex,
    /// The operation's position within the entry.
    position: usize,
}

impl Keyed for UnappliedWrite {
    #[inline]
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl UnappliedWrite {
    fn as_record(&self) -> (&Bytes, Option<&Bytes>) {
        (&self.key, self.value.as_ref())
    }
}

#[derive(Debug)]
struct RangeTombstone {
    start: Bytes,
    end: Bytes,
    index: LogIndex,
}

/// The result of a lookup in the overlay.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum OverlayLookup<'a> {
    /// The key has this value.
    Value(&'a Bytes),
    /// The key is deleted.
    Deleted,
    /// The overlay has no write to the key, so the caller must read the engine.
    Miss,
}

impl Layer for Overlay {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        self.keys.nearest(bounds, direction).map(UnappliedWrite::as_record)
    }

    fn hides(&self, key: &[u8]) -> bool {
        self.range_tombstones.iter().any(|range| range.start <= key && key < &range.end[..])
    }
}

impl Overlay {
    /// Whether there are no unapplied writes.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.range_tombstones.is_empty()
    }

    /// Iterates over the unapplied writes to user keys, unordered; a deletion has no value. Returns `None` if the
    /// overlay holds a range tombstone.
    pub(crate) fn user_records(&self) -> Option<impl Iterator<Item = (&Bytes, Option<&Bytes>)>> {
        self.range_tombstones.is_empty().then(|| self.keys.users().map(UnappliedWrite::as_record))
    }

    /// Looks up the newest unapplied write to `key`, including range tombstones.
    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> OverlayLookup<'_> {
        match self.keys.get(key) {
            Some(UnappliedWrite { value: Some(value), .. }) => OverlayLookup::Value(value),
            Some(UnappliedWrite { value: None, .. }) => OverlayLookup::Deleted,
            None if self.hides(key) => OverlayLookup::Deleted,
            None => OverlayLookup::Miss,
        }
    }

    /// Records `op` as the operation at `position` in log entry `index`. If that entry already writes the same key, returns the position of
    /// the earlier write, which the caller must replace with `op`. An earlier write does not count if a range deletion has since covered
    /// the key.
    #[inline]
    pub(crate) fn add(&mut self, op: &WriteOp, index: LogIndex, position: usize) -> Option<usize> {
        let (key, value) = match op {
            WriteOp::Put { key, value } => (key, Some(value.clone())),
            WriteOp::Delete { key } => (key, None),
            WriteOp::DeleteRange { start, end } => {
                self.keys.retain(|write| !(start..end).contains(&&write.key));
                self.range_tombstones.push(RangeTombstone { start: start.clone(), end: end.clone(), index });
                return None;
            }
        };
        let (write, earlier) = self.keys.replace(UnappliedWrite { key: key.clone(), value, index, position });
        // Replacing the earlier write is safe: a range deletion in between would have removed the key from `keys`.
        write.position = earlier.filter(|earlier| earlier.index == index)?.position;
        Some(write.position)
    }

    /// Shrinks the key table after a burst of writes, so that it fits into the CPU caches again. Called each time a log
    /// entry is proposed.
    #[inline(never)]
    pub(crate) fn shrink_after_entry(&mut self) {
        self.keys_peak = self.keys.len().max(self.keys_peak - self.keys_peak / PEAK_KEY_COUNT_DECAY_DIVISOR);
        self.keys.shrink_for(self.keys_peak);
    }

    /// Reassigns the writes of log index `from` to index `to`, because another entry has taken index `from`.
    pub(crate) fn reassign_log_index(&mut self, from: LogIndex, to: LogIndex) {
        let key_indexes = self.keys.entries_mut().map(|write| &mut write.index);
        let all = key_indexes.chain(self.range_tombstones.iter_mut().map(|range| &mut range.index));
        all.filter(|index| **index == from).for_each(|index| *index = to);
    }

    /// Removes the writes `ops` of log entry `index`, once the engine has applied them. Keeps newer writes to the same
    /// keys.
    pub(crate) fn remove_applied(&mut self, index: LogIndex, ops: &[WriteOp]) {
        if self.keys.len() + self.keys.capacity() / 8 <= WALKED_PER_LOOKUP * ops.len() {
            self.keys.retain(|write| write.index != index);
        } else {
            self.remove_writes(index, ops);
        }
        self.range_tombstones.retain(|range| range.index != index);
    }

    /// Removes some of the puts and deletes of log entry `index`. Keeps newer writes to the same keys.
    pub(crate) fn remove_writes(&mut self, index: LogIndex, ops: &[WriteOp]) {
        for key in ops.iter().filter_map(WriteOp::key) {
            self.keys.remove_if(key, |write| write.index == index);
        }
    }
}
