//! Reads that must not block refuse what only the disk has, and never take it for absent.

#![allow(clippy::unwrap_used)] // In helpers of tests, too.

use std::fs::File;
use std::path::Path;

use dstore_storage::{Bytes, Caching, Direction, Engine, EngineError, Reader, WriteOp};
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use dstore_testkit::powerloss::{Choose, Seeded};
use rustix::fs::{Advice, fadvise};
use tempfile::TempDir;

const KEYS: usize = 4_000;

fn key(number: usize) -> Bytes {
    format!("key:{number:06}").into()
}

/// Every tenth value is in a blob file.
fn value(number: usize) -> Bytes {
    let mut random = Seeded::new(number as u64);
    (0..if number.is_multiple_of(10) { 5_000 } else { 1_000 }).map(|_| random.choose(256) as u8).collect()
}

/// An engine whose data is neither in its own memory nor in the kernel's. It is beside the build, since `/tmp` may have no disk.
fn cold_engine() -> (RocksEngine, TempDir) {
    let place = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = |path: &Path| RocksEngine::open(path, &RocksOptions::default()).unwrap();
    let engine = open(place.path());
    engine.write(&Vec::from_iter((0..KEYS).map(|at| WriteOp::Put { key: key(at), value: value(at) }))).unwrap();
    engine.flush().unwrap();
    drop(engine);
    let engine = open(place.path());
    for file in std::fs::read_dir(place.path()).unwrap() {
        fadvise(File::open(file.unwrap().path()).unwrap(), 0, None, Advice::DontNeed).unwrap();
    }
    (engine, place)
}

#[test]
fn a_lookup_is_refused_until_another_read_has_waited_for_the_disk() {
    let ((engine, _place), mut refused) = (cold_engine(), 0);
    for at in (0..KEYS).step_by(37) {
        match engine.try_get(&key(at)) {
            Err(EngineError::WouldBlock) => refused += 1,
            found => assert_eq!(found.unwrap(), Some(value(at))),
        }
        assert_eq!(engine.get(&key(at)).unwrap(), Some(value(at)));
        assert_eq!(engine.try_get(&key(at)).unwrap(), Some(value(at)));
    }
    assert!(refused > 0);
}

#[test]
fn a_scan_fails_where_it_needs_the_disk_and_skips_nothing() {
    for direction in [Direction::Forward, Direction::Backward] {
        let ((engine, _place), mut left, mut refused) = (cold_engine(), 0..KEYS, 0);
        let mut scan_rest = |may_wait| {
            let (start, end) = (key(left.start), key(left.end));
            let mut cursor =
                if may_wait { engine.scan(&start..&end, direction) } else { engine.try_scan(&start..&end, direction) }?;
            while let Some(entry) = cursor.entry() {
                let at = if direction == Direction::Forward { left.next() } else { left.next_back() }.unwrap();
                assert!(entry == (&key(at)[..], &value(at)[..]), "{at}");
                if may_wait {
                    break;
                }
                cursor.advance()?;
            }
            Ok(())
        };
        while let Err(error) = scan_rest(false) {
            assert!(matches!(error, EngineError::WouldBlock), "{error}");
            refused += 1;
            scan_rest(true).unwrap();
        }
        assert!(left.is_empty() && refused > 0, "{left:?} are left after {refused} refusals");
    }
}

#[test]
fn a_frozen_view_that_has_preloaded_keys_still_shows_their_old_values() {
    let (engine, _place) = cold_engine();
    let (frozen, keys) = (engine.freeze(Caching::Keep), Vec::from_iter((0..KEYS).step_by(61).map(key)));
    engine.write(&[WriteOp::Delete { key: keys[1].clone() }]).unwrap();
    frozen.preload(&Vec::from_iter(keys.iter().map(|key| &key[..])));
    for at in (0..KEYS).step_by(61) {
        assert_eq!(frozen.get(&key(at)).unwrap(), Some(value(at)));
    }
}
