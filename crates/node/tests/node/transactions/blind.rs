//! Writes that do not read their keys. Node 3 has no replica, and node 1 leads all ranges.

use super::fetches::relay;
use super::spread::{cut_cluster, cut_cluster_with};
use super::*;
use crate::driver::limits;

/// The last reply to requests of node 3, and whether they have fetched records.
fn run_remote(cluster: &mut Cluster, lines: &str) -> (String, bool) {
    let (reply, pages) = relay(cluster, lines, |_, _| {});
    (reply, !pages.is_empty())
}

fn conflicts(cluster: &Cluster) -> u64 {
    cluster.machines[&3].node.status().unwrap().transactions.unwrap().counts.conflicts
}

#[test]
fn only_writes_that_depend_on_their_keys_fetch_them() {
    let cluster = &mut cut_cluster();
    for (lines, reply, fetches) in [
        ("MSET a 1 z 1", "+OK", false),
        ("SET a 2; SET z 2 EX 100; SETEX k 100 2; PSETEX b 100000 2", "+OK", false),
        ("MULTI; SET a 3; SET z 3 PX 100000; EXEC", "*2 +OK +OK", false),
        ("MULTI; SET a 4; SET z 4 KEEPTTL; EXEC", "*2 +OK +OK", true),
        ("MSETNX a 5 y 5", ":0", true),
        ("SET a 6; SET k 6; INCR z", ":5", true),
        ("INCR a; SET k 7; SET a 0; SET z 7; INCR a", ":1", true),
        ("MULTI; SET a 8; SET z 8 PXAT 1; EXEC", "*2 +OK +OK", true),
    ] {
        assert_eq!(run_remote(cluster, lines), (reply.into(), fetches), "{lines}");
    }
    assert_eq!(run(cluster, 1, "MGET a b k z"), "*4 $1 8 $1 2 $1 7 $-1");
    assert_eq!(run(cluster, 1, "DBSIZE"), ":3");
}

#[test]
fn the_leader_removes_what_a_blind_write_replaces() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET a old PX 3000; SETRANGE z 300000 end; SET k brief PX 1");
    cluster.pass(2);
    assert_eq!(run_remote(cluster, "MSET a new k new y new z new"), ("+OK".into(), false));
    cluster.pass(1000);
    assert_eq!(run(cluster, 1, "MGET a k y z"), "*4 $3 new $3 new $3 new $3 new");
    assert_eq!(run(cluster, 1, "DBSIZE"), ":4");
    assert_nothing_is_left(cluster);
    let machine = &cluster.machines[&1];
    machine.node.write_back_all().unwrap();
    let span = dstore_storage::layout::key::db_span(0);
    let (mut cursor, mut records) = (machine.engine.scan(&span.start..&span.end, Direction::Forward).unwrap(), 0);
    while cursor.entry().is_some() {
        records += 1;
        cursor.advance().unwrap();
    }
    assert_eq!(records, 4);
}

#[test]
fn a_change_before_the_prepare_is_no_conflict() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "MSET a blind z blind");
    let prepares = take_steps(cluster);
    assert_eq!(run(cluster, 1, "SET a first EX 100"), "+OK");
    let version = run(cluster, 1, "KV.VERSION a");
    heal(cluster);
    deliver(cluster, 1, &prepares);
    assert_eq!((replies(cluster, 3, 1), conflicts(cluster)), (vec!["+OK".to_owned()], 0));
    assert_eq!(run(cluster, 1, "MULTI; GET a; TTL a; DBSIZE; EXEC"), "*3 $5 blind :-1 :2");
    assert!(run(cluster, 1, "KV.VERSION a") > version);
}

#[test]
fn a_blind_write_gets_a_version_of_after_the_deletion_that_it_follows() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET a old");
    withhold_steps(cluster);
    begin(cluster, 3, "MSET a blind z blind");
    let (prepares, deleted_ms) = (take_steps(cluster), cluster.now.wall_ms());
    assert_eq!(run(cluster, 1, "DEL a"), ":1");
    heal(cluster);
    deliver(cluster, 1, &prepares);
    assert_eq!(replies(cluster, 3, 1), ["+OK"]);
    let version = run(cluster, 1, "KV.VERSION a").rsplit([' ', ':']).next().unwrap().parse().unwrap();
    assert!(dstore_storage::layout::Stamp::from_u64(version).ms() > deleted_ms);
}

#[test]
fn a_key_that_the_batch_also_reads_is_validated() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "GET a; SET k 1; SET z 1; SET a blind");
    let prepares = take_steps(cluster);
    assert_eq!(run(cluster, 1, "SET a first"), "+OK");
    heal(cluster);
    deliver(cluster, 1, &prepares);
    assert_eq!(replies(cluster, 3, 4), ["$5 first", "+OK", "+OK", "+OK"]);
}

#[test]
fn keys_of_other_types_and_keys_on_the_disk_are_read_after_all() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "TS.CREATE z LABELS kind heat");
    assert_eq!(run_remote(cluster, "MSET a 1 z 1"), ("+OK".into(), true));
    assert_eq!(run(cluster, 1, "TS.QUERYINDEX kind=heat"), "*0");
    assert_eq!(run_remote(cluster, "MSET a 2 z 2"), ("+OK".into(), true));
    cluster.pass(3000);
    assert_eq!(run_remote(cluster, "MSET a 3 z 3"), ("+OK".into(), false));

    let cluster = &mut cut_cluster_with(NodeLimits { cache_bytes_max: 0, ..limits() });
    run(cluster, 1, "SET a 1 EX 100; SET z 1");
    cluster.machines[&1].node.write_back_all().unwrap();
    cluster.machines[&1].engine.set_cold(1, 1, false);
    assert_eq!(run_remote(cluster, "MSET a 2 z 2"), ("+OK".into(), true));
    assert_eq!(run(cluster, 1, "MULTI; MGET a z; DBSIZE; EXEC"), "*2 *2 $1 2 $1 2 :2");
}

#[test]
fn keys_are_read_for_keyspace_events_and_before_an_upgrade_is_final() {
    let cluster = &mut cut_cluster();
    assert_eq!(run(cluster, 1, "CONFIG SET notify-keyspace-events KEn"), "+OK");
    assert_eq!(run_remote(cluster, "MSET a 1 z 1"), ("+OK".into(), true));
    let cluster = &mut cut_cluster_with(NodeLimits { level_max: dstore_node::LEVEL_MIN, ..limits() });
    assert_eq!(run_remote(cluster, "MSET a 1 z 1"), ("+OK".into(), true));
}
