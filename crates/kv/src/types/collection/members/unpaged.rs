//! Reads an older stored form: collections from before feature level 16, which have no pages. No new collection has this form.
//!
//! The head has no layout. The generation is the seed of the hash, and every member has a record of its own. Writes
//! [convert](super::store) such a collection in small steps.

use std::ops::ControlFlow;

use super::layout::Layout;
use super::{place, split_place};
use crate::eval::stop::Stop;
use crate::types::collection::records::{Records, Table};

/// The count of single members in a collection without a layout. No command removes or adds so many.
const UNCOUNTED: u64 = u64::MAX / 2;

impl Layout {
    /// The layout that a head without one stands for.
    pub(super) fn unpaged(generation: u64) -> Layout {
        Layout { single: UNCOUNTED, converted: 0, merged: 0, ..Layout::new(generation) }
    }
}

/// Copies the records of a collection without a layout. Its members get new places, since their hashes depend on the generation.
pub(crate) fn copy_rehashed<'a>(records: &Records<'_>, mut copies: Records<'a>) -> Result<Records<'a>, Stop> {
    let layout = Layout::unpaged(copies.generation());
    records.each(&mut |rest, record| {
        match rest.strip_prefix(&[Table::Members as u8]).map(split_place) {
            Some((_, name)) => copies.put_parts(Table::Members, &place(layout.hash(name), name), &[record]),
            None => copies.put_at(rest, record),
        }
        copies.maybe_spill(&[]);
        ControlFlow::Continue(())
    })?;
    copies.maybe_spill_rest();
    Ok(copies)
}
