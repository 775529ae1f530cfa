//! The types of values, each in a folder with its records, its commands and its table of handlers. `collection` has what they share.

pub(crate) mod bits;
pub(crate) mod collection;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod list;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod suggestions;
pub(crate) mod vector_set;
pub(crate) mod zset;
