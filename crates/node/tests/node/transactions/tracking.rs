//! A client that caches keys hears of a transaction as it would of a write to one range.

use super::*;

/// A client of node 3 turns tracking on, and sends further requests.
fn track(cluster: &mut Cluster, rest: &str) -> SessionId {
    let client = begin(cluster, 3, &format!("HELLO 3; CLIENT TRACKING ON{rest}"));
    replies(cluster, 3, 1 + rest.split("; ").count());
    cluster.pass(10);
    client
}

#[test]
fn the_write_of_another_client_is_one_message() {
    let cluster = &mut cut_cluster();
    track(cluster, " BCAST");
    for (write, keys) in [
        ("MSET a 1 m 2 z 3", "*3 $1 a $1 m $1 z"),
        ("MULTI; GET a; INCR m; INCR z; EXEC", "*2 $1 m $1 z"),
        ("EVAL redis.call('incr','a')redis.call('incr','z') 0", "*2 $1 a $1 z"),
        ("FLUSHALL", "_"),
        ("FLUSHALL", "_"),
    ] {
        run(cluster, 2, write);
        assert_eq!(cluster.take_replies(3), [format!(">2 $10 invalidate {keys}")], "{write}");
        cluster.pass(20);
    }
    assert_eq!(cluster.take_replies(3), [""; 0]);
}

#[test]
fn no_invalidation_of_a_flush_comes_after_its_reply() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "MSET a 1 z 1");
    track(cluster, "; MGET a z");
    let other = cluster.connect(3);
    cluster.send(3, other, "FLUSHDB");
    cluster.settle();
    assert_eq!(cluster.take_replies(3), [">2 $10 invalidate _", "+OK"]);
}

#[test]
fn a_range_that_cannot_finish_holds_back_no_invalidation_of_another() {
    let cluster = &mut cut_cluster();
    track(cluster, "; MGET a z");
    let other = cluster.connect(2);
    cluster.send(2, other, "MSET a 1 z 1");
    cluster.settle();
    assert_eq!(cluster.take_replies(2), ["+OK"]);
    silence_range_4(cluster);
    cluster.pass(12);
    assert_eq!(cluster.take_replies(3), [">2 $10 invalidate *1 $1 a"]);
    heal(cluster);
    assert_eq!(replies(cluster, 3, 1), [">2 $10 invalidate *1 $1 z"]);
}

#[test]
fn a_blocked_move_has_its_reply_before_the_invalidation_of_its_destination() {
    for source in ["y", "a"] {
        let cluster = &mut cut_cluster();
        let client = track(cluster, " BCAST PREFIX z");
        cluster.send(3, client, &format!("BLMOVE {source} z LEFT LEFT 0"));
        cluster.pass(2);
        run(cluster, 2, "RPUSH z other");
        cluster.pass(12);
        assert_eq!(cluster.take_replies(3), [">2 $10 invalidate *1 $1 z"], "{source}");
        run(cluster, 2, &format!("RPUSH {source} job"));
        assert_eq!(cluster.take_replies(3), ["$3 job", ">2 $10 invalidate *1 $1 z"], "{source}");
    }
}

#[test]
fn a_client_that_has_just_reconnected_keeps_its_cache_over_a_split() {
    let cluster = &mut cut_cluster();
    let before = track(cluster, "");
    cluster.machine(3).node.disconnect(before);
    cluster.pass(1);
    cluster.withholds = |_, _, method, _| method == dstore_wire::placement::SUBSCRIPTION.number;
    track(cluster, "; GET z");
    split(cluster, "x");
    cluster.pass(10);
    assert_eq!(cluster.take_replies(3), [""; 0]);
}
