//! The migration of a cluster from below the oldest feature level that is served. Recorded releases are migrated in `tests/e2e`.

use dstore_node::{LEVEL_MAX, LEVEL_MIN, SYSTEM_RANGE, USER_RANGE, UpgradeState};
use dstore_range::level_write_op;
use dstore_storage::Engine;
use dstore_storage::layout::system;
use dstore_wire::RaftBody;
use dstore_wire::messages::RAFT;
use dstore_wire::upgrade::FENCED;
use prost::Message as _;

use crate::discovery::ask;
use crate::driver::cluster::Cluster;
use crate::upgrade::{assert_level, finalization, follower, open_upgrade, run_at_once, set_delay, status};

const TOO_OLD: u32 = 14;

/// Stops a node, and leaves its data at a level that is not served.
fn stop_with_old_data(cluster: &mut Cluster, node: u64) {
    cluster.flush_all(node);
    let machine = cluster.machine(node);
    machine.engine.write(&[level_write_op(system::level_key(), TOO_OLD)]).unwrap();
    machine.engine.flush().unwrap();
    machine.away = true;
}

/// The same for all three nodes.
fn stop_below_the_served_levels(cluster: &mut Cluster) {
    cluster.pass(100);
    for node in 1..=3 {
        stop_with_old_data(cluster, node);
    }
}

fn await_leader_of_keys(cluster: &mut Cluster) {
    cluster.until("the range of keys has a leader", |cluster| cluster.leader(USER_RANGE).is_some());
}

#[test]
fn a_request_waits_for_the_migration_which_waits_for_no_lost_node() {
    let cluster = &mut open_upgrade();
    assert_eq!(ask(cluster, 1, "SET key 1"), "+OK");
    stop_below_the_served_levels(cluster);
    run_at_once(cluster, &[1], LEVEL_MAX);
    let client = cluster.connect(1);
    cluster.send(1, client, "INCR key");
    cluster.pass(10);
    assert_eq!((cluster.take_replies(1).len(), status(cluster, 1).level), (0, TOO_OLD));

    run_at_once(cluster, &[2], LEVEL_MAX);
    await_leader_of_keys(cluster);
    assert_level(cluster, LEVEL_MIN);
    assert_eq!(cluster.take_replies(1), [":2"]);
    assert_eq!(status(cluster, 1).state(), UpgradeState::Open);

    run_at_once(cluster, &[3], LEVEL_MAX);
    assert_level(cluster, LEVEL_MIN);
    assert_eq!(ask(cluster, 3, "GET key"), "$1 2");
}

#[test]
fn a_node_that_is_lost_for_good_is_removed_after_the_migration() {
    let cluster = &mut open_upgrade();
    stop_below_the_served_levels(cluster);
    run_at_once(cluster, &[1, 2], LEVEL_MAX);
    await_leader_of_keys(cluster);
    assert_level(cluster, LEVEL_MIN);
    assert_eq!(cluster.remove(3, true).error, "");
    assert_level(cluster, LEVEL_MIN);
    assert_eq!(cluster.have(&finalization()).error, "");
    assert_level(cluster, LEVEL_MAX);
}

#[test]
fn no_other_range_elects_a_leader_before_the_system_range_has_raised_the_level() {
    let cluster = &mut open_upgrade();
    stop_below_the_served_levels(cluster);
    cluster.withholds =
        |_, _, method, body| method == RAFT.number && RaftBody::decode(body).unwrap().range == SYSTEM_RANGE.0;
    run_at_once(cluster, &[1, 2, 3], LEVEL_MAX);
    cluster.pass(1000);
    assert_eq!(cluster.leader(USER_RANGE), None);

    cluster.withholds = |_, _, _, _| false;
    await_leader_of_keys(cluster);
    assert_level(cluster, LEVEL_MIN);
}

/// The last release founds a cluster below the served levels, and raises it once all founders have reported their fences.
#[test]
fn a_node_reports_the_fence_of_its_migration() {
    let cluster = &mut open_upgrade();
    let node = follower(cluster);
    cluster.withholds = |_, _, method, _| method == FENCED.number;
    cluster.pass(200);
    assert!(cluster.withheld.is_empty());
    stop_with_old_data(cluster, node);
    run_at_once(cluster, &[node], LEVEL_MAX);
    cluster.until("the fence is reported", |cluster| !cluster.withheld.is_empty());
}

#[test]
fn a_program_that_is_too_old_makes_no_majority() {
    let cluster = &mut open_upgrade();
    stop_below_the_served_levels(cluster);
    run_at_once(cluster, &[1], LEVEL_MAX);
    run_at_once(cluster, &[2], TOO_OLD);
    cluster.pass(1000);
    assert_eq!(status(cluster, 1).level, TOO_OLD);
    assert!(ask(cluster, 1, "GET key").starts_with("-LOADING"));

    run_at_once(cluster, &[2], LEVEL_MAX);
    assert_level(cluster, LEVEL_MIN);
}

#[test]
fn a_delay_that_was_set_for_the_earlier_upgrade_does_not_finalize_the_next() {
    let cluster = &mut open_upgrade();
    assert_eq!(set_delay(cluster, Some(600_000)), "");
    stop_below_the_served_levels(cluster);
    run_at_once(cluster, &[1, 2, 3], LEVEL_MAX);
    assert_level(cluster, LEVEL_MIN);
    assert_eq!(status(cluster, 1).finalizes_in_s, None);
}
