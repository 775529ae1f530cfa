//! FT.INFO and FT.TAGVALS: an index's definition and statistics, and the distinct values of a TAG field.
//!
//! Clients read FT.INFO partly by position, so it has Redis's entries in Redis's order. Figures about Redis's own structures are zero.

use std::hash::BuildHasher;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};
use dstore_vectors::code_bytes;
use hashbrown::HashTable;
use prost::Message as _;
use roaring::RoaringBitmap;

use crate::budget::{Budget, ScopedBudget};
use crate::builder::{is_too_large_to_index, vector_fields};
use crate::documents::{Document, Documents, IndexingBacklog, fetch_remote_shard_items};
use crate::error::{Error, damaged_segment_error, refuse};
use crate::index::IndexDefinition;
use crate::index::field_values::{FieldValues, IndexingOutcome};
use crate::schema::{DocumentType, Field, FieldKind};
use crate::segment::VectorField;
use crate::segment::format::{KEYS_TABLE, TermKind, WHOLE_DOCUMENT_PSEUDO_FIELD};
use crate::tokenizer::{Folding, Language, StopWords};

type InfoEntry = (&'static str, Reply);

/// FT.INFO sets its `indexing` flag only if more than this many documents are still unscanned. Clients wait for the flag to clear. Search
/// results are complete even during indexing, so that wait is worthwhile only for a large backlog.
const REPORTED_INDEXING_BACKLOG_MIN: u64 = 1000;

const SIZE_STAT_NAMES: &str = "offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb key_table_size_mb tag_overhead_sz_mb \
    text_overhead_sz_mb total_index_memory_sz_mb geoshapes_sz_mb records_per_doc_avg bytes_per_record_avg offsets_per_term_avg \
    offset_bits_per_record_avg";
const GC_STAT_NAMES: &str = "bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms gc_numeric_trees_missed gc_blocks_denied";

const EXCEEDS_LIMITS_MESSAGE: &str = "The indexed fields of the document need too much memory or work";

/// Documents that could not be indexed.
#[derive(Clone, prost::Message)]
struct IndexingFailures {
    #[prost(int64, tag = 1)]
    count: i64,
    /// Among the documents that could not be indexed, the key that sorts last.
    #[prost(bytes = "bytes", tag = 2)]
    key: Bytes,
    #[prost(bytes = "bytes", tag = 3)]
    reason: Bytes,
}

impl IndexingFailures {
    fn new(count: i64, key: &[u8], reason: impl Into<Bytes>) -> IndexingFailures {
        IndexingFailures { count, key: Bytes::copy_from_slice(key), reason: reason.into() }
    }

    fn add(&mut self, other: IndexingFailures) {
        let count = self.count.saturating_add(other.count);
        if other.count > 0 && other.key >= self.key {
            *self = other;
        }
        self.count = count;
    }

    fn into_info_entry(self) -> InfoEntry {
        let (key, reason) = if self.count > 0 { (self.key, self.reason) } else { ("N/A".into(), "N/A".into()) };
        let entries = [
            ("indexing failures", Reply::Integer(self.count)),
            ("last indexing error", Reply::Status(reason)),
            ("last indexing error key", Reply::Bulk(key)),
        ];
        ("Index Errors", map_reply(entries))
    }
}

/// The statistics of an index for FT.INFO: document count, size, failures and backlog.
#[derive(prost::Message)]
pub(crate) struct IndexStats {
    #[prost(int64, tag = 1)]
    count: i64,
    #[prost(message, required, tag = 2)]
    failures: IndexingFailures,
    #[prost(message, repeated, tag = 3)]
    field_failures: Vec<IndexingFailures>,
    /// The estimated size of the index in bytes. Each segment's size is scaled by the fraction of its documents that are live and indexed.
    #[prost(uint64, tag = 4)]
    bytes: u64,
    /// The number of recently written keys that are waiting to be indexed.
    #[prost(uint64, tag = 5)]
    changed: u64,
    #[prost(uint64, tag = 6)]
    unscanned: u64,
    /// The documents that are too large for a segment. Searches still find them.
    #[prost(message, required, tag = 7)]
    oversized: IndexingFailures,
    /// The estimated size of the quantized vectors and their IVF lists, including the vectors that are waiting to be indexed.
    #[prost(uint64, tag = 8)]
    vector_bytes: u64,
}

impl IndexStats {
    pub(crate) fn collect(index: &IndexDefinition, documents: &dyn Documents) -> Result<IndexStats, Error> {
        let mut stats = IndexStats {
            field_failures: vec![IndexingFailures::default(); index.schema.fields.len()],
            ..IndexStats::default()
        };
        for segment in documents.segments()? {
            let (listed, stored) = (segment.searchable_rows(documents)?.len(), segment.stored_metadata());
            stats.count += listed as i64;
            stats.bytes += stored.tables.bytes * listed / u64::from(stored.rows.max(1));
            let vector_bytes: u64 = vector_fields(index).map(|it| segment.vector_bytes(it.field)).sum();
            stats.vector_bytes += vector_bytes * listed / u64::from(stored.rows.max(1));
            let exceeding = segment.rows_with_marker_term(TermKind::Failed, WHOLE_DOCUMENT_PSEUDO_FIELD, documents)?;
            if let Some(last) = exceeding.max() {
                let mut keys = segment.column(KEYS_TABLE, documents)?;
                stats.failures.add(IndexingFailures::new(
                    exceeding.len() as i64,
                    keys.get(last)?,
                    EXCEEDS_LIMITS_MESSAGE,
                ));
            }
            for field in 0..index.schema.fields.len() {
                let failed = segment.rows_with_marker_term(TermKind::Failed, field, documents)?;
                if let Some(last) = failed.max() {
                    let mut add = |document: Document<'_>| {
                        stats.count_indexing_outcome(index, document, failed.len() as i64, documents)
                    };
                    documents.load(segment.column(KEYS_TABLE, documents)?.get(last)?, &mut add)?;
                }
            }
        }
        documents.visit(&mut |document| stats.count_indexing_outcome(index, document, 1, documents))?;
        let IndexingBacklog { changed, unscanned } = documents.backlog();
        stats.changed = changed as u64;
        stats.unscanned = unscanned as u64;
        for other in fetch_remote_shard_items(documents)? {
            stats.merge(IndexStats::decode(other).map_err(|_| damaged_segment_error())?);
        }
        Ok(stats)
    }

    /// Adds the statistics of another range. Each figure from `other` is capped first, so that no sum overflows.
    fn merge(&mut self, other: IndexStats) {
        const COUNTER_VALUE_MAX: u64 = 1 << 44;
        self.count += other.count.clamp(0, COUNTER_VALUE_MAX as i64);
        self.bytes += other.bytes.min(COUNTER_VALUE_MAX);
        self.vector_bytes += other.vector_bytes.min(COUNTER_VALUE_MAX);
        self.changed += other.changed.min(COUNTER_VALUE_MAX);
        self.unscanned += other.unscanned.min(COUNTER_VALUE_MAX);
        self.failures.add(other.failures);
        self.oversized.add(other.oversized);
        for (own, other) in self.field_failures.iter_mut().zip(other.field_failures) {
            own.add(other);
        }
    }

    /// Classifies `document` as indexed, filtered out or failed, and counts that outcome `count` times.
    fn count_indexing_outcome(
        &mut self,
        index: &IndexDefinition,
        document: Document<'_>,
        count: i64,
        budget: &dyn Budget,
    ) -> Result<(), Error> {
        match FieldValues::extract_within_limits(index, document, &ScopedBudget::new(budget))? {
            IndexingOutcome::Indexed(field_values) => {
                self.count += count;
                for VectorField { field, dimensions, .. } in vector_fields(index) {
                    self.vector_bytes += (field_values.values(field).len() * code_bytes(dimensions)) as u64;
                }
                if is_too_large_to_index(index, &field_values) {
                    self.oversized.add(IndexingFailures::new(count, document.key, ""));
                }
            }
            IndexingOutcome::ExceedsLimits => {
                self.failures.add(IndexingFailures::new(count, document.key, EXCEEDS_LIMITS_MESSAGE))
            }
            IndexingOutcome::Filtered => {}
            IndexingOutcome::Failed { field, reason } => {
                let failures = IndexingFailures::new(count, document.key, reason);
                self.failures.add(failures.clone());
                self.field_failures[field].add(failures);
            }
        }
        Ok(())
    }
}

