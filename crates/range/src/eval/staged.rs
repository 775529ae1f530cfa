//! Staging: writes a large new value in several log entries, and makes it visible atomically with a final entry.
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
use dstore_kv::{Change, Changes, Outcome, ViewError};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_transaction::{PortionLoad, PortionQueue, StagedPortion};
use dstore_wire::NodeLimits;

use super::overflow::{
    SpillingMemoryBudget, chunk_bytes_max, element_prefix_and_generation, referenced_new_value_prefix,
};
use super::refusals::changes_too_large;

/// Returns the key prefix shared by a value's elements, if `change` writes one of them and the value was created at `stamp` or later.
fn new_value_prefix(change: &Change, stamp: Stamp) -> Option<&[u8]> {
    let Change::Sub { key, .. } = change else { return None };
    element_prefix_and_generation(key).filter(|(_, number)| *number >= stamp.as_u64()).map(|(prefix, _)| prefix)
}

/// The element records of large new values. They are logged in chunks, before the entry that makes the values visible.
#[derive(Clone, Default)]
pub struct NewValueRecords {
    /// The key prefixes of the values whose records have spilled to the temporary file.
    pub spilled: Vec<Bytes>,
    /// The new values' records that are still in memory. They may overwrite or delete records in the temporary file.
    pub changes: Changes,
}

impl NewValueRecords {
    /// Whether all elements of the newly created values fit into one log entry. If not, they must be logged in chunks.
    pub fn fit_one_entry(changes: &Changes, stamp: Stamp, limits: &NodeLimits) -> bool {
        let new = changes.iter().filter(|change| new_value_prefix(change, stamp).is_some());
        let (records, bytes) = new.fold((0, 0), |(records, bytes), change| (records + 1, bytes + change.bytes_len()));
        records <= limits.staged_records_max && bytes <= chunk_bytes_max(limits)
    }

    /// Takes the elements of new values (created at `stamp` or later) out of `outcome`, so that they can be logged in chunks. Takes nothing
    /// unless the elements have spilled to disk or do not fit into one log entry.
    pub(super) fn take_from(
        outcome: &mut Outcome,
        stamp: Stamp,
        limits: &NodeLimits,
        memory: Option<&SpillingMemoryBudget>,
    ) -> Result<NewValueRecords, ViewError> {
        let changes = &mut outcome.changes;
        // Keeps all changes in one log entry: FLUSHDB or FLUSHALL would delete any chunks logged before it.
        if changes.iter().any(|change| matches!(change, Change::Emptied { .. })) {
            if !memory.map_or(Ok(true), |memory| memory.load_spilled_records_into(changes, limits.entry_bytes_max))? {
                *outcome = Outcome::unchanged(changes_too_large());
            }
            return Ok(NewValueRecords::default());
        }
        let spilled = memory.map(|memory| memory.referenced_prefixes(changes)).unwrap_or_default();
        if spilled.is_empty() && NewValueRecords::fit_one_entry(changes, stamp, limits) {
            return Ok(NewValueRecords::default());
        }
        let others = changes.extract_if(.., |change| new_value_prefix(change, stamp).is_none()).collect();
        Ok(NewValueRecords { spilled, changes: std::mem::replace(changes, others) })
    }

    /// Whether there are no records, either in memory or in the temporary file.
    pub fn is_empty(&self) -> bool {
        self.spilled.is_empty() && self.changes.is_empty()
    }

    /// Splits the records into chunks, one per log entry. The chunks must be logged in the returned order.
    pub fn into_chunks(
        self,
        limits: &NodeLimits,
        memory: Option<&SpillingMemoryBudget>,
    ) -> Result<Vec<StagedPortion>, ViewError> {
        let (mut remaining, bytes_max) = (self.changes.into_iter().peekable(), chunk_bytes_max(limits));
        let chunks = std::iter::from_fn(|| {
            let mut portion = vec![remaining.next()?];
            let mut bytes = portion[0].bytes_len();
            while portion.len() < limits.staged_records_max
                && let Some(change) = remaining.next_if(|next| bytes + next.bytes_len() <= bytes_max)
            {
                bytes += change.bytes_len();
                portion.push(change);
            }
            Some(portion)
        });
        let Some(memory) = memory else { return Ok(chunks.map(StagedPortion::in_memory).collect()) };
        let mut portions = memory.spilled_chunks_under(&self.spilled)?;
        portions.extend(memory.spill_excess(chunks));
        Ok(portions)
    }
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
        new: NewValueRecords,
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
            staged.portions.extend(range, new.into_chunks(limits, Some(memory))?);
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
