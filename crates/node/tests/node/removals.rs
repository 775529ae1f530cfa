//! Removals that drain first, and their cancellation. The cluster is that of [`six_nodes`].

use dstore_node::{Administer, Cancel, NodeNames, Remove, SYSTEM_RANGE};
use dstore_wire::placement::RESERVE_REPLICA;

use crate::driver::cluster::Cluster;
use crate::operations::{LAST, ask, ask_once, cancel, list, lose, six_nodes};

fn removal(node: u64, id: u64) -> Administer {
    let remove = Some(Remove { node, id, accepts_fewer_copies: Some(false), ..Remove::default() });
    Administer { remove, ..Administer::default() }
}

fn cancellation(node: u64, id: u64) -> Administer {
    let node = Some(NodeNames { names: vec![format!("{node:016x}")] });
    Administer { cancel: Some(Cancel { node, id, ..Cancel::default() }), ..Administer::default() }
}

/// A cluster in which no move ends.
fn without_moves() -> Cluster {
    let mut cluster = six_nodes();
    cluster.withholds = |_, _, method, _| method == RESERVE_REPLICA.number;
    cluster
}

fn begin(cluster: &mut Cluster, request: &Administer) {
    let answer = ask_once(cluster, request);
    assert!(answer.pending, "{answer:?}");
    cluster.pass(150);
}

fn leaving(cluster: &Cluster) -> Vec<u64> {
    let members = cluster.machines[&3].node.status().unwrap().members;
    members.iter().filter(|member| member.is_leaving).map(|member| member.node).collect()
}

#[test]
fn a_cancelled_removal_keeps_its_node_and_ends_all_commands_that_wait() {
    let mut cluster = without_moves();
    assert!(cluster.have(&cancellation(4, 10)).error.contains("is not being removed"));
    for id in [1, 2] {
        begin(&mut cluster, &removal(4, id));
    }
    assert!(ask_once(&mut cluster, &removal(4, 1)).done.ends_with("leaves, 3 of 5 ranges to go"));
    assert!(list(&mut cluster).operations.iter().any(|it| it.kind == "removal" && it.ranges == [LAST.0]));
    assert!(cancel(&mut cluster, LAST.0).contains("cancel --removal"));
    assert_eq!(leaving(&cluster), [4]);
    assert_eq!(ask(&mut cluster, 4, "INCR z"), ":2");

    assert_eq!(cluster.have(&cancellation(4, 11)).error, "");
    cluster.withholds = |_, _, _, _| false;
    cluster.pass(1000);
    for id in [1, 2] {
        assert!(cluster.have(&removal(4, id)).error.contains("was cancelled"));
    }
    assert!(leaving(&cluster).is_empty() && list(&mut cluster).operations.is_empty());
    assert_eq!([cluster.relocate(LAST, 5, 4).error, ask(&mut cluster, 4, "INCR z")], ["", ":3"]);

    assert!(ask_once(&mut cluster, &removal(4, 3)).pending);
    // A late repetition of the cancellation does not touch the new removal.
    cluster.have(&cancellation(4, 11));
    assert!(cluster.have(&removal(4, 3)).done.ends_with("is removed"));
}

#[test]
fn a_drain_ends_without_its_command_and_under_another_leader() {
    let mut cluster = without_moves();
    begin(&mut cluster, &removal(4, 1));
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    lose(&mut cluster, &[leader]);
    cluster.back(leader);
    cluster.withholds = |_, _, _, _| false;
    cluster.until("the node stops", |cluster| cluster.machines[&4].removed);
    assert!(cluster.have(&cancellation(4, 2)).error.contains("too late"));
}

#[test]
fn the_leader_of_the_system_range_drains_itself() {
    let mut cluster = six_nodes();
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    assert_eq!(cluster.have(&removal(leader, 1)).error, "");
    assert_eq!(ask(&mut cluster, 6, "MGET a k z"), "*3 $1 1 $1 1 $1 1");
}

#[test]
fn draining_nodes_count_as_no_copies() {
    let mut cluster = without_moves();
    for node in [3, 4, 5] {
        assert!(ask_once(&mut cluster, &removal(node, 1)).pending);
    }
    assert!(ask_once(&mut cluster, &removal(2, 1)).error.contains("fall from 3 to 2"));
    assert_eq!(cluster.have(&cancellation(3, 2)).error, "");
    begin(&mut cluster, &removal(2, 1));
    assert_eq!(leaving(&cluster), [2, 4, 5]);
}

#[test]
fn a_removal_is_final_at_once_by_force_without_an_id_or_for_a_dead_node() {
    for (force, id, dead) in [(true, 2, &[][..]), (false, 0, &[]), (false, 2, &[4])] {
        for drains_already in [false, true] {
            let mut cluster = without_moves();
            if drains_already {
                begin(&mut cluster, &removal(4, 1));
            }
            lose(&mut cluster, dead);
            let remove = Some(Remove { node: 4, force, id, ..Remove::default() });
            assert!(ask_once(&mut cluster, &Administer { remove, ..Administer::default() }).pending);
            assert!(cluster.have(&cancellation(4, 3)).error.contains("too late"));
        }
    }
}
