//! Requests that are too large to be sent to a leader, and heavy requests that lose their leaders.

use dstore_node::{LEVEL_MIN, NodeLimits, SessionId, USER_RANGE};
use dstore_wire::messages::EXECUTE;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

fn numbers(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| number.to_string())).join(" ")
}

#[test]
fn large_requests_run_at_their_own_node_and_travel_to_no_leader() {
    let mut cluster = Cluster::grown_to_three(NodeLimits { forwarded_bytes_max: 1_000, ..limits() });
    cluster.ignored_calls = Some((1, EXECUTE.number));
    let (client, value, members) = (cluster.connect(2), "v".repeat(50_000), numbers(2_000));
    assert_eq!(cluster.request(2, client, &format!("SET key {value}")), "+OK");
    for line in [&format!("WATCH key {members}"), "MULTI", &format!("SADD set {members}"), "GET key"] {
        cluster.request(2, client, line);
    }
    assert_eq!(cluster.request(2, client, "EXEC"), format!("*2 :2000 $50000 {value}"));
    assert_eq!(cluster.request(2, client, &format!("EXISTS set key {members}")), ":2");
    assert_eq!(cluster.request(2, client, &format!("DEL set {}", numbers(60_000))), ":1");
}

#[test]
fn the_watched_keys_of_a_pipelined_multi_count_towards_its_size() {
    let mut cluster = Cluster::grown_to_three(NodeLimits { forwarded_bytes_max: 1_000, ..limits() });
    let client = cluster.connect(2);
    assert_eq!(cluster.request(2, client, &format!("WATCH {}", numbers(2_000))), "+OK");
    cluster.ignored_calls = Some((1, EXECUTE.number));
    ["MULTI", "INCR n", "EXEC", "GET n"].into_iter().for_each(|line| cluster.send(2, client, line));
    cluster.pass(20);
    assert_eq!(cluster.take_replies(2), ["+OK", "+QUEUED", "*1 :1"]);
}

#[test]
fn a_cluster_that_has_never_split_forwards_large_requests() {
    let limits = NodeLimits { forwarded_bytes_max: 1_000, level_max: LEVEL_MIN, ..limits() };
    let mut cluster = Cluster::grown_to_three(limits);
    let client = cluster.connect(2);
    assert_eq!(cluster.request(2, client, &format!("SET key {}", "v".repeat(50_000))), "+OK");
}

#[test]
fn a_member_that_no_entry_can_hold_is_refused_and_a_string_of_that_size_is_not() {
    let mut cluster = Cluster::grown_to_three(NodeLimits { entry_bytes_max: 1 << 20, ..limits() });
    let (client, value) = (cluster.connect(2), "v".repeat(2 << 20));
    for command in ["HSET k field", "RPUSH k", "XADD k * field"] {
        let reply = cluster.request(2, client, &format!("{command} {value}"));
        assert!(reply.starts_with("-ERR the changes are too large for one log entry"), "{command}: {reply:.100}");
    }
    assert_eq!(cluster.request(2, client, &format!("APPEND k {value}")), format!(":{}", value.len()));
}

#[test]
fn a_connection_watches_any_number_of_keys_that_its_memory_holds() {
    let transact = |limits, watches: &[String]| {
        let mut cluster = Cluster::with_limits(limits, &[], &[(1, "one:1")]);
        cluster.pass(100);
        let client = cluster.connect(1);
        let watched = Vec::from_iter(watches.iter().map(|keys| cluster.request(1, client, &format!("WATCH {keys}"))));
        let replies = ["MULTI", "INCR n", "EXEC"].map(|line| cluster.request(1, client, line));
        format!("{} {}", watched.last().unwrap(), replies[2])
    };
    // These keys would not fit into one entry.
    assert_eq!(transact(NodeLimits { entry_bytes_max: 1 << 20, ..limits() }, &[numbers(250_000)]), "+OK *1 :1");
    let small = || NodeLimits { multi_bytes_max: 200_000, ..limits() };
    assert_eq!(transact(small(), &vec![numbers(1_000); 9]), "+OK *1 :1", "a key that is watched again counts once");
    let refused = "-ERR the watched keys take more than 200000 bytes (request_bytes_max) *-1";
    assert_eq!(transact(small(), &[numbers(5_000), "k".into()]), refused);
}

