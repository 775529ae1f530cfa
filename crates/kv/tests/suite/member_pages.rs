//! How collections get their pages: older ones, and those that a very large write has changed.

use std::collections::BTreeSet;

use dstore_kv::sweep;
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::{collection, key};

use crate::older_forms::remove_member_pages;
use crate::support::{Store, owner, words};

const SINGLE: u8 = 1;
const PAGES: u8 = 35;
const TOMBSTONES: u8 = 36;

fn run(store: &mut Store, line: &str) -> Reply {
    let reply = store.run(&words(line));
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    reply
}

fn records(store: &Store, table: u8) -> usize {
    let number = |key: &[u8]| Some(collection::decode(key::decode(key).ok()?.sub)?.1);
    store.data.0.keys().filter(|key| number(key) == Some(table)).count()
}

fn listed(pattern: &str, numbers: impl Iterator<Item = usize>) -> String {
    Vec::from_iter(numbers.map(|number| pattern.replace('#', &number.to_string()))).join(" ")
}

fn scanned(store: &mut Store, command: &str) -> BTreeSet<String> {
    let Reply::Array(reply) = run(store, &format!("{command} 0 count 5000")) else { panic!("no array") };
    let Reply::Array(found) = &reply[1] else { panic!("no members") };
    found.iter().map(|member| format!("{member:?}")).collect()
}

fn sweep_all(store: &mut Store) {
    store.now_ms += 5_000;
    let swept = sweep(&store.data, &owner(), store.next_stamp(), 0, 100_000).unwrap();
    store.data.apply(&swept.effects);
    assert!(!swept.more);
}

#[test]
fn writes_convert_an_old_collection_in_small_steps() {
    for (add, member, remove, scan) in
        [("hset", "m# v#", "hdel", "hscan"), ("sadd", "m#", "srem", "sscan"), ("zadd", "# m#", "zrem", "zscan")]
    {
        let mut store = Store::new(1_000);
        run(&mut store, &format!("{add} k {}", listed(member, 0..900)));
        remove_member_pages(&mut store);
        assert_eq!((records(&store, SINGLE), records(&store, PAGES)), (900, 0));
        let before = scanned(&mut store, &format!("{scan} k"));

        for _ in 0..20 {
            let single = records(&store, SINGLE);
            run(&mut store, &format!("{add} k {}", listed(member, 900..901)));
            run(&mut store, &format!("{remove} k m900"));
            assert!(single - records(&store, SINGLE) <= 64);
            run(&mut store, "rename k other");
            run(&mut store, "rename other k");
            sweep_all(&mut store);
            assert_eq!(scanned(&mut store, &format!("{scan} k")), before);
        }
        assert_eq!(records(&store, SINGLE), 0);
    }
}

#[test]
fn the_sweep_converts_no_old_hash() {
    let mut store = Store::new(1_000);
    run(&mut store, &format!("hset k {}", listed("m# v#", 0..900)));
    run(&mut store, "hexpire k 1 fields 1 m1");
    remove_member_pages(&mut store);
    sweep_all(&mut store);
    assert_eq!((records(&store, SINGLE), records(&store, PAGES)), (899, 0));
}

#[test]
fn at_level_20_a_write_to_very_many_pages_stays_small_and_later_writes_merge_it() {
    let (mut limited, mut free) = (Store::new(1_000), Store::new(1_000));
    limited.limit_rewrites(Some(2_000));
    free.limits.rewritten_page_bytes_max = 2_000;
    let mut changed_bytes = |line: &str| {
        let args = words(line);
        let outcome = limited.log(resolve(&args).unwrap(), &args);
        assert_eq!(outcome.reply, run(&mut free, line));
        assert_eq!(scanned(&mut limited, "hscan k"), scanned(&mut free, "hscan k"));
        assert_eq!(records(&free, TOMBSTONES), 0, "at level 21");
        (outcome.changes.iter().map(|change| change.bytes_len()).sum::<usize>(), records(&limited, TOMBSTONES))
    };
    changed_bytes(&format!("hset k {}", listed("m# v#", 0..4_000)));
    for line in [
        format!("hdel k {}", listed("m#", 0..600)),
        format!("hset k {}", listed("m# w#", 300..900)),
        format!("hdel k {}", listed("m#", 500..1_100)),
        format!("hset k {}", listed("m# v#", 4_000..4_600)),
    ] {
        let (bytes, tombstones) = changed_bytes(&line);
        assert!(bytes < 600 * 70 && tombstones > 0, "{bytes} bytes, {tombstones} tombstones");
    }
    for _ in 0..60 {
        changed_bytes("hincrby k counter 1");
    }
    assert_eq!((records(&limited, SINGLE), records(&limited, TOMBSTONES)), (0, 0));
}
