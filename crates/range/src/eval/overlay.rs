//! [`Overlay`]: the effects that are logged, or in the open entry, but not yet applied to the engine.
//!
//! Commands are evaluated over the engine *and* the overlay, so each sees the effects of earlier ones that are not
//! committed yet. Once an entry is applied, its effects leave the overlay.

use bytes::Bytes;
use dstore_cache::KeyMap;
use dstore_kv::{Bounds, Layer};
use dstore_storage::{Direction, LogIndex, WriteOp};

/// With each entry, `keys_peak` decays by 1/N, rounded down. So it stops decaying at about N keys.
const FORGETS_ONE_IN: usize = 32;

/// Effects on top of an engine; the newest per key.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    /// The newest effect on each key. Always newer than every tombstone in `ranges` that covers the key.
    keys: KeyMap<Slot>,
    /// Deleted key ranges: they hide the engine's records.
    ranges: Vec<Tombstone>,
    /// The decaying maximum of the number of keys.
    keys_peak: usize,
}

#[derive(Debug)]
struct Slot {
    /// `None` means deleted.
    value: Option<Bytes>,
    /// The entry with this effect.
    index: LogIndex,
    /// The operation's position within the entry.
    position: usize,
}

#[derive(Debug)]
struct Tombstone {
    start: Bytes,
    end: Bytes,
    index: LogIndex,
}

/// The result of a lookup in the overlay.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Covered<'a> {
    /// The key has this value.
    Value(&'a Bytes),
    /// The key is deleted.
    Deleted,
    /// The overlay has no effect on the key: read the engine.
    Open,
}

impl Layer for Overlay {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let (key, slot) = self.keys.nearest(bounds, direction)?;
        Some((key, slot.value.as_ref()))
    }

    fn hides(&self, key: &[u8]) -> bool {
        self.ranges.iter().any(|range| range.start <= key && key < &range.end[..])
    }
}

impl Overlay {
    /// Whether there are no unapplied effects.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    /// The records of user data, in no order; without a value if deleted. None if a range of keys is deleted.
    pub(crate) fn user_records(&self) -> Option<impl Iterator<Item = (&Bytes, Option<&Bytes>)>> {
        self.ranges.is_empty().then(|| self.keys.users().map(|(key, slot)| (key, slot.value.as_ref())))
    }

    /// Looks `key` up.
    pub(crate) fn get(&self, key: &[u8]) -> Covered<'_> {
        match self.keys.get(key) {
            Some(Slot { value: Some(value), .. }) => Covered::Value(value),
            Some(Slot { value: None, .. }) => Covered::Deleted,
            None if self.hides(key) => Covered::Deleted,
            None => Covered::Open,
        }
    }

    /// Adds `op` as operation `position` of entry `index`. If an earlier operation of the same entry wrote the same key, and
    /// no operation between them depends on the order, returns that operation's position: `op` replaces it there.
    pub(crate) fn add(&mut self, op: &WriteOp, index: LogIndex, position: usize) -> Option<usize> {
        let (key, value) = match op {
            WriteOp::Put { key, value } => (key, Some(value.clone())),
            WriteOp::Delete { key } => (key, None),
            WriteOp::DeleteRange { start, end } => {
                self.keys.retain(|key| key < &start[..] || key >= &end[..]);
                self.ranges.push(Tombstone { start: start.clone(), end: end.clone(), index });
                return None;
            }
        };
        let slot = self.keys.get_or_insert(key, Slot { value: None, index, position });
        slot.value = value;
        if slot.index != index {
            (slot.index, slot.position) = (index, position);
        }
        // A range delete removes the keys it covers from `keys`, so none lies between the two operations.
        (slot.position != position).then_some(slot.position)
    }

    /// Called when an entry is proposed. Shrinks a table that has grown in a burst, so that it fits into the CPU caches.
    #[inline(never)]
    pub(crate) fn end_entry(&mut self) {
        self.keys_peak = self.keys.len().max(self.keys_peak - self.keys_peak / FORGETS_ONE_IN);
        self.keys.shrink_for(self.keys_peak);
    }

    /// Moves the effects of entry `from` to entry `to`: another entry took its place in the log.
    pub(crate) fn move_entry(&mut self, from: LogIndex, to: LogIndex) {
        let slots = self.keys.values_mut().map(|slot| &mut slot.index);
        let all = slots.chain(self.ranges.iter_mut().map(|range| &mut range.index));
        all.filter(|index| **index == from).for_each(|index| *index = to);
    }

    /// Removes the effects of entry `index`, whose operations were `ops`: the engine has them now.
    pub(crate) fn applied(&mut self, index: LogIndex, ops: &[WriteOp]) {
        for op in ops {
            match op {
                WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                    self.keys.remove_if(key, |slot| slot.index == index);
                }
                WriteOp::DeleteRange { .. } => self.ranges.retain(|range| range.index != index),
            }
        }
    }
}
