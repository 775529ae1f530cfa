//! One client who asks for hours of work in a few kilobytes, against three real nodes: others are served, and the leader goes on
//! leading. No time is asserted.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use dstore_testkit::client::{Client, Reply, pack};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, alone};

/// The longest value that fits into one log entry is little longer.
const VALUE_BYTES: usize = 60 << 20;

/// Commands of others that are answered while an attack goes on.
const ANSWERS: i64 = 200;

fn client(cluster: &Cluster, node: usize) -> Client {
    cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap()
}

/// So many times the same command, as one piece of input.
fn repeated(times: usize, command: &[&[u8]]) -> Vec<u8> {
    let mut requests = Vec::new();
    (0..times).for_each(|_| pack(&mut requests, command));
    requests
}

fn transaction(lines: &[u8]) -> Vec<u8> {
    [&repeated(1, &[b"MULTI"]), lines, &repeated(1, &[b"EXEC"])].concat()
}

#[test]
fn a_client_who_asks_for_much_in_few_bytes_silences_no_leader() {
    let _alone = alone();
    let cluster = Plan::new("heavy").in_memory().start();
    let leader = cluster.leader();
    let gateway = cluster.others(leader)[0];
    let mut other = client(&cluster, cluster.others(leader)[1]);
    let part = vec![b'U'; 1 << 20];
    let mut writer = client(&cluster, leader);
    for len in (0..VALUE_BYTES).step_by(part.len()).map(|len| len + part.len()) {
        assert_eq!(writer.call(&[b"APPEND", b"big", &part]).unwrap(), Reply::Integer(len as i64));
    }
    // As long, and all but its end a hole.
    let end = (VALUE_BYTES - 1).to_string();
    assert_eq!(
        writer.call(&[b"SETRANGE", b"holes", end.as_bytes(), b"U"]).unwrap(),
        Reply::Integer(VALUE_BYTES as i64)
    );
    let term = cluster.raft(leader).unwrap().term;

    let count = [&b"BITCOUNT"[..], b"big"];
    let write = repeated(1, &[b"SET", b"k", b"v"]);
    let attacks = [
        ("a transaction that reads", transaction(&repeated(200, &count))),
        ("a pipeline", repeated(150, &count)),
        ("a transaction on holes", transaction(&repeated(200, &[b"BITCOUNT", b"holes"]))),
        ("a transaction that writes too", transaction(&[write, repeated(200, &count)].concat())),
    ];
    let mut answers = 0;
    for (name, requests) in &attacks {
        for node in [leader, gateway] {
            let mut hostile = client(&cluster, node);
            hostile.send(requests).unwrap();
            for _ in 0..ANSWERS {
                answers += 1;
                assert_eq!(other.call(&[b"INCR", b"n"]).unwrap(), Reply::Integer(answers), "{name} at node {node}");
            }
            let raft = cluster.raft(leader).unwrap();
            assert_eq!((raft.role.as_str(), raft.term), ("leader", term), "{name} at node {node}");
        }
    }

    let mut patient = client(&cluster, leader);
    patient.send(&transaction(&repeated(3, &count))).unwrap();
    let replies: Vec<Reply> = (0..5).map(|_| patient.receive().unwrap()).collect();
    assert_eq!(replies[4], Reply::Array(vec![Reply::Integer(4 * VALUE_BYTES as i64); 3]));
}
