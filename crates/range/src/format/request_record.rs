//! [`DedupRecord`]: stores the latest results of a client connection, so that a command runs only once even if the gateway (the client's
//! node) retries it.
//!
//! When the leader runs a batch of writes from another node, it stores the results in the same log entry as the writes. A gateway sends a
//! connection's next batch only after the previous one is answered, so one record per connection is enough.
//!
//! A leader may answer only the first commands of a batch. The gateway resends the rest as a new batch, some of which an earlier leader may
//! already have executed. So each *item* (a command or MULTI block) has its own sequence number, independent of its batch.
//!
//! ```text
//!  offset  size  field
//!  0       1     version of this format: 1
//!  1       8     sequence number of the batch's first item, little-endian
//!  9       4     number of items executed, little-endian
//!  13      ...   for each item: the result's length (u32, little-endian; 0xffffffff if too large to store), then the result
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use dstore_storage::RangeId;
use dstore_storage::layout::local;
use dstore_wire::{Batch, Done, Executed, Origin};

const RECORD_FORMAT_VERSION: u8 = 1;
const HEADER_BYTES: usize = 13;
const RESULT_TOO_LARGE_MARKER: u32 = u32::MAX;

/// Maximum bytes of results in one deduplication record. Replies to writes are usually short. If a result does not fit, the record notes
/// only that the command was executed.
pub(crate) const RECORD_BYTES_MAX: usize = 64 << 10;

/// If a command's result takes more memory than this, it cannot fit into a deduplication record, so encoding it is not attempted.
const RESULT_MEMORY_BYTES_MAX: usize = 16 * RECORD_BYTES_MAX;

/// The engine key of a connection's deduplication record.
pub(crate) fn key(range: RangeId, of: Origin) -> Bytes {
    local::request_key(range, of.node.0, of.incarnation.0, of.lane.encode())
}

/// The results of the last batch of commands executed for a client connection. A retried command gets its stored result instead of running
/// twice.
#[derive(Debug)]
pub(crate) struct DedupRecord {
    first: u64,
    /// The encoded result of each executed command or MULTI block, or `None` for a result that was too large to store.
    done: Vec<Option<Bytes>>,
}

/// Whether a command or MULTI block was already executed, according to its connection's deduplication record.
#[derive(Debug, PartialEq)]
pub(crate) enum RecordedOutcome {
    /// The deduplication record does not list the command as executed.
    No,
    /// The command was executed, with this result.
    Done(Done),
    /// The command was executed, but its result was too large to store.
    Forgotten,
}

/// Encodes the deduplication record for a batch of client commands. `done` holds the results of the commands executed so far.
pub fn encode(batch: &Batch, done: &[Done]) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + done.len() * 16);
    out.put_u8(RECORD_FORMAT_VERSION);
    out.put_u64_le(batch.first);
    out.put_u32_le(u32::try_from(done.len()).expect("batches are bounded far below 2^32 pieces"));
    for (item, done) in batch.items.iter().zip(done) {
        let bytes = (done.bytes() <= RESULT_MEMORY_BYTES_MAX).then(|| Executed::single(item.version, done));
        if let Some(bytes) = bytes.filter(|bytes| out.len() + bytes.len() <= RECORD_BYTES_MAX) {
            out.put_u32_le(u32::try_from(bytes.len()).expect("bounded above"));
            out.put_slice(&bytes);
        } else {
            out.put_u32_le(RESULT_TOO_LARGE_MARKER);
        }
    }
    out.freeze()
}

impl DedupRecord {
    /// Decodes a record. `None` if it is damaged or has an unknown version.
    pub(crate) fn decode(mut stored: Bytes) -> Option<DedupRecord> {
        if stored.len() < HEADER_BYTES || stored.get_u8() != RECORD_FORMAT_VERSION {
            return None;
        }
        let (first, count) = (stored.get_u64_le(), stored.get_u32_le());
        let mut done = Vec::new();
        for _ in 0..count {
            let bytes = stored.try_get_u32_le().ok()?;
            done.push(match bytes {
                RESULT_TOO_LARGE_MARKER => None,
                bytes if bytes as usize <= stored.len() => Some(stored.split_to(bytes as usize)),
                _ => return None,
            });
        }
        stored.is_empty().then_some(DedupRecord { first, done })
    }

