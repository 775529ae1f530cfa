//! Messages from client to client.

use crate::driver::Driver;
use crate::driver::cluster::Cluster;
use dstore_node::{SessionId, USER_RANGE};
use dstore_raft::NodeId;

#[test]
fn messages_go_to_those_who_listen_and_to_nobody_else() {
    let mut driver = Driver::new();
    let [listener, sender] = [(); 2].map(|()| driver.connect());
    assert_eq!(
        driver.settle(listener, "SUBSCRIBE a b a"),
        "*3 $9 subscribe $1 a :1 | *3 $9 subscribe $1 b :2 | *3 $9 subscribe $1 a :2"
    );
    assert_eq!(driver.settle(listener, "PSUBSCRIBE [ac]*"), "*3 $10 psubscribe $5 [ac]* :3");
    assert_eq!(driver.settle(listener, "SSUBSCRIBE a"), "*3 $10 ssubscribe $1 a :1");
    assert_eq!(driver.settle(sender, "PUBLISH a hello"), ":2");
    assert_eq!(driver.replies(listener), "*3 $7 message $1 a $5 hello | *4 $8 pmessage $5 [ac]* $1 a $5 hello");
    assert_eq!(driver.settle(sender, "SPUBLISH a hello"), ":1");
    assert_eq!(driver.replies(listener), "*3 $8 smessage $1 a $5 hello");
    assert_eq!(driver.settle(sender, "PUBLISH d hello"), ":0");
    assert_eq!(driver.settle(sender, "PUBSUB CHANNELS"), "*2 $1 a $1 b");
    assert_eq!(driver.settle(sender, "PUBSUB NUMSUB a x"), "*4 $1 a :1 $1 x :0");
    assert_eq!(driver.settle(sender, "PUBSUB NUMPAT"), ":1");

    assert!(driver.settle(listener, "GET k").starts_with("-ERR Can't execute 'get'"));
    assert_eq!(driver.settle(listener, "PING"), "*2 $4 pong $0");
    assert_eq!(driver.settle(listener, "UNSUBSCRIBE b"), "*3 $11 unsubscribe $1 b :2");
    assert_eq!(driver.settle(listener, "UNSUBSCRIBE"), "*3 $11 unsubscribe $1 a :1");
    assert_eq!(driver.settle(listener, "UNSUBSCRIBE"), "*3 $11 unsubscribe $-1 :1");
    assert_eq!(
        driver.settle(listener, "PUNSUBSCRIBE x [ac]*"),
        "*3 $12 punsubscribe $1 x :1 | *3 $12 punsubscribe $5 [ac]* :0"
    );
    assert_eq!(driver.settle(listener, "RESET"), "+RESET");
    assert_eq!(driver.settle(listener, "GET k"), "$-1");
    assert_eq!(driver.settle(sender, "PUBSUB SHARDCHANNELS"), "*0");
    driver.settle(listener, "SUBSCRIBE a");
    driver.node.disconnect(listener);
    assert_eq!(driver.settle(sender, "PUBLISH a hello"), ":0");
}

#[test]
fn patterns_that_take_long_to_compare_hold_up_their_sender_alone() {
    let mut driver = Driver::new();
    let [listener, sender, other] = [(); 3].map(|()| driver.connect());
    for number in 0..20 {
        driver.settle(listener, &format!("PSUBSCRIBE {}{number}", "*a".repeat(500)));
    }
    assert!(
        driver.settle(sender, &format!("PUBLISH {} x", "a".repeat(1025))).starts_with("-ERR the name of a channel")
    );
    let channel = "a".repeat(1000);
    (0..5).for_each(|_| driver.request(sender, &format!("PUBLISH {channel} x")));
    driver.request(other, "PING");
    assert_eq!((driver.replies(other), driver.replies(sender)), ("+PONG".to_owned(), ":0".to_owned()));
    (0..5).for_each(|_| driver.pass(2));
    assert_eq!(driver.replies(sender), ":0 | :0 | :0 | :0");
}

