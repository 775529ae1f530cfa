//! The marker of a replica that was dropped because its range has moved to other nodes.
//!
//! The node may get the range again, under the same id. It has forgotten its votes and its log by then. So until a snapshot replaces
//! the marker, it takes no part in elections, and ignores everything from before its removal.

use bytes::Bytes;
use dstore_raft::{Body, EntryId, Message};
use dstore_storage::layout::local;
use dstore_storage::{EngineError, LogIndex, RangeId, Reader, Term, WriteOp};

/// The operation that stores the marker. `entry` is committed, and its members lack this node.
pub fn departure(range: RangeId, entry: EntryId) -> WriteOp {
    let value = Bytes::from([entry.term.0, entry.index.0].map(u64::to_be_bytes).concat());
    WriteOp::Put { key: local::retired_key(range), value }
}

/// The entry in a range's marker, if it has one.
///
/// # Errors
///
/// The data cannot be read.
pub fn departed_at(data: &dyn Reader, range: RangeId) -> Result<Option<EntryId>, EngineError> {
    let stored = data.get(&local::retired_key(range))?.unwrap_or_default();
    let (&[term, index], []) = stored.as_chunks() else { return Ok(None) };
    Ok(Some(EntryId::new(Term(u64::from_be_bytes(term)), LogIndex(u64::from_be_bytes(index)))))
}

/// Whether a replica with this marker must ignore a message.
pub(super) fn ignores(departed: EntryId, message: &Message) -> bool {
    message.term < departed.term
        || match &message.body {
            Body::PreVote { .. } | Body::Vote { .. } => true,
            Body::Snapshot(meta) => meta.last.index <= departed.index,
            _ => false,
        }
}
