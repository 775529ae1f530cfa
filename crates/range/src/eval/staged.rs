//! Staging: logs a large write in several entries, before the entry that decides it.
//!
//! Changes of records that readers can see are [*deferred*](dstore_transaction::DeferredPortion), and logged twice. New values need less.
//!
//! A command such as COPY can create a collection that is too large for one Raft log entry, yet readers must never see half of it.
//!
//! A large collection is stored as a *head record* with its metadata, plus element records under a versioned key prefix. Readers find the
//! elements only through the head record, so the leader logs that record last:
//!
//! ```text
//!  a command's changes ──┬──> elements of new values ──> one chunk per log entry, invisible to readers
//!                        └──> head records and all other changes ──> the final entry
//! ```
//!
//! The final entry may never come, because the leader steps down or the write restarts. So the first chunk also schedules the elements for
//! deletion by the *expiry sweep*, the periodic task that deletes expired keys. The final entry cancels that deletion.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{Change, Changes, Outcome, Overflow as _, ViewError};
use dstore_storage::layout::{Stamp, key, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::{PortionLoad, PortionQueue, StagedPortion};
use dstore_wire::NodeLimits;

use super::overflow::{
    SpillingMemoryBudget, chunk_bytes_max, element_prefix_and_generation, referenced_new_value_prefix,
};
use super::refusals::changes_too_large;

/// A portion of deferred changes has only a share of the bytes of other portions: it is one record, and grows when it is moved.
const DEFERRED_PORTION_DIVISOR: usize = 4;

/// Returns the key prefix shared by a value's elements, if `change` writes one of them and the value was created at `stamp` or later.
fn new_value_prefix(change: &Change, stamp: Stamp) -> Option<&[u8]> {
    let Change::Sub { key, .. } = change else { return None };
    element_prefix_and_generation(key).filter(|(_, number)| *number >= stamp.as_u64()).map(|(prefix, _)| prefix)
}

/// The changes of a large write that are logged in portions, before the entry that decides it.
#[derive(Clone, Default)]
pub struct StagedChanges {
    /// The key prefixes of the new values whose records have spilled to the temporary file.
    pub spilled: Vec<Bytes>,
    /// The new values' records that are still in memory. They may overwrite or delete records in the temporary file.
    pub changes: Changes,
    /// The deferred changes.
    pub deferred: Changes,
    /// Whether the new values' records are deferred too, because the write empties a database first.
    pub defers_all: bool,
}

/// Whether these changes are at most `factor` times as many and as large as those of a portion.
fn fit_portions<'a>(changes: impl Iterator<Item = &'a Change>, factor: usize, limits: &NodeLimits) -> bool {
    let (records, bytes) = changes.fold((0, 0), |(records, bytes), change| (records + 1, bytes + change.bytes_len()));
    records <= factor * limits.staged_records_max && bytes <= chunk_bytes_max(limits)
}

/// Whether a change can be deferred. Flushes, receipts and changes of the metadata stay in the Prepare.
fn is_deferrable(change: &Change) -> bool {
    matches!(change, Change::Key { key, .. } | Change::Sub { key, .. } if key::is_users(key))
}

fn must_stage_new_values(changes: &Changes, stamp: Stamp, limits: &NodeLimits) -> bool {
    !fit_portions(changes.iter().filter(|change| new_value_prefix(change, stamp).is_some()), 1, limits)
}

fn are_too_many_for_prepare(changes: &Changes, limits: &NodeLimits) -> bool {
    !fit_portions(changes.iter().filter(|change| is_deferrable(change)), limits.undeferred_portions_max, limits)
}

impl StagedChanges {
    /// Whether these changes need no portions.
    pub fn fit_one_entry(changes: &Changes, stamp: Stamp, limits: &NodeLimits) -> bool {
        !must_stage_new_values(changes, stamp, limits) && !are_too_many_for_prepare(changes, limits)
    }

