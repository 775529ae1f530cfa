//! Streams: what commands read and write of them, and what the random comparison leaves out.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{
    Context, Direction, Meter, Mode, View, ViewError, Visitor, Wait, evaluate, last_ids_wanted, with_last_ids,
};
use dstore_rdb::{Dialect, Element, Packing, Shape, StreamId, StreamPart, ValueWriter, seal_payload};
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::{Generation, key};

use crate::older_forms::remove_turns;
use crate::support::{Data, Store, words};

/// Counts the records that are read, and notes where scans begin.
struct Counted<'a> {
    data: &'a Data,
    reads: Cell<usize>,
    starts: RefCell<Vec<Vec<u8>>>,
}

impl View for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.reads.set(self.reads.get() + 1);
        self.data.get(key)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        if direction == Direction::Forward {
            self.starts.borrow_mut().push(span.start.to_vec());
        }
        self.data.scan(span, direction, &mut |key, value| {
            self.reads.set(self.reads.get() + 1);
            visit(key, value)
        })
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.data.key_count(db)
    }
}

/// How many records a request reads and writes, and where its scans begin.
fn cost(store: &mut Store, line: &str) -> (usize, usize, Vec<Vec<u8>>) {
    let request = words(line);
    let stamp = store.next_stamp();
    let view = Counted { data: &store.data, reads: Cell::new(0), starts: RefCell::default() };
    let (mode, meter) = (Mode::Write { stamp, ordinal: 0 }, Meter::new(u64::MAX));
    let (limits, cursors, now_ms) = (&store.limits, &mut store.cursors, store.now_ms);
    let context = Context { db: 0, mode, now_ms, limits, state: &store.state, cursors, meter: &meter, user: None };
    let outcome = evaluate(resolve(&request).unwrap(), &request, &view, context).unwrap();
    assert!(!matches!(outcome.reply, Reply::Error(_)), "{line}: {:?}", outcome.reply);
    let (reads, starts) = (view.reads.get(), view.starts.into_inner());
    let writes = outcome.changes.len();
    store.apply(stamp, &outcome);
    store.data.check(true);
    (reads, writes, starts)
}

fn run(store: &mut Store, line: &str) -> String {
    let reply = store.run(&words(line));
    store.data.check(true);
    format!("{reply:?}")
}

/// A store with a stream of so many entries, of ids 1-1, 1-2 and so on.
fn stream(entries: usize) -> Store {
    let mut store = Store::new(1_000);
    for number in 1..=entries {
        run(&mut store, &format!("xadd x 1-{number} field value{number}"));
    }
    store
}

#[test]
fn the_bytes_are_as_documented() {
    let mut store = Store::new(1_000);
    run(&mut store, "xadd x 5-1 a b");
    let number = |number: u64| number.to_be_bytes();
    let (id, none) = ([number(5), number(1)].concat(), [0; 16]);
    let tail = b"\x1d\0\0\0\x0a\0\x01\x01\0\x01\x01\x01\x81a\x02\0\x01\x02\x01\0\x01\0\x01\x81b\x02\x04\x01\xff";
    let counts = [number(1), number(1)].concat();
    let expected = [&b"\0"[..], &counts, &id, &id, &none, &number(1), &id, &[0; 12], &id, tail].concat();
    let (_, _, head, value) = store.data.heads().remove(0);
    assert_eq!((head.kind, &value[..]), (Kind::Stream, &expected[..]));
}

#[test]
fn a_short_stream_is_one_record_and_a_long_one_has_nodes() {
    let mut store = stream(10);
    assert_eq!(store.data.0.len(), 2, "the stream, and the count of keys");
    assert_eq!(cost(&mut store, "xadd x 1-11 field value").1, 1);
    let mut store = stream(1_000);
    let nodes = store.data.0.len() - 2;
    assert!((10..=11).contains(&nodes), "{nodes} nodes of 100 entries");
    let longest = store.data.0.values().map(Bytes::len).max().unwrap();
    assert!(longest < 4_200, "a record of {longest} bytes");
    run(&mut store, "del x");
    assert_eq!(store.data.orphans().len(), 1, "all goes in the sweep");
    assert_eq!(cost(&mut store, "xadd x * field value").1, 1, "and a short one is one record again");
}

