//! Reads that take long: others are served meanwhile, and the answer is that of one moment.

use crate::driver::{Driver, limits};
use bytes::Bytes;
use dstore_node::{JobPurpose, NodeLimits, SYSTEM_RANGE};

const KEYS: usize = 5_000;

fn filled() -> Driver {
    let mut driver = Driver::new();
    let client = driver.connect();
    for first in (0..KEYS).step_by(1_000) {
        let pairs = (first..first + 1_000).flat_map(|n| [format!("key:{n:05}"), "v".to_owned()]);
        let args = [Bytes::from("MSET")].into_iter().chain(pairs.map(Bytes::from)).collect();
        driver.request_args(client, args);
        driver.end_turn();
        driver.sync_all();
    }
    driver.replies(client);
    driver
}

/// Other threads read until the client is answered.
fn read_until_answered(driver: &mut Driver, client: dstore_node::SessionId) -> String {
    loop {
        let reply = driver.replies(client);
        if !reply.is_empty() {
            return reply;
        }
        assert!(driver.submitted.iter().all(|(range, _)| *range == SYSTEM_RANGE), "a read writes nothing");
        driver.read_one();
    }
}

#[test]
fn others_are_served_while_keys_walks_and_what_they_write_does_not_show() {
    let mut driver = filled();
    let (long, other) = (driver.connect(), driver.connect());
    assert_eq!(driver.call(long, "KEYS *"), "", "it has only begun");
    assert_eq!(driver.settle(other, "GET key:00007"), "$1 v");
    assert_eq!(driver.replies(long), "", "there is more to walk over");
    assert_eq!(driver.settle(other, "SET key:99999 new"), "+OK");
    assert_eq!(driver.settle(other, "DEL key:04999"), ":1");
    let reply = read_until_answered(&mut driver, long);
    assert!(reply.starts_with(&format!("*{KEYS} $9 key:00000 ")) && reply.ends_with("key:04999"), "{}", &reply[..80]);
    driver.request(long, "KEYS *");
    driver.end_turn();
    assert!(read_until_answered(&mut driver, long).ends_with("key:99999"));
}

#[test]
fn the_commands_of_a_connection_keep_their_order_around_a_long_read() {
    let mut driver = filled();
    let client = driver.connect();
    for line in ["SET key:0 first", "KEYS key:0", "DEL key:0", "KEYS key:0", "GET key:0"] {
        driver.request(client, line);
    }
    driver.end_turn();
    driver.read_all();
    assert_eq!(driver.replies(client), "+OK | *1 $5 key:0 | :1 | *0 | $-1");
}

#[test]
fn more_long_reads_than_run_at_a_time_are_all_answered() {
    let mut driver = filled();
    let clients: Vec<_> = (0..12).map(|_| driver.connect()).collect();
    for client in &clients {
        driver.request(*client, "KEYS *9");
    }
    driver.end_turn();
    assert_eq!(driver.readings.len(), 2, "as many as may run at a time");
    // One that leaves is not waited for, and neither is what is read for it.
    driver.node.disconnect(clients[0]);
    driver.node.disconnect(clients[3]);
    driver.pass(60);
    for client in clients.into_iter().enumerate().filter(|(at, _)| ![0, 3].contains(at)).map(|(_, client)| client) {
        assert!(read_until_answered(&mut driver, client).starts_with("*500 "));
    }
}

#[test]
fn a_long_read_is_not_given_up_while_it_is_under_way_or_waits_in_line() {
    let mut driver = filled();
    let clients: Vec<_> = (0..3).map(|_| driver.connect()).collect();
    for client in &clients {
        driver.request(*client, "KEYS *9");
    }
    driver.end_turn();
    for _ in 0..200 {
        driver.pass(50);
    }
    for client in clients {
        assert!(read_until_answered(&mut driver, client).starts_with("*500 "));
    }
}

#[test]
fn a_key_whose_deadline_only_the_clock_has_passed_takes_the_log_s_word() {
    let mut driver = filled();
    let client = driver.connect();
    assert_eq!(driver.settle(client, "PEXPIRE key:04000 50"), ":1");
    driver.now.wall_us += 60_000;
    assert_eq!(driver.call(client, "KEYS key:04*"), "");
    driver.read_all();
    assert!(driver.replies(client).starts_with("*999 "));
}

#[test]
fn a_search_with_endless_work_is_refused() {
    let mut driver = Driver::with_limits(limits());
    let client = driver.connect();
    driver.settle(client, "FT.CREATE nested ON JSON SCHEMA $.x TAG");
    driver.settle(client, &format!("JSON.SET deep $ {}{}", "[".repeat(60), "]".repeat(60)));
    assert_eq!(driver.settle(client, &format!("FT.SEARCH nested * RETURN 1 ${}.x", "..*".repeat(12))), "");
    driver.read_all();
    assert!(driver.replies(client).starts_with("-ERR the search takes too much work"));
}

/// A node with an empty cache. A search of `costly` fits into the loop's limit, and one of `huge` does not.
fn with_documents() -> Driver {
    let mut driver = Driver::new();
    let client = driver.connect();
    for (key, bytes) in [("small", 1), ("costly", 200 << 10), ("huge", 2 << 20)] {
        assert_eq!(driver.run(client, &format!("HSET {key} color red pad {}", "x".repeat(bytes))), ":2");
    }
    assert_eq!(driver.run(client, "FT.CREATE all SCHEMA color TAG pad TAG NOINDEX"), "+OK");
    let mut driver = driver.restart_with(NodeLimits { warm_up_records: 0, ..limits() });
    driver.read_all();
    driver
}

#[test]
fn costly_searches_leave_the_loop_only_if_they_come_together() {
    let mut driver = with_documents();
    let clients = Vec::from_iter((0..20).map(|_| driver.connect()));
    // So many clients search in one turn. Returns how many of the searches run on threads at the same time.
    let mut on_threads = |count: usize, key: &str| {
        for client in &clients[..count] {
            driver.request(*client, &format!("FT.SEARCH all * LIMIT 0 0 INKEYS 1 {key}"));
        }
        driver.end_turn();
        let running = driver.readings.iter().filter(|job| job.purpose() == JobPurpose::Search).count();
        driver.read_all();
        for client in &clients[..count] {
            assert_eq!(driver.replies(*client), "*1 :1");
        }
        running
    };
    assert_eq!([1, 1, 1, 5, 20, 1].map(|count| on_threads(count, "costly")), [0, 0, 0, 4, 16, 0]);
    assert_eq!(on_threads(20, "small"), 0);
    assert_eq!(["huge", "small", "huge", "huge", "small", "small"].map(|key| on_threads(1, key)), [1, 0, 1, 1, 1, 0]);
}

#[test]
fn a_search_on_a_thread_does_not_cache_a_document_that_has_changed_meanwhile() {
    let mut driver = with_documents();
    let (searcher, writer) = (driver.connect(), driver.connect());
    assert_eq!(driver.call(searcher, "FT.SEARCH all @color:{red} LIMIT 0 0 INKEYS 2 huge small"), "");
    assert_eq!(driver.settle(writer, "HSET small color blue"), ":0");
    driver.read_all();
    assert_eq!(driver.replies(searcher), "*1 :2");
    assert_eq!(driver.run(writer, "HGET small color"), "$4 blue");
}
