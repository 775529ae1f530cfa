//! Strings as bits: SETBIT, GETBIT, BITCOUNT, BITPOS. BITOP and BITFIELD have their own modules. Bit 0 is the highest
//! bit of the first byte.

pub(crate) mod combine;
pub(crate) mod field;
pub(crate) mod handlers;

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;
use fearless_simd::{Level, dispatch};

use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::pass::Pass;
use crate::eval::stop::Stop;
use crate::types::string::draft::Draft;

const BAD_OFFSET: &str = "ERR bit offset is not an integer or out of range";

/// Parses a bit offset. With a `width`, `#n` means `n` times `width`.
fn bit_offset(evaluation: &Evaluation<'_>, text: &[u8], width: Option<u8>) -> Result<usize, Stop> {
    let bad = || Stop::error(BAD_OFFSET);
    let offset = match (width, text.strip_prefix(b"#")) {
        // The multiplication wraps around as in Redis.
        (Some(width), Some(number)) => parse_i64(number).ok_or_else(bad)?.wrapping_mul(width.into()),
        _ => parse_i64(text).ok_or_else(bad)?,
    };
    let offset = usize::try_from(offset).map_err(|_| bad())?;
    let (limits, bytes) = (evaluation.context.limits, offset / 8 + 1);
    if bytes > limits.value_bytes_max {
        Err(Stop::value_too_long(limits, bytes as u64, BAD_OFFSET))
    } else {
        Ok(offset)
    }
}

/// `SETBIT key offset 0|1`: returns the old bit.
pub(crate) fn setbit(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let offset = bit_offset(evaluation, &command.args[2], None)?;
    let bit = match parse_i64(&command.args[3]) {
        Some(0) => 0,
        Some(1) => 1,
        _ => return Err(Stop::error("ERR bit is not an integer or out of range")),
    };
    let (at, shift) = (offset / 8, 7 - offset % 8);
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let mut draft = Draft::new(evaluation, slot)?;
    let mut byte = [0];
    draft.read(evaluation.view, at, &mut byte)?;
    let before = byte[0] >> shift & 1;
    // An unchanged bit is no write, so clients that watch the key do not see one. Growing the string is a write.
    if before != bit || draft.len() <= at {
        byte[0] = byte[0] & !(1 << shift) | bit << shift;
        draft.write(evaluation.view, at, &byte)?;
        draft.store_for_patches(evaluation)?;
    }
    Ok(Reply::Integer(before.into()))
}

/// `GETBIT key offset`
pub(crate) fn getbit(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let offset = bit_offset(evaluation, &command.args[2], None)?;
    let at = offset / 8;
    let bit = match evaluation.read_as(Kind::String, &command.args[1])? {
        Some(record) if at < record.len() => record.part(evaluation.view, at..at + 1)?[0] >> (7 - offset % 8) & 1,
        _ => 0,
    };
    Ok(Reply::Integer(bit.into()))
}

/// Whether a range is given in bits instead of bytes.
fn counts_bits(unit: Option<&Bytes>) -> Result<bool, Stop> {
    match unit {
        None => Ok(false),
        Some(unit) if unit.eq_ignore_ascii_case(b"BIT") => Ok(true),
        Some(unit) if unit.eq_ignore_ascii_case(b"BYTE") => Ok(false),
        Some(_) => Err(Stop::error(errors::SYNTAX)),
    }
}

/// The bits from `start` to `end` (inclusive; negative values count from the end) in a string of `len` bytes.
fn bit_range(len: usize, start: i64, end: i64, of_bits: bool) -> Range<usize> {
    let units = if of_bits { 8 * len } else { len };
    let from_front = |at: i64| {
        let at = if at < 0 { at.saturating_add_unsigned(units as u64) } else { at };
        usize::try_from(at.max(0)).expect("not negative")
    };
    let (start, end) = (from_front(start), from_front(end).saturating_add(1).min(units));
    if start >= end {
        return 0..0;
    }
    if of_bits { start..end } else { 8 * start..8 * end }
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
pub(crate) fn bitcount(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let position = |text: &[u8]| parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER));
    let (start, end, of_bits) = match &command.args[2..] {
        [] => (0, -1, false),
        [start, end, unit @ ..] if unit.len() <= 1 => (position(start)?, position(end)?, counts_bits(unit.first())?),
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let is_backwards = start < 0 && end < start;
    let Some(record) = evaluation.read_as(Kind::String, &command.args[1])?.filter(|_| !is_backwards) else {
        return Ok(Reply::Integer(0));
    };
    let range = bit_range(record.len(), start, end, of_bits);
    let (bytes, mut count) = (range.start / 8..range.end.div_ceil(8), 0);
    Pass::Reduce.over(evaluation.view, &record, bytes.clone(), &mut |at, piece| {
        count += dispatch!(Level::new(), _simd => ones(piece));
        if at == bytes.start {
            count -= u64::from((piece[0] & !head_mask(range.start)).count_ones());
        }
        if at + piece.len() == bytes.end {
            count -= u64::from((piece[piece.len() - 1] & !tail_mask(range.end)).count_ones());
        }
        ControlFlow::Continue(())
    })?;
    Ok(Reply::Integer(count.cast_signed()))
}

