//! Work on data that is not in memory: it waits elsewhere, others are served, and it is done once and whole.

use std::collections::BTreeSet;

use crate::driver::{Driver, limits};
use dstore_node::NodeLimits;

/// A node with `key:0` to `key:9`, each holding its number, of which nothing is in memory.
fn cold() -> Driver {
    let mut driver = Driver::new();
    let client = driver.connect();
    for n in 0..10 {
        assert_eq!(driver.settle(client, &format!("SET key:{n} {n}")), "+OK");
    }
    let mut driver = driver.lose_power(1);
    set_cold(&driver, true);
    driver.end_turn();
    driver.sync_all();
    driver
}

/// What is read from now on is in memory, or is not.
fn set_cold(driver: &Driver, cold: bool) {
    driver.engine.set_cold(u64::from(cold), 0, false);
}

#[test]
fn a_read_waits_elsewhere_and_others_are_served() {
    let mut driver = cold();
    let (waiting, other) = (driver.connect(), driver.connect());
    assert_eq!(driver.call(waiting, "GET key:1"), "");
    assert_eq!(driver.readings.len(), 1);
    set_cold(&driver, false);
    assert_eq!(driver.settle(other, "GET key:2"), "$1 2");
    assert_eq!(driver.settle(other, "SET key:1 new"), "+OK");
    driver.read_one();
    assert_eq!(driver.replies(waiting), "$3 new", "it was granted the state of then, or a later one");
}

#[test]
fn the_engine_is_not_asked_again_for_what_a_prefetch_has_read() {
    let mut driver = cold();
    let client = driver.connect();
    driver.request(client, "GET key:1");
    assert_eq!(driver.call(client, "GET key:2"), "");
    driver.read_one();
    assert_eq!(driver.replies(client), "$1 1 | $1 2");
    assert!(driver.readings.is_empty());
}

/// The engine refuses every lookup of the loop, so a second read of any record would take a second prefetch.
#[test]
fn each_record_of_a_long_cold_pipeline_is_read_once() {
    for (name, reply) in [("GET", "$1 7"), ("INCR", ":8")] {
        let mut driver = Driver::new();
        let client = driver.connect();
        let pairs = String::from_iter((0..500).map(|number| format!(" key:{number} 7")));
        assert_eq!(driver.settle(client, &format!("MSET{pairs}")), "+OK");
        let mut driver = driver.lose_power(1);
        set_cold(&driver, true);
        let client = driver.connect();
        assert_eq!(driver.settle(client, "PING"), "+PONG");
        (0..500).for_each(|number| driver.request(client, &format!("{name} key:{number}")));
        driver.end_turn();
        assert_eq!(driver.readings.len(), 1);
        driver.read_one();
        driver.sync_all();
        assert_eq!(driver.replies(client), vec![reply; 500].join(" | "));
        assert!(driver.readings.is_empty());
    }
}

#[test]
fn what_is_still_not_in_memory_after_three_prefetches_is_waited_for() {
    let mut driver = cold().restart_with(NodeLimits { cache_bytes_max: 0, ..limits() });
    set_cold(&driver, true);
    let client = driver.connect();
    driver.request(client, "GET key:1");
    assert_eq!(driver.call(client, "GET key:2"), "");
    driver.read_one();
    driver.read_one();
    assert_eq!(driver.replies(client), "");
    driver.read_one();
    assert_eq!(driver.replies(client), "$1 1 | $1 2");
    assert!(driver.readings.is_empty());
}

/// The replies to a read after one prefetch, and after all further ones. `write` is applied before the read arrives, and has not reached the engine.
fn prefetched_after(write: &str, read: &str, meanwhile: impl FnOnce(&mut Driver)) -> (String, String) {
    let mut driver = cold().restart_with(NodeLimits { write_buffer_records_max: 100, ..limits() });
    let (reader, writer) = (driver.connect(), driver.connect());
    set_cold(&driver, false);
    driver.settle(writer, write);
    set_cold(&driver, true);
    assert_eq!(driver.call(reader, read), "");
    meanwhile(&mut driver);
    driver.read_one();
    let at_once = driver.replies(reader);
    driver.read_all();
    (at_once, driver.replies(reader))
}

