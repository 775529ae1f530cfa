//! Versions rise within each range, and along each connection.

use std::time::Duration;

use super::{Client, Cluster, apart, cluster, words};

fn version(cluster: &mut Cluster, key: &str) -> u64 {
    words(&Client::at(1, cluster).call(cluster, &format!("KV.VERSION {key}")))[0].parse().unwrap()
}

#[test]
fn they_rise_along_a_connection_although_a_leader_is_ahead() {
    let cluster = &mut cluster();
    let ([(a, fast), (b, _)], _) = apart(cluster);
    cluster.machine(fast).ahead = Duration::from_millis(900);
    for node in 1..=3 {
        cluster.pass(1);
        let client = Client::at(node, cluster);
        for line in [format!("SET {a}1 v"), format!("SET {b}2 v"), format!("MSET {a}3 v {b} v"), format!("SET {b}4 v")]
        {
            client.send(cluster, &line);
        }
        cluster.pass(5);
        assert_eq!(cluster.take_replies(node), ["+OK"; 4]);
        let versions = [(a, 1), (b, 2), (a, 3), (b, 4)].map(|(key, at)| version(cluster, &format!("{key}{at}")));
        assert!(versions.is_sorted_by(|a, b| a < b), "{versions:?}");
    }
}

#[test]
fn a_skipped_scan_leaves_out_no_later_write_of_a_leader_that_is_behind() {
    let cluster = &mut cluster();
    let ([(a, fast), (b, slow)], _) = apart(cluster);
    cluster.machine(fast).ahead = Duration::from_millis(900);
    let mut call = |node, line: &str| words(&Client::at(node, cluster).call(cluster, line)).join(" ");
    call(fast, &format!("HSET {a}old t x"));
    call(fast, "FT.CREATE new SKIPINITIALSCAN SCHEMA t TAG");
    call(slow, &format!("HSET {b}new t x"));
    assert_eq!(call(slow, "FT.SEARCH new * NOCONTENT"), format!(":1 {b}new"));
}

/// Runs a MULTI on `k:a` and another range. A write to `k:b` comes between its evaluation and its Prepare.
fn overtaken(cluster: &mut Cluster, line: &str) -> String {
    let ([(_, leader), _], third) = apart(cluster);
    let (client, other) = (Client::at(third, cluster), Client::at(leader, cluster));
    client.queue(cluster, &[line, "INCR k:z"]);
    cluster.delay(third, leader);
    client.send(cluster, "EXEC");
    cluster.pass(2);
    other.call(cluster, "SET k:b 1");
    cluster.end_delay();
    cluster.pass(5);
    let reply = cluster.take_replies(third).concat();
    assert!(reply.ends_with(":1") && version(cluster, "k:a") > version(cluster, "k:b"), "{reply}");
    reply
}

#[test]
fn an_overtaken_transaction_gets_new_ones_and_keeps_its_chunks() {
    let cluster = &mut cluster();
    overtaken(cluster, "SETRANGE k:a 200000 end");
    assert_eq!(Client::at(1, cluster).call(cluster, "GETRANGE k:a -3 -1"), "$3 end");
}

#[test]
fn a_version_that_a_transaction_returns_is_the_stored_one() {
    for line in ["KV.CAS k:a 0 me", "EVAL redis.call('set','k:a',1);return(redis.call('kv.version','k:a')) 0"] {
        let cluster = &mut cluster();
        let reply = overtaken(cluster, line);
        assert_eq!(words(&reply)[0], version(cluster, "k:a").to_string());
    }
}
