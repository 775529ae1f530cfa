//! [`PendingBits`]: bits that are set in a Bloom filter, but not yet in its pages.
//!
//! An item sets about eight bits, each in another page, and a record costs far more than its bytes. So the positions of new bits travel
//! down a *buffer tree* (Arge, 1995) in batches. They begin in the head. A full buffer is *flushed*: each of its positions is appended to the
//! buffer of the level below that covers it. Level 1 is flushed into the pages. An item then changes about one record besides the head.
//!
//! ```text
//!  head ──> level 3: 2 MiB each ──> level 2: 128 KiB ──> level 1: 8 KiB ──> pages        for an array of up to 8 MiB
//!
//!  head               position (u64, little-endian) ...
//!  table SketchBits   level << 29 | number (u32)  =  low half of a position (u32, little-endian) ...
//! ```
//!
//! A bit is set if its page has it, or any buffer above that page. So a bit that is not set takes a lookup on each level. Positions are
//! not sorted, and may repeat. The levels and their spans are part of the stored format; the capacities are not.

use std::cmp::Reverse;
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::Direction;

use crate::eval::stop::Stop;
use crate::types::collection::records::{Records, Table};

/// The head is flushed at so many positions. Each command logs it, so it is short.
const HEAD_POSITIONS_MAX: usize = 96;
/// A buffer is due at so many positions. Its bytes then cost about as much to write as a record does.
const BUFFER_POSITIONS_MAX: usize = 512;
/// A buffer is half full on average.
pub(super) const BUFFER_BYTES_MEAN: usize = BUFFER_POSITIONS_MAX / 2 * size_of::<Entry>();
/// Sibling buffers fill at the same pace. So a flush goes on into only so many of them, the fullest, or one item could rewrite the whole
/// filter. One would just keep up; the second clears the backlog.
const FLUSHED_CHILDREN_MAX: usize = 2;

/// A buffer of this level covers 2^32 bits, which its entries can just tell apart.
const LEVEL_MAX: u32 = 5;
/// The head is flushed into the lowest level that has at most so many buffers.
const TOP_BUFFERS_MAX: u64 = 4;
/// A buffer has 16 children, and the largest filter has this many buffers on its top level.
const SIBLINGS_MAX: usize = 32;
/// An array up to this length has no levels: the head is flushed into its pages.
const FLAT_BYTES_MAX: u64 = 8 << 10;

/// Searching a buffer is so many times faster than reading it.
const SEARCH_SPEED: usize = 8;

type Entry = [u8; 4];

/// Names a buffer.
#[derive(Clone, Copy, PartialEq, Eq)]
struct BufferId {
    /// From 1 to [`LEVEL_MAX`].
    level: u32,
    number: u32,
}

impl BufferId {
    /// A buffer of a level covers `1 << span_bits` positions: 32 pages on level 1, and 16 buffers above.
    fn span_bits(level: u32) -> u32 {
        12 + 4 * level
    }

    fn covering(level: u32, position: u64) -> BufferId {
        BufferId { level, number: (position >> BufferId::span_bits(level)) as u32 }
    }

    fn key(self) -> u32 {
        self.level << 29 | self.number
    }

    fn positions(self, record: &[u8]) -> impl Iterator<Item = u64> {
        let bits = BufferId::span_bits(self.level);
        let (first, mask) = (u64::from(self.number) << bits, (1 << bits) - 1);
        record.as_chunks().0.iter().map(move |entry| first | u64::from(u32::from_le_bytes(*entry)) & mask)
    }

    fn read(self, records: &Records<'_>) -> Result<Bytes, Stop> {
        Ok(records.get_unread(Table::SketchBits, &self.key().to_be_bytes())?.unwrap_or_default())
    }

    fn write(self, records: &mut Records<'_>, record: Vec<u8>) {
        if record.is_empty() {
            records.remove(Table::SketchBits, &self.key().to_be_bytes());
        } else {
            records.put(Table::SketchBits, &self.key().to_be_bytes(), record.into());
        }
    }
}

fn entry_of(position: u64) -> Entry {
    (position as u32).to_le_bytes()
}

/// The number of levels of an array with `len` bytes. It never falls when the array grows.
fn levels(len: u64) -> u32 {
    let is_top = |level: &u32| 8 * len <= TOP_BUFFERS_MAX << BufferId::span_bits(*level);
    if len <= FLAT_BYTES_MAX { 0 } else { (1..LEVEL_MAX).find(is_top).unwrap_or(LEVEL_MAX) }
}

