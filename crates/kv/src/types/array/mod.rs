//! [`Array`]: values at any of the indexes from 0 to 2^64 - 2, and a cursor for ARINSERT and ARRING.
//!
//! ```text
//! head    count | length | cursor | bytes of the values | slices | blocks | height (u8) | next id | root
//! ```
//!
//! The numbers are varints. The last three fields are the [`Tree`]. An array of up to 1 KiB has no generation: its root is its only [`leaf`].
//!
//! - [`commands`]: writes, and reads by index; [`ring`]: the commands that use the cursor;
//! - [`aggregate`]: AROP; [`grep`]: ARGREP, with [`regex`]; [`info`]: ARINFO.

mod aggregate;
mod commands;
pub(super) mod descriptor;
mod grep;
pub(super) mod handlers;
mod info;
mod leaf;
mod regex;
mod ring;
mod tree;

use std::ops::{ControlFlow, Range};

use bytes::{Buf, Bytes};
use dstore_numbers::{put_varint, take_varint};
use dstore_storage::layout::head::{Head, Kind};
use smallvec::SmallVec;

use self::tree::{Edit, Tree};
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::Records;

/// Redis keeps an array in *slices* of 2^12 indexes, and those in *blocks* of 2^23. ARINFO tells how many of each have elements.
const SLICE_BITS: u32 = 12;
const BLOCK_BITS: u32 = 23;

/// The work of setting an element, or of a reply for it, in the meter's bytes.
const ELEMENT_WORK: usize = 16;

/// The bytes of elements that [`Filler`] stores at once.
const FILLED_BYTES: usize = 1 << 20;

/// A deleted record takes about 800 bytes of memory until it is applied. A removal of more copies the other elements to a new generation.
const DELETED_RECORDS_MAX: u64 = 200_000;
/// So does a removal of more than this, if it takes most elements.
const FEW_DELETED_RECORDS: u64 = 1 << 14;

/// Receives the value of an element with its index.
type VisitValue<'v> = dyn FnMut(u64, &[u8]) -> Result<ControlFlow<()>, Stop> + 'v;

/// Indexes, and the direction in which a command goes through them.
#[derive(Clone)]
struct Span {
    indexes: Range<u64>,
    is_reverse: bool,
}

impl Span {
    const ALL: Span = Span { indexes: 0..u64::MAX, is_reverse: false };

    /// From one index to another, both included.
    fn between(from: u64, to: u64) -> Span {
        Span { indexes: from.min(to)..from.max(to) + 1, is_reverse: from > to }
    }

    fn len(&self) -> u64 {
        self.indexes.end - self.indexes.start
    }
}

/// The elements of an array, and their totals.
#[derive(Default)]
struct Elements<'a> {
    count: u64,
    /// The highest index with an element, plus one.
    len: u64,
    bytes: u64,
    slices: u64,
    blocks: u64,
    tree: Tree<'a>,
}

/// The array at a key, with the changes of a command.
struct Array<'a> {
    slot: Slot,
    elements: Elements<'a>,
    /// The index that ARINSERT writes next. `u64::MAX` is behind the last index.
    cursor: u64,
    expires_at_ms: Option<u64>,
    /// The version that it will get, if the command has begun a generation.
    version: Option<u64>,
}

