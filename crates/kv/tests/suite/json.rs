//! JSON documents: their records, their cost, their limits, and what they share with all types. `recorded/` has the replies of Redis.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{
    Change, Context, Direction, Events, Meter, Mode, View, ViewError, Visitor, evaluate, size_of_record, sweep,
};
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::key;

use crate::support::{Data, Store, owner, words};

fn request(args: &[&str]) -> Vec<Bytes> {
    args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect()
}

pub(crate) fn call(store: &mut Store, args: &[&str]) -> Reply {
    store.run(&request(args))
}

/// The strings and numbers of a reply, with spaces between them.
pub(crate) fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => (*text).to_owned(),
        Reply::Bulk(text) | Reply::Error(text) | Reply::Status(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Boolean(is) => u8::from(*is).to_string(),
        Reply::Array(replies) | Reply::Set(replies) => replies.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::Map(pairs) | Reply::Named(pairs) => {
            pairs.iter().map(|(name, value)| flat(name) + " " + &flat(value)).collect::<Vec<_>>().join(" ")
        }
        other => format!("{other:?}"),
    }
}

pub(crate) fn said(store: &mut Store, args: &[&str]) -> String {
    flat(&call(store, args))
}

/// Runs lines of the form `request => start of the reply`.
#[track_caller]
pub(crate) fn converse(store: &mut Store, lines: &str) {
    for (request, expected) in lines.lines().map(|line| line.trim().split_once(" => ").unwrap()) {
        let reply = flat(&store.run(&words(request)));
        assert!(reply.starts_with(expected), "{request:.200}: {reply:.200}");
    }
}

/// The sub-records of the key `k`.
pub(crate) fn parts(store: &Store) -> Vec<(Vec<u8>, Bytes)> {
    let data_key = key::encode(0, b"k");
    let Some(generation) = Head::decode(&store.data.0[&data_key[..]]).unwrap().sub_records() else { return Vec::new() };
    let prefix = generation.prefix(&data_key);
    let records = store.data.0.range(prefix.clone()..key::prefix_successor(&prefix).unwrap());
    records.map(|(key, record)| (key.clone(), record.clone())).collect()
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) reads: usize,
    read_bytes: usize,
    writes: usize,
    written_bytes: usize,
}

struct Counting<'a>(&'a Data, Cell<Cost>);

impl View for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let record = self.0.get(key)?;
        let bytes = record.as_ref().map_or(0, Bytes::len);
        self.1.update(|cost| Cost { reads: cost.reads + 1, read_bytes: cost.read_bytes + bytes, ..cost });
        Ok(record)
    }

    fn scan(&self, _: Range<&[u8]>, _: Direction, _: &mut Visitor<'_>) -> Result<(), ViewError> {
        unreachable!("JSON commands do not scan")
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        unreachable!("JSON commands count no keys")
    }
}

/// Runs a command that must succeed.
pub(crate) fn cost(store: &mut Store, args: &[&str]) -> Cost {
    let (args, stamp, view) = (request(args), store.next_stamp(), Counting(&store.data, Cell::default()));
    let context = Context {
        db: 0,
        mode: Mode::Write { stamp, ordinal: 0 },
        now_ms: store.now_ms,
        limits: &store.limits,
        state: &store.state,
        cursors: &mut store.cursors,
        meter: &Meter::new(u64::MAX),
        user: None,
    };
    let outcome = evaluate(resolve(&args).unwrap(), &args, &view, context).unwrap();
    assert!(!matches!(outcome.reply, Reply::Error(_) | Reply::Null), "{:?}", outcome.reply);
    let written_bytes = outcome.changes.iter().map(Change::bytes_len).sum();
    let cost = Cost { writes: outcome.changes.len(), written_bytes, ..view.1.get() };
    store.apply(stamp, &outcome);
    cost
}

fn joined(count: usize, each: impl Fn(usize) -> String) -> String {
    (0..count).map(each).collect::<Vec<_>>().join(",")
}

