//! Many clients at once: a turn does a bounded part of their work, and a modest client is not held back.

use dstore_node::{NodeLimits, SessionId};

use crate::driver::cluster::Cluster;
use crate::driver::{Driver, limits};

/// Twenty subscribers of `news`, of which a slice serves two.
fn with_subscribers() -> (Driver, [SessionId; 20]) {
    let mut driver = Driver::with_limits(NodeLimits { fanout_bytes_max: 1_500, ..limits() });
    let subscribers = [(); 20].map(|()| driver.connect());
    for subscriber in subscribers {
        driver.settle(subscriber, "SUBSCRIBE news");
    }
    (driver, subscribers)
}

fn text(letter: &str) -> String {
    letter.repeat(1_000)
}

/// The first letters of the texts in these replies.
fn letters(replies: &str) -> String {
    replies.split(' ').filter(|word| word.len() == 1_000).map(|word| &word[..1]).collect()
}

#[test]
fn messages_reach_many_subscribers_in_slices_and_in_order() {
    let (mut driver, subscribers) = with_subscribers();
    let (sender, mut heard) = (driver.connect(), [const { String::new() }; 20]);
    let publish = |letter| format!("PUBLISH news {}", text(letter));
    for line in [&publish("a"), "MULTI", &publish("b"), &publish("c"), "EXEC", &publish("d")] {
        driver.request(sender, line);
    }
    for _ in 0..100 {
        let new = subscribers.map(|subscriber| letters(&driver.replies(subscriber)));
        assert!(new.concat().len() <= 12, "{new:?}");
        heard.iter_mut().zip(new).for_each(|(all, new)| *all += &new);
        driver.pass(1);
    }
    assert_eq!(heard, ["abcd"; 20]);
    assert_eq!(driver.replies(sender), ":20 | +OK | +QUEUED | +QUEUED | *2 :20 :20 | :20");
}

#[test]
fn a_subscriber_that_lags_gets_its_message_before_its_next_reply() {
    let (mut driver, [.., last]) = with_subscribers();
    let sender = driver.connect();
    driver.request(sender, &format!("PUBLISH news {}", text("a")));
    assert_eq!((driver.replies(sender).as_str(), driver.replies(last).as_str()), (":20", ""));
    driver.request(last, "UNSUBSCRIBE");
    let replies = driver.replies(last);
    assert!(letters(&replies) == "a" && replies.ends_with("unsubscribe $4 news :0"), "{replies}");
}

#[test]
fn another_channel_does_not_wait_for_subscribers_that_lag() {
    let (mut driver, [.., last]) = with_subscribers();
    let [sender, other, listener] = [(); 3].map(|()| driver.connect());
    driver.settle(listener, "SUBSCRIBE weather");
    driver.request(sender, &format!("PUBLISH news {}", text("a")));
    driver.end_turn();
    driver.request(other, "PUBLISH weather sun");
    assert!(driver.replies(listener).ends_with("sun") && driver.replies(last).is_empty());
}

#[test]
fn a_publisher_slows_down_to_the_pace_of_another_node_and_nothing_is_lost() {
    let mut cluster = Cluster::of_three();
    (1..=3).for_each(|node| cluster.back(node));
    let (sender, listener) = (cluster.connect(1), cluster.connect(3));
    cluster.request(3, listener, "SUBSCRIBE news");
    cluster.delay(1, 3);
    (0..30).for_each(|_| cluster.send(1, sender, &format!("PUBLISH news {}", "x".repeat(1_000_000))));
    cluster.pass(20);
    assert_eq!(cluster.take_replies(1), [":1"; 3]);
    cluster.end_delay();
    cluster.pass(30);
    assert_eq!((cluster.take_replies(1).len(), cluster.take_replies(3).len()), (27, 30));
    assert_eq!(cluster.machine(3).closed, []);
}

#[test]
fn many_pipelines_of_small_writes_share_a_bounded_number_of_commands() {
    // That is room for 256 commands.
    let mut driver = Driver::with_limits(NodeLimits { inflight_bytes_max: 1 << 20, ..limits() });
    let (clients, mut sent) = ([(); 100].map(|()| driver.connect()), [0; 100]);
    let modest = driver.connect();
    for _ in 0..100 {
        let before: usize = sent.iter().sum();
        for (client, sent) in clients.iter().zip(&mut sent) {
            while *sent < 20 && !driver.node.throttles(*client) {
                driver.request(*client, "INCR n");
                *sent += 1;
            }
        }
        let admitted = sent.iter().sum::<usize>() - before;
        assert!(admitted <= 256 + 64 + 100, "{admitted}");
        assert!(!driver.node.throttles(modest));
        driver.pass(5);
        driver.sync_all();
    }
    assert_eq!(driver.settle(modest, "GET n"), "$4 2000");
    driver.pass(1_000);
    assert_eq!(driver.node.quota_left(clients[0]), None);
}

#[test]
fn clients_that_wait_for_data_take_nothing_from_the_pipelines_of_others() {
    let mut driver = Driver::with_limits(NodeLimits { inflight_bytes_max: 1 << 20, ..limits() });
    for _ in 0..1_000 {
        let waiter = driver.connect();
        driver.request(waiter, "BLPOP jobs 0");
    }
    let client = driver.connect();
    (0..200).for_each(|_| driver.request(client, "INCR n"));
    assert!(!driver.node.throttles(client));
}
