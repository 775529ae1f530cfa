//! A snapshot that replaces the data of a follower.

use dstore_node::{LOG_RETENTION_FLUSHES_MAX, Output, USER_RANGE};

use crate::driver::cluster::Cluster;

/// Node 3 has committed entries that wait for its engine. The engine takes writes again in the middle of a snapshot's install.
#[test]
fn entries_that_have_waited_for_the_engine_are_not_applied_over_a_snapshot() {
    let mut cluster = Cluster::of_three();
    let client = cluster.connect(1);
    cluster.machine(3).engine_stands_still = true;
    for number in 0..40 {
        cluster.request(1, client, &format!("SET k{number} old"));
    }
    cluster.pass(10);
    let status = cluster.machines[&3].node.status().unwrap();
    assert!(status.ranges.iter().any(|it| it.range == USER_RANGE && it.applied + 10 < it.commit));

    cluster.machine(3).away = true;
    for _ in 0..=LOG_RETENTION_FLUSHES_MAX + 1 {
        (0..40).for_each(|number| _ = cluster.request(1, client, &format!("SET k{number} new")));
        cluster.pass(150);
        (1..=2).for_each(|node| cluster.flush_all(node));
    }
    cluster.back(3);
    let is_install = |job: &Output| matches!(job, Output::Install { range: USER_RANGE, .. });
    cluster.until("it accepts a snapshot", |cluster| cluster.machines[&3].engine_jobs.iter().any(is_install));
    let Some(Output::Install { range, install }) =
        cluster.machine(3).engine_jobs.extract_if(.., |job| is_install(job)).next()
    else {
        unreachable!("it was found")
    };
    install.finish(&[]).unwrap();
    cluster.resume_engine(3);
    cluster.pass(10);
    cluster.machine(3).node.handle_installed(range, Ok(())).unwrap();

    cluster.request(1, client, "SET last 1");
    cluster.pass(100);
    assert_eq!(cluster.differing(USER_RANGE), [].into());
}

fn ask(cluster: &mut Cluster, node: u64, line: &str) -> String {
    let client = cluster.connect(node);
    cluster.request(node, client, line)
}

/// Node 3 has had `old` in the key `changed`. It is away, and the others have cut the entries that it lacks from their logs.
fn with_node_3_behind() -> Cluster {
    let mut cluster = Cluster::of_three();
    (1..=3).for_each(|node| cluster.back(node));
    assert_eq!(ask(&mut cluster, 1, "MSET changed old deleted old"), "+OK");
    cluster.pass(150);
    cluster.machine(3).away = true;
    // The leader stores a request record for the client of another node.
    let client = cluster.connect(2);
    for line in ["SET changed new", "DEL deleted", "SET added new"] {
        cluster.request(2, client, line);
    }
    for _ in 0..=LOG_RETENTION_FLUSHES_MAX + 1 {
        cluster.request(2, client, "INCR flushes");
        cluster.pass(150);
        (1..=2).for_each(|node| cluster.flush_all(node));
    }
    assert_eq!(cluster.request(2, client, "INCR unflushed"), ":1");
    cluster
}

#[test]
fn a_replica_serves_the_data_of_its_snapshot_and_nothing_from_before() {
    let mut cluster = with_node_3_behind();
    let applied = |cluster: &Cluster, node| cluster.machines[&node].node.applied(USER_RANGE);
    cluster.back(3);
    cluster.until("it has a snapshot", |cluster| cluster.machines[&3].snapshots_received > 0);
    cluster.pass(20);
    assert_eq!(applied(&cluster, 3), applied(&cluster, 1));
    assert_eq!(cluster.differing(USER_RANGE), [].into());

    cluster.hand_over(1, 3);
    cluster.until("it leads", |cluster| cluster.leader(USER_RANGE) == Some(3));
    assert_eq!(ask(&mut cluster, 3, "MGET changed deleted added unflushed"), "*4 $3 new $-1 $3 new $1 1");
}

#[test]
fn a_node_starts_after_a_power_loss_during_an_install() {
    let mut cluster = with_node_3_behind();
    cluster.machine(3).engine_stands_still = true;
    cluster.back(3);
    let is_install = |job: &Output| matches!(job, Output::Install { range: USER_RANGE, .. });
    cluster.until("it accepts a snapshot", |cluster| cluster.machines[&3].engine_jobs.iter().any(is_install));
    cluster.pass(5);
    cluster.restart(3, "three:1", false);
    cluster.back(3);
    cluster.until("it has caught up", |cluster| cluster.differing(USER_RANGE).is_empty());
}

#[test]
fn a_new_leader_sends_the_snapshot_that_its_quorum_needs() {
    let mut cluster = with_node_3_behind();
    cluster.machine(1).away = true;
    cluster.back(3);
    cluster.until("node 2 serves", |cluster| cluster.leader(USER_RANGE) == Some(2));
    assert_eq!(ask(&mut cluster, 3, "INCR unflushed"), ":2");
}
