//! [`RemoteRanges`]: lets a search ask the leaders of the ranges that its node lacks.

use std::ops::Range;

use bytes::Bytes;
use dstore_search::{CorpusStatistics, DefinitionDigest, PartialResult, RowPage};

use crate::eval::error::ViewError;

/// The ranges of a view whose indexes are on other nodes.
pub trait RemoteRanges {
    /// The spans of those that have keys in this span, in order.
    fn spans(&self, span: Range<&[u8]>) -> Vec<Range<Bytes>>;

    /// The answer of the range that begins at `start`. None if it must be fetched first.
    ///
    /// # Errors
    /// As [`View::get`](crate::View::get).
    fn ask(&self, start: &[u8], shard_request: ShardRequest) -> Result<Option<ShardResponse>, ViewError>;

    /// Whether the view has lacked something. Then the evaluation will run again, and this run counts for nothing.
    fn has_misses(&self) -> bool;

    /// Grows with each further record that the view lacks. A lookup shows such a record as absent.
    fn missed_bytes(&self) -> u64;
}

/// Asks a range what its documents add to the answer of a command. Unless it declines, the answer depends on nothing but this and its data.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ShardRequest {
    /// The command with its name, and with the default dialect.
    #[prost(bytes = "bytes", repeated, tag = 1)]
    pub args: Vec<Bytes>,
    /// The stored form of its index, unless it has a digest.
    #[prost(bytes = "bytes", tag = 2)]
    pub definition: Bytes,
    /// The stored form of its user, unless that may read all documents.
    #[prost(bytes = "bytes", optional, tag = 3)]
    pub user: Option<Bytes>,
    /// The keys that the command's MULTI or script has changed. They count as absent.
    #[prost(bytes = "vec", repeated, tag = 4)]
    pub left_out: Vec<Vec<u8>>,
    /// The counts of the whole index, if an earlier answer has needed them.
    #[prost(message, optional, tag = 5)]
    pub sums: Option<CorpusStatistics>,
    /// The number of items that earlier answers have listed.
    #[prost(uint64, tag = 6)]
    pub listed: u64,
    /// Keys expire as of this time. The view sets it.
    #[prost(uint64, tag = 7)]
    pub time_ms: u64,
    /// Asks an aggregation for rows instead of keys.
    #[prost(message, optional, tag = 8)]
    pub page: Option<RowPage>,
    /// Always true from this release. A node of 0.2.0 that has yet to hear of its level sends false, and its request is declined.
    #[prost(bool, tag = 9)]
    pub has_segment_format_3: bool,
    /// Whether the search orders ties by key, because a node of 0.2.0 still reads segments of format 2.
    #[prost(bool, tag = 10)]
    pub ties_by_key: bool,
    /// Stands for a long definition. A range that does not know it declines, and is then asked with the definition.
    #[prost(message, optional, tag = 11)]
    pub digest: Option<DefinitionDigest>,
}

/// The answer to a [`ShardRequest`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ShardResponse {
    /// None if the range declines: the command has failed there, or needs too much memory. Later answers have only items.
    #[prost(message, optional, tag = 1)]
    pub partial_result: Option<PartialResult>,
    /// Whether further items follow.
    #[prost(bool, tag = 2)]
    pub has_more: bool,
    /// Whether a key or a field was read as expired.
    #[prost(bool, tag = 3)]
    pub met_expired: bool,
    /// The answer holds until this time.
    #[prost(uint64, optional, tag = 4)]
    pub first_deadline_ms: Option<u64>,
    /// Whether the items are the keys of documents that the command reads next.
    #[prost(bool, tag = 5)]
    pub lists_documents: bool,
}
