//! [`Staged`]: records that a long write logs in several entries, before the one that makes them visible.
//!
//! ```text
//!  the changes of a long write ──> records of new generations ──> a portion in each entry
//!                              └─> everything else, with the heads that name these generations ──> the last entry
//! ```
//!
//! So no entry is large because a collection or string is, and the loop never works on more than a portion at a time. Until the last
//! entry no head names the new generations, so nobody sees their records. If that entry never comes, because leadership is lost or the
//! write begins again, the sweep removes them: the expiry index names them as orphans until then.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Change, Changes};
use dstore_storage::layout::{Generation, Head, Stamp, key, local};
use dstore_storage::{RangeId, WriteOp};

/// Maximum bytes of a portion, unless it is a single record.
const PORTION_BYTES_MAX: usize = 4 << 20;

type Records = std::iter::Peekable<std::vec::IntoIter<Change>>;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Staged {
    left: Records,
    records_max: usize,
    /// What names each generation in the expiry index, and whether a head will name it. If not, it stays an orphan.
    generations: BTreeMap<Bytes, bool>,
    /// When the sweep will take them for orphans. None before the first portion.
    due_ms: Option<u64>,
}

/// The name of the generation that a record belongs to, if that began at `stamp` or later.
pub(crate) fn new_generation(change: &Change, stamp: Stamp) -> Option<&[u8]> {
    let Change::Sub { key, .. } = change else { return None };
    let head = key::head(key).ok()?;
    let (generation, rest) = Generation::decode(&key[head.len()..])?;
    (generation.number >= stamp.as_u64()).then(|| &key[..key.len() - rest.len()])
}

/// The bytes of a portion under this limit of entries.
pub(crate) fn portion_bytes_max(entry_bytes_max: usize) -> usize {
    PORTION_BYTES_MAX.min(entry_bytes_max / 2)
}

/// Takes the records for one entry; `None` if none are left.
pub(crate) fn next_portion(left: &mut Records, records_max: usize, entry_bytes_max: usize) -> Option<Changes> {
    left.peek()?;
    let (mut portion, mut bytes) = (Changes::new(), 0);
    let bytes_max = portion_bytes_max(entry_bytes_max);
    while portion.len() < records_max.max(1)
        && let Some(change) = left.next_if(|next| portion.is_empty() || bytes + next.bytes_len() <= bytes_max)
    {
        bytes += change.bytes_len();
        portion.push(change);
    }
    Some(portion)
}

impl Staged {
    /// Takes the records of new generations out of the changes of work that was evaluated at `stamp`, if they are more than a portion.
    pub(crate) fn take_from(changes: &mut Changes, stamp: Stamp, records_max: usize) -> Option<Staged> {
        let is_new = |change: &Change| new_generation(change, stamp).is_some();
        // FLUSHALL would remove what was staged before it.
        let empties = |change: &Change| matches!(change, Change::Emptied { .. });
        if changes.iter().any(empties) || changes.iter().filter(|change| is_new(change)).count() <= records_max {
            return None;
        }
        let (left, rest): (Vec<Change>, Vec<Change>) = std::mem::take(changes).into_iter().partition(is_new);
        *changes = rest;
        let mut generations = BTreeMap::new();
        let mut last: &[u8] = &[];
        for name in left.iter().filter_map(|change| new_generation(change, stamp)) {
            if name != last {
                generations.insert(Bytes::copy_from_slice(name), false);
                last = name;
            }
        }
        for change in &*changes {
            if let Change::Key { key, record: Some(record), .. } = change
                && let Some(generation) = Head::decode(record).ok().and_then(|head| head.sub_records())
                && let Some(is_named) = generations.get_mut(&generation.prefix(key)[..])
            {
                *is_named = true;
            }
        }
        Some(Staged { left: left.into_iter().peekable(), records_max, generations, due_ms: None })
    }

    /// The next portion; `None` if all have been logged.
    pub(crate) fn next_portion(&mut self, entry_bytes_max: usize) -> Option<Changes> {
        next_portion(&mut self.left, self.records_max, entry_bytes_max)
    }

    /// Whether a portion was logged already.
    pub(crate) fn has_begun(&self) -> bool {
        self.due_ms.is_some()
    }

    /// Whether the sweep may have removed some of it already, by `now_ms`.
    pub(crate) fn is_overdue(&self, now_ms: u64) -> bool {
        self.due_ms.is_some_and(|due_ms| due_ms <= now_ms)
    }

    /// What must be logged with a portion so that the sweep removes these generations if nothing more comes for `timeout`.
    pub(crate) fn keep(&mut self, range: RangeId, now_ms: u64, timeout: Duration) -> Vec<WriteOp> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        if self.due_ms.is_some_and(|due_ms| due_ms > now_ms.saturating_add(timeout_ms / 2)) {
            return Vec::new();
        }
        let before = self.due_ms.replace(now_ms.saturating_add(timeout_ms.max(1)));
        let names = || self.generations.keys();
        let gone = before.into_iter().flat_map(|due_ms| names().map(move |name| removed(range, due_ms, name)));
        let new = self.due_ms.into_iter().flat_map(|due_ms| names().map(move |name| (due_ms, name)));
        let new =
            new.map(|(due_ms, name)| WriteOp::Put { key: local::expiry_key(range, due_ms, name), value: Bytes::new() });
        gone.chain(new).collect()
    }

    /// What must be logged with the heads that name these generations.
    pub(crate) fn release(self, range: RangeId) -> impl Iterator<Item = WriteOp> {
        let named = self.generations.into_iter().filter(|(_, is_named)| *is_named);
        let due_ms = self.due_ms.unwrap_or_default();
        named.map(move |(name, _)| removed(range, due_ms, &name))
    }
}

fn removed(range: RangeId, due_ms: u64, name: &[u8]) -> WriteOp {
    WriteOp::Delete { key: local::expiry_key(range, due_ms, name) }
}
