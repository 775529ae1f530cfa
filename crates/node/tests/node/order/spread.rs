//! The same scenarios when nodes 1 to 3 have no replicas. Nodes 4 to 6 have them.

#![allow(clippy::duplicate_mod, reason = "the scenarios run on two kinds of cluster")]

#[path = "feeds.rs"]
mod feeds;
#[path = "versions.rs"]
mod versions;

use dstore_node::{Administer, PolicyChange};

use super::*;

fn cluster() -> Cluster {
    let mut cluster = super::cluster();
    let policy = Some(PolicyChange { is_paused: Some(true), ..PolicyChange::default() });
    cluster.have(&Administer { policy, ..Administer::default() });
    (4..=6).for_each(|node| cluster.join(node, &format!("node{node}:1")));
    cluster.pass(300);
    for (at, (_, range)) in (0..).zip(KEYS) {
        for from in 1..=3 {
            assert_eq!(cluster.relocate(RangeId(range), from, 4 + (from + at) % 3).error, "");
        }
    }
    cluster.pass(300);
    cluster
}

fn apart(cluster: &Cluster) -> ([(&'static str, u64); 2], u64) {
    (led_apart(cluster), 3)
}
