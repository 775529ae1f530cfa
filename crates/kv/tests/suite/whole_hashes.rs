//! Hashes that are written whole: they take a head and one chunk, and each write logs about as much as it changes.

use dstore_kv::{Meter, Mode, ViewError, sweep};
use dstore_resp::{Reply, resolve};
use dstore_storage::WriteOp;
use dstore_storage::layout::{chunk, key};

use crate::support::{Store, owner, words};

fn run(store: &mut Store, line: &str) -> Reply {
    let reply = store.run(&words(line));
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    reply
}

fn document(name: &str, text_bytes: usize) -> String {
    format!("hset {name} views 1 draft 1 text {}", "x".repeat(text_bytes))
}

/// The number of users' records that a write changes, and the bytes of all its effects.
fn logged(store: &mut Store, line: &str) -> (usize, usize) {
    let args = words(line);
    let (outcome, effects) = store.log_with_effects(resolve(&args).unwrap(), &args);
    assert!(!matches!(outcome.reply, Reply::Error(_)), "{:?}", outcome.reply);
    store.data.check(true);
    let (mut records, mut bytes) = (0, 0);
    for effect in &effects {
        let (written, value_bytes) = match effect {
            WriteOp::Put { key, value } => (key, value.len()),
            WriteOp::Delete { key } => (key, 0),
            WriteOp::DeleteRange { .. } => panic!("no write here empties a database"),
        };
        records += usize::from(key::is_users(written));
        bytes += written.len() + value_bytes;
    }
    (records, bytes)
}

/// The numbers of stored chunks, and of other sub-records.
fn sub_records(store: &Store) -> (usize, usize) {
    let subs = Vec::from_iter(store.data.0.keys().filter_map(|stored| Some(key::decode(stored).ok()?.sub)));
    let chunks = subs.iter().filter(|sub| chunk::decode(sub).is_some()).count();
    (chunks, subs.iter().filter(|sub| !sub.is_empty()).count() - chunks)
}

#[test]
fn a_document_takes_two_records_to_write_and_to_delete() {
    let mut store = Store::new(1_000);
    for removal in ["del k", "pexpireat k 1", "set k string"] {
        for text_bytes in [3_000, 4_000, 2_000] {
            assert_eq!(logged(&mut store, &document("k", text_bytes)).0, 2);
            assert_eq!(run(&mut store, "hstrlen k text"), Reply::Integer(text_bytes as i64));
            assert_eq!(sub_records(&store), (1, 0));
        }
        assert_eq!(logged(&mut store, removal).0, 2);
        assert_eq!((sub_records(&store), store.data.expiry_index()), ((0, 0), Vec::new()));
    }
}

#[test]
fn neither_a_long_deletion_nor_an_expiry_leaves_orphans() {
    let mut store = Store::new(1_000);
    let names = Vec::from_iter((0..1_100).map(|number| format!("k{number}")));
    for name in names.iter().map(String::as_str).chain(["expires"]) {
        run(&mut store, &document(name, 1_100));
    }
    run(&mut store, &format!("del {}", names.join(" ")));
    run(&mut store, "expire expires 1");
    assert_eq!(sub_records(&store), (1, 0));
    store.now_ms += 5_000;
    let swept = sweep(&store.data, &owner(), store.next_stamp(), 0, 100).unwrap();
    store.data.apply(&swept.effects);
    assert_eq!((sub_records(&store), store.data.expiry_index()), ((0, 0), Vec::new()));
}

#[test]
fn a_deadline_logs_only_the_head() {
    let costs = [1_100, 4_000].map(|text_bytes| {
        let mut store = Store::new(1_000);
        run(&mut store, &document("k", text_bytes));
        let fields = run(&mut store, "hgetall k");
        let costs = ["expire k 100", "pexpireat k 900000 gt", "persist k"].map(|line| logged(&mut store, line));
        assert_eq!((run(&mut store, "hgetall k"), sub_records(&store)), (fields, (1, 0)));
        costs
    });
    assert_eq!(costs[0], costs[1]);
    assert!(costs[0].iter().all(|(records, bytes)| *records == 1 && *bytes < 200), "{costs:?}");
}

#[test]
fn a_small_change_moves_the_fields_to_members_once() {
    for line in ["hincrby k views 1", "hset k new 1", "hdel k draft", "hexpire k 50 fields 1 draft", "hdel k text"] {
        let [mut store, mut in_members] = [true, false].map(|is_whole| {
            let mut store = Store::new(1_000);
            run(&mut store, &document("k", 3_000));
            if !is_whole {
                run(&mut store, "hset k other 1");
                run(&mut store, "hdel k other");
            }
            assert_eq!(sub_records(&store), if is_whole { (1, 0) } else { (0, 2) });
            run(&mut store, "expire k 100");
            logged(&mut store, line);
            store
        });
        assert_eq!(sub_records(&store), sub_records(&in_members), "{line}");
        for read in ["hmget k views draft text new", "hlen k", "httl k fields 1 draft", "ttl k", "object encoding k"] {
            assert_eq!(run(&mut store, read), run(&mut in_members, read), "{line}");
        }
        assert!(logged(&mut store, "hincrby k views 1").1 < 200, "{line}");
    }
}

#[test]
fn many_fields_or_bytes_or_a_deadline_of_a_field_need_members() {
    let many = String::from_iter((0..33).map(|number| format!(" f{number} {}", "x".repeat(40))));
    let expiring = format!("hsetex k ex 100 fields 1 text {}", "x".repeat(3_000));
    for line in [document("k", 4_100), format!("hset k{many}"), expiring] {
        for is_rewrite in [false, true] {
            let mut store = Store::new(1_000);
            if is_rewrite {
                run(&mut store, &document("k", 1_100));
            }
            logged(&mut store, &line);
            assert!(matches!(sub_records(&store), (0, 1..)));
        }
    }
}

#[test]
fn copies_keep_the_form_and_the_size() {
    let mut store = Store::new(1_000);
    run(&mut store, &document("a", 3_000));
    let (fields, size) = (run(&mut store, "hgetall a"), run(&mut store, "memory usage a"));
    assert!(matches!(size, Reply::Integer(3_000..3_200)), "{size:?}");
    let restore = "eval return(redis.call('restore','d',0,redis.call('dump','c'))) 0";
    for line in ["copy a b", "rename b c", restore, "swapdb 0 1", "swapdb 0 1"] {
        logged(&mut store, line);
    }
    assert_eq!(sub_records(&store), (3, 0));
    for name in ["a", "c", "d"] {
        assert_eq!(run(&mut store, &format!("hgetall {name}")), fields);
        assert_eq!(run(&mut store, &format!("memory usage {name}")), size);
    }
}

#[test]
fn a_missing_chunk_is_corruption() {
    let mut store = Store::new(1_000);
    run(&mut store, &document("k", 3_000));
    store.data.0.retain(|stored, _| key::is_head(stored) != Ok(false));
    let (args, mode) = (words("hlen k"), Mode::Read { applied: store.applied });
    let result = store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(u64::MAX));
    assert!(matches!(result, Err(ViewError::Corrupt { .. })), "{result:?}");
}
