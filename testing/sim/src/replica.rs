//! [`Replica`]: the data of a range on one node, for comparisons and audits.

use bytes::Bytes;
use dstore_node::{AppliedState, LocalDescriptor};

/// The data of a range on one node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Replica {
    /// The applied state.
    pub applied: Option<AppliedState>,
    /// Its shape, if the key space is cut.
    pub shape: Option<LocalDescriptor>,
    /// The records, in order.
    pub records: Vec<(Bytes, Bytes)>,
}

impl Replica {
    /// A checksum of all records.
    pub fn checksum(&self) -> u32 {
        self.records.iter().fold(0, |sum, (key, value)| crc32c::crc32c_append(crc32c::crc32c_append(sum, key), value))
    }

    /// The first record that differs in another replica.
    pub fn difference(&self, other: &Replica) -> Option<String> {
        let text = |record: Option<&(Bytes, Bytes)>| {
            record.map_or("nothing".to_owned(), |(key, value)| {
                format!("{} = {}", key.escape_ascii(), value.escape_ascii())
            })
        };
        let longest = self.records.len().max(other.records.len());
        (0..longest)
            .map(|at| (self.records.get(at), other.records.get(at)))
            .find(|(ours, theirs)| ours != theirs)
            .map(|(ours, theirs)| format!("{} here, {} there", text(ours), text(theirs)))
    }
}
