//! Requests that are too large for one message between nodes, and heavy requests that lose their leaders.

use dstore_node::{LEVEL_MIN, NodeLimits, SessionId, USER_RANGE};
use dstore_wire::upload::UPLOAD;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

fn with_small_parts(limits: NodeLimits) -> Cluster {
    Cluster::grown_to_three(NodeLimits { request_part_bytes: 1_000, ..limits })
}

#[test]
fn a_large_command_and_a_large_multi_go_to_the_leader_in_parts() {
    let (mut cluster, value) = (with_small_parts(limits()), "v".repeat(50_000));
    let (client, before) = (cluster.connect(2), cluster.messages);
    assert_eq!(cluster.request(2, client, &format!("SET key {value}")), "+OK");
    assert!(cluster.messages - before > 100);
    let members = Vec::from_iter((0..2_000).map(|number| number.to_string())).join(" ");
    for line in [&format!("WATCH key {members}"), "MULTI", &format!("SADD set {members}"), "GET key"] {
        cluster.request(2, client, line);
    }
    assert_eq!(cluster.request(2, client, "EXEC"), format!("*2 :2000 $50000 {value}"));
}

#[test]
fn nothing_is_uploaded_while_the_last_release_may_lead() {
    let mut cluster = with_small_parts(NodeLimits { level_max: LEVEL_MIN, ..limits() });
    cluster.ignored_calls = Some((1, UPLOAD.number));
    let client = cluster.connect(2);
    assert_eq!(cluster.request(2, client, &format!("SET key {}", "v".repeat(50_000))), "+OK");
}

#[test]
fn uploads_wait_for_the_memory_of_the_leader() {
    let mut cluster = with_small_parts(NodeLimits { multi_bytes_max: 25_000, ..limits() });
    for _ in 0..10 {
        let client = cluster.connect(2);
        cluster.send(2, client, &format!("APPEND key {}", "v".repeat(10_000)));
    }
    cluster.settle();
    assert_eq!(cluster.take_replies(2), [":10000", ":20000"]);
    cluster.pass(50);
    assert_eq!(cluster.take_replies(2), Vec::from_iter((3..=10).map(|count| format!(":{count}0000"))));
}

#[test]
fn an_upload_follows_a_new_leader_and_is_executed_once() {
    let mut cluster = with_small_parts(limits());
    cluster.ignored_calls = Some((1, UPLOAD.number));
    let clients = [2, 3].map(|node| (node, cluster.connect(node)));
    for (node, client) in clients {
        cluster.send(node, client, &format!("APPEND key{node} {}", "v".repeat(10_000)));
    }
    cluster.settle();
    cluster.machine(1).away = true;
    cluster.pass(300);
    for (node, client) in clients {
        cluster.break_calls(node);
        cluster.pass(5);
        assert_eq!(cluster.take_replies(node), [":10000"]);
        assert_eq!(cluster.request(node, client, &format!("STRLEN key{node}")), ":10000");
    }
}

#[test]
fn an_upload_that_never_ends_was_not_executed() {
    let mut cluster = with_small_parts(limits());
    cluster.ignored_calls = Some((1, UPLOAD.number));
    let client = cluster.connect(2);
    let reply = cluster.request(2, client, &format!("SET key {}", "v".repeat(10_000)));
    assert!(reply.starts_with("-NOQUORUM not executed"), "{reply}");
}

/// The node of the clients. It never leads.
const GATEWAY: u64 = 4;

/// Three voters and a fourth node, whose requests have much time.
fn with_gateway(limits: NodeLimits) -> Cluster {
    let mut cluster = Cluster::grown_to_three(NodeLimits { request_timeout: 6 * limits.request_timeout, ..limits });
    cluster.join(GATEWAY, "four:1");
    let client = cluster.connect(GATEWAY);
    assert_eq!(cluster.request(GATEWAY, client, "MSET a 1 b 1 c 1"), "+OK");
    cluster
}

/// Cuts the leader off until another is elected.
fn lose_leader(cluster: &mut Cluster) {
    let old = cluster.leader(USER_RANGE).unwrap();
    cluster.machine(old).away = true;
    cluster.until("another leads", |cluster| cluster.leader(USER_RANGE).is_some_and(|new| new != old));
    cluster.back(old);
    cluster.pass(150);
}

fn begin(cluster: &mut Cluster, line: &str) -> SessionId {
    let client = cluster.connect(GATEWAY);
    cluster.send(GATEWAY, client, line);
    client
}

#[test]
fn a_large_request_is_not_sent_to_a_third_leader_but_small_and_blocking_ones_are() {
    let mut cluster = with_gateway(limits());
    cluster.loses_answers = true;
    let large = begin(&mut cluster, &format!("SET key {}", "v".repeat(1_100_000)));
    begin(&mut cluster, "INCR n");
    let keys = Vec::from_iter((0..1_100).map(|number| format!("{number:01000}")));
    begin(&mut cluster, &format!("BLPOP jobs {} 0", keys.join(" ")));
    cluster.pass(5);
    lose_leader(&mut cluster);
    assert_eq!(cluster.take_replies(GATEWAY), [""; 0]);
    lose_leader(&mut cluster);
    let replies = cluster.take_replies(GATEWAY);
    assert!(matches!(&replies[..], [it] if it.starts_with("-UNCERTAIN") && it.contains("two leaders")), "{replies:?}");
    assert_eq!(cluster.machine(GATEWAY).closed, [large]);
    cluster.loses_answers = false;
    lose_leader(&mut cluster);
    assert_eq!(cluster.take_replies(GATEWAY), [":1"]);
    cluster.break_calls(GATEWAY);
    begin(&mut cluster, "RPUSH jobs job");
    cluster.pass(100);
    let replies = cluster.take_replies(GATEWAY);
    assert!(replies.contains(&"*2 $4 jobs $3 job".to_owned()), "{replies:?}");
}

#[test]
fn a_long_write_burdens_no_leader_and_outlives_several() {
    let mut cluster = with_gateway(NodeLimits { read_bytes_max: 20_000, ..limits() });
    let client = cluster.connect(GATEWAY);
    for line in ["MULTI"].into_iter().chain(["INCR a"; 100]) {
        cluster.request(GATEWAY, client, line);
    }
    cluster.machine(GATEWAY).reads_stand_still = true;
    cluster.send(GATEWAY, client, "EXEC");
    cluster.pass(100);
    assert_eq!([1, 2, 3, GATEWAY].map(|node| cluster.machine(node).readings.len()), [0, 0, 0, 1]);
    lose_leader(&mut cluster);
    assert_eq!(cluster.take_replies(GATEWAY), [""; 0]);
    lose_leader(&mut cluster);
    cluster.read(GATEWAY);
    cluster.pass(300);
    let replies = cluster.take_replies(GATEWAY);
    assert!(matches!(&replies[..], [reply] if reply.starts_with("*100 :2 :3")), "{replies:?}");
    assert_eq!(cluster.request(GATEWAY, client, "GET a"), "$3 101");
}
