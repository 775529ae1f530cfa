//! The long writes of an unsplit range, which its leader evaluates optimistically. This file goes with feature level 20.

use dstore_node::{LEVEL_MIN, NodeLimits};

use super::{begin, with_a_large_set};
use crate::driver::{Driver, limits};

fn driver() -> Driver {
    Driver::at_level_20(NodeLimits { read_bytes_max: 1_600, ..limits() })
}

#[test]
fn a_key_that_is_only_read_counts_as_well() {
    let mut driver = driver();
    let (client, other) = (driver.connect(), driver.connect());
    begin(&mut driver, client);
    driver.settle(other, "SET b late");
    driver.read_all();
    assert_eq!(driver.replies(client), "*4 $-1 $4 late $-1 :1");
}

#[test]
fn a_large_copy_is_logged_in_portions_and_shows_at_once() {
    let (mut driver, client) = with_a_large_set(LEVEL_MIN);
    let (reader, writer) = (driver.connect(), driver.connect());
    driver.request(client, "COPY s t");
    driver.end_turn();
    driver.read_one();
    driver.request(writer, "SADD t other");
    let mut portions = 0;
    while driver.replies(client).is_empty() {
        assert_eq!(driver.call(reader, "SCARD t"), ":0");
        driver.sync_one();
        portions += 1;
    }
    assert!((15..30).contains(&portions), "{portions} portions");
    driver.sync_all();
    assert_eq!(driver.replies(writer), ":1", "it has waited for the copy");
    assert_eq!(driver.settle(reader, "SCARD t"), ":301");
    driver.pass(60_000);
    driver.read_all();
    assert_eq!(driver.records(), 300 + 301 + 2, "nothing was taken for an orphan");
}

#[test]
fn client_kill_ends_it_and_those_who_waited_go_on() {
    let mut driver = driver();
    let (client, other, waiting) = (driver.connect(), driver.connect(), driver.connect());
    begin(&mut driver, client);
    driver.settle(other, "SET n 5");
    driver.read_one();
    assert_eq!(driver.settle(waiting, "INCR n"), "", "it waits for the lock");
    assert_eq!(driver.settle(other, &format!("CLIENT KILL ID {}", client.client())), ":1");
    driver.sync_all();
    assert_eq!(driver.replies(waiting), ":6");
    driver.read_all();
    assert_eq!(driver.replies(client), "");
    assert_eq!(driver.settle(other, "GET n"), "$1 6", "nothing of it was done");
}

#[test]
fn the_sweep_removes_other_keys_while_a_long_write_has_locks() {
    let mut driver = driver();
    let (client, other) = (driver.connect(), driver.connect());
    driver.settle(other, "SET unrelated 1 PX 50");
    begin(&mut driver, client);
    driver.settle(other, "INCR n");
    driver.read_one();
    driver.sync_all();
    assert_eq!(driver.records(), 2);
    driver.pass(300);
    driver.sync_all();
    assert_eq!((driver.records(), driver.replies(client).as_str()), (1, ""));
    driver.read_all();
    assert_eq!(driver.replies(client), "*4 $-1 $-1 $-1 :2");
}

#[test]
fn what_others_change_meanwhile_is_seen_and_then_they_wait_for_its_keys_alone() {
    let mut driver = driver();
    let (client, first, second) = (driver.connect(), driver.connect(), driver.connect());
    begin(&mut driver, client);
    assert_eq!(driver.settle(first, "INCR n"), ":1", "nothing is locked at the first try");
    driver.read_one();
    driver.sync_all();
    assert_eq!(driver.replies(client), "", "it is done again");
    assert_eq!(driver.settle(first, "INCR n"), "", "the key is locked");
    assert_eq!(driver.settle(second, "INCR n"), "");
    let third = driver.connect();
    assert_eq!(driver.settle(third, "INCR m"), ":1", "no other key is");
    assert_eq!(driver.settle(third, "GET n"), "$1 1", "and it can be read");
    driver.read_all();
    assert_eq!(driver.replies(client), "*4 $-1 $-1 $-1 :2");
    assert_eq!([driver.replies(first), driver.replies(second)], [":3", ":4"], "in the order in which they came");
}

#[test]
fn what_was_logged_for_one_who_left_is_swept() {
    let (mut driver, client) = with_a_large_set(LEVEL_MIN);
    driver.request(client, "COPY s t");
    driver.end_turn();
    driver.read_one();
    driver.sync_one();
    assert!(driver.records() > 301);
    driver.node.disconnect(client);
    driver.end_turn();
    driver.sync_all();
    for _ in 0..20 {
        driver.pass(1_000);
        driver.sync_all();
    }
    assert_eq!(driver.records(), 301);
}
