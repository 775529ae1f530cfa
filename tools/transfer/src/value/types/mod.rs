//! `Transfer`: how the tools handle one type, and the table of all types. A type without a row does not compile.

pub mod hash;
mod json;
mod list;
mod set;
mod stream;
mod string;
mod suggestions;
pub mod vector_set;
mod zset;

use std::path::Path;

use bytes::Bytes;
use dstore_storage::layout::head;

use crate::command::Key;
use crate::digest::Digest;
use crate::module_value::ModuleDecoder;
use crate::old_value::OldValue;
use crate::pages::PageReader;
use crate::pieces::Sink;

type WritePieces = fn(&OldValue<'_>, &Key, &Path, &mut Sink<'_>) -> anyhow::Result<()>;

/// The operations of the tools on one type. All ways to digest a value must give the same digest.
pub(crate) struct Transfer {
    /// The decoder of a module's value that is read as a whole. None for the types that are decoded as their bytes arrive.
    pub(crate) module: Option<ModuleDecoder>,
    /// Whether commands other than DUMP can read the whole value.
    pub(crate) has_pages: bool,
    /// Digests a value in the running cluster without DUMP, by paginated reads such as HSCAN.
    pub(crate) digest_pages: fn(&mut PageReader<'_>, &Key, &mut Digest) -> anyhow::Result<()>,
    /// Digests a backed-up value, for undo.
    pub(crate) digest_old: fn(&OldValue<'_>, &mut Digest) -> anyhow::Result<()>,
    /// The stored size above which a value is written by several commands. None to use the caller's limit for one RESTORE payload.
    pub(crate) small_bytes_max: Option<u64>,
    /// Reads a small backed-up value as a RESTORE payload.
    pub(crate) payload: fn(&OldValue<'_>) -> anyhow::Result<Option<Bytes>>,
    /// Generates the commands that create a large backed-up value under a new key. The path is a directory for temporary files.
    pub(crate) pieces: WritePieces,
}

/// Looks up the functions that read, write and digest values of this type.
pub(crate) fn transfer_of(kind: head::Kind) -> &'static Transfer {
    match kind {
        head::Kind::String => &string::TRANSFER,
        head::Kind::Hash => &hash::TRANSFER,
        head::Kind::List => &list::TRANSFER,
        head::Kind::Set => &set::TRANSFER,
        head::Kind::SortedSet => &zset::TRANSFER,
        head::Kind::Stream => &stream::TRANSFER,
        head::Kind::Json => &json::TRANSFER,
        head::Kind::Suggestions => &suggestions::TRANSFER,
        head::Kind::VectorSet => &vector_set::TRANSFER,
    }
}
