//! [`KeyMap`]: a map of encoded keys with the point lookups of a hash table, and ordered scans.
//!
//! The keys of user data, of receipts, of request records and of the expiry index are many and long with common prefixes, so a search in an ordered
//! tree compares most of their bytes a dozen times. They are in [hash tables](Hashed), which sort them when a scan needs that. All other
//! keys are few and always ordered; some are scanned many times a second.

mod hashed;
mod sorting;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hint::black_box;
use std::ops::Bound;

use bytes::Bytes;
use dstore_storage::Direction;
use dstore_storage::layout::key::is_users;
use dstore_storage::layout::{local, tag};

use self::hashed::Hashed;
use self::sorting::in_order;
use crate::key_hasher::KeyHasher;

/// A table with room for fewer keys is mostly in the processor's caches anyway.
const PRELOADED_KEYS_MIN: usize = 2048;

/// Bounds of a span of keys. The lower is not above the upper.
pub(crate) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// An entry of a [`KeyMap`]. Its key never changes.
pub trait Keyed {
    /// Its encoded key.
    fn key(&self) -> &[u8];
}

/// Entries by encoded key, with the point lookups of a hash table, and ordered scans.
#[derive(Clone, Debug)]
pub struct KeyMap<E> {
    /// User data, receipts and request records.
    hashed: Hashed<E>,
    /// The records of the expiry index. They have a table of their own, so that a sweep sorts no user data.
    expiry: Hashed<E>,
    others: BTreeMap<Bytes, E>,
}

impl<E: Keyed> Default for KeyMap<E> {
    fn default() -> Self {
        KeyMap::new(&KeyHasher::random())
    }
}

impl<E: Keyed> KeyMap<E> {
    pub(crate) fn new(hasher: &KeyHasher) -> KeyMap<E> {
        let [hashed, expiry] = [0; 2].map(|keys| Hashed::with_capacity(keys, hasher));
        KeyMap { hashed, expiry, others: BTreeMap::new() }
    }

    /// Creates an empty map with capacity for as many keys as this one has.
    pub(crate) fn empty_of_same_size(&self) -> KeyMap<E> {
        let [hashed, expiry] = [&self.hashed, &self.expiry].map(|it| Hashed::with_capacity(it.len(), it.hasher()));
        KeyMap { hashed, expiry, others: BTreeMap::new() }
    }

    /// Whether it has no key.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of keys.
    #[inline]
    pub fn len(&self) -> usize {
        self.hashed.len() + self.expiry.len() + self.others.len()
    }

