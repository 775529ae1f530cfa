//! [`Cached`] answers like an engine without a cache.

mod spans;

use dstore_storage::MemoryEngine;

use super::*;
use crate::record_cache::VALUE_BYTES_MAX;
use crate::tests::random;
use crate::write_buffer::STAYS_SECONDS_MAX;

const BYTES_MAX: usize = 2 << 20;

/// A small cache in which so many records may be buffered.
fn small(records: usize) -> Cached<MemoryEngine> {
    Cached::new(
        MemoryEngine::new(),
        8 << 10,
        WriteBufferLimits { records, bytes: BYTES_MAX, written_bytes: 4 * BYTES_MAX },
        1,
    )
}

fn key(state: &mut u64) -> Bytes {
    Bytes::from(format!("k{:02}", random(state) % 60))
}

fn random_op(state: &mut u64) -> WriteOp {
    match random(state) % 8 {
        0 => WriteOp::Delete { key: key(state) },
        1 if random(state).is_multiple_of(8) => {
            let (start, end) = (key(state), key(state));
            WriteOp::DeleteRange { start: start.clone().min(end.clone()), end: end.max(start) }
        }
        _ => {
            let length = [0, 3, 100, VALUE_BYTES_MAX, VALUE_BYTES_MAX + 1][(random(state) % 5) as usize];
            let value = vec![b'a' + (random(state) % 26) as u8; length];
            WriteOp::Put { key: key(state), value: Bytes::from(value) }
        }
    }
}

#[test]
fn accesses_are_counted_in_the_buffer_the_engine_and_frozen_views() {
    let cached = small(100);
    let put = |key| WriteOp::Put { key: Bytes::from_static(key), value: Bytes::new() };
    cached.write(&[put(b"a"), put(b"b")]).unwrap();
    apply(&cached, put(b"c")).unwrap();
    for reader in [&cached as &dyn Reader, &*cached.freeze(Caching::Keep), &*cached.freeze_with_misses().0] {
        reader.get(b"c").unwrap();
        reader.scan(&b"a"[..]..&b"z"[..], Direction::Forward).unwrap().advance().unwrap();
    }
    assert_eq!(cached.accesses(), Accesses { records_read: 9, records_written: 3, iterators: 3 });
}

#[test]
fn records_are_written_back_within_a_second_unless_they_are_replaced_all_the_time() {
    // After how many seconds records are written back, if so many keys are written in turn, 100 times a second, for so many seconds.
    let written_after = |keys: usize, seconds: usize| {
        let cached = small(10_000);
        (1..100).find(|second| {
            for write in (0..100).filter(|_| *second <= seconds) {
                let key = Bytes::from(format!("k{:04}", (second * 100 + write) % keys));
                apply(&cached, WriteOp::Put { key, value: Bytes::from("value") }).unwrap();
            }
            cached.tick();
            run_write_back(&cached).is_some()
        })
    };
    assert_eq!(written_after(90, 99), Some(1));
    assert_eq!(written_after(40, 99), Some(STAYS_SECONDS_MAX));
    assert_eq!(written_after(40, 1), Some(2));
}

/// Runs a write-back as its thread does.
fn run_write_back(cached: &Cached<MemoryEngine>) -> Option<Result<(), EngineError>> {
    let write_back = cached.poll_write_back()?;
    assert!(cached.poll_write_back().is_none(), "one at a time");
    let result = write_back.run();
    cached.handle_written_back();
    Some(result)
}

/// Applies an operation as a replica does.
fn apply(cached: &Cached<MemoryEngine>, op: WriteOp) -> Result<(), EngineError> {
    if !matches!(op, WriteOp::DeleteRange { .. }) && cached.make_room(1, 100)? {
        cached.buffer([&op]);
        return Ok(());
    }
    cached.write(&[op])
}

fn seen(reader: &(impl Reader + ?Sized), direction: Direction) -> Vec<(Bytes, Bytes)> {
    let mut cursor = reader.scan(b"k05"..b"k50", direction).unwrap();
    let mut seen = Vec::new();
    while let Some((key, value)) = cursor.entry() {
        seen.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        cursor.advance().unwrap();
    }
    seen
}