#[test]
fn a_single_read_is_answered_by_its_prefetch() {
    for (write, read, answer) in [
        ("SET key:2 new", "GET key:1", "$1 1"),
        ("SET key:3 new", "KV.RANGE key:1 z LIMIT 2 KEYSONLY", "*2 $5 key:1 $5 key:2"),
        ("SET key:7 new", "KV.RANGE a z LIMIT 2 KEYSONLY REVERSE", "*2 $5 key:9 $5 key:8"),
    ] {
        assert_eq!(prefetched_after(write, read, |_| {}), (answer.to_owned(), String::new()), "{read}");
    }
}

#[test]
fn random_keys_differ_although_they_are_not_in_memory() {
    let mut driver = cold();
    let client = driver.connect();
    let mut keys = BTreeSet::new();
    for _ in 0..20 {
        assert_eq!(driver.call(client, "RANDOMKEY"), "");
        driver.read_all();
        keys.insert(driver.replies(client));
    }
    assert!(keys.len() > 1, "{keys:?}");
}

#[test]
fn a_prefetch_that_has_missed_a_write_does_not_answer() {
    for (write, read, answer) in [
        ("SET key:2 new", "MGET key:1 key:2", "*2 $1 1 $3 new"),
        ("SET absent new", "MGET key:1 absent", "*2 $1 1 $3 new"),
        ("DEL key:2", "KV.RANGE key:1 z LIMIT 2 KEYSONLY", "*2 $5 key:1 $5 key:3"),
        ("SET key:11 new", "KV.RANGE key:1 z LIMIT 2 KEYSONLY", "*2 $5 key:1 $6 key:11"),
        ("DEL key:8", "KV.RANGE a z LIMIT 2 KEYSONLY REVERSE", "*2 $5 key:9 $5 key:7"),
        ("SET last new", "KV.RANGE key:9 z KEYSONLY", "*2 $5 key:9 $4 last"),
    ] {
        // The read runs again. The prefetch has cached an MGET's other key, but a scan needs a second prefetch.
        let (at_once, later) = if read.starts_with("MGET") { (answer, "") } else { ("", answer) };
        let expected = (at_once.to_owned(), later.to_owned());
        assert_eq!(prefetched_after(write, read, |_| {}), expected, "{read}");
        // The write reaches the engine, but not the frozen view of the prefetch.
        assert_eq!(prefetched_after(write, read, |driver| driver.pass(2_000)), expected, "{read}, settled");
    }
}

#[test]
fn commands_of_a_connection_keep_their_order_whatever_waits() {
    let mut driver = cold();
    let client = driver.connect();
    for line in ["INCR key:1", "GET key:1", "APPEND key:2 x", "MGET key:1 key:2 key:3", "DEL key:2", "EXISTS key:2"] {
        driver.request(client, line);
    }
    driver.end_turn();
    driver.read_all();
    assert_eq!(driver.replies(client), ":2 | $1 2 | :2 | *3 $1 2 $2 2x $1 3 | :1 | :0");
}

#[test]
fn a_block_that_finds_something_not_in_memory_half_way_leaves_no_half() {
    let mut driver = cold();
    let (client, other) = (driver.connect(), driver.connect());
    set_cold(&driver, false);
    // Of what the block needs this alone is in the cache of records.
    assert_eq!(driver.call(other, "GET key:1"), "$1 1");
    set_cold(&driver, true);
    for line in ["MULTI", "APPEND key:1 x", "APPEND key:2 x"] {
        driver.request(client, line);
    }
    assert_eq!(driver.call(client, "EXEC"), "+OK | +QUEUED | +QUEUED");
    driver.sync_all();
    set_cold(&driver, false);
    assert_eq!(driver.settle(other, "MGET key:1 key:2"), "*2 $1 1 $1 2");
    set_cold(&driver, true);
    driver.read_all();
    assert_eq!(driver.replies(client), "*2 :2 :2");
    set_cold(&driver, false);
    assert_eq!(driver.settle(other, "MGET key:1 key:2"), "*2 $2 1x $2 2x");
}

