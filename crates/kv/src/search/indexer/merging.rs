//! Which segments are merged.
//!
//! A segment is merged with all smaller ones if together they are a multiple of its size. So a row is rewritten a logarithmic number of times,
//! and a section has a logarithmic number of segments, besides the full ones.

use dstore_search::StoredSegment;

/// That multiple in eighths, while the section gets writes and once it is quiet.
const BUSY_EIGHTHS: u64 = 40;
const QUIET_EIGHTHS: u64 = 12;
/// The same for a quiet segment with lists of vectors, from this size on. The work of a search grows with about the root of each segment's
/// size, so even a much smaller second segment adds much to it.
const LISTED_EIGHTHS: u64 = 9;
const LISTED_BYTES_MIN: u64 = 8 << 20;
/// A smaller segment counts with this size, since it costs a search as much.
const BYTES_MIN: u64 = 8 << 10;
/// The size limit of a merge's result. It bounds what a merge logs, the disk space that it takes beside its inputs, and the work that a new
/// leader repeats. Exact copies of vectors cost all that too, so they count: with 384 dimensions of FLOAT32, a segment holds `ROWS_MAX`
/// vectors without copies, and about 300,000 with them.
const BYTES_MAX: u64 = 640 << 20;
/// A merge keeps the new number of each row in memory.
const ROWS_MAX: u32 = 1 << 20;
const INPUTS_MAX: usize = 16;

/// About the size that a segment has without its hidden rows.
fn bytes_of(segment: &StoredSegment) -> u64 {
    (segment.tables.bytes * u64::from(segment.visible_rows) / u64::from(segment.rows.max(1))).max(BYTES_MIN)
}

/// The files of the segments that should become one; empty if none should.
pub(super) fn choose<'a>(
    segments: impl Iterator<Item = &'a StoredSegment>,
    is_quiet: bool,
    has_lists: bool,
) -> Vec<u64> {
    let mut segments = Vec::from_iter(segments);
    segments.sort_by_key(|segment| bytes_of(segment));
    let (mut bytes, mut rows, mut chosen) = (0, 0, 0);
    for (at, segment) in segments.iter().enumerate().take(INPUTS_MAX) {
        (bytes, rows) = (bytes + bytes_of(segment), rows + segment.visible_rows);
        let eighths = match is_quiet {
            false => BUSY_EIGHTHS,
            true if has_lists && bytes_of(segment) >= LISTED_BYTES_MIN => LISTED_EIGHTHS,
            true => QUIET_EIGHTHS,
        };
        let has_grown = 8 * bytes >= eighths * bytes_of(segment) || at + 1 == INPUTS_MAX;
        if has_grown && bytes <= BYTES_MAX && rows <= ROWS_MAX {
            chosen = at + 1;
        }
    }
    // A segment that has lost half of its rows is rewritten by itself.
    let wasteful = segments.iter().find(|segment| chosen == 0 && 2 * segment.visible_rows <= segment.rows);
    segments[..chosen].iter().chain(wasteful).map(|segment| segment.tables.number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(mebibytes: &[u64], is_quiet: bool, has_lists: bool) -> Vec<u64> {
        let segments = Vec::from_iter(mebibytes.iter().map(|&size| {
            let mut segment = StoredSegment::default();
            (segment.tables.number, segment.tables.bytes, segment.rows, segment.visible_rows) =
                (size, size << 20, 1, 1);
            segment
        }));
        choose(segments.iter(), is_quiet, has_lists)
    }

    #[test]
    fn a_large_segment_with_lists_is_merged_sooner_once_it_is_quiet() {
        assert_eq!(merged(&[400, 50], true, true), [50, 400]);
        assert_eq!(merged(&[400, 40, 9], true, true), [9, 40]);
        assert!(merged(&[400, 50], false, true).is_empty());
        assert!(merged(&[400, 50], true, false).is_empty());
        assert!(merged(&[7, 2], true, true).is_empty());
    }
}