#[test]
fn the_cache_never_differs_from_the_engine() {
    for seed in 0..20 {
        let mut state = seed;
        let cached = small(0);
        for _ in 0..2000 {
            let op = random_op(&mut state);
            if random(&mut state).is_multiple_of(10) {
                cached.inner().refuse_writes(1);
            }
            let _ = cached.write(std::slice::from_ref(&op));
            let key = key(&mut state);
            assert_eq!(cached.get(&key).unwrap(), cached.inner().get(&key).unwrap(), "seed {seed}");
        }
    }
}

#[test]
fn the_write_buffer_is_seen_as_if_the_engine_had_it() {
    for seed in 0..100 {
        let mut state = seed;
        let cached = small([0, 1, 10, 50][(seed % 4) as usize]);
        let plain = MemoryEngine::new();
        let mut frozen = None;
        for _ in 0..1000 {
            let op = random_op(&mut state);
            if random(&mut state).is_multiple_of(10) {
                cached.inner().refuse_writes(1 + random(&mut state) % 3);
            }
            let write_back = if random(&mut state).is_multiple_of(5) { cached.poll_write_back() } else { None };
            if apply(&cached, op.clone()).is_ok() {
                plain.write(&[op]).unwrap();
            }
            if let Some(write_back) = write_back {
                let _busy = write_back.run();
                cached.handle_written_back();
            }
            if random(&mut state).is_multiple_of(50) {
                cached.state_mut().buffer.maybe_rotate();
            }
            let key = key(&mut state);
            assert_eq!(cached.get(&key).unwrap(), plain.get(&key).unwrap(), "seed {seed}");
            let direction = if random(&mut state).is_multiple_of(2) { Direction::Forward } else { Direction::Backward };
            match random(&mut state) % 10 {
                0 => assert_eq!(seen(&cached, direction), seen(&plain, direction), "seed {seed}"),
                1 => assert_eq!(seen(&*cached.snapshot(), direction), seen(&plain, direction), "seed {seed}"),
                2 => {
                    frozen = Some((
                        cached.freeze(if seed < 60 { Caching::Pass } else { Caching::Keep }),
                        seen(&plain, Direction::Forward),
                        plain.get(&key).unwrap(),
                        key,
                    ))
                }
                _ => {}
            }
            if let Some((view, all, value, key)) = &frozen {
                assert_eq!(view.get(key).unwrap(), *value, "seed {seed}");
                assert_eq!(seen(&**view, Direction::Forward), *all, "seed {seed}");
            }
        }
    }
}

#[test]
fn a_frozen_view_takes_only_unchanged_records_from_the_cache() {
    for buffered in [0, 10] {
        let cached = small(buffered);
        let put = |value: &'static str| WriteOp::Put { key: "k".into(), value: value.into() };
        cached.write(&[put("old")]).unwrap();
        cached.get(b"k").unwrap();
        // The engine's copy differs, so that the test can tell where a record came from.
        cached.inner().write(&[put("old, from the engine")]).unwrap();
        let frozen = cached.freeze(Caching::Keep);
        assert_eq!(frozen.get(b"k").unwrap().unwrap(), "old");
        assert_eq!(cached.freeze(Caching::Pass).get(b"k").unwrap().unwrap(), "old, from the engine");
        apply(&cached, put("new")).unwrap();
        assert_eq!(frozen.get(b"k").unwrap().unwrap(), "old, from the engine");
        cached.write_back_all().unwrap();
        assert_eq!(frozen.get(b"k").unwrap().unwrap(), "old, from the engine");
    }
}

