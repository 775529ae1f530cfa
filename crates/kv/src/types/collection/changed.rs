//! [`Changed`]: the records of one collection that a command has written or removed.
//!
//! Every read of the command looks here first, and mostly in vain. The keys share a long prefix, which makes a search in their tree
//! costly. So a small Bloom filter answers for most absent keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::Direction;

use crate::eval::change::Change;
use crate::eval::layer::{Bounds, Layer};

/// Changed records in the order of their keys.
#[derive(Default)]
pub(super) struct Changed {
    /// `None` stands for a removal.
    records: BTreeMap<Bytes, Option<Bytes>>,
    /// Has the bit of every key that was ever inserted.
    filter: [u64; 4],
}

/// The word and the bit of a key in the filter. They depend on the key's end, where the records of a collection differ.
#[inline]
fn filter_bit(key: &[u8]) -> (usize, u64) {
    let end = key.last_chunk().map_or(0, |end| u64::from_be_bytes(*end));
    let hash = end.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56;
    (hash as usize / 64, 1 << (hash % 64))
}

impl Changed {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let (word, bit) = filter_bit(key);
        if self.filter[word] & bit == 0 { None } else { self.records.get(key) }
    }

    /// Returns whether this is the first change of the record.
    pub(super) fn insert(&mut self, key: Bytes, record: Option<Bytes>) -> bool {
        let (word, bit) = filter_bit(&key);
        self.filter[word] |= bit;
        self.records.insert(key, record).is_none()
    }

    /// Takes out the written records with wanted keys. Removals stay.
    pub(super) fn take_written(&mut self, is_wanted: impl Fn(&Bytes) -> bool) -> impl Iterator<Item = (Bytes, Bytes)> {
        let taken = self.records.extract_if(.., move |key, record| record.is_some() && is_wanted(key));
        taken.filter_map(|(key, record)| Some((key, record?)))
    }

    pub(super) fn into_changes(self) -> impl Iterator<Item = Change> {
        self.records.into_iter().map(|(key, record)| Change::Sub { key, record })
    }
}

impl Layer for Changed {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let mut records = self.records.range::<[u8], _>(bounds);
        let (key, record) = match direction {
            Direction::Forward => records.next(),
            Direction::Backward => records.next_back(),
        }?;
        Some((key, record.as_ref()))
    }

    fn hides(&self, _: &[u8]) -> bool {
        false
    }
}
