//! [`NodeError`]: why a node must stop; and [`TransferLeaderError`], why a leadership transfer is refused.

use dstore_storage::{EngineError, LogError, Position, RangeId};

use crate::format::entry::EntryError;

/// Why a node must stop. Clients never see these errors: a node that cannot trust its data stops answering.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The engine failed or returned damaged data.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The Raft log rejected a write while a range was starting, or could not return entries that were written to it.
    #[error(transparent)]
    Log(LogError),
    /// A record in the engine is invalid.
    #[error(transparent)]
    View(#[from] dstore_kv::ViewError),
    /// The engine's record of how far the Raft log has been applied cannot be decoded.
    #[error("the applied state in the data is damaged, or of a version this binary does not know")]
    AppliedState,
    /// The members of a range cannot be decoded.
    #[error("the members of range {range} in the data are damaged, or of a version this binary does not know")]
    Members {
        /// The affected range.
        range: RangeId,
    },
    /// A request's deduplication record cannot be decoded.
    #[error("a request record of range {range} is damaged, or of a version this binary does not know")]
    RequestRecord {
        /// The affected range.
        range: RangeId,
    },
    /// A range's descriptor, or one of its transaction records, cannot be decoded.
    #[error("the span or a transaction record of range {range} is damaged, or of a version this binary does not know")]
    Ownership {
        /// The affected range.
        range: RangeId,
    },
    /// An entry of the log cannot be decoded.
    #[error("entry {position} of the log: {error}")]
    Entry {
        /// The entry's index and term.
        position: Position,
        /// Why the entry cannot be decoded.
        error: EntryError,
    },
    /// The cluster uses record formats that this build does not know.
    #[error(
        "the cluster is at level {level}, and this build knows no more than level {}: run the version that the other nodes run",
        crate::format::level::LEVEL_MAX
    )]
    Level {
        /// The cluster's feature level, which determines the record formats in use.
        level: u32,
    },
    /// The Raft log lacks the entries that directly follow the last applied entry.
    #[error("range {range}: the data ends at entry {applied}, but the log begins behind {begin}: entries are missing")]
    LogGap {
        /// The affected range.
        range: RangeId,
        /// The position where the log begins.
        begin: Position,
        /// The index and term of the last log entry that was applied to the data.
        applied: Position,
    },
    /// There is data but no log for the range.
    #[error(
        "range {range}: the data stands at entry {applied}, but there is no log: it was lost, or belongs to another node"
    )]
    LogMissing {
        /// The affected range.
        range: RangeId,
        /// The index and term of the last log entry that was applied to the data.
        applied: Position,
    },
    /// Raft cannot start the range, because the stored log does not match the applied state.
    #[error("range {range} cannot start: {error}")]
    Start {
        /// The affected range.
        range: RangeId,
        /// The error from Raft.
        error: String,
    },
    /// An entry's timestamp is not above the previous one.
    #[error("entry {position} of the log has a stamp that is not above its predecessor's")]
    StampOrder {
        /// The entry's index and term.
        position: Position,
    },
}

impl NodeError {
    /// Whether the error reports damaged data on this node's disk. Such data must be recovered from another replica.
    pub fn is_corruption(&self) -> bool {
        match self {
            NodeError::Engine(EngineError::Corrupt(_)) | NodeError::Log(LogError::Damaged { .. }) => true,
            NodeError::View(dstore_kv::ViewError::Unreadable(error)) => {
                matches!(error.downcast_ref(), Some(EngineError::Corrupt(_)))
            }
            _ => false,
        }
    }
}

/// Why a leadership transfer is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferLeaderError {
    /// This node does not lead.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<u64>,
    },
    /// This node has just become the leader and cannot execute commands yet.
    #[error("this node became leader only a moment ago")]
    Unsettled,
    /// There is no other voter to transfer the leadership to.
    #[error("there is no other voter")]
    NoOtherVoter,
    /// Raft refused to transfer the leadership.
    #[error(transparent)]
    Refused(dstore_raft::TransferRefused),
}
