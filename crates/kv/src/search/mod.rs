//! The `FT.*` commands. The crate `search` has their language; this module gives it the stored definitions and documents.
//!
//! A search reads its documents through the view, like any other command. So it is exact against every write, also across ranges and
//! within a MULTI or a script.

mod config;
mod definitions;
mod dictionaries;
mod documents;
pub(crate) mod handlers;
mod legacy;
mod queries;
