//! What a client of a follower sees of slow commands, large replies, and messages that take different paths.

use dstore_node::{SessionId, USER_RANGE};

use crate::driver::cluster::Cluster;

/// Steps of the clock for three request timeouts.
const LONG: u64 = 1500;

/// A cluster, its leader and followers, and a client of the first follower. The key `long` has 3 MB.
fn start() -> (Cluster, [u64; 3], SessionId) {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let nodes = [leader, leader % 3 + 1, (leader + 1) % 3 + 1];
    nodes.into_iter().for_each(|node| cluster.back(node));
    let client = cluster.connect(nodes[1]);
    assert_eq!(cluster.request(nodes[1], client, "SETRANGE long 2999999 x"), ":3000000");
    (cluster, nodes, client)
}

fn reply_bytes(cluster: &Cluster) -> usize {
    cluster.machines.values().map(|machine| machine.node.replies().used_bytes()).sum()
}

#[test]
fn a_slow_command_is_answered_however_long_a_node_works_on_it() {
    let (mut cluster, [leader, follower, _], client) = start();
    // The leader evaluates a long read, and the client's node a long write.
    let cases = [(leader, "GET long", "$3000000 "), (follower, "BITOP OR all long long long long", ":3000000")];
    for (node, request, reply) in cases {
        cluster.machine(node).reads_stand_still = true;
        cluster.send(follower, client, request);
        cluster.pass(LONG);
        assert_eq!(cluster.take_replies(follower), [""; 0], "{request}");
        cluster.read(node);
        cluster.pass(10);
        assert!(cluster.take_replies(follower)[0].starts_with(reply), "{request}");
    }
    assert_eq!(reply_bytes(&cluster), 0);
}

#[test]
fn a_slow_command_fails_when_the_leader_falls_silent() {
    let (mut cluster, [leader, follower, _], client) = start();
    cluster.machine(leader).reads_stand_still = true;
    cluster.send(follower, client, "GET long");
    cluster.pass(100);
    cluster.machine(follower).away = true;
    cluster.pass(520);
    assert!(cluster.take_replies(follower)[0].starts_with("-NOQUORUM"));
}

#[test]
fn a_large_reply_waits_for_memory_at_either_node_and_small_ones_do_not() {
    let (mut cluster, [leader, follower, _], client) = start();
    let other = cluster.connect(follower);
    for (node, request) in [(leader, "GET long"), (follower, "GET long"), (follower, "GETEX long")] {
        let unread = cluster.machines[&node].node.replies().charge(256 << 20);
        cluster.send(follower, client, request);
        cluster.pass(LONG);
        assert_eq!(cluster.request(follower, other, "STRLEN long"), ":3000000", "{request} at {node}");
        drop(unread);
        cluster.pass(10);
        assert!(cluster.take_replies(follower) == [format!("$3000000 {}x", "\0".repeat(2_999_999))]);
    }
    assert_eq!(reply_bytes(&cluster), 0);
}

#[test]
fn a_leader_drops_a_large_answer_whose_client_or_gateway_is_gone() {
    let (mut cluster, [leader, follower, _], _) = start();
    let _unread = cluster.machines[&follower].node.replies().charge(256 << 20);
    for is_gateway_gone in [false, true] {
        let client = cluster.connect(follower);
        cluster.send(follower, client, "GET long");
        cluster.pass(10);
        assert!(cluster.machines[&leader].node.replies().used_bytes() > 3_000_000);
        let machine = cluster.machine(follower);
        machine.away = is_gateway_gone;
        machine.node.disconnect(client);
        cluster.pass(if is_gateway_gone { 700 } else { 1 });
        assert_eq!(cluster.machines[&leader].node.replies().used_bytes(), 0);
    }
}

#[test]
fn messages_keep_their_order_whichever_path_is_slow() {
    let (mut cluster, [leader, follower, third], client) = start();
    let listener = cluster.connect(third);
    cluster.request(third, listener, "SUBSCRIBE c __keyevent@0__:set");
    for (events, second) in [("x", "EVAL redis.call('publish','c',2) 0"), ("E$", "SET 2 v")] {
        assert_eq!(cluster.request(follower, client, &format!("CONFIG SET notify-keyspace-events {events}")), "+OK");
        cluster.pass(20);
        let (first, last) = ("PUBLISH c 1", "PUBLISH c 3");
        let shapes: [&[&str]; 4] = [
            &[first, second, last],
            &["MULTI", first, second, last, "EXEC"],
            &["MULTI", first, "EXEC", second, "MULTI", last, "EXEC"],
            &[first, "MULTI", second, "EXEC", last],
        ];
        for (slow, requests) in shapes.into_iter().flat_map(|shape| [(leader, shape), (follower, shape)]) {
            cluster.delay(slow, third);
            requests.iter().for_each(|request| cluster.send(follower, client, request));
            cluster.pass(10);
            cluster.end_delay();
            cluster.pass(10);
            let heard: String = cluster.take_replies(third).iter().filter_map(|text| text.chars().last()).collect();
            assert_eq!(heard, "123", "{requests:?}, slow from {slow}");
            assert_eq!(cluster.take_replies(follower).concat().matches(":1").count(), 2, "one receiver each");
        }
    }
}

#[test]
fn a_long_write_with_a_small_reply_passes_one_that_waits_for_memory() {
    let (mut cluster, [leader, follower, _], client) = start();
    let other = cluster.connect(follower);
    let _unread = [leader, follower].map(|node| cluster.machines[&node].node.replies().charge(256 << 20));
    cluster.send(follower, client, "GETEX long");
    cluster.pass(10);
    let script = "for\tn=1,5000000\tdo\tend\treturn(1)";
    assert_eq!(cluster.request(follower, other, &format!("EVAL {script} 0")), ":1");
    assert_eq!(cluster.request(follower, other, "EXPIRE long 100"), ":1", "the waiting write gives up its lock");
}
