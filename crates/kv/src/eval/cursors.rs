//! SCAN cursors that a node stores, for the few positions that do not fit into a cursor.
//!
//! A cursor is a number; a position is a key. Usually the number can encode enough of the key (`position/`). If more
//! than a few thousand keys look the same to that encoding, the node stores the position, within limits. A cursor that
//! it no longer knows (after a restart, on another leader, or with too many scans) starts again at the first key. A
//! full scan then still returns every key that existed throughout, some of them twice, which SCAN allows.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dstore_numbers::SplitMix64;

use crate::eval::key_sample::KeySample;

/// State that a node lends to evaluation: the positions of SCAN cursors, random numbers, and samples of keys for RANDOMKEY.
pub trait CursorTable {
    /// Where to continue a scan of this database, if the cursor is known.
    fn position(&self, db: u8, cursor: u64) -> Option<Bytes>;

    /// Creates a cursor for a scan that continues at `position`. `form` makes a cursor of a random number.
    fn create(&mut self, form: fn(u64) -> u64, db: u8, position: Bytes) -> u64;

    /// A random number from the table's seed.
    fn draw(&mut self) -> u64;

    /// The sample of a database's keys that was last kept.
    fn key_sample(&self, db: u8) -> KeySample;

    /// Replaces it.
    fn keep_key_sample(&mut self, db: u8, sample: KeySample);
}

/// A bounded [`CursorTable`].
///
/// A cursor stays known after its use: a client may repeat its request, and a long script is evaluated a second time. Beyond the limits
/// the oldest entry is dropped. That disturbs only a scan that is thousands of times slower than all others together.
///
/// Cursors are a seeded permutation of a counter. So a cursor from before a restart practically never matches a current
/// scan, which would miss keys.
#[derive(Clone, Debug)]
pub struct Cursors {
    entries: BTreeMap<u64, Entry>,
    /// The cursors in the order of their creation.
    oldest: VecDeque<u64>,
    /// Total size of all positions.
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
    seed: u64,
    issued: u64,
    drawn: u64,
    /// By database. The flag is set for those that this table has changed, rather than copied.
    samples: BTreeMap<u8, (KeySample, bool)>,
}

#[derive(Clone, Debug)]
struct Entry {
    db: u8,
    position: Bytes,
}

impl Cursors {
    /// Maximum number of stored cursors: thousands of concurrent scans.
    pub const ENTRIES_MAX: usize = 16_384;

    /// Maximum total size of positions: a thousand bytes per cursor. Only very long keys reach this first.
    pub const BYTES_MAX: usize = 16 << 20;

    /// A branch also gets so many of the newest cursors. A script may read its cursor from a key, so its arguments do not name it.
    const BRANCH_NEWEST_MAX: usize = 32;

    /// An empty table. The seed should be drawn at random at every start.
    pub fn new(seed: u64) -> Cursors {
        Cursors::with_bounds(seed, Self::ENTRIES_MAX, Self::BYTES_MAX)
    }

    /// An empty table with at most `entries_max` cursors and `bytes_max` bytes of positions; a single longer position
    /// is allowed.
    ///
    /// # Panics
    /// If the limits allow no cursor.
    pub fn with_bounds(seed: u64, entries_max: usize, bytes_max: usize) -> Cursors {
        assert!(entries_max >= 1, "a scan needs an entry");
        let (entries, oldest) = (BTreeMap::new(), VecDeque::new());
        Cursors {
            entries,
            oldest,
            bytes: 0,
            entries_max,
            bytes_max,
            seed,
            issued: 0,
            drawn: 0,
            samples: BTreeMap::new(),
        }
    }

    /// A copy with only the given cursors that will return the same numbers as this table: for an evaluation on another
    /// thread that must take the same path.
    #[must_use]
    pub fn twin(&self, cursors: &[u64]) -> Cursors {
        let samples = self.samples.iter().map(|(db, (sample, _))| (*db, (sample.clone(), false))).collect();
        let mut twin = Cursors { issued: self.issued, drawn: self.drawn, samples, ..Cursors::new(self.seed) };
        for (cursor, entry) in cursors.iter().filter_map(|cursor| self.entries.get_key_value(cursor)) {
            twin.insert(*cursor, entry.clone());
        }
        twin
    }

    /// A copy with the given and the newest cursors that returns different numbers: for an evaluation on another thread whose
    /// result is used. [`Cursors::join`] merges its new cursors back.
    #[must_use]
    pub fn branch(&mut self, cursors: &[u64]) -> Cursors {
        let newest = self.oldest.iter().rev().take(Self::BRANCH_NEWEST_MAX);
        let copied = Vec::from_iter(cursors.iter().chain(newest).copied());
        Cursors { seed: self.draw(), issued: 0, drawn: 0, ..self.twin(&copied) }
    }

    /// Merges the cursors that a copy has created.
    pub fn join(&mut self, branch: Cursors) {
        let Cursors { mut entries, oldest, samples, .. } = branch;
        self.samples.extend(samples.into_iter().filter(|(_, (_, is_changed))| *is_changed));
        for cursor in oldest {
            if let Some(entry) = entries.remove(&cursor) {
                self.insert(cursor, entry);
            }
        }
    }

