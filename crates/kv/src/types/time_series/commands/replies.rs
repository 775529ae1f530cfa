//! [`RowWriter`]: the samples in a reply.

use bytes::Bytes;
use dstore_rdb::ScoreText;
use dstore_resp::{ProtocolVersion, Reply, encode};
use smallvec::SmallVec;

use crate::eval::copies::Copies;
use crate::eval::evaluation::{Evaluation, ReplyRoom};
use crate::eval::stop::Stop;

/// The memory of a time or a value in a row.
const FIELD_BYTES: usize = size_of::<Reply>() + 16;
/// From this many rows on, those of a series are encoded at once. That takes a fifth of the memory.
const ENCODED_ROWS_MIN: usize = 16;
/// The size of the pieces of encoded rows.
const PIECE_BYTES: usize = 64 << 10;

/// The rows of one series.
#[derive(Default)]
pub(super) struct Rows {
    count: usize,
    /// The first rows, or all of them for a script.
    plain: Vec<Reply>,
    /// The later ones.
    pieces: Vec<Bytes>,
    piece: Vec<u8>,
}

/// Makes the rows of one reply, and counts their memory.
pub(super) struct RowWriter<'a> {
    pub(super) room: ReplyRoom<'a>,
    pub(super) is_resp3: bool,
    /// A script reads its replies, so they cannot be encoded.
    may_encode: bool,
    copies: Copies,
}

impl<'a> RowWriter<'a> {
    pub(super) fn new(evaluation: &Evaluation<'a>) -> RowWriter<'a> {
        let is_resp3 = evaluation.context.meter.protocol() == ProtocolVersion::Resp3;
        RowWriter {
            room: ReplyRoom::new(evaluation),
            is_resp3,
            may_encode: !evaluation.context.meter.has_script(),
            copies: Copies::default(),
        }
    }

    /// A time with its values. In RESP2, each value is a status line.
    pub(super) fn row(&mut self, time_ms: u64, values: &[f64]) -> Result<Reply, Stop> {
        self.room.take((1 + values.len()) * FIELD_BYTES)?;
        let mut row = Vec::with_capacity(1 + values.len());
        row.push(integer(time_ms));
        for value in values {
            row.push(if self.is_resp3 { Reply::Double(*value) } else { Reply::Status(self.copies.of(&text(*value))) });
        }
        Ok(Reply::Array(row))
    }

    /// Adds a row to those of a series.
    pub(super) fn push(&mut self, rows: &mut Rows, time_ms: u64, values: &[f64]) -> Result<(), Stop> {
        rows.count += 1;
        if rows.count <= ENCODED_ROWS_MIN || !self.may_encode {
            return self.row(time_ms, values).map(|row| rows.plain.push(row));
        }
        let (piece, mut digits) = (&mut rows.piece, itoa::Buffer::new());
        put_line(piece, b'*', digits.format(1 + values.len()).as_bytes());
        put_line(piece, b':', digits.format(time_ms).as_bytes());
        for value in values {
            if self.is_resp3 {
                put_line(piece, b',', &ScoreText::new(*value))
            } else {
                put_line(piece, b'+', &text(*value))
            }
        }
        if piece.len() >= PIECE_BYTES { self.seal(rows) } else { Ok(()) }
    }

    fn seal(&mut self, rows: &mut Rows) -> Result<(), Stop> {
        self.room.take(rows.piece.len())?;
        rows.pieces.push(Bytes::copy_from_slice(&rows.piece));
        rows.piece.clear();
        Ok(())
    }

    /// The array of a series's rows.
    pub(super) fn finish(&mut self, mut rows: Rows) -> Result<Reply, Stop> {
        if rows.count == rows.plain.len() {
            return Ok(Reply::Array(rows.plain));
        }
        self.seal(&mut rows)?;
        put_line(&mut rows.piece, b'*', itoa::Buffer::new().format(rows.count).as_bytes());
        let version = if self.is_resp3 { ProtocolVersion::Resp3 } else { ProtocolVersion::Resp2 };
        for row in &rows.plain {
            encode(row, version, &mut rows.piece);
        }
        rows.pieces.insert(0, Bytes::copy_from_slice(&rows.piece));
        Ok(Reply::Pieces(rows.pieces))
    }

    /// Names with their parts: a map in RESP3, and in RESP2 an array for each name that begins with it.
    pub(super) fn by_name(&self, entries: Vec<(Bytes, Vec<Reply>)>) -> Reply {
        let entries = entries.into_iter().map(|(name, parts)| (Reply::Bulk(name), parts));
        if self.is_resp3 {
            return Reply::Map(entries.map(|(name, parts)| (name, Reply::Array(parts))).collect());
        }
        Reply::Array(entries.map(|(name, parts)| Reply::Array([name].into_iter().chain(parts).collect())).collect())
    }
}

#[inline]
fn put_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// A time or a count.
pub(super) fn integer(number: u64) -> Reply {
    Reply::Integer(number.cast_signed())
}

/// The shortest digits of a value, as the module writes them: with an exponent below 1, and from 1E16 on if they would end in zeros.
fn text(value: f64) -> SmallVec<[u8; 32]> {
    if !value.is_finite() {
        let name = if value.is_nan() { "NaN" } else { &"-Infinity"[usize::from(value > 0.0)..] };
        return name.as_bytes().into();
    }
    let mut buffer = ryu::Buffer::new();
    let shortest = buffer.format_finite(value.abs());
    let shortest = shortest.strip_suffix(".0").unwrap_or(shortest);
    let mut text = SmallVec::from_slice(&b"-"[..usize::from(value.is_sign_negative())]);
    if let Some(fraction) = shortest.strip_prefix("0.") {
        let digits = fraction.trim_start_matches('0').as_bytes();
        text.push(digits[0]);
        text.extend((digits.len() > 1).then_some(b'.'));
        text.extend_from_slice(&digits[1..]);
        text.extend_from_slice(&[b'E', b'-', b'1' + (fraction.len() - digits.len()) as u8]);
    } else if let Some(digits) = shortest.strip_suffix("e16").filter(|digits| digits.len() == "1.".len() + 16) {
        text.extend(digits.bytes().filter(|byte| *byte != b'.'));
    } else {
        text.extend_from_slice(shortest.as_bytes());
        text.make_ascii_uppercase();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_written_as_by_the_module() {
        let all = "0 -0 1.5 -100 5E-1 1.23456789E-3 1E-5 1E-7 1000000000000000 1E16 12345678901234568 1.23456789E17 -Infinity Infinity NaN";
        for expected in all.split(' ') {
            assert_eq!(str::from_utf8(&text(expected.parse().unwrap())), Ok(expected));
        }
    }
}
