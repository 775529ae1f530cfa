//! [`Changed`]: the records of one collection that a command has written or removed.
//!
//! Every read of the command looks here first, and mostly in vain. The keys share a long prefix, which makes comparing them costly. So a
//! small Bloom filter answers for most absent keys, and a few changes are searched by the eight bytes behind that prefix.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::ops::RangeBounds;

use bytes::Bytes;
use dstore_storage::Direction;
use smallvec::SmallVec;

use crate::eval::change::{Change, Changes};
use crate::eval::layer::{Bounds, Layer};

/// More changes are kept in a tree, because an insertion into a vector moves half of it. Changes in ascending order move nothing.
const FEW_MAX: usize = 96;

/// A command that changes a second record mostly changes a few more.
const FEW_RESERVED: usize = 8;

/// Changed records in the order of their keys. A record of `None` stands for a removal.
pub(super) struct Changed {
    /// The length of the beginning that all keys share. It has at least eight bytes.
    prefix_len: usize,
    /// Invariant: one of `few` and `many` is empty.
    few: SmallVec<[Entry; 1]>,
    many: BTreeMap<Bytes, Option<Bytes>>,
    /// Has the bit of every key that was ever inserted.
    filter: [u64; 4],
}

struct Entry {
    /// See [`Changed::word_of`].
    word: u64,
    key: Bytes,
    record: Option<Bytes>,
}

/// The word and the bit of a key in the filter. They depend on the key's end, where the records of a collection differ.
#[inline]
fn filter_bit(key: &[u8]) -> (usize, u64) {
    let end = key.last_chunk().map_or(0, |end| u64::from_be_bytes(*end));
    let hash = end.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56;
    (hash as usize / 64, 1 << (hash % 64))
}

impl Changed {
    #[inline]
    pub(super) fn new(prefix_len: usize) -> Changed {
        Changed { prefix_len, few: SmallVec::new(), many: BTreeMap::new(), filter: [0; 4] }
    }

    pub(super) fn len(&self) -> usize {
        self.few.len() + self.many.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.few.is_empty() && self.many.is_empty()
    }

    /// The first eight bytes behind the prefix, as a number in their order. Fewer are followed by zeros.
    #[inline]
    fn word_of(&self, key: &[u8]) -> u64 {
        let rest = &key[self.prefix_len..];
        let last = key.last_chunk().map_or(0, |last| u64::from_be_bytes(*last));
        let padded = || last.checked_shl(64 - 8 * rest.len() as u32).unwrap_or(0);
        rest.first_chunk().map_or_else(padded, |first| u64::from_be_bytes(*first))
    }

    /// The position of a key among the few changes, or where it belongs.
    #[inline]
    fn search(&self, word: u64, key: &[u8]) -> Result<usize, usize> {
        self.few.binary_search_by(|entry| entry.word.cmp(&word).then_with(|| entry.key[..].cmp(key)))
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let (word, bit) = filter_bit(key);
        if self.filter[word] & bit == 0 {
            None
        } else if self.few.is_empty() {
            self.many.get(key)
        } else {
            self.search(self.word_of(key), key).ok().map(|at| &self.few[at].record)
        }
    }

    /// Returns whether this is the first change of the record.
    pub(super) fn insert(&mut self, key: Bytes, record: Option<Bytes>) -> bool {
        let (word, bit) = filter_bit(&key);
        self.filter[word] |= bit;
        let word = self.word_of(&key);
        if self.few.len() == 1 {
            self.few.reserve_exact(FEW_RESERVED - 1);
        }
        if self.many.is_empty() && self.few.last().is_none_or(|last| (last.word, &last.key) < (word, &key)) {
            self.few.push(Entry { word, key, record });
            return true;
        }
        if !self.many.is_empty() || self.few.len() >= FEW_MAX {
            return self.as_tree().insert(key, record).is_none();
        }
        let found = self.search(word, &key);
        match found {
            Ok(at) => self.few[at] = Entry { word, key, record },
            Err(at) => self.few.insert(at, Entry { word, key, record }),
        }
        found.is_err()
    }

