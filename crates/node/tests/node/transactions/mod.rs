//! Transactions across ranges. The keys `a`, `k` and `z` lie in the ranges 1, 3 and 4. At first, node 1 leads all ranges.

mod aggregations;
mod atomic;
mod batches;
mod blind;
mod blocked;
mod commands;
mod contention;
mod counts;
mod crosswise;
mod deferred;
mod failures;
mod fetches;
mod homes;
mod indexes;
mod isolation;
mod large;
mod memory;
mod metadata_in_doubt;
mod moving;
mod once;
mod outlasting;
mod protocol;
mod reads;
mod reservations;
mod reshape;
mod search;
mod shard_requests;
mod shared_snapshots;
mod shares;
mod slow_requests;
mod spread;
mod stale_replicas;
mod stale_series;
mod tracking;

use dstore_node::{METADATA_RANGE, NodeLimits, RAFT_METHOD, RangeStatus, SessionId, is_prepared};
use dstore_storage::layout::local;
use dstore_storage::{Direction, RangeId, Reader};
use dstore_transaction::messages::{Action, Envelope, Step};
use dstore_wire::messages::TRANSACT;
use prost::Message as _;

use crate::driver::cluster::Cluster;

const RANGES: [RangeId; 4] = [RangeId(1), METADATA_RANGE, RangeId(3), RangeId(4)];

/// In steps of the cluster's clock.
const ELECTION_TIMEOUT: u64 = 70;

const NODES: [(u64, &str); 3] = [(1, "one:1"), (2, "two:1"), (3, "three:1")];

fn cut_cluster() -> Cluster {
    cut_cluster_with(crate::driver::limits())
}

fn cut_cluster_with(limits: NodeLimits) -> Cluster {
    let mut cluster = Cluster::with_limits(limits, &["h", "p"], &NODES);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    lead_at(&mut cluster, 1);
    cluster
}

fn lead_at(cluster: &mut Cluster, to: u64) {
    for node in (1..=3).filter(|node| *node != to) {
        cluster.hand_over(node, to);
    }
    cluster.pass(10);
    assert_eq!(RANGES.map(|range| cluster.leader(range)), [Some(to); 4]);
}

#[track_caller]
fn split(cluster: &mut Cluster, name: &str) {
    assert_eq!(cluster.split(name).error, "");
}

#[track_caller]
fn merge(cluster: &mut Cluster, name: &str) {
    assert_eq!(cluster.merge(name).error, "");
}

fn status(cluster: &Cluster, node: u64, range: RangeId) -> RangeStatus {
    cluster.machines[&node].node.status().unwrap().ranges.into_iter().find(|status| status.range == range).unwrap()
}

/// A new client sends requests, which "; " separates, as a pipeline.
fn begin(cluster: &mut Cluster, node: u64, lines: &str) -> SessionId {
    let client = cluster.connect(node);
    lines.split("; ").for_each(|line| cluster.send(node, client, line));
    cluster.settle();
    cluster.pass(2);
    client
}

/// Waits for so many replies of a node.
#[track_caller]
fn replies(cluster: &mut Cluster, node: u64, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    for _ in 0..1500 {
        all.extend(cluster.take_replies(node));
        if all.len() >= count {
            return all;
        }
        cluster.pass(1);
    }
    panic!("only {} of {count} replies: {all:?}", all.len());
}

/// The reply to the last of these requests of a new client.
#[track_caller]
fn run(cluster: &mut Cluster, node: u64, lines: &str) -> String {
    begin(cluster, node, lines);
    let count = lines.split("; ").count();
    replies(cluster, node, count)[count - 1..].join(" | ")
}

/// How many prepared and how many committed parts a node stores.
fn records(cluster: &Cluster, node: u64) -> (usize, usize) {
    let (machine, mut counts) = (&cluster.machines[&node], (0, 0));
    machine.node.write_back_all().unwrap();
    for span in RANGES.map(local::transaction_span) {
        let mut cursor = machine.engine.scan(&span.start..&span.end, Direction::Forward).unwrap();
        while let Some((_, stored)) = cursor.entry() {
            if is_prepared(stored) {
                counts.0 += 1
            } else {
                counts.1 += 1
            }
            cursor.advance().unwrap();
        }
    }
    counts
}

fn assert_nothing_is_left(cluster: &mut Cluster) {
    cluster.until("no record is left, and the replicas agree", |cluster| {
        let lacks =
            |node: &u64, range| cluster.machines.len() > 3 && cluster.machines[node].node.applied(range).is_none();
        records(cluster, 1) == (0, 0)
            && RANGES.iter().all(|range| cluster.differing(*range).iter().all(|node| lacks(node, *range)))
    });
}

fn entries(cluster: &Cluster) -> u64 {
    RANGES.iter().map(|range| status(cluster, 1, *range).last).sum()
}

fn silence_range_4(cluster: &mut Cluster) {
    // The range is the first field of a Raft message.
    cluster.withholds = |_, _, method, body| method == RAFT_METHOD && body.starts_with(&[8, 4]);
}

fn silence_metadata(cluster: &mut Cluster) {
    cluster.withholds = |_, _, method, body| method == RAFT_METHOD && body.starts_with(&[8, 2]);
}

/// From now on, the steps of node 3 arrive only by [`deliver`].
fn withhold_steps(cluster: &mut Cluster) {
    cluster.withholds = |from, _, method, body| {
        let only_fetches = |envelope: Envelope| envelope.steps.is_empty() && envelope.answers.is_empty();
        (from, method) == (3, TRANSACT) && !Envelope::decode(body).is_ok_and(only_fetches)
    };
}

fn take_steps(cluster: &mut Cluster) -> Vec<Step> {
    cluster.withheld.drain(..).flat_map(|body| Envelope::decode(body).unwrap().steps).collect()
}

/// Delivers steps of node 3. Prepares get the current date: no rule may rely on a clock to refuse a late one.
fn deliver(cluster: &mut Cluster, to: u64, steps: &[Step]) {
    let mut steps = steps.to_vec();
    for step in &mut steps {
        if let Some(Action::Prepare(part)) = &mut step.action {
            part.assumptions.date_ms = cluster.now.wall_ms();
        }
    }
    cluster.say(3, to, (TRANSACT, Envelope { steps, ..Envelope::default() }.encode_to_vec().into()));
    cluster.pass(2);
}

/// New messages arrive again. The withheld ones are lost.
fn heal(cluster: &mut Cluster) {
    cluster.withholds = |_, _, _, _| false;
}
