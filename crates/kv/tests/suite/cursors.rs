//! SCAN cursors: a double holds them, any node continues them, those of earlier versions stay valid, and they come to an end.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_kv::Cursors;
use dstore_resp::Reply;
use dstore_testkit::requests::Random;

use crate::support::{Store, words};

/// Usual ways to name keys, each beside a key that shares nothing with the others.
fn families() -> Vec<BTreeSet<Bytes>> {
    let names: [fn(u64, u64) -> Vec<u8>; 7] = [
        |_, random| format!("sess:{random:016x}").into(),
        |n, _| format!("user:{}", 1_000_000_000 + n).into(),
        |n, _| format!("app:production:{}:{n:06}:name", ["user", "order"][n as usize % 2]).into(),
        |_, random| format!("Cache|{random:X}").into(),
        |n, _| format!("{}{n}", "long:".repeat(30)).into(),
        |n, _| n.to_be_bytes().into(),
        |_, random| random.to_be_bytes().into(),
    ];
    let mut random = Random(1);
    names.map(|name| (0..2_500).map(|n| name(n, random.next()).into()).chain(["other".into()]).collect()).into()
}

/// Keys that no path can tell apart: another key branches off at each byte of their prefix.
fn comb() -> BTreeSet<Bytes> {
    let teeth = (0..20).map(|len| format!("{}z", "P".repeat(len)));
    teeth.chain((0..2_500).map(|n| format!("{}{n}", "P".repeat(20)))).map(Bytes::from).collect()
}

fn store_of<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Store {
    let mut store = Store::new(1_000);
    for key in keys {
        store.run(&["set".into(), key.clone(), "1".into()]);
    }
    store
}

fn page(store: &mut Store, command: &str, cursor: u64) -> (u64, Vec<Bytes>) {
    page_of(store, command, cursor, 37)
}

fn page_of(store: &mut Store, command: &str, cursor: u64, count: u64) -> (u64, Vec<Bytes>) {
    let reply = store.run(&words(&format!("{command} {cursor} count {count}")));
    let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
    let [Reply::Bulk(next), Reply::Array(found)] = &parts[..] else { panic!("{reply:?}") };
    let bytes = |key: &Reply| if let Reply::Bulk(key) = key { key.clone() } else { panic!("{key:?}") };
    (std::str::from_utf8(next).unwrap().parse().unwrap(), found.iter().map(bytes).collect())
}

/// A whole scan. `between` gets each cursor before it is used.
fn scan(store: &mut Store, command: &str, mut between: impl FnMut(&mut Store, u64)) -> Vec<Bytes> {
    let (mut cursor, mut all) = page(store, command, 0);
    while cursor != 0 {
        assert!(all.len() < 20_000, "the scan does not end");
        between(store, cursor);
        let (next, found) = page(store, command, cursor);
        cursor = next;
        all.extend(found);
    }
    all
}

#[test]
fn a_cursor_fits_53_bits_and_any_node_continues_it() {
    for keys in families() {
        let found = scan(&mut store_of(&keys), "scan", |store, cursor| {
            assert!(cursor < 1 << 53, "{cursor}");
            store.cursors = Cursors::new(cursor);
        });
        assert!(found.iter().eq(&keys), "{:?}", keys.last());
    }
}

#[test]
fn a_stored_cursor_fits_53_bits() {
    let (keys, mut stored) = (comb(), 0);
    let found = scan(&mut store_of(&keys), "scan", |store, cursor| {
        assert!(cursor < 1 << 53, "{cursor}");
        stored += store.cursors.len();
    });
    assert!(found.iter().eq(&keys) && stored > 0);
}

/// A client repeats a request whose reply was lost, and a script that is too long for the loop runs a second time.
#[test]
fn every_cursor_of_a_scan_that_has_ended_still_gives_its_page() {
    let mut store = store_of(&comb());
    let (mut pages, mut cursor) = (Vec::new(), 0);
    while pages.is_empty() || cursor != 0 {
        let (next, found) = page(&mut store, "scan", cursor);
        pages.push((std::mem::replace(&mut cursor, next), found));
    }
    assert!(store.cursors.len() > 1);
    for (cursor, found) in pages {
        assert_eq!(page(&mut store, "scan", cursor).1, found);
    }
}

