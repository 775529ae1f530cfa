//! The ids of entries: `ms-seq`, or only milliseconds.

use bytes::Bytes;
use dstore_rdb::{StreamId, parse_i64};

use crate::eval::stop::Stop;

/// The lowest and the highest id.
pub(crate) const MIN: StreamId = StreamId { ms: 0, seq: 0 };
pub(crate) const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

/// Maximum length of an id.
const ID_BYTES_MAX: usize = 127;

/// An id for XADD, which may leave the sequence number to the stream: `ms-*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Exact(StreamId),
    InMillisecond(u64),
}

fn invalid() -> Stop {
    Stop::error("ERR Invalid stream ID specified as stream command argument")
}

/// Parses an unsigned number as C's `strtoull` does, for compatibility with older clients.
fn number(text: &[u8]) -> Option<u64> {
    if let Some(number) = parse_i64(text) {
        return u64::try_from(number).ok();
    }
    let text = text.trim_ascii_start();
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses an id for XADD.
pub(crate) fn parse_wanted(text: &[u8]) -> Result<Wanted, Stop> {
    match text.strip_suffix(b"-*") {
        Some(ms) if !ms.contains(&b'-') => number(ms).map(Wanted::InMillisecond).ok_or_else(invalid),
        _ => parse(text, 0).map(Wanted::Exact),
    }
}

/// Parses an id. `seq` is the sequence number if only milliseconds are given.
pub(crate) fn parse(text: &[u8], seq: u64) -> Result<StreamId, Stop> {
    let mut parts = text.splitn(2, |byte| *byte == b'-');
    let ms = parts.next().and_then(number);
    let seq = parts.next().map_or(Some(seq), number);
    match (ms, seq) {
        (Some(ms), Some(seq)) if text.len() <= ID_BYTES_MAX => Ok(StreamId { ms, seq }),
        _ => Err(invalid()),
    }
}

/// The same, with `-` and `+` for the lowest and the highest id.
pub(crate) fn parse_any(text: &[u8], seq: u64) -> Result<StreamId, Stop> {
    match text {
        b"-" => Ok(MIN),
        b"+" => Ok(MAX),
        _ => parse(text, seq),
    }
}

/// Parses a list of ids.
pub(crate) fn parse_all(texts: &[Bytes]) -> Result<Vec<StreamId>, Stop> {
    texts.iter().map(|text| parse(text, 0)).collect()
}

/// Parses the start of a range. `(` excludes the id itself.
pub(crate) fn parse_start(text: &[u8]) -> Result<StreamId, Stop> {
    match text.strip_prefix(b"(") {
        Some(id) if !id.is_empty() => {
            next(parse(id, 0)?).ok_or_else(|| Stop::error("ERR invalid start ID for the interval"))
        }
        _ => parse_any(text, 0),
    }
}

/// Parses the end of a range. `(` excludes the id itself.
pub(crate) fn parse_end(text: &[u8]) -> Result<StreamId, Stop> {
    match text.strip_prefix(b"(") {
        Some(id) if !id.is_empty() => {
            before(parse(id, u64::MAX)?).ok_or_else(|| Stop::error("ERR invalid end ID for the interval"))
        }
        _ => parse_any(text, u64::MAX),
    }
}

/// An id as `ms-seq`, with one allocation.
pub(super) fn text(id: StreamId) -> Bytes {
    let (mut ms, mut seq) = (itoa::Buffer::new(), itoa::Buffer::new());
    [ms.format(id.ms), "-", seq.format(id.seq)].concat().into()
}

/// The next id; none after the highest.
pub(crate) fn next(id: StreamId) -> Option<StreamId> {
    match id.seq.checked_add(1) {
        Some(seq) => Some(StreamId { seq, ..id }),
        None => id.ms.checked_add(1).map(|ms| StreamId { ms, seq: 0 }),
    }
}

fn before(id: StreamId) -> Option<StreamId> {
    match id.seq.checked_sub(1) {
        Some(seq) => Some(StreamId { seq, ..id }),
        None => id.ms.checked_sub(1).map(|ms| StreamId { ms, seq: u64::MAX }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_redis_reads_them() {
        let id = |ms, seq| StreamId { ms, seq };
        let read = |text: &str| parse_any(text.as_bytes(), 7).ok();
        assert_eq!(read("5-6"), Some(id(5, 6)));
        assert_eq!((read("5"), read("005"), read("+5")), (Some(id(5, 7)), Some(id(5, 7)), Some(id(5, 7))));
        assert_eq!(read("18446744073709551615-18446744073709551615"), Some(MAX));
        assert_eq!((read("-"), read("+")), (Some(MIN), Some(MAX)));
        for bad in ["", "x", "5-", "-5", "5-6-7", "5-*", "18446744073709551616", "5--6", &"0".repeat(128)] {
            assert_eq!(read(bad), None, "{bad}");
        }
        assert!(matches!(parse_wanted(b"5-*"), Ok(Wanted::InMillisecond(5))));
        assert!(matches!(parse_wanted(b"5"), Ok(Wanted::Exact(StreamId { ms: 5, seq: 0 }))));
        assert!(parse_wanted(b"5-1-*").is_err() && parse_wanted(b"-*").is_err());
    }

    #[test]
    fn ids_are_written_in_decimal() {
        for id in [MIN, MAX, StreamId { ms: 1_700_000_000_000, seq: 10 }] {
            assert_eq!(text(id), id.to_string());
        }
    }

    #[test]
    fn open_ranges_end_beside_their_ids() {
        let id = |ms, seq| StreamId { ms, seq };
        assert_eq!(parse_start(b"(5-18446744073709551615").ok(), Some(id(6, 0)));
        assert_eq!(parse_end(b"(5-0").ok(), Some(id(4, u64::MAX)));
        assert_eq!(parse_end(b"(5").ok(), Some(id(5, u64::MAX - 1)));
        assert!(parse_start(b"(18446744073709551615-18446744073709551615").is_err());
        assert!(parse_end(b"(0-0").is_err() && parse_start(b"(-").is_err() && parse_start(b"(").is_err());
    }
}
