//! A *segment* is an immutable inverted index over some documents. A *row* is a doc id within the segment; rows are
//! assigned in key order.
//!
//! ```text
//!  documents ──SegmentBuilder──> segment ──┐
//!  documents ──SegmentBuilder──> segment ──┴──SegmentMerger──> segment
//! ```
//!
//! When a document changes, its old row is removed from the segment's bitmap of live rows, like tantivy's alive bitset. A search may do so
//! in memory, for itself alone. To persist deletions, the bitmap is written as a second file. The code also calls live rows *visible*, and
//! deleted rows *hidden*.
//!
//! | module | owns |
//! |---|---|
//! | `file`, `cache` | files that consist of pages, and the cache of those |
//! | `table` | arrays of byte strings: the term dictionary and the columns |
//! | `postings` | the rows that have one term |
//! | `suffixes` | terms in the order of their endings |
//! | `lists` | the IVF indexes of vector fields |
//! | `copies` | exact vectors of JSON documents, and of hashes whose codes cannot tell them apart |
//! | `counters` | counts that the threads of a node share |
//! | `format` | the tables of a segment, and the encoding of terms and values |
//! | `reader`, `writer` | an open segment, and one that is being written |
//! | `versions` | the order in which the rows were written |
//! | `merge`, `copy_merge`, `ivf_rebuild` | merging segments, and clustering their vectors anew |

mod cache;
mod copies;
mod copy_merge;
mod counters;
mod file;
pub(crate) mod format;
mod ivf_rebuild;
mod lists;
mod merge;
pub(crate) mod postings;
mod reader;
mod suffixes;
mod table;
mod versions;
mod writer;

pub use cache::SegmentCache;
pub(crate) use copies::{Copies, VectorBuffer};
pub(crate) use file::digest_of;
pub use file::{FileMeta, Page, PageSource};
pub use format::StoredSegment;
pub use lists::VectorField;
pub(crate) use lists::{IvfGroup, codes_in};
pub use merge::SegmentMerger;
pub use reader::Segment;
pub(crate) use suffixes::for_each_suffix_candidate;
pub(crate) use table::Column;
pub use versions::LaterVersions;
pub(crate) use versions::VersionReader;
pub(crate) use writer::SegmentWriter;
