//! A client that pauses gets its replies, over real sockets.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::time::Duration;

use dstore_e2e::ask;
use dstore_testkit::client::{Client, Reply};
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
