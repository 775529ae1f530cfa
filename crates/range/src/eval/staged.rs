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

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Change, Changes, Outcome, ViewError};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::{PortionLoad, StagedPortion};
use dstore_wire::NodeLimits;

use super::overflow::{WorkMemory, generation_of, named_generation, portion_bytes_max};
use super::refusals::changes_too_large;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Staged {
    left: VecDeque<StagedPortion>,
    /// What names each generation in the expiry index, and whether a head will name it. If not, it stays an orphan.
    generations: BTreeMap<Bytes, bool>,
    /// When the sweep will take them for orphans. None before the first portion.
    due_ms: Option<u64>,
}

/// The name of the generation that a record belongs to, if that began at `stamp` or later.
pub(crate) fn new_generation(change: &Change, stamp: Stamp) -> Option<&[u8]> {
    let Change::Sub { key, .. } = change else { return None };
    generation_of(key).filter(|(_, number)| *number >= stamp.as_u64()).map(|(name, _)| name)
}

/// Whether the records of new generations among these changes fit into one portion.
pub fn are_few(changes: &Changes, stamp: Stamp, limits: &NodeLimits) -> bool {
    let new = changes.iter().filter(|change| new_generation(change, stamp).is_some());
    let (records, bytes) = new.fold((0, 0), |(records, bytes), change| (records + 1, bytes + change.bytes_len()));
    records <= limits.staged_records_max && bytes <= portion_bytes_max(limits)
}

/// The records of new generations that must be staged.
#[derive(Clone, Default)]
pub struct NewRecords {
    /// The names of the generations that have spilled.
    pub spilled: Vec<Bytes>,
    /// The records in memory. They may replace or remove spilled ones.
    pub changes: Changes,
}

impl NewRecords {
    /// Takes them out of the outcome of work that was evaluated at `stamp`, if they have spilled or are more than a portion.
    pub fn take_from(
        outcome: &mut Outcome,
        stamp: Stamp,
        limits: &NodeLimits,
        memory: Option<&WorkMemory>,
    ) -> Result<NewRecords, ViewError> {
        let changes = &mut outcome.changes;
        // A flush would remove what was staged before it.
        if changes.iter().any(|change| matches!(change, Change::Emptied { .. })) {
            if !memory.map_or(Ok(true), |memory| memory.restore(changes, limits.entry_bytes_max))? {
                *outcome = Outcome::unchanged(changes_too_large());
            }
            return Ok(NewRecords::default());
        }
        let spilled = memory.map(|memory| memory.named_by(changes)).unwrap_or_default();
        if spilled.is_empty() && are_few(changes, stamp, limits) {
            return Ok(NewRecords::default());
        }
        let others = changes.extract_if(.., |change| new_generation(change, stamp).is_none()).collect();
        Ok(NewRecords { spilled, changes: std::mem::replace(changes, others) })
    }

    /// Whether there is nothing to stage.
    pub fn is_empty(&self) -> bool {
        self.spilled.is_empty() && self.changes.is_empty()
    }

    /// Cuts them into portions, which must be logged in this order.
    pub fn into_portions(
        self,
        limits: &NodeLimits,
        memory: Option<&WorkMemory>,
    ) -> Result<Vec<StagedPortion>, ViewError> {
        let (mut left, bytes_max) = (self.changes.into_iter().peekable(), portion_bytes_max(limits));
        let of_changes = std::iter::from_fn(|| {
            let mut portion = vec![left.next()?];
            let mut bytes = portion[0].bytes_len();
            while portion.len() < limits.staged_records_max
                && let Some(change) = left.next_if(|next| bytes + next.bytes_len() <= bytes_max)
            {
                bytes += change.bytes_len();
                portion.push(change);
            }
            Some(portion)
        });
        let Some(memory) = memory else { return Ok(of_changes.map(StagedPortion::in_memory).collect()) };
        let mut portions = memory.portions_of(&self.spilled)?;
        portions.extend(memory.put_aside(of_changes));
        Ok(portions)
    }
}

impl Staged {
    /// Takes the [`NewRecords`] out of an outcome, and loads their first portion. May block on the disk.
    pub(crate) fn take_from(
        outcome: &mut Outcome,
        stamp: Stamp,
        limits: &NodeLimits,
        memory: &WorkMemory,
    ) -> Result<Option<Staged>, ViewError> {
        let new = NewRecords::take_from(outcome, stamp, limits, Some(memory))?;
        if new.is_empty() {
            return Ok(None);
        }
        let mut generations = BTreeMap::from_iter(new.spilled.iter().map(|name| (name.clone(), false)));
        let mut last: &[u8] = &[];
        for name in new.changes.iter().filter_map(|change| new_generation(change, stamp)) {
            if name != last {
                generations.insert(Bytes::copy_from_slice(name), false);
                last = name;
            }
        }
        for name in outcome.changes.iter().filter_map(named_generation) {
            generations.entry(name).and_modify(|is_named| *is_named = true);
        }
        let mut staged = Staged { left: new.into_portions(limits, Some(memory))?.into(), generations, due_ms: None };
        staged.take_load().map_or(Ok(()), PortionLoad::run)?;
        Ok(Some(staged))
    }

    /// The job that loads the next portion, if that is needed and was not taken before.
    pub(crate) fn take_load(&mut self) -> Option<PortionLoad> {
        self.left.front_mut()?.take_load()
    }

    /// False while the next portion is not in memory.
    pub(crate) fn is_loaded(&self) -> bool {
        self.left.front().is_none_or(|portion| portion.changes().is_some())
    }

    /// The next portion, which must be [loaded](Staged::is_loaded); `None` if all have been logged.
    pub(crate) fn next_portion(&mut self) -> Option<Changes> {
        Some(self.left.pop_front()?.changes().expect("the portion is loaded").clone())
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