/// Counts the set bits. It is inlined into a `dispatch!`; a check for overflow would keep the compiler from vectorizing it.
#[inline(always)]
fn ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut count = 0_u64;
    for word in words {
        count = count.wrapping_add(u64::from_ne_bytes(*word).count_ones().into());
    }
    count + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// A mask of the bits of a byte from bit `start` on.
fn head_mask(start: usize) -> u8 {
    0xFF >> (start % 8)
}

/// A mask of the bits of a byte before bit `end`; all bits if `end` is a multiple of 8.
fn tail_mask(end: usize) -> u8 {
    0xFF << ((8 - end % 8) % 8)
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
pub(crate) fn bitpos(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let position = |text: &[u8]| parse_i64(text).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER));
    let bit = match position(&command.args[2])? {
        0 => false,
        1 => true,
        _ => return Err(Stop::error("ERR The bit argument must be 1 or 0.")),
    };
    let (start, of_bits, end) = match &command.args[3..] {
        [] => (0, false, None),
        [start] => (position(start)?, false, None),
        [start, end, unit @ ..] if unit.len() <= 1 => {
            (position(start)?, counts_bits(unit.first())?, Some(position(end)?))
        }
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let Some(record) = evaluation.read_as(Kind::String, &command.args[1])? else {
        return Ok(Reply::Integer(if bit { -1 } else { 0 }));
    };
    let range = bit_range(record.len(), start, end.unwrap_or(-1), of_bits);
    if range.is_empty() {
        return Ok(Reply::Integer(-1));
    }
    let mut first = None;
    Pass::Search.over(evaluation.view, &record, range.start / 8..range.end.div_ceil(8), &mut |at, piece| {
        first = first_bit(piece, bit, range.start.saturating_sub(8 * at)).map(|within| 8 * at + within);
        if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let found = match first {
        Some(at) if at < range.end => at as i64,
        // Without an `end`, the string counts as followed by infinitely many zeros.
        _ if !bit && end.is_none() => range.end as i64,
        _ => -1,
    };
    Ok(Reply::Integer(found))
}

/// The first bit equal to `bit`, starting at bit `from` of the first byte.
fn first_bit(bytes: &[u8], bit: bool, from: usize) -> Option<usize> {
    let flip = if bit { 0 } else { 0xFF };
    let first = (bytes.first()? ^ flip) & head_mask(from);
    if first != 0 {
        return Some(first.leading_zeros() as usize);
    }
    // Whole blocks are compared by `memcmp`, which has vector instructions.
    let blank = [flip; 512];
    let skipped = 1 + blank.len() * bytes[1..].chunks(blank.len()).position(|block| !blank.starts_with(block))?;
    let at = skipped + bytes[skipped..].iter().position(|byte| *byte != flip)?;
    Some(8 * at + (bytes[at] ^ flip).leading_zeros() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_cut_a_range_out_of_its_bytes() {
        assert_eq!((head_mask(0), head_mask(3), head_mask(15)), (0xFF, 0b0001_1111, 1));
        assert_eq!((tail_mask(8), tail_mask(3), tail_mask(15)), (0xFF, 0b1110_0000, 0b1111_1110));
        assert_eq!(first_bit(&[0b1110_1111, 0xFF], false, 0), Some(3));
        assert_eq!(first_bit(&[0b1110_1111, 0xFF, 0x7F], false, 4), Some(16));
        assert_eq!(first_bit(&[0xFF], false, 0), None);
        assert_eq!(first_bit(&[], true, 0), None);
    }
}