/// FT.INFO: the index's definition and statistics.
///
/// # Errors
///
/// If the work or memory budget runs out.
pub fn info(
    index: &IndexDefinition,
    _args: &[Bytes],
    protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    let IndexDefinition { schema, options, .. } = index;
    documents.spend(1000 * schema.fields.len())?;
    let IndexStats { count, failures, field_failures, bytes, changed, unscanned, oversized, vector_bytes } =
        IndexStats::collect(index, documents)?;

    let awaited = if unscanned > REPORTED_INDEXING_BACKLOG_MIN { unscanned as f64 } else { 0.0 };
    let integers = |names: &'static str| names.split(' ').map(|name| (name, Reply::Integer(0)));
    let doubles = |names: &'static str| names.split(' ').map(|name| (name, Reply::Double(0.0)));
    let index_options = enabled_flag_replies([
        ("NOFREQS", options.no_frequencies),
        ("NOFIELDS", options.no_fields),
        ("NOOFFSETS", options.no_offsets),
        ("NOHL", options.no_highlights),
        ("MAXTEXTFIELDS", options.max_text_fields),
    ]);
    let mut entries = vec![
        ("index_name", simple_or_bulk_string_reply(index.name())),
        ("index_options", Reply::Array(index_options)),
        ("index_definition", definition_reply(index)),
        ("attributes", Reply::Array(schema.fields.iter().map(|field| attribute_reply(field, protocol)).collect())),
        ("num_docs", Reply::Integer(count)),
        ("max_doc_id", Reply::Integer(count)),
    ];
    let mebibytes = |bytes: u64| Reply::Double(bytes as f64 / f64::from(1 << 20));
    entries.extend(integers("num_terms num_records"));
    entries.extend([("inverted_sz_mb", mebibytes(bytes)), ("vector_index_sz_mb", mebibytes(vector_bytes))]);
    entries.extend(integers("total_inverted_index_blocks").chain(doubles(SIZE_STAT_NAMES)));
    entries.push(("hash_indexing_failures", Reply::Integer(failures.count)));
    entries.extend(doubles("total_indexing_time").chain([("indexing", Reply::Integer((awaited > 0.0).into()))]));
    entries.push(("percent_indexed", Reply::Double(1.0 - awaited / awaited.max(count.max(1) as f64))));
    entries.extend(integers("number_of_uses cleaning"));
    entries.push(("gc_stats", map_reply(doubles(GC_STAT_NAMES))));
    entries.push(("cursor_stats", map_reply(integers("global_idle global_total index_capacity index_total"))));
    if let StopWords::Custom(words) = &options.stop_words {
        entries.push((
            "stopwords_list",
            Reply::Array(words.iter().map(|word| Reply::Bulk(word.clone().into())).collect()),
        ));
    }
    entries.push(("dialect_stats", map_reply(integers("dialect_1 dialect_2 dialect_3 dialect_4"))));
    entries.push(failures.into_info_entry());
    let statistics = schema
        .fields
        .iter()
        .zip(field_failures)
        .map(|(field, failures)| map_reply(field_name_entries(field).chain([failures.into_info_entry()])));
    entries.push(("field statistics", Reply::Array(statistics.collect())));
    entries.push(("pending_keys", Reply::Integer((changed + unscanned) as i64)));
    if oversized.count > 0 {
        entries.push(("oversized_docs", Reply::Integer(oversized.count)));
        entries.push(("last_oversized_key", Reply::Bulk(oversized.key)));
    }
    Ok(map_reply(entries))
}

