//! Messages between clients at three real nodes: each arrives once, in order, and its sender is told how many get it.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, STEADY, start_redis_like};
use dstore_testkit::python::oracle;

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
    cluster.wait_all_equal();
    cluster.pause(cut_off);
    // The other nodes take it for dead.
    wait_for_listeners(&mut sender, 1);
    assert_eq!(publish(&mut sender, "missed"), 1);
    cluster.resume(cut_off);
    assert!(listeners[0].receive().is_err(), "it must not believe that nothing was said");
    assert_eq!(listeners[1].receive().unwrap(), Reply::Array(vec![bulk("message"), bulk("news"), bulk("missed")]));
    // Until the node hears from its peers again, it may disconnect new subscribers too.
    let _new = [other, leader].map(|node| listener(&cluster, node));
    wait_for_listeners(&mut cluster.dialer().connect(cluster.address(cut_off), PATIENCE).unwrap(), 3);
    let mut again = listener(&cluster, cut_off);
    wait_for_listeners(&mut sender, 4);
    assert_eq!(publish(&mut sender, "heard"), 4);
    assert_eq!(again.receive().unwrap(), Reply::Array(vec![bulk("message"), bulk("news"), bulk("heard")]));
}

#[test]
fn a_subscriber_of_events_outlasts_the_stop_of_a_leader_but_not_its_death() {
    let mut cluster = Plan::new("missed-events").flags(&STEADY).start();
    let first = cluster.leader();
    let mut admin = cluster.dialer().connect(cluster.address(first), PATIENCE).unwrap();
    admin.call(&[b"CONFIG", b"SET", b"notify-keyspace-events", b"K$"]).unwrap();
    let mut listeners = Vec::from_iter(cluster.others(first).into_iter().map(|node| {
        let mut client = cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
        client.call(&[b"SUBSCRIBE", b"__keyspace@0__:k", b"news"]).unwrap();
        client.receive().unwrap();
        (node, client)
    }));
    wait_for_listeners(&mut admin, 2);
    assert_eq!(cluster.stop(first), Some(0));
    cluster.restart(first);
    let second = cluster.leader();
    let mut writer = cluster.dialer().connect(cluster.address(second), PATIENCE).unwrap();
    wait_for_listeners(&mut writer, 2);
    writer.call(&[b"SET", b"k", b"v"]).unwrap();
    for (_, client) in &mut listeners {
        assert_eq!(
            client.receive().unwrap(),
            Reply::Array(vec![bulk("message"), bulk("__keyspace@0__:k"), bulk("set")])
        );
    }
    cluster.kill(second);
    let (_, mut survivor) = listeners.into_iter().find(|(node, _)| *node != second).unwrap();
    let error = survivor.receive().unwrap_err();
    assert!(!matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "it is still connected");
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

#[test]
fn messages_of_all_nodes_come_in_the_order_of_their_writes() {
    const ROUNDS: usize = 50;
    let cluster = Plan::new("write-order").start();
    let mut listeners: Vec<Client> = (0..3).map(|node| listener(&cluster, node)).collect();
    let connect = |node| cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
    std::thread::scope(|scope| {
        for sender in 0..6 {
            let mut client = connect(sender % 3);
            scope.spawn(move || {
                wait_for_listeners(&mut client, 3);
                for round in 0..ROUNDS {
                    let text = format!("{sender}-{round}");
                    client.send(format!("MULTI\nRPUSH log {text}\nPUBLISH news {text}\nEXEC\n").as_bytes()).unwrap();
                    let replies = [(); 4].map(|()| client.receive().unwrap());
                    assert!(matches!(&replies[3], Reply::Array(all) if all[1] == Reply::Integer(3)), "{replies:?}");
                }
            });
        }
    });
    let Reply::Array(log) = connect(0).call(&[b"LRANGE", b"log", b"0", b"-1"]).unwrap() else { panic!("no list") };
    assert_eq!(log.len(), 6 * ROUNDS);
    for listener in &mut listeners {
        for text in &log {
            assert_eq!(listener.receive().unwrap(), Reply::Array(vec![bulk("message"), bulk("news"), text.clone()]));
        }
    }
}

/// What a RESP3 client that subscribes to its own channels receives for each of these requests, which a PING follows at once.
fn heard_by_sender(address: SocketAddr, requests: &[&str]) -> Vec<String> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap);
    let mut ask = |request: &str| {
        stream.write_all(format!("{request}\nPING\n").as_bytes()).unwrap();
        let heard: Vec<String> = lines.by_ref().take_while(|line| line != "+PONG").collect();
        format!("{request}: {}", heard.join(" "))
    };
    let library = r##"FUNCTION LOAD REPLACE "#!lua name=own\nredis.register_function('f', function() return redis.call('publish', 'c', 'f') end)""##;
    for request in ["HELLO 3", "FLUSHALL", library, "CONFIG SET notify-keyspace-events EAm"] {
        assert!(!ask(request).contains(" -"), "{request}");
    }
    ask("SUBSCRIBE c\nSSUBSCRIBE s\nPSUBSCRIBE __keyevent@0__:*");
    requests.iter().map(|request| ask(request)).collect()
}

#[test]
fn a_subscriber_gets_its_own_messages_behind_the_reply_as_from_redis() {
    let requests = [
        r#"EVAL "redis.call('publish','c','1') redis.call('spublish','s','2') return 7" 0"#,
        r#"EVAL "redis.call('set','a','1') redis.call('publish','c','3') return redis.call('incr','z')" 0"#,
        r#"EVAL "for i = 1, 1e6 do end return redis.call('publish','c','long')" 0"#,
        "FCALL f 0",
        "PUBLISH c 4",
        "SPUBLISH s 5",
        "SET a 2",
        "MSET a 3 z 3",
        "GET missing",
        "RPUSH list x\nPUBLISH c 6",
        "BLPOP list 0",
        "MULTI\nPUBLISH c 7\nEXEC",
        "MULTI\nPUBLISH c 8\nSET a 4\nSPUBLISH s 9\nEXEC",
        "MULTI\nSET a 5\nPUBLISH c 10\nSET z 5\nEXEC",
        "CONFIG SET notify-keyspace-events \"\"",
        "MULTI\nSET a 6\nPUBLISH c 11\nEXEC",
        "MULTI\nSET a 7\nSUBSCRIBE d\nPUBLISH d 12\nEXEC",
        "EVAL \"return redis.call('publish','c','13')\" 0\nUNSUBSCRIBE c",
    ];
    for plan in [Plan::new("own-messages"), Plan::new("own-messages-cut").cuts("m")] {
        let cluster = plan.start();
        let (scratch, flags) = (cluster.scratch(), ["--save", ""]);
        let redis = start_redis_like(&oracle(), scratch, &scratch.directory("redis"), &flags);
        let of_redis = heard_by_sender(redis.address(), &requests);
        for node in cluster.nodes() {
            // The replies count the subscribers, so the last client must be gone at all nodes.
            cluster.wait("nobody subscribes", |cluster| {
                let is_unused = |node| {
                    let mut client = cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
                    client.call(&[b"PUBSUB", b"NUMPAT"]).unwrap() == Reply::Integer(0)
                };
                cluster.nodes().all(is_unused).then_some(())
            });
            for (ours, theirs) in heard_by_sender(cluster.address(node), &requests).iter().zip(&of_redis) {
                assert_eq!(ours, theirs, "at node {node}");
            }
        }
    }
}