/// Told the key and the size of each buffer that is rewritten. It fails if the command may not write that much.
pub(super) type CountWrite<'c> = dyn Fn(u32, usize) -> Result<(), Stop> + 'c;

/// See the [module](self). It holds the positions in the head; the methods get the records and the length of the array.
pub(super) struct PendingBits {
    stored: Bytes,
    /// Replaces `stored` from the first change on.
    changed: Option<Vec<u8>>,
}

impl PendingBits {
    /// Takes the positions in a head.
    pub(super) fn new(stored: Bytes) -> PendingBits {
        PendingBits { stored, changed: None }
    }

    /// The positions for the head.
    pub(super) fn encoded(&self) -> &[u8] {
        self.changed.as_deref().unwrap_or(&self.stored)
    }

    pub(super) fn has_changed(&self) -> bool {
        self.changed.is_some()
    }

    fn in_head(&self) -> impl Iterator<Item = u64> {
        self.encoded().as_chunks().0.iter().copied().map(u64::from_le_bytes)
    }

    /// Says that these positions are about to be searched. The few buffers of higher levels stay in the processor's cache anyway.
    pub(super) fn preload(records: &Records<'_>, len: u64, positions: &[u64]) {
        for level in 1..levels(len).saturating_sub(1) {
            let keys = positions.iter().map(|position| BufferId::covering(level, *position).key());
            records.preload_numbered(Table::SketchBits, keys);
        }
    }

    /// Whether the head or a buffer has this position.
    pub(super) fn has(&self, records: &Records<'_>, len: u64, position: u64) -> Result<bool, Stop> {
        let wanted = position as u32;
        // Most positions are on the lowest level.
        for level in 1..=levels(len) {
            let record = BufferId::covering(level, position).read(records)?;
            records.spend(record.len() / SEARCH_SPEED)?;
            // Without an early end, the compiler uses vector instructions.
            if record.as_chunks().0.iter().fold(false, |found, entry| found | (u32::from_le_bytes(*entry) == wanted)) {
                return Ok(true);
            }
        }
        Ok(self.encoded().as_chunks().0.contains(&position.to_le_bytes()))
    }

    /// Adds positions. Returns those that leave the buffers, ascending: the caller must set them in the pages.
    pub(super) fn add(
        &mut self,
        records: &mut Records<'_>,
        len: u64,
        positions: impl ExactSizeIterator<Item = u64>,
        count_write: &CountWrite<'_>,
    ) -> Result<Vec<u64>, Stop> {
        let more_bytes = positions.len() * size_of::<u64>();
        let head = self.changed.get_or_insert_with(|| {
            let mut head = Vec::with_capacity(self.stored.len() + more_bytes);
            head.extend_from_slice(&self.stored);
            head
        });
        positions.for_each(|position| head.extend_from_slice(&position.to_le_bytes()));
        let mut for_pages = Vec::new();
        if head.len() >= HEAD_POSITIONS_MAX * size_of::<u64>() {
            let positions = Vec::from_iter(head.as_chunks().0.iter().copied().map(u64::from_le_bytes));
            head.clear();
            flush(records, levels(len), &positions, count_write, &mut for_pages)?;
            for_pages.sort_unstable();
        }
        Ok(for_pages)
    }

    /// Sets the pending bits in `bytes`, which are those of the array from `offset` on.
    pub(super) fn apply(&self, records: &Records<'_>, len: u64, offset: u64, bytes: &mut [u8]) -> Result<(), Stop> {
        let span = 8 * offset..8 * (offset + bytes.len() as u64);
        let mut set = |position: u64| {
            if span.contains(&position) {
                bytes[(position / 8 - offset) as usize] |= 1 << (position % 8);
            }
        };
        self.in_head().for_each(&mut set);
        visit_buffers(records, len, &span, &mut |id, record| id.positions(record).for_each(&mut set))
    }

