//! Clusters whose nodes hold only some of the ranges: where the ranges are, and an operator's commands to steer them.
//!
//! `via` is the number of the node that is asked. Every function panics if the cluster refuses, or if it waits longer than [`PATIENCE`].

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::{Cluster, Plan};
use crate::process::{PATIENCE, dstore_program, run};
use crate::ranges;

/// Delay between two polls. Each starts a process.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// A row of `dstore cluster ranges`. Nodes are named by their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// Its id.
    pub id: u64,
    /// Its size.
    pub bytes: u64,
    /// Its leader; empty if it has none.
    pub leader: String,
    /// The nodes that vote.
    pub voters: Vec<String>,
    /// The other nodes with a copy.
    pub learners: Vec<String>,
    /// Whether it has a leader, and does not move, split or merge.
    pub is_at_rest: bool,
}

impl Range {
    fn parse(row: &Value) -> Range {
        let ids = |field: &str| -> Vec<String> {
            row[field].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let learners = ids("learners");
        Range {
            id: row["id"].as_u64().expect("a range has an id"),
            bytes: row["bytes"].as_u64().unwrap_or_default(),
            leader: row["leader"].as_str().unwrap_or_default().to_owned(),
            voters: ids("replicas").into_iter().filter(|id| !learners.contains(id)).collect(),
            learners,
            is_at_rest: row["state"] == "active",
        }
    }

    /// Whether a node has a copy.
    pub fn has(&self, node: &str) -> bool {
        self.voters.iter().chain(&self.learners).any(|id| id == node)
    }

    /// Whether it rests on three of these nodes, and on no other.
    pub fn has_three_of(&self, nodes: &[String]) -> bool {
        let is_placed = self.voters.len() == 3 && self.voters.iter().all(|id| nodes.contains(id));
        is_placed && self.learners.is_empty() && self.is_at_rest
    }
}

/// Starts a cluster with three copies of each range, [splits](ranges::split) it at `cuts`, and waits until it [is even](is_even).
pub fn start(plan: Plan, cuts: &str) -> Cluster {
    let cluster = plan.flags(&["--replicas", "3"]).start();
    ranges::split(cluster.address(0), cuts);
    let ids = ids(&cluster);
    wait(&cluster, 0, "ranges have spread", |ranges| is_even(ranges, &ids));
    cluster
}

/// The ids of the nodes that were not removed. All must be up.
pub fn ids(cluster: &Cluster) -> Vec<String> {
    cluster.living().into_iter().map(|node| cluster.id(node)).collect()
}

/// Whether all ranges rest on three of these nodes, and these hold the same number of them, give or take one.
pub fn is_even(ranges: &[Range], nodes: &[String]) -> bool {
    let held = nodes.iter().map(|node| ranges.iter().filter(|range| range.has(node)).count());
    ranges.iter().all(|range| range.has_three_of(nodes)) && held.clone().max() <= held.min().map(|least| least + 1)
}

/// The number of ranges that each of these nodes leads.
pub fn led(ranges: &[Range], nodes: &[String]) -> Vec<usize> {
    nodes.iter().map(|node| ranges.iter().filter(|range| range.leader == *node).count()).collect()
}

/// Waits until the cluster [is even](is_even), and its nodes lead the same number of ranges, give or take one.
pub fn wait_for_leaders(cluster: &Cluster) {
    let ids = ids(cluster);
    wait(cluster, 0, "leaders have spread", |ranges| {
        let led = led(ranges, &ids).into_iter();
        is_even(ranges, &ids) && led.clone().max() <= led.min().map(|least| least + 1)
    });
}

/// The bytes that each of these nodes holds, as a multiple of their mean.
pub fn shares(ranges: &[Range], nodes: &[String]) -> Vec<f64> {
    let held =
        |node: &String| ranges.iter().filter(|range| range.has(node)).map(|range| range.bytes as f64).sum::<f64>();
    let mean = nodes.iter().map(held).sum::<f64>() / nodes.len() as f64;
    nodes.iter().map(|node| held(node) / mean.max(1.0)).collect()
}

/// The ranges in the order of their keys.
pub fn list(cluster: &Cluster, via: usize) -> Vec<Range> {
    let printed = run(&mut ranges::command(&[cluster.address(via)], &["ranges", "--json"]), b"");
    serde_json::from_str::<Vec<Value>>(&printed).expect("it prints JSON").iter().map(Range::parse).collect()
}

/// Waits until the ranges pass a test, and returns them.
pub fn wait(cluster: &Cluster, via: usize, what: &str, is_done: impl Fn(&[Range]) -> bool) -> Vec<Range> {
    let begun = Instant::now();
    loop {
        let ranges = list(cluster, via);
        if is_done(&ranges) {
            return ranges;
        }
        assert!(begun.elapsed() < PATIENCE, "waited in vain until {what}: {ranges:?}");
        std::thread::sleep(LOOK_AGAIN);
    }
}

/// Runs `dstore cluster` with these words and the cluster's secret, such as `placement --pause`. Returns its output.
pub fn administer(cluster: &Cluster, via: usize, words: &[&str]) -> String {
    let mut command = Command::new(dstore_program());
    command.arg("cluster").args(words).args(["--peer", &cluster.peer(via).to_string(), "--cluster-secret-file"]);
    run(command.arg(cluster.scratch().path().join("secret")), b"")
}

/// Moves a replica between the nodes with these ids, and waits until it has arrived.
pub fn move_replica(cluster: &Cluster, via: usize, range: u64, from: &str, to: &str) {
    administer(cluster, via, &["move", &range.to_string(), "--from", from, "--to", to]);
}

/// Pauses the planner of a cluster with cuts, and adds a node. That node holds no keys. Returns its number.
pub fn join_empty(cluster: &mut Cluster) -> usize {
    administer(cluster, 0, &["placement", "--pause"]);
    let (ids, node) = (ids(cluster), cluster.join(0));
    let count = list(cluster, 0).len();
    wait(cluster, node, "the new node knows the ranges", |ranges| {
        ranges.len() == count && ranges.iter().all(|range| range.has_three_of(&ids))
    });
    node
}
