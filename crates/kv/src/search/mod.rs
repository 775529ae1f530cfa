//! The `FT.*` commands. The crate `search` has their language; this module gives it the stored definitions and documents.
//!
//! A search reads its index and its documents through the view, like any other command. So it is exact against every write, also across
//! ranges and within a MULTI or a script. `docs/internals/search.md` describes sections, journals and segments.
//!
//! | module | owns |
//! |---|---|
//! | `manifest`, `journal` | the records of a section |
//! | `journal_reads` | the work that a journal causes for searches |
//! | `reader`, `hashes` | documents and pages, within the limits of an evaluation |
//! | `document_cache` | the decoded fields of recently written documents |
//! | `contents`, `documents`, `predecessors` | an index as one search sees it |
//! | `admission` | the refusal of a write whose document an index would leave out |
//! | `shard_requests` | what a search asks the ranges on other nodes |
//! | `indexer` | the leader's side: it writes journals, and builds and merges segments |

pub(crate) mod admission;
mod config;
mod contents;
mod definitions;
mod dictionaries;
mod document_cache;
mod documents;
pub(crate) mod handlers;
mod hashes;
pub(crate) mod indexer;
mod journal;
mod journal_reads;
mod legacy;
mod manifest;
mod predecessors;
pub(crate) mod queries;
mod reader;
mod rights;
mod shard_requests;
