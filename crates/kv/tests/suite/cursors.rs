//! SCAN cursors: a double holds them, any node continues them, and those of earlier versions stay valid.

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
    let reply = store.run(&words(&format!("{command} {cursor} count 37")));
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
fn a_scan_goes_on_when_the_form_of_cursors_changes() {
    for keys in families().into_iter().chain([comb()]) {
        let mut store = store_of(&keys);
        store.state.features.has_short_cursors = false;
        let found = scan(&mut store, "scan", |store, _| store.state.features.has_short_cursors ^= true);
        assert!(found.iter().eq(&keys), "{:?}", keys.last());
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
