//! Vector sets: named vectors with attributes, found by their cosine similarity. See `docs/internals/vector-sets.md`.
//!
//! - [`set`]: the head record, and the changes of one command. Read it first;
//! - [`elements`]: the records of the elements; [`embedding`]: a vector as Redis keeps it;
//! - [`settings`] and [`projection`]: what the first VADD fixes;
//! - [`index`]: lists of similar elements around centroids; [`search`]: the nearest elements; [`filter`]: conditions on attributes;
//! - [`attribute_index`]: the elements with each value of an attribute; [`prefilter`]: when a search uses it;
//! - [`dump`] and [`graph`]: a set as Redis saves it.

mod attribute_index;
mod commands;
pub(super) mod descriptor;
mod dump;
mod elements;
mod embedding;
mod filter;
mod graph;
pub(crate) mod handlers;
mod index;
mod prefilter;
mod projection;
mod search;
mod set;
mod settings;

use self::embedding::Embedding;
pub(crate) use self::set::VectorSet;
use self::settings::{Quantization, Settings};
