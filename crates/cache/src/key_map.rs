//! [`KeyMap`]: a map of encoded keys with the point lookups of a hash table, and ordered scans.
//!
//! The keys of user data and of request records are many and long with common prefixes, so a search in an ordered tree compares most
//! of their bytes a dozen times. They are in a hash table. Their order is built at the first scan, maintained from then on, and dropped
//! when the table is empty. All other keys are few and always ordered; some are scanned many times a second.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::hint::black_box;
use std::ops::Bound;
use std::sync::OnceLock;

use bytes::Bytes;
use dstore_storage::Direction;
use dstore_storage::layout::key::is_users;
use dstore_storage::layout::{local, tag};
use foldhash::fast::RandomState;
use hashbrown::HashMap;
use hashbrown::hash_map::{EntryRef, RawEntryMut};
use smallvec::SmallVec;

/// Bounds of a span of keys. The lower is not above the upper.
pub(crate) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A map by encoded key, with the point lookups of a hash table, and ordered scans.
#[derive(Clone, Debug)]
pub struct KeyMap<V> {
    /// User data and request records.
    hashed: HashMap<Bytes, V, RandomState>,
    /// The sorted keys of `hashed`; unset until the first scan.
    order: OnceLock<BTreeSet<Bytes>>,
    others: BTreeMap<Bytes, V>,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        KeyMap { hashed: HashMap::default(), order: OnceLock::new(), others: BTreeMap::new() }
    }
}

impl<V> KeyMap<V> {
    /// Creates an empty map with capacity for so many hashed keys.
    pub(crate) fn with_capacity(keys: usize) -> KeyMap<V> {
        KeyMap { hashed: HashMap::with_capacity_and_hasher(keys, RandomState::default()), ..KeyMap::default() }
    }