    /// The number of keys that it has room for.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.hashed.capacity() + self.expiry.capacity() + self.others.len()
    }

    /// The entry of `key`.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<&E> {
        match Place::of(key) {
            Place::Hashed => self.hashed.get(key),
            Place::Expiry => self.expiry.get(key),
            Place::Others => self.others.get(key),
        }
    }

    /// Makes the processor load the entries of these keys, many at once. Each key comes with its hash.
    #[inline]
    pub(crate) fn preload<'a>(&self, keys: impl Iterator<Item = (&'a [u8], u64)>) {
        if self.capacity() >= PRELOADED_KEYS_MIN {
            let table = |key: &[u8]| if key.first() == Some(&tag::RANGE_LOCAL) { &self.expiry } else { &self.hashed };
            let found = keys.filter_map(|(key, hash)| table(key).guess(hash));
            black_box(found.fold(0, |all, entry| all ^ entry.key().last().copied().unwrap_or(0)));
        }
    }

    /// Adds an entry. Returns it, and the entry with the same key that it has replaced.
    #[inline]
    pub fn replace(&mut self, new: E) -> (&mut E, Option<E>) {
        self.replace_hashed(self.hashed.hasher().hash(new.key()), new)
    }

    /// The same, with the hash of its key by the map's hasher.
    #[inline]
    pub(crate) fn replace_hashed(&mut self, hash: u64, new: E) -> (&mut E, Option<E>) {
        let table = match Place::of(new.key()) {
            Place::Hashed => &mut self.hashed,
            Place::Expiry => &mut self.expiry,
            Place::Others => return replace_in_tree(&mut self.others, new),
        };
        table.replace(hash, new)
    }

    /// Removes `key` if `goes` is true for its entry.
    pub fn remove_if(&mut self, key: &[u8], goes: impl FnOnce(&E) -> bool) -> Option<E> {
        match Place::of(key) {
            Place::Hashed => self.hashed.remove_if(key, goes),
            Place::Expiry => self.expiry.remove_if(key, goes),
            Place::Others if self.others.get(key).is_some_and(goes) => self.others.remove(key),
            Place::Others => None,
        }
    }

    /// Gives up room if there is far more than so many keys need.
    pub fn shrink_for(&mut self, keys: usize) {
        self.hashed.shrink_for(keys);
        self.expiry.shrink_for(keys);
    }

    /// Keeps only the entries for which `keeps` is true.
    pub fn retain(&mut self, keeps: impl Fn(&E) -> bool) {
        self.hashed.retain(&keeps);
        self.expiry.retain(&keeps);
        self.others.retain(|_, entry| keeps(entry));
    }

    /// The entries of user data, in no order.
    pub fn users(&self) -> impl Iterator<Item = &E> {
        self.hashed.iter().filter(|entry| is_users(entry.key()))
    }

    /// All entries, in no order.
    pub fn entries_mut(&mut self) -> impl Iterator<Item = &mut E> {
        self.hashed.iter_mut().chain(self.expiry.iter_mut()).chain(self.others.values_mut())
    }

    /// The first entry within the bounds, or the last for a backward scan.
    pub fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<&E> {
        let mut nearest = pick(self.others.range::<[u8], _>(bounds), direction).map(|(_, entry)| entry);
        if self.hashed.len() > 0 && may_have_hashed(bounds) {
            nearest = nearer(nearest, self.hashed.nearest(bounds, 0, direction), direction);
        }
        if self.expiry.len() > 0
            && let Some(latest_ms) = latest_deadline_within(bounds)
        {
            nearest = nearer(nearest, self.expiry.nearest(bounds, latest_ms, direction), direction);
        }
        nearest
    }

    /// All entries, sorted by key.
    pub(crate) fn sorted(&self) -> Vec<&E> {
        // User keys are sorted by themselves: they have a longer common prefix.
        let (users, rest): (Vec<_>, Vec<_>) = self.hashed.iter().partition(|entry| is_users(entry.key()));
        let rest = rest.into_iter().chain(self.expiry.iter()).chain(self.others.values());
        let mut all: Vec<_> = in_order(rest).collect();
        let at = all.partition_point(|entry| entry.key() < &[tag::USER][..]);
        all.splice(at..at, in_order(users.into_iter()));
        all
    }
}

#[inline(never)]
fn replace_in_tree<E: Keyed>(tree: &mut BTreeMap<Bytes, E>, new: E) -> (&mut E, Option<E>) {
    // The tree's key is a copy, since it outlives the entry and would keep the memory of its value.
    match tree.entry(Bytes::copy_from_slice(new.key())) {
        Entry::Occupied(occupied) => {
            let entry = occupied.into_mut();
            let old = std::mem::replace(entry, new);
            (entry, Some(old))
        }
        Entry::Vacant(vacant) => (vacant.insert(new), None),
    }
}

/// The field of a [`KeyMap`] that holds a key.
enum Place {
    Hashed,
    Expiry,
    Others,
}

impl Place {
    #[inline]
    fn of(key: &[u8]) -> Place {
        if matches!(key, [tag::USER | tag::RECEIPT, ..]) || local::is_request(key) {
            Place::Hashed
        } else if local::decode_expiry(key).is_some() {
            Place::Expiry
        } else {
            Place::Others
        }
    }
}

/// Keys that enclose the bounds, both included.
fn first_and_last((start, end): Bounds<'_>) -> (&[u8], &[u8]) {
    let key_or = |bound, default| match bound {
        Bound::Included(key) | Bound::Excluded(key) => key,
        Bound::Unbounded => default,
    };
    (key_or(start, &[][..]), key_or(end, &[u8::MAX][..]))
}

/// False if no user data, receipt or request record can be within the bounds.
fn may_have_hashed(bounds: Bounds<'_>) -> bool {
    let (first, last) = first_and_last(bounds);
    let reaches_users = last >= &[tag::USER][..] && bounds.1 != Bound::Excluded(&[tag::USER][..]);
    first < &[tag::RECEIPT + 1][..] && (reaches_users || local::may_have_requests(first, last))
}