#[test]
fn a_frozen_view_lends_only_the_cached_records_that_are_unchanged() {
    let cached = small(10);
    let put = |key: &'static str, value: &'static str| WriteOp::Put { key: key.into(), value: value.into() };
    cached.inner().write(&["before", "same", "after", "uncached"].map(|key| put(key, "old"))).unwrap();
    let keys = ["before", "same", "after", "absent", "uncached"].map(str::as_bytes);
    keys[..4].iter().for_each(|key| drop(cached.get(key).unwrap()));
    let lent = |reader: &dyn Reader| {
        let mut values = Vec::new();
        reader.visit_cached(&keys, &mut |at, value| values.push((at, value.to_vec())));
        for (at, value) in &values {
            assert_eq!(reader.get(keys[*at]).unwrap().as_deref(), Some(value.as_slice()));
        }
        Vec::from_iter(values.iter().map(|(at, _)| *at))
    };
    assert_eq!(lent(&cached), [0, 1, 2]);
    apply(&cached, put("before", "new")).unwrap();
    let (frozen, _) = cached.freeze_with_misses();
    apply(&cached, put("after", "new")).unwrap();
    assert_eq!(lent(&*frozen), [1]);
    cached.tick();
    run_write_back(&cached).unwrap().unwrap();
    assert_eq!(lent(&*frozen), [1], "a write-back outdates only its own keys");
    cached.write(&[]).unwrap();
    assert!(lent(&*frozen).is_empty());
}

#[test]
fn only_the_unchanged_misses_of_a_frozen_view_enter_the_cache() {
    for is_written_back in [false, true] {
        let cached = small(10);
        let put = |key: &'static str, value: &'static str| WriteOp::Put { key: key.into(), value: value.into() };
        cached.inner().write(&["same", "changed", "deleted"].map(|key| put(key, "old"))).unwrap();
        let keys = ["same", "changed", "deleted", "created"].map(str::as_bytes);
        let (frozen, misses) = cached.freeze_with_misses();
        keys.iter().for_each(|key| drop(frozen.get(key).unwrap()));
        for op in [put("changed", "new"), WriteOp::Delete { key: "deleted".into() }, put("created", "new")] {
            apply(&cached, op).unwrap();
        }
        if is_written_back {
            cached.write_back_all().unwrap();
        }
        cached.cache_misses(&misses);
        assert_eq!(cached.try_pin().unwrap().get(b"same").is_ok(), !is_written_back);
        let expected = [Some("old"), Some("new"), None, Some("new")].map(|value| value.map(Bytes::from));
        assert_eq!(keys.map(|key| cached.get(key).unwrap()), expected);
    }
}

#[test]
fn each_buffered_key_reaches_the_engine_once_and_with_all_others() {
    let cached = small(3);
    let put = |key: &'static str, value: &'static str| {
        apply(&cached, WriteOp::Put { key: key.into(), value: value.into() }).unwrap();
    };
    put("k10", "1");
    put("k11", "1");
    put("k10", "2");
    put("k12", "1");
    assert!(cached.poll_write_back().is_none(), "it is not full");
    put("k13", "1");
    assert_eq!(cached.inner().get(b"k10").unwrap(), None);
    run_write_back(&cached).unwrap().unwrap();
    assert_eq!(cached.inner().get(b"k10").unwrap(), Some("2".into()));
    assert_eq!(cached.inner().get(b"k12").unwrap(), Some("1".into()));
    assert_eq!(cached.inner().get(b"k13").unwrap(), None);
}

#[test]
fn a_key_that_is_written_often_is_written_back_only_so_that_the_log_can_be_cut() {
    let cached = small(10);
    let put = || apply(&cached, WriteOp::Put { key: "k".into(), value: vec![7; BYTES_MAX / 4 - 1].into() });
    (0..16).for_each(|_| put().unwrap());
    assert!(cached.poll_write_back().is_none());
    put().unwrap();
    assert!(cached.poll_write_back().is_some());
}