#[test]
fn cursors_of_members_fit_53_bits() {
    for (add, command, parts) in
        [("hset k @ v", "hscan k", 2), ("sadd k @", "sscan k", 1), ("zadd k 1 @", "zscan k", 2)]
    {
        let (mut store, mut calls) = (Store::new(1_000), 0);
        for n in 0..1_000 {
            store.run(&words(&add.replace('@', &format!("member:{n}"))));
        }
        let found = scan(&mut store, command, |_, cursor| {
            assert!(cursor < 1 << 53, "{cursor}");
            calls += 1;
        });
        assert!(calls > 10 && found.len() == 1_000 * parts, "{command}");
    }
}

#[test]
fn a_cursor_skips_nothing_in_the_lower_part_of_a_split() {
    for keys in families() {
        let keys: Vec<Bytes> = keys.into_iter().collect();
        let (mut whole, mut lower) = (store_of(&keys), store_of(&keys[..1_200]));
        let (mut cursor, mut found) = page(&mut whole, "scan", 0);
        while found.len() < 1_200 {
            assert!(page(&mut lower, "scan", cursor).1[0] <= keys[found.len()]);
            let (next, more) = page(&mut whole, "scan", cursor);
            cursor = next;
            found.extend(more);
        }
    }
}

/// Milliseconds between two calls of a scan. Some are round, as those of a timer are.
const PAUSES_MS: [u64; 6] = [1, 3, 100, 1_000, 1_024, 60_000];

/// A whole scan with COUNT 10, at another node each time. `between` gets the keys of each call. Returns the number of calls and all keys.
fn scan_while(
    store: &mut Store,
    (command, pause_ms): (&str, u64),
    mut between: impl FnMut(&mut Store, &[Bytes]),
) -> (usize, BTreeSet<Bytes>) {
    let (mut cursor, mut all) = (0, BTreeSet::new());
    for calls in 1..2_000 {
        store.cursors = Cursors::new(cursor);
        let (next, found) = page_of(store, command, cursor, 10);
        assert!(next < 1 << 53, "{next}");
        store.now_ms += pause_ms;
        between(store, &found);
        all.extend(found);
        cursor = next;
        if cursor == 0 {
            return (calls, all);
        }
    }
    panic!("the scan does not end, with pauses of {pause_ms} ms");
}

fn named(names: impl IntoIterator<Item = String>) -> BTreeSet<Bytes> {
    names.into_iter().map(Bytes::from).collect()
}

#[test]
fn a_scan_ends_while_keys_come_and_go_faster_than_it_moves() {
    let names: [fn(u64) -> String; 3] = [
        |n| format!("job:{n:08}"),
        |n| format!("job:{:08}", 99_999_999 - n),
        |n| format!("app:production:event:{}:body", 1_700_000_000_000 + 37 * n),
    ];
    let stay = named(["a", "job", "k", "zz"].map(String::from));
    for (name, pause_ms) in names.iter().flat_map(|name| PAUSES_MS.map(|pause_ms| (name, pause_ms))) {
        let (mut store, mut oldest) = (store_of(named((0..1_000).map(name)).union(&stay)), 0);
        let (calls, found) = scan_while(&mut store, ("scan", pause_ms), |store, _| {
            for n in oldest..oldest + 20 {
                store.run(&words(&format!("del {}", name(n))));
                store.run(&words(&format!("set {} 1", name(n + 1_000))));
            }
            oldest += 20;
        });
        assert!(calls <= 200 && found.is_superset(&stay), "{calls} calls for {}, {pause_ms} ms", name(0));
    }
}

