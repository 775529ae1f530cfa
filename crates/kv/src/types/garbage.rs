//! The *garbage* within a collection that lives: the records that a bulk removal has left to the sweep. This module deletes and measures it.
//!
//! A sorted set queues its [detached pages](super::zset::detached). A list or a stream has [dead spans](super::collection::dead_spans).

use std::ops::ControlFlow;

use dstore_storage::layout::head::Kind;

use super::collection::dead_spans::{DeadSpan, FLAG_DEAD_SPANS};
use super::collection::records::Records;
use super::{stream, zset};
use crate::eval::change::Changes;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::sweep_room::{DELETION_BYTES, SweepRoom};
use crate::eval::value::Record;
use crate::eval::view::View;

/// A record to delete: its key without the part up to the generation, and the size of its value.
pub(crate) type DeadRecord = (Vec<u8>, usize);

/// The head at `data_key`, if it names this generation. Otherwise all records of the generation are orphans.
fn head_of(view: &dyn View, data_key: &[u8], generation: u64) -> Result<Option<Record>, ViewError> {
    Ok(Record::get(view, data_key)?.filter(|record| record.head.generation == Some(generation)))
}

fn view_error(stop: Stop, data_key: &[u8]) -> ViewError {
    match stop {
        Stop::View(error) => error,
        Stop::Reply(_) | Stop::Own(..) | Stop::NeedsTime => ViewError::corrupt(data_key, CorruptReason::Collection),
    }
}

/// Visits each record of a span with those that die with it, while `visit` returns true. Returns the key of the first record that is left.
fn each_dead(
    records: &Records<'_>,
    span: &DeadSpan,
    mut visit: impl FnMut(Vec<DeadRecord>) -> bool,
) -> Result<Option<Vec<u8>>, ViewError> {
    let mut left = Ok(None);
    records.scan_dead(span, &mut |key, value| {
        left = stream::dead::dependents(records, span, key, value).map(|mut dead| {
            dead.push((key.to_vec(), value.len()));
            (!visit(dead)).then(|| key.to_vec())
        });
        if matches!(left, Ok(None)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    left
}

/// Deletes garbage of a generation of the collection at `data_key`, while there is room. Returns whether none is left.
pub(crate) fn sweep(
    view: &dyn View,
    data_key: &[u8],
    generation: u64,
    room: &mut SweepRoom,
    changes: &mut Changes,
) -> Result<bool, ViewError> {
    let Some(head) = head_of(view, data_key, generation)? else { return Ok(true) };
    if head.head.kind == Kind::SortedSet {
        return zset::sweep(view, &head, generation, room, changes).map_err(|stop| view_error(stop, data_key));
    }
    let mut records = Records::open(view, data_key, generation, FLAG_DEAD_SPANS)?;
    let prefix_len = records.prefix_len();
    while let Some(span) = records.dead_spans().first().filter(|_| room.records > 0).cloned() {
        let mut doomed = Vec::new();
        let left = each_dead(&records, &span, |dead| {
            let key_bytes: usize = dead.iter().map(|(key, _)| prefix_len + key.len() + DELETION_BYTES).sum();
            let has_room = room.take_record(key_bytes - DELETION_BYTES, dead.iter().map(|(_, bytes)| bytes).sum());
            if has_room {
                room.records = room.records.saturating_sub(dead.len() - 1);
                doomed.extend(dead);
            }
            has_room
        })?;
        if left.is_some() && doomed.is_empty() {
            break;
        }
        room.records = if left.is_some() { 0 } else { room.records.saturating_sub(1) };
        records.delete_dead(doomed.iter().map(|(key, _)| &key[..]), left);
    }
    let is_done = records.dead_spans().is_empty();
    records.store(changes);
    Ok(is_done)
}

/// The size of that garbage, as `maxmemory` counts it. For a sorted set it is an estimate, since dead members share pages with live ones.
/// Stops early once `is_wanted` returns false.
pub(crate) fn bytes(
    view: &dyn View,
    data_key: &[u8],
    generation: u64,
    is_wanted: &dyn Fn() -> bool,
) -> Result<u64, ViewError> {
    let Some(head) = head_of(view, data_key, generation)? else { return Ok(0) };
    if head.head.kind == Kind::SortedSet {
        return zset::detached_bytes(view, &head, generation, is_wanted).map_err(|stop| view_error(stop, data_key));
    }
    let records = Records::open(view, data_key, generation, FLAG_DEAD_SPANS)?;
    let (overhead, mut bytes) = (records.prefix_len() + RECORD_OVERHEAD_BYTES, 0);
    let Some(spans) = records.dead() else { return Ok(0) };
    for span in spans.all() {
        each_dead(&records, span, |dead| {
            // A record that dies with another may lie in a span of its own, and counts there.
            let here = dead.iter().filter(|(key, _)| spans.at(key).is_none_or(|found| found == span));
            bytes += here.map(|(key, value_bytes)| (overhead + key.len() + value_bytes) as u64).sum::<u64>();
            is_wanted()
        })?;
    }
    Ok(bytes)
}
