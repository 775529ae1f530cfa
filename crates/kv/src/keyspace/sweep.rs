//! The sweep: frees the space of expired keys, and of *garbage*: orphaned sub-records, and what bulk removals have left in collections.
//!
//! The leader asks [`next_deadline`] when to sweep; then it evaluates [`sweep`] and logs the effects like those of a
//! command. Nothing else removes expired keys: they are invisible at once and removed soon after.
//!
//! The expiry index names both, in one order. A sweep walks it twice, in two *lanes* with their own positions and limits. So garbage never
//! delays a deadline.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::layout::{Generation, Stamp, collection, key, local};
use dstore_storage::{Direction, RangeId, WriteOp};

use crate::eval::change::{Change, Changes, Owner, chunks_removed_at_once, put_or_delete, settle};
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::events::KeyspaceEvent;
use crate::eval::stale_series::removed_series;
use crate::eval::sweep_room::{DELETION_BYTES, SweepLimits, SweepRoom};
use crate::eval::value::{Record, head_key};
use crate::eval::view::View;
use crate::keyspace::events::of_sweep;
use crate::types::{garbage, hash};

/// A sweep stores so much of the key at which the next one goes on. Any beginning of that key will do.
const RESUME_KEY_BYTES_MAX: usize = 256;

/// The deadlines of keys are signed integers, so they are below this one. The records of receipts lie behind it.
const KEY_DEADLINES_END_MS: u64 = i64::MAX.cast_unsigned() + 1;

/// A lane passes over at most so many index records of the other one in a sweep.
const PASSED_RECORDS_MAX: usize = 8_192;

/// A place in the expiry index.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexPlace {
    /// The deadline.
    ms: u64,
    /// Among the keys with that deadline; empty before the first.
    data_key: Bytes,
}

/// Before all keys with this deadline.
impl From<u64> for IndexPlace {
    fn from(ms: u64) -> IndexPlace {
        IndexPlace { ms, data_key: Bytes::new() }
    }
}

/// Where each lane of a sweep begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SweepPosition {
    deadlines: IndexPlace,
    garbage: IndexPlace,
}

/// Before all index records with this deadline.
impl From<u64> for SweepPosition {
    fn from(ms: u64) -> SweepPosition {
        SweepPosition { deadlines: ms.into(), garbage: ms.into() }
    }
}

impl SweepPosition {
    /// No index record has an earlier deadline.
    pub fn ms(&self) -> u64 {
        self.deadlines.ms.min(self.garbage.ms)
    }

    /// Moves back before the index records with this deadline, unless it is there already.
    pub fn rewind(&mut self, ms: u64) {
        for place in [&mut self.deadlines, &mut self.garbage].into_iter().filter(|place| ms <= place.ms) {
            *place = ms.into();
        }
    }

    /// Both lanes before the index record with this deadline and key.
    pub fn at(ms: u64, data_key: &[u8]) -> SweepPosition {
        let place = IndexPlace { ms, data_key: Bytes::copy_from_slice(data_key) };
        SweepPosition { deadlines: place.clone(), garbage: place }
    }

    /// The earlier place of each lane.
    #[must_use]
    pub fn min(self, other: SweepPosition) -> SweepPosition {
        SweepPosition { deadlines: self.deadlines.min(other.deadlines), garbage: self.garbage.min(other.garbage) }
    }