impl Elements<'_> {
    /// Visits the elements in a span, until `visit` breaks or fails.
    fn each(&self, span: Span, visit: &mut VisitValue<'_>) -> Result<(), Stop> {
        self.tree.each(span.indexes, span.is_reverse, &mut |index, stored| {
            self.tree.with_text(index, stored, |value| visit(index, value))?
        })
    }

    /// Fails at once if the meter would stop a walk over a whole span. Work that is too long for the loop is then not done twice.
    fn expect_walk(&self, evaluation: &Evaluation<'_>, span: &Span) -> Result<(), Stop> {
        let outside = self.len - self.len.min(span.indexes.end).saturating_sub(span.indexes.start);
        // A leaf costs about twice its bytes. Long values are not in it.
        let element_bytes = 2 * (2 + (self.bytes / self.count.max(1)).min(8));
        Ok(evaluation.context.meter.expect(self.count.saturating_sub(outside).saturating_mul(element_bytes))?)
    }

    /// Whether the slice or block with this index has an element.
    fn is_used(&self, index: u64, bits: u32) -> Result<bool, Stop> {
        let (start, last) = (index >> bits << bits, index | ((1 << bits) - 1));
        if start >= self.len {
            return Ok(false);
        }
        Ok(last >= self.len - 1 || self.count == self.len || self.tree.first_index(start..last + 1, false)?.is_some())
    }

    /// Applies edits that set values. Returns how many indexes were empty.
    fn set(&mut self, edits: &[Edit<'_>]) -> Result<u64, Stop> {
        let (Some(first), Some(last)) = (edits.first(), edits.last()) else { return Ok(0) };
        let mut new_block = None;
        for slice in edits.chunk_by(|one, other| one.start >> SLICE_BITS == other.start >> SLICE_BITS) {
            let index = slice[0].start;
            if !self.is_used(index, SLICE_BITS)? {
                self.slices += 1;
                let is_first = new_block.replace(index >> BLOCK_BITS) != Some(index >> BLOCK_BITS);
                self.blocks += u64::from(is_first && !self.is_used(index, BLOCK_BITS)?);
            }
        }
        let mut added = edits.len() as u64;
        self.bytes += edits.iter().filter_map(|edit| edit.value).map(|value| value.len() as u64).sum::<u64>();
        self.tree.edit(edits, first.start >= self.len, &mut |_, bytes| {
            added -= 1;
            self.bytes -= bytes as u64;
        })?;
        self.count += added;
        self.len = self.len.max(last.end);
        Ok(added)
    }

    /// Whether one of these removals takes all elements.
    fn is_emptied_by(&self, edits: &[Edit<'_>]) -> Result<bool, Stop> {
        let top = edits.iter().find(|edit| edit.end >= self.len).filter(|top| top.end - top.start >= self.count);
        top.map_or(Ok(false), |top| Ok(self.tree.first_index(0..top.start, false)?.is_none()))
    }

    /// Whether to copy the elements that these removals leave, instead of deleting the others.
    fn is_rewritten_by(&self, edits: &[Edit<'_>]) -> Result<bool, Stop> {
        // The count below takes at least one element, and 128 bytes, for a record.
        let indexes: u64 = edits.iter().map(|edit| edit.end - edit.start).sum();
        if indexes.min((self.bytes + 2 * self.count) / 128) <= FEW_DELETED_RECORDS {
            return Ok(false);
        }
        let (records, elements) = self.tree.count_removed(edits, DELETED_RECORDS_MAX)?;
        Ok(records > DELETED_RECORDS_MAX || (records > FEW_DELETED_RECORDS && elements > self.count / 2))
    }

    /// Applies edits that remove elements. Returns their number.
    fn remove(&mut self, edits: &[Edit<'_>]) -> Result<u64, Stop> {
        let before = self.count;
        let (mut slices, mut lost_last) = (SmallVec::<[u64; 4]>::new(), false);
        self.tree.edit(edits, false, &mut |index, bytes| {
            self.count -= 1;
            self.bytes -= bytes as u64;
            lost_last |= index + 1 == self.len;
            if slices.last() != Some(&(index >> SLICE_BITS)) {
                slices.push(index >> SLICE_BITS);
            }
        })?;
        if lost_last {
            self.len = self.tree.first_index(0..self.len, true)?.map_or(0, |last| last + 1);
        }
        let mut last_block = None;
        for index in slices.into_iter().map(|slice| slice << SLICE_BITS) {
            if !self.is_used(index, SLICE_BITS)? {
                self.slices -= 1;
                let is_first = last_block.replace(index >> BLOCK_BITS) != Some(index >> BLOCK_BITS);
                self.blocks -= u64::from(is_first && !self.is_used(index, BLOCK_BITS)?);
            }
        }
        Ok(before - self.count)
    }
}

impl<'a> Array<'a> {
    /// The array at a key; an empty one if there is none.
    fn open(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Array<'a>, Stop> {
        let slot = evaluation.open_as(Kind::Array, key)?;
        let Some(record) = slot.live() else { return Ok(Array::new(slot, None)) };
        let records = record.head.generation.map(|number| Records::new(evaluation.view, slot.data_key(), number));
        let (elements, cursor) =
            decode(record.value(evaluation.view)?, records).ok_or_else(|| Record::corrupt(slot.data_key()))?;
        Ok(Array { expires_at_ms: slot.expires_at_ms(), slot, elements, cursor, version: None })
    }

    /// An empty array that replaces the value in a slot.
    fn new(slot: Slot, expires_at_ms: Option<u64>) -> Array<'a> {
        Array { slot, elements: Elements::default(), cursor: 0, expires_at_ms, version: None }
    }

    fn is_empty(&self) -> bool {
        self.elements.count == 0
    }

    /// Applies edits that set values at ascending indexes. Returns how many of these were empty.
    fn set(&mut self, evaluation: &mut Evaluation<'a>, edits: &[Edit<'_>]) -> Result<u64, Stop> {
        if self.elements.tree.outgrows_head(edits) {
            // Each record would have a copy of the key.
            evaluation.check_key(&self.slot)?;
            let version = *self.version.insert(evaluation.next_version());
            self.elements.tree.move_to(Records::new(evaluation.view, self.slot.data_key(), version))?;
        }
        evaluation.spend(edits.len() * ELEMENT_WORK)?;
        self.elements.set(edits)
    }

    /// Applies edits that remove elements. Returns their number. The sweep deletes the records of a generation that this ends.
    fn remove(&mut self, evaluation: &mut Evaluation<'a>, edits: &[Edit<'_>]) -> Result<u64, Stop> {
        if self.elements.is_emptied_by(edits)? {
            return Ok(std::mem::take(&mut self.elements).count);
        }
        if !self.elements.is_rewritten_by(edits)? {
            return self.elements.remove(edits);
        }
        let (old, mut filler) = (std::mem::take(&mut self.elements), Filler::default());
        let starts = [0].into_iter().chain(edits.iter().map(|edit| edit.end));
        for (start, end) in starts.zip(edits.iter().map(|edit| edit.start).chain([u64::MAX])) {
            old.each(Span { indexes: start..end, is_reverse: false }, &mut |index, value| {
                filler.push(evaluation, self, index, value).map(ControlFlow::Continue)
            })?;
        }
        filler.finish(evaluation, self)?;
        Ok(old.count - self.elements.count)
    }

    /// Stores the changes. An array without elements is removed.
    fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.is_empty() {
            evaluation.remove(&self.slot);
            return Ok(());
        }
        let Elements { count, len, bytes, slices, blocks, tree } = self.elements;
        let mut fields = Vec::with_capacity(64);
        for number in [count, len, self.cursor, bytes, slices, blocks] {
            put_varint(&mut fields, number);
        }
        let root = tree.encode(&mut fields);
        let version = self.version.unwrap_or_else(|| evaluation.next_version());
        let head = Head { generation: tree.generation(), ..Head::of(Kind::Array, version, self.expires_at_ms) };
        evaluation.put_whole(self.slot, head, [&fields, root])?;
        if let Some(records) = tree.into_records() {
            records.store(&mut evaluation.changes);
        }
        Ok(())
    }
}

