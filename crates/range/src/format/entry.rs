//! The payload of a Raft log entry: the writes of one or more commands, and their timestamps.
//!
//! ```text
//!  offset  size  field
//!  0       1     version of this format: 1
//!  1       8     first timestamp, little-endian: the time of the first command, and the version of the first key written
//!  9       8     last timestamp, little-endian: the highest key version used; the next entry's timestamps are greater
//!  17      4     number of operations, little-endian
//!  21      ...   the operations
//!
//!  operation
//!  0       1     kind: 1 put, 2 delete, 3 delete range
//!  1       4     key length, little-endian (for a range deletion, the key is the start key)
//!  5       4     value length, little-endian (0 for a delete; for a range deletion, the value is the end key)
//!  9       ...   key, then value
//! ```
//!
//! The surrounding log record has the checksum. A payload with another version or an inconsistent length is rejected:
//! the node stops instead of applying wrong data.

use bytes::{BufMut, Bytes, BytesMut};
use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;

const ENTRY_FORMAT_VERSION: u8 = 1;
const HEADER_BYTES: usize = 21;
const OP_HEADER_BYTES: usize = 9;

const PUT_OP_TAG: u8 = 1;
const DELETE_OP_TAG: u8 = 2;
const DELETE_RANGE_OP_TAG: u8 = 3;

/// The decoded payload of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The timestamp of the entry's first command. It is greater than the `last_stamp` of every earlier entry in the range's log.
    pub stamp: Stamp,
    /// The highest timestamp that this log entry uses as the version of a written key. It is at least `stamp`.
    pub last_stamp: Stamp,
    /// The changes, in order; applied atomically.
    pub ops: Vec<WriteOp>,
}

/// The reason why a log entry's payload cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The log entry has a format version that this build does not know.
    #[error("the entry has format {0}, this binary knows {ENTRY_FORMAT_VERSION}")]
    UnknownVersion(u8),
    /// The payload has a kind of operation that this build does not know.
    #[error("operation {0} of the entry has unknown kind {1}")]
    UnknownOperation(u32, u8),
    /// The log entry's payload is shorter or longer than its header and operations require.
    #[error("the entry is {actual} bytes long, but its content says {expected}")]
    Length {
        /// The actual length in bytes.
        actual: usize,
        /// The length in bytes that the header and the operations parsed so far require.
        expected: usize,
    },
    /// The entry's last timestamp is below its first.
    #[error("the entry's last stamp is below its first")]
    Stamps,
}

/// The encoded length of `op` in bytes.
#[inline]
pub(crate) fn encoded_len(op: &WriteOp) -> usize {
    let (_, first, second) = op_tag_and_operands(op);
    OP_HEADER_BYTES + first.len() + second.len()
}

#[inline]
fn op_tag_and_operands(op: &WriteOp) -> (u8, &[u8], &[u8]) {
    match op {
        WriteOp::Put { key, value } => (PUT_OP_TAG, key, value),
        WriteOp::Delete { key } => (DELETE_OP_TAG, key, &[]),
        WriteOp::DeleteRange { start, end } => (DELETE_RANGE_OP_TAG, start, end),
    }
}

impl Entry {
    /// Encodes the timestamps and operations as the payload of a Raft log entry.
    pub fn encode(&self) -> Bytes {
        let length = HEADER_BYTES + self.ops.iter().map(encoded_len).sum::<usize>();
        let mut out = BytesMut::with_capacity(length);
        out.put_u8(ENTRY_FORMAT_VERSION);
        out.put_u64_le(self.stamp.as_u64());
        out.put_u64_le(self.last_stamp.as_u64());
        out.put_u32_le(u32::try_from(self.ops.len()).expect("an entry's bytes are bounded far below 2^32 operations"));
        for op in &self.ops {
            let (kind, first, second) = op_tag_and_operands(op);
            out.put_u8(kind);
            out.put_u32_le(u32::try_from(first.len()).expect("keys are bounded below 4 GiB"));
            out.put_u32_le(u32::try_from(second.len()).expect("values are bounded below 4 GiB"));
            out.put_slice(first);
            out.put_slice(second);
        }
        out.freeze()
    }

    /// Decodes a payload; keys and values share its memory.
    ///
    /// # Errors
    ///
    /// See [`EntryError`].
    pub fn decode(payload: &Bytes) -> Result<Entry, EntryError> {
        let count = payload.get(HEADER_BYTES - 4..HEADER_BYTES).map_or(0, |bytes| u32_at(bytes, 0));
        let mut ops = Vec::with_capacity((count as usize).min(payload.len() / OP_HEADER_BYTES));
        let share = |part: &[u8]| payload.slice_ref(part);
        let (stamp, last_stamp) = visit_ops(payload, |_, look| {
            ops.push(match look {
                OpRef::Put { key, value } => WriteOp::Put { key: share(key), value: share(value) },
                OpRef::Delete { key } => WriteOp::Delete { key: share(key) },
                OpRef::DeleteRange { start, end } => WriteOp::DeleteRange { start: share(start), end: share(end) },
            });
        })?;
        Ok(Entry { stamp, last_stamp, ops })
    }
}

