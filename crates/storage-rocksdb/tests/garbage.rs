//! Space returns by bytes, however few records held it.

#![allow(clippy::unwrap_used)] // In helpers of tests, too.

use std::time::{Duration, Instant};

use dstore_storage::layout::key;
use dstore_storage::{Bytes, Caching, Engine, Reader, WriteOp};
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use dstore_testkit::requests::Random;
use tempfile::TempDir;

const MIB: u64 = 1 << 20;
const DATA_BYTES: u64 = 12 * MIB;
const LONG: u64 = 128 << 10;
const LONG_COUNT: u64 = DATA_BYTES / LONG;

fn name(number: u64) -> Bytes {
    key::encode(0, format!("user:{number:05}").as_bytes())
}

fn value(number: u64, bytes: u64) -> Bytes {
    let mut random = Random(number + 1);
    let mut value = Vec::new();
    for _ in 0..bytes / 8 {
        value.extend_from_slice(&random.next().to_le_bytes());
    }
    value.into()
}

/// An engine, and the clock that it is told.
struct Store {
    engine: RocksEngine,
    now: Instant,
    dir: TempDir,
}

impl Store {
    fn open(dir: TempDir) -> Store {
        let engine = RocksEngine::open(&dir.path().join("data"), &RocksOptions::default()).unwrap();
        Store { engine, now: Instant::now(), dir }
    }

    /// A store with [`DATA_BYTES`] on disk, in values of this size.
    fn filled(bytes: u64) -> Store {
        let store = Store::open(tempfile::tempdir().unwrap());
        store.put(0..DATA_BYTES / bytes, bytes);
        store.engine.flush().unwrap();
        store
    }

    fn close(self) -> TempDir {
        self.engine.flush().unwrap();
        self.dir
    }

    fn put(&self, numbers: impl Iterator<Item = u64>, bytes: u64) {
        let puts = numbers.map(|number| WriteOp::Put { key: name(number), value: value(number, bytes) });
        self.engine.write(&Vec::from_iter(puts)).unwrap();
    }

    fn delete(&self, numbers: impl Iterator<Item = u64>) {
        self.engine.write(&Vec::from_iter(numbers.map(|number| WriteOp::Delete { key: name(number) }))).unwrap();
    }

    /// Lets time pass. Returns the number of steps that the engine has asked for.
    fn pass(&mut self, seconds: u64) -> u64 {
        let mut steps = 0;
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.engine.watch_deletions(self.now);
            if self.engine.has_removed_spans() {
                self.engine.compact_removed().unwrap();
                steps += 1;
            }
        }
        steps
    }

    /// The size in whole MiB after an idle half minute. No work may be left then.
    fn settled_mib(&mut self) -> u64 {
        self.pass(30);
        assert_eq!(self.pass(600), 0);
        self.engine.stats().disk_bytes / MIB
    }
}

/// Compacts a closed store with plain RocksDB, which writes no samples and moves no blobs.
fn compact_without_samples(dir: TempDir) -> TempDir {
    let db = rocksdb::DB::open_cf(&rocksdb::Options::default(), dir.path().join("data"), ["data"]).unwrap();
    let mut options = rocksdb::CompactOptions::default();
    options.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
    db.compact_range_cf_opt(db.cf_handle("data").unwrap(), None::<&[u8]>, None::<&[u8]>, &options);
    dir
}

#[test]
fn a_few_long_values_among_many_short_ones_go_once_no_view_sees_them() {
    let mut store = Store::open(tempfile::tempdir().unwrap());
    store.put(0..20_000, 8);
    store.put((0..20_000).step_by(2_000), MIB);
    store.engine.flush().unwrap();
    let view = store.engine.freeze(Caching::Pass);
    store.delete((2_000..20_000).step_by(2_000));
    assert_eq!(store.settled_mib(), 10);
    drop(view);
    assert_eq!(store.settled_mib(), 1);
    assert!(store.engine.get(&name(0)).unwrap() == Some(value(0, MIB)));
}

#[test]
fn shorter_values_free_tables_and_blob_files() {
    for (before, after) in [(3 << 10, 8), (LONG, 0), (LONG, 8 << 10)] {
        let mut store = Store::filled(before);
        store.put(0..DATA_BYTES / before, after);
        store.engine.flush().unwrap();
        assert_eq!(store.settled_mib(), 0, "from {before} to {after} bytes");
    }
}

#[test]
fn a_restart_forgets_no_garbage() {
    let store = Store::filled(2 << 10);
    store.engine.write(&[WriteOp::DeleteRange { start: name(0), end: name(3_000) }]).unwrap();
    store.delete(3_000..6_000);
    assert_eq!(Store::open(store.close()).settled_mib(), 0);
}

#[test]
fn tables_without_samples_are_scanned() {
    let mut store = Store::open(compact_without_samples(Store::filled(LONG).close()));
    assert_eq!(store.settled_mib(), 12);
    store.delete(0..LONG_COUNT);
    assert_eq!(store.settled_mib(), 0);
}

#[test]
fn one_live_value_keeps_no_blob_file_whose_other_references_are_compacted_away() {
    let store = Store::filled(LONG);
    store.delete(1..LONG_COUNT);
    assert_eq!(Store::open(compact_without_samples(store.close())).settled_mib(), 0);
}

#[test]
fn values_of_the_same_size_and_little_garbage_cause_no_compaction() {
    let mut store = Store::filled(LONG);
    store.put(0..LONG_COUNT, LONG);
    store.delete(0..8);
    store.engine.flush().unwrap();
    assert_eq!(store.settled_mib(), 23);
}

#[test]
fn steady_writes_leave_the_garbage_to_ordinary_compactions() {
    let mut store = Store::filled(LONG);
    store.delete(0..LONG_COUNT);
    for _ in 0..30 {
        store.put(0..1, LONG);
        assert_eq!(store.pass(1), 0);
    }
    assert_eq!(store.settled_mib(), 0);
}

#[test]
fn many_tables_with_little_garbage_hide_no_other_table() {
    let mut store = Store::open(tempfile::tempdir().unwrap());
    store.engine.stop_compacting();
    // Short keys give 200 samples in each table, and zeros take next to no space.
    let puts = |value: Bytes| {
        let put = |number: u16| WriteOp::Put { key: number.to_be_bytes().to_vec().into(), value: value.clone() };
        Vec::from_iter((10_000..12_000).map(put))
    };
    for _ in 0..24 {
        store.engine.write(&puts(vec![0; 4_000].into())).unwrap();
        store.engine.flush().unwrap();
    }
    store.put(0..LONG_COUNT, LONG);
    store.engine.flush().unwrap();
    store.engine.write(&puts(Bytes::new())).unwrap();
    store.delete(0..LONG_COUNT);
    assert_eq!(store.pass(30), 1);
    assert!(store.engine.stats().disk_bytes > DATA_BYTES, "the first survey ends before the last table");
    store.pass(120);
    assert!(store.settled_mib() < 4);
}
