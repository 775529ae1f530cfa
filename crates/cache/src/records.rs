//! [`Records`]: a cache of small records.
//!
//! With many records, every memory access of a lookup is a cache miss of the processor. A lookup needs only two: the
//! slot in a [`Table`], and the record.
//!
//! From the end of a warm-up until its first eviction, the cache has all user data ([`Coverage`]). A key that it lacks
//! then does not exist, so a write of a new key need not ask the engine.

mod known;
mod table;

use std::hash::Hasher;
use std::hint::black_box;

use bytes::Bytes;
use dstore_storage::layout::key::is_users;
use dstore_storage::layout::tag;
use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;
use smallvec::SmallVec;

pub(crate) use self::known::{Known, VALUE_BYTES_MAX};
use self::table::{Evicted, Table};

/// The cache has a table for each part of this size. Each grows by itself: growing one of a million records would stop the
/// loop for tens of milliseconds, and one that is large from the start does not fit into the processor's caches.
const TABLE_BYTES: usize = 8 << 20;

/// Fewer records than this are mostly in the processor's caches anyway.
const PROCESSOR_CACHE_BYTES: usize = 512 << 10;

/// See the [module](self).
pub(crate) struct Records {
    bytes_max: usize,
    /// Keys the hash, so that clients cannot choose keys that collide.
    seeds: (u64, SharedSeed),
    /// Their number is a power of two.
    tables: Vec<Table>,
    coverage: Coverage,
    /// Tables that were cleared, until [`Records::take_cleared`].
    cleared: Vec<Table>,
}

/// The records of user data that are certainly in the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// All before this key, and all that were written since the warm-up began.
    Before(Bytes),
    /// All.
    Whole,
    /// None is certain: no warm-up has begun, or a record was evicted.
    Partial,
}

impl Records {
    /// Creates a cache of about `bytes_max`, including overhead.
    pub(crate) fn new(bytes_max: usize, seed: u64) -> Records {
        let count = (bytes_max / TABLE_BYTES).next_power_of_two();
        let tables = (0..count).map(|_| Table::new(bytes_max / count)).collect();
        Records {
            bytes_max,
            seeds: (seed, SharedSeed::from_u64(seed)),
            tables,
            coverage: Coverage::Partial,
            cleared: Vec::new(),
        }
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The memory in use, including overhead.
    pub(crate) fn bytes(&self) -> usize {
        self.tables.iter().map(Table::bytes).sum()
    }

    pub(crate) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Begins a warm-up: from now on, every written record is cached.
    pub(crate) fn begin_warm_up(&mut self) {
        self.coverage = Coverage::Before(Bytes::from_static(&[tag::USER]));
    }

    /// The warm-up has come so far, unless a record was evicted meanwhile.
    pub(crate) fn advance_warm_up(&mut self, coverage: Coverage) {
        if self.coverage != Coverage::Partial {
            self.coverage = coverage;
        }
    }

    /// Changes the size, and removes records that no longer fit.
    pub(crate) fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        let table_bytes = bytes_max / self.tables.len();
        for table in &mut self.tables {
            if table.resize(table_bytes) == Evicted::Some {
                self.coverage = Coverage::Partial;
            }
        }
    }

    /// Removes all records. Their memory is not freed yet, see [`Records::take_cleared`].
    pub(crate) fn clear(&mut self) {
        self.coverage = Coverage::Partial;
        let table_bytes = self.bytes_max / self.tables.len();
        let used = self.tables.iter_mut().filter(|table| !table.is_empty());
        self.cleared.extend(used.map(|table| std::mem::replace(table, Table::new(table_bytes))));
    }

    /// Whether cleared records still take memory.
    pub(crate) fn has_cleared(&self) -> bool {
        !self.cleared.is_empty()
    }

    /// The cleared records. Freeing a million of them takes long: drop them on another thread than the loop.
    pub(crate) fn take_cleared(&mut self) -> impl Sized + use<> {
        std::mem::take(&mut self.cleared)
    }

    /// The number of a key's table, and its hash there.
    #[inline]
    fn locate(&self, key: &[u8]) -> (usize, u32) {
        let mut hasher = FoldHasher::with_seed(self.seeds.0, &self.seeds.1);
        hasher.write(key);
        let hash = hasher.finish();
        ((hash >> 32) as usize & (self.tables.len() - 1), hash as u32)
    }

    #[inline]
    pub(crate) fn is_worth_preloading(&self) -> bool {
        self.tables[0].bytes() * self.tables.len() >= PROCESSOR_CACHE_BYTES
    }

    /// Loads the records of several keys into the processor's caches, so that the lookups that follow find them there. One after
    /// the other, each lookup would wait for memory by itself; in these short loops, the processor waits for many at once.
    /// `keys` passes each key to its argument.
    pub(crate) fn preload(&self, keys: impl FnOnce(&mut dyn FnMut(&[u8]))) {
        if !self.is_worth_preloading() {
            return;
        }
        let mut places = SmallVec::<[(usize, u32); 64]>::new();
        keys(&mut |key| places.push(self.locate(key)));
        black_box(places.iter().fold(false, |all, (table, hash)| all ^ self.tables[*table].load_slots(*hash)));
        let mut found = SmallVec::<[&Known; 64]>::new();
        found.extend(places.iter().filter_map(|(table, hash)| self.tables[*table].guess(*hash)));
        black_box(found.iter().fold(0, |all, known| all ^ known.load()));
    }

