//! The migration of a cluster from below the oldest feature level that is served. Recorded releases are migrated in `tests/e2e`.

use dstore_node::{LEVEL_MAX, LEVEL_MIN, UpgradeState};
use dstore_range::level_write_op;
use dstore_storage::Engine;
use dstore_storage::layout::system;

use crate::discovery::ask;
use crate::driver::cluster::Cluster;
use crate::upgrade::{assert_level, open_upgrade, run_at_once, set_delay, status};

const TOO_OLD: u32 = 14;

/// Stops all three nodes, and leaves their data at a level that is not served.
fn stop_below_the_served_levels(cluster: &mut Cluster) {
    cluster.pass(100);
    for node in 1..=3 {
        cluster.flush_all(node);
        let machine = cluster.machine(node);
        machine.engine.write(&[level_write_op(system::level_key(), TOO_OLD)]).unwrap();
        machine.engine.flush().unwrap();
        machine.away = true;
    }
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
    assert_level(cluster, LEVEL_MIN);
    assert_eq!(cluster.take_replies(1), [":2"]);
    assert_eq!(status(cluster, 1).state(), UpgradeState::Open);

    run_at_once(cluster, &[3], LEVEL_MAX);
    assert_level(cluster, LEVEL_MIN);
    assert_eq!(ask(cluster, 3, "GET key"), "$1 2");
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
