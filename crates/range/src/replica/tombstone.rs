//! [`Tombstone`]: what is left of a replica that was removed.
//!
//! A node may get a range again that has moved away, under the same id. It has forgotten its votes and its log by then. So until a
//! snapshot replaces the tombstone, it takes no part in elections, and ignores everything from before its removal.

use bytes::Bytes;
use dstore_raft::{Body, EntryId, Message};
use dstore_storage::layout::local;
use dstore_storage::{EngineError, LogIndex, RangeId, Reader, Term, WriteOp};

/// Why a replica was removed. The length of the record tells the variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// Another range has its keys. With the entry that it has applied last, if that is known to be its seal.
    Absorbed(Option<LogIndex>),
    /// Its range is on other nodes. This entry is committed, and its members lack this node.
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

    /// Decodes its record.
    pub fn decode(stored: &[u8]) -> Tombstone {
        match stored.as_chunks() {
            (&[term, index], []) => {
                Tombstone::Departed(EntryId::new(Term(u64::from_be_bytes(term)), LogIndex(u64::from_be_bytes(index))))
            }
            _ => Tombstone::Absorbed(local::decode_count(stored).map(LogIndex)),
        }
    }

    /// The operation that stores it.
    pub fn put(self, range: RangeId) -> WriteOp {
        let value = match self {
            Tombstone::Absorbed(seal) => seal.map(|seal| local::encode_count(seal.0)).unwrap_or_default(),
            Tombstone::Departed(entry) => Bytes::from([entry.term.0, entry.index.0].map(u64::to_be_bytes).concat()),
        };
        WriteOp::Put { key: local::retired_key(range), value }
    }

    /// The entry of [`Tombstone::Departed`].
    pub fn departed_at(self) -> Option<EntryId> {
        if let Tombstone::Departed(entry) = self { Some(entry) } else { None }
    }
}

/// The entry in a range's tombstone, if the range has moved away.
///
/// # Errors
///
/// The data cannot be read.
pub fn departed_at(data: &dyn Reader, range: RangeId) -> Result<Option<EntryId>, EngineError> {
    Ok(Tombstone::read(data, range)?.and_then(Tombstone::departed_at))
}

/// Whether a replica with this tombstone must ignore a message.
pub(super) fn ignores(departed: EntryId, message: &Message) -> bool {
    message.term < departed.term
        || match &message.body {
            Body::PreVote { .. } | Body::Vote { .. } => true,
            // By term first: a recovered range may use an index again.
            Body::Snapshot(meta) => meta.last <= departed,
            _ => false,
        }
}
