//! Invalid messages from members, and messages from non-members that know the secret of the cluster. No message stops a node, and a
//! non-member changes nothing.

use crate::driver::cluster::Cluster;
use bytes::Bytes;
use dstore_node::{SYSTEM_RANGE, USER_RANGE};
use dstore_testkit::babble::Babble;

/// Somebody who belongs to no cluster.
const NON_MEMBER: u64 = 0xbad;

const RAFT: u32 = 1;
const ANNOUNCE: u32 = 3;
const EXECUTE: u32 = 16;
const GREET: u32 = 18;

/// Three voters with some data.
fn of_three() -> Cluster {
    let mut cluster = Cluster::of_three();
    let client = cluster.connect(1);
    assert_eq!(cluster.request(1, client, "SET key value"), "+OK");
    cluster
}

/// The cluster takes a write, and every node has it.
fn serves(cluster: &mut Cluster, value: &str) {
    let client = cluster.connect(2);
    assert_eq!(cluster.request(2, client, &format!("SET key {value}")), "+OK");
    let client = cluster.connect(3);
    assert_eq!(cluster.request(3, client, "GET key"), format!("${} {value}", value.len()));
}

/// A protobuf message of numbers and texts, by field.
fn message(numbers: &[(u8, u64)], texts: &[(u8, &[u8])]) -> Bytes {
    let mut out = Vec::new();
    let varint = |out: &mut Vec<u8>, mut number: u64| {
        while number >= 0x80 {
            out.push(number as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    };
    for (field, number) in numbers {
        out.push(field << 3);
        varint(&mut out, *number);
    }
    for (field, text) in texts {
        out.push(field << 3 | 2);
        varint(&mut out, text.len() as u64);
        out.extend_from_slice(text);
    }
    out.into()
}

/// What a node says of itself, or another of it.
fn record(node: u64, incarnation: u64, address: &str, removed_at_ms: u64) -> Bytes {
    let rest = message(&[(2, incarnation), (6, removed_at_ms)], &[(3, address.as_bytes())]);
    [&[1 << 3 | 1][..], &node.to_le_bytes(), &rest].concat().into()
}

/// The greatest term that fits: 2^62 - 1.
const LAST_TERM: u64 = u64::MAX / 4;

/// An acknowledgement in a term.
fn accepted(range: u64, term: u64) -> Bytes {
    message(&[(1, range), (2, term), (3, 6), (6, 1)], &[])
}

/// A leader's word that an entry follows another, and that both are committed.
fn append(term: u64, (index, index_term): (u64, u64), payload: &[u8]) -> Bytes {
    let entry = message(&[(1, term), (2, 1)], &[(3, payload)]);
    message(&[(1, 1), (2, term), (3, 5), (4, index), (5, index_term), (6, index + 1)], &[(10, &entry)])
}

#[test]
fn one_message_of_the_last_term_does_not_end_a_cluster() {
    let mut cluster = of_three();
    let term = cluster.highest_term();
    for to in [1, 2, 3] {
        for range in [SYSTEM_RANGE, USER_RANGE] {
            cluster.say(NON_MEMBER, to, (RAFT, accepted(range.0, LAST_TERM)));
        }
    }
    assert_eq!(cluster.highest_term(), term, "a non-member is ignored");
    cluster.say(3, 1, (RAFT, accepted(USER_RANGE.0, LAST_TERM)));
    cluster.until("somebody leads", |cluster| cluster.leader(USER_RANGE).is_some());
    assert!(cluster.highest_term() < 1 << 33, "a member moves it by a step: {}", cluster.highest_term());
    serves(&mut cluster, "after");
}

#[test]
fn batches_that_no_gateway_sends_are_refused() {
    let mut cluster = of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let gateway = 1 + leader % 3;
    let term = cluster.highest_term();
    let batch = |first: u64, words: &[&str]| {
        let words: Vec<(u8, &[u8])> = words.iter().map(|word| (2, word.as_bytes())).collect();
        let item = message(&[(1, 1)], &[(3, &message(&[], &words))]);
        message(&[(1, 1), (2, term), (3, 1 << 40), (4, 1), (5, 1), (6, first)], &[(7, &item)])
    };
    for from in [gateway, NON_MEMBER] {
        cluster.say(from, leader, (EXECUTE, batch(1, &["MULTI"])));
        cluster.say(from, leader, (EXECUTE, batch(u64::MAX, &["SET", "key", "stolen"])));
    }
    cluster.say(NON_MEMBER, leader, (EXECUTE, batch(1, &["SET", "key", "stolen"])));
    let client = cluster.connect(leader);
    assert_eq!(cluster.request(leader, client, "GET key"), "$5 value");
    cluster.say(gateway, leader, (EXECUTE, batch(1, &["SET", "key", "taken"])));
    assert_eq!(cluster.request(leader, client, "GET key"), "$5 taken", "a member's batch is executed");
}

#[test]
fn nobody_is_believed_that_another_was_removed() {
    let mut cluster = of_three();
    let client = cluster.connect(2);
    for from in [3, NON_MEMBER] {
        for to in [1, 2, 3] {
            cluster.say(from, to, (GREET, record(2, 9, "two:1", 7)));
        }
    }
    cluster.pass(300);
    assert_eq!(cluster.machines[&2].closed, []);
    assert_eq!(cluster.request(2, client, "GET key"), "$5 value");
}

#[test]
fn a_node_is_not_cut_off_by_what_is_said_of_a_start_that_it_never_had() {
    let mut cluster = of_three();
    for method in [ANNOUNCE, GREET] {
        for from in [2, 3, NON_MEMBER] {
            for to in [1, 2, 3] {
                cluster.say(from, to, (method, record(2, u64::MAX, "nowhere:1", 0)));
            }
        }
    }
    cluster.pass(300);
    let members = cluster.machines[&1].node.status().unwrap().members;
    assert!(members.iter().any(|member| member.node == 2 && member.peer_address == "two:1"), "{members:?}");
    cluster.restart(2, "moved:1", false);
    cluster.until("it is found where it is", |cluster| {
        let members = cluster.machines[&1].node.status().unwrap().members;
        members.iter().any(|member| member.node == 2 && member.peer_address == "moved:1")
    });
    serves(&mut cluster, "after");
}

#[test]
fn entries_that_cannot_be_read_are_not_taken_in() {
    let mut cluster = of_three();
    let status = cluster.machines[&1].node.status().unwrap();
    let range = status.ranges.iter().find(|range| range.range == USER_RANGE).unwrap();
    let last = (range.last, range.term);
    let unreadable = b"\x07 an entry of a version that never was";
    for to in [1, 2, 3] {
        cluster.say(NON_MEMBER, to, (RAFT, append(range.term + 1, last, unreadable)));
    }
    assert_eq!(cluster.highest_term(), range.term);
    // A member that errs: its entries do not end those who hear them.
    for to in [1, 2] {
        cluster.say(3, to, (RAFT, append(range.term + 1, last, unreadable)));
    }
    cluster.until("somebody leads", |cluster| cluster.leader(USER_RANGE).is_some());
    serves(&mut cluster, "after");
}

#[test]
fn whatever_a_non_member_says_the_cluster_serves() {
    for seed in 1..=6 {
        let mut cluster = of_three();
        let (term, mut said) = (cluster.highest_term(), 0);
        for round in 0..40 {
            for _ in 0..100 {
                let to = 1 + (seed + said) % 3;
                let what = cluster.babble.say();
                cluster.say(NON_MEMBER, to, what);
                said += 1;
            }
            serves(&mut cluster, &format!("{seed}-{round}"));
        }
        cluster.pass(200);
        // Whoever knows the secret may ask leaders to hand over.
        assert!(cluster.highest_term() < term + said, "term {}", cluster.highest_term());
        assert!(cluster.vote(&[1, 2, 3]) && cluster.parts().len() == 3, "{:?}", cluster.parts());
        for range in [SYSTEM_RANGE, USER_RANGE] {
            cluster.until("all have the same", |cluster| cluster.differing(range).is_empty());
        }
    }
}

#[test]
fn whatever_a_member_says_nobody_ends() {
    for seed in 1..=200 {
        let mut cluster = of_three();
        cluster.babble = Babble::new(seed);
        cluster.babble.spares_texts = true;
        cluster.pass(100);
        let clients = [1, 2, 3].map(|node| (node, cluster.connect(node)));
        // What members say in consensus may leave a cluster without a leader, so others hear only the rest, and more of it.
        let in_consensus = seed % 2 == 0;
        for said in 0..if in_consensus { 60 } else { 400 } {
            let to = 1 + (seed + said) % 3;
            let from = 1 + (to + said / 7 % 2) % 3;
            let what = cluster.babble.say();
            if in_consensus || what.0 != RAFT {
                cluster.say(from, to, what);
            }
            if said % 10 == 0 {
                clients.iter().for_each(|(node, client)| cluster.send(*node, *client, "SET key value"));
                cluster.pass(5);
            }
        }
        cluster.pass(300);
    }
}
