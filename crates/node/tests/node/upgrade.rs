//! The feature level of a cluster whose nodes change their programs. A limit on its level makes a node act as an older program.

use std::time::Duration;

use dstore_node::{
    Administer, Finalize, Join, LEVEL_MAX, SYSTEM_RANGE, USER_RANGE, UpgradeState, UpgradeStatus, decode_level,
};
use dstore_storage::Reader;
use dstore_storage::layout::local;
use dstore_wire::upgrade::FENCED;

use crate::discovery::ask;
use crate::driver::cluster::Cluster;

const OLD: u32 = dstore_node::LEVEL_MIN;
const FOUNDERS: [(u64, &str); 3] = [(1, "node1:1"), (2, "node2:1"), (3, "node3:1")];

fn start_founder(cluster: &mut Cluster, node: u64, level: u32) {
    cluster.limits.level_max = level;
    cluster.boot(node, &format!("node{node}:1"), &FOUNDERS, Default::default(), 1);
    cluster.back(node);
}

/// Starts the first founders, with programs of these levels.
fn found(levels: &[u32]) -> Cluster {
    let mut cluster = Cluster::founded_by(&[]);
    for (node, level) in (1..).zip(levels) {
        start_founder(&mut cluster, node, *level);
    }
    cluster.pass(300);
    cluster
}

/// Restarts nodes with a program of this level.
pub(crate) fn run_at_once(cluster: &mut Cluster, nodes: &[u64], level: u32) {
    cluster.limits.level_max = level;
    for &node in nodes {
        cluster.flush_all(node);
        cluster.restart(node, &format!("node{node}:1"), false);
        cluster.back(node);
    }
}

/// The same, one node at a time.
fn run(cluster: &mut Cluster, nodes: &[u64], level: u32) {
    for &node in nodes {
        run_at_once(cluster, &[node], level);
        cluster.pass(300);
    }
}

pub(crate) fn open_upgrade() -> Cluster {
    let mut cluster = found(&[OLD; 3]);
    run(&mut cluster, &[1, 2, 3], LEVEL_MAX);
    cluster
}

pub(crate) fn follower(cluster: &Cluster) -> u64 {
    cluster.leader(SYSTEM_RANGE).unwrap() % 3 + 1
}

pub(crate) fn status(cluster: &Cluster, node: u64) -> UpgradeStatus {
    cluster.machines[&node].node.status().unwrap().upgrade
}

/// Lets three seconds pass, and checks the level of the cluster and of the user range at each node that runs.
#[track_caller]
pub(crate) fn assert_level(cluster: &mut Cluster, level: u32) {
    cluster.pass(300);
    for (node, machine) in cluster.machines.iter().filter(|(_, machine)| !machine.away) {
        machine.node.write_back_all().unwrap();
        let of_range = decode_level(&machine.engine.get(&local::level_key(USER_RANGE)).unwrap().unwrap());
        assert_eq!((status(cluster, *node).level, of_range), (level, level), "node {node}");
    }
}

pub(crate) fn finalization() -> Administer {
    Administer { finalize: Some(Finalize { is_immediate: true, ..Finalize::default() }), ..Administer::default() }
}

/// Returns the error.
pub(crate) fn set_delay(cluster: &mut Cluster, delay_ms: Option<u64>) -> String {
    let finalize = Some(Finalize { is_immediate: false, delay_ms, id: cluster.now.wall_us });
    cluster.have(&Administer { finalize, ..Administer::default() }).error
}

#[test]
fn the_level_waits_for_the_operator_and_for_every_node() {
    let mut cluster = open_upgrade();
    assert_level(&mut cluster, OLD);
    assert_eq!(status(&cluster, 1).state(), UpgradeState::Open);

    cluster.limits.level_max = OLD;
    cluster.join(4, "node4:1");
    cluster.back(4);
    cluster.pass(300);
    assert!(cluster.have(&finalization()).error.contains("runs an older version"));
    run(&mut cluster, &[4], LEVEL_MAX);
    cluster.machine(4).away = true;
    cluster.pass(400);
    assert!(cluster.have(&finalization()).error.contains("does not answer"));
    assert_eq!(cluster.remove(4, true).error, "");
    assert_level(&mut cluster, OLD);

    for _ in 0..2 {
        assert_eq!(cluster.have(&finalization()).error, "");
        assert_level(&mut cluster, LEVEL_MAX);
    }
    assert_eq!(status(&cluster, 1).state(), UpgradeState::None);
}