#[test]
fn a_scan_ends_although_it_renames_each_key_that_it_finds() {
    for (prefix, pause_ms) in ["v2:", "a:"].iter().flat_map(|prefix| PAUSES_MS.map(|pause_ms| (prefix, pause_ms))) {
        let keys = named((0..100).map(|n| format!("user:{n}")));
        let (mut store, mut renames) = (store_of(&keys), 0);
        let (_, found) = scan_while(&mut store, ("scan", pause_ms), |store, found| {
            for key in found {
                store.run(&["rename".into(), key.clone(), [prefix.as_bytes(), key].concat().into()]);
                renames += 1;
            }
        });
        assert!(renames <= 500 && found.is_superset(&keys), "{renames} renames to {prefix}, {pause_ms} ms");
    }
}

#[test]
fn a_script_ends_that_renames_each_key_that_it_finds() {
    let mut store = store_of(&named((0..100).map(|n| format!("user:{n}"))));
    let script = "local at, n = '0', 0 repeat local page = redis.call('scan', at) at = page[1] \
        for _, key in ipairs(page[2]) do redis.call('rename', key, 'v2:' .. key) n = n + 1 end \
        until at == '0' or n > 1000 return n";
    assert_eq!(store.run(&["eval".into(), script.into(), "0".into()]), Reply::Integer(200));
}

#[test]
fn a_key_that_comes_and_goes_does_not_send_a_scan_back() {
    let keys = named((0..2_000).map(|n| format!("session:{}", 1_000_000_000 + n)));
    for lock in ["a", "lock:of:the:sessions", "sem:9999999999999999999", "session:0"] {
        let mut store = store_of(&keys);
        let (calls, found) = scan_while(&mut store, ("scan", 0), |store, _| {
            if store.run(&words(&format!("del {lock}"))) == Reply::Integer(0) {
                store.run(&words(&format!("set {lock} 1")));
            }
        });
        assert!(calls <= 210 && found.is_superset(&keys), "{calls} calls with {lock}");
    }
}

#[test]
fn keys_that_are_overwritten_during_a_scan_are_returned_in_pages_of_bounded_size() {
    let keys = named((0..500).map(|n| format!("k{n:03}")));
    let mut store = store_of(&keys);
    store.limits.scan_count_max = 40;
    let (_, found) = scan_while(&mut store, ("scan", 5), |store, found| {
        assert!(found.len() <= 10 + 40, "{}", found.len());
        for key in &keys {
            store.run(&["set".into(), key.clone(), "2".into()]);
        }
    });
    assert_eq!(found, keys);
}

#[test]
fn writes_to_other_keys_leave_the_pages_at_their_count() {
    for pause_ms in PAUSES_MS {
        let mut store = store_of(&named((0..1_000).map(|n| format!("k{n:03}"))));
        let (calls, _) = scan_while(&mut store, ("scan", pause_ms), |store, found| {
            assert_eq!(found.len(), 10);
            store.run(&words("incr a"));
        });
        assert_eq!(calls, 100);
    }
}

#[test]
fn a_scan_of_members_ends_while_they_come_and_go() {
    for (add, remove, command) in [
        ("hset k @ v", "hdel k @", "hscan k"),
        ("sadd k @", "srem k @", "sscan k"),
        ("zadd k 1 @", "zrem k @", "zscan k"),
    ] {
        let run = |store: &mut Store, line: &str, n: u64| store.run(&words(&line.replace('@', &format!("m:{n:08}"))));
        let (mut store, mut oldest) = (Store::new(1_000), 0);
        for n in (0..1_000).chain([99_999_999]) {
            run(&mut store, add, n);
        }
        let (calls, found) = scan_while(&mut store, (command, 1), |store, _| {
            for n in oldest..oldest + 20 {
                run(store, remove, n);
                run(store, add, n + 1_000);
            }
            oldest += 20;
        });
        assert!(calls <= 150 && found.contains(&b"m:99999999"[..]), "{calls} calls of {command}");
    }
}

#[test]
fn a_cursor_without_a_start_goes_on_where_it_was() {
    // The release 98191cd9 gives this cursor for the position "c".
    let mut store = store_of(&named(["a", "b", "c", "d"].map(String::from)));
    assert_eq!(page(&mut store, "scan", 2378), (0, vec!["c".into(), "d".into()]));
}
