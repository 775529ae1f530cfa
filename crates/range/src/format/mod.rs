//! The storage formats of a range: the payload of its log entries, its internal records, and the spans of engine keys that it owns.

pub(crate) mod entry;
pub(crate) mod feeds;
pub(crate) mod level;
mod level_20;
pub(crate) mod request_record;
pub(crate) mod shape;
pub(crate) mod spans;
pub(crate) mod stored_size;
pub(crate) mod transaction_record;
