//! What holds for keys of any type: small collections, whole behind their head, and large ones with records of their own.

use std::collections::VecDeque;

use dstore_kv::sweep;
use dstore_resp::Reply;
use dstore_storage::layout::Stamp;
use dstore_storage::layout::head::Kind;
use dstore_testkit::requests::Random;

use crate::support::{Store, owner, words};

/// For each type a small collection and a large one: `hash`, `large-hash` and so on. And `string`.
fn store() -> Store {
    let mut store = Store::new(1_000);
    let members: Vec<String> = (0..300).map(|number| format!("member{number}")).collect();
    let scored: Vec<String> = members.iter().enumerate().map(|(score, member)| format!("{score} {member}")).collect();
    let (plain, scored) = (members.join(" "), scored.join(" "));
    for line in [
        "set string 1",
        "hset hash field value",
        "rpush list item",
        "sadd set member",
        "zadd zset 1 member",
        &format!("hset large-hash {plain}"),
        &format!("rpush large-list {plain}"),
        &format!("sadd large-set {plain}"),
        &format!("zadd large-zset {scored}"),
        "xadd stream 5-1 field value",
    ] {
        assert!(!run(&mut store, line).contains("ERR"), "{line}");
    }
    for member in &members {
        assert!(!run(&mut store, &format!("xadd large-stream * field {member}")).contains("ERR"), "{member}");
    }
    for line in ["xgroup create large-stream group 0", "xreadgroup group group consumer streams large-stream >"] {
        assert!(!run(&mut store, line).contains("ERR"), "{line}");
    }
    store
}

const COLLECTIONS: [&str; 10] =
    ["hash", "list", "set", "zset", "stream", "large-hash", "large-list", "large-set", "large-zset", "large-stream"];

/// All of a collection, however large.
fn contents(store: &mut Store, key: &str, kind: &str) -> String {
    let line = match kind {
        "hash" => format!("hgetall {key}"),
        "list" => format!("lrange {key} 0 -1"),
        "set" => format!("sort {key} alpha"),
        "stream" => format!("xinfo stream {key} full count 0"),
        _ => format!("zrange {key} 0 -1 withscores"),
    };
    let reply = run(store, &line);
    if kind != "hash" {
        return reply;
    }
    // Those of a large hash have an order of their own in each copy.
    let mut texts: Vec<&str> = reply.split('"').skip(1).step_by(2).collect();
    texts.sort_unstable();
    texts.join(" ")
}

fn run(store: &mut Store, line: &str) -> String {
    let reply = store.run(&words(line));
    store.data.check(true);
    match reply {
        Reply::Error(text) => String::from_utf8(text.to_vec()).unwrap(),
        other => format!("{other:?}"),
    }
}

#[test]
fn commands_on_strings_refuse_collections() {
    let mut store = store();
    for line in [
        "get KEY",
        "getex KEY",
        "getdel KEY",
        "getset KEY v",
        "set KEY v get",
        "append KEY v",
        "strlen KEY",
        "getrange KEY 0 1",
        "setrange KEY 0 v",
        "incr KEY",
        "incrbyfloat KEY 1",
        "setbit KEY 0 1",
        "getbit KEY 0",
        "bitcount KEY",
        "bitpos KEY 1",
        "bitfield KEY get u8 0",
        "bitfield KEY set u8 0 1",
        "bitop not string KEY",
    ] {
        for key in ["hash", "large-set"] {
            assert!(run(&mut store, &line.replace("KEY", key)).starts_with("WRONGTYPE"), "{line} on {key}");
        }
    }
    assert!(run(&mut store, "lcs string list").contains("must contain string values"));
    assert_eq!(
        store.run(&words("mget zset string large-list")),
        Reply::Array(vec![Reply::Null, Reply::bulk_static("1"), Reply::Null])
    );
}

