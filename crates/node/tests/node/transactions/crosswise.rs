//! Two leaders each have a client that needs the other one. Neither may wait for what its own client holds.

use super::*;
use crate::driver::limits;

/// A cluster in which the nodes 2 and 3 lead the ranges of `k` and `z`.
fn with_spread_leaders(limits: NodeLimits) -> Cluster {
    let mut cluster = Cluster::with_limits(limits, &["h", "p"], &NODES);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    assert_eq!([3, 4].map(|range| cluster.leader(RangeId(range))), [Some(2), Some(3)]);
    cluster
}

/// The replies that the nodes 2 and 3 have soon after their requests have crossed.
fn crosswise(cluster: &mut Cluster, lines: [&str; 2]) -> [String; 2] {
    for (node, line) in [2, 3].into_iter().zip(lines) {
        let (client, now) = (cluster.connect(node), cluster.now);
        cluster.send(node, client, line);
        cluster.machine(node).node.end_turn(now).unwrap();
    }
    cluster.pass(10);
    [2, 3].map(|node| cluster.take_replies(node).concat())
}

#[test]
fn two_leaders_fetch_the_large_answers_that_they_keep_for_each_other() {
    let small = NodeLimits { answer_part_bytes: 200, replies_bytes_max: 3200, small_reply_bytes_max: 150, ..limits() };
    let (mut cluster, value) = (with_spread_leaders(small), "v".repeat(2000));
    assert_eq!(run(&mut cluster, 1, &format!("SET k {value}; SET z {value}")), "+OK");
    assert_eq!(crosswise(&mut cluster, ["GET z", "GET k"]).map(|reply| reply.contains(&value)), [true; 2]);
}

#[test]
fn two_leaders_with_congested_gateways_take_the_writes_of_each_other() {
    let mut cluster = with_spread_leaders(NodeLimits { inflight_bytes_max: 1000, ..limits() });
    let value = "v".repeat(2000);
    assert_eq!(crosswise(&mut cluster, [&format!("SET z {value}"), &format!("SET k {value}")]), ["+OK"; 2]);
}