#[test]
fn a_node_that_goes_back_during_the_finalization_serves_and_holds_it_up() {
    let mut cluster = open_upgrade();
    let (leader, late) = (cluster.leader(SYSTEM_RANGE).unwrap(), follower(&cluster));
    cluster.machine(late).away = true;
    assert!(cluster.administer(leader, &finalization()).pending);
    run(&mut cluster, &[late], OLD);
    assert_level(&mut cluster, OLD);
    assert_eq!(ask(&mut cluster, late, "SET key 1"), "+OK");
    assert_eq!(status(&cluster, leader).state(), UpgradeState::Finalizing);
    assert!(cluster.have(&finalization()).error.contains("has begun"));
    assert!(set_delay(&mut cluster, None).contains("has begun"));

    let join = Some(Join { node: 4, peer_address: "node4:1".to_owned(), level: OLD, ..Join::default() });
    assert!(cluster.have(&Administer { join, ..Administer::default() }).error.contains("does not know"));
    run(&mut cluster, &[late], LEVEL_MAX);
    assert_level(&mut cluster, LEVEL_MAX);
}

#[test]
fn a_finalization_outlives_its_leader_and_includes_a_node_that_joins() {
    let mut cluster = open_upgrade();
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    cluster.withholds = |_, _, method, _| method == FENCED.number;
    cluster.administer(leader, &finalization());
    assert_eq!(cluster.ask_to_join(4, "node4:1").level, LEVEL_MAX);
    cluster.withholds = |_, _, _, _| false;
    run(&mut cluster, &[leader], LEVEL_MAX);
    assert_level(&mut cluster, OLD);
    cluster.join(4, "node4:1");
    cluster.back(4);
    assert_level(&mut cluster, LEVEL_MAX);
}

#[test]
fn the_delay_counts_only_while_all_nodes_run_the_new_program() {
    let mut cluster = open_upgrade();
    assert_eq!([Some(2000), None].map(|delay_ms| set_delay(&mut cluster, delay_ms)), ["", ""]);
    assert_level(&mut cluster, OLD);
    assert_eq!(set_delay(&mut cluster, Some(10_000)), "");
    cluster.pass(100);
    // No new program sees this time pass.
    run_at_once(&mut cluster, &[1, 2, 3], OLD);
    cluster.pass(1200);
    run(&mut cluster, &[1, 2, 3], LEVEL_MAX);
    assert_level(&mut cluster, OLD);
    assert!(status(&cluster, 1).finalizes_in_s.is_some_and(|seconds| (1..10).contains(&seconds)));
    cluster.pass(600);
    assert_level(&mut cluster, LEVEL_MAX);
    assert_eq!(status(&cluster, 1).finalizes_in_s, None);
}

#[test]
fn one_wrong_clock_does_not_end_the_delay() {
    let mut cluster = open_upgrade();
    assert_eq!(set_delay(&mut cluster, Some(600_000)), "");
    cluster.pass(100);
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    cluster.machine(leader).ahead = Duration::from_secs(3600);
    assert_level(&mut cluster, OLD);
}

#[test]
fn a_new_cluster_has_the_level_of_its_founders_even_while_one_is_missing() {
    assert_eq!(status(&Cluster::of_one(), 1).level, LEVEL_MAX);
    for level in [OLD, LEVEL_MAX] {
        assert_level(&mut found(&[level; 3]), level);
        let mut cluster = found(&[level; 2]);
        assert_level(&mut cluster, level);
        start_founder(&mut cluster, 3, level);
        assert_level(&mut cluster, level);
        run(&mut cluster, &[3], LEVEL_MAX);
        assert_level(&mut cluster, level);
    }
}

#[test]
fn a_founding_that_a_late_founder_has_completed_finalizes_no_later_upgrade() {
    let mut cluster = found(&[OLD; 2]);
    start_founder(&mut cluster, 3, OLD);
    cluster.pass(500);
    run_at_once(&mut cluster, &[1, 2, 3], LEVEL_MAX);
    cluster.pass(300);
    assert_level(&mut cluster, OLD);
    assert_eq!(status(&cluster, 1).state(), UpgradeState::Open);
}

#[test]
fn a_single_node_with_all_data_in_its_log_is_not_taken_for_a_new_one() {
    let mut cluster = Cluster::founded_by(&[]);
    cluster.limits.level_max = OLD;
    cluster.boot(1, "node1:1", &FOUNDERS[..1], Default::default(), 1);
    assert_level(&mut cluster, OLD);
    let log = cluster.machine(1).log.clone();
    cluster.limits.level_max = LEVEL_MAX;
    cluster.boot(1, "node1:1", &FOUNDERS[..1], (Default::default(), log), 2);
    assert_level(&mut cluster, OLD);
    assert_eq!(cluster.have(&finalization()).error, "");
    assert_level(&mut cluster, LEVEL_MAX);
}