fn map_reply(entries: impl IntoIterator<Item = InfoEntry>) -> Reply {
    Reply::Map(entries.into_iter().map(|(name, value)| (Reply::Simple(name), value)).collect())
}

fn enabled_flag_replies(flags: impl IntoIterator<Item = (&'static str, bool)>) -> Vec<Reply> {
    flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| Reply::Simple(name)).collect()
}

/// A name as a simple string, as in Redis; as a bulk string if it contains CR or LF.
fn simple_or_bulk_string_reply(text: &Bytes) -> Reply {
    if text.contains(&b'\n') || text.contains(&b'\r') { Reply::Bulk(text.clone()) } else { Reply::Status(text.clone()) }
}

fn field_name_entries(field: &Field) -> impl Iterator<Item = InfoEntry> {
    [
        ("identifier", simple_or_bulk_string_reply(&field.locator.identifier)),
        ("attribute", simple_or_bulk_string_reply(&field.name)),
    ]
    .into_iter()
}

fn definition_reply(index: &IndexDefinition) -> Reply {
    let options = &index.options;
    let entries = [
        Some(("key_type", Reply::Simple(if index.document_type() == DocumentType::Hash { "HASH" } else { "JSON" }))),
        Some(("prefixes", Reply::Array(index.prefixes().iter().map(simple_or_bulk_string_reply).collect()))),
        options.filter.as_ref().map(|(text, _)| ("filter", simple_or_bulk_string_reply(text))),
        (options.language != Language::default()).then(|| ("default_language", Reply::Simple(options.language.name()))),
        options.language_field.as_ref().map(|field| ("language_field", simple_or_bulk_string_reply(&field.identifier))),
        Some(("default_score", Reply::Double(options.score.into()))),
        options.score_field.as_ref().map(|field| ("score_field", simple_or_bulk_string_reply(&field.identifier))),
        options.payload_field.as_ref().map(|field| ("payload_field", simple_or_bulk_string_reply(&field.identifier))),
    ];
    map_reply(entries.into_iter().flatten())
}

