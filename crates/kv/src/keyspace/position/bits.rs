//! Cursors of up to 53 bits, for clients that keep numbers in doubles. A cursor names a range and a place in it.
//!
//! ```text
//! zeros, and a 1
//! range          k ones, a 0, and 4k bits       the range's id less 1
//! place          1, and random bits             an entry of the table of the range's leader, see `cursors.rs`
//!                0, and steps                   a path; the first five bits of a step say what it is:
//!
//!                0 to 9                         this digit
//!                10 to 17, and 2 bits           a small letter or one of - . / : _ {
//!                18 to 21, and 6 bits           any byte
//!                22 to 29, and 1 bit            1 to 16 shared bytes
//!                30 to 31, and 5 bits           17 to 80 shared bytes
//!
//! start          1 to 4 bits, or none           after a path: 2 more than the level of `start.rs`, without its leading 1
//! ```
//!
//! The start is shorter than any step, which tells the two apart.
//!
//! That takes up to 51 bits. Two more are put in between: bit 8 of the cursor is 1, and bit 4 is 0.
//!
//! # Many ranges
//!
//! The range can be read without any data, so a gateway can route a cursor. The path is followed through that range's keys alone. An
//! empty path is the range's beginning. A path stays valid when its range loses its upper part in a split: it then leads to the same
//! place or an earlier one. It is not valid once its range has grown, since the new keys need not share the same bytes. So a merge must
//! retire the ids that cursors have for both ranges, and a scan with a retired id goes on at that range's first key.

use super::path::{Anchor, Step, shared_len};
use super::start::LEVEL_MAX;
use crate::eval::error::ViewError;
use crate::eval::view::View;

/// Bits after the leading 1.
const CONTENT_BITS: u32 = 50;

/// The bytes that are most common in keys, after digits.
const COMMON: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz-./:_{";

/// Maximum number of shared bytes per step.
const SHARED_BYTES_MAX: usize = 80;

/// Maximum searches for shared bytes while encoding; each takes two lookups. A path has no room for the results of more.
const LOOKS: u32 = 5;

/// Maximum bits of a start.
const START_BITS_MAX: u32 = (LEVEL_MAX + 2).ilog2();

/// The field for the level of a start.
fn start_field(level: u8) -> (u64, u32) {
    let number = u64::from(level) + 2;
    (number - (1 << number.ilog2()), number.ilog2())
}

/// Writes a cursor from its highest bit on.
#[derive(Clone, Copy)]
struct Writer {
    bits: u64,
    room: u32,
}

impl Writer {
    fn new(range: u32, is_stored: bool) -> Writer {
        let number = range - 1;
        let nibbles = (u32::BITS - number.leading_zeros()).div_ceil(4);
        let fields = [((2 << nibbles) - 2, nibbles + 1), (number.into(), 4 * nibbles), (is_stored.into(), 1)];
        let empty = Writer { bits: 1, room: CONTENT_BITS };
        fields.into_iter().try_fold(empty, Writer::with).expect("these fields take 42 bits at most")
    }

    /// With one more field, if there is room.
    fn with(self, (value, width): (u64, u32)) -> Option<Writer> {
        Some(Writer { room: self.room.checked_sub(width)?, bits: self.bits << width | value })
    }

    fn with_step(self, step: Step) -> Option<Writer> {
        self.with(match step {
            Step::Byte(digit @ b'0'..=b'9') => ((digit - b'0').into(), 5),
            Step::Byte(byte) => match COMMON.iter().position(|common| *common == byte) {
                Some(place) => ((10 << 2) + place as u64, 7),
                None => ((18 << 6) + u64::from(byte), 11),
            },
            Step::Shared(count @ ..=16) => ((22 << 1) + count as u64 - 1, 6),
            Step::Shared(count) => ((30 << 5) + count as u64 - 17, 10),
        })
    }

    fn cursor(self) -> u64 {
        (self.bits >> 7) << 9 | 1 << 8 | (self.bits & 0x70) << 1 | self.bits & 0xF
    }
}

/// Reads what a [`Writer`] wrote.
struct Reader {
    bits: u64,
    left: u32,
}

impl Reader {
    fn new(cursor: u64) -> Option<Reader> {
        let bits = (cursor >> 9) << 7 | cursor >> 1 & 0x70 | cursor & 0xF;
        Some(Reader { bits, left: bits.checked_ilog2()? })
    }

    fn take(&mut self, width: u32) -> Option<u64> {
        self.left = self.left.checked_sub(width)?;
        Some(self.bits >> self.left & ((1 << width) - 1))
    }

    fn step(&mut self) -> Option<Step> {
        let head = self.take(5)?;
        let mut value = |first: u64, width: u32| Some(((head - first) << width | self.take(width)?) as usize);
        Some(match head {
            0..10 => Step::Byte(b'0' + head as u8),
            10..18 => Step::Byte(COMMON[value(10, 2)?]),
            18..22 => Step::Byte(value(18, 6)? as u8),
            22..30 => Step::Shared(value(22, 1)? + 1),
            _ => Step::Shared(value(30, 5)? + 17),
        })
    }
}

/// What a cursor says.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Parsed {
    pub(super) range: u32,
    /// None if the position is stored in a table.
    pub(super) path: Option<Vec<Step>>,
    /// The level of the scan's start.
    pub(super) level: Option<u8>,
}

