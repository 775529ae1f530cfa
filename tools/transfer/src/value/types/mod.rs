//! Defines `ValueTypeTransferOps`, the functions that read, write and digest values of one type, and the table of these functions for all types. The
//! crate does not compile if a type is missing from the table.

pub mod array;
pub mod hash;
mod json;
mod list;
mod set;
pub mod sketch;
mod stream;
pub mod string;
mod suggestions;
pub mod time_series;
pub mod vector_set;
mod zset;

use std::path::Path;

use bytes::Bytes;
use dstore_storage::layout::head;

use crate::command::Key;
use crate::digest::Digest;
use crate::module_value::ModuleDecoder;
use crate::old_value::BackedUpValue;
use crate::pages::{CopyDestination, PageReader};
use crate::pieces::CommandSink;

type EmitCreateCommands = fn(&BackedUpValue<'_>, &Key, &Path, &mut CommandSink<'_>) -> anyhow::Result<()>;

/// The functions that import, export and undo use to read, write and fingerprint the values of one Redis type. Every way of
/// reading a value must produce the same digest.
pub(crate) struct ValueTypeTransferOps {
    /// The decoder for a Redis module type whose values are buffered and decoded in one piece. `None` for types that are decoded
    /// incrementally.
    pub(crate) module: Option<ModuleDecoder>,
    /// Whether commands other than DUMP can read the whole value.
    pub(crate) has_pages: bool,
    /// Digests a value in the running cluster without DUMP, by paginated reads such as HSCAN.
    pub(crate) digest_pages: fn(&mut PageReader<'_>, &Key, &mut Digest) -> anyhow::Result<()>,
    /// Reads a value in the running cluster without DUMP, and generates the commands that create it under a new key.
    pub(crate) copy_pages: fn(&mut PageReader<'_>, &Key, CopyDestination<'_, '_>) -> anyhow::Result<()>,
    /// Digests a backed-up value, for undo.
    pub(crate) digest_old: fn(&BackedUpValue<'_>, &mut Digest) -> anyhow::Result<()>,
    /// A value whose stored size exceeds this limit is written with several commands instead of one RESTORE. If this is `None`, the
    /// caller's payload limit applies.
    pub(crate) small_bytes_max: Option<u64>,
    /// Reads a small backed-up value as a RESTORE payload.
    pub(crate) payload: fn(&BackedUpValue<'_>) -> anyhow::Result<Option<Bytes>>,
    /// Generates the commands that create a large backed-up value under a new key. The path is a directory for temporary files.
    pub(crate) pieces: EmitCreateCommands,
}

/// Looks up the functions that read, write and digest values of this type.
pub(crate) fn transfer_ops_for(kind: head::Kind) -> &'static ValueTypeTransferOps {
    match kind {
        head::Kind::String => &string::TRANSFER_OPS,
        head::Kind::Hash => &hash::TRANSFER_OPS,
        head::Kind::List => &list::TRANSFER_OPS,
        head::Kind::Set => &set::TRANSFER_OPS,
        head::Kind::SortedSet => &zset::TRANSFER_OPS,
        head::Kind::Stream => &stream::TRANSFER_OPS,
        head::Kind::Json => &json::TRANSFER_OPS,
        head::Kind::Suggestions => &suggestions::TRANSFER_OPS,
        head::Kind::VectorSet => &vector_set::TRANSFER_OPS,
        head::Kind::BloomFilter => &sketch::BLOOM_TRANSFER_OPS,
        head::Kind::CuckooFilter => &sketch::CUCKOO_TRANSFER_OPS,
        head::Kind::CountMin | head::Kind::TopK | head::Kind::TDigest => &sketch::TRANSFER_OPS,
        head::Kind::Array => &array::TRANSFER_OPS,
        head::Kind::TimeSeries => &time_series::TRANSFER_OPS,
    }
}
