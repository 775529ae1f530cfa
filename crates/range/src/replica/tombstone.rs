//! [`Tombstone`]: the record that a node keeps after removing its replica of a range.
//!
//! A range that has moved away may later return to this node under the same id. By then the node has deleted its log and forgotten its
//! votes, so voting would be unsafe. Until a snapshot replaces the tombstone, the new replica therefore does not vote, and ignores messages
//! from before the removal.

use bytes::Bytes;
use dstore_raft::{Body, EntryId, Message};
use dstore_storage::layout::local;
use dstore_storage::{EngineError, LogIndex, RangeId, Reader, Term, WriteOp};

/// The reason why a replica was removed. The stored record has no tag: its length identifies the variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// The range was merged into another range. Holds the replica's last applied index, if that entry is known to be the one that froze the
    /// range for the merge.
    Absorbed(Option<LogIndex>),
    /// The range has moved to other nodes. The value is a committed log position at which this node was no longer a member.
    Departed(EntryId),
}

impl Tombstone {
    /// The tombstone of a range, if it has one.
    ///
    /// # Errors
    ///
    /// The data cannot be read.
    pub fn read(data: &dyn Reader, range: RangeId) -> Result<Option<Tombstone>, EngineError> {
        Ok(data.get(&local::retired_key(range))?.as_deref().map(Tombstone::decode))
    }

    /// Decodes a stored tombstone.
    pub fn decode(stored: &[u8]) -> Tombstone {
        match stored.as_chunks() {
            (&[term, index], []) => {
                Tombstone::Departed(EntryId::new(Term(u64::from_be_bytes(term)), LogIndex(u64::from_be_bytes(index))))
            }
            _ => Tombstone::Absorbed(local::decode_count(stored).map(LogIndex)),
        }
    }

    /// The operation that stores the tombstone.
    pub fn to_write_op(self, range: RangeId) -> WriteOp {
        let value = match self {
            Tombstone::Absorbed(seal) => seal.map(|seal| local::encode_count(seal.0)).unwrap_or_default(),
            Tombstone::Departed(entry) => Bytes::from([entry.term.0, entry.index.0].map(u64::to_be_bytes).concat()),
        };
        WriteOp::Put { key: local::retired_key(range), value }
    }

    /// The log position at which the range moved off this node; none if the range was merged.
    pub fn moved_away_at_entry(self) -> Option<EntryId> {
        if let Tombstone::Departed(entry) = self { Some(entry) } else { None }
    }
}

/// The log position at which the range moved off this node, read from its tombstone; none if the range has not moved away.
///
/// # Errors
///
/// The data cannot be read.
pub fn read_moved_away_entry(data: &dyn Reader, range: RangeId) -> Result<Option<EntryId>, EngineError> {
    Ok(Tombstone::read(data, range)?.and_then(Tombstone::moved_away_at_entry))
}

/// Whether this node must ignore a Raft message for a range that moved away from it at log entry `departed`.
pub(super) fn tombstone_ignores_message(departed: EntryId, message: &Message) -> bool {
    message.term < departed.term
        || match &message.body {
            Body::PreVote { .. } | Body::Vote { .. } => true,
            // Compare terms before indexes: a recovered range may reuse a log index.
            Body::Snapshot(meta) => meta.last <= departed,
            _ => false,
        }
}