#[test]
fn a_message_comes_behind_what_its_sender_did_before() {
    let mut driver = Driver::new();
    let [listener, sender] = [(); 2].map(|()| driver.connect());
    driver.settle(listener, "SUBSCRIBE news");
    for line in ["SET k v", "PUBLISH news k", "GET k"] {
        driver.request(sender, line);
    }
    driver.end_turn();
    assert_eq!(driver.replies(listener), "", "the write is not on disk yet");
    driver.sync_all();
    assert_eq!(driver.replies(listener), "*3 $7 message $4 news $1 k");
    assert_eq!(driver.replies(sender), "+OK | :1 | $1 v");

    for line in ["MULTI", "SET k w", "PUBLISH news w"] {
        driver.settle(sender, line);
    }
    assert_eq!(driver.replies(listener), "");
    assert_eq!(driver.settle(sender, "EXEC"), "*2 +OK :1");
    assert_eq!(driver.replies(listener), "*3 $7 message $4 news $1 w");
    for line in ["SET k x", "MULTI", "PUBLISH news x", "EXEC"] {
        driver.request(sender, line);
    }
    driver.end_turn();
    assert_eq!(driver.replies(listener), "");
    driver.sync_all();
    assert_eq!(driver.replies(listener), "*3 $7 message $4 news $1 x");
    assert_eq!(driver.replies(sender), "+OK | +OK | +QUEUED | *1 :1");
    driver.settle(sender, "MULTI");
    assert_eq!(driver.settle(sender, "SUBSCRIBE news"), "+QUEUED");
}

#[test]
fn all_nodes_know_who_listens_also_those_that_come_later() {
    let mut cluster = Cluster::of_one();
    cluster.until("the node leads", |cluster| cluster.leader(USER_RANGE) == Some(1));
    let first = cluster.connect(1);
    assert_eq!(cluster.request(1, first, "SUBSCRIBE c"), "*3 $9 subscribe $1 c :1");
    cluster.join(2, "two:1");
    cluster.join(3, "three:1");
    cluster.until("three vote", |cluster| cluster.vote(&[1, 2, 3]));
    let [second, sender] = [(); 2].map(|()| cluster.connect(2));
    cluster.send(2, second, "PSUBSCRIBE ?");
    cluster.pass(50);
    assert_eq!(cluster.take_replies(2), ["*3 $10 psubscribe $1 ? :1"]);
    // Whoever knew of them before they ran connects to them now.
    [2, 3].into_iter().for_each(|id| cluster.back(id));
    cluster.pass(50);
    let at_third = cluster.connect(3);
    assert_eq!(cluster.request(3, at_third, "PUBLISH c 1"), ":2");
    cluster.pass(50);
    assert_eq!(cluster.take_replies(1), ["*3 $7 message $1 c $1 1"]);
    assert_eq!(cluster.take_replies(2), ["*4 $8 pmessage $1 ? $1 c $1 1"]);
    assert_eq!(cluster.request(3, at_third, "PUBSUB NUMSUB c"), "*2 $1 c :1");
    let replies = cluster.request(2, sender, "PUBLISH c 2");
    assert!(replies.contains(":2"), "{replies}");

    cluster.restart(1, "one:1", true);
    cluster.until("the node is back", |cluster| cluster.leader(USER_RANGE).is_some());
    cluster.back(1);
    cluster.pass(300);
    assert_eq!(cluster.request(3, at_third, "PUBLISH c 3"), ":1", "whoever was connected there is gone");
}

