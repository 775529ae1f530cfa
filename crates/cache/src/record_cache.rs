//! [`RecordCache`]: a cache of small records.
//!
//! With many records, every memory access of a lookup is a cache miss of the processor. A lookup needs only two: the
//! slot in a [`Table`], and the record.
//!
//! The cache knows the spans of user data that it has completely ([`Coverage`]). A key that it lacks there does not exist, so a write of a
//! new key need not ask the engine. A snapshot or a range deletion affects only its own span ([`Invalidations`]).

mod coverage;
mod invalidations;
mod record;
mod span_map;
mod table;

use std::hint::black_box;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::WriteOp;
use dstore_storage::layout::receipt::IndexRecord;
use dstore_storage::layout::{local, tag};
use smallvec::SmallVec;

use self::coverage::Coverage;
pub use self::coverage::DataInCache;
use self::invalidations::Invalidations;
#[cfg(test)]
pub(crate) use self::record::VALUE_BYTES_MAX;
pub(crate) use self::record::{Record, load_lines, takes_value};
use self::table::{Evicted, Table};
use crate::key_hasher::KeyHasher;

/// The cache has a table for each part of this size. Each grows by itself: growing one of a million records would stop the
/// loop for tens of milliseconds, and one that is large from the start does not fit into the processor's caches.
const TABLE_BYTES: usize = 8 << 20;

/// Fewer records than this are mostly in the processor's caches anyway.
const PROCESSOR_CACHE_BYTES: usize = 512 << 10;

/// Whether a record stays out of the cache. The deadlines of whole keys and of receipts in the expiry index are scanned, but never looked
/// up. A receipt is seldom read again, and must not displace data.
#[inline]
pub(crate) fn bypasses_cache(key: &[u8]) -> bool {
    match key.first() {
        // The key of a head ends with this terminator. If another one does so by chance, it merely stays uncached too.
        Some(&tag::RANGE_LOCAL) => {
            local::decode_expiry(key).is_some() && (key.ends_with(&[0, 1]) || IndexRecord::decode(key).is_some())
        }
        first => first == Some(&tag::RECEIPT),
    }
}

/// The state of the record cache, for operators.
#[derive(Clone, Copy, Debug)]
pub struct CacheStatus {
    /// How much of the user data it has.
    pub data: DataInCache,
    /// The memory in use.
    pub bytes: u64,
    /// The memory that it may use now.
    pub bytes_max: u64,
}

/// See the [module](self).
pub(crate) struct RecordCache {
    bytes_max: usize,
    hasher: KeyHasher,
    /// Their number is a power of two.
    tables: Vec<Table>,
    coverage: Coverage,
    /// Records that one step of the warm-up loads. If 0, no span is ever covered: the cache only gets what is read.
    pub(crate) warm_up_records: usize,
    invalidations: Invalidations,
    /// The table that the purge has reached; `None` if all records are of the current epoch.
    purging: Option<usize>,
}

impl RecordCache {
    /// Creates a cache of about `bytes_max`, including overhead.
    pub(crate) fn new(bytes_max: usize, seed: u64) -> RecordCache {
        let count = (bytes_max / TABLE_BYTES).next_power_of_two();
        let tables = (0..count).map(|number| Table::new(bytes_max / count, number)).collect();
        RecordCache {
            bytes_max,
            hasher: KeyHasher::new(seed),
            tables,
            coverage: Coverage::new(),
            warm_up_records: 0,
            invalidations: Invalidations::new(),
            purging: None,
        }
    }

    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn status(&self) -> CacheStatus {
        let bytes = self.tables.iter().map(|table| table.bytes() as u64).sum();
        CacheStatus { data: self.coverage.summary(), bytes, bytes_max: self.bytes_max as u64 }
    }

