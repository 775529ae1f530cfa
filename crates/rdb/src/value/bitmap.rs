//! [`BitmapReader`]: the compressed bitmaps of Redis 8.12, as the strings that have the same bits.
//!
//! The bits are in the portable format of 64-bit Roaring bitmaps (RoaringFormatSpec). Its integers are little-endian.
//!
//! ```text
//! type 33    length of the string | string: buckets (u64) | bucket ...
//! bucket     bits 32 to 63 of the offsets (u32) | header | container ...
//! header     12346 (u32) | n (u32) | n * (key u16 | count - 1 u16) | n * position (u32)
//!            12347 (u16) | n - 1 (u16) | a flag for each container: it has runs | n * (key | count - 1) | the positions, if n >= 4
//! container  runs (u16) | (first u16 | length - 1 u16) ...          if its flag is set
//!            offset (u16) ...                                       up to 4096 bits are set
//!            8192 bytes, the lowest bit first                       more are set
//! ```
//!
//! A key is the bits 16 to 31 of the offsets in its container.

use std::ops::Range;

use super::Element;
use crate::codec::{Input, Stop};
use crate::error::{ModuleName, RdbError};
use crate::listpack::Entry;

const WITHOUT_RUNS: u32 = 12346;
const WITH_RUNS: u32 = 12347;
const CONTAINER_BYTES: usize = 8192;
const LISTED_OFFSETS_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct BitmapReader {
    /// Whether a bitmap that is longer than a string may be is an error. Otherwise it is passed over like a module's value.
    is_exact: bool,
    is_read: bool,
    string: Vec<u8>,
}

impl BitmapReader {
    pub(super) fn new(is_exact: bool) -> BitmapReader {
        BitmapReader { is_exact, is_read: false, string: Vec::new() }
    }

    pub(super) fn poll(&mut self, input: &mut Input<'_>) -> Result<Option<Element<'_>>, Stop> {
        if self.is_read {
            return Ok(None);
        }
        let mut ahead = *input;
        let (len, roaring) = (ahead.length()?, ahead.string()?);
        (*input, self.is_read) = (ahead, true);
        if len > input.string_bytes_max as u64 {
            let passed_over = Some(Element::Module(ModuleName::BITMAP));
            return if self.is_exact { Err(RdbError::TooLong(len).into()) } else { Ok(passed_over) };
        }
        self.string = vec![0; len as usize];
        let expanded = expand(&roaring.unpack(&mut Vec::new())?.text(), &mut self.string);
        expanded.ok_or(RdbError::Malformed("a damaged Roaring bitmap"))?;
        Ok(Some(Element::String(Entry::Bytes(&self.string))))
    }
}

/// Sets the bits of a Roaring bitmap in a string of zeros. None if it is damaged, or has a bit beyond the string.
fn expand(mut bytes: &[u8], string: &mut [u8]) -> Option<()> {
    // Containers must ascend, so no byte of the string is written by two of them.
    let mut index_min = 0;
    for _ in 0..u64::from_le_bytes(take(&mut bytes)?) {
        let high = u32::from_le_bytes(take(&mut bytes)?);
        let (count, run_flags) = match u32::from_le_bytes(take(&mut bytes)?) {
            WITHOUT_RUNS => (u32::from_le_bytes(take(&mut bytes)?) as usize, &[][..]),
            cookie if cookie & 0xFFFF == WITH_RUNS => {
                let count = (cookie >> 16) as usize + 1;
                (count, bytes.split_off(..count.div_ceil(8))?)
            }
            _ => return None,
        };
        let headers = bytes.split_off(..count.checked_mul(4)?)?;
        if run_flags.is_empty() || count >= 4 {
            bytes.split_off(..headers.len())?;
        }
        for (at, mut header) in headers.chunks(4).enumerate() {
            let (key, bits) = (take_u16(&mut header)?, take_u16(&mut header)? + 1);
            let index = Some(u64::from(high) << 16 | key as u64).filter(|index| *index >= index_min)?;
            index_min = index + 1;
            let part = string.get_mut(usize::try_from(index * CONTAINER_BYTES as u64).ok()?..)?;
            let has_runs = run_flags.get(at / 8).is_some_and(|flags| flags >> (at % 8) & 1 == 1);
            expand_container(&mut bytes, has_runs, bits, part)?;
        }
    }
    bytes.is_empty().then_some(())
}

/// Sets the bits of the container at the front of `bytes`. `part` is the string from the container's first byte on.
fn expand_container(bytes: &mut &[u8], has_runs: bool, bits: usize, part: &mut [u8]) -> Option<()> {
    if !has_runs && bits > LISTED_OFFSETS_MAX {
        for (at, byte) in bytes.split_off(..CONTAINER_BYTES)?.iter().enumerate().filter(|(_, byte)| **byte != 0) {
            *part.get_mut(at)? = byte.reverse_bits();
        }
        return Some(());
    }
    let (runs, mut end) = (if has_runs { take_u16(bytes)? } else { bits }, 0);
    for _ in 0..runs {
        let first = take_u16(bytes).filter(|first| *first >= end)?;
        end = first + 1 + if has_runs { take_u16(bytes)? } else { 0 };
        if end > CONTAINER_BYTES * 8 {
            return None;
        }
        set_bits(part, first..end)?;
    }
    Some(())
}

/// Sets a range of bits that is not empty. As in SETBIT, offset 0 is the highest bit of the first byte.
fn set_bits(string: &mut [u8], offsets: Range<usize>) -> Option<()> {
    let last = offsets.end - 1;
    let (head, tail) = (0xFF_u8 >> (offsets.start % 8), 0xFF_u8 << (7 - last % 8));
    match string.get_mut(offsets.start / 8..=last / 8)? {
        [] => {}
        [only] => *only |= head & tail,
        [first, between @ .., last] => {
            *first |= head;
            between.fill(0xFF);
            *last |= tail;
        }
    }
    Some(())
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn take_u16(bytes: &mut &[u8]) -> Option<usize> {
    take(bytes).map(|number| u16::from_le_bytes(number).into())
}
