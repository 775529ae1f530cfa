//! A client's own pace causes no error: timeouts run only while the cluster owes an answer.

use std::time::Duration;

use dstore_node::{NodeLimits, SessionId};

use crate::cut_off::cut_off;
use crate::driver::cluster::Cluster;
use crate::driver::limits;

/// Longer than the request timeout of [`start`].
const PAUSE_STEPS: u64 = 150;

/// Three nodes and two ranges, which part at `h`.
fn start() -> Cluster {
    let limits = NodeLimits { request_timeout: Duration::from_secs(1), ..limits() };
    let mut cluster = Cluster::with_limits(limits, &["h"], &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    cluster
}

/// Sends requests, separated by `|`.
fn send(cluster: &mut Cluster, node: u64, client: SessionId, requests: &str) {
    requests.split('|').for_each(|request| cluster.send(node, client, request));
}

fn read_after_pause(cluster: &mut Cluster, node: u64, client: SessionId) {
    cluster.machine(node).node.stall(client);
    cluster.pass(PAUSE_STEPS);
    let now = cluster.now;
    cluster.machine(node).node.go_on(now, client);
}

#[track_caller]
fn assert_all_succeed(cluster: &mut Cluster, node: u64, requests: &str) {
    cluster.pass(20);
    let replies = cluster.take_replies(node);
    let is_complete = replies.len() == requests.split('|').count();
    assert!(is_complete && replies.iter().all(|it| !it.starts_with('-')), "{requests} at node {node}: {replies:?}");
}

#[test]
fn requests_behind_unread_replies_do_not_time_out() {
    let mut cluster = start();
    for node in 1..=3 {
        for requests in [
            "GET a",
            "INCR a|INCR z",
            "WATCH a|MULTI|INCR a|EXEC",
            "EVAL return(redis.call('incr','a')) 1 a",
            "MSET a 1 z 1|MGET a z|DBSIZE",
            "KV.ORDER KEY|INCR a|INCR z|INCR a",
            "RPUSH b x|BLPOP b 0.1",
        ] {
            let client = cluster.connect(node);
            send(&mut cluster, node, client, requests);
            read_after_pause(&mut cluster, node, client);
            assert_all_succeed(&mut cluster, node, requests);
        }
    }
}

#[test]
fn requests_behind_a_wait_that_the_client_asked_for_do_not_time_out() {
    let mut cluster = start();
    for node in 1..=3 {
        for wait in ["BLMOVE b c LEFT LEFT 1.5", "BLMOVE b y LEFT LEFT 1.5", "CLIENT PAUSE 1500", "WAIT 9 1500"] {
            let (client, requests) = (cluster.connect(node), format!("{wait}|INCR a|MSET a 1 z 1"));
            send(&mut cluster, node, client, &requests);
            cluster.pass(PAUSE_STEPS);
            assert_all_succeed(&mut cluster, node, &requests);
        }
    }
}

#[test]
fn a_pause_makes_no_request_slow_and_no_reader_idle() {
    let mut cluster = start();
    let client = cluster.connect(1);
    assert_eq!(cluster.request(1, client, "CONFIG SET timeout 1 slowlog-log-slower-than 1000000"), "+OK");
    cluster.send(1, client, "GET a");
    read_after_pause(&mut cluster, 1, client);
    cluster.pass(PAUSE_STEPS);
    assert_eq!(cluster.take_replies(1), ["$-1"]);
    assert_eq!(cluster.request(1, client, "SLOWLOG LEN"), ":0");
}

#[test]
fn a_request_without_a_quorum_times_out_after_the_pause() {
    let mut cluster = start();
    let client = cluster.connect(1);
    cluster.send(1, client, "GET a");
    cut_off(&mut cluster, 1);
    read_after_pause(&mut cluster, 1, client);
    cluster.pass(PAUSE_STEPS);
    assert!(cluster.take_replies(1)[0].starts_with("-NOQUORUM not executed"));
}
