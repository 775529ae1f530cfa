//! Data that cannot be read makes an error for the node, never a reply for a client.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{
    Context, CorruptReason, Cursors, Direction, Limits, Meter, Mode, Outcome, View, ViewError, Visitor, evaluate,
    settle, sweep, version_of,
};
use dstore_resp::{CommandSpec, resolve};
use dstore_storage::layout::{HeadError, Stamp, chunk, key, local};

use crate::support::{Data, RANGE, Store, as_received, owner, setting, words};
use dstore_testkit::requests::Generator;

/// A view that fails at one of its calls.
struct Failing<'a> {
    data: &'a Data,
    calls_left: Cell<u64>,
}

impl Failing<'_> {
    fn call(&self) -> Result<(), ViewError> {
        match self.calls_left.get().checked_sub(1) {
            Some(left) => self.calls_left.set(left),
            None => return Err(ViewError::Unreadable("the disk is gone".into())),
        }
        Ok(())
    }
}

impl View for Failing<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.call()?;
        self.data.get(key)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.call()?;
        self.data.scan(span, direction, visit)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.call()?;
        self.data.key_count(db)
    }
}

/// Evaluates a command, and finds out what its changes mean for the range.
fn run(spec: &'static CommandSpec, request: &[Bytes], view: &dyn View, stamp: Stamp) -> Result<Outcome, ViewError> {
    let (limits, mut cursors, mode) = (Limits::default(), Cursors::new(0), Mode::Write { stamp, ordinal: 0 });
    let (cursors, meter) = (&mut cursors, &Meter::new(u64::MAX));
    meter.set_unwatched(true);
    let context = Context {
        db: 0,
        mode,
        now_ms: stamp.ms(),
        limits: &limits,
        state: &dstore_kv::RangeState::default(),
        cursors,
        meter,
        user: None,
    };
    let outcome = evaluate(spec, request, view, context)?;
    settle(outcome.changes.clone(), &owner(), stamp, view, &mut Vec::new())?;
    Ok(Outcome { reply: as_received(outcome.reply), ..outcome })
}

#[test]
fn a_view_that_fails_at_any_call_makes_no_reply() {
    let seed = setting("KV_SEED", 1);
    println!("KV_SEED={seed}");
    let mut generator = Generator::new(seed);
    let mut store = Store::new(1_000_000);
    for number in 0..5_000 {
        // Long values at the end: they cost more.
        generator.large = number >= 4_700;
        let request = generator.request();
        let Ok(spec) = resolve(&request) else { continue };
        let mut failures = 0;
        for calls in 0.. {
            let view = Failing { data: &store.data, calls_left: Cell::new(calls) };
            match run(spec, &request, &view, store.next_stamp()) {
                Err(ViewError::Unreadable(_)) => failures += 1,
                Err(other) => panic!("{other}"),
                Ok(outcome) => {
                    let through_the_log = store.log(spec, &request);
                    // Cursors and random choices come out of another table.
                    let of_the_table =
                        ["scan", "randomkey"].map(|name| request[0].eq_ignore_ascii_case(name.as_bytes()));
                    assert!(outcome == through_the_log || of_the_table.contains(&true), "{request:?}");
                    break;
                }
            }
        }
        // A GET reads up to 64 parts of a string, and BITOP reads the parts of each source.
        let strings = if spec.full_name == "bitop" { request.len() - 3 } else { 1 };
        assert!(failures < 70 * strings, "{request:?} reads the data {failures} times");
    }
}

