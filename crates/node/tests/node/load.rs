//! What one client can ask for, and what that costs the others: work is bounded by what it reads, not by the number of commands.

use std::collections::BTreeSet;

use crate::driver::Driver;
use crate::driver::cluster::Cluster;
use bytes::Bytes;
use dstore_node::{SessionId, USER_RANGE};

const MIB: usize = 1 << 20;

/// A node with a value of 2 MiB at `big`, every second bit of which is set.
fn with_big_value() -> (Driver, SessionId) {
    let mut driver = Driver::new();
    let client = driver.connect();
    set(&mut driver, client, "big", 2 * MIB);
    (driver, client)
}

fn set(driver: &mut Driver, client: SessionId, key: &str, bytes: usize) {
    driver.request_args(client, vec![Bytes::from("SET"), Bytes::from(key.to_owned()), vec![b'U'; bytes].into()]);
    driver.end_turn();
    driver.sync_all();
    assert_eq!(driver.replies(client), "+OK");
}

/// MULTI and these lines, up to EXEC, which a turn ends.
fn transaction(driver: &mut Driver, client: SessionId, lines: &[&str]) {
    driver.call(client, "MULTI");
    for line in lines {
        assert_eq!(driver.call(client, line), "+QUEUED");
    }
    driver.request(client, "EXEC");
    driver.end_turn();
}

#[test]
fn a_transaction_that_reads_much_is_done_elsewhere_as_of_one_moment() {
    let (mut driver, client) = with_big_value();
    let other = driver.connect();
    let mut lines = ["BITCOUNT big"; 50];
    lines[49] = "GET k";
    transaction(&mut driver, client, &lines);
    assert_eq!(driver.replies(client), "", "the loop does not do it");
    assert_eq!(driver.settle(other, "SET k v"), "+OK");
    assert_eq!(driver.settle(other, "SET big v"), "+OK");
    assert_eq!(driver.readings.len(), 1);
    driver.read_one();
    assert_eq!(driver.replies(client), format!("*50{} $-1", " :8388608".repeat(49)));
}

#[test]
fn a_long_read_does_not_wait_for_endless_ones() {
    let (mut driver, client) = with_big_value();
    let hostile: Vec<SessionId> = (0..4).map(|_| driver.connect()).collect();
    for hostile in &hostile {
        transaction(&mut driver, *hostile, &["BITCOUNT big"; 200]);
    }
    // None has come to its end when it has read what the first line allows; two begin again.
    (0..3).for_each(|_| driver.read_one());
    let fourth = driver.readings.remove(1).unwrap();
    driver.node.handle_read(driver.now, fourth.run()).unwrap();
    driver.end_turn();
    assert_eq!(driver.readings.len(), 2);
    driver.request(client, "BITCOUNT big");
    driver.end_turn();
    let last = driver.readings.pop_back().unwrap();
    driver.node.handle_read(driver.now, last.run()).unwrap();
    driver.end_turn();
    assert_eq!(driver.replies(client), ":8388608");
    driver.read_all();
    for hostile in hostile {
        assert_eq!(driver.replies(hostile), format!("*200{}", " :8388608".repeat(200)));
    }
}

#[test]
fn a_pipeline_that_reads_much_keeps_its_order_and_others_come_in_between() {
    let (mut driver, client) = with_big_value();
    let other = driver.connect();
    for _ in 0..50 {
        for line in ["BITCOUNT big", "INCR n", "GET n"] {
            driver.request(client, line);
        }
    }
    driver.end_turn();
    let mut answered = 0;
    while !driver.readings.is_empty() || !driver.submitted.is_empty() {
        driver.sync_all();
        assert_eq!(driver.settle(other, "INCR m"), format!(":{}", answered + 1));
        answered += 1;
        if !driver.readings.is_empty() {
            driver.read_one();
        }
    }
    let expected: Vec<String> = (1..=50).map(|n| format!(":8388608 | :{n} | ${} {n}", n.to_string().len())).collect();
    assert_eq!(driver.replies(client), expected.join(" | "));
    assert!(answered >= 50, "{answered} answers in between");
}

#[test]
fn what_waits_in_a_pipeline_behind_long_reads_has_its_time_when_it_is_its_turn() {
    let (mut driver, client) = with_big_value();
    for line in ["BITCOUNT big", "BITCOUNT big", "INCR n"] {
        driver.request(client, line);
    }
    driver.end_turn();
    for _ in 0..2 {
        (0..200).for_each(|_| driver.pass(50));
        driver.read_one();
    }
    driver.pass(50);
    driver.sync_all();
    assert_eq!(driver.replies(client), ":8388608 | :8388608 | :1");
}

#[test]
fn watched_keys_are_compared_where_the_transaction_is_done() {
    let (mut driver, client) = with_big_value();
    let other = driver.connect();
    for (meanwhile, reply) in [("SET unrelated 1", "*2 :8388608 $1 1"), ("SET k 2", "*-1")] {
        driver.settle(client, "SET k 1");
        assert_eq!(driver.settle(client, "WATCH k"), "+OK");
        driver.settle(other, meanwhile);
        transaction(&mut driver, client, &["BITCOUNT big", "GET k"]);
        driver.read_all();
        assert_eq!(driver.replies(client), reply);
    }
    // By the clock alone it has expired: the log decides.
    driver.settle(client, "SET k 1 PX 50");
    assert_eq!(driver.settle(client, "WATCH k"), "+OK");
    driver.now.wall_us += 60_000;
    transaction(&mut driver, client, &["BITCOUNT big"]);
    driver.read_all();
    assert_eq!(driver.replies(client), "*-1");
}