    /// Drops the positions within these bytes of the array, which are about to be overwritten.
    pub(super) fn clear(&mut self, records: &mut Records<'_>, len: u64, bytes: Range<u64>) -> Result<(), Stop> {
        let span = 8 * bytes.start..8 * bytes.end;
        if self.in_head().any(|position| span.contains(&position)) {
            self.changed = Some(self.in_head().filter(|it| !span.contains(it)).flat_map(u64::to_le_bytes).collect());
        }
        let mut rewritten = Vec::new();
        visit_buffers(records, len, &span, &mut |id, record| {
            let kept = Vec::from_iter(id.positions(record).filter(|it| !span.contains(it)).flat_map(entry_of));
            rewritten.extend((kept.len() < record.len()).then_some((id, kept)));
        })?;
        rewritten.into_iter().for_each(|(id, kept)| id.write(records, kept));
        Ok(())
    }
}

/// Appends positions to the buffers of a level, and flushes those that are due. On level 0, it adds them to `for_pages`.
fn flush(
    records: &mut Records<'_>,
    level: u32,
    positions: &[u64],
    count_write: &CountWrite<'_>,
    for_pages: &mut Vec<u64>,
) -> Result<(), Stop> {
    if level == 0 {
        for_pages.extend_from_slice(positions);
        return Ok(());
    }
    let mut buffers = appended(records, level, positions)?;
    buffers.sort_by_key(|(_, record)| Reverse(record.len()));
    for (rank, (id, mut record)) in buffers.into_iter().enumerate() {
        if rank < FLUSHED_CHILDREN_MAX && record.len() >= BUFFER_POSITIONS_MAX * size_of::<Entry>() {
            flush(records, level - 1, &Vec::from_iter(id.positions(&record)), count_write, for_pages)?;
            record.clear();
        }
        count_write(id.key(), record.len())?;
        id.write(records, record);
    }
    Ok(())
}

/// The buffers of a level that cover these positions, each with its share appended. There must be a position.
fn appended(records: &Records<'_>, level: u32, positions: &[u64]) -> Result<Vec<(BufferId, Vec<u8>)>, Stop> {
    let shift = BufferId::span_bits(level);
    let first = (positions[0] >> shift) / SIBLINGS_MAX as u64 * SIBLINGS_MAX as u64;
    let place_of = |position: u64| (position >> shift).wrapping_sub(first) as usize;
    let mut counts = [0; SIBLINGS_MAX];
    for position in positions {
        // Only a damaged head has positions that are further apart.
        *counts.get_mut(place_of(*position)).ok_or_else(|| records.corrupt())? += 1;
    }
    let id_at = |place: usize| BufferId { level, number: first as u32 + place as u32 };
    let places = Vec::from_iter((0..SIBLINGS_MAX).filter(|place| counts[*place] > 0));
    records.preload_numbered(Table::SketchBits, places.iter().map(|place| id_at(*place).key()));
    let mut buffers = [const { Vec::<Entry>::new() }; SIBLINGS_MAX];
    for &place in &places {
        let before = id_at(place).read(records)?;
        buffers[place].reserve_exact(before.len() / size_of::<Entry>() + counts[place]);
        buffers[place].extend_from_slice(before.as_chunks().0);
    }
    for position in positions {
        buffers[place_of(*position)].push(entry_of(*position));
    }
    Ok(places.into_iter().map(|place| (id_at(place), std::mem::take(&mut buffers[place]).into_flattened())).collect())
}

/// Visits the stored buffers that cover any of these positions.
fn visit_buffers(
    records: &Records<'_>,
    len: u64,
    span: &Range<u64>,
    visit: &mut dyn FnMut(BufferId, &[u8]),
) -> Result<(), Stop> {
    for level in (1..=levels(len)).filter(|_| !span.is_empty()) {
        let ends = [span.start, span.end - 1].map(|position| BufferId::covering(level, position).key().to_be_bytes());
        let bounds = (Bound::Included(&ends[0][..]), Bound::Included(&ends[1][..]));
        records.scan(Table::SketchBits, bounds, Direction::Forward, &mut |key, record| {
            let key = key.iter().fold(0, |key, byte| key << 8 | u32::from(*byte));
            visit(BufferId { level, number: key & ((1 << 29) - 1) }, record);
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_levels_of_each_size_are_part_of_the_format() {
        let largest = [8 << 10, 32 << 10, 512 << 10, 8 << 20, 128 << 20];
        assert_eq!(largest.map(levels), [0, 1, 2, 3, 4]);
        assert_eq!(largest.map(|len| levels(len + 1)), [1, 2, 3, 4, 5]);
        assert_eq!(BufferId::covering(levels(16 << 30), 8 * (16 << 30) - 1).number, 31);
    }
}
