//! The engine on a small disk: work that does not fit ends without harm, and removed data goes in steps that fit.
//!
//! The tests run one after the other: a `mount` that one of them spawns briefly holds the deleted files of the others open.

#![allow(clippy::unwrap_used)] // In helpers of tests, too.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use dstore_storage::snapshot::Spans;
use dstore_storage::{Bytes, Caching, Engine, EngineError, Reader, WriteOp};
use dstore_storage_rocksdb::{Limits, Reclaimed, RocksEngine, RocksOptions};
use dstore_testkit::process::{alone, until};
use dstore_testkit::requests::Random;
use dstore_testkit::skipped::skipped;
use dstore_testkit::small_disk::SmallDisk;
use tempfile::TempDir;

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 4 * MIB;
const HELD: Limits = Limits { held: true, moved: 0.0, deletes_slowly: false };

struct Small {
    engine: RocksEngine,
    disk: SmallDisk,
    dir: TempDir,
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("k{number:06}"))
}

fn value(seed: u64, bytes: usize) -> Bytes {
    // Longer than a block, so that values do not compress.
    static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
        let mut random = Random(1);
        (0..1 << 17).flat_map(|_| random.next().to_le_bytes()).collect()
    });
    let start = seed as usize * bytes % (NOISE.len() - bytes);
    NOISE.slice(start..start + bytes)
}

impl Small {
    fn new() -> Option<Small> {
        let dir = TempDir::new().unwrap();
        let disk = SmallDisk::mount(dir.path(), 512 * MIB)
            .inspect_err(|why| skipped(&format!("this machine or user cannot mount: {why}")))
            .ok()?;
        let options = RocksOptions { memory_bytes: 48 << 20, reserve_bytes: RESERVE, ..RocksOptions::default() };
        Some(Small { engine: RocksEngine::open(&dir.path().join("data"), &options).unwrap(), disk, dir })
    }

    /// Adds a table to level 0.
    fn flush(&self, keys: impl Iterator<Item = u64>, bytes: usize) {
        let ops: Vec<WriteOp> = keys.map(|n| WriteOp::Put { key: key(n), value: value(n, bytes) }).collect();
        self.engine.write(&ops).unwrap();
        self.engine.flush().unwrap();
    }

    fn verify(&self, keys: Range<u64>, bytes: usize) {
        keys.for_each(|n| assert!(self.engine.get(&key(n)).unwrap() == Some(value(n, bytes)), "{n}"));
    }

    fn remove(&self, keys: Range<u64>) {
        self.engine.write(&[WriteOp::DeleteRange { start: key(keys.start), end: key(keys.end) }]).unwrap();
        self.engine.flush().unwrap();
    }

    fn install(&self, mut keys: Range<u64>, bytes: usize) -> Result<(), EngineError> {
        let mut stage = self.engine.stage(&Spans::new(vec![Bytes::from("k").."l".into()]).unwrap())?;
        keys.try_for_each(|n| stage.put(&key(n), &value(n, bytes)))?;
        stage.commit(&[])
    }

    fn reclaim(&self) -> Reclaimed {
        self.engine.reclaim(self.disk.free_bytes().unwrap(), HELD).unwrap()
    }
}

#[test]
fn an_automatic_compaction_that_does_not_fit_is_aborted_and_succeeds_with_more_space() {
    let _alone = alone();
    for (keys, bytes) in [(3_000, 2_000), (300, 20_000)] {
        let Some(small) = Small::new() else { return };
        (0..4).for_each(|_| small.flush(0..keys, bytes));
        let free = Limits { held: false, moved: 1.0, ..HELD };
        small.disk.leave(RESERVE + 3 * MIB).unwrap();
        small.engine.limit_compactions(free);
        until("an abort", || small.engine.take_aborted().then_some(()));
        small.engine.limit_compactions(HELD);
        until("its outputs are deleted", || (small.disk.free_bytes().unwrap() > RESERVE + 5 * MIB / 2).then_some(()));
        small.flush(0..1, bytes);
        small.disk.empty().unwrap();
        small.engine.limit_compactions(free);
        until("a compaction", || (small.engine.stats().disk_bytes < 7 * MIB).then_some(()));
        small.verify(0..keys, bytes);
        assert_eq!(small.engine.stats().background_errors, 0);
    }
}