    /// Returns the sequence number of the first command in an encoded deduplication record.
    pub(crate) fn first_sequence_number(stored: &[u8]) -> Option<u64> {
        stored.get(1..)?.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Looks up the stored result of the command or MULTI block with this sequence number.
    pub(crate) fn lookup_result(&self, number: u64) -> RecordedOutcome {
        let at = number.checked_sub(self.first);
        match at.and_then(|at| self.done.get(usize::try_from(at).ok()?)) {
            None => RecordedOutcome::No,
            Some(None) => RecordedOutcome::Forgotten,
            Some(Some(bytes)) => {
                Executed::from_memory(bytes.clone()).map_or(RecordedOutcome::Forgotten, RecordedOutcome::Done)
            }
        }
    }

    /// Returns a sort key for the deduplication records of one connection. A newer record has a greater key.
    pub(crate) fn recency_key(&self) -> (u64, usize) {
        (self.first, self.done.len())
    }

    /// Whether this record lists the command or MULTI block with this sequence number as executed.
    pub(crate) fn covers_sequence_number(&self, number: u64) -> bool {
        number.checked_sub(self.first).is_some_and(|at| at < self.done.len() as u64)
    }

    /// Whether the connection has moved on from the batch of commands that starts at sequence number `first`. If so, that batch has already
    /// been answered.
    pub(crate) fn is_newer_than_batch(&self, first: u64) -> bool {
        self.first > first
    }
}

#[cfg(test)]
mod tests {
    use dstore_raft::Time;
    use dstore_resp::{ProtocolVersion, Reply};
    use dstore_wire::{Item, Work};

    use super::*;

    fn batch(first: u64, len: usize) -> Batch {
        let work = Work::Watch { db: 0, keys: Vec::new() };
        let item = Item {
            work,
            version: ProtocolVersion::Resp2,
            no_touch: false,
            tracks: Default::default(),
            has_waited: false,
            arrived: Time::default(),
        };
        Batch { first, items: vec![item; len], stopwatch: Default::default(), users_version: 0 }
    }

    #[test]
    fn a_record_finds_results_by_sequence_number_in_any_batch() {
        let done = [Done::Reply(Reply::Integer(7)), Done::Versions(vec![3])];
        let record = DedupRecord::decode(encode(&batch(10, 3), &done)).unwrap();
        let seven = Done::Reply(Reply::Encoded(Bytes::from_static(b":7\r\n")));
        assert_eq!(record.lookup_result(10), RecordedOutcome::Done(seven));
        assert_eq!(record.lookup_result(11), RecordedOutcome::Done(Done::Versions(vec![3])));
        assert_eq!(record.lookup_result(12), RecordedOutcome::No);
        assert_eq!(record.lookup_result(9), RecordedOutcome::No);
        assert!(record.is_newer_than_batch(9) && !record.is_newer_than_batch(10));
    }

    #[test]
    fn a_reply_that_is_too_large_is_not_kept_and_known_to_be_lost() {
        let long = Reply::Bulk(Bytes::from(vec![b'x'; RECORD_BYTES_MAX]));
        let stored = encode(&batch(1, 2), &[Done::Reply(long), Done::Reply(Reply::OK)]);
        assert!(stored.len() < RECORD_BYTES_MAX);
        let record = DedupRecord::decode(stored).unwrap();
        assert_eq!(record.lookup_result(1), RecordedOutcome::Forgotten);
        assert!(matches!(record.lookup_result(2), RecordedOutcome::Done(_)));
    }

    #[test]
    fn a_corrupt_record_is_rejected() {
        let whole = encode(&batch(1, 1), &[Done::Reply(Reply::OK)]);
        for length in 0..whole.len() {
            assert!(DedupRecord::decode(whole.slice(..length)).is_none(), "{length}");
        }
    }
}
