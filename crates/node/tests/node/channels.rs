//! Messages from client to client.

use crate::driver::Driver;
use crate::driver::cluster::Cluster;
use dstore_node::USER_RANGE;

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