/// A put, delete or range deletion whose bytes are borrowed from a log entry's payload.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OpRef<'a> {
    Put { key: &'a [u8], value: &'a [u8] },
    Delete { key: &'a [u8] },
    DeleteRange { start: &'a [u8], end: &'a [u8] },
}

/// Parses a log entry's payload without copying, and calls `show` with each operation's position and the operation. Returns the entry's
/// first and last timestamps.
///
/// # Errors
///
/// See [`EntryError`]. Operations before the error were passed to `show`.
pub(crate) fn visit_ops<'a>(
    payload: &'a [u8],
    mut show: impl FnMut(u32, OpRef<'a>),
) -> Result<(Stamp, Stamp), EntryError> {
    let length = |expected| EntryError::Length { actual: payload.len(), expected };
    let version = *payload.first().ok_or(length(HEADER_BYTES))?;
    if version != ENTRY_FORMAT_VERSION {
        return Err(EntryError::UnknownVersion(version));
    }
    let header: &[u8; HEADER_BYTES] = payload.first_chunk().ok_or(length(HEADER_BYTES))?;
    let stamp = Stamp::from_u64(u64_at(header, 1));
    let last_stamp = Stamp::from_u64(u64_at(header, 9));
    if last_stamp < stamp {
        return Err(EntryError::Stamps);
    }
    let mut at = HEADER_BYTES;
    for number in 0..u32_at(header, 17) {
        let header = payload.get(at..at + OP_HEADER_BYTES).ok_or(length(at + OP_HEADER_BYTES))?;
        let (kind, first, second) = (header[0], u32_at(header, 1) as usize, u32_at(header, 5) as usize);
        let first_at = at + OP_HEADER_BYTES;
        let second_at = first_at + first;
        at = second_at + second;
        if at > payload.len() {
            return Err(length(at));
        }
        let (first, second) = (&payload[first_at..second_at], &payload[second_at..at]);
        let look = match kind {
            PUT_OP_TAG => OpRef::Put { key: first, value: second },
            DELETE_OP_TAG if second.is_empty() => OpRef::Delete { key: first },
            DELETE_RANGE_OP_TAG => OpRef::DeleteRange { start: first, end: second },
            _ => return Err(EntryError::UnknownOperation(number, kind)),
        };
        show(number, look);
    }
    if at != payload.len() {
        return Err(length(at));
    }
    Ok((stamp, last_stamp))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Entry {
        let key = Bytes::from_static(b"key");
        Entry {
            stamp: Stamp::from_u64(5),
            last_stamp: Stamp::from_u64(7),
            ops: vec![
                WriteOp::Put { key: key.clone(), value: Bytes::from_static(b"value") },
                WriteOp::Delete { key: key.clone() },
                WriteOp::DeleteRange { start: key, end: Bytes::from_static(b"l") },
            ],
        }
    }

    #[test]
    fn what_was_encoded_is_decoded() {
        for entry in [sample(), Entry { ops: Vec::new(), ..sample() }] {
            assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
        }
    }

    #[test]
    fn every_truncation_and_every_addition_is_refused() {
        let whole = sample().encode();
        for length in 0..whole.len() {
            let error = Entry::decode(&whole.slice(..length)).unwrap_err();
            assert!(matches!(error, EntryError::Length { .. }), "{length}: {error}");
        }
        let mut longer = BytesMut::from(&whole[..]);
        longer.put_u8(0);
        assert!(matches!(Entry::decode(&longer.freeze()), Err(EntryError::Length { .. })));
    }

    #[test]
    fn unknown_formats_are_refused() {
        let change = |at: usize, to: u8| {
            let mut bytes = BytesMut::from(&sample().encode()[..]);
            bytes[at] = to;
            Entry::decode(&bytes.freeze())
        };
        assert_eq!(change(0, 2), Err(EntryError::UnknownVersion(2)));
        assert_eq!(change(HEADER_BYTES, 9), Err(EntryError::UnknownOperation(0, 9)));
        assert_eq!(change(1, 9), Err(EntryError::Stamps));
    }

    #[test]
    fn an_absurd_count_of_operations_costs_no_memory() {
        let mut bytes = BytesMut::from(&sample().encode()[..]);
        bytes[17..21].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(Entry::decode(&bytes.freeze()), Err(EntryError::Length { .. })));
    }
}
