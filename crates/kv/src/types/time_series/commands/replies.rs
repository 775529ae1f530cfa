//! [`RowWriter`]: the samples in a reply.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};
use smallvec::SmallVec;

use crate::eval::copies::Copies;
use crate::eval::evaluation::{Evaluation, ReplyRoom};
use crate::eval::stop::Stop;

/// The memory of a value in a row.
const VALUE_BYTES: usize = size_of::<Reply>() + 16;

/// Makes the rows of one reply, and counts their memory.
pub(super) struct RowWriter<'a> {
    pub(super) room: ReplyRoom<'a>,
    pub(super) is_resp3: bool,
    copies: Copies,
}

impl<'a> RowWriter<'a> {
    pub(super) fn new(evaluation: &Evaluation<'a>) -> RowWriter<'a> {
        let is_resp3 = evaluation.context.meter.protocol() == ProtocolVersion::Resp3;
        RowWriter { room: ReplyRoom::new(evaluation), is_resp3, copies: Copies::default() }
    }

    /// A time with its values. In RESP2, each value is a status line.
    pub(super) fn row(&mut self, time_ms: u64, values: &[f64]) -> Result<Reply, Stop> {
        self.room.take(values.len() * VALUE_BYTES)?;
        let mut row = Vec::with_capacity(1 + values.len());
        row.push(integer(time_ms));
        for value in values {
            row.push(if self.is_resp3 { Reply::Double(*value) } else { Reply::Status(self.copies.of(&text(*value))) });
        }
        Ok(Reply::Array(row))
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