/// Whether a number has the length and the fixed bits of a cursor.
pub(super) fn is_well_formed(cursor: u64) -> bool {
    cursor >> f64::MANTISSA_DIGITS == 0 && cursor & 0x110 == 0x100
}

/// Parses a well-formed cursor; none if it is cut short.
pub(super) fn parse(cursor: u64) -> Option<Parsed> {
    let mut reader = Reader::new(cursor)?;
    let mut nibbles = 0;
    while reader.take(1)? == 1 {
        nibbles += 1;
    }
    let range = u32::try_from(reader.take(4 * nibbles)? + 1).ok()?;
    let path = (reader.take(1)? == 0).then(|| std::iter::from_fn(|| reader.step()).collect());
    let width = reader.left;
    let start = if path.is_some() && (1..=START_BITS_MAX).contains(&width) { reader.take(width) } else { None };
    Some(Parsed { range, path, level: start.map(|bits| (1 << width | bits) as u8 - 2) })
}

/// A cursor that names an entry of a table.
pub(super) fn stored(range: u32, random: u64) -> u64 {
    let writer = Writer::new(range, true);
    writer.with((random >> (u64::BITS - writer.room), writer.room)).expect("it takes the room that is left").cursor()
}

/// The cursor for as much of `wanted` as fits. A key of this database begins with `wanted`.
pub(super) fn encode(
    view: &dyn View,
    db: u8,
    range: u32,
    wanted: &[u8],
    level: Option<u8>,
) -> Result<Anchor, ViewError> {
    let (mut writer, mut at, mut looks) = (Writer::new(range, false), 0, LOOKS);
    let (start, start_width) = level.map_or((0, 0), start_field);
    writer.room -= start_width;
    let with_start = |path: Writer| Writer { bits: path.bits << start_width | start, ..path }.cursor();
    // The keys that begin with `wanted[..at]` are known to share this many bytes.
    let mut shared = None;
    while at < wanted.len() {
        let spelled = wanted[at..].iter().try_fold(writer, |writer, byte| writer.with_step(Step::Byte(*byte)));
        if let Some(spelled) = spelled {
            return Ok(Anchor { cursor: with_start(spelled), prefix: wanted.to_vec() });
        }
        if shared < Some(at) && looks > 0 {
            looks -= 1;
            shared = Some(shared_len(view, db, &wanted[..at])?.min(wanted.len()));
        }
        let (step, bytes) = match shared.unwrap_or(0).saturating_sub(at).min(SHARED_BYTES_MAX) {
            0 => (Step::Byte(wanted[at]), 1),
            count => (Step::Shared(count), count),
        };
        let Some(longer) = writer.with_step(step) else { break };
        (writer, at) = (longer, at + bytes);
    }
    Ok(Anchor { cursor: with_start(writer), prefix: wanted[..at].to_vec() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_names_its_range_and_its_place_in_53_bits() {
        let steps = (0..=255).map(Step::Byte).chain((1..=SHARED_BYTES_MAX).map(Step::Shared));
        for range in [1, 2, 16, 17, 4096, 100_000, u32::MAX] {
            for step in steps.clone() {
                let writers = std::iter::successors(Some(Writer::new(range, false)), |writer| writer.with_step(step));
                for (count, cursor) in writers.map(Writer::cursor).enumerate() {
                    assert!(is_well_formed(cursor), "{cursor}");
                    assert_eq!(parse(cursor), Some(Parsed { range, path: Some(vec![step; count]), level: None }));
                }
            }
            for cursor in [0, u64::MAX].map(|random| stored(range, random)) {
                assert!(is_well_formed(cursor), "{cursor}");
                assert_eq!(parse(cursor), Some(Parsed { range, path: None, level: None }));
            }
        }
    }

    #[test]
    fn a_start_leaves_the_path_as_it_is() {
        for step in [Step::Byte(b'7'), Step::Byte(b'k'), Step::Byte(0), Step::Shared(3), Step::Shared(70)] {
            for level in 0..=LEVEL_MAX {
                let cursor = Writer::new(1, false).with_step(step).unwrap().with(start_field(level)).unwrap().cursor();
                assert_eq!(parse(cursor), Some(Parsed { range: 1, path: Some(vec![step]), level: Some(level) }));
            }
        }
    }

    #[test]
    fn a_cursor_that_ends_within_its_range_is_none() {
        assert_eq!([0x100, 0x101, (1 << 53) - 1 - 0x10, (1 << 53) - 0x100].map(parse), [None, None, None, None]);
    }
}