#[test]
fn commands_on_keys_take_any_type() {
    for key in COLLECTIONS {
        let mut store = store();
        let kind = key.trim_start_matches("large-");
        assert!(run(&mut store, &format!("type {key}")).contains(kind), "{key}");
        let found = run(&mut store, &format!("scan 0 count 100 type {}", kind.to_uppercase()));
        assert!(found.contains(key) && found.matches("b\"").count() == 3, "{key}: {found}");

        let all = contents(&mut store, key, kind);
        run(&mut store, &format!("pexpire {key} 5000"));
        run(&mut store, &format!("rename {key} renamed"));
        run(&mut store, "copy renamed copied");
        run(&mut store, "persist copied");
        let payload = store.run(&words("dump renamed"));
        let Reply::Bulk(payload) = payload else { panic!("{payload:?}") };
        store.run(&["restore".into(), "restored".into(), "7000".into(), payload]);
        for (copy, deadline_ms) in [("renamed", Some(6_000)), ("copied", None), ("restored", Some(8_000))] {
            assert_eq!(contents(&mut store, copy, kind), all, "{copy} of {key}");
            let heads = store.data.heads();
            let head = heads.iter().find(|(_, name, ..)| name == copy.as_bytes()).map(|(.., head, _)| head).unwrap();
            assert_eq!(head.expires_at_ms, deadline_ms, "{copy} of {key}");
            assert!(head.kind.name() == kind && head.kind != Kind::String);
        }
    }
    let pairs = store().run(&words("kv.range a string"));
    assert!(format!("{pairs:?}").contains("Null"), "KV.RANGE gives strings alone: {pairs:?}");
}

#[test]
fn the_records_of_a_collection_that_goes_are_swept() {
    for key in COLLECTIONS {
        let mut store = store();
        run(&mut store, &format!("copy {key} deleted"));
        run(&mut store, &format!("copy {key} overwritten"));
        run(&mut store, &format!("copy {key} expired"));
        run(&mut store, "del deleted");
        run(&mut store, "set overwritten 1");
        run(&mut store, "pexpire expired 5000");
        assert_eq!(store.data.orphans().len(), if key.starts_with("large") { 2 } else { 0 });
        run(&mut store, &format!("del overwritten string {}", COLLECTIONS.join(" ")));
        for ms in (2_000..12_000).step_by(50) {
            let swept = sweep(&store.data, &owner(), Stamp::from_ms(ms), 0, 100).unwrap();
            store.data.apply(&swept.effects);
            store.data.check(true);
        }
        assert_eq!(store.data.0.len(), 0, "{:?} is left", store.data.0.keys().next());
    }
}

#[test]
fn fields_that_expire_are_swept_a_few_at_a_time() {
    for fields in [5, 400] {
        let mut store = Store::new(1_000);
        let names: Vec<String> = (0..fields).map(|number| format!("field{number}")).collect();
        for (index, name) in names.iter().enumerate() {
            run(&mut store, &format!("hset hash {name} value"));
            run(&mut store, &format!("hpexpire hash {} fields 1 {name}", 1_000 + index));
        }
        run(&mut store, "hset hash stays value");
        let version = store.run(&words("kv.version hash"));
        let mut sweeps = 0;
        while store.run(&words("hlen hash")) != Reply::Integer(1) {
            let swept = sweep(&store.data, &owner(), Stamp::from_ms(3_000), 0, 50).unwrap();
            assert!(swept.effects.len() < 250 && swept.keys_removed == 0);
            store.data.apply(&swept.effects);
            store.data.check(true);
            sweeps += 1;
        }
        assert!(sweeps >= fields / 50 && sweeps < 20, "{sweeps}");
        assert_eq!(store.run(&words("kv.version hash")), version, "clients see no change");
        assert_eq!(store.run(&words("hget hash stays")), Reply::bulk_static("value"));
    }
}