#[test]
fn no_write_overtakes_the_outgoing_batch() {
    let cached = small(1);
    let put = |key: &'static str| WriteOp::Put { key: key.into(), value: "1".into() };
    let range = WriteOp::DeleteRange { start: "k10".into(), end: "k11".into() };
    apply(&cached, put("k10")).unwrap();
    apply(&cached, put("k20")).unwrap();
    // The first is outgoing, the second is active.
    assert!(matches!(cached.write(std::slice::from_ref(&range)), Err(EngineError::Busy(_))));
    assert!(matches!(apply(&cached, put("k30")), Err(EngineError::Busy(_))));
    cached.inner().refuse_writes(1);
    assert!(matches!(run_write_back(&cached), Some(Err(EngineError::Busy(_)))));
    assert_eq!(cached.get(b"k10").unwrap(), Some("1".into()), "it is still buffered");
    run_write_back(&cached).unwrap().unwrap();
    assert!(run_write_back(&cached).is_none());
    cached.write(&[range]).unwrap();
    assert_eq!(cached.get(b"k10").unwrap(), None);
    assert_eq!(cached.inner().get(b"k20").unwrap(), Some("1".into()));
}

#[test]
fn a_snapshot_replaces_buffered_operations_in_its_spans_and_nothing_else() {
    let cached = small(100);
    let put = |key: &'static str| WriteOp::Put { key: key.into(), value: "old".into() };
    for layer in [["k10", "k11", "k41"], ["k10", "k20", "k40"]] {
        cached.state_mut().buffer.maybe_rotate();
        layer.into_iter().for_each(|key| apply(&cached, put(key)).unwrap());
    }
    let write_back = cached.poll_write_back().unwrap();
    let spans = Spans::new(vec![Bytes::from("k10")..Bytes::from("k30")]).unwrap();
    let mut stage = cached.stage(&spans).unwrap();
    stage.put(b"k20", b"new").unwrap();
    stage.commit(&[WriteOp::Put { key: "k10".into(), value: "new".into() }]).unwrap();
    write_back.run().unwrap();
    cached.handle_written_back();
    cached.write_back_all().unwrap();
    let read = |key: &str| cached.get(key.as_bytes()).unwrap().map(|value| value.to_vec());
    let written = [b"new", b"new", b"old", b"old"].map(|value| Some(value.to_vec()));
    assert_eq!(["k10", "k20", "k40", "k41"].map(read), written);
    assert_eq!(read("k11"), None);
}

#[test]
fn the_write_buffer_is_not_persisted_by_a_flush_of_the_engine_alone() {
    let cached = small(100);
    let put = |value: &'static str| WriteOp::Put { key: "applied".into(), value: value.into() };
    apply(&cached, put("1")).unwrap();
    cached.write_back_all().unwrap();
    apply(&cached, put("2")).unwrap();
    // Flushes as the flusher does, which ignores buffered operations.
    cached.inner().flush().unwrap();
    assert_eq!(cached.get(b"applied").unwrap(), Some("2".into()));
    assert_eq!(cached.get_persisted(b"applied").unwrap(), Some("1".into()));
    cached.flush().unwrap();
    assert_eq!(cached.get_persisted(b"applied").unwrap(), Some("2".into()));
}

#[test]
fn the_write_buffer_is_bounded_in_records_and_in_bytes_however_busy_the_engine_is() {
    let cached = small(10);
    let put = |key: usize, bytes: usize| WriteOp::Put { key: key.to_string().into(), value: vec![7; bytes].into() };
    cached.inner().refuse_writes(1000);
    let taken = (0..30).filter(|key| apply(&cached, put(*key, 10)).is_ok()).count();
    assert_eq!(taken, 20, "ten in each layer");
    let many = small(usize::MAX);
    many.inner().refuse_writes(1000);
    let (half, key_bytes) = (BYTES_MAX / 2, 1);
    for key in 0..5 {
        let fits = match many.make_room(1, half) {
            Ok(fits) => fits,
            Err(EngineError::Busy(_)) => false,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(fits, key < 4);
        if fits {
            many.buffer([&put(key, half - key_bytes)]);
        }
    }
    assert!(matches!(many.make_room(1, BYTES_MAX + 1), Err(EngineError::Busy(_))), "not beside others");
    let alone = small(10);
    alone.inner().refuse_writes(1000);
    assert!(alone.make_room(100, BYTES_MAX + 1).unwrap(), "alone, anything has room");
    alone.buffer(&Vec::from_iter((0..100).map(|key| put(key, 1))));
    assert!(alone.poll_write_back().is_some(), "it is written back at once");
}