    /// Passes over the work of `sweep`: the smallest sweep from here, whose effects cannot be logged.
    pub fn pass_over(&mut self, sweep: &Sweep) {
        let (place, resume) = match sweep.has_deadlines {
            true => (&mut self.deadlines, &sweep.resume.deadlines),
            false => (&mut self.garbage, &sweep.resume.garbage),
        };
        *place = resume.clone().max((place.ms + 1).into());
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
    /// Whether the lane of deadlines has removed anything.
    has_deadlines: bool,
}

/// Finds due records of the expiry index within `limits`, and what must be removed with them, for an entry at `stamp`. A record of garbage
/// counts like an index record, so a large value is removed in several sweeps.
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
    limits: impl Into<SweepLimits>,
) -> Result<Sweep, ViewError> {
    let (from, limits) = (from.into(), limits.into());
    let mut deadlines = Removal::new(view, owner.range, stamp, limits);
    let deadline_left = deadlines.walk(&from.deadlines, Lane::Deadlines)?;
    let has_deadlines = !deadlines.effects.is_empty() || !deadlines.changes.is_empty();
    let records_max = if has_deadlines && limits.records_max == 1 { 0 } else { limits.records_max };
    let mut garbage = Removal::new(view, owner.range, stamp, SweepLimits { records_max, ..limits });
    let garbage_left = garbage.walk(&from.garbage, Lane::Garbage)?;

    let Removal { mut effects, changes, fields, .. } = deadlines;
    effects.append(&mut garbage.effects);
    let keys_removed =
        changes.iter().filter(|change| matches!(change, Change::Key { record: None, .. })).count() as u64;
    let series = removed_series(&changes).cloned().collect();
    let happened = of_sweep(&changes, fields, stamp);
    settle(changes, owner, stamp, view, &mut effects)?;
    let (more, end) = (deadline_left.is_some() || garbage_left.is_some(), IndexPlace::from(stamp.ms() + 1));
    // If nothing is logged, no entry keeps later stamps, and the deadlines they set, above this one.
    let resume = match effects.is_empty() {
        true => from,
        false => SweepPosition {
            deadlines: deadline_left.unwrap_or_else(|| end.clone()),
            garbage: garbage_left.unwrap_or(end),
        },
    };
    Ok(Sweep { effects, keys_removed, series, happened, resume, more, has_deadlines })
}

/// The index records that one walk of a sweep handles.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Those that name a head: the deadlines of keys and fields.
    Deadlines,
    /// Those that name a generation, or its list of garbage.
    Garbage,
}

/// The removals of one lane.
struct Removal<'a> {
    view: &'a dyn View,
    range: RangeId,
    stamp: Stamp,
    /// Removals of index records without a key, and of garbage.
    effects: Vec<WriteOp>,
    /// Expired keys, and hashes with expired fields.
    changes: Changes,
    /// The expired fields of each hash.
    fields: BTreeMap<Bytes, Vec<Bytes>>,
    /// The collections whose garbage is all deleted. The index may name one several times.
    swept: Vec<Bytes>,
    room: SweepRoom,
}