    /// Changes with each new cursor and each random number.
    pub fn uses(&self) -> u64 {
        self.issued.wrapping_add(self.drawn)
    }

    /// Number of stored cursors.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether no cursor is remembered.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn next_cursor(&mut self, form: fn(u64) -> u64) -> u64 {
        loop {
            self.issued = self.issued.wrapping_add(1);
            let cursor = form(SplitMix64::at(self.seed, self.issued));
            if !self.entries.contains_key(&cursor) {
                return cursor;
            }
        }
    }

    /// Adds a cursor unless it is known, and drops the oldest ones beyond the limits.
    fn insert(&mut self, cursor: u64, entry: Entry) {
        if self.entries.contains_key(&cursor) {
            return;
        }
        let bytes = entry.position.len();
        while self.entries.len() >= self.entries_max || (self.bytes + bytes > self.bytes_max && self.bytes > 0) {
            let oldest = self.oldest.pop_front().and_then(|cursor| self.entries.remove(&cursor));
            self.bytes -= oldest.expect("the queue has exactly the entries").position.len();
        }
        self.bytes += bytes;
        self.entries.insert(cursor, entry);
        self.oldest.push_back(cursor);
    }
}

impl CursorTable for Cursors {
    fn position(&self, db: u8, cursor: u64) -> Option<Bytes> {
        self.entries.get(&cursor).filter(|entry| entry.db == db).map(|entry| entry.position.clone())
    }

    fn create(&mut self, form: fn(u64) -> u64, db: u8, position: Bytes) -> u64 {
        let cursor = self.next_cursor(form);
        self.insert(cursor, Entry { db, position });
        cursor
    }

    fn draw(&mut self) -> u64 {
        self.drawn = self.drawn.wrapping_add(1);
        // A different sequence than that of the cursors, which clients see.
        SplitMix64::at(!self.seed, self.drawn)
    }

    fn key_sample(&self, db: u8) -> KeySample {
        self.samples.get(&db).map(|(sample, _)| sample.clone()).unwrap_or_default()
    }

    fn keep_key_sample(&mut self, db: u8, sample: KeySample) {
        self.samples.insert(db, (sample, true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(random: u64) -> u64 {
        random >> 11
    }

    fn at(key: &'static str) -> Bytes {
        Bytes::from_static(key.as_bytes())
    }

    #[test]
    fn a_twin_goes_the_same_way() {
        let mut table = Cursors::new(7);
        let first = table.create(form, 0, Bytes::from("a"));
        let other = table.create(form, 1, Bytes::from("b"));
        let mut twin = table.twin(&[first, 99]);
        assert_eq!((twin.position(0, first), twin.position(1, other)), (Some(Bytes::from("a")), None));
        assert_eq!(twin.draw(), table.draw());
        assert_eq!(twin.create(form, 0, Bytes::from("c")), table.create(form, 0, Bytes::from("c")));
    }

    #[test]
    fn a_cursor_of_a_branch_is_known_once_that_has_joined() {
        let mut table = Cursors::new(7);
        let first = table.create(form, 0, at("a"));
        let mut branch = table.branch(&[first]);
        assert_eq!(branch.position(0, first), Some(at("a")));
        let meanwhile = table.create(form, 0, at("m"));
        let next = branch.create(form, 0, at("b"));
        table.join(branch);
        let positions = [first, meanwhile, next].map(|cursor| table.position(0, cursor));
        assert_eq!(positions, ["a", "m", "b"].map(|key| Some(at(key))));
        assert_eq!((table.len(), table.bytes), (3, 3));
    }

    #[test]
    fn beyond_the_bound_the_oldest_is_forgotten() {
        let mut cursors = Cursors::with_bounds(1, 3, 1_000);
        let abandoned: Vec<u64> = (0..5).map(|_| cursors.create(form, 0, at("k"))).collect();
        let known: Vec<bool> = abandoned.iter().map(|cursor| cursors.position(0, *cursor).is_some()).collect();
        assert_eq!(known, [false, false, true, true, true]);
        assert_eq!((cursors.len(), cursors.bytes), (3, 3));

        let mut cursors = Cursors::with_bounds(1, 100, 10);
        for _ in 0..5 {
            cursors.create(form, 0, at("four"));
        }
        assert_eq!((cursors.len(), cursors.bytes), (2, 8));
        let long = cursors.create(form, 0, at("longer than all"));
        assert_eq!((cursors.len(), cursors.position(0, long)), (1, Some(at("longer than all"))));
    }

    #[test]
    fn a_cursor_is_good_for_its_own_database_and_table() {
        let mut cursors = Cursors::new(1);
        let cursor = cursors.create(form, 3, at("k"));
        assert_eq!(cursors.position(3, cursor), Some(at("k")));
        assert_eq!(cursors.position(4, cursor), None);
        assert_eq!(cursors.position(3, 0), None);
        let mut after_restart = Cursors::new(2);
        assert_ne!(after_restart.create(form, 3, at("k")), cursor);
    }
}
