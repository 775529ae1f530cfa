//! The messages by which a gateway reads a *spool*: the temporary file with the rows of a large cursor.
//!
//! A spool stays on the node that has evaluated the aggregation. Any message may be lost or repeated.

use bytes::Bytes;
use dstore_rpc::service::MessageMethod;

/// Reads, renews or releases a spool.
pub const SPOOL_REQUEST: MessageMethod<SpoolRequest> = MessageMethod::new(41, "spool_request");
/// The answer to a read.
pub const SPOOL_BLOCK: MessageMethod<SpoolBlock> = MessageMethod::new(42, "spool_block");

/// The maximum size of a spool's blocks. A row may continue in the next block.
pub const SPOOL_BLOCK_BYTES: usize = 128 << 10;
/// The size limit of one spool, and of the spools of all cursors of a gateway.
pub const SPOOL_BYTES_MAX: usize = 64 << 30;

/// Identifies a spool and gives its size. It stands for the cursor id in the reply that a gateway gets for an aggregation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct SpoolHandle {
    /// The node that has the file.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The incarnation of that node.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// A counter within the incarnation.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// The number of rows in the file.
    #[prost(uint64, tag = "4")]
    pub rows: u64,
    /// The size of the file.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
}

/// Renews the lease of a spool, unless it releases the spool.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SpoolRequest {
    /// The spool.
    #[prost(message, required, tag = "1")]
    pub spool: SpoolHandle,
    /// The number of a block to read.
    #[prost(uint64, optional, tag = "2")]
    pub block: Option<u64>,
    /// Whether the cursor has ended.
    #[prost(bool, tag = "3")]
    pub releases: bool,
}

/// One block of a spool.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SpoolBlock {
    /// The spool.
    #[prost(message, required, tag = "1")]
    pub spool: SpoolHandle,
    /// The number of the block.
    #[prost(uint64, tag = "2")]
    pub block: u64,
    /// The encoded rows. Empty if the spool is gone or cannot be read.
    #[prost(bytes = "bytes", tag = "3")]
    pub bytes: Bytes,
}