/// Reads the elements and the cursor from the value of a head.
fn decode(mut stored: Bytes, records: Option<Records<'_>>) -> Option<(Elements<'_>, u64)> {
    let (mut rest, mut numbers) = (&stored[..], [0; 6]);
    for number in &mut numbers {
        *number = take_varint(&mut rest)?;
    }
    stored.advance(stored.len() - rest.len());
    let [count, len, cursor, bytes, slices, blocks] = numbers;
    Some((Elements { count, len, bytes, slices, blocks, tree: Tree::decode(records, stored)? }, cursor))
}

/// Fills an array that the command has created, and that may outgrow its memory.
#[derive(Default)]
struct Filler {
    /// The index of each waiting element, and where its value is in `values`.
    waiting: Vec<(u64, Range<usize>)>,
    values: Vec<u8>,
}

impl Filler {
    /// Adds an element. It replaces an earlier one with the same index.
    fn push<'a>(
        &mut self,
        evaluation: &mut Evaluation<'a>,
        array: &mut Array<'a>,
        index: u64,
        value: &[u8],
    ) -> Result<(), Stop> {
        self.waiting.push((index, self.values.len()..self.values.len() + value.len()));
        self.values.extend_from_slice(value);
        if self.values.len() + self.waiting.len() * size_of::<Edit<'_>>() < FILLED_BYTES {
            return Ok(());
        }
        self.flush(evaluation, array)?;
        Ok(array.elements.tree.maybe_spill()?)
    }

    /// Completes the array.
    fn finish<'a>(mut self, evaluation: &mut Evaluation<'a>, array: &mut Array<'a>) -> Result<(), Stop> {
        self.flush(evaluation, array)?;
        array.elements.tree.maybe_spill_rest();
        Ok(())
    }

    /// Stores the waiting elements.
    fn flush<'a>(&mut self, evaluation: &mut Evaluation<'a>, array: &mut Array<'a>) -> Result<(), Stop> {
        let edits = self.waiting.drain(..).map(|(index, place)| Edit::set(index, &self.values[place]));
        array.set(evaluation, &in_order(edits.collect()))?;
        self.values.clear();
        Ok(())
    }
}

/// Sorts edits that set values. Of several for one index, the last one stays.
fn in_order(mut edits: Vec<Edit<'_>>) -> Vec<Edit<'_>> {
    edits.sort_by_key(|edit| edit.start);
    edits.dedup_by(|later, earlier| {
        let is_same = later.start == earlier.start;
        if is_same {
            *earlier = *later;
        }
        is_same
    });
    edits
}
