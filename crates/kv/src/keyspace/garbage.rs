//! Finds and measures the garbage that awaits the [sweep](super::sweep), so that quotas can leave it out.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_storage::Direction;
use dstore_storage::layout::{Generation, collection, key, local};

use super::sweep::walk_index;
use crate::eval::change::Owner;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::size::size_of_record;
use crate::eval::view::View;
use crate::types::garbage;

/// The keys of the records in a range's expiry index that name garbage, and are due before `end_ms`. Stops early once `is_wanted` returns
/// false.
///
/// # Errors
/// If the view fails.
pub fn garbage_records(
    view: &dyn View,
    owner: &Owner,
    end_ms: u64,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Vec<Bytes>, ViewError> {
    let mut found = Vec::new();
    walk_index(view, owner.range, 0, end_ms, &mut |due_ms, named| {
        if key::is_head(named) == Ok(false) {
            found.push(local::expiry_key(owner.range, due_ms, named));
        }
        if is_wanted() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(found)
}

/// The size of the garbage that a record of the expiry index names, as `maxmemory` counts it. Reads all of it, unless `is_wanted` returns
/// false meanwhile.
///
/// # Errors
/// If the view fails, or `named` names no garbage.
pub fn garbage_bytes(view: &dyn View, named: &[u8], is_wanted: &dyn Fn() -> bool) -> Result<u64, ViewError> {
    let head = key::head(named).map_err(|error| ViewError::corrupt(named, error))?;
    let sub = &named[head.len()..];
    if let Some(generation) = collection::decode_detached(sub) {
        return garbage::bytes(view, head, generation, is_wanted);
    }
    let orphans = Generation::decode_whole(sub).ok_or_else(|| ViewError::corrupt(named, CorruptReason::ExpiryIndex))?;
    let (span, mut bytes) = (orphans.span(head), 0);
    view.scan(&span.start..&span.end, Direction::Forward, &mut |key, record| {
        bytes += size_of_record(key, record);
        if is_wanted() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(bytes)
}
