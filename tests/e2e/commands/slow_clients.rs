//! A client that pauses gets its replies, and one that waits delays no other, over real sockets.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::time::Duration;

use dstore_e2e::ask;
use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::{PATIENCE, STEADY};

#[test]
fn a_pipeline_at_a_follower_survives_a_pause_beyond_the_request_timeout() {
    const GETS: i64 = 150;
    let mut cluster =
        Plan::new("pause").in_memory().flags(&["--request-timeout-ms", "3000"]).flags(&STEADY[..4]).prepare();
    // Whichever node leads, a follower has I/O threads.
    cluster.nodes().for_each(|node| cluster.add_flags(node, &["--io-threads", &node.to_string()]));
    cluster.start_all();
    let (leader, value) = (cluster.leader(), "x".repeat(100_000));
    ask(&cluster, leader, &["SET", "large", &value]);
    let mut clients = Vec::new();
    for node in cluster.others(leader) {
        let mut client = Client::connect(cluster.address(node), PATIENCE).unwrap();
        // A node that has just started lets requests wait, which would shorten the pause.
        assert_eq!(client.call(&[b"EXISTS", b"large"]).unwrap(), Reply::Integer(1));
        client.send(format!("GET large\r\nINCR n{node}\r\n").repeat(GETS as usize).as_bytes()).unwrap();
        client.send(b"MULTI\r\nSTRLEN la").unwrap();
        clients.push(client);
    }
    std::thread::sleep(Duration::from_secs(5));
    for mut client in clients {
        for count in 1..=GETS {
            let reply = client.receive().unwrap();
            assert!(matches!(&reply, Reply::Bulk(got) if got == value.as_bytes()), "{reply:?}");
            assert_eq!(client.receive().unwrap(), Reply::Integer(count));
        }
        client.send(b"rge\r\nEXEC\r\n").unwrap();
        let [_, _, exec] = [(); 3].map(|()| client.receive().unwrap());
        assert_eq!(exec, Reply::Array(vec![Reply::Integer(100_000)]));
    }
}

#[test]
fn large_requests_that_wait_hold_back_no_other_client() {
    for threads in ["0", "2"] {
        let flags = ["--inflight-bytes-max", "1MiB", "--io-threads", threads];
        let cluster = Plan::new("greedy").in_memory().flags(&flags).flags(&STEADY[..4]).start();
        let leader = cluster.leader();
        let [mut greedy, mut beside, mut elsewhere] = [leader, leader, cluster.others(leader)[0]]
            .map(|node| Client::connect(cluster.address(node), PATIENCE).unwrap());
        let keys = Vec::from_iter((0..2000).map(|number| format!("{number:01000}")));
        let words = ["BLPOP"].into_iter().chain(keys.iter().map(String::as_str)).chain(["0"]);
        let mut request = Vec::new();
        pack(&mut request, &Vec::from_iter(words.map(str::as_bytes)));
        greedy.send(&request).unwrap();
        cluster.wait("the wait", |cluster| (cluster.info(leader, "clients", "blocked_clients")? == "1").then_some(()));
        for count in 1..=3 {
            assert_eq!(beside.call(&[b"INCR", b"n"]).unwrap(), Reply::Integer(count));
        }
        assert_eq!(elsewhere.call(&[b"RPUSH", keys[7].as_bytes(), b"job"]).unwrap(), Reply::Integer(1));
        assert!(matches!(greedy.receive().unwrap(), Reply::Array(_)));
    }
}
