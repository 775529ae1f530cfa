//! The finalization of an upgrade from level 20 gives the metadata a range of its own.

use dstore_node::{LEVEL_MAX, LEVEL_MIN, METADATA_RANGE, NodeLimits, Part, SYSTEM_RANGE, USER_RANGE};

use crate::discovery::ask;
use crate::driver::cluster::Cluster;
use crate::driver::limits;
use crate::upgrade::{assert_level, finalization, run_at_once, status};

const NODES: [u64; 5] = [1, 2, 3, 4, 5];
const ADDRESSES: [(u64, &str); 5] = [(1, "node1:1"), (2, "node2:1"), (3, "node3:1"), (4, "node4:1"), (5, "node5:1")];
const LIBRARY: &str = "#!lua\tname=library\nredis.register_function('seven',function()return(7)end)";

/// Five nodes at level 20, with data. Those that are no founders have joined.
fn unsplit(founders: usize, allows_sharding: bool) -> Cluster {
    let old = NodeLimits { level_max: LEVEL_MIN, allows_sharding, ..limits() };
    let mut cluster = Cluster::with_limits(old, &[], &ADDRESSES[..founders]);
    for &node in &NODES[..founders] {
        cluster.back(node);
    }
    for &(node, address) in &ADDRESSES[founders..] {
        cluster.join(node, address);
        cluster.back(node);
    }
    cluster.pass(600);
    assert_eq!(ask(&mut cluster, 1, "SET expiring 1 EX 100000"), "+OK");
    assert_eq!(ask(&mut cluster, 2, "HSET hash field value"), ":1");
    assert_eq!(ask(&mut cluster, 3, "ACL SETUSER ann on >secret ~* +@all"), "+OK");
    assert_eq!(ask(&mut cluster, 4, &format!("FUNCTION LOAD {LIBRARY}")), "$7 library");
    cluster
}

/// Begins the finalization, and restarts all nodes as soon as one has the metadata range.
fn restart_while_converting(cluster: &mut Cluster) {
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = true);
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    assert!(cluster.administer(leader, &finalization()).pending);
    let has_begun = (0..6000).any(|_| {
        for node in NODES {
            cluster.sync_once(node);
        }
        cluster.pass(1);
        cluster.machines.values().any(|machine| machine.node.applied(METADATA_RANGE).is_some())
    });
    assert!(has_begun);
    for machine in cluster.machines.values_mut() {
        (machine.away, machine.disk_stands_still) = (true, false);
    }
    cluster.settle();
    assert_eq!(NODES.map(|node| status(cluster, node).level), [LEVEL_MIN; 5]);
    run_at_once(cluster, &NODES, LEVEL_MAX);
}

fn convert(founders: usize, allows_sharding: bool) {
    let cluster = &mut unsplit(founders, allows_sharding);
    run_at_once(cluster, &NODES, LEVEL_MAX);
    cluster.pass(600);
    let before = cluster.parts();
    let count = |part: Part| before.values().filter(|it| **it == part).count();
    assert_eq!((count(Part::Voter), count(Part::Learner)), (founders, NODES.len() - founders));

    restart_while_converting(cluster);
    cluster.until("the level rises", |cluster| status(cluster, 1).level == LEVEL_MAX && cluster.has_leaders());
    assert_level(cluster, LEVEL_MAX);
    // The planner gets time to take copies or votes away.
    cluster.pass(1500);
    assert_eq!(cluster.parts(), before);
    for range in [USER_RANGE, METADATA_RANGE] {
        assert!(cluster.machines.values().all(|machine| machine.node.applied(range).is_some()), "range {range}");
        assert!(cluster.differing(range).is_empty(), "range {range}");
    }
    let placement = cluster.machines[&1].node.placement(cluster.now).unwrap().unwrap();
    assert_eq!(placement.policy.keeps_one_range, !allows_sharding);

    for node in NODES {
        assert_eq!(ask(cluster, node, "AUTH ann secret|ACL WHOAMI"), "$3 ann");
        assert_eq!(ask(cluster, node, "HGET hash field"), "$5 value");
        assert_eq!(ask(cluster, node, "FCALL seven 0"), ":7");
        assert_eq!(ask(cluster, node, "DBSIZE"), ":2");
        assert_eq!(ask(cluster, node, "INCR expiring"), format!(":{}", node + 1));
        assert!(ask(cluster, node, "TTL expiring").starts_with(":99"));
    }
}

#[test]
fn five_founders_keep_data_copies_and_votes() {
    convert(5, false);
}

#[test]
fn five_founders_with_consent_to_sharding_keep_data_copies_and_votes() {
    convert(5, true);
}

#[test]
fn three_voters_and_two_learners_keep_data_copies_and_votes() {
    convert(3, false);
}

#[test]
fn three_voters_and_two_learners_with_consent_to_sharding_keep_data_copies_and_votes() {
    convert(3, true);
}