/// An array and an object with so many children, and a long string.
fn document(count: usize) -> String {
    let (list, map) = (joined(count, |n| format!(r#"{{"n":{n}}}"#)), joined(count, |n| format!(r#""m{n}":{n}"#)));
    format!(r#"{{"flag":true,"list":[{list}],"map":{{{map}}},"text":"{}"}}"#, "0123456789".repeat(count))
}

pub(crate) fn store_with(text: &str) -> Store {
    let mut store = Store::new(1_000_000);
    assert_eq!(call(&mut store, &["JSON.SET", "k", "$", text]), Reply::OK);
    store
}

#[test]
fn a_command_on_a_part_of_a_large_document_touches_only_that_part() {
    let store = &mut store_with(&document(100_000));
    assert!(parts(store).len() > 1_000);
    for (line, reads_max, writes_max) in [
        ("JSON.GET k $.list[70000].n", 5, 0),
        ("JSON.GET k $.map.m70000", 5, 0),
        ("JSON.OBJLEN k map", 2, 0),
        ("JSON.STRLEN k text", 2, 0),
        ("JSON.TOGGLE k flag", 2, 2),
        ("JSON.NUMINCRBY k list[500].n 1", 5, 5),
        ("JSON.ARRAPPEND k list 1", 6, 6),
        ("JSON.ARRINSERT k list 50000 1", 5, 5),
        ("JSON.ARRPOP k list 0", 5, 5),
        ("JSON.ARRTRIM k list 10 -1", 5, 5),
        ("JSON.SET k map.m5 [1]", 5, 5),
        ("JSON.SET k map.m5new 1", 5, 5),
        ("JSON.DEL k map.m123", 7, 7),
        (r#"JSON.MERGE k $ {"map":{"m7":0}}"#, 5, 5),
        (r#"JSON.STRAPPEND k text "more""#, 4, 4),
        ("EXPIRE k 100", 1, 1),
        ("MEMORY USAGE k", 1, 0),
        ("JSON.SET k $ 1", 1, 1),
    ] {
        let cost = cost(store, &line.split(' ').collect::<Vec<_>>());
        assert!(cost.reads <= reads_max && cost.writes <= writes_max, "{line}: {cost:?}");
        assert!(cost.read_bytes.max(cost.written_bytes) < 16 << 10, "{line}: {cost:?}");
    }
}

#[test]
fn a_path_over_many_small_objects_takes_little_memory() {
    let store = &mut store_with(&document(10_000));
    store.limits.reply_bytes_max = 10_000 * 300;
    converse(store, "JSON.NUMINCRBY k $.list[?(@.n==9999)].n 1 => [10000]\nJSON.GET k $.list..n => [0,1,2,");
}

#[test]
fn pages_are_joined_when_their_elements_go() {
    let store = &mut store_with(&format!("[{}]", joined(30_000, |n| format!("\"{n:050}\""))));
    for _ in 0..6 {
        cost(store, &["JSON.DEL", "k", "$[::2]"]);
    }
    let left = joined(30_000 / 64, |n| format!("\"{:050}\"", 64 * n + 63));
    assert_eq!(said(store, &["JSON.GET", "k"]), format!("[{left}]"));
    assert!((2..left.len() / 500 + 2).contains(&parts(store).len()));
    cost(store, &["JSON.ARRTRIM", "k", "$", "0", "9"]);
    assert_eq!(parts(store), []);
}

/// Later versions must read these bytes.
#[test]
fn the_records_are_as_documented() {
    let head = |store: &Store| store.data.heads().remove(0);
    let (_, _, small, value) = head(&store_with(r#"{ "a": 1.0 }"#));
    assert_eq!((small.kind as u8, small.generation, &value[..]), (7, None, &b"\0{\"a\":1.0}"[..]));

    let store =
        store_with(&format!(r#"{{"s":"{}","a":[{}],"n":1}}"#, "x".repeat(16_500), joined(9_000, |_| "7".into())));
    let shown = |record: &[u8]| format!("{} {:02x?}", record.len(), &record[..record.len().min(34)]).replace(", ", "");
    let parts = parts(&store);
    assert!(parts[1].0.ends_with(b"\x04\0\0\0\0\0\0\0\x01"));
    // A leaf and the branch of the array, a piece and the leaf of the string, the leaf of the object, and the head.
    let records = [&parts[0].1, &parts[6].1, &parts[7].1, &parts[8].1, &parts[9].1, &head(&store).3];
    assert_eq!(
        records.map(|record| shown(record)),
        [
            "2901 [00093709370937093709370937093709370937093709370937093709370937093709]",
            "55 [0200d516aa0bd416000001d516aa0bd416000002d516aa0bd416000003d516aa0bd4]",
            "16002 [22787878787878787878787878787878787878787878787878787878787878787878]",
            "509 [000207827dfe03227878787878787878787878787878787878787878787878787878]",
            "36 [0101610103000637a846d08c010000016e02093101730005f4800108fd0302fa8001]",
            "16 [000a0ab08e020400092403d78d020300]"
        ]
    );
}

#[test]
fn a_damaged_document_stops_the_node() {
    let mut store = store_with(&document(2_000));
    let (args, mode) = (words("JSON.GET k"), Mode::Read { applied: store.applied });
    for (key, record) in parts(&store) {
        store.data.0.insert(key.clone(), record.slice(1..));
        assert!(store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(u64::MAX)).is_err());
        store.data.0.insert(key, record);
    }
}

#[test]
fn documents_are_keys_like_all_others() {
    for text in [document(2), document(3_000)] {
        let store = &mut store_with(&text);
        let stored: u64 = parts(store).iter().map(|(key, record)| size_of_record(key, record)).sum();
        let usage: u64 = said(store, &["MEMORY", "USAGE", "k"]).parse().unwrap();
        assert!((stored..stored + 200).contains(&usage));
        let Reply::Bulk(payload) = call(store, &["DUMP", "k"]) else { panic!("no payload") };
        assert_eq!(store.run(&[words("RESTORE restored 5000"), vec![payload]].concat()), Reply::OK);
        let lines = format!(
            "TYPE k => ReJSON-RL
            OBJECT ENCODING k => raw
            GET k => WRONGTYPE
            SORT k => WRONGTYPE
            SCAN 0 TYPE rejson-rl => 0 k restored
            KV.RANGE k l => k Null
            PEXPIRE k 7000 => 1
            COPY k copy => 1
            JSON.SET k map.m1 5 => OK
            RENAME copy renamed => OK
            JSON.MGET renamed restored . => {text} {text}
            JSON.ARRAPPEND renamed list[0] 1 => ERR Path
            JSON.NUMINCRBY renamed list[1].n 41 => 42
            MOVE renamed 1 => 1
            JSON.SET k $ {text} => OK
            PTTL k => 7000
            PTTL restored => 5000
            SWAPDB 0 1 => OK
            EVAL return(redis.call('JSON.GET','renamed','list[1].n')) 0 => 42"
        );
        converse(store, &lines);
        for _ in 0..5 {
            store.now_ms += 10_000;
            converse(store, "JSON.GET renamed => Null");
            let swept = sweep(&store.data, &owner(), store.next_stamp(), 0, 500).unwrap();
            store.data.apply(&swept.effects);
        }
        assert_eq!(store.data.0.range(key::user_span()).count(), 0);
    }
}

#[test]
fn restore_checks_the_encoding_and_the_text() {
    let store = &mut Store::new(1_000);
    let restore =
        |store: &mut Store, payload: Vec<u8>| flat(&store.run(&[words("RESTORE k 0"), vec![payload.into()]].concat()));
    assert!(restore(store, dstore_rdb::dump_json(b"[1,")).starts_with("ERR Bad data format"));
    let binary = |rest: &[u8]| {
        let mut payload = [b"\x07\x81E\xe2R8\xdf\x91,", rest].concat();
        dstore_rdb::seal_payload(&mut payload, 14);
        payload
    };
    // A later version, a second part, and bytes behind the item.
    for unknown in [&b"\x05\x05\x01\x80\0"[..], b"\x04\x05\x01\x80\x02\x01\0", b"\x04\x05\x02\x80\x80\0"] {
        assert!(restore(store, binary(unknown)).contains("binary encoding"));
    }
    restore(store, binary(b"\x04\x05\x03\x82\x01\xf6\0"));
    assert_eq!(said(store, &["JSON.GET", "k"]), "[1,null]");
}

#[test]
fn a_change_has_an_event_of_the_class_of_modules() {
    let mut store = Store::new(1_000);
    store.state.shared.events = Events::parse(b"Kdgnmoc").unwrap();
    for (line, expected) in [
        ("JSON.SET k $ 1", "new json.set"),
        ("JSON.SET k $ [[],0,1]", "json.set"),
        ("JSON.MSET k [2] 2 other $ 1", "json.mset new json.mset"),
        ("JSON.CLEAR k $[0,1]", ""),
        ("JSON.ARRPOP k $[0]", ""),
        ("JSON.NUMINCRBY k $.* 1", "json.numincrby"),
        ("JSON.FORGET k [0]", "json.del"),
        ("JSON.DEL k", "json.del"),
        ("JSON.MGET k other $", "keymiss"),
    ] {
        let messages = store.log(resolve(&words(line)).unwrap(), &words(line)).messages;
        let events: Vec<_> = messages.iter().map(|message| String::from_utf8_lossy(&message.payload)).collect();
        assert_eq!(events.join(" "), expected, "{line}");
    }
}

#[test]
fn the_differences_from_redis_are_as_documented() {
    converse(
        &mut store_with(r#"{"a":1,"ab":9223372036854775807,"":2}"#),
        r#"JSON.NUMINCRBY k $.* 1 => ERR numeric overflow
        JSON.GET k ab a => {"ab":9223372036854775807,"a":1}
        JSON.SET k a 1x => trailing characters
        JSON.NUMINCRBY k $[?(@<5)] 1 => [2,3]
        JSON.DEL k $['a','a','ab',''] => 3
        JSON.MSET k ['\\'] {} k ['\\'].b 1 new $ {} new a 2 => OK
        JSON.SET new v [1,0.123456] FPHA fp16 => OK
        JSON.MGET k new . => {"\\":{"b":1}} {"a":2,"v":[1.0,0.1235]}"#,
    );
}

#[test]
fn a_command_beyond_a_limit_fails_and_changes_nothing() {
    let deep = format!("{}\"{}\"{}", "[".repeat(127), "x".repeat(20_000), "]".repeat(127));
    let (store, innermost) = (&mut store_with(&deep), "[0]".repeat(126));
    store.limits.value_bytes_max = deep.len() + 2;
    store.limits.reply_bytes_max = 1 << 20;
    let (wide, slow, long) = ("[0,0]".repeat(40), "..*".repeat(20), "a".repeat(70_000));
    let lines = format!(
        "JSON.ARRAPPEND k {innermost} [] => ERR recursion limit exceeded
        JSON.SET k {innermost} [[]] => ERR recursion limit exceeded
        JSON.MERGE k {innermost}[0] {{}} => ERR recursion limit exceeded
        JSON.ARRAPPEND k {innermost} 10 => ERR JSON document exceeds
        JSON.DEL k {wide} => ERR JSON command needs too much memory
        JSON.GET k $..* => ERR JSON command needs too much memory
        JSON.GET k INDENT {long} => ERR JSON command needs too much memory
        JSON.GET k {slow}.none => ERR JSON command needs too many steps
        JSON.MGET k {long} => ERR JSON path is longer
        JSON.SET {long} $ 1 => ERR key exceeds
        JSON.GET k => {deep}
        JSON.ARRAPPEND k {innermost} 1 => 2
        JSON.RESP k => [ [ ["
    );
    converse(store, &lines);
    store.limits.value_bytes_max = 100;
    converse(store, &format!("JSON.ARRPOP k {innermost} => 1\nJSON.DEL k [0] => 1"));
}

#[test]
fn a_command_ends_wherever_its_meter_runs_out() {
    let store = &mut store_with(&document(1_500));
    for line in ["JSON.DEL k $.list[?(@.n>5)]", "JSON.MGET k k $.map", r#"JSON.MERGE k $ {"map":1,"map":null}"#] {
        let (args, mode) = (words(line), Mode::Write { stamp: store.next_stamp(), ordinal: 0 });
        let (spec, meter) = (resolve(&args).unwrap(), Meter::new(u64::MAX));
        assert!(store.evaluate_metered(spec, &args, mode, &meter).is_ok());
        for limit in std::iter::successors(Some(meter.spent() - 1), |limit| (limit * 4 / 5).checked_sub(1)) {
            assert!(matches!(store.evaluate_metered(spec, &args, mode, &Meter::new(limit)), Err(ViewError::TooMuch)));
        }
    }
}

#[test]
fn the_examples_of_the_manual_work() {
    run_examples("JSON");
}

/// Runs the examples below one heading of the manual's page on data types.
pub(crate) fn run_examples(heading: &str) {
    let mut sections = include_str!("../../../../docs/manual/data-types.md").split("\n## ");
    let section = sections.find(|section| section.lines().next() == Some(heading)).unwrap();
    let store = &mut Store::new(1_000);
    let examples: Vec<_> = section.split("\n> ").skip(1).map(|text| text.split("\n```").next().unwrap()).collect();
    assert!(examples.len() > 5);
    for (line, expected) in examples.iter().map(|example| example.split_once('\n').unwrap()) {
        let quoted = line.split('\'').zip([false, true].into_iter().cycle());
        let args =
            quoted.flat_map(|(text, is_quoted)| if is_quoted { vec![text] } else { text.split_whitespace().collect() });
        // As redis-cli prints nulls and whole doubles.
        let reply =
            said(store, &args.collect::<Vec<_>>()).replace("Null", "(nil)").replace("Double(", "").replace(".0)", "");
        assert_eq!(reply, expected.replace('\n', " "), "{line}");
    }
}
