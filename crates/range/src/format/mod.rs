//! What a range stores: the payload of its entries, its own records, and the spans of its keys.

pub(crate) mod entry;
pub(crate) mod feeds;
pub(crate) mod level;
pub(crate) mod request_record;
pub(crate) mod shape;
pub(crate) mod spans;
pub(crate) mod stored_size;
pub(crate) mod transaction_record;