    /// Whether it has no key.
    pub fn is_empty(&self) -> bool {
        self.hashed.is_empty() && self.others.is_empty()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.hashed.len() + self.others.len()
    }

    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        if is_hashed(key) { self.hashed.get(key) } else { self.others.get(key) }
    }

    /// Makes the processor load the entries of these keys, many at once.
    pub(crate) fn preload<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let hashes: SmallVec<[u64; 64]> = keys.map(|key| self.hashed.hasher().hash_one(key)).collect();
        let found = hashes.iter().filter_map(|hash| self.hashed.raw_entry().from_hash(*hash, |_| true));
        black_box(found.fold(0, |all, (key, _)| all ^ key.len()));
    }

    /// The value of `key`; inserts `new` if it is absent.
    pub fn get_or_insert(&mut self, key: &Bytes, new: V) -> &mut V {
        if !is_hashed(key) {
            return self.others.entry(key.clone()).or_insert(new);
        }
        if let Some(order) = self.order.get_mut()
            && !order.contains(key)
        {
            order.insert(key.clone());
        }
        self.hashed.entry(key.clone()).or_insert(new)
    }

    /// Sets the value of `key` and returns the old one. A key may share its memory with its value: that is not kept beyond the value.
    pub(crate) fn replace(&mut self, key: Bytes, value: V) -> Option<V> {
        if !is_hashed(&key) {
            // The records of the expiry index are many, and their values are empty or short. So their keys are not copied.
            if local::decode_expiry(&key).is_some() {
                return self.others.insert(key, value);
            }
            return match self.others.get_mut(&key) {
                Some(old) => Some(std::mem::replace(old, value)),
                None => self.others.insert(Bytes::copy_from_slice(&key), value),
            };
        }
        if let Some(order) = self.order.get_mut() {
            order.replace(key.clone());
        }
        match self.hashed.raw_entry_mut().from_key(&key) {
            RawEntryMut::Occupied(mut entry) => {
                entry.insert_key(key);
                Some(entry.insert(value))
            }
            RawEntryMut::Vacant(entry) => {
                entry.insert(key, value);
                None
            }
        }
    }

    /// Removes `key` if `goes` is true for its value.
    pub fn remove_if(&mut self, key: &[u8], goes: impl FnOnce(&V) -> bool) -> Option<V> {
        if !is_hashed(key) {
            // Most entries go, so one search is enough.
            let (key, value) = self.others.remove_entry(key)?;
            if goes(&value) {
                return Some(value);
            }
            self.others.insert(key, value);
            return None;
        }
        let removed = match self.hashed.entry_ref(key) {
            EntryRef::Occupied(entry) if goes(entry.get()) => entry.remove(),
            _ => return None,
        };
        match self.order.get_mut() {
            Some(_) if self.hashed.is_empty() => self.order = OnceLock::new(),
            Some(order) => _ = order.remove(key),
            None => {}
        }
        Some(removed)
    }

    /// Gives up room if there is far more than so many hashed keys need.
    pub fn shrink_for(&mut self, keys: usize) {
        if self.hashed.capacity() > 5 * keys {
            self.hashed.shrink_to(2 * keys);
        }
    }

    /// Keeps only the keys for which `keeps` is true.
    pub fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.hashed.retain(|key, _| keeps(key));
        self.others.retain(|key, _| keeps(key));
        self.order = OnceLock::new();
    }

    /// The entries of user data, in no order.
    pub fn users(&self) -> impl Iterator<Item = (&Bytes, &V)> {
        self.hashed.iter().filter(|(key, _)| is_users(key))
    }

    /// All values, in no order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.hashed.values_mut().chain(self.others.values_mut())
    }

    /// The first entry within the bounds, or the last for a backward scan.
    pub fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, &V)> {
        let other = pick(self.others.range::<[u8], _>(bounds), direction);
        let hashed = if !self.hashed.is_empty() && may_have_hashed(bounds) {
            let order = self.order.get_or_init(|| in_order(self.hashed.iter()).map(|(key, _)| key.clone()).collect());
            pick(order.range::<[u8], _>(bounds), direction)
        } else {
            None
        };
        let both = hashed.and_then(|key| self.hashed.get_key_value(key)).into_iter().chain(other);
        match direction {
            Direction::Forward => both.min_by_key(|(key, _)| *key),
            Direction::Backward => both.max_by_key(|(key, _)| *key),
        }
    }

    /// All entries, sorted by key.
    pub(crate) fn sorted(&self) -> Vec<(&Bytes, &V)> {
        // User keys are sorted by themselves: they have a longer common prefix.
        let (users, rest): (Vec<_>, Vec<_>) = self.hashed.iter().partition(|(key, _)| is_users(key));
        let mut all: Vec<_> = in_order(rest.into_iter().chain(&self.others)).collect();
        let at = all.partition_point(|(key, _)| key[..] < [tag::USER][..]);
        all.splice(at..at, in_order(users.into_iter()));
        all
    }
}

#[inline]
fn is_hashed(key: &[u8]) -> bool {
    is_users(key) || local::is_request(key)
}

/// False if no hashed key can be within the bounds.
fn may_have_hashed((start, end): Bounds<'_>) -> bool {
    let first = match start {
        Bound::Included(key) | Bound::Excluded(key) => key,
        Bound::Unbounded => &[],
    };
    let reaches_hashed = match end {
        Bound::Included(key) => key >= &[tag::USER][..] || local::may_have_requests(first, key),
        Bound::Excluded(key) => key > &[tag::USER][..] || local::may_have_requests(first, key),
        Bound::Unbounded => true,
    };
    first < &[tag::USER + 1][..] && reaches_hashed
}

fn in_order<'a, V: 'a>(entries: impl Iterator<Item = (&'a Bytes, &'a V)>) -> impl Iterator<Item = (&'a Bytes, &'a V)> {
    let mut entries: Vec<_> = entries.map(|(key, value)| (0, key, value)).collect();
    sort(&mut entries, WORDS_MAX);
    entries.into_iter().map(|(_, key, value)| (key, value))
}

/// How many times [`sort`] looks at the next eight bytes of keys before it compares them whole.
const WORDS_MAX: usize = 8;

