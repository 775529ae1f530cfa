//! A search engine for Redis's FT.* commands: index definitions, segments, queries and aggregations.
//!
//! The crate does no I/O. An [`IndexDefinition`] holds no data. A [`SegmentBuilder`] turns documents into a [`Segment`], whose
//! pages the caller stores. A *row* is a document's id within its segment. A command such as [`search()`] reads the
//! segments, and also the [`Documents`] that are not yet indexed. Both go through the same matcher, so results do not
//! depend on the progress of indexing, except in approximate vector search.
//!
//! | module | stage |
//! |---|---|
//! | `schema`, `index` | the fields of an index; its definition, and a document's values under that definition |
//! | `documents` | the interface to the caller's storage |
//! | `tokenizer` | splits text into terms |
//! | `builder`, `segment` | write, read and merge immutable segments |
//! | `query`, `expression` | parse queries; parse and evaluate APPLY and FILTER |
//! | `execute` | finds and scores the matches |
//! | `collector` | keeps the top k, or a range's partial result |
//! | `commands` | arguments and replies |
//! | `distance` | the element types of vectors, and their exact distances |
//! | `geo`, `rdb` | points and shapes; definitions in Redis's files |
//!
//! CPU work and memory are charged to a [`Budget`], which may abort the command. Each command's function takes the
//! arguments after the index name.
//!
//! ```
//! use bytes::Bytes;
//! use dstore_resp::{ProtocolVersion, Reply};
//! use dstore_search::{IndexDefinition, MemoryDocuments, search};
//!
//! let index = IndexDefinition::create(b"books", &["SCHEMA", "title", "TEXT"].map(Bytes::from))?;
//! let mut documents = MemoryDocuments::default();
//! documents.set_hash(b"book:1", vec![("title".into(), "Running dogs".into())]);
//! let reply = search(&index, &["dog", "NOCONTENT"].map(Bytes::from), ProtocolVersion::Resp2, &documents.index_view(&index))?;
//! assert_eq!(reply, Reply::Array(vec![Reply::Integer(1), Reply::bulk_static("book:1")]));
//! # Ok::<(), dstore_search::Error>(())
//! ```

mod arguments;
mod budget;
mod builder;
mod collector;
mod commands;
mod dictionary;
mod distance;
mod documents;
mod error;
mod execute;
mod expression;
mod geo;
mod index;
mod memory;
mod numbers;
mod query;
mod rdb;
mod schema;
mod segment;
mod tokenizer;

pub use budget::Budget;
pub use builder::{INDEXED_BYTES_PER_DOCUMENT_MAX, SegmentBuilder, vector_fields};
pub use collector::partial_result::{CorpusStatistics, PartialResult, RowPage, VectorSearchStats};
pub use commands::aggregate::{
    AGGREGATION_ARGUMENTS_MAX, CursorOptions, GROUPBY_CLAUSES_MAX, RowSpool, aggregate, aggregate_with_spool,
    cursor_options,
};
pub use commands::explain::{explain, explain_cli};
pub use commands::hybrid::{hybrid, hybrid_cursor_options};
pub use commands::info::{info, tag_values};
pub use commands::legacy::{AddArguments, get_indexed_document};
pub use commands::profile::profile;
pub use commands::search::{RESULTS_MAX, search};
pub use commands::shard_request::execute_shard_request;
pub use commands::spelling::spell_check;
pub use dictionary::{DICTIONARY_BYTES_MAX, Dictionaries, Dictionary};
pub use documents::fields::{FieldPath, FieldsToLoad};
pub use documents::{Content, Document, DocumentVisitor, Documents, IndexingBacklog, JsonSelections, SelectedJson};
pub use error::Error;
pub use execute::{indexed_keys, indexed_versions};
pub use expression::{EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX};
pub use geo::shape::SHAPE_POINTS_MAX;
pub use index::field_values::{FIELD_VALUES_BYTES_MAX, fields_for_indexing};
pub use index::{DEFINITION_BYTES_MAX, DefinitionDigest, IndexDefinition};
pub use memory::MemoryDocuments;
pub use query::{QUERY_BYTES_MAX, QUERY_DEPTH_MAX};
pub use rdb::{check_rdb_can_store_index, commands_from_ft_info, commands_from_rdb, save_dictionaries, save_indexes};
pub use schema::{DIMENSIONS_MAX, DocumentType, FIELDS_MAX, TEXT_FIELDS_MAX};
pub use segment::{
    FileMeta, LaterVersions, Page, PageSource, Segment, SegmentCache, SegmentMerger, StoredSegment, VectorField,
};
pub use tokenizer::{COMBINING_DOT_ABOVE, fold_lower_case, letters_folding_to};
