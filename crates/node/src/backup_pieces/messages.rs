//! What nodes tell each other about the backups of a cluster with several ranges.

use bytes::Bytes;
use dstore_rpc::service::{CallMethod, MessageMethod};

/// See [`Interest`].
pub(crate) const INTEREST: MessageMethod<Interest> = MessageMethod::new(27, "backup_interest");
/// Asks a node for a piece of a backup, or of a log.
pub(crate) const PIECE: CallMethod<Wanted, Piece> = CallMethod::new(28, "backup_piece");

/// Asks all nodes to keep their logs a while longer, and their frozen ranges. It is repeated once a second.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Interest {
    /// The sender's connections that have opened a backup.
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) connections: Vec<u64>,
}

/// Names a piece.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Wanted {
    #[prost(enumeration = "Kind", tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) range: u64,
    /// The entry at which the range is frozen, or that the wanted entries follow.
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    /// The node at which the backup was opened.
    #[prost(fixed64, tag = "4")]
    pub(crate) node: u64,
    /// The connection that opened it.
    #[prost(uint64, tag = "5")]
    pub(crate) connection: u64,
    /// The term of the entry at `index`, or 0 if the client does not know it. None if the client does not ask for terms.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) term: Option<u64>,
    /// Whether the chunks may lack all but the receipts of KV.ONCE. A node of the last release sends everything.
    #[prost(bool, tag = "7")]
    pub(crate) only_receipts: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Kind {
    /// Where a range is frozen.
    Position = 0,
    /// Its next chunk.
    Chunk = 1,
    /// Committed entries of its log.
    Entries = 2,
    /// How far its log is committed. Only its leader finds this piece.
    Tip = 3,
}

/// The answer. The default says that the node lacks the piece.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Piece {
    #[prost(bool, tag = "1")]
    pub(crate) is_found: bool,
    /// The node expects to get these entries.
    #[prost(bool, tag = "2")]
    pub(crate) is_behind: bool,
    /// Index, term and stamp.
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) position: Vec<u64>,
    /// A chunk, or entries. None behind the last chunk.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) content: Option<Bytes>,
    /// The term of the entries, if terms were asked for.
    #[prost(uint64, tag = "5")]
    pub(crate) term: u64,
    /// In every answer to [`Kind::Tip`]: the last entry that the node knows to be committed, or 0.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) committed: Option<u64>,
    /// The range's log has gone on without the client's last entry.
    #[prost(bool, tag = "7")]
    pub(crate) has_diverged: bool,
}
