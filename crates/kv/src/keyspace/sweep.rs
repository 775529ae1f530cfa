//! The sweep: frees the space of expired keys, of orphaned sub-records, and of the detached pages of sorted sets.
//!
//! The leader asks [`next_deadline`] when to sweep; then it evaluates [`sweep`] and logs the effects like those of a
//! command. Nothing else removes expired keys: they are invisible at once and removed soon after.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::layout::{Generation, Stamp, collection, key, local};
use dstore_storage::{Direction, RangeId, WriteOp};

use crate::eval::change::{Change, Changes, Owner, chunks_removed_at_once, put_or_delete, settle};
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::events::KeyspaceEvent;
use crate::eval::stale_series::removed_series;
use crate::eval::sweep_room::SweepRoom;
use crate::eval::value::{Record, head_key};
use crate::eval::view::View;
use crate::keyspace::events::of_sweep;
use crate::types::{hash, zset};

/// A sweep stores so much of the key at which the next one goes on. Any beginning of that key will do.
const RESUME_KEY_BYTES_MAX: usize = 256;

/// The deadlines of keys are signed integers, so they are below this one. The records of receipts lie behind it.
const KEY_DEADLINES_END_MS: u64 = i64::MAX.cast_unsigned() + 1;

/// A place in the expiry index.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SweepPosition {
    /// The deadline.
    pub ms: u64,
    /// Among the keys with that deadline; empty before the first.
    data_key: Bytes,
}

/// Before all keys with this deadline.
impl From<u64> for SweepPosition {
    fn from(ms: u64) -> SweepPosition {
        SweepPosition { ms, data_key: Bytes::new() }
    }
}

/// The result of a sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Sweep {
    /// Removes the due index records with their expired keys and orphans. Empty if nothing was due.
    pub effects: Vec<WriteOp>,
    /// Number of removed keys.
    pub keys_removed: u64,
    /// The data keys of the time series among them, for [`StaleSeries`](crate::StaleSeries).
    pub series: Vec<Bytes>,
    /// Keyspace events of the sweep.
    pub happened: Vec<KeyspaceEvent>,
    /// Where the next sweep may start: no index record is before it. See [`sweep`].
    pub resume: SweepPosition,
    /// Whether the limit was reached and more may be due: sweep again.
    pub more: bool,
}

/// Finds up to `index_records_max` due records of the expiry index, and what must be removed with them, for an entry at
/// `stamp`. An orphan counts like an index record, so a large value is removed in several sweeps. Fewer are removed if they are long.
///
/// `from` avoids scanning the engine's tombstones from earlier sweeps. 0 is always correct. So is the `resume` of
/// the previous sweep, once its effects are in an entry with this stamp: commands only set deadlines after their own
/// stamp, and later stamps are higher. A leader that steps down must reset it, since its entry may be lost.
///
/// # Errors
/// If the view fails.
pub fn sweep(
    view: &dyn View,
    owner: &Owner,
    stamp: Stamp,
    from: impl Into<SweepPosition>,
    index_records_max: usize,
) -> Result<Sweep, ViewError> {
    let (now_ms, from) = (stamp.ms(), from.into());
    let mut due: Vec<(u64, Bytes)> = Vec::new();
    let mut more = false;
    walk_index(view, owner.range, from.clone(), now_ms + 1, &mut |deadline_ms, data_key| {
        if due.len() == index_records_max {
            more = true;
            return ControlFlow::Break(());
        }
        due.push((deadline_ms, Bytes::copy_from_slice(data_key)));
        ControlFlow::Continue(())
    })?;

    let nothing_due = due.is_empty();
    let (range, room) = (owner.range, SweepRoom::new(index_records_max));
    let mut removal = Removal {
        view,
        range,
        stamp,
        effects: Vec::new(),
        changes: Changes::new(),
        fields: BTreeMap::new(),
        swept_sets: Vec::new(),
        room,
    };
    // Nothing is logged, so no entry keeps later stamps, and the deadlines they set, above this one.
    let mut resume = if nothing_due { from } else { (now_ms + 1).into() };
    for (deadline_ms, data_key) in due {
        let is_removed = removal.remove(deadline_ms, data_key.clone())?;
        if more || !is_removed {
            (more, resume) = (true, SweepPosition { ms: deadline_ms, data_key });
        }
        if !is_removed {
            break;
        }
    }
    let Removal { mut effects, changes, fields, .. } = removal;
    let keys_removed =
        changes.iter().filter(|change| matches!(change, Change::Key { record: None, .. })).count() as u64;
    let series = removed_series(&changes).cloned().collect();
    let happened = of_sweep(&changes, fields, stamp);
    settle(changes, owner, stamp, view, &mut effects)?;
    Ok(Sweep { effects, keys_removed, series, happened, resume, more })
}

/// The removals of a sweep.
struct Removal<'a> {
    view: &'a dyn View,
    range: RangeId,
    stamp: Stamp,
    /// Removals of index records without a key, and of orphans.
    effects: Vec<WriteOp>,
    /// Expired keys, and hashes with expired fields.
    changes: Changes,
    /// The expired fields of each hash.
    fields: BTreeMap<Bytes, Vec<Bytes>>,
    /// The sorted sets whose detached pages are all deleted. The index may name one several times.
    swept_sets: Vec<Bytes>,
    room: SweepRoom,
}

