//! [`ViewError`]: why data could not be read.

use bytes::Bytes;
use dstore_storage::layout::{HeadError, KeyError};

/// Why the data could not be read. No reply may be based on it. After [`ViewError::Unreadable`] and
/// [`ViewError::Corrupt`], the node must stop.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// The data is not in memory, and the view does not wait for a disk. Nothing was evaluated. After another thread
    /// has evaluated the same over a view that waits, the data is in memory.
    #[error("not in memory")]
    NotInMemory,
    /// The [`Meter`](crate::Meter) has run out. Nothing was changed.
    #[error("more data must be read than the limit allows")]
    TooMuch,
    /// Another range owns the data.
    #[error("the key belongs to another range")]
    NotHere,
    /// A prepared transaction may change the data.
    #[error("the key is locked")]
    Locked,
    /// The engine below the view failed.
    #[error("the data cannot be read: {0}")]
    Unreadable(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A record that this build cannot have written.
    #[error("corrupt data at key {key:?}: {reason}")]
    Corrupt {
        /// The encoded key.
        key: Bytes,
        /// The error.
        reason: CorruptReason,
    },
}

/// Why a record is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptReason {
    /// The head of the value.
    #[error(transparent)]
    Head(#[from] HeadError),
    /// The key itself.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A key count that is not eight bytes.
    #[error("bad key count")]
    Count,
    /// A key count below the number of keys.
    #[error("key count {count} would fall below zero")]
    CountTooLow {
        /// The count in the record.
        count: u64,
    },
    /// A chunk that is longer than the part it covers, or another record in its place.
    #[error("bad chunk of a string")]
    Chunk,
    /// A record of a large collection that is invalid or missing.
    #[error("bad record of a collection")]
    Collection,
    /// An invalid key in the expiry index.
    #[error("bad expiry-index record")]
    ExpiryIndex,
    /// A manifest or a journal of an index for search.
    #[error("bad record of a search index")]
    Section,
    /// A receipt of KV.ONCE.
    #[error("bad receipt")]
    Receipt,
}

impl ViewError {
    pub(crate) fn corrupt(key: &[u8], reason: impl Into<CorruptReason>) -> ViewError {
        ViewError::Corrupt { key: Bytes::copy_from_slice(key), reason: reason.into() }
    }
}