#[test]
fn own_messages_come_behind_the_reply_of_their_command_in_a_pipeline() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    for line in ["HELLO 3", "SUBSCRIBE c"] {
        driver.settle(client, line);
    }
    let script = |n| format!("EVAL redis.call('publish','c',{n});return({n}) 0");
    for (session, line) in [(client, script(1)), (client, "ECHO e".to_owned()), (client, script(2)), (other, script(3))]
    {
        driver.request(session, &line);
    }
    driver.end_turn();
    driver.sync_all();
    let message = |n| format!(">3 $7 message $1 c $1 {n}");
    assert_eq!(driver.replies(client), format!(":1 | {} | $1 e | :2 | {} | {}", message(1), message(2), message(3)));
}

#[test]
fn a_subscriber_that_waits_for_data_gets_its_messages() {
    let mut driver = Driver::new();
    let [client, other] = [(); 2].map(|()| driver.connect());
    driver.settle(other, "XGROUP CREATE s g $ MKSTREAM");
    driver.settle(other, "CONFIG SET notify-keyspace-events Et");
    for line in ["HELLO 3", "PSUBSCRIBE *"] {
        driver.settle(client, line);
    }
    // It creates its consumer, which is an event, and then waits.
    assert!(driver.settle(client, "XREADGROUP GROUP g me BLOCK 0 STREAMS s >").contains("xgroup-createconsumer"));
    driver.settle(other, "PUBLISH c x");
    assert!(driver.replies(client).ends_with("$1 c $1 x"));
}

/// Three nodes, of which the first leads. A client at the third subscribes.
fn cluster_with_listener() -> Cluster {
    let mut cluster = Cluster::of_three();
    (1..=3).for_each(|node| cluster.back(node));
    let listener = cluster.connect(3);
    cluster.request(3, listener, "SUBSCRIBE news");
    cluster.request(3, listener, "SSUBSCRIBE news");
    cluster
}

/// Sends a MULTI that writes and publishes a text.
fn log_and_publish(cluster: &mut Cluster, (node, client): (u64, SessionId), command: &str, text: &str) {
    for line in ["MULTI", &format!("RPUSH log {text}"), &format!("{command} news {text}")] {
        cluster.request(node, client, line);
    }
    cluster.send(node, client, "EXEC");
}