impl Removal<'_> {
    /// Removes a due index record and what it names. False if the limit did not allow everything: then the index record
    /// stays.
    fn remove(&mut self, deadline_ms: u64, data_key: Bytes) -> Result<bool, ViewError> {
        self.room.is_unused = self.effects.is_empty() && self.changes.is_empty();
        let index_key = local::expiry_key(self.range, deadline_ms, &data_key);
        let decoded = key::decode(&data_key).map_err(|error| ViewError::corrupt(&data_key, error))?;
        if let Some(generation) = collection::decode_detached(decoded.sub) {
            if !self.swept_sets.contains(&data_key)
                && !self.remove_detached(head_key(&data_key, decoded.sub), generation)?
            {
                return Ok(false);
            }
            self.swept_sets.push(data_key.clone());
        } else if !decoded.sub.is_empty() {
            let orphans = Generation::decode_whole(decoded.sub)
                .ok_or_else(|| ViewError::corrupt(&index_key, CorruptReason::ExpiryIndex))?;
            let span = orphans.span(head_key(&data_key, decoded.sub));
            // The previous sweep stored where it stopped, so that its deleted records are not scanned again.
            let from = self.view.get(&index_key)?.unwrap_or_default();
            let left = self.remove_orphans([&span.start[..], &from].concat()..span.end)?;
            let position = left.map(|next| {
                let next = &next[span.start.len()..];
                Bytes::copy_from_slice(&next[..next.len().min(RESUME_KEY_BYTES_MAX)])
            });
            let is_done = position.is_none();
            // The index record changes even without room for it. The live export recognizes a sweep by this change.
            self.effects.push(put_or_delete(index_key, position));
            self.room.records = self.room.records.saturating_sub(1);
            return Ok(is_done);
        }
        let Some(records) = self.room.records.checked_sub(1) else {
            return Ok(false);
        };
        self.room.records = records;
        // The index is only a hint; the head decides. A key with another deadline has another index record. If that is
        // due too, it removes the key: no key is removed twice in one sweep.
        let record = if decoded.sub.is_empty() { Record::get(self.view, &data_key)? } else { None };
        match record {
            Some(Record { head, .. }) if head.expires_at_ms == Some(deadline_ms) => {
                self.room.records = records.saturating_sub(chunks_removed_at_once(&head).unwrap_or(0) as usize);
                self.changes.push(Change::Key { key: data_key, record: None, was: Some(head) });
            }
            Some(Record { head, .. })
                if head.members_expire_from_ms == Some(deadline_ms) && !head.expired_at(self.stamp.ms()) =>
            {
                self.room.records = records.max(1);
                let swept = hash::sweep::sweep(self.view, &data_key, self.stamp, &mut self.room)?;
                self.changes.extend(swept.changes);
                self.fields.insert(data_key.clone(), swept.fields);
                return Ok(!swept.more);
            }
            _ => self.effects.push(WriteOp::Delete { key: index_key }),
        }
        Ok(true)
    }

    /// Removes detached pages of a sorted set up to the limit. Returns whether none is left.
    fn remove_detached(&mut self, data_key: &[u8], generation: u64) -> Result<bool, ViewError> {
        let mut changes = Changes::new();
        let is_done = zset::sweep(self.view, data_key, generation, &mut self.room, &mut changes)?;
        // Not settled: that would name the set in the index again.
        for change in changes {
            let Change::Sub { key, record } = change else { unreachable!("the head stays") };
            self.effects.push(put_or_delete(key, record));
        }
        Ok(is_done)
    }

    /// Removes the sub-records in `span` up to the limit. Returns the first one left.
    fn remove_orphans(&mut self, span: Range<Vec<u8>>) -> Result<Option<Vec<u8>>, ViewError> {
        let (room, effects) = (&mut self.room, &mut self.effects);
        let mut left = None;
        self.view.scan(&span.start..&span.end, Direction::Forward, &mut |sub_key, _| {
            if !room.take_member(sub_key.len()) {
                left = Some(sub_key.to_vec());
                return ControlFlow::Break(());
            }
            effects.push(WriteOp::Delete { key: Bytes::copy_from_slice(sub_key) });
            ControlFlow::Continue(())
        })?;
        Ok(left)
    }
}

/// The earliest deadline of a key or an orphan at or after `from_ms` (see [`sweep`]).
///
/// # Errors
/// If the view fails.
pub fn next_deadline(view: &dyn View, range: RangeId, from_ms: u64) -> Result<Option<u64>, ViewError> {
    let mut first = None;
    walk_index(view, range, from_ms, KEY_DEADLINES_END_MS, &mut |deadline_ms, _| {
        first = Some(deadline_ms);
        ControlFlow::Break(())
    })?;
    Ok(first)
}

/// Visits the index records from a position on with deadlines before `to_ms`, ordered by time.
pub(crate) fn walk_index(
    view: &dyn View,
    range: RangeId,
    from: impl Into<SweepPosition>,
    to_ms: u64,
    visit: &mut dyn FnMut(u64, &[u8]) -> ControlFlow<()>,
) -> Result<(), ViewError> {
    let from = from.into();
    let start = [&local::expiry_bound(range, from.ms)[..], &from.data_key].concat();
    let end = local::expiry_bound(range, to_ms);
    if start[..] >= end[..] {
        return Ok(());
    }
    let mut bad = None;
    view.scan(&start..&end, Direction::Forward, &mut |key, _| match local::decode_expiry(key) {
        Some((deadline_ms, data_key)) => visit(deadline_ms, data_key),
        None => {
            bad = Some(ViewError::corrupt(key, CorruptReason::ExpiryIndex));
            ControlFlow::Break(())
        }
    })?;
    bad.map_or(Ok(()), Err)
}