    /// Changes the size, and removes records that no longer fit.
    pub(crate) fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        let table_bytes = bytes_max / self.tables.len();
        for table in &mut self.tables {
            if table.resize(table_bytes, &self.invalidations) == Evicted::Some {
                self.coverage = Coverage::new();
            }
        }
    }

    /// The number of the table of a key with this hash, and its hash there.
    #[inline]
    fn locate(&self, hash: u64) -> (usize, u32) {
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
        let mut hashes = SmallVec::<[u64; 64]>::new();
        keys(&mut |key| hashes.push(self.hasher.hash(key)));
        self.preload_with(hashes.iter().copied(), Record::load);
    }

    /// The same by their hashes, for records that are about to be replaced, whose values are not read.
    #[inline]
    pub(crate) fn preload_replaced(&self, hashes: impl Iterator<Item = u64> + Clone) {
        if self.is_worth_preloading() {
            self.preload_with(hashes, Record::load_key);
        }
    }

    #[inline]
    fn preload_with(&self, hashes: impl Iterator<Item = u64> + Clone, load: impl Fn(&Record) -> u8) {
        let places = hashes.map(|hash| self.locate(hash));
        black_box(places.clone().fold(false, |all, (table, hash)| all ^ self.tables[table].load_slots(hash)));
        let mut found = SmallVec::<[&Record; 64]>::new();
        for (table, hash) in places {
            if let Some(record) = self.tables[table].guess(hash) {
                found.push(record);
            }
        }
        black_box(found.iter().fold(0, |all, record| all ^ load(record)));
    }

    /// The cached value of a key: `Some(None)` if it is known to be absent, `None` if the cache cannot tell.
    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let (table, hash) = self.locate(self.hasher.hash(key));
        match self.tables[table].get(hash, key, &self.invalidations) {
            Some(record) => record.answer(),
            None => (self.coverage.of(key) == DataInCache::All).then_some(None),
        }
    }

    /// Visits the cached values of several keys, each with the position of its key.
    pub(crate) fn visit(&self, keys: &[&[u8]], mut visit: impl FnMut(usize, &[u8])) {
        if self.is_worth_preloading() {
            self.preload(|load| keys.iter().for_each(|key| load(key)));
        }
        for (at, key) in keys.iter().enumerate() {
            let (table, hash) = self.locate(self.hasher.hash(key));
            if let Some(value) = self.tables[table].get(hash, key, &self.invalidations).and_then(Record::borrow_value) {
                visit(at, value);
            }
        }
    }

    /// Caches a record that was read.
    pub(crate) fn insert(&mut self, record: Record) {
        if !bypasses_cache(record.key()) {
            self.put(self.hasher.hash(record.key()), record, true);
        }
    }

    /// Caches a record that was missed, if there is room, or if it was missed a short time ago too.
    pub(crate) fn offer(&mut self, record: Record) {
        let hash = self.hasher.hash(record.key());
        let (table, hash_in_table) = self.locate(hash);
        if !bypasses_cache(record.key()) && self.tables[table].admits(hash_in_table, record.memory_bytes()) {
            self.put(hash, record, true);
        }
    }

    /// Notes a record that was written or deleted. In a span that it has only in part, the cache adds no key.
    fn update(&mut self, record: Record) {
        self.update_hashed(self.hasher.hash(record.key()), record);
    }

    /// The same, with the hash of the record's key.
    #[inline]
    pub(crate) fn update_hashed(&mut self, hash: u64, record: Record) {
        if bypasses_cache(record.key()) {
            return;
        }
        if record.is_absent() {
            let (table, hash) = self.locate(hash);
            self.tables[table].remove(hash, record.key(), &self.invalidations);
        } else {
            let adds = self.coverage.of(record.key()) != DataInCache::Part;
            self.put(hash, record, adds);
        }
    }

    #[inline]
    fn put(&mut self, hash: u64, record: Record, adds: bool) {
        let record =
            if takes_value(record.key(), record.value_bytes()) { record } else { Record::elsewhere(record.key()) };
        let (table, hash) = self.locate(hash);
        if self.tables[table].put(hash, record, adds, &self.invalidations) == Evicted::Some {
            // Eviction picks records by hash, so every span would soon lose one.
            self.coverage = Coverage::new();
        }
    }

    /// Notes an operation that has bypassed the write buffer.
    pub(crate) fn apply(&mut self, op: &WriteOp) {
        match op {
            WriteOp::Put { key, value } => self.update(Record::unless_long(key, value)),
            WriteOp::Delete { key } => self.update(Record::new(key, None)),
            WriteOp::DeleteRange { start, end } => self.invalidate(start..end, DataInCache::All),
        }
    }

    /// Drops the records of a span, without visiting them. The span then has `state`: `All` if it is empty, `Loading` if the engine has
    /// other records for it. The write buffer must have nothing in the span.
    pub(crate) fn invalidate(&mut self, span: Range<&[u8]>, state: DataInCache) {
        if !self.invalidations.add(span.clone()) {
            self.coverage = Coverage::new();
        }
        if self.warm_up_records > 0 {
            self.coverage.set(span, state);
        }
        self.tables.iter_mut().for_each(Table::begin_epoch);
        self.purge_from(self.purging.unwrap_or(0));
    }

    /// Visits up to `slots_max` slots, and returns the stale records that it has removed. `None` if there is nothing to purge.
    pub(crate) fn purge(&mut self, slots_max: usize) -> Option<Vec<Record>> {
        let (table, mut removed) = (self.purging?, Vec::new());
        if self.tables[table].purge(slots_max, &self.invalidations, &mut removed) {
            self.purge_from(table + 1);
        }
        Some(removed)
    }

    /// Moves the purge to the next table that needs it, or ends it. Tables take turns, so each is visited however often epochs begin.
    fn purge_from(&mut self, first: usize) {
        self.purging = (first..self.tables.len()).chain(0..first).find(|table| !self.tables[*table].is_purged());
        if self.purging.is_none() {
            self.invalidations.handle_purged();
        }
    }

    /// Whether the purge or the warm-up has a step to do.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.purging.is_some() || self.coverage.next_to_load().is_some()
    }

    /// Begins to load all user data that is not covered. The write buffer must be empty: the warm-up only finds what the engine has.
    pub(crate) fn begin_loading(&mut self) {
        if self.warm_up_records > 0 {
            self.coverage.begin_loading();
        }
    }

    /// The span that the warm-up reads next. It waits for the purge, which makes room for it.
    pub(crate) fn next_to_load(&self) -> Option<Range<&[u8]>> {
        self.coverage.next_to_load().filter(|_| self.purging.is_none())
    }

    /// The warm-up has added the records of a span. That covers it, unless a record was evicted meanwhile.
    pub(crate) fn handle_loaded(&mut self, span: Range<&[u8]>) {
        if self.coverage.of(span.start) == DataInCache::Loading {
            self.coverage.set(span, DataInCache::All);
        }
    }

    /// Ends the warm-up. Covered spans stay covered.
    pub(crate) fn give_up_loading(&mut self) {
        self.coverage.give_up_loading();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_every_length_come_back_as_they_were_noted() {
        let mut records = RecordCache::new(1 << 20, 1);
        for length in 0..600 {
            let (key, value) = (format!("key {length}"), vec![length as u8; length]);
            records.insert(Record::new(key.as_bytes(), Some(&value)));
            assert_eq!(records.get(key.as_bytes()), Some(Some(Bytes::from(value))));
        }
        records.insert(Record::new(b"absent", None));
        assert_eq!(records.get(b"absent"), Some(None));
        assert_eq!(records.get(b"unknown"), None);
        records.insert(Record::new(b"empty", Some(b"")));
        assert_eq!(records.get(b"empty"), Some(Some(Bytes::new())));
    }

    #[test]
    fn of_long_values_it_takes_only_the_definitions_of_indexes() {
        let (mut records, long) = (RecordCache::new(1 << 20, 1), Bytes::from(vec![7; 256 << 10]));
        let definition = dstore_storage::layout::library::catalog::key(b"index");
        for (key, expected) in [(&definition[..], Some(Some(long.clone()))), (b"\x03key", None)] {
            records.insert(Record::new(key, Some(&long)));
            assert_eq!(records.get(key), expected);
        }
    }

    #[test]
    fn only_what_is_known_is_updated() {
        let mut records = RecordCache::new(1 << 20, 1);
        records.update(Record::new(b"key", Some(b"1")));
        assert_eq!(records.get(b"key"), None);
        records.insert(Record::new(b"key", None));
        records.update(Record::new(b"key", Some(b"2")));
        assert_eq!(records.get(b"key"), Some(Some(Bytes::from("2"))));
        records.update(Record::new(b"key", None));
        assert_eq!(records.get(b"key"), None);
    }

    /// How many of the keys that are numbers below 10,000 it has.
    fn len(records: &RecordCache) -> usize {
        (0..10_000_u32).filter(|number| records.get(&number.to_be_bytes()).is_some()).count()
    }

    #[test]
    fn what_it_holds_is_bounded() {
        let mut records = RecordCache::new(64 << 10, 1);
        (0..10_000).for_each(|number: u32| records.insert(Record::new(&number.to_be_bytes(), Some(&[7; 100]))));
        assert!((100..400).contains(&len(&records)), "{}", len(&records));
    }

    #[test]
    fn a_full_cache_takes_a_record_at_its_second_miss() {
        let mut records = RecordCache::new(256 << 10, 1);
        let offer = |records: &mut RecordCache, number: u32| {
            records.offer(Record::new(&number.to_be_bytes(), Some(&[7; 1000])))
        };
        (0..100).for_each(|number| offer(&mut records, number));
        assert_eq!(len(&records), 100, "there is room");
        (100..10_000).for_each(|number| offer(&mut records, number));
        let kept = (0..100_u32).filter(|number| records.get(&number.to_be_bytes()).is_some()).count();
        assert_eq!(kept, 100, "records that are read once displace none");
        for (number, is_cached) in [(20_000, false), (20_001, false), (20_000, true), (1_000, false)] {
            offer(&mut records, number);
            assert_eq!(records.get(&number.to_be_bytes()).is_some(), is_cached, "{number}");
        }
    }

    #[test]
    fn records_that_grow_stay_within_the_bound() {
        let mut records = RecordCache::new(1 << 20, 1);
        (0..1_000_u32).for_each(|number| records.insert(Record::new(&number.to_be_bytes(), Some(b"1"))));
        (0..1_000_u32).for_each(|number| records.update(Record::new(&number.to_be_bytes(), Some(&[7; 50_000]))));
        assert!(records.tables[0].bytes() <= 1 << 20, "{}", records.tables[0].bytes());
    }

    #[test]
    fn a_whole_cache_knows_absent_keys_until_it_loses_a_record() {
        let losses: [fn(&mut RecordCache); 4] = [
            |records| records.invalidate(b"\x03a"..b"\x03b", DataInCache::Loading),
            |records| records.resize(10),
            |records| (0..=255).for_each(|byte| records.update(Record::new(&[tag::USER, byte], Some(b"1")))),
            |records| records.update(Record::new(b"\x03key", Some(&[7; 9_000]))),
        ];
        for lose in losses {
            let mut records = RecordCache::new(8 << 10, 1);
            records.warm_up_records = 1;
            records.begin_loading();
            records.update(Record::new(b"\x03key", Some(b"1")));
            records.update(Record::new(b"\x03long", Some(&[7; VALUE_BYTES_MAX + 1])));
            assert_eq!(records.get(b"\x03absent"), None);
            records.handle_loaded(b"\x03"..b"\x04");
            assert_eq!(records.get(b"\x03absent"), Some(None));
            assert_eq!(records.get(b"\x03key"), Some(Some("1".into())));
            assert_eq!((records.get(b"\x03long"), records.get(b"\x01of a range")), (None, None));
            lose(&mut records);
            records.handle_loaded(b"\x03"..b"\x04");
            assert_eq!(records.get(b"\x03absent"), None);
        }
    }

    #[test]
    fn a_smaller_size_removes_records() {
        let mut records = RecordCache::new(1 << 20, 1);
        (0..1_000_u32).for_each(|number| records.insert(Record::new(&number.to_be_bytes(), Some(&[7; 100]))));
        assert_eq!(len(&records), 1_000);
        records.resize(64 << 10);
        assert!((100..400).contains(&len(&records)), "{}", len(&records));
    }

    fn key(db: u8, number: usize) -> [u8; 4] {
        [tag::USER, db, (number >> 8) as u8, number as u8]
    }

    fn fill(records: &mut RecordCache, db: u8) {
        (0..1_000).for_each(|number| records.update(Record::new(&key(db, number), Some(&[db; 100]))));
    }

    /// A cache that has all of databases 0 and 1.
    fn covered(bytes_max: usize) -> RecordCache {
        let mut records = RecordCache::new(bytes_max, 1);
        records.warm_up_records = 1;
        records.begin_loading();
        records.handle_loaded(b"\x03"..b"\x04");
        (0..2).for_each(|db| fill(&mut records, db));
        records
    }

    #[test]
    fn invalidated_records_are_gone_at_once_and_their_memory_step_by_step() {
        let mut records = covered(4 * TABLE_BYTES);
        let bytes = records.status().bytes;
        let found = |records: &RecordCache| {
            [0, 1].map(|db| (0..1_000).filter_map(|number| records.get(&key(db, number)).unwrap()).count())
        };
        records.invalidate(&key(0, 0)..&key(1, 0), DataInCache::All);
        assert_eq!((found(&records), records.status().bytes, records.has_work()), ([0, 1_000], bytes, true));
        records.update(Record::new(&key(0, 7), Some(b"new")));
        let steps: Vec<_> = std::iter::from_fn(|| records.purge(10)).map(|removed| removed.len()).collect();
        assert!(steps.iter().all(|removed| *removed <= 10));
        assert_eq!((found(&records), steps.iter().sum(), records.has_work()), ([1, 1_000], 999, false));
        assert!(records.status().bytes < bytes - 100_000);
    }

    #[test]
    fn a_full_cache_evicts_stale_records_first_and_stays_covered() {
        let mut records = covered(1 << 20);
        records.resize(records.status().bytes as usize + 20_000);
        records.invalidate(&key(0, 0)..&key(1, 0), DataInCache::All);
        fill(&mut records, 2);
        let status = records.status();
        assert!(status.data == DataInCache::All && status.bytes <= status.bytes_max, "{status:?}");
    }

    #[test]
    fn too_many_spans_cost_the_coverage_and_leave_no_stale_record() {
        // Without the purge the invalidations fill up, with it the coverage.
        for (state, purges) in [(DataInCache::All, false), (DataInCache::Loading, true)] {
            let mut records = RecordCache::new(1 << 20, 1);
            records.warm_up_records = 1;
            records.begin_loading();
            records.handle_loaded(b"\x03"..b"\x04");
            (0..2).for_each(|db| records.update(Record::new(&key(db, 0), Some(b"1"))));
            for number in (0..=span_map::CUTS_MAX).step_by(2) {
                assert_eq!(records.get(&key(2, 0)), Some(None));
                records.invalidate(&key(0, number)..&key(0, number + 1), state);
                while purges && records.purge(10).is_some() {}
            }
            assert_eq!([0, 1, 2].map(|db| records.get(&key(db, 0)).is_some()), [false, purges, false]);
        }
    }
}