#[test]
fn commands_read_and_write_what_they_concern() {
    let mut store = stream(5_000);
    let (mut reads, mut writes) = (0, 0);
    for number in 5_001..=5_100 {
        let (read, wrote, _) = cost(&mut store, &format!("xadd x 1-{number} field value"));
        (reads, writes) = (reads + read, writes + wrote);
    }
    assert!(reads < 112 && writes < 112, "100 entries: {reads} records read, {writes} written");
    for (line, reads_max, writes_max) in [
        ("xlen x", 1, 0),
        ("xrevrange x + - COUNT 1", 1, 0),
        ("xread STREAMS x 1-5099", 1, 0),
        ("xrange x 1-2510 1-2520", 3, 0),
        ("xrange x - + COUNT 10", 2, 0),
        ("xdel x 1-2500", 4, 2),
        ("xgroup CREATE x workers 0", 2, 1),
        ("xreadgroup GROUP workers a COUNT 1 STREAMS x >", 10, 4),
        ("xreadgroup GROUP workers b COUNT 1000 STREAMS x >", 1_100, 2_002),
        ("xack x workers 1-1", 6, 4),
        ("xack x workers 1-500", 5, 4),
        ("xreadgroup GROUP workers b COUNT 1 STREAMS x 1-700", 9, 4),
        ("xpending x workers 1-600 + 1", 4, 0),
        ("xpending x workers - + 1 a", 3, 0),
        ("xpending x workers", 6, 0),
        ("xclaim x workers a 0 1-900", 9, 7),
    ] {
        let (reads, writes, _) = cost(&mut store, line);
        assert!(reads <= reads_max && writes <= writes_max, "{line}: {reads} read, {writes} written");
    }
}

#[test]
fn nobody_seeks_through_what_was_trimmed_or_acknowledged() {
    let mut store = stream(3_000);
    run(&mut store, "xgroup CREATE x g 0");
    run(&mut store, "xreadgroup GROUP g c STREAMS x >");
    let ids = |range: Range<usize>| range.map(|seq| format!(" 1-{seq}")).collect::<String>();
    run(&mut store, &format!("xack x g{}", ids(1..2_001)));
    assert_eq!(run(&mut store, "xtrim x MINID 1-2001"), "Integer(2000)");
    for line in [
        "xrange x - + COUNT 1",
        "xpending x g - + 1",
        "xautoclaim x g other 0 0 COUNT 1",
        "xreadgroup GROUP g c COUNT 1 STREAMS x 0",
    ] {
        let (.., starts) = cost(&mut store, line);
        for start in starts.iter().filter(|start| !key::is_head(start).unwrap()) {
            let sub = key::decode(start).unwrap().sub;
            let (_, rest) = Generation::decode(sub).unwrap();
            // Nodes, pending entries and those of a consumer end with an id.
            if [4, 8, 9].contains(&rest[0]) {
                let seq = u64::from_be_bytes(*rest.last_chunk().unwrap());
                assert!(seq >= 2_001, "{line} begins at 1-{seq}");
            }
        }
    }
}

