//! What slow requests have waited for, in one range and across ranges; and the copies of that on other nodes.

use dstore_node::WaitCause::{self, Connection, Flush, Leader, Lock, Peer, Read, Sync, Work};
use dstore_node::{Samples, SlowCommand};

use super::*;
use crate::driver::Driver;

/// Cause, node and milliseconds of each wait of the latest slow request with this command.
#[track_caller]
fn waits_in(samples: &Samples, command: &str) -> Vec<(WaitCause, u64, u64)> {
    let all = samples.iter().flat_map(|sample| &sample.slowest);
    let SlowCommand { waits, took_us, .. } =
        all.filter(|slow| slow.command == command).max_by_key(|slow| slow.at_s).unwrap();
    assert_eq!(waits.iter().map(|wait| wait.us).sum::<u64>(), *took_us);
    waits.iter().map(|wait| (wait.cause(), wait.node, wait.us / 1000)).collect()
}

/// The same as node 2 knows it a second later.
#[track_caller]
fn waits(cluster: &mut Cluster, command: &str) -> Vec<(WaitCause, u64, u64)> {
    cluster.settle();
    cluster.pass(101);
    waits_in(cluster.machine(2).node.samples(), command)
}

/// The disks of the nodes stand still for 100 ms after the requests. Then the first of them goes on.
fn with_slow_disks(cluster: &mut Cluster, nodes: [u64; 2], requests: impl FnOnce(&mut Cluster)) {
    nodes.into_iter().for_each(|node| cluster.machine(node).disk_stands_still = true);
    let until_ms = cluster.now.wall_ms() + 100;
    requests(cluster);
    cluster.until("the time is over", |cluster| cluster.now.wall_ms() >= until_ms);
    for node in nodes {
        cluster.machine(node).disk_stands_still = false;
        cluster.settle();
    }
}

#[test]
fn a_write_waits_for_the_disk_that_completes_its_majority() {
    let cluster = &mut cut_cluster();
    for (command, line) in [("SET", "SET a 1"), ("MSET", "MSET a 1 z 1")] {
        for (gateway, disks) in [(1, [1, 2]), (1, [2, 3]), (3, [1, 2]), (3, [2, 1])] {
            with_slow_disks(cluster, disks, |cluster| _ = begin(cluster, gateway, line));
            assert_eq!(waits(cluster, command), [(Sync, disks[0], 100)], "{line} at {gateway}");
            cluster.pass(250);
        }
    }
}

#[test]
fn a_request_waits_for_the_earlier_ones_of_its_connection() {
    let cluster = &mut cut_cluster();
    with_slow_disks(cluster, [1, 2], |cluster| {
        let client = begin(cluster, 3, "SET a 1");
        cluster.send(3, client, "GET z");
    });
    assert_eq!(waits(cluster, "GET"), [(Connection, 0, 80)]);
    with_slow_disks(cluster, [1, 2], |cluster| _ = begin(cluster, 3, "KV.ORDER KEY; SET a 1; STRLEN z"));
    assert_eq!(waits(cluster, "STRLEN"), [(Connection, 0, 100)]);
}

#[test]
fn a_slow_link_is_not_taken_for_a_slow_disk() {
    let cluster = &mut cut_cluster();
    cluster.machine(3).disk_stands_still = true;
    cluster.delay(1, 2);
    begin(cluster, 1, "SET a 1");
    cluster.machine(2).disk_stands_still = true;
    cluster.end_delay();
    cluster.settle();
    cluster.pass(5);
    cluster.machine(2).disk_stands_still = false;
    assert_eq!(waits(cluster, "SET"), [(Sync, 2, 50), (Peer, 2, 20)]);
}

#[test]
fn a_transaction_waits_for_the_leaders_of_other_nodes() {
    for mut cluster in [cut_cluster(), spread::cut_cluster()] {
        for (command, line) in [("MGET", "MGET a z"), ("MSETNX", "MSETNX a 1 z 1")] {
            cluster.delay(3, 1);
            begin(&mut cluster, 3, line);
            cluster.end_delay();
            assert_eq!(waits(&mut cluster, command), [(Peer, 1, 20)], "{line}");
        }
    }
}