#[test]
fn a_list_stays_sound_however_often_elements_are_put_before_the_same_one() {
    let mut store = Store::new(1_000);
    let long = |name: &str| format!("{name}{}", "x".repeat(600));
    store.run(&words(&format!("rpush l first {} last", long("pivot"))));
    let mut expected = vec!["first".to_owned()];
    for number in 0..1_500 {
        let element = long(&format!("{number}:"));
        assert_eq!(
            store.run(&words(&format!("linsert l before {} {element}", long("pivot")))),
            Reply::Integer(number + 4)
        );
        expected.push(element);
    }
    expected.extend([long("pivot"), "last".to_owned()]);
    store.data.check(true);
    let longest = store.data.0.keys().map(Vec::len).max().unwrap();
    assert!(longest < 120, "a key of {longest} bytes");
    for (index, element) in expected.iter().enumerate().step_by(97) {
        let found = store.run(&words(&format!("lindex l {index}")));
        assert_eq!(found, Reply::Bulk(element.clone().into()), "{index}");
    }
    for element in expected {
        assert_eq!(store.run(&words("lpop l")), Reply::Bulk(element.into()));
    }
    assert_eq!(store.run(&words("exists l")), Reply::Integer(0));
}

/// Elements so long that each has a node, and so many removed from the middle that the places beside the gap are far apart.
#[test]
fn a_list_stays_in_order_when_elements_come_where_many_have_gone() {
    for seed in 0..30 {
        let mut random = Random(seed + 1);
        let (mut store, mut expected, mut number) = (Store::new(1_000), VecDeque::new(), 0);
        for _ in 0..25 {
            number += 1;
            let element = format!("{number}:{}", "x".repeat(600));
            match random.below(6) {
                0 => {
                    let gone = "y".repeat(600);
                    let many = vec![&gone[..]; 550 + random.below(200) as usize].join(" ");
                    store.run(&words(&format!("rpush l {element} {many} {element}!")));
                    store.run(&words(&format!("lrem l 0 {gone}")));
                    expected.extend([element.clone(), format!("{element}!")]);
                }
                1 => {
                    store.run(&words(&format!("lpush l {element}")));
                    expected.push_front(element);
                }
                2 => {
                    store.run(&words(&format!("rpush l {element}")));
                    expected.push_back(element);
                }
                3 if !expected.is_empty() => {
                    let at = random.below(expected.len() as u64) as usize;
                    store.run(&words(&format!("linsert l before {} {element}", expected[at])));
                    expected.insert(at, element);
                }
                end => {
                    let popped = store.run(&words(if end == 4 { "lpop l" } else { "rpop l" }));
                    let gone = if end == 4 { expected.pop_front() } else { expected.pop_back() };
                    assert_eq!(popped, gone.map_or(Reply::Null, |gone| Reply::Bulk(gone.into())), "seed {seed}");
                }
            }
            let all = expected.iter().map(|element| Reply::Bulk(element.clone().into())).collect();
            assert_eq!(store.run(&words("lrange l 0 -1")), Reply::Array(all), "seed {seed}");
        }
    }
}

/// A new sorted set gets its members in the order of their scores, and full pages; others as they come.
#[test]
fn a_sorted_set_that_was_made_at_once_is_like_one_that_grew() {
    let mut store = Store::new(1_000);
    let mut random = Random(7);
    let pairs: Vec<String> = (0..3000).map(|_| format!("{} member{}", random.below(500), random.below(4000))).collect();
    run(&mut store, &format!("zadd made {}", pairs.join(" ")));
    pairs.iter().for_each(|pair| drop(store.run(&words(&format!("zadd grown {pair}")))));
    for round in 0..2000 {
        let (score, member) = (random.below(500), random.below(4000));
        let change = if round % 4 == 0 {
            format!("zrem KEY member{member}")
        } else {
            format!("zadd KEY {score} member{member}")
        };
        let ask = format!("zrank KEY member{}", random.below(4000));
        let place = random.below(2500);
        for line in
            [change, ask, format!("zrange KEY {place} {} withscores", place + 5), format!("zcount KEY {score} 400")]
        {
            let [made, grown] = ["made", "grown"].map(|key| store.run(&words(&line.replace("KEY", key))));
            assert_eq!(made, grown, "{line}");
        }
    }
    store.data.check(true);
    assert_eq!(contents(&mut store, "made", "zset"), contents(&mut store, "grown", "zset"));
}