#[test]
fn expired_keys_that_are_not_in_memory_are_removed_all_the_same() {
    let mut driver = cold();
    let client = driver.connect();
    set_cold(&driver, false);
    for n in 0..10 {
        assert_eq!(driver.settle(client, &format!("PEXPIRE key:{n} 50")), ":1");
    }
    set_cold(&driver, true);
    for _ in 0..10 {
        driver.pass(100);
        driver.read_all();
    }
    set_cold(&driver, false);
    assert_eq!(driver.settle(client, "DBSIZE"), ":0");
}

#[test]
fn a_sweep_goes_on_soon_after_its_prefetch() {
    let mut driver = cold();
    let client = driver.connect();
    set_cold(&driver, false);
    assert_eq!(driver.settle(client, "PEXPIRE key:0 50"), ":1");
    let mut driver = driver.lose_power(2);
    set_cold(&driver, true);
    driver.end_turn();
    driver.read_all();
    let client = driver.connect();
    // The first step starts the sweep. The others are together shorter than the pause of a sweep that waits.
    for (ms, keys) in [(100, Some(":10")), (2, None), (2, None), (2, None), (2, Some(":9"))] {
        set_cold(&driver, true);
        driver.pass(ms);
        driver.read_all();
        set_cold(&driver, false);
        if let Some(keys) = keys {
            assert_eq!(driver.settle(client, "DBSIZE"), keys);
        }
    }
}

#[test]
fn a_blocked_client_is_looked_at_again_when_its_keys_are_in_memory() {
    let mut driver = Driver::with_limits(NodeLimits { cache_bytes_max: 0, ..limits() });
    let (waiting, other) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(waiting, "BLPOP none q 0"), "");
    // What was read once is in memory.
    driver.engine.set_cold(1, 0, true);
    assert_eq!(driver.settle(other, "RPUSH q 1 2"), "");
    driver.read_one();
    driver.sync_all();
    assert_eq!((driver.replies(other), driver.replies(waiting)), (":2".to_owned(), String::new()));
    assert_eq!(driver.readings.len(), 1, "another thread looks for the first of its keys");
    driver.read_all();
    assert_eq!(driver.replies(waiting), "*2 $1 q $1 1");
}

#[test]
fn keys_to_evict_are_read_elsewhere() {
    let mut driver = cold();
    let client = driver.connect();
    set_cold(&driver, false);
    driver.settle(client, "CONFIG SET maxmemory 300 maxmemory-policy allkeys-random");
    driver.engine.set_cold(1, 0, true);
    let mut reads = 0;
    for _ in 0..50 {
        driver.pass(100);
        reads += driver.readings.len();
        driver.read_all();
    }
    set_cold(&driver, false);
    let left: u64 = driver.settle(client, "DBSIZE")[1..].parse().unwrap();
    assert!((1..9).contains(&left), "{left} keys of 80 bytes are left");
    assert!(reads > 2, "{reads} reads");
}

#[test]
fn a_client_who_left_is_not_written_for() {
    let mut driver = cold();
    let (client, other) = (driver.connect(), driver.connect());
    assert_eq!(driver.call(client, "INCR key:1"), "");
    driver.node.disconnect(client);
    driver.read_all();
    set_cold(&driver, false);
    assert_eq!(driver.settle(other, "GET key:1"), "$1 1");
}

#[test]
fn a_scan_goes_on_where_it_was() {
    let mut driver = cold();
    let client = driver.connect();
    let mut seen = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let reply = driver.run(client, &format!("SCAN {cursor} COUNT 3"));
        let words: Vec<&str> = reply.split(' ').collect();
        seen.extend(words.iter().filter(|word| word.starts_with("key:")).map(|word| (*word).to_owned()));
        cursor = words[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen, (0..10).map(|n| format!("key:{n}")).collect::<Vec<_>>());
}