#[test]
fn requests_wait_for_the_locks_of_a_transaction() {
    for (command, line, steps) in [("INCR", "INCR a", 1), ("INCR", "INCR a", 10), ("DEL", "DEL a z", 10)] {
        let cluster = &mut cut_cluster();
        cluster.delay(1, 3);
        begin(cluster, 3, "MSET a 1 z 1");
        begin(cluster, 2, line);
        cluster.pass(steps);
        cluster.end_delay();
        assert_eq!(waits(cluster, command)[0], (Lock, 1, 20 + 10 * steps), "{line}");
    }
}

#[test]
fn requests_wait_for_an_election() {
    let cluster = &mut cut_cluster();
    cluster.machine(1).away = true;
    begin(cluster, 2, "SET a 1");
    begin(cluster, 2, "MSET b 1 z 1");
    assert_eq!(replies(cluster, 2, 2), ["+OK"; 2]);
    for command in ["SET", "MSET"] {
        let waits = waits(cluster, command);
        assert!(matches!(waits[0], (Leader, 0, 500..)), "{command}: {waits:?}");
        // A transaction cannot tell a dead leader from one that makes it wait for a lock.
        assert!(waits.iter().all(|wait| matches!(wait, (Leader, ..) | (Peer | Lock, 1, _))), "{command}: {waits:?}");
    }
}

#[test]
fn requests_wait_for_data_that_is_not_in_memory() {
    let cluster =
        &mut cut_cluster_with(NodeLimits { cache_bytes_max: 0, warm_up_records: 0, ..crate::driver::limits() });
    for (reader, command, line) in [(1, "INCR", "INCR a"), (3, "MGET", "MGET b z")] {
        cluster.machine(reader).engine.set_cold(1, 0, false);
        cluster.machine(reader).reads_stand_still = true;
        begin(cluster, 3, line);
        cluster.machine(reader).engine.set_cold(0, 0, false);
        cluster.read(reader);
        assert_eq!(waits(cluster, command), [(Read, reader, 20)], "{line}");
    }
}

#[test]
fn a_single_node_names_its_work_its_engine_and_a_disk_that_never_answers() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.request(client, "GET a");
    driver.pass(30);
    driver.engine.refuse_writes(1);
    assert_eq!(driver.settle(client, "INCR a"), "$-1");
    driver.pass(40);
    assert_eq!(driver.call(client, "SET a 1"), ":1");
    (0..1200).for_each(|_| driver.pass(10));
    assert!(driver.replies(client).starts_with("-UNCERTAIN"));
    assert_eq!(waits_in(driver.node.samples(), "GET"), [(Work, 7, 30)]);
    assert_eq!(waits_in(driver.node.samples(), "INCR"), [(Flush, 7, 40)]);
    let waits = waits_in(driver.node.samples(), "SET");
    assert!(matches!(waits[0], (Sync, 7, 4000..)), "{waits:?}");
}

#[test]
fn a_flood_is_counted_and_displaces_neither_earlier_nor_slower_requests() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.pass(1);
    for (line, count, took_ms, pause_ms) in
        [("GET early", 1, 11, 10_000), ("GET worst", 1, 90, 1), ("GET flood", 500, 20, 1000)]
    {
        (0..count).for_each(|_| driver.request(client, line));
        driver.pass(took_ms);
        driver.pass(1);
        driver.pass(pause_ms);
    }
    let samples = || driver.node.samples().iter();
    let keys = Vec::from_iter(samples().flat_map(|sample| &sample.slowest).filter_map(|slow| slow.key.clone()));
    assert_eq!(keys, ["early", "worst", "flood", "flood", "flood"]);
    assert_eq!(samples().map(|sample| sample.slow_count).sum::<u64>(), 502);
}

#[test]
fn the_history_outlives_a_restart_of_each_node() {
    let cluster = &mut Cluster::of_three();
    cluster.pass(200);
    with_slow_disks(cluster, [1, 2], |cluster| _ = begin(cluster, 3, "SET a 1"));
    cluster.pass(1100);
    for (node, address) in NODES.into_iter().rev() {
        cluster.restart(node, address, node == 1);
        cluster.back(node);
        cluster.pass(400);
    }
    for machine in cluster.machines.values() {
        assert_eq!(waits_in(machine.node.samples(), "SET"), [(Sync, 1, 100)]);
        assert_eq!(machine.node.samples().iter().flat_map(|sample| &sample.writes).sum::<u64>(), 1);
    }
}
