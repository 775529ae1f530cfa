//! The space of a removed span, and of deleted keys, returns without further writes.

#![allow(clippy::unwrap_used)] // In helpers of tests, too.

use std::time::{Duration, Instant};

use dstore_storage::layout::key;
use dstore_storage::{Bytes, Caching, Engine, Reader, WriteOp};
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use dstore_testkit::requests::Random;

const MIB: u64 = 1 << 20;

/// The keys alternate between three databases, so every file has some of each.
fn record(number: u64, bytes: u64) -> (Bytes, Bytes) {
    let mut random = Random(number + 1);
    (
        key::encode((number % 3) as _, &number.to_be_bytes()),
        (0..bytes / 8).flat_map(|_| random.next().to_le_bytes()).collect(),
    )
}

#[test]
fn tables_and_blob_files_shrink_once_no_view_sees_the_span() {
    for bytes in [2 << 10, 128 << 10] {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(&dir.path().join("data"), &RocksOptions::default()).unwrap();
        let records: Vec<_> = (0..12 * MIB / bytes).map(|number| record(number, bytes)).collect();
        for half in records.chunks(records.len() / 2) {
            let puts: Vec<_> = half.iter().cloned().map(|(key, value)| WriteOp::Put { key, value }).collect();
            engine.write(&puts).unwrap();
            engine.flush().unwrap();
        }
        let older_view = engine.freeze(Caching::Pass);
        engine.write(&[WriteOp::DeleteRange { start: key::encode(1, b""), end: key::encode(2, b"") }]).unwrap();
        let _newer_view = engine.freeze(Caching::Pass);
        assert!(!engine.has_removed_spans() && engine.compact_removed().unwrap() == 0);
        drop(older_view);
        assert!(engine.has_removed_spans() && engine.compact_removed().unwrap() > 3 * MIB, "{bytes}");
        assert!(!engine.has_removed_spans() && engine.stats().disk_bytes < 9 * MIB, "{bytes}");
        for (number, (key, value)) in records.into_iter().enumerate() {
            assert!(engine.get(&key).unwrap() == (number % 3 != 1).then_some(value), "{number}");
        }
    }
}

fn put(engine: &RocksEngine, prefix: &str, count: u64, bytes: u64) {
    let put = |number| WriteOp::Put { key: named(prefix, number), value: record(number, bytes).1 };
    engine.write(&(0..count).map(put).collect::<Vec<_>>()).unwrap();
}

fn named(prefix: &str, number: u64) -> Bytes {
    key::encode(0, format!("{prefix}:{number:05}").as_bytes())
}

/// Deletes keys `user:*`, and lets the engine be idle for a few seconds.
fn delete(engine: &RocksEngine, numbers: impl Iterator<Item = u64>) {
    engine.write(&numbers.map(|number| WriteOp::Delete { key: named("user", number) }).collect::<Vec<_>>()).unwrap();
    let now = Instant::now();
    (0..7).for_each(|seconds| engine.watch_deletions(now + Duration::from_secs(seconds)));
    while engine.has_removed_spans() {
        engine.compact_removed().unwrap();
    }
}

/// How many dead records a scan of all keys passes.
fn passed_by_a_scan(engine: &RocksEngine) -> u64 {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    set_perf_stats(PerfStatsLevel::EnableCount);
    let (mut counts, span) = (PerfContext::default(), key::user_span());
    counts.reset();
    let mut cursor = engine.scan(&span.start..&span.end, dstore_storage::Direction::Forward).unwrap();
    while cursor.entry().is_some() {
        cursor.advance().unwrap();
    }
    counts.metric(PerfMetric::InternalDeleteSkippedCount)
}

#[test]
fn scans_pass_no_tombstones_soon_after_many_keys_were_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(&dir.path().join("data"), &RocksOptions::default()).unwrap();
    put(&engine, "app", 1_000, 16);
    put(&engine, "user", 10_000, 16);
    let older_view = engine.freeze(Caching::Pass);
    delete(&engine, 0..10_000);
    assert_eq!(passed_by_a_scan(&engine), 10_000);
    drop(older_view);
    delete(&engine, 0..0);
    assert_eq!((passed_by_a_scan(&engine), engine.stats().keys_estimate), (0, 1_000));
}

#[test]
fn scattered_deletions_are_compacted_once_they_add_up() {
    for bytes in [1 << 10, 4 << 10] {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(&dir.path().join("data"), &RocksOptions::default()).unwrap();
        put(&engine, "user", 3_000, bytes);
        engine.flush().unwrap();
        let before = engine.stats().disk_bytes;
        delete(&engine, (0..3_000).step_by(6));
        assert_eq!(engine.stats().disk_bytes, before, "a sixth is not worth it");
        delete(&engine, (1..3_000).step_by(6));
        assert!(engine.stats().disk_bytes < before / 10 * 7, "{bytes}");
    }
}

#[test]
fn a_removed_span_leaves_the_memtable() {
    let dir = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(&dir.path().join("data"), &RocksOptions::default()).unwrap();
    put(&engine, "user", 10_000, 200);
    engine.write(&[WriteOp::DeleteRange { start: key::encode(0, b""), end: key::encode(1, b"") }]).unwrap();
    engine.compact_removed().unwrap();
    let stats = engine.stats();
    assert!(stats.keys_estimate == 0 && stats.disk_bytes < MIB / 10, "{stats:?}");
}