/// None if no record of the expiry index can be within the bounds.
fn latest_deadline_within(bounds: Bounds<'_>) -> Option<u64> {
    let (first, last) = first_and_last(bounds);
    local::latest_deadline_between(first, last)
}

/// The entry that a scan reaches first.
fn nearer<'a, E: Keyed>(one: Option<&'a E>, other: Option<&'a E>, direction: Direction) -> Option<&'a E> {
    match (one, other) {
        (Some(one), Some(other)) => {
            Some(if (one.key() < other.key()) == (direction == Direction::Forward) { one } else { other })
        }
        _ => one.or(other),
    }
}

fn pick<T>(mut range: impl DoubleEndedIterator<Item = T>, direction: Direction) -> Option<T> {
    match direction {
        Direction::Forward => range.next(),
        Direction::Backward => range.next_back(),
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::RangeId;

    use super::*;
    use crate::tests::random;

    impl Keyed for (Bytes, u64) {
        fn key(&self) -> &[u8] {
            &self.0
        }
    }

    fn random_key(state: &mut u64) -> Bytes {
        let range = RangeId(random(state) % 2);
        match random(state) % 16 {
            0 => return local::members_key(range),
            1 => return local::removed_key(range, random(state) % 3),
            2..5 => return local::request_key(range, 1, 1, random(state) % 9),
            5..9 => return local::expiry_key(range, random(state) % 12 * 900, &[b'k', random(state) as u8 % 4]),
            _ => {}
        }
        let tag = [tag::RANGE_LOCAL, tag::USER, tag::USER, tag::USER, tag::RECEIPT][(random(state) % 5) as usize];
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
            let (mut map, mut tree) = (KeyMap::<(Bytes, u64)>::default(), BTreeMap::<Bytes, (Bytes, u64)>::new());
            for step in 0..2000 {
                let key = random_key(&mut state);
                match random(&mut state) % 100 {
                    0 => {
                        map.retain(|(known, _)| known < &key);
                        tree.retain(|known, _| known < &key);
                    }
                    1..5 => assert_eq!(map.remove_if(&key, |_| false), None, "seed {seed}"),
                    5..20 => assert_eq!(map.remove_if(&key, |_| true), tree.remove(&key), "seed {seed}"),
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
                            let expected = pick(tree.range::<[u8], _>(bounds), direction).map(|(_, entry)| entry);
                            assert_eq!(map.nearest(bounds, direction), expected, "seed {seed}");
                        }
                    }
                    _ => {
                        let entry = (key.clone(), step);
                        assert_eq!(map.replace(entry.clone()).1, tree.insert(key.clone(), entry), "seed {seed}");
                        assert_eq!(map.get(&key), tree.get(&key), "seed {seed}");
                    }
                }
                assert_eq!((map.len(), map.is_empty()), (tree.len(), tree.is_empty()), "seed {seed}");
                if random(&mut state).is_multiple_of(20) {
                    assert_eq!(map.sorted(), tree.values().collect::<Vec<_>>(), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn a_sweep_sorts_only_the_deadlines_that_are_nearly_due() {
        let (range, mut map) = (RangeId(1), KeyMap::default());
        let record = |seconds: u64| local::expiry_key(range, 1000 * seconds, b"key");
        (10..1000).for_each(|seconds| _ = map.replace((record(seconds), seconds)));
        map.replace((Bytes::from_static(&[tag::USER, 0, b'k']), 0));
        let sweep = |map: &KeyMap<(Bytes, u64)>, now_ms| {
            let [start, end] = [0, now_ms].map(|ms| local::expiry_bound(range, ms));
            let last = map.nearest((Bound::Included(&start), Bound::Excluded(&end)), Direction::Backward);
            (last.map(|(_, seconds)| *seconds), map.expiry.sorted_len(), map.hashed.sorted_len())
        };
        assert_eq!(sweep(&map, 5_000), (None, 0, 0));
        for seconds in [6, 5000] {
            map.replace((record(seconds), seconds));
        }
        assert_eq!(sweep(&map, 6_001), (Some(6), 1, 0));
        assert_eq!(sweep(&map, 11_500), (Some(11), 5, 0));
    }
}
