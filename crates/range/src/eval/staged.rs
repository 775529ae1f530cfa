//! Staging: the records that a long write or a transaction logs in several entries, before the one that makes them visible.
//!
//! ```text
//!  the changes of the work ──────> records of new generations ──> a portion in each entry
//!                              └─> everything else, with the heads that name these generations ──> the last entry
//! ```
//!
//! A *generation* is one incarnation of a large value: the sub-records under one key prefix, its *name*. Staging keeps entries small
//! however large a value is, and the event loop handles one chunk of records (a *portion*) at a time.
//!
//! Until the last entry, no head record refers to the new generations, so their records are invisible. The expiry index lists them as
//! orphans meanwhile. So the expiry sweep removes them if that entry never comes, because leadership is lost or the write restarts.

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

/// The key prefix of the generation that a record belongs to, if the generation was created at `stamp` or later.
fn new_generation(change: &Change, stamp: Stamp) -> Option<&[u8]> {
    let Change::Sub { key, .. } = change else { return None };
    generation_of(key).filter(|(_, number)| *number >= stamp.as_u64()).map(|(name, _)| name)
}

/// The records of new generations that must be staged.
#[derive(Clone, Default)]
pub struct NewRecords {
    /// The key prefixes of the generations that have spilled to the scratch file.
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

    /// Moves the records of generations created at `stamp` or later out of `outcome`, if they have spilled or exceed one portion.
    pub(super) fn take_from(
        outcome: &mut Outcome,
        stamp: Stamp,
        limits: &NodeLimits,
        memory: Option<&WorkMemory>,
    ) -> Result<NewRecords, ViewError> {
        let changes = &mut outcome.changes;
        // FLUSHDB or FLUSHALL in the last entry would delete the records staged before it.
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

    /// Divides the records into portions, which must be logged in the returned order.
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

/// The key prefixes of the generations that these records belong to. None unless all were created at `stamp` or later.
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

/// Lists staged generations in a range's expiry index. From `due_ms` on, the expiry sweep removes them unless their keys are locked.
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

/// The records that a long write logs ahead of its last entry.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    pub(crate) portions: PortionQueue,
    generations: BTreeSet<Bytes>,
    /// The generations that a head record will refer to. The others stay orphans.
    adopted: BTreeSet<Bytes>,
    /// Where the expiry index lists the generations; none before the first portion.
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

    /// The expiry index updates to log with a portion, so that the sweep removes the generations if the write stalls for `timeout`.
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

    /// The operations for the last entry that remove the adopted generations from the expiry index.
    pub(crate) fn adoptions(&self) -> impl Iterator<Item = WriteOp> {
        self.generations.intersection(&self.adopted).filter_map(|name| Some(self.filed?.withdraw(name)))
    }
}
