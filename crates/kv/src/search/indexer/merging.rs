//! Which segments are merged.
//!
//! A segment is merged with all smaller ones if together they are a multiple of its size. So a row is rewritten a logarithmic number of times,
//! and a section has a logarithmic number of segments, besides the full ones.

use dstore_search::StoredSegment;

/// That multiple in halves, while the section gets writes and once it is quiet.
const GROWTH_HALVES: [u64; 2] = [10, 3];
/// A smaller segment counts with this size, since it costs a search as much.
const BYTES_MIN: u64 = 8 << 10;
/// The limits of a merge's result. They bound its time and its memory.
const BYTES_MAX: u64 = 512 << 20;
const ROWS_MAX: u32 = 1 << 20;
const INPUTS_MAX: usize = 16;

/// About the size that a segment has without its hidden rows.
fn bytes_of(segment: &StoredSegment) -> u64 {
    (segment.tables.bytes * u64::from(segment.visible_rows) / u64::from(segment.rows.max(1))).max(BYTES_MIN)
}

/// The files of the segments that should become one; empty if none should.
pub(super) fn choose<'a>(segments: impl Iterator<Item = &'a StoredSegment>, is_quiet: bool) -> Vec<u64> {
    let mut segments = Vec::from_iter(segments);
    segments.sort_by_key(|segment| bytes_of(segment));
    let (mut bytes, mut rows, mut chosen) = (0, 0, 0);
    for (at, segment) in segments.iter().enumerate().take(INPUTS_MAX) {
        (bytes, rows) = (bytes + bytes_of(segment), rows + segment.visible_rows);
        let has_grown = 2 * bytes >= GROWTH_HALVES[usize::from(is_quiet)] * bytes_of(segment) || at + 1 == INPUTS_MAX;
        if has_grown && bytes <= BYTES_MAX && rows <= ROWS_MAX {
            chosen = at + 1;
        }
    }
    // A segment that has lost half of its rows is rewritten by itself.
    let wasteful = segments.iter().find(|segment| chosen == 0 && 2 * segment.visible_rows <= segment.rows);
    segments[..chosen].iter().chain(wasteful).map(|segment| segment.tables.number).collect()
}