#[test]
fn names_in_order_are_found_whatever_their_scores() {
    let mut store = Store::new(1_000);
    store.run(&words("zadd key 1 a 2 b 2 c 3 d 4 e"));
    for (range, count) in [("[f [g", 0), ("[b [d", 3), ("(b (d", 1), ("[d +", 2), ("- (a", 0), ("[d [b", 0)] {
        assert_eq!(store.run(&words(&format!("zlexcount key {range}"))), Reply::Integer(count), "{range}");
    }
}

#[test]
fn pfdebug_shows_and_changes_the_encoding() {
    let mut store = Store::new(1_000);
    let mut run = |line| store.run(&words(line));
    run("pfadd key");
    assert_eq!(run("pfdebug decode key"), Reply::bulk_static("Z:16384"));
    run("pfadd key a b c");
    assert_eq!([run("pfdebug todense key"), run("pfdebug todense key")], [1, 0].map(Reply::Integer));
    assert_eq!(run("pfdebug encoding key"), Reply::Simple("dense"));
    assert_eq!(run("pfcount key"), Reply::Integer(3));
    assert_eq!(run("pfselftest"), Reply::OK);
}

#[test]
fn a_scan_returns_all_of_a_compact_collection_at_once() {
    for (add, scan, before) in [("sadd", "sscan", ""), ("zadd", "zscan", "1 ")] {
        let mut store = Store::new(1_000);
        for number in 0..65 {
            run(&mut store, &format!("{add} k {before}member{number:039}"));
        }
        assert_eq!(run(&mut store, &format!("{scan} k 0 count 50")).matches("member").count(), 65);
        run(&mut store, &format!("{add} k {before}member{:070}", 0));
        assert_eq!(run(&mut store, &format!("{scan} k 0 count 50")).matches("member").count(), 50);
    }
}

#[test]
fn a_compact_hash_keeps_the_order_of_insertion() {
    let mut store = Store::new(1_000);
    let mut names: Vec<String> = (0..60).map(|number| format!("f{}", number * 7 % 60)).collect();
    for name in &names {
        run(&mut store, &format!("hset h {name} {}", "v".repeat(40)));
    }
    for line in ["hset h f7 changed", "hdel h f0", "hset h f0 again", "rename h moved"] {
        run(&mut store, line);
    }
    names.rotate_left(1);
    for line in ["hkeys moved", "hgetall moved", "hscan moved 0 count 5"] {
        let reply = run(&mut store, line);
        let found: Vec<&str> = reply.split('"').filter(|text| text.starts_with('f')).collect();
        assert_eq!(found, names, "{line}");
    }
}

#[test]
fn swapdb_exchanges_keys_of_all_types_or_nothing() {
    let mut store = store();
    let all = |store: &mut Store| COLLECTIONS.map(|key| contents(store, key, key.trim_start_matches("large-")));
    let before = all(&mut store);
    run(&mut store, "copy large-list large-set db 1");
    assert_eq!(store.run(&words("swapdb 0 1")), Reply::OK);
    assert_eq!(store.run(&words("dbsize")), Reply::Integer(1));
    assert_eq!(store.run(&words("llen large-set")), Reply::Integer(300));
    store.data.check(false);
    store.db = 1;
    assert_eq!(all(&mut store), before);
    store.run(&["set".into(), "long".into(), vec![1; 32 << 20].into()]);
    assert!(run(&mut store, "swapdb 0 1").contains("SWAPDB rewrites"));
    store.run(&["set".into(), "long".into(), vec![1; 31 << 20].into()]);
    store.run(&["hset".into(), "wide".into(), "field".into(), vec![1; 1 << 20].into()]);
    assert!(run(&mut store, "swapdb 0 1").contains("SWAPDB rewrites"));
    assert_eq!(all(&mut store), before);
}