#[test]
fn many_clients_who_want_much_at_once_are_served_in_several_turns() {
    let (mut driver, client) = with_big_value();
    // Just what the loop does itself.
    set(&mut driver, client, "medium", MIB / 2);
    let clients: Vec<SessionId> = (0..100).map(|_| driver.connect()).collect();
    for client in &clients {
        driver.request(*client, "BITCOUNT medium");
    }
    let mut waiting: BTreeSet<SessionId> = clients.into_iter().collect();
    let mut turns = 0;
    while !waiting.is_empty() {
        driver.end_turn();
        let before = waiting.len();
        waiting.retain(|client| driver.replies(*client).is_empty());
        assert!((1..40).contains(&(before - waiting.len())), "{} in one turn", before - waiting.len());
        assert_eq!(driver.node.poll_timeout(driver.now).is_zero(), !waiting.is_empty(), "the next turn comes at once");
        turns += 1;
    }
    assert!(turns > 2, "{turns} turns");
}

#[test]
fn a_long_scan_goes_on_with_the_cursors_that_it_was_given_elsewhere() {
    let mut driver = Driver::new();
    let client = driver.connect();
    // So many that begin alike that only the node can know where a scan is.
    let prefix = "p".repeat(40);
    for first in (0..12_000).step_by(1_000) {
        let pairs = (first..first + 1_000).flat_map(|n| [format!("{prefix}:same:beginning:{n:05}"), "v".to_owned()]);
        let args = ["MSET".to_owned()].into_iter().chain(pairs).map(Bytes::from).collect();
        driver.request_args(client, args);
        driver.end_turn();
        driver.sync_all();
    }
    driver.replies(client);
    let (mut seen, mut cursor, mut elsewhere) = (0, "0".to_owned(), 0);
    loop {
        driver.request(client, &format!("SCAN {cursor} COUNT 4000"));
        driver.end_turn();
        elsewhere += driver.readings.len();
        driver.read_all();
        let reply = driver.replies(client);
        let words: Vec<&str> = reply.split(' ').collect();
        seen += words.iter().filter(|word| word.starts_with(&prefix)).count();
        cursor = words[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen, 12_000);
    assert!(elsewhere >= 2, "{elsewhere} portions were read elsewhere");
}

/// A batch on which a leader fell silent goes to the next one as it is, since no batch can silence it.
#[test]
fn what_one_leader_fell_silent_over_does_not_silence_the_next() {
    let mut cluster = Cluster::of_three();
    let first = cluster.leader(USER_RANGE).unwrap();
    let gateway = [1, 2, 3].into_iter().find(|id| *id != first).unwrap();
    let (client, other) = (cluster.connect(gateway), cluster.connect(gateway));
    cluster.request(gateway, client, &format!("SET big {}", "U".repeat(2 * MIB)));
    for machine in cluster.machines.values_mut() {
        machine.reads_stand_still = true;
    }
    cluster.send(gateway, client, "MULTI");
    (0..200).for_each(|_| cluster.send(gateway, client, "BITCOUNT big"));
    cluster.settle();
    cluster.take_replies(gateway);
    cluster.send(gateway, client, "EXEC");
    cluster.settle();
    assert_eq!(cluster.machines[&first].readings.len(), 1, "the first leader has begun");
    cluster.machine(first).away = true;
    cluster.until("another leads", |cluster| cluster.leader(USER_RANGE).is_some());
    let second = cluster.leader(USER_RANGE).unwrap();
    cluster.until("it has the batch", |cluster| cluster.machines[&second].readings.len() == 1);
    assert_eq!(cluster.take_replies(gateway), Vec::<String>::new());
    for n in 1..=100 {
        assert_eq!(cluster.request(gateway, other, "INCR n"), format!(":{n}"));
    }
    assert_eq!(cluster.leader(USER_RANGE), Some(second));
    cluster.read(second);
    assert_eq!(cluster.take_replies(gateway), [format!("*200{}", " :8388608".repeat(200))]);
}

#[test]
fn an_entry_waits_for_half_of_many_writers_but_not_for_long() {
    for others_come in [true, false] {
        let mut driver = Driver::new();
        let clients: Vec<SessionId> = (0..400).map(|_| driver.connect()).collect();
        let write = |driver: &mut Driver, clients: &[SessionId]| {
            clients.iter().for_each(|client| driver.request(*client, "SET k v"));
            driver.end_turn();
        };
        let is_proposed = |driver: &Driver| driver.submitted.iter().any(|(range, _)| *range == USER_RANGE);
        write(&mut driver, &clients);
        driver.sync_all();
        write(&mut driver, &clients[..196]);
        driver.pass(6);
        assert!(!is_proposed(&driver));
        if others_come {
            write(&mut driver, &clients[196..197]);
        } else {
            driver.pass(1);
        }
        assert!(is_proposed(&driver));
    }
}