#[test]
fn one_of_many_watched_keys_decides_the_exec() {
    let limits = NodeLimits { forwarded_bytes_max: 1_000, ..limits() };
    let cases: [(&[&str], u64, &str); 9] = [
        (&[], 0, "*1 :1"),
        (&["SET beside v", "DEL beside", "GET 10"], 0, "*1 :1"),
        (&["SET 10 other"], 0, "*-1"),
        (&["SET 998 other"], 0, "*-1"),
        (&["DEL 998"], 0, "*-1"),
        (&["SET 1501 new"], 0, "*-1"),
        (&["SET 1501 new", "DEL 1501"], 0, "*-1"),
        (&["SET 999 new", "DEL 999"], 0, "*-1"),
        (&[], 600, "*-1"),
    ];
    for (meanwhile, steps, expected) in cases {
        let mut cluster = Cluster::with_limits(limits.clone(), &["5"], &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
        (1..=3).for_each(|node| cluster.back(node));
        cluster.pass(400);
        let (client, other) = (cluster.connect(2), cluster.connect(3));
        // The even keys below 1,000 exist.
        for line in [&format!("MSET {}", numbers(1_000)), "EXPIRE 20 900", "EXPIRE 22 5", "EXPIRE 24 900"] {
            cluster.request(3, other, line);
        }
        assert_eq!(cluster.request(2, client, &format!("WATCH {}", numbers(2_000))), "+OK");
        meanwhile.iter().for_each(|line| _ = cluster.request(3, other, line));
        cluster.pass(steps);
        let replies = ["MULTI", "INCR n", "EXEC"].map(|line| cluster.request(2, client, line));
        assert_eq!(replies[2], expected, "{meanwhile:?} in {steps} steps");
    }
}

#[test]
fn an_exec_does_nothing_if_its_watch_has_failed() {
    let mut cluster = Cluster::grown_to_three(limits());
    let client = cluster.connect(2);
    cluster.ignored_calls = Some((1, EXECUTE.number));
    assert!(cluster.request(2, client, "WATCH k").starts_with("-NOQUORUM"));
    cluster.ignored_calls = None;
    assert_eq!(["MULTI", "INCR k", "EXEC"].map(|line| cluster.request(2, client, line))[2], "*-1");
}

#[test]
fn swapdb_exchanges_more_keys_than_one_entry_holds() {
    let mut cluster = Cluster::of_one();
    let client = cluster.connect(1);
    assert_eq!(cluster.request(1, client, &format!("MSET {}", numbers(102_000))), "+OK");
    let replies = ["SWAPDB 0 1", "DBSIZE", "SELECT 1", "DBSIZE"].map(|line| cluster.request(1, client, line));
    assert_eq!(replies, ["+OK", ":0", "+OK", ":51000"]);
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

#[test]
fn a_request_that_is_too_large_to_forward_outlives_its_leader_and_is_executed_once() {
    let mut cluster = with_gateway(NodeLimits { forwarded_bytes_max: 1_000, ..limits() });
    cluster.machine(GATEWAY).reads_stand_still = true;
    let client = begin(&mut cluster, &format!("APPEND a {}", "v".repeat(10_000)));
    cluster.pass(100);
    lose_leader(&mut cluster);
    assert_eq!(cluster.take_replies(GATEWAY), [""; 0]);
    cluster.read(GATEWAY);
    cluster.pass(300);
    assert_eq!(cluster.take_replies(GATEWAY), [":10001"]);
    assert_eq!(cluster.request(GATEWAY, client, "STRLEN a"), ":10001");
}