    fn as_tree(&mut self) -> &mut BTreeMap<Bytes, Option<Bytes>> {
        if !self.few.is_empty() {
            self.many = std::mem::take(&mut self.few).into_iter().map(|entry| (entry.key, entry.record)).collect();
        }
        &mut self.many
    }

    /// Takes out the written records with wanted keys. Removals stay.
    pub(super) fn take_written(&mut self, is_wanted: impl Fn(&Bytes) -> bool) -> impl Iterator<Item = (Bytes, Bytes)> {
        let taken = self.as_tree().extract_if(.., move |key, record| record.is_some() && is_wanted(key));
        taken.filter_map(|(key, record)| Some((key, record?)))
    }

    pub(super) fn append_to(self, changes: &mut Changes) {
        if self.many.is_empty() {
            changes.extend(self.few.into_iter().map(|Entry { key, record, .. }| Change::Sub { key, record }));
        } else {
            changes.extend(self.many.into_iter().map(|(key, record)| Change::Sub { key, record }));
        }
    }
}

impl Layer for Changed {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let is_before = |entry: &Entry| !RangeBounds::<[u8]>::contains(&(bounds.0, Unbounded), &entry.key[..]);
        let is_until_end = |entry: &Entry| RangeBounds::<[u8]>::contains(&(Unbounded, bounds.1), &entry.key[..]);
        let few = self.few.get(self.few.partition_point(is_before)..self.few.partition_point(is_until_end));
        let few = few.unwrap_or_default().iter().map(|entry| (&entry.key, &entry.record));
        let mut records = few.chain(self.many.range::<[u8], _>(bounds));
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

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included};

    use super::*;

    #[test]
    fn few_and_many_changes_are_found_and_ordered_as_in_a_tree() {
        const PREFIX: &[u8] = b"a prefix of keys";
        // Keys of all lengths around a word's, many of which differ only by zeros at their ends.
        let key_of = |number: usize| {
            let rest = (0..number % 11).map(|at| [0, 0, 255][((number * 7919) >> at) % 3]);
            Bytes::from_iter(PREFIX.iter().copied().chain(rest))
        };
        let (mut changed, mut tree) = (Changed::new(PREFIX.len()), BTreeMap::new());
        for number in 0..1_000 {
            let (key, record) = (key_of(number), (number % 3 > 0).then(|| Bytes::from(number.to_string())));
            assert_eq!(changed.insert(key.clone(), record.clone()), tree.insert(key, record).is_none());
            for other in (0..40).map(|step| key_of(number + step * 13)) {
                assert_eq!(changed.get(&other), tree.get(&other));
                for bounds in [(Excluded(&other[..]), Unbounded), (Included(PREFIX), Included(&other[..]))] {
                    let within = || tree.range::<[u8], _>(bounds).map(|(key, record)| (key, record.as_ref()));
                    assert_eq!(changed.nearest(bounds, Direction::Forward), within().next());
                    assert_eq!(changed.nearest(bounds, Direction::Backward), within().next_back());
                }
            }
        }
        assert!(tree.len() > FEW_MAX);
    }

    #[test]
    fn a_change_behind_many_ascending_ones_finds_its_place() {
        let key_of = |number: u64| Bytes::from([&b"a prefixT"[..], &number.to_be_bytes()].concat());
        let mut changed = Changed::new(8);
        assert!((0..1_000).all(|number| changed.insert(key_of(2 * number), None)));
        assert_eq!(
            (changed.few.len(), changed.get(&key_of(500)), changed.get(&key_of(501))),
            (1_000, Some(&None), None)
        );
        assert!(!changed.insert(key_of(1_998), None) && changed.insert(key_of(501), None));
        let behind = changed.nearest((Excluded(&key_of(500)[..]), Unbounded), Direction::Forward);
        assert_eq!((behind, changed.many.len()), (Some((&key_of(501), None)), 1_001));
    }
}
