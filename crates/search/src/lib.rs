//! The language of Redis's search: definitions of indexes, queries and aggregations.
//!
//! The crate is pure. An [`Index`] is only a definition. A [`Builder`] turns documents into a [`Segment`], whose pages the caller stores. A
//! command such as [`search()`] reads the segments, and the [`Documents`] that are in none. Both go through the same *matcher*, so an answer
//! does not depend on which documents have segments. Only an approximate search for vectors does.
//!
//! All work and all growing memory are reported to a [`Budget`], which may stop the command. Arguments are those after the index's name.
//!
//! ```
//! use bytes::Bytes;
//! use dstore_resp::{ProtocolVersion, Reply};
//! use dstore_search::{Index, MemoryDocuments, search};
//!
//! let index = Index::create(b"books", &["SCHEMA", "title", "TEXT"].map(Bytes::from))?;
//! let mut documents = MemoryDocuments::default();
//! documents.set_hash(b"book:1", vec![("title".into(), "Running dogs".into())]);
//! let reply = search(&index, &["dog", "NOCONTENT"].map(Bytes::from), ProtocolVersion::Resp2, &documents.of(&index))?;
//! assert_eq!(reply, Reply::Array(vec![Reply::Integer(1), Reply::bulk_static("book:1")]));
//! # Ok::<(), dstore_search::Error>(())
//! ```

mod aggregate;
mod arguments;
mod best;
mod budget;
mod builder;

mod dictionary;
mod documents;
mod error;
mod explain;
mod expression;
mod fields;
mod findings;
mod geo;
mod hybrid;
mod index;
mod info;
mod legacy;
mod matcher;
mod matches;
mod memory;
mod numbers;
mod profile;
mod query;
mod saved;
mod schema;
mod score;
mod search;
mod segment;
mod shape;
mod skips;
mod spelling;
mod summary;
mod survey;
mod text;
mod values;
mod vector;

pub use aggregate::{AGGREGATION_ARGUMENTS_MAX, CursorOptions, GROUPINGS_MAX, aggregate, cursor_options};
pub use budget::Budget;
pub use builder::{Builder, INDEXED_BYTES_MAX, listed_fields};
pub use dictionary::{DICTIONARY_BYTES_MAX, Dictionaries, Dictionary};
pub use documents::{Backlog, Content, Document, Documents, Selected, Selections, Visitor};
pub use error::Error;
pub use explain::{explain, explain_cli};
pub use expression::{EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX};
pub use fields::{FieldPath, Fields};
pub use findings::{Counts, Findings, VectorWork};
pub use hybrid::{hybrid, hybrid_cursor_options};
pub use index::{DEFINITION_BYTES_MAX, Index};
pub use info::{info, tag_values};
pub use legacy::{Addition, indexed_fields};
pub use matches::indexed_keys;
pub use memory::MemoryDocuments;
pub use profile::profile;
pub use query::{QUERY_BYTES_MAX, QUERY_DEPTH_MAX};
pub use saved::{check_savable, described_commands, save_dictionaries, save_indexes, saved_commands};
pub use schema::{DIMENSIONS_MAX, FIELDS_MAX, Source, TEXT_FIELDS_MAX};
pub use search::{RESULTS_MAX, search};
pub use segment::{File, ListedField, Merge, Page, Pages, Segment, SegmentCache, StoredSegment};
pub use shape::SHAPE_POINTS_MAX;
pub use spelling::spell_check;
pub use summary::{COVERED_BYTES_MAX, covered_fields};
pub use survey::survey;