/// Sorts entries by key. It compares the eight bytes behind the common prefix, and where these are equal, as for the records of one
/// collection, the next that differ.
fn sort<V>(entries: &mut [(u64, &Bytes, &V)], words_max: usize) {
    let [(_, first, _), others @ ..] = entries else { return };
    if others.len() < FEW || words_max == 0 {
        return entries.sort_unstable_by_key(|(_, key, _)| *key);
    }
    let common = others.iter().fold(first.len(), |common, (_, key, _)| {
        if key.starts_with(&first[..common]) { common } else { common_prefix(&first[..common], key) }
    });
    for (word, key, _) in entries.iter_mut() {
        let mut bytes = [0; 8];
        let rest = &key[common..];
        let length = rest.len().min(bytes.len());
        bytes[..length].copy_from_slice(&rest[..length]);
        *word = u64::from_be_bytes(bytes);
    }
    entries.sort_unstable_by_key(|(word, ..)| *word);
    entries.chunk_by_mut(|one, other| one.0 == other.0).for_each(|alike| sort(alike, words_max - 1));
}

/// So few entries are sorted sooner by comparing whole keys.
const FEW: usize = 8;

fn pick<T>(mut range: impl DoubleEndedIterator<Item = T>, direction: Direction) -> Option<T> {
    match direction {
        Direction::Forward => range.next(),
        Direction::Backward => range.next_back(),
    }
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use dstore_storage::RangeId;

    use super::*;
    use crate::tests::random;

    fn random_key(state: &mut u64) -> Bytes {
        let range = RangeId(random(state) % 2);
        match random(state) % 12 {
            0 => return local::members_key(range),
            1 => return local::removed_key(range, random(state) % 3),
            2..5 => return local::request_key(range, 1, 1, random(state) % 9),
            _ => {}
        }
        let tag = [tag::RANGE_LOCAL, tag::USER, tag::USER, tag::USER, tag::TRANSACTION][(random(state) % 5) as usize];
        let mut key = vec![tag, 0];
        key.extend_from_slice(&b"the same for all"[..(random(state) % 2 * 16) as usize]);
        key.extend((0..random(state) % 11).map(|_| [0, b'a', b'b'][(random(state) % 3) as usize]));
        key.truncate(1 + (random(state) % 40) as usize);
        Bytes::from(key)
    }

    #[test]
    fn it_holds_what_an_ordered_tree_would() {
        for seed in 0..50 {
            let mut state = seed;
            let (mut map, mut tree) = (KeyMap::default(), BTreeMap::new());
            for step in 0..2000 {
                let key = random_key(&mut state);
                match random(&mut state) % 100 {
                    0 => {
                        map.retain(|known| known < &key[..]);
                        tree.retain(|known, _| known < &key);
                    }
                    1..20 => assert_eq!(map.remove_if(&key, |_| true), tree.remove(&key), "seed {seed}"),
                    20..40 => {
                        let (mut start, mut end) = (key, random_key(&mut state));
                        if start > end {
                            std::mem::swap(&mut start, &mut end);
                        }
                        let bounds = if start == end || random(&mut state).is_multiple_of(2) {
                            (Bound::Included(&start[..]), Bound::Excluded(&end[..]))
                        } else {
                            (Bound::Excluded(&start[..]), Bound::Unbounded)
                        };
                        for direction in [Direction::Forward, Direction::Backward] {
                            let expected = pick(tree.range::<[u8], _>(bounds), direction);
                            assert_eq!(map.nearest(bounds, direction), expected, "seed {seed}");
                        }
                    }
                    40..70 => assert_eq!(map.replace(key.clone(), step), tree.insert(key, step), "seed {seed}"),
                    _ => {
                        *map.get_or_insert(&key, 0) = step;
                        tree.insert(key.clone(), step);
                        assert_eq!(map.get(&key), Some(&step), "seed {seed}");
                    }
                }
                assert_eq!((map.len(), map.is_empty()), (tree.len(), tree.is_empty()), "seed {seed}");
                if random(&mut state).is_multiple_of(20) {
                    assert_eq!(map.sorted(), tree.iter().collect::<Vec<_>>(), "seed {seed}");
                }
            }
        }
    }
}