    /// The cached value of a key: `Some(None)` if it is known to be absent, `None` if the cache cannot tell.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let (table, hash) = self.locate(key);
        match self.tables[table].get(hash, key) {
            Some(known) => known.answer(),
            None => (matches!(self.coverage, Coverage::Whole) && is_users(key)).then_some(None),
        }
    }

    /// Caches a record that was read.
    pub(crate) fn insert(&mut self, known: Known) {
        self.put(known, true);
    }

    /// Notes a record that was written or deleted. A partial cache only updates the keys that it has.
    pub(crate) fn update(&mut self, known: Known) {
        if known.is_absent() {
            let (table, hash) = self.locate(known.key());
            self.tables[table].remove(hash, known.key());
        } else {
            let adds = !matches!(self.coverage, Coverage::Partial) && is_users(known.key());
            self.put(known, adds);
        }
    }

    fn put(&mut self, known: Known, adds: bool) {
        let known = if known.value_bytes() > VALUE_BYTES_MAX { Known::elsewhere(known.key()) } else { known };
        let (table, hash) = self.locate(known.key());
        if self.tables[table].put(hash, known, adds) == Evicted::Some {
            self.coverage = Coverage::Partial;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_every_length_come_back_as_they_were_noted() {
        let mut records = Records::new(1 << 20, 1);
        for length in 0..600 {
            let (key, value) = (format!("key {length}"), vec![length as u8; length]);
            records.insert(Known::new(key.as_bytes(), Some(&value)));
            assert_eq!(records.get(key.as_bytes()), Some(Some(Bytes::from(value))));
        }
        records.insert(Known::new(b"absent", None));
        assert_eq!(records.get(b"absent"), Some(None));
        assert_eq!(records.get(b"unknown"), None);
        records.insert(Known::new(b"empty", Some(b"")));
        assert_eq!(records.get(b"empty"), Some(Some(Bytes::new())));
    }

    #[test]
    fn only_what_is_known_is_updated() {
        let mut records = Records::new(1 << 20, 1);
        records.update(Known::new(b"key", Some(b"1")));
        assert_eq!(records.get(b"key"), None);
        records.insert(Known::new(b"key", None));
        records.update(Known::new(b"key", Some(b"2")));
        assert_eq!(records.get(b"key"), Some(Some(Bytes::from("2"))));
        records.update(Known::new(b"key", None));
        assert_eq!(records.get(b"key"), None);
    }

    /// How many of the keys that are numbers below 10,000 it has.
    fn len(records: &Records) -> usize {
        (0..10_000_u32).filter(|number| records.get(&number.to_be_bytes()).is_some()).count()
    }

    #[test]
    fn what_it_holds_is_bounded() {
        let mut records = Records::new(64 << 10, 1);
        (0..10_000).for_each(|number: u32| records.insert(Known::new(&number.to_be_bytes(), Some(&[7; 100]))));
        assert!((100..400).contains(&len(&records)), "{}", len(&records));
    }

    #[test]
    fn records_that_grow_stay_within_the_bound() {
        let mut records = Records::new(1 << 20, 1);
        (0..1_000_u32).for_each(|number| records.insert(Known::new(&number.to_be_bytes(), Some(b"1"))));
        (0..1_000_u32).for_each(|number| records.update(Known::new(&number.to_be_bytes(), Some(&[7; 50_000]))));
        assert!(records.tables[0].bytes() <= 1 << 20, "{}", records.tables[0].bytes());
    }

    #[test]
    fn a_whole_cache_knows_absent_keys_until_it_loses_a_record() {
        let losses: [fn(&mut Records); 4] = [
            Records::clear,
            |records| records.resize(10),
            |records| (0..=255).for_each(|byte| records.update(Known::new(&[tag::USER, byte], Some(b"1")))),
            |records| records.update(Known::new(b"\x03key", Some(&[7; 9_000]))),
        ];
        for lose in losses {
            let mut records = Records::new(8 << 10, 1);
            records.begin_warm_up();
            records.update(Known::new(b"\x03key", Some(b"1")));
            records.update(Known::new(b"\x03long", Some(&[7; VALUE_BYTES_MAX + 1])));
            assert_eq!(records.get(b"\x03absent"), None);
            records.advance_warm_up(Coverage::Whole);
            assert_eq!(records.get(b"\x03absent"), Some(None));
            assert_eq!(records.get(b"\x03key"), Some(Some("1".into())));
            assert_eq!((records.get(b"\x03long"), records.get(b"\x01of a range")), (None, None));
            lose(&mut records);
            records.advance_warm_up(Coverage::Whole);
            assert_eq!(records.get(b"\x03absent"), None);
        }
    }

    #[test]
    fn a_smaller_size_removes_records() {
        let mut records = Records::new(1 << 20, 1);
        (0..1_000_u32).for_each(|number| records.insert(Known::new(&number.to_be_bytes(), Some(&[7; 100]))));
        assert_eq!(len(&records), 1_000);
        records.resize(64 << 10);
        assert!((100..400).contains(&len(&records)), "{}", len(&records));
    }

    #[test]
    fn cleared_records_are_gone_at_once_and_their_memory_when_the_caller_drops_it() {
        let mut records = Records::new(1 << 20, 1);
        records.clear();
        assert!(!records.has_cleared(), "there was nothing to clear");
        records.insert(Known::new(b"key", Some(b"value")));
        records.clear();
        assert_eq!((records.get(b"key"), records.has_cleared()), (None, true));
        drop(records.take_cleared());
        assert!(!records.has_cleared());
        records.insert(Known::new(b"key", None));
        assert_eq!(records.get(b"key"), Some(None));
    }
}
