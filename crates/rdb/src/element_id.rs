//! [`ElementId`]: what tells one element of a collection from the others.

use crate::value::StreamId;

/// Identifies an element of a hash, set, sorted set, stream or time series, whatever its value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementId<'a> {
    /// A field of a hash, or a member of a set or sorted set, by its name. The name of a sample is its time, as a big-endian `u64`.
    Member(&'a [u8]),
    /// An entry of a stream.
    Entry(StreamId),
    /// A consumer group, by its name.
    Group(&'a [u8]),
    /// A consumer, by the name of its group and its own.
    Consumer(&'a [u8], &'a [u8]),
    /// An entry that is pending in the group with this name.
    Pending(&'a [u8], StreamId),
}

impl ElementId<'_> {
    /// Encodes the id, for use as a key. Different ids have different encodings.
    pub fn to_bytes(self) -> Vec<u8> {
        match self {
            ElementId::Member(name) => [b"m", name].concat(),
            ElementId::Entry(id) => [&b"e"[..], &id.to_bytes()].concat(),
            ElementId::Group(name) => [b"g", name].concat(),
            ElementId::Consumer(group, name) => [&b"c"[..], &(group.len() as u64).to_be_bytes(), group, name].concat(),
            ElementId::Pending(group, id) => [&b"p"[..], &id.to_bytes(), group].concat(),
        }
    }
}