#[test]
fn ids_follow_the_time_of_the_log_and_never_go_back() {
    let mut store = Store::new(5_000);
    let add = |store: &mut Store| match store.run(&words("xadd x * a 1")) {
        Reply::Bulk(id) => String::from_utf8(id.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    };
    assert_eq!([add(&mut store), add(&mut store)], ["5000-0", "5000-1"]);
    store.now_ms = 4_000;
    assert_eq!(add(&mut store), "5000-2");
    store.now_ms = 6_000;
    assert_eq!(add(&mut store), "6000-0");
    store.run(&words("xadd x 7000-18446744073709551615 a 1"));
    assert_eq!(add(&mut store), "7001-0");
    store.run(&words("xadd x 18446744073709551615-18446744073709551615 a 1"));
    assert!(run(&mut store, "xadd x * a 1").contains("exhausted the last possible ID"));
}

#[test]
fn who_waits_for_what_is_yet_to_come_is_given_an_id_first() {
    let args = |line: &str| words(line);
    let spec = |line: &str| resolve(&words(line)).unwrap();
    let line = "xread COUNT 2 BLOCK 0 STREAMS $ b c $ 5 $";
    assert_eq!(last_ids_wanted(spec(line), &args(line)), Some(args("kv.lastid $ c")));
    let resolved = with_last_ids(spec(line), &args(line), args("7-1 0-0"));
    assert_eq!(resolved, args("xread COUNT 2 BLOCK 0 STREAMS $ b c 7-1 5 0-0"));
    assert_eq!(last_ids_wanted(spec(line), &resolved), None);
    assert_eq!(Wait::of(spec(line), &resolved).unwrap().keys, args("$ b c"));
    for line in ["xread STREAMS a $", "xread BLOCK 0 STREAMS a 5", "xread BLOCK x STREAMS a $", "get $"] {
        assert_eq!(last_ids_wanted(spec(line), &args(line)), None, "{line}");
    }
    let mut store = stream(3);
    assert!(run(&mut store, "kv.lastid x none").contains("1-3") && run(&mut store, "kv.lastid none").contains("0-0"));
}

#[test]
fn a_consumer_who_waits_is_seen_once_a_second() {
    let mut store = stream(1);
    run(&mut store, "xgroup CREATE x g $");
    let wait = "xreadgroup GROUP g c BLOCK 0 STREAMS x >";
    assert_eq!(cost(&mut store, wait).1, 2, "it is created");
    assert_eq!(cost(&mut store, wait).1, 0);
    store.now_ms += 1_000;
    assert_eq!(cost(&mut store, wait).1, 2);
    assert!(run(&mut store, "xinfo CONSUMERS x g").contains("idle"));
}

#[test]
fn the_highest_numbers_of_a_payload_do_no_harm() {
    let mut payload = Vec::new();
    let shape = Shape::new(dstore_rdb::Kind::Stream, 0);
    let mut writer = ValueWriter::new(shape, Dialect::Common, Packing::default(), &mut payload).unwrap();
    let id = |seq| StreamId { ms: 1, seq };
    let (last_id, first_id, deleted_id) = (id(5), id(0), StreamId { ms: u64::MAX, seq: u64::MAX });
    for part in [
        StreamPart::Totals { entries: 0, last_id, first_id, deleted_id, added: u64::MAX, groups: 1 },
        StreamPart::Group { name: "g".into(), last_id: id(0), read: Some(u64::MAX - 1), pending: 1 },
        StreamPart::Pending { id: id(6), delivered_ms: i64::MIN, deliveries: u64::MAX },
        StreamPart::Consumers(1),
        StreamPart::Consumer { name: "c".into(), seen_ms: i64::MIN, active_ms: i64::MAX, pending: 1 },
        StreamPart::Owned(id(6)),
    ] {
        writer.push(Element::Stream(part), &mut payload);
    }
    let version = writer.finish(&mut payload);
    seal_payload(&mut payload, version);
    let mut store = Store::new(1_000);
    let restored = store.run(&["restore".into(), "x".into(), "0".into(), payload.into()]);
    assert_eq!(restored, Reply::OK);
    for line in [
        "xadd x 1-6 a 1",
        "xadd x 1-7 a 1",
        "xreadgroup GROUP g c STREAMS x 0",
        "xreadgroup GROUP g c STREAMS x >",
        "xclaim x g d 5 1-6",
        "xautoclaim x g e 5 0",
        "xpending x g - + 10",
        "xinfo STREAM x FULL",
        "xinfo GROUPS x",
        "xinfo CONSUMERS x g",
        "xdel x 1-6",
        "xtrim x MAXLEN 0",
    ] {
        let reply = run(&mut store, line);
        assert!(!reply.contains("Error"), "{line}: {reply}");
    }
}

#[test]
fn a_trim_costs_nodes_and_a_few_scans() {
    let mut store = stream(5_000);
    run(&mut store, "xgroup CREATE x g $");
    for line in ["MAXLEN 3750", "MINID 1-2500", "MAXLEN 1250 ACKED", "MINID 1-4990 DELREF"] {
        let (reads, writes, scans) = cost(&mut store, &format!("xtrim x {line}"));
        assert!(reads < 30 && writes < 16 && scans.len() < 6, "{line}: {reads}, {writes}, {}", scans.len());
    }
}

#[test]
fn a_claim_reads_only_what_it_takes_and_its_index_goes_with_the_group() {
    let mut store = stream(500);
    let records = store.data.0.len();
    run(&mut store, "xgroup CREATE x g 0");
    run(&mut store, "xreadgroup GROUP g c STREAMS x >");
    let claim = "xreadgroup GROUP g d CLAIM 500 COUNT 1 STREAMS x >";
    assert_eq!(run(&mut store, claim), "NullArray");
    assert!(cost(&mut store, claim).0 < 8);
    run(&mut store, "xnack x g FAIL IDS 2 1-400 1-300");
    assert!(cost(&mut store, claim).0 < 12);
    run(&mut store, "xgroup DELCONSUMER x g d");
    run(&mut store, "xgroup DESTROY x g");
    store.now_ms += 200;
    store
        .data
        .apply(&dstore_kv::sweep(&store.data, &crate::support::owner(), store.next_stamp(), 0, 2_000).unwrap().effects);
    assert_eq!(store.data.0.len(), records);
}

#[test]
fn producers_that_have_ended_leave_no_records() {
    let mut store = Store::new(1_000);
    for producer in 0..1_000 {
        store.now_ms += 10_000;
        store.run(&words(&format!("xadd x IDMP {producer} message MAXLEN 0 * a 1")));
        assert!(store.data.0.len() < 150, "{} records", store.data.0.len());
    }
}

#[test]
fn a_group_with_the_records_of_an_earlier_release_gains_a_claim_order() {
    let mut store = stream(2);
    run(&mut store, "xgroup CREATE x g 0");
    run(&mut store, "xreadgroup GROUP g c STREAMS x >");
    remove_turns(&mut store);
    let lengths: Vec<usize> = store.data.0.values().map(Bytes::len).collect();
    assert!(lengths.ends_with(&[64, 32, 25, 25, 0, 0]), "{lengths:?}");
    let new = [
        "xadd x IDMP p 1 * a 1",
        "xcfgset x IDMP-MAXSIZE 1",
        "xnack x g FAIL IDS 1 1-2",
        "xreadgroup GROUP g d CLAIM 0 STREAMS x >",
    ];
    let [.., claimed] = new.map(|line| run(&mut store, line));
    assert!(claimed.find("1-2").unwrap() < claimed.find("1-1").unwrap(), "{claimed}");
}
