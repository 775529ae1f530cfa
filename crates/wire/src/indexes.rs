//! [`IndexOverview`]: what operators see of an index for search.

use std::collections::BTreeMap;

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// Reports, INFO, the metrics and the console have so many indexes: the first by name.
pub const INDEXES_SHOWN_MAX: usize = 100;

/// The figures of an index, in some of its sections or in all.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct IndexOverview {
    /// Its name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The documents in its segments.
    #[prost(uint64, tag = "2")]
    pub documents: u64,
    /// The size of its segments.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// The number of its segments.
    #[prost(uint64, tag = "4")]
    pub segments: u64,
    /// The writes that are only in its journals.
    #[prost(uint64, tag = "5")]
    pub backlog: u64,
    /// Whether existing documents are still to be indexed.
    #[prost(bool, tag = "6")]
    pub is_filling: bool,
}

impl IndexOverview {
    /// Adds up the parts with the same name. Returns the first [`INDEXES_SHOWN_MAX`] sums.
    pub fn sums(parts: impl IntoIterator<Item = IndexOverview>) -> Vec<IndexOverview> {
        let mut sums = BTreeMap::<Bytes, IndexOverview>::new();
        for part in parts {
            sums.entry(part.name.clone()).and_modify(|sum| sum.include(&part)).or_insert(part);
            if sums.len() > INDEXES_SHOWN_MAX {
                sums.pop_last();
            }
        }
        sums.into_values().collect()
    }

    /// The numbers come from peers, so they may be anything.
    fn include(&mut self, part: &IndexOverview) {
        self.documents = self.documents.saturating_add(part.documents);
        self.bytes = self.bytes.saturating_add(part.bytes);
        self.segments = self.segments.saturating_add(part.segments);
        self.backlog = self.backlog.saturating_add(part.backlog);
        self.is_filling |= part.is_filling;
    }

    /// Its name for INFO. A byte that could end a field is written as `%XX`.
    pub fn label(&self) -> String {
        const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b',').add(b'=').add(b'"').add(b'\\');
        percent_encode(&self.name, ESCAPED).to_string()
    }
}
