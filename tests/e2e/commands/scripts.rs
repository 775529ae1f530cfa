//! Scripts and functions at three real nodes: what one has learned all know, whoever leads; and a script that never ends harms nobody.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::time::{Duration, Instant};

use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, STEADY, alone};

/// As many allow as a limit says, in a window of time.
const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end \
    if n > tonumber(ARGV[1]) then return 0 end redis.call('PUBLISH', 'allowed', n) return 1";

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

fn connect(cluster: &Cluster, node: usize) -> Client {
    cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap()
}

#[test]
fn what_one_node_has_learned_all_know_whoever_leads() {
    let _alone = alone();
    let mut cluster = Plan::new("scripts").flags(&STEADY).start();
    let mut first = connect(&cluster, 0);
    let Reply::Bulk(sha) = first.call(&[b"SCRIPT", b"LOAD", LIMITER.as_bytes()]).unwrap() else { panic!("no name") };
    let library = b"#!lua name=lib\nredis.register_function('swap', function(k, a) \
        local old = redis.call('GET', k[1]) redis.call('SET', k[1], a[1]) return old end)";
    assert_eq!(first.call(&[b"FUNCTION", b"LOAD", library]).unwrap(), bulk("lib"));

    let leader = cluster.leader();
    let mut listener = connect(&cluster, cluster.others(leader)[1]);
    listener.call(&[b"SUBSCRIBE", b"allowed"]).unwrap();
    let mut allowed = 0;
    for node in cluster.nodes() {
        let mut client = connect(&cluster, node);
        for _ in 0..3 {
            let answer = client.call(&[b"EVALSHA", &sha, b"1", b"rate", b"5", b"600000"]).unwrap();
            allowed += i32::from(answer == Reply::Integer(1));
        }
        let old = client.call(&[b"FCALL", b"swap", b"1", b"last", node.to_string().as_bytes()]).unwrap();
        assert_eq!(old, if node == 0 { Reply::Null } else { bulk(&(node - 1).to_string()) });
    }
    assert_eq!(allowed, 5);
    for number in 1..=5 {
        let expected = [bulk("message"), bulk("allowed"), bulk(&number.to_string())];
        assert_eq!(listener.receive().unwrap(), Reply::Array(expected.to_vec()));
    }

    cluster.kill(leader);
    let mut client = connect(&cluster, cluster.others(leader)[0]);
    let answer = client.call(&[b"EVALSHA", &sha, b"1", b"rate", b"5", b"600000"]).unwrap();
    assert_eq!(answer, Reply::Integer(0), "the window goes on");
    assert_eq!(client.call(&[b"FCALL", b"swap", b"1", b"last", b"x"]).unwrap(), bulk("2"));
}

#[test]
fn a_script_that_never_ends_holds_up_nobody() {
    let _alone = alone();
    let cluster = Plan::new("endless").in_memory().start();
    let leader = cluster.leader();
    let [mut endless, mut brief] = [(); 2].map(|()| connect(&cluster, leader));
    let send = |client: &mut Client, script: &[u8]| {
        let mut request = Vec::new();
        pack(&mut request, &[b"EVAL", script, b"0"]);
        client.send(&request).unwrap();
        client.end_sending().unwrap();
    };
    send(&mut brief, b"return 'done'");
    assert_eq!(brief.receive().unwrap(), bulk("done"), "it can still read");
    send(&mut endless, b"while true do end");
    let mut other = connect(&cluster, leader);
    let (mut longest, begun) = (Duration::ZERO, Instant::now());
    while begun.elapsed() < Duration::from_secs(2) {
        let asked = Instant::now();
        assert_eq!(other.call(&[b"SET", b"key", b"value"]).unwrap(), Reply::Simple("OK".into()));
        longest = longest.max(asked.elapsed());
    }
    assert_eq!(cluster.leader(), leader, "nobody had to take over");
    assert!(longest < Duration::from_secs(1), "another client waited for {longest:?}");
    let Reply::Error(ended) = endless.receive().unwrap() else { panic!("it cannot end by itself") };
    assert!(ended.contains("runs too long"), "{ended}");
}