fn attribute_reply(field: &Field, protocol: ProtocolVersion) -> Reply {
    let mut entries: Vec<InfoEntry> =
        field_name_entries(field).chain([("type", Reply::Simple(field.kind.name()))]).collect();
    match &field.kind {
        FieldKind::Text(text) => entries.push(("WEIGHT", Reply::Double(text.weight))),
        FieldKind::Tag(tag) => {
            entries.push(("SEPARATOR", simple_or_bulk_string_reply(&Bytes::from_iter(tag.separator))))
        }
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Shape(coordinates) => entries.push(("coord_system", Reply::Simple(coordinates.name()))),
        FieldKind::Vector(vector) => {
            entries.push(("algorithm", Reply::Simple(vector.algorithm.name())));
            entries.push(("data_type", Reply::Simple(vector.element.name())));
            entries.push(("dim", Reply::Integer(vector.dimensions as i64)));
            entries.push(("distance_metric", Reply::Simple(vector.metric.name())));
            entries.extend_from_slice(&vector.tuning);
        }
    }
    let flags = enabled_flag_replies([
        ("CASESENSITIVE", matches!(field.kind, FieldKind::Tag(tag) if tag.case_sensitive)),
        ("SORTABLE", field.sortable),
        ("UNF", field.unnormalized),
        ("NOSTEM", matches!(field.kind, FieldKind::Text(text) if !text.stems)),
        ("NOINDEX", !field.indexed),
        ("WITHSUFFIXTRIE", field.has_suffix_trie),
        ("INDEXEMPTY", field.indexes_empty),
        ("INDEXMISSING", field.indexes_missing),
    ]);
    let entries = entries.into_iter();
    match protocol {
        ProtocolVersion::Resp2 => {
            Reply::Array(entries.flat_map(|(name, value)| [Reply::Simple(name), value]).chain(flags).collect())
        }
        ProtocolVersion::Resp3 => map_reply(entries.chain([("flags", Reply::Array(flags))])),
    }
}

/// FT.TAGVALS: the distinct values of a TAG field.
///
/// # Errors
///
/// If the argument names no TAG field, or if the work or memory budget runs out.
pub fn tag_values(
    index: &IndexDefinition,
    args: &[Bytes],
    _protocol: ProtocolVersion,
    documents: &dyn Documents,
) -> Result<Reply, Error> {
    Ok(Reply::Set(collect_distinct_tags(index, args, documents)?.into_iter().map(Reply::Bulk).collect()))
}

/// A set of tags that keeps their order of insertion. Each segment adds a sorted run, so sorting them only merges these runs.
#[derive(Default)]
struct DistinctTags {
    tags: Vec<Bytes>,
    positions: HashTable<usize>,
    /// Its seed is random, since clients choose the tags. No result depends on it.
    hasher: foldhash::fast::RandomState,
}

impl DistinctTags {
    fn insert(&mut self, tag: &[u8], budget: &dyn Budget) -> Result<(), Error> {
        let DistinctTags { tags, positions, hasher } = self;
        budget.spend(200)?;
        let hash = hasher.hash_one(tag);
        if positions.find(hash, |&at| tags[at] == tag).is_none() {
            budget.hold(tag.len() + 2 * (size_of::<Reply>() + size_of::<usize>()))?;
            positions.insert_unique(hash, tags.len(), |&at| hasher.hash_one(&tags[at][..]));
            tags.push(Bytes::copy_from_slice(tag));
        }
        Ok(())
    }

    fn into_sorted(mut self) -> Vec<Bytes> {
        self.tags.sort();
        self.tags
    }
}

/// The sorted tags of the field that FT.TAGVALS names.
pub(crate) fn collect_distinct_tags(
    index: &IndexDefinition,
    args: &[Bytes],
    documents: &dyn Documents,
) -> Result<Vec<Bytes>, Error> {
    let Some(field) = args.first().and_then(|name| index.schema.field_position(name)) else {
        return refuse("No such field");
    };
    if !matches!(index.schema.fields[field].kind, FieldKind::Tag(_)) {
        return refuse("Not a tag field");
    }
    let mut tags = DistinctTags::default();
    let mut add = |tag: &[u8]| tags.insert(tag, documents);
    fetch_remote_shard_items(documents)?.iter().try_for_each(|tag| add(tag))?;
    for segment in documents.segments()? {
        let mut spelled = RoaringBitmap::new();
        segment.visit_terms(TermKind::TagSpelling, field, documents, |tag, rows| {
            spelled |= rows;
            add(tag).map(|()| true)
        })?;
        segment.visit_term_values(TermKind::Tag, field, &spelled, documents, &mut add)?;
    }
    documents.visit(&mut |document| {
        let scope = ScopedBudget::new(documents);
        let IndexingOutcome::Indexed(field_values) = FieldValues::extract_within_limits(index, document, &scope)?
        else {
            return Ok(());
        };
        field_values.for_each_tag(index, field, Folding::Lowercase, documents, &mut add)
    })?;
    Ok(tags.into_sorted())
}