    /// Takes the changes out of `outcome` that must be staged. New values are those created at `stamp` or later. Only work with a `memory`
    /// budget can defer changes: work on the loop that needs this fails with [`ViewError::TooMuch`].
    pub(super) fn take_from(
        outcome: &mut Outcome,
        stamp: Stamp,
        limits: &NodeLimits,
        memory: Option<&SpillingMemoryBudget>,
        must_defer: bool,
    ) -> Result<StagedChanges, ViewError> {
        let (changes, mut staged) = (&mut outcome.changes, StagedChanges::default());
        let may_defer = memory.is_some_and(|memory| memory.deferred_bytes_max().is_some());
        // A flush would delete the records of new values that were logged before it.
        staged.defers_all = changes.iter().any(|change| matches!(change, Change::Emptied { .. }));
        if let Some(memory) = memory.filter(|_| staged.defers_all && !may_defer) {
            if !memory.load_spilled_records_into(changes, limits.entry_bytes_max)? {
                *outcome = Outcome::unchanged(changes_too_large());
            }
            return Ok(StagedChanges::default());
        }
        staged.spilled = memory.map(|memory| memory.referenced_prefixes(changes)).unwrap_or_default();
        if !staged.defers_all && (!staged.spilled.is_empty() || must_stage_new_values(changes, stamp, limits)) {
            let others = changes.extract_if(.., |change| new_value_prefix(change, stamp).is_none()).collect();
            staged.changes = std::mem::replace(changes, others);
        }
        let defers = must_defer
            || (staged.defers_all && !staged.spilled.is_empty())
            || are_too_many_for_prepare(changes, limits);
        if defers && memory.is_none() {
            return Err(ViewError::TooMuch);
        } else if defers && may_defer {
            let others = changes.extract_if(.., |change| !is_deferrable(change)).collect();
            staged.deferred = std::mem::replace(changes, others);
        }
        Ok(staged)
    }

    /// Whether there are no records, either in memory or in the temporary file.
    pub fn is_empty(&self) -> bool {
        self.spilled.is_empty() && self.changes.is_empty() && self.deferred.is_empty()
    }

    /// Splits the changes into portions, one for each log entry, in the order in which they must be logged. Also returns how many of them
    /// are deferred.
    pub fn into_portions(
        self,
        limits: &NodeLimits,
        memory: Option<&SpillingMemoryBudget>,
    ) -> Result<(Vec<StagedPortion>, u64), ViewError> {
        let store = |changes: Changes, bytes_max: usize| -> Vec<StagedPortion> {
            let portions = divide(changes, limits.staged_records_max, bytes_max);
            match memory {
                Some(memory) => memory.spill_excess(portions).collect(),
                None => portions.map(StagedPortion::in_memory).collect(),
            }
        };
        let mut portions = memory.map(|it| it.spilled_chunks_under(&self.spilled)).transpose()?.unwrap_or_default();
        portions.extend(store(self.changes, chunk_bytes_max(limits)));
        let mut deferred = if self.defers_all { std::mem::take(&mut portions) } else { Vec::new() };
        deferred.extend(store(self.deferred, chunk_bytes_max(limits) / DEFERRED_PORTION_DIVISOR));
        let count = deferred.len() as u64;
        portions.extend(deferred.into_iter().map(StagedPortion::deferred));
        Ok((portions, count))
    }
}

/// Divides changes into runs of at most so many records and bytes. A larger change is a run of its own.
fn divide(changes: Changes, records_max: usize, bytes_max: usize) -> impl Iterator<Item = Changes> {
    let mut remaining = changes.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut portion = vec![remaining.next()?];
        let mut bytes = portion[0].bytes_len();
        while portion.len() < records_max
            && let Some(change) = remaining.next_if(|next| bytes + next.bytes_len() <= bytes_max)
        {
            bytes += change.bytes_len();
            portion.push(change);
        }
        Some(portion)
    })
}

/// Returns the key prefixes of the new collections that `changes` write to. Returns `None` unless every change writes an element of a
/// collection created at `stamp` or later.
pub(crate) fn new_value_prefixes(changes: &Changes, stamp: Stamp) -> Option<Vec<Bytes>> {
    let mut prefixes: Vec<Bytes> = Vec::new();
    for change in changes {
        let prefix = new_value_prefix(change, stamp)?;
        if prefixes.last().is_none_or(|last| last != prefix) {
            prefixes.push(Bytes::copy_from_slice(prefix));
        }
    }
    Some(prefixes)
}