impl<'a> Removal<'a> {
    fn new(view: &'a dyn View, range: RangeId, stamp: Stamp, limits: SweepLimits) -> Removal<'a> {
        let (effects, changes, fields, swept) = Default::default();
        Removal { view, range, stamp, effects, changes, fields, swept, room: SweepRoom::new(limits) }
    }

    /// Removes the due records of a lane while there is room. Returns where the lane must go on, if it has not reached the end.
    fn walk(&mut self, from: &IndexPlace, lane: Lane) -> Result<Option<IndexPlace>, ViewError> {
        let (mut due, mut passed, mut left) = (Vec::new(), 0, None);
        walk_index(self.view, self.range, from.clone(), self.stamp.ms() + 1, &mut |ms, data_key| {
            let place = || IndexPlace { ms, data_key: Bytes::copy_from_slice(data_key) };
            let is_own = (key::is_head(data_key) == Ok(true)) == (lane == Lane::Deadlines);
            if passed == PASSED_RECORDS_MAX || (is_own && due.len() == self.room.records) {
                left = Some(place());
                return ControlFlow::Break(());
            }
            due.extend(is_own.then(place));
            passed += usize::from(!is_own);
            ControlFlow::Continue(())
        })?;
        for place in due {
            let is_removed = match lane {
                Lane::Deadlines => self.remove_expired(place.ms, &place.data_key)?,
                Lane::Garbage => self.remove_garbage(place.ms, &place.data_key)?,
            };
            if !is_removed {
                return Ok(Some(place));
            }
        }
        Ok(left)
    }

    /// Removes a due index record of a head, with the key or the fields that have expired. False if there was no room for everything.
    fn remove_expired(&mut self, deadline_ms: u64, data_key: &Bytes) -> Result<bool, ViewError> {
        if !self.room.has_room() {
            return Ok(false);
        }
        let deletion_bytes = data_key.len() + DELETION_BYTES;
        // The index is only a hint; the head decides. A key with another deadline has another index record. If that is
        // due too, it removes the key: no key is removed twice in one sweep.
        match Record::get(self.view, data_key)? {
            Some(Record { head, .. }) if head.expires_at_ms == Some(deadline_ms) => {
                let chunks = chunks_removed_at_once(&head).unwrap_or(0) as usize;
                // The head, its index record, and its chunks or the index record of its orphans.
                if !self.room.take((2 + chunks.max(head.generation.map_or(0, |_| 1))) * deletion_bytes) {
                    return Ok(false);
                }
                self.room.records = self.room.records.saturating_sub(chunks);
                self.changes.push(Change::Key { key: data_key.clone(), record: None, was: Some(head) });
            }
            Some(Record { head, .. })
                if head.members_expire_from_ms == Some(deadline_ms) && !head.expired_at(self.stamp.ms()) =>
            {
                let swept = hash::sweep::sweep(self.view, data_key, self.stamp, &mut self.room)?;
                self.room.force(swept.changes.first().map_or(0, Change::bytes_len) + 2 * deletion_bytes);
                self.changes.extend(swept.changes);
                self.fields.insert(data_key.clone(), swept.fields);
                return Ok(!swept.more);
            }
            _ if !self.room.take(deletion_bytes) => return Ok(false),
            _ => self.effects.push(WriteOp::Delete { key: local::expiry_key(self.range, deadline_ms, data_key) }),
        }
        Ok(true)
    }

    /// Removes a due index record of garbage, with that garbage. False if there was no room for everything: then the index record stays.
    fn remove_garbage(&mut self, due_ms: u64, named: &Bytes) -> Result<bool, ViewError> {
        if !self.room.has_room() {
            return Ok(false);
        }
        let index_key = local::expiry_key(self.range, due_ms, named);
        let decoded = key::decode(named).map_err(|error| ViewError::corrupt(named, error))?;
        let data_key = head_key(named, decoded.sub);
        let position = if let Some(generation) = collection::decode_detached(decoded.sub) {
            if !self.swept.contains(named) && !self.remove_within(data_key, generation)? {
                return Ok(false);
            }
            self.swept.push(named.clone());
            None
        } else {
            let orphans = Generation::decode_whole(decoded.sub)
                .ok_or_else(|| ViewError::corrupt(&index_key, CorruptReason::ExpiryIndex))?;
            let span = orphans.span(data_key);
            // The previous sweep stored where it stopped, so that its deleted records are not scanned again.
            let from = self.view.get(&index_key)?.unwrap_or_default();
            self.remove_orphans([&span.start[..], &from].concat()..span.end)?.map(|next| {
                let next = &next[span.start.len()..];
                Bytes::copy_from_slice(&next[..next.len().min(RESUME_KEY_BYTES_MAX)])
            })
        };
        let is_done = position.is_none();
        // The index record of orphans changes even without room for it. The live export recognizes a sweep by this change.
        self.room.force(index_key.len() + DELETION_BYTES);
        self.effects.push(put_or_delete(index_key, position));
        Ok(is_done)
    }

    /// Removes garbage within a collection up to the limit. Returns whether none is left.
    fn remove_within(&mut self, data_key: &[u8], generation: u64) -> Result<bool, ViewError> {
        let mut changes = Changes::new();
        let is_done = garbage::sweep(self.view, data_key, generation, &mut self.room, &mut changes)?;
        // Not settled: that would name the collection in the index again.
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
        self.view.scan(&span.start..&span.end, Direction::Forward, &mut |sub_key, record| {
            if !room.take_record(sub_key.len(), record.len()) {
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
    from: impl Into<IndexPlace>,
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
