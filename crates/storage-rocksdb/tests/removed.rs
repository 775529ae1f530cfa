//! The space of a removed span returns without further writes.

#![allow(clippy::unwrap_used)] // In helpers of tests, too.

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
