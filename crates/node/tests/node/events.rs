//! The cluster's events: which ones the nodes observe, and how each node gets a copy.

use dstore_node::EventKind::*;
use dstore_node::{
    Administer, ClusterEvent, EventKind, Finalize, LEVEL_MAX, PolicyChange, Reason, SYSTEM_RANGE, USER_RANGE,
};
use dstore_rpc::NodeId;
use dstore_wire::history::HISTORY;

use crate::driver::cluster::Cluster;
use crate::placement::four_nodes;

fn all_at(cluster: &Cluster, node: u64) -> Vec<ClusterEvent> {
    cluster.machines[&node].node.cluster_events().iter().map(|event| ClusterEvent::clone(event)).collect()
}

/// The events of a kind, four seconds later. All nodes that run must agree on them.
#[track_caller]
fn events(cluster: &mut Cluster, kind: EventKind) -> Vec<ClusterEvent> {
    cluster.pass(400);
    let running = cluster.machines.iter().filter(|(_, machine)| !machine.away && !machine.removed);
    let copies = Vec::from_iter(running.map(|(node, _)| all_at(cluster, *node)));
    for copy in &copies {
        assert_eq!(copy, &copies[0]);
    }
    copies[0].iter().filter(|event| event.kind() == kind).cloned().collect()
}

fn subjects(events: &[ClusterEvent]) -> Vec<u64> {
    events.iter().map(|event| event.node).collect()
}

/// A node is cut off, and both ends of its connections notice.
fn cut_off(cluster: &mut Cluster, lost: u64) {
    cluster.machine(lost).away = true;
    let now = cluster.now;
    for other in Vec::from_iter(cluster.machines.keys().copied().filter(|node| *node != lost)) {
        cluster.machine(other).node.handle_link(now, NodeId(lost), false);
        cluster.machine(lost).node.handle_link(now, NodeId(other), false);
    }
}

#[test]
fn a_lost_leader_is_reported_and_learns_what_it_has_missed() {
    let cluster = &mut four_nodes();
    let (elections, lost) = (events(cluster, Leader).len(), cluster.leader(USER_RANGE).unwrap());
    assert_eq!([Unreachable, QuorumLost, Finalized, Split].map(|kind| events(cluster, kind).len()), [0; 4]);
    cut_off(cluster, lost);
    cluster.pass(600);
    assert_eq!(subjects(&events(cluster, Unreachable)), [lost; 3]);
    let successor = cluster.leader(USER_RANGE).unwrap();
    let later = events(cluster, Leader).split_off(elections);
    assert!(later.iter().any(|event| (event.range, event.node) == (USER_RANGE.0, successor)), "{later:?}");

    cluster.back(lost);
    cluster.pass(400);
    assert_eq!(events(cluster, Reachable).iter().filter(|event| event.node == lost).count(), 3);
    for kind in [QuorumLost, QuorumRegained] {
        assert_eq!(Vec::from_iter(events(cluster, kind).iter().map(|event| event.observer)), [lost]);
    }
}

#[test]
fn splits_moves_merges_and_members_are_reported_once() {
    let cluster = &mut four_nodes();
    assert_eq!(cluster.split("c").error, "");
    let [split] = &events(cluster, Split)[..] else { panic!("not one split") };
    assert_eq!(split.cut.as_ref().unwrap().name, "c");
    assert_eq!(cluster.merge("c").error, "");
    let [merge] = &events(cluster, Merged)[..] else { panic!("not one merge") };
    assert_eq!((merge.range, &merge.cut), (split.range, &split.cut));
    assert_eq!(cluster.relocate(USER_RANGE, 3, 4).error, "");
    let [moved] = &events(cluster, Moved)[..] else { panic!("not one move") };
    assert_eq!((&moved.from[..], &moved.to[..], moved.reason()), (&[3][..], &[4][..], Reason::Operator));

    cluster.join(5, "five:1");
    // The new node answers one peer a second.
    cluster.pass(400);
    assert_eq!(subjects(&events(cluster, Joined)).last(), Some(&5));
    assert_eq!(events(cluster, Split), std::slice::from_ref(split), "a new node takes no old range for a split");
    assert_eq!(cluster.remove(5, false).error, "");
    assert_eq!(subjects(&events(cluster, Removed)), [5]);
}

#[test]
fn the_ranges_of_a_dead_node_are_reported_as_repaired() {
    let cluster = &mut four_nodes();
    cut_off(cluster, 1);
    cluster.pass(400);
    let resume = PolicyChange { is_paused: Some(false), ..PolicyChange::default() };
    assert_eq!(cluster.have(&Administer { policy: Some(resume), ..Administer::default() }).error, "");
    cluster.until("a repair", |cluster| all_at(cluster, 2).iter().any(|event| event.kind() == Repaired));
    let repair = all_at(cluster, 2).into_iter().find(|event| event.kind() == Repaired).unwrap();
    assert_eq!((repair.from, repair.to), (vec![1], vec![4]));
}

#[test]
fn the_events_of_an_upgrade_outlive_the_restarts_of_all_nodes() {
    let cluster = &mut crate::upgrade::open_upgrade();
    assert_eq!(subjects(&events(cluster, VersionChanged)), [1, 2, 3]);
    assert_eq!(events(cluster, Started).len(), 6);
    let finalize = Some(Finalize { is_immediate: true, ..Finalize::default() });
    assert_eq!(cluster.have(&Administer { finalize, ..Administer::default() }).error, "");
    assert_eq!(Vec::from_iter(events(cluster, Finalized).iter().map(|event| event.serial)), [u64::from(LEVEL_MAX)]);
}

#[test]
fn backups_and_gaps_are_reported_once_even_if_reports_are_lost() {
    let cluster = &mut four_nodes();
    let (leader, now_ms) = (cluster.leader(SYSTEM_RANGE).unwrap(), cluster.now.wall_ms());
    let client = cluster.connect(leader);
    cluster.withholds = |_, _, method, _| method == HISTORY.number;
    for archive_ms in [now_ms - 1, now_ms] {
        let line = format!("KV.BACKUP STORED {now_ms} {archive_ms} {now_ms} 1 500 900");
        assert!(!cluster.request(leader, client, &line).starts_with('-'));
        cluster.pass(200);
    }
    cluster.withholds = |_, _, _, _| false;
    assert_eq!(Vec::from_iter(events(cluster, Backup).iter().map(|event| event.serial)), [now_ms]);
    assert_eq!(Vec::from_iter(events(cluster, ArchiveGap).iter().map(|gap| (gap.serial, gap.until_ms))), [(500, 900)]);
}