fn reason(data: &Data, line: &str) -> CorruptReason {
    let args = words(line);
    match run(resolve(&args).expect("a request"), &args, data, Stamp::from_ms(1)) {
        Err(ViewError::Corrupt { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_record_that_no_build_wrote_is_named() {
    let mut data = Data::default();
    data.0.insert(key::encode(0, b"k").to_vec(), Bytes::from_static(b"\x77\0\0\0\0\0\0\0\0\x01v"));
    let unknown = CorruptReason::Head(HeadError::UnknownKind(0x77));
    for line in ["get k", "set k v", "del k", "keys *", "scan 0", "kv.range a z", "incr k"] {
        assert_eq!(reason(&data, line), unknown, "{line}");
    }
    let error = version_of(&data, 0, b"k", Stamp::ZERO).expect_err("an unknown kind");
    assert_eq!(error.to_string(), "corrupt data at key b\"\\x03\\0k\\0\\x01\": unknown kind 0x77 in a head record");

    let mut data = Data::default();
    data.0.insert(b"\x03\x00no end".to_vec(), Bytes::new());
    assert!(matches!(reason(&data, "keys *"), CorruptReason::Key(_)));

    let mut data = Data::default();
    data.0.insert(local::count_key(RANGE, 0).to_vec(), Bytes::from_static(b"odd"));
    assert_eq!(reason(&data, "dbsize"), CorruptReason::Count);
    assert_eq!(reason(&data, "set k v"), CorruptReason::Count);

    let mut store = Store::new(1);
    store.run(&words("set k v"));
    store.data.0.remove(&local::count_key(RANGE, 0)[..]);
    assert_eq!(reason(&store.data, "del k"), CorruptReason::CountTooLow { count: 0 });

    let mut store = Store::new(1);
    store.run(&[Bytes::from("set"), Bytes::from("k"), Bytes::from(vec![b'x'; 70_000])]);
    let (_, _, head, _) = store.data.heads().remove(0);
    let chunk_key = chunk::chunk_key(&key::encode(0, b"k"), head.generation.unwrap(), 1);
    let kept = store.data.0.insert(chunk_key.to_vec(), Bytes::from(vec![b'x'; 16_385])).unwrap();
    for line in ["get k", "getrange k 16384 16385", "setbit k 131072 1", "copy k l", "bitcount k"] {
        assert_eq!(reason(&store.data, line), CorruptReason::Chunk, "{line}");
    }
    store.data.0.insert(chunk_key.to_vec(), kept);
    store.data.0.insert([&chunk_key[..], b"x"].concat(), Bytes::new());
    assert_eq!(reason(&store.data, "mget k"), CorruptReason::Chunk);

    let mut data = Data::default();
    data.0.insert(local::expiry_key(RANGE, 1, &chunk_key).to_vec(), Bytes::new());
    let swept = sweep(&data, &owner(), Stamp::from_ms(2), 0, 10);
    assert!(matches!(swept, Err(ViewError::Corrupt { reason: CorruptReason::ExpiryIndex, .. })));

    let mut data = Data::default();
    data.0.insert(local::expiry_bound(RANGE, 1), Bytes::new());
    let swept = sweep(&data, &owner(), Stamp::from_ms(2), 0, 10);
    assert!(matches!(swept, Err(ViewError::Corrupt { reason: CorruptReason::ExpiryIndex, .. })));
}

#[test]
fn a_malformed_entry_in_a_page_is_never_passed_over() {
    let types = [
        ("sadd k member#", "smembers k"),
        ("hset k field# value", "hgetall k"),
        ("zadd k # member#", "zrange k 0 -1"),
        ("rpush k a-long-element-of-a-list-#", "lrange k 0 -1"),
        ("xadd k #-1 field value", "xrange k - +"),
        ("arset k # value#", "arscan k 0 9999"),
        ("ts.add k #0 #.#", "ts.range k - +"),
    ];
    for (write, read) in types {
        let (mut store, read) = (Store::new(1_000_000), words(read));
        (1..1500).for_each(|number| _ = store.run(&words(&write.replace('#', &number.to_string()))));
        let (spec, stamp) = (resolve(&read).unwrap(), store.next_stamp());
        let whole = run(spec, &read, &store.data, stamp).unwrap().reply;
        let is_page =
            |name: &[u8], record: &Bytes| key::decode(name).is_ok_and(|it| !it.sub.is_empty()) && record.len() > 100;
        let pages = Vec::from_iter(store.data.0.clone().into_iter().filter(|(name, record)| is_page(name, record)));
        let mut found = 0;
        for (name, page) in pages.iter().step_by(1 + pages.len() / 20) {
            store.data.0.insert(name.clone(), page.slice(..page.len() - 2));
            match run(spec, &read, &store.data, stamp) {
                Ok(outcome) => assert!(outcome.reply == whole, "{write}: another reply without a part of {name:?}"),
                Err(error) => found += usize::from(matches!(error, ViewError::Corrupt { .. })),
            }
            store.data.0.insert(name.clone(), page.clone());
        }
        assert!(found > 0, "{write}");
    }
}