fn heard(cluster: &mut Cluster) -> Vec<String> {
    cluster.take_replies(3).iter().map(|message| message.rsplit(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn a_message_from_a_slow_node_keeps_the_place_of_its_write() {
    let cluster = &mut cluster_with_listener();
    let [at_leader, at_follower] = [1, 2].map(|node| (node, cluster.connect(node)));
    for command in ["PUBLISH", "SPUBLISH"] {
        cluster.delay(2, 3);
        for (client, text) in [(at_follower, "first"), (at_leader, "second")] {
            log_and_publish(cluster, client, command, text);
            cluster.pass(2);
            assert!(cluster.take_replies(client.0).concat().ends_with(":1"));
        }
        cluster.end_delay();
        cluster.pass(2);
        assert_eq!(heard(cluster), ["first", "second"], "{command}");
    }
}

#[test]
fn the_message_of_a_multi_comes_once_when_its_leader_is_cut_off() {
    // The leader is cut off before it knows of the commit, or after it has sent the message; which comes at once, or late.
    for (has_sent, is_late) in [(false, false), (true, false), (true, true)] {
        let cluster = &mut cluster_with_listener();
        let client = (2, cluster.connect(2));
        // A new connection first waits for a confirmation of the users, whose answer must not be lost.
        cluster.request(2, client.1, "PUBSUB NUMPAT");
        if is_late {
            cluster.delay(1, 3);
        } else if !has_sent {
            cluster.machine(1).disk_stands_still = true;
            cluster.delay(3, 1);
        }
        cluster.loses_answers = true;
        log_and_publish(cluster, client, "PUBLISH", "once");
        cluster.pass(2);
        let mut all = heard(cluster);
        assert_eq!(all.len(), usize::from(has_sent && !is_late));
        (cluster.machine(1).away, cluster.loses_answers) = (true, false);
        cluster.until("another node leads", |cluster| cluster.leader(USER_RANGE).is_some_and(|leader| leader != 1));
        cluster.pass(10);
        assert_eq!(cluster.take_replies(2), ["*2 :1 :1"]);
        cluster.machine(1).disk_stands_still = false;
        cluster.back(1);
        if is_late || !has_sent {
            cluster.end_delay();
        }
        cluster.pass(20);
        all.extend(heard(cluster));
        assert_eq!(all, ["once"], "sent: {has_sent}, late: {is_late}");
    }
}

#[test]
fn a_leader_that_steps_down_sends_the_messages_of_its_own_clients() {
    let cluster = &mut cluster_with_listener();
    let client = (1, cluster.connect(1));
    cluster.machine(1).disk_stands_still = true;
    cluster.delay(3, 1);
    log_and_publish(cluster, client, "PUBLISH", "once");
    cluster.pass(2);
    cluster.machine(1).away = true;
    cluster.until("another node leads", |cluster| cluster.leader(USER_RANGE).is_some_and(|leader| leader != 1));
    cluster.machine(1).disk_stands_still = false;
    cluster.back(1);
    cluster.pass(20);
    cluster.end_delay();
    cluster.pass(20);
    assert_eq!((cluster.take_replies(1), heard(cluster)), (vec!["*2 :1 :1".to_owned()], vec!["once".to_owned()]));
}

/// Subscribes a new client of node 3 to each of these patterns.
fn listeners<const N: usize>(cluster: &mut Cluster, patterns: [&str; N]) -> [SessionId; N] {
    patterns.map(|pattern| {
        let listener = cluster.connect(3);
        cluster.request(3, listener, &format!("PSUBSCRIBE {pattern}"));
        listener
    })
}

/// Three connected nodes with keyspace events, of which the first leads. Returns a client of the first.
fn cluster_with_events() -> (Cluster, SessionId) {
    with_events(Cluster::of_three())
}

fn with_events(mut cluster: Cluster) -> (Cluster, SessionId) {
    (1..=3).for_each(|node| cluster.back(node));
    let client = cluster.connect(1);
    assert_eq!(cluster.request(1, client, "CONFIG SET notify-keyspace-events KA"), "+OK");
    cluster.pass(100);
    (cluster, client)
}

/// Ends the connection that one node has dialed to another.
fn break_link(cluster: &mut Cluster, from: u64, to: u64) {
    let now = cluster.now;
    cluster.machine(from).node.handle_link(now, NodeId(to), false);
}

#[test]
fn the_loss_of_any_node_disconnects_those_who_could_have_missed_its_messages() {
    for lost in [1, 2] {
        let (mut cluster, _) = cluster_with_events();
        let [of_events, of_news, _of_sentinel] = listeners(&mut cluster, ["__keyspace@0__:*", "news*", "+switch-*"]);
        cluster.machine(lost).away = true;
        break_link(&mut cluster, 3, lost);
        cluster.pass(200);
        assert_eq!(cluster.machine(3).closed, [of_events], "a follower coordinates transactions");
        // The lost node may have run a script that this node hears of only now.
        cluster.pass(3000);
        let client = cluster.connect(3 - lost);
        cluster.request(3 - lost, client, "EVAL return(1) 0");
        cluster.pass(1500);
        assert_eq!(cluster.machine(3).closed, [of_events, of_news]);
    }
}

#[test]
fn in_an_unsplit_cluster_only_the_loss_of_a_leader_disconnects_subscribers() {
    let (mut cluster, _) = with_events(Cluster::unsplit_of_three());
    let [of_events, of_news, _of_sentinel] = listeners(&mut cluster, ["__keyspace@0__:*", "news*", "+switch-*"]);
    break_link(&mut cluster, 3, 2);
    cluster.pass(200);
    assert_eq!(cluster.machine(3).closed, [], "a follower has no events");
    cluster.back(2);
    cluster.machine(1).away = true;
    break_link(&mut cluster, 3, 1);
    cluster.pass(200);
    assert_eq!(cluster.machine(3).closed, [of_events]);
    // The lost leader may have run a script that this node hears of only now.
    cluster.until("another node leads", |cluster| cluster.leader(USER_RANGE).is_some_and(|leader| leader != 1));
    let client = cluster.connect(2);
    cluster.request(2, client, "EVAL return(1) 0");
    cluster.pass(1500);
    assert_eq!(cluster.machine(3).closed, [of_events, of_news]);
}

#[test]
fn a_leader_that_steps_down_before_it_has_sent_an_event_disconnects_its_subscribers() {
    let (mut cluster, client) = cluster_with_events();
    let [of_key, _of_other_key] = listeners(&mut cluster, ["__keyspace@0__:k", "__keyspace@0__:other"]);
    cluster.machine(1).disk_stands_still = true;
    cluster.delay(3, 1);
    cluster.send(1, client, "SET k v");
    cluster.pass(2);
    cluster.machine(1).away = true;
    // Only the leader notices that its connection is broken.
    break_link(&mut cluster, 1, 3);
    cluster.until("another node leads", |cluster| cluster.leader(USER_RANGE).is_some_and(|leader| leader != 1));
    cluster.machine(1).disk_stands_still = false;
    cluster.back(1);
    cluster.end_delay();
    cluster.pass(1500);
    assert_eq!(cluster.take_replies(1), ["+OK"]);
    assert_eq!(cluster.machine(3).closed, [of_key]);
}

#[test]
fn a_message_that_was_on_its_way_or_had_no_known_subscriber_when_a_connection_broke_is_reported() {
    for is_on_its_way in [true, false] {
        let (mut cluster, _) = cluster_with_events();
        let [early] = listeners(&mut cluster, ["early"]);
        let sender = cluster.connect(2);
        cluster.machine(3).away = true;
        if is_on_its_way {
            assert_eq!(cluster.request(2, sender, "PUBLISH early 1"), ":1");
        }
        break_link(&mut cluster, 2, 3);
        let late = cluster.connect(3);
        cluster.send(3, late, "SUBSCRIBE late");
        assert_eq!(cluster.request(2, sender, "PUBLISH late 1"), ":0");
        cluster.pass(5);
        cluster.back(3);
        cluster.pass(100);
        let expected = if is_on_its_way { vec![early, late] } else { vec![late] };
        assert_eq!(cluster.machine(3).closed, expected);
    }
}

#[test]
fn the_event_of_a_long_key_arrives() {
    let (mut cluster, client) = cluster_with_events();
    listeners(&mut cluster, ["__keyspace@0__:*"]);
    cluster.request(1, client, &format!("SET {} v", "k".repeat(2000)));
    cluster.pass(5);
    assert_eq!(heard(&mut cluster), ["set"]);
}

#[test]
fn exec_is_answered_when_all_nodes_have_confirmed_its_pause() {
    for has_write in [false, true] {
        let (mut cluster, client) = cluster_with_events();
        let first = if has_write { "SET k v" } else { "SELECT 0" };
        for line in ["MULTI", first, "CLIENT PAUSE 100000 WRITE"] {
            cluster.request(1, client, line);
        }
        cluster.machine(3).away = true;
        let reply = cluster.request(1, client, "EXEC");
        assert_eq!(reply, "*2 +OK -ERR 1 of the nodes did not confirm; it is in effect at the others");
        cluster.back(3);
        for line in ["MULTI", "CLIENT PAUSE 100000 WRITE"] {
            cluster.request(1, client, line);
        }
        assert_eq!(cluster.request(1, client, "EXEC"), "*1 +OK");
        for node in 1..=3 {
            let writer = cluster.connect(node);
            cluster.send(node, writer, "SET k other");
            cluster.pass(20);
            assert!(cluster.take_replies(node).is_empty(), "node {node}");
        }
    }
}
