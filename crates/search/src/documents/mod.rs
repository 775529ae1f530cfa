//! [`Documents`]: the interface through which commands read segments and documents from the caller's storage.

pub(crate) mod fields;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;
use dstore_json::Value;

use crate::collector::partial_result::{CorpusStatistics, PartialResult, VectorSearchStats};
use crate::documents::fields::FieldsToLoad;
use crate::error::Error;
use crate::segment::{PageSource, Segment};

/// A value that a path selects in a JSON document.
#[derive(Clone, Debug)]
pub enum SelectedJson {
    /// A fully parsed JSON value.
    Parsed(Value),
    /// A JSON array or object that is kept as text, because it is only copied into the reply. Its parsed form could take a hundred times as
    /// much memory.
    Compact(Bytes),
}

impl SelectedJson {
    /// An estimate of the memory that the value takes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<SelectedJson>()
            + match self {
                SelectedJson::Parsed(value) => value.memory_bytes(),
                SelectedJson::Compact(text) => text.len(),
            }
    }
}

/// The values loaded from a JSON document, keyed by the text of the path that selected them.
pub type JsonSelections = BTreeMap<Bytes, Vec<SelectedJson>>;

/// The loaded part of a document: only the requested [`FieldsToLoad`].
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// The fields of a hash, with their values.
    Hash(&'a [(Bytes, Bytes)]),
    /// The values at the paths of a JSON document.
    Json(&'a JsonSelections),
}

/// A hash or JSON document, with its key and its loaded fields.
#[derive(Clone, Copy, Debug)]
pub struct Document<'a> {
    /// The document's Redis key, without any storage prefix.
    pub key: &'a [u8],
    /// The version of the last write to the key.
    pub version: u64,
    /// The fields that were loaded.
    pub content: Content<'a>,
    /// Whether the document's indexed fields were too large to load within the per-document limits. If so, `content` is empty.
    pub exceeds_limits: bool,
    /// Keeps the weighted word count of the TEXT fields for later searches of the same index, if the caller caches the document.
    pub text_length: Option<&'a OnceLock<u32>>,
}

impl<'a> Document<'a> {
    /// A placeholder without content, for callers that need only the key.
    pub(crate) fn key_only(key: &'a [u8]) -> Document<'a> {
        Document { key, version: 0, content: Content::Hash(&[]), exceeds_limits: false, text_length: None }
    }

    /// The value of a field, if the document is a hash.
    pub fn hash_field(&self, name: &[u8]) -> Option<&'a Bytes> {
        let Content::Hash(pairs) = self.content else { return None };
        pairs.iter().find(|(field, _)| field == name).map(|(_, value)| value)
    }
}

/// A callback for documents. Returning an error ends the iteration.
pub type DocumentVisitor<'v> = dyn FnMut(Document<'_>) -> Result<(), Error> + 'v;

/// A consistent snapshot of the documents that an index covers: the keys of the indexed type (hash or JSON) that start with one of the
/// index's prefixes. The documents must not change during a command, which may read them several times.
///
/// Each document is in exactly one state: live in one local segment; not yet indexed, and matched directly; or on a
/// remote shard, reached through [`Documents::exchange`]. A [`DocumentVisitor`] callback may call any method except `visit`.
pub trait Documents: PageSource {
    /// The segments of the index.
    fn segments(&self) -> Result<&[Segment], Error>;
    /// Calls `each` once for every unindexed document, in key order, with the fields that the index uses.
    fn visit(&self, each: &mut DocumentVisitor<'_>) -> Result<(), Error>;
    /// Loads the fields that the index uses from the document at `key`, and passes the document to `each`. Does nothing if there is no such
    /// document.
    fn load(&self, key: &[u8], each: &mut DocumentVisitor<'_>) -> Result<(), Error>;
    /// Calls `each` with the document at `key`, if there is one, with `fields` loaded. Fails if these fields exceed the limits of the
    /// command.
    fn load_fields(&self, key: &[u8], fields: &FieldsToLoad, each: &mut DocumentVisitor<'_>) -> Result<(), Error>;
    /// Returns the scoring statistics of the whole index, given those of this node's part.
    ///
    /// On the node that coordinates a search, this sends [shard requests](crate::execute_shard_request()) and also returns the shards'
    /// merged results, whose documents can then be loaded. A second call reuses these results. Returns `None` if the whole index is local.
    ///
    /// On a node that answers a shard request, it returns the statistics that the coordinator sent. If there are none, it records the local
    /// statistics for the response and returns `None`.
    fn exchange(&self, _own: &dyn Fn() -> CorpusStatistics) -> Result<Option<PartialResult>, Error> {
        Ok(None)
    }
    /// Whether FT.SEARCH and a leading SORTBY of FT.AGGREGATE must order ties by key, because a node of 0.2.0 still reads
    /// segments of format 2, which have no versions. The coordinator of a search knows this only after `exchange`.
    fn orders_ties_by_key(&self) -> bool {
        false
    }
    /// Reads the encoded rows of an aggregation at one of the [`PartialResult::row_pages`] that `exchange` has returned.
    fn shard_rows(&self, _address: &Bytes) -> Result<Bytes, Error> {
        Err(Error::Stopped)
    }
    /// Records vector search counters for FT.PROFILE.
    fn note(&self, _work: VectorSearchStats) {}
    /// Returns how many documents were still waiting to be indexed when `visit` last ran.
    fn backlog(&self) -> IndexingBacklog {
        IndexingBacklog::default()
    }
}

/// Fetches the remote shards' results for a command that has no query, such as FT.TAGVALS. Depending on the command, the items are tags,
/// keys or FT.INFO statistics.
pub(crate) fn fetch_remote_shard_items(documents: &dyn Documents) -> Result<Vec<Bytes>, Error> {
    Ok(documents.exchange(&CorpusStatistics::default)?.unwrap_or_default().items)
}

/// Counts of the documents that are not yet in segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct IndexingBacklog {
    /// The number of recently written keys that await indexing.
    pub changed: usize,
    /// The number of existing documents that the backfill of a new index has not reached.
    pub unscanned: usize,
}