/// Schedules the deletion of partly written values, in case their write never completes. The values are listed in the expiry index, so that
/// the expiry sweep deletes them from `due_ms` on, unless their keys are locked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrphanCleanup {
    pub(crate) range: RangeId,
    pub(crate) due_ms: u64,
}

impl OrphanCleanup {
    pub(crate) fn schedule_op(self, prefix: &[u8]) -> WriteOp {
        WriteOp::Put { key: local::expiry_key(self.range, self.due_ms, prefix), value: Bytes::new() }
    }

    pub(crate) fn cancel_op(self, prefix: &[u8]) -> WriteOp {
        WriteOp::Delete { key: local::expiry_key(self.range, self.due_ms, prefix) }
    }
}

/// The large values that a background write adds to the Raft log in chunks. They stay invisible to readers until the write's last log
/// entry.
#[derive(Debug, Default)]
pub(crate) struct StagedValues {
    pub(crate) portions: PortionQueue,
    generations: BTreeSet<Bytes>,
    /// The key prefixes of the values that the write's last log entry makes visible. Any other value whose chunks were logged is garbage,
    /// which the expiry sweep deletes.
    referenced: BTreeSet<Bytes>,
    /// When, and in which range, the expiry sweep deletes the logged chunks if the write never completes. `None` until the first chunk is
    /// logged.
    cleanup: Option<OrphanCleanup>,
}

impl StagedValues {
    /// Splits the records in `new` into chunks, one per log entry. Also loads the first chunk, and so may block on the disk.
    /// `final_changes` go into the write's last log entry, which makes the new values visible.
    pub(crate) fn new(
        range: RangeId,
        new: StagedChanges,
        final_changes: &Changes,
        stamp: Stamp,
        limits: &NodeLimits,
        memory: &SpillingMemoryBudget,
    ) -> Result<StagedValues, ViewError> {
        let mut staged = StagedValues::default();
        if !new.is_empty() {
            let in_memory = new_value_prefixes(&new.changes, stamp).expect("the records are new");
            staged.generations = new.spilled.iter().cloned().chain(in_memory).collect();
            staged.referenced =
                final_changes.iter().filter_map(|change| referenced_new_value_prefix(change, stamp)).collect();
            staged.portions.extend(range, new.into_portions(limits, Some(memory))?.0);
            staged.portions.take_load().map_or(Ok(()), PortionLoad::run)?;
        }
        Ok(staged)
    }

    /// Whether the write has missed its deadline, so that the expiry sweep may have deleted the chunks logged so far.
    pub(crate) fn is_cleanup_due(&self, now_ms: u64) -> bool {
        self.cleanup.is_some_and(|cleanup| cleanup.due_ms <= now_ms)
    }

    /// Keeps the expiry sweep from deleting the chunks of a write that is still in progress. Returns the operations that postpone their
    /// deletion to `timeout` from now, or none if more than half of `timeout` is still left.
    pub(crate) fn postpone_cleanup(&mut self, range: RangeId, now_ms: u64, timeout: Duration) -> Vec<WriteOp> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        if self.cleanup.is_some_and(|cleanup| cleanup.due_ms > now_ms.saturating_add(timeout_ms / 2)) {
            return Vec::new();
        }
        let next = OrphanCleanup { range, due_ms: now_ms.saturating_add(timeout_ms.max(1)) };
        let before = self.cleanup.replace(next);
        let withdrawn = self.generations.iter().filter_map(|prefix| Some(before?.cancel_op(prefix)));
        withdrawn.chain(self.generations.iter().map(|prefix| next.schedule_op(prefix))).collect()
    }

    /// Returns the operations that cancel the scheduled deletion of the completed values. They belong in the write's last log entry, which
    /// makes those values visible.
    pub(crate) fn ops_to_cancel_cleanup(&self) -> impl Iterator<Item = WriteOp> {
        self.generations.intersection(&self.referenced).filter_map(|prefix| Some(self.cleanup?.cancel_op(prefix)))
    }
}
