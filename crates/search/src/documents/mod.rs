//! [`Documents`]: the interface through which commands read segments and documents from the caller's storage.

pub(crate) mod fields;

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_json::Value;

use crate::collector::partial_result::{Counts, PartialResult, VectorWork};
use crate::documents::fields::Fields;
use crate::error::Error;
use crate::segment::{Pages, Segment};

/// A value that a path selects in a JSON document.
#[derive(Clone, Debug)]
pub enum Selected {
    /// Any value.
    Parsed(Value),
    /// The serialized text of an array or object that is only copied into the reply. Parsed, it could take a hundred times the memory.
    Compact(Bytes),
}

/// The values at some paths of a JSON document, by the identifiers of the paths.
pub type Selections = BTreeMap<Bytes, Vec<Selected>>;

/// The value of a key, as far as its [`Fields`] were read.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// The fields of a hash, with their values.
    Hash(&'a [(Bytes, Bytes)]),
    /// The values at the paths of a JSON document.
    Json(&'a Selections),
}

/// A key with its value.
#[derive(Clone, Copy, Debug)]
pub struct Document<'a> {
    /// The key as clients name it.
    pub key: &'a [u8],
    /// The version of its last write.
    pub version: u64,
    /// Its value.
    pub content: Content<'a>,
    /// Whether reading the fields that the index uses exceeded the per-document limits. `content` is then empty.
    pub exceeds_limits: bool,
}

impl<'a> Document<'a> {
    /// A placeholder without content, for callers that need only the key.
    pub(crate) fn unread(key: &'a [u8]) -> Document<'a> {
        Document { key, version: 0, content: Content::Hash(&[]), exceeds_limits: false }
    }

    /// The value of a field, if the document is a hash.
    pub fn hash_field(&self, name: &[u8]) -> Option<&'a Bytes> {
        let Content::Hash(pairs) = self.content else { return None };
        pairs.iter().find(|(field, _)| field == name).map(|(_, value)| value)
    }
}

/// A callback for documents. Returning an error ends the iteration.
pub type Visitor<'v> = dyn FnMut(Document<'_>) -> Result<(), Error> + 'v;

/// The keys that have an index's type and one of its prefixes. They must not change during a command, which may visit them several times.
///
/// Each document has a live row in one segment, or is unindexed and matched directly, or is in a remote range and known through
/// [`Documents::exchange`]. A visitor may call any method but `visit`.
pub trait Documents: Pages {
    /// The segments of the index.
    fn segments(&self) -> Result<&[Segment], Error>;
    /// Calls `each` once for every unindexed document, in key order, with the fields that the index uses.
    fn visit(&self, each: &mut Visitor<'_>) -> Result<(), Error>;
    /// Calls `each` with the document at `key`, if there is one, with the fields that the index uses.
    fn load(&self, key: &[u8], each: &mut Visitor<'_>) -> Result<(), Error>;
    /// Like `load`, but reads `fields`. Fails if they exceed the limits of the command.
    fn load_fields(&self, key: &[u8], fields: &Fields, each: &mut Visitor<'_>) -> Result<(), Error>;
    /// Trades the local scoring statistics, of segments and unindexed documents, for those of the whole index. Also returns the partial results of
    /// the [shard requests](crate::execute_shard_request()) to remote ranges, whose keys can then be loaded. `None` if the whole index is local. Remote ranges are
    /// asked once per command: a second query of the command gets the same results.
    fn exchange(&self, _own: &dyn Fn() -> Counts) -> Result<Option<PartialResult>, Error> {
        Ok(None)
    }
    /// Records vector search counters for FT.PROFILE.
    fn note(&self, _work: VectorWork) {}
    /// The indexing backlog, as observed by the last `visit`.
    fn backlog(&self) -> Backlog {
        Backlog::default()
    }
}

/// The items (tags, keys or FT.INFO statistics) that remote ranges return for a command without a query.
pub(crate) fn listed_elsewhere(documents: &dyn Documents) -> Result<Vec<Bytes>, Error> {
    Ok(documents.exchange(&Counts::default)?.unwrap_or_default().items)
}

/// Counts of the documents that are not yet in segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The number of recently written keys that await indexing.
    pub changed: usize,
    /// The number of documents that the initial scan has not reached.
    pub unscanned: usize,
}