#[test]
fn after_a_stop_no_flush_waits_for_compactions_that_do_not_fit() {
    let _alone = alone();
    let Some(small) = Small::new().map(Arc::new) else { return };
    // Level 0 stays full even if some tables move down without being written again.
    (0..72).for_each(|_| small.flush(0..1_000, 2_000));
    small.engine.write(&[WriteOp::Put { key: key(3_000), value: value(3_000, 2_000) }]).unwrap();
    small.disk.leave(RESERVE + MIB).unwrap();
    small.engine.limit_compactions(Limits::default());
    // Returns when the thread is blocked or has ended.
    let flush = || {
        let (small, (tell, task)) = (small.clone(), std::sync::mpsc::channel());
        let thread = std::thread::spawn(move || {
            tell.send(std::fs::canonicalize("/proc/thread-self/status").unwrap()).unwrap();
            small.engine.flush().unwrap();
        });
        let status = task.recv().unwrap();
        let is_blocked = || std::fs::read_to_string(&status).is_ok_and(|text| text.contains("(sleeping)"));
        until("the flush begins", || (is_blocked() || thread.is_finished()).then_some(()));
        thread
    };
    until("an abort", || small.engine.take_aborted().then_some(()));
    let waiting = flush();
    assert!(small.engine.stats().stalled, "RocksDB starts no flush while level 0 is full");
    assert!(small.engine.write_rate_max().is_some_and(|rate| rate < MIB));
    assert!(!waiting.is_finished() && !small.engine.is_flush_waiting(), "it waits, and not for space");

    small.engine.stop_compacting();
    // As an attempt to reclaim space does when it ends.
    small.engine.limit_compactions(Limits::default());
    for thread in [waiting, flush()] {
        until("the flush ends", || thread.is_finished().then_some(()));
        thread.join().unwrap();
    }
    assert!(small.engine.get_persisted(&key(3_000)).unwrap().is_some());
}

#[test]
fn a_compaction_can_be_aborted_at_any_write() {
    let _alone = alone();
    let Some(small) = Small::new() else { return };
    // Short values, so that filter and index are a good part of the table.
    small.flush(0..120_000, 24);
    small.remove(0..10);
    let mut aborts = 0;
    loop {
        let left = RESERVE + aborts * MIB / 4;
        small.disk.leave(left).unwrap();
        if small.reclaim() != Reclaimed::NoRoom {
            break;
        }
        // A child process of another test holds all open files until it execs. Space that returns late would add to the next round's.
        until("its outputs are deleted", || (small.disk.free_bytes().unwrap() > left - MIB / 8).then_some(()));
        aborts += 1;
    }
    assert!(aborts > 4, "{aborts}");
    small.flush(0..10, 24);
    small.verify(0..120_000, 24);
}

#[test]
fn data_that_was_compacted_under_a_view_goes_after_the_view() {
    let _alone = alone();
    let Some(small) = Small::new() else { return };
    (0..4).for_each(|first| small.flush((first..10_000).step_by(4), 2_000));
    let view = small.engine.freeze(Caching::Pass);
    small.remove(0..10_000);
    small.engine.limit_compactions(Limits::default());
    until("a compaction", || (small.engine.stats().compaction_pending_bytes == 0).then_some(()));
    small.engine.limit_compactions(HELD);
    small.disk.leave(6 * MIB).unwrap();
    assert_eq!(small.reclaim(), Reclaimed::Held);
    assert!(view.get(&key(5)).unwrap().is_some());
    drop(view);
    assert!(matches!(small.reclaim(), Reclaimed::Bytes(19_000_000..)));
}

#[test]
fn a_snapshot_in_level_0_replaces_the_old_data_with_less_free_space_than_its_size() {
    let _alone = alone();
    let Some(small) = Small::new() else { return };
    (0..16).for_each(|n| small.flush(n * 2_000..(n + 1) * 2_000, 3_000));
    small.disk.leave(20 * MIB).unwrap();
    assert!(matches!(small.install(0..32_000, 3_008), Err(EngineError::Full(text)) if text.contains("does not fit")));
    small.disk.empty().unwrap();
    small.install(0..32_000, 3_008).unwrap();
    small.flush([0, 31_999].into_iter(), 3_008);
    small.disk.leave(60 * MIB).unwrap();
    assert!(small.engine.limits(60 * MIB).unwrap().held);
    let reclaimed = small.reclaim();
    assert!(matches!(reclaimed, Reclaimed::Bytes(90_000_000..)), "{reclaimed:?}");
    small.verify(0..32_000, 3_008);
}

#[test]
fn small_tables_are_merged_and_keep_their_tombstones() {
    let _alone = alone();
    let Some(small) = Small::new() else { return };
    small.flush(0..3_000, 2_000);
    small.remove(0..10);
    (10..40).for_each(|n| small.flush(n..n + 1, 2_000));
    small.disk.leave(6 * MIB).unwrap();
    assert_eq!(small.reclaim(), Reclaimed::NoRoom);
    let files = std::fs::read_dir(small.dir.path().join("data")).unwrap().map(|file| file.unwrap().path());
    assert_eq!(files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).count(), 2);
    assert_eq!(small.engine.get(&key(9)).unwrap(), None);
    small.verify(10..3_000, 2_000);
}

#[test]
fn overwritten_values_go_while_automatic_compactions_are_held() {
    let _alone = alone();
    let Some(small) = Small::new() else { return };
    (0..8).for_each(|_| small.flush(0..1_000, 2_000));
    small.disk.leave(8 * MIB).unwrap();
    assert!(small.engine.limits(8 * MIB).unwrap().held);
    assert!(matches!(small.reclaim(), Reclaimed::Bytes(14_000_000..)));
    small.verify(0..1_000, 2_000);
}
