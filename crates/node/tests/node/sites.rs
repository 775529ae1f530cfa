//! A cluster with a second site: its lag, a switch, and the loss of the main site. Nodes 1 to 3 are in `site=a`, and 4 to 6 in `site=b`.

use dstore_node::{Administer, NodeLimits, NodeNames, PlacementOverview, PolicyChange, Recover, USER_RANGE};
use dstore_storage::RangeId;

use crate::driver::cluster::Cluster;
use crate::driver::limits;
use crate::operations::{ask, lose};

const A: [u64; 3] = [1, 2, 3];
const B: [u64; 3] = [4, 5, 6];

/// Steps of the clock in a second.
const SECOND: u64 = 100;

fn two_sites(cuts: &[&str]) -> Cluster {
    let limits = NodeLimits { place: vec!["site=a".to_owned()], voters_max: 3, ..limits() };
    let mut cluster = Cluster::with_limits(limits, cuts, &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
    A.into_iter().for_each(|node| cluster.back(node));
    change(&mut cluster, PolicyChange { far_place: Some("site=b".to_owned()), ..PolicyChange::default() });
    join(&mut cluster, "site=b", &B);
    assert_eq!(ask(&mut cluster, 1, "MSET a 1 z 1"), "+OK");
    cluster.pass(2 * SECOND);
    cluster
}

fn join(cluster: &mut Cluster, site: &str, nodes: &[u64]) {
    cluster.limits.place = vec![site.to_owned()];
    nodes.iter().for_each(|node| cluster.join(*node, &format!("node{node}:1")));
    cluster.pass(10 * SECOND);
}

#[track_caller]
fn change(cluster: &mut Cluster, change: PolicyChange) {
    assert_eq!(cluster.have(&Administer { policy: Some(change), ..Administer::default() }).error, "");
}

#[track_caller]
fn switch(cluster: &mut Cluster, site: &str) {
    change(cluster, PolicyChange { main_site: Some(site.to_owned()), ..PolicyChange::default() });
}

fn placement(cluster: &Cluster, node: u64) -> PlacementOverview {
    cluster.machines[&node].node.placement(cluster.now).unwrap().unwrap()
}

fn lag_s(cluster: &Cluster, node: u64) -> u64 {
    placement(cluster, node).far_lag.unwrap().seconds
}

/// Every range, the cluster's own too, is led by one of these nodes and has exactly them as its voters.
#[track_caller]
fn assert_votes_at(cluster: &Cluster, nodes: [u64; 3]) {
    let status = |node: u64| cluster.machines[&node].node.status().unwrap();
    for range in status(nodes[0]).ranges {
        let leader = cluster.leader(range.range).unwrap();
        let led = status(leader).ranges.into_iter().find(|it| it.range == range.range).unwrap();
        assert!(nodes.contains(&leader) && led.voters == nodes, "{led:?}");
    }
}

#[test]
fn the_lag_is_zero_at_rest_and_grows_from_the_first_missing_write_even_under_a_new_leader() {
    let mut cluster = two_sites(&["m"]);
    cluster.pass(10 * SECOND);
    assert_eq!([1, 4].map(|node| lag_s(&cluster, node)), [0, 0]);
    assert!(!placement(&cluster, 1).far_lag.unwrap().is_lower_bound);
    B.into_iter().for_each(|node| cluster.machine(node).away = true);
    assert_eq!(ask(&mut cluster, 1, "SET a 2"), "+OK");
    cluster.pass(10 * SECOND + 10);
    let lags = [1, 4].map(|node| lag_s(&cluster, node));
    assert!(lags.iter().all(|lag| (8..=10).contains(lag)), "{lags:?}");
    assert!(ask(&mut cluster, 1, "INFO replication").contains("dstore_second_site_lag_seconds:"));

    let leader = cluster.leader(USER_RANGE).unwrap();
    cluster.machine(leader).away = true;
    cluster.pass(10 * SECOND);
    let lag = placement(&cluster, leader % 3 + 1).far_lag.unwrap();
    assert!((18..=20).contains(&lag.seconds) && !lag.is_lower_bound, "{lag:?}");
    B.into_iter().chain([leader]).for_each(|node| cluster.back(node));
    cluster.pass(5 * SECOND);
    assert_eq!([1, 4].map(|node| lag_s(&cluster, node)), [0, 0]);
}

#[test]
fn a_switch_ends_when_the_site_has_all_votes_and_leaders() {
    for cuts in [&[][..], &["m"]] {
        let mut cluster = two_sites(cuts);
        for (site, nodes, count) in [("site=b", B, ":2"), ("site=a", A, ":3")] {
            switch(&mut cluster, site);
            assert_votes_at(&cluster, nodes);
            assert_eq!(["INCR a", "INCR z"].map(|line| ask(&mut cluster, 1, line)), [count; 2]);
        }
        assert!(placement(&cluster, 1).ranges.iter().all(|range| !range.learners.is_empty()));
    }
}

#[test]
fn after_a_recovery_the_far_site_is_the_main_one_and_the_rebuilt_site_takes_no_vote() {
    let mut cluster = two_sites(&["m"]);
    lose(&mut cluster, &A);
    let nodes = A.map(|node| NodeNames { names: vec![format!("{node:016x}")] }).to_vec();
    for is_confirmed in [false, true] {
        let recover = Some(Recover { id: 7, nodes: nodes.clone(), give_up: Vec::new(), is_confirmed });
        let request = Administer { recover, ..Administer::default() };
        let answer = loop {
            match cluster.administer(4, &request) {
                answer if answer.pending => cluster.pass(10),
                answer => break answer,
            }
        };
        assert_eq!(answer.error, "");
        assert!(
            is_confirmed || ["site=b becomes the main site", "UTC are lost"].iter().all(|it| answer.done.contains(it))
        );
    }
    cluster.pass(15 * SECOND);
    let placed = placement(&cluster, 4);
    assert_eq!((&*placed.policy.far_place, placed.copies), ("site=a", 3));
    A.iter().for_each(|node| _ = cluster.machines.remove(node));
    join(&mut cluster, "site=a", &[7]);
    assert_votes_at(&cluster, B);
    assert!(cluster.machines[&7].node.applied(RangeId(3)).is_some());
    assert_eq!((lag_s(&cluster, 4), &*ask(&mut cluster, 7, "INCR z")), (0, ":2"));
}
