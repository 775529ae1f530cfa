//! Messages between clients at three real nodes: each arrives once, in order, and its sender is told how many get it.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::time::{Duration, Instant};

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::PATIENCE;

const MESSAGES: usize = 300;

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

fn listener(cluster: &Cluster, node: usize) -> Client {
    let mut client = cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
    assert_eq!(
        client.call(&[b"SUBSCRIBE", b"news"]).unwrap(),
        Reply::Array(vec![bulk("subscribe"), bulk("news"), Reply::Integer(1)])
    );
    client
}

fn publish(client: &mut Client, text: &str) -> i64 {
    match client.call(&[b"PUBLISH", b"news", text.as_bytes()]).unwrap() {
        Reply::Integer(clients) => clients,
        reply => panic!("{reply:?}"),
    }
}

/// Until a node knows so many who listen, and is connected to their nodes.
fn wait_for_listeners(sender: &mut Client, clients: i64) {
    let begun = Instant::now();
    let expected = Reply::Array(vec![bulk("news"), Reply::Integer(clients)]);
    while sender.call(&[b"PUBSUB", b"NUMSUB", b"news"]).unwrap() != expected {
        assert!(begun.elapsed() < PATIENCE, "not {clients}");
        std::thread::sleep(Duration::from_millis(10)); // there is no event outside of the process
    }
}

#[test]
fn messages_reach_clients_of_all_nodes_in_order() {
    let mut cluster = Plan::new("messages").start();
    let mut listeners: Vec<Client> = (0..3).map(|node| listener(&cluster, node)).collect();
    for node in 0..3 {
        let mut sender = cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
        // The nodes have only just started, and may not be connected yet.
        wait_for_listeners(&mut sender, 3);
        for number in 0..MESSAGES {
            // Whoever was told that it listens does so, as every node knows.
            assert_eq!(publish(&mut sender, &format!("{node} {number}")), 3);
        }
        for client in &mut listeners {
            for number in 0..MESSAGES {
                let expected = [bulk("message"), bulk("news"), bulk(&format!("{node} {number}"))];
                assert_eq!(client.receive().unwrap(), Reply::Array(expected.to_vec()));
            }
        }
    }

    let leader = cluster.leader();
    cluster.kill(leader);
    let other = cluster.others(leader)[0];
    let mut sender = cluster.dialer().connect(cluster.address(other), PATIENCE).unwrap();
    wait_for_listeners(&mut sender, 2);
    assert_eq!(publish(&mut sender, "one is gone"), 2);
    cluster.restart(leader);
    let mut again = listener(&cluster, leader);
    wait_for_listeners(&mut sender, 3);
    assert_eq!(publish(&mut sender, "and back"), 3);
    assert_eq!(again.receive().unwrap(), Reply::Array(vec![bulk("message"), bulk("news"), bulk("and back")]));
}

#[test]
fn subscribers_who_have_missed_messages_are_disconnected() {
    let mut cluster = Plan::new("missed-messages").start();
    let leader = cluster.leader();
    let [cut_off, other] = cluster.others(leader)[..] else { panic!("there are three") };
    let mut listeners = [cut_off, other].map(|node| listener(&cluster, node));
    let mut sender = cluster.dialer().connect(cluster.address(other), PATIENCE).unwrap();
    wait_for_listeners(&mut sender, 2);
    cluster.pause(cut_off);
    // The other nodes take it for dead.
    wait_for_listeners(&mut sender, 1);
    assert_eq!(publish(&mut sender, "missed"), 1);
    cluster.resume(cut_off);
    assert!(listeners[0].receive().is_err(), "it must not believe that nothing was said");
    assert_eq!(listeners[1].receive().unwrap(), Reply::Array(vec![bulk("message"), bulk("news"), bulk("missed")]));
    let mut again = listener(&cluster, cut_off);
    wait_for_listeners(&mut sender, 2);
    assert_eq!(publish(&mut sender, "heard"), 2);
    assert_eq!(again.receive().unwrap(), Reply::Array(vec![bulk("message"), bulk("news"), bulk("heard")]));
}

#[test]
fn a_message_keeps_its_place_among_those_of_scripts() {
    let cluster = Plan::new("order").start();
    let mut listeners: Vec<Client> = (0..3).map(|node| listener(&cluster, node)).collect();
    let pipeline = "PUBLISH news 1\nEVAL \"redis.call('incr','n') redis.call('publish','news',2)\" 0\nPUBLISH news 3\n";
    for node in 0..3 {
        let mut sender = cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
        wait_for_listeners(&mut sender, 3);
        sender.send(format!("MULTI\n{pipeline}EXEC\n{pipeline}").repeat(10).as_bytes()).unwrap();
        for listener in &mut listeners {
            for text in ["1", "2", "3"].repeat(20) {
                assert_eq!(listener.receive().unwrap(), Reply::Array(vec![bulk("message"), bulk("news"), bulk(text)]));
            }
        }
    }
}
