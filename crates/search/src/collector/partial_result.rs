//! [`PartialResult`]: what one shard (key range) returns to the coordinator of a distributed search.

use bytes::Bytes;

/// The corpus statistics that scoring needs.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CorpusStatistics {
    #[prost(uint64, tag = 1)]
    pub(crate) documents: u64,
    /// The sum of the documents' lengths.
    #[prost(uint64, tag = 2)]
    pub(crate) length: u64,
    /// The document frequencies of the query's terms.
    #[prost(message, repeated, tag = 3)]
    pub(crate) terms: Vec<TermDocFrequency>,
}

/// How many documents have a term or a tag.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(crate) struct TermDocFrequency {
    #[prost(uint32, optional, tag = 1)]
    pub(crate) tag_field: Option<u32>,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) text: Bytes,
    #[prost(uint64, tag = 3)]
    pub(crate) documents: u64,
}

/// The partial result of a command over some of an index's documents.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PartialResult {
    /// The scoring statistics. Empty unless the command needs scores.
    #[prost(message, required, tag = 1)]
    pub counts: CorpusStatistics,
    /// For a query, the sorted keys of this shard's matches that may affect the final reply. For other commands: tags, keys or encoded
    /// FT.INFO statistics.
    #[prost(bytes = "bytes", repeated, tag = 2)]
    pub items: Vec<Bytes>,
    /// The number of matches that were only counted, and whose keys are not in `items`.
    #[prost(uint64, tag = 3)]
    pub unlisted: u64,
    /// The number of segments, for FT.PROFILE.
    #[prost(uint32, tag = 4)]
    pub segments: u32,
    /// Whether the shard left `items` empty because it needs the scoring statistics of the whole index to rank its
    /// matches.
    #[prost(bool, tag = 5)]
    pub needs_sums: bool,
    /// The vector search counters, for FT.PROFILE.
    #[prost(message, optional, tag = 9)]
    pub vectors: Option<VectorSearchStats>,
    /// The encoded rows or groups of an aggregation, if the request has named a [`RowPage`].
    #[prost(bytes = "bytes", tag = 10)]
    pub rows: Bytes,
    /// The keys that divide the matches for which `rows` had no room. Each two neighbours bound a further page.
    #[prost(bytes = "bytes", repeated, tag = 11)]
    pub page_bounds: Vec<Bytes>,
    /// Only at the coordinator: the addresses of all shards' `rows`, in key order.
    #[prost(bytes = "bytes", repeated, tag = 12)]
    pub row_pages: Vec<Bytes>,
    /// Whether a search has ordered ties by key. All other shards and the coordinator must then do so too.
    #[prost(bool, tag = 13)]
    pub ties_by_key: bool,
}

/// The span of keys that a shard aggregates for one answer. The default has all keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RowPage {
    /// The first key.
    #[prost(bytes = "bytes", tag = 1)]
    pub from: Bytes,
    /// The end of the span, which is excluded.
    #[prost(bytes = "bytes", optional, tag = 2)]
    pub until: Option<Bytes>,
    /// The shard ends the page early once its rows take this much memory.
    #[prost(uint64, tag = 3)]
    pub bytes_max: u64,
}

/// The kinds of search for vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum VectorSearchKind {
    Range = 0,
    Knn = 1,
    FilteredKnn = 2,
}

/// The counters of a vector search, for FT.PROFILE.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct VectorSearchStats {
    /// How the vectors were searched, as the number of a `VectorSearchKind`. If a query uses several kinds, this is the highest of their
    /// numbers.
    #[prost(int32, tag = 1)]
    search: i32,
    #[prost(uint64, tag = 2)]
    pub(crate) lists: u64,
    /// The number of rows whose 8-bit quantized vectors were compared with the query, or which an IVF scan returned as candidates.
    #[prost(uint64, tag = 3)]
    pub(crate) rows: u64,
}

impl VectorSearchStats {
    pub(crate) fn from_kind_and_row_count(search: VectorSearchKind, rows: u64) -> VectorSearchStats {
        VectorSearchStats { search: search as i32, lists: 0, rows }
    }

    pub(crate) fn plus(self, other: VectorSearchStats) -> VectorSearchStats {
        VectorSearchStats {
            search: self.search.max(other.search),
            lists: self.lists.saturating_add(other.lists),
            rows: self.rows.saturating_add(other.rows),
        }
    }

    /// The vector search mode that FT.PROFILE reports, under Redis's name for it.
    pub(crate) fn profile_mode_name(self) -> &'static str {
        match VectorSearchKind::try_from(self.search) {
            Ok(VectorSearchKind::Range) | Err(_) => "RANGE_QUERY",
            Ok(VectorSearchKind::Knn) => "STANDARD_KNN",
            Ok(VectorSearchKind::FilteredKnn) if self.lists > 0 => "HYBRID_BATCHES",
            Ok(VectorSearchKind::FilteredKnn) => "HYBRID_ADHOC_BF",
        }
    }
}

impl CorpusStatistics {
    /// Adds the statistics of a disjoint set of documents, such as another shard's.
    pub fn add(&mut self, other: CorpusStatistics) {
        self.documents = self.documents.saturating_add(other.documents);
        self.length = self.length.saturating_add(other.length);
        self.terms.extend(other.terms);
        self.terms.sort();
        self.terms.dedup_by(|later, first| {
            let is_same = (later.tag_field, &later.text) == (first.tag_field, &first.text);
            if is_same {
                first.documents = first.documents.saturating_add(later.documents);
            }
            is_same
        });
    }
}

impl PartialResult {
    pub(crate) fn from_items(items: impl IntoIterator<Item = Bytes>) -> PartialResult {
        PartialResult { items: items.into_iter().collect(), ..PartialResult::default() }
    }

    /// Merges in another shard's partial result. That shard's keys must sort after the keys that this result already covers. Its
    /// `rows` and `page_bounds` are left out: the caller turns them into `row_pages`.
    pub fn append(&mut self, later: PartialResult) {
        self.counts.add(later.counts);
        self.items.extend(later.items);
        self.unlisted = self.unlisted.saturating_add(later.unlisted);
        self.segments = self.segments.saturating_add(later.segments);
        self.needs_sums |= later.needs_sums;
        self.ties_by_key |= later.ties_by_key;
        self.vectors = self.vectors.into_iter().chain(later.vectors).reduce(VectorSearchStats::plus);
    }
}
