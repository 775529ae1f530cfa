//! Staging: the records that a long write or a transaction logs in several entries, before the one that makes them visible.
//!
//! ```text
//!  the changes of the work ──────> records of new generations ──> a portion in each entry
//!                              └─> everything else, with the heads that name these generations ──> the last entry
//! ```
//!
//! So no entry is large because a collection or string is, and the loop never works on more than a portion at a time. Until the last
//! entry no head names the new generations, so nobody sees their records. If that entry never comes, because leadership is lost or the
//! write begins again, the sweep removes them: the expiry index names them as orphans until then.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Change, Changes, Outcome, ViewError};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::{PortionLoad, PortionQueue, StagedPortion};
use dstore_wire::NodeLimits;

use super::overflow::{WorkMemory, adopted_generation, generation_of, portion_bytes_max};
use super::refusals::changes_too_large;

/// The name of the generation that a record belongs to, if that began at `stamp` or later.
fn new_generation(change: &Change, stamp: Stamp) -> Option<&[u8]> {
    let Change::Sub { key, .. } = change else { return None };
    generation_of(key).filter(|(_, number)| *number >= stamp.as_u64()).map(|(name, _)| name)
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
    /// Whether the records of new generations among these changes fit into one portion.
    pub fn are_few(changes: &Changes, stamp: Stamp, limits: &NodeLimits) -> bool {
        let new = changes.iter().filter(|change| new_generation(change, stamp).is_some());
        let (records, bytes) = new.fold((0, 0), |(records, bytes), change| (records + 1, bytes + change.bytes_len()));
        records <= limits.staged_records_max && bytes <= portion_bytes_max(limits)
    }

    /// Takes them out of the outcome of work that was evaluated at `stamp`, if they have spilled or are more than a portion.
    pub(super) fn take_from(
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
        if spilled.is_empty() && NewRecords::are_few(changes, stamp, limits) {
            return Ok(NewRecords::default());
        }
        let others = changes.extract_if(.., |change| new_generation(change, stamp).is_none()).collect();
        Ok(NewRecords { spilled, changes: std::mem::replace(changes, others) })
    }

    /// Whether there is nothing to stage.
    pub fn is_empty(&self) -> bool {
        self.spilled.is_empty() && self.changes.is_empty()
    }

    /// Divides them into portions, which must be logged in this order.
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

/// The names of the generations that these records belong to. None unless all began at `stamp` or later.
pub(crate) fn new_generations(changes: &Changes, stamp: Stamp) -> Option<Vec<Bytes>> {
    let mut names: Vec<Bytes> = Vec::new();
    for change in changes {
        let name = new_generation(change, stamp)?;
        if names.last().is_none_or(|last| last != name) {
            names.push(Bytes::copy_from_slice(name));
        }
    }
    Some(names)
}

/// The place in a range's expiry index where staged generations are filed. From that date on, the sweep removes them unless their keys are locked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Orphans {
    pub(crate) range: RangeId,
    pub(crate) due_ms: u64,
}

impl Orphans {
    pub(crate) fn file(self, name: &[u8]) -> WriteOp {
        WriteOp::Put { key: local::expiry_key(self.range, self.due_ms, name), value: Bytes::new() }
    }

    pub(crate) fn withdraw(self, name: &[u8]) -> WriteOp {
        WriteOp::Delete { key: local::expiry_key(self.range, self.due_ms, name) }
    }
}

/// What a long write stages.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    pub(crate) portions: PortionQueue,
    generations: BTreeSet<Bytes>,
    /// The generations that a head will name. The others stay orphans.
    adopted: BTreeSet<Bytes>,
    /// None before the first portion.
    filed: Option<Orphans>,
}

impl Staged {
    /// Divides new records into portions, and loads the first. `rest` are the other changes of the work. May block on the disk.
    pub(crate) fn new(
        range: RangeId,
        new: NewRecords,
        rest: &Changes,
        stamp: Stamp,
        limits: &NodeLimits,
        memory: &WorkMemory,
    ) -> Result<Staged, ViewError> {
        let mut staged = Staged::default();
        if !new.is_empty() {
            let in_memory = new_generations(&new.changes, stamp).expect("the records are new");
            staged.generations = new.spilled.iter().cloned().chain(in_memory).collect();
            staged.adopted = rest.iter().filter_map(|change| adopted_generation(change, stamp)).collect();
            staged.portions.extend(range, new.into_portions(limits, Some(memory))?);
            staged.portions.take_load().map_or(Ok(()), PortionLoad::run)?;
        }
        Ok(staged)
    }

    /// Whether the generations are due for the sweep by `now_ms`.
    pub(crate) fn is_overdue(&self, now_ms: u64) -> bool {
        self.filed.is_some_and(|filed| filed.due_ms <= now_ms)
    }

    /// What must be logged with a portion so that the sweep removes these generations if nothing more comes for `timeout`.
    pub(crate) fn keep(&mut self, range: RangeId, now_ms: u64, timeout: Duration) -> Vec<WriteOp> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        if self.filed.is_some_and(|filed| filed.due_ms > now_ms.saturating_add(timeout_ms / 2)) {
            return Vec::new();
        }
        let next = Orphans { range, due_ms: now_ms.saturating_add(timeout_ms.max(1)) };
        let before = self.filed.replace(next);
        let withdrawn = self.generations.iter().filter_map(|name| Some(before?.withdraw(name)));
        withdrawn.chain(self.generations.iter().map(|name| next.file(name))).collect()
    }

    /// What must be logged with the heads that name these generations.
    pub(crate) fn adoptions(&self) -> impl Iterator<Item = WriteOp> {
        self.generations.intersection(&self.adopted).filter_map(|name| Some(self.filed?.withdraw(name)))
    }
}
