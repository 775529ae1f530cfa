//! A change of the library needs a hold in every range.

use std::time::Duration;

use dstore_node::NodeLimits;
use dstore_storage::RangeId;

use super::Client;
use crate::driver::cluster::Cluster;
use crate::driver::limits;

/// Node 1 leads 40 ranges of keys.
fn many_ranges() -> Cluster {
    many_ranges_with(limits())
}

fn many_ranges_with(limits: NodeLimits) -> Cluster {
    let cuts = Vec::from_iter((101..140).map(|number| number.to_string()));
    let cuts = Vec::from_iter(cuts.iter().map(String::as_str));
    let mut cluster = Cluster::with_limits(limits, &cuts, &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    for node in [2, 3] {
        cluster.hand_over(node, 1);
    }
    cluster.until("node 1 leads", |cluster| (1..=41).all(|range| cluster.leader(RangeId(range)) == Some(1)));
    cluster
}

/// Lets time pass while messages from node 3 to node 1 take up to 150 ms.
fn pass_round_trips(cluster: &mut Cluster, count: usize) {
    for _ in 0..count {
        cluster.delay(3, 1);
        cluster.pass(15);
        cluster.end_delay();
    }
}

/// Clients of node 3 send these requests, and all succeed within so many round trips.
#[track_caller]
fn assert_done_within(round_trips: usize, requests: &[&str]) {
    let cluster = &mut many_ranges();
    for request in requests {
        Client::at(3, cluster).send(cluster, request);
    }
    pass_round_trips(cluster, round_trips);
    assert_eq!(cluster.take_replies(3), vec!["+OK"; requests.len()]);
}

#[test]
fn changes_of_settings_over_a_slow_link_take_no_round_trip_for_each_range() {
    let changes = [1, 2, 3, 4].map(|samples| format!("CONFIG SET maxmemory-samples {samples}"));
    assert_done_within(30, &changes.each_ref().map(String::as_str));
}

#[test]
fn holds_that_were_asked_for_ahead_cause_no_deadlock() {
    // The MSET has its first holds when the change asks for all others.
    assert_done_within(30, &["ACL SETUSER ann on", "MSET 110 x 115 x 120 x 125 x 130 x 135 x"]);
}

#[test]
fn a_change_does_not_queue_behind_those_of_clients_that_have_given_up() {
    let cluster = &mut many_ranges();
    let clients = Vec::from_iter((0..40).map(|_| cluster.connect(3)));
    for (samples, client) in (1..).zip(&clients) {
        cluster.send(3, *client, &format!("CONFIG SET maxmemory-samples {samples}"));
    }
    pass_round_trips(cluster, 40);
    for client in clients {
        cluster.machine(3).node.end_of_input(client);
    }
    Client::at(2, cluster).send(cluster, "CONFIG SET maxmemory-samples 50");
    pass_round_trips(cluster, 15);
    assert_eq!(cluster.take_replies(2), ["+OK"]);
}

#[test]
fn the_commits_of_a_change_may_together_take_longer_than_the_timeout() {
    let cluster = &mut many_ranges_with(NodeLimits { request_timeout: Duration::from_millis(500), ..limits() });
    Client::at(3, cluster).send(cluster, "CONFIG SET maxmemory-samples 1");
    // The holds take two round trips. Prepare and Finish follow.
    for steps in [20, 20, 40, 40, 40] {
        cluster.delay(3, 1);
        cluster.pass(steps);
        cluster.end_delay();
    }
    assert_eq!(cluster.take_replies(3), ["+OK"]);
}
