//! A *segment* indexes some documents, and never changes. It has a *row* for each of them, in the order of their keys.
//!
//! ```text
//!  documents ──Builder──> segment ──┐
//!  documents ──Builder──> segment ──┴──Merge──> segment
//! ```
//!
//! When a document changes, its row is *hidden* (marked deleted): in memory for one search, or durably by a second file with a bitmap of the
//! *visible* (live) rows.
//!
//! | module | owns |
//! |---|---|
//! | `file`, `cache` | files that consist of pages, and the cache of those |
//! | `table` | lists of byte strings within a file |
//! | `postings` | the rows that have one term |
//! | `lists` | the vectors of a field, around centroids |
//! | `format` | the tables of a segment, and the encoding of terms and values |
//! | `reader`, `writer` | an open segment, and one that is being written |
//! | `merge`, `ivf_rebuild` | one segment from several, and its lists |

mod cache;
mod file;
pub(crate) mod format;
mod ivf_rebuild;
mod lists;
mod merge;
pub(crate) mod postings;
mod reader;
mod table;
mod writer;

pub use cache::SegmentCache;
pub(crate) use file::digest_of;
pub use file::{File, Page, Pages};
pub use format::StoredSegment;
pub use lists::ListedField;
pub(crate) use lists::{Group, GroupWriter};
pub use merge::Merge;
pub use reader::Segment;
pub(crate) use table::Column;
pub(crate) use writer::SegmentWriter;
