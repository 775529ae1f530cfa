//! Splits, merges, moves and removals while a range has no quorum. The keys `a`, `k` and `z` lie in the ranges 1, 3 and 4.

use dstore_node::{
    Administer, Administered, Cancel, ListOperations, Move, NodeLimits, Operations, Policy, RAFT_METHOD, Remove,
    ReshapeKind, SYSTEM_RANGE,
};
use dstore_storage::layout::local;
use dstore_storage::{Direction, RangeId, Reader};
use dstore_wire::placement::RESERVE_REPLICA;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

pub(crate) const LAST: RangeId = RangeId(4);

/// The nodes 1 to 3 vote in all ranges but the last, which is on the nodes 3 to 5. Node 6 has no keys. The planner is paused.
pub(crate) fn six_nodes() -> Cluster {
    let limits = NodeLimits { policy: Policy { is_paused: true, ..Policy::default() }, voters_max: 3, ..limits() };
    let mut cluster = Cluster::with_limits(limits, &["h", "p"], &[(1, "n1:1"), (2, "n2:1"), (3, "n3:1")]);
    (1..=3).for_each(|node| cluster.back(node));
    (4..=6).for_each(|node| cluster.join(node, &format!("n{node}:1")));
    (4..=6).for_each(|node| cluster.back(node));
    cluster.pass(400);
    for (from, to) in [(1, 4), (2, 5)] {
        assert_eq!(cluster.relocate(LAST, from, to).error, "");
    }
    assert_eq!(ask(&mut cluster, 1, "MSET a 1 k 1 z 1"), "+OK");
    cluster.pass(200);
    cluster
}

pub(crate) fn ask(cluster: &mut Cluster, node: u64, line: &str) -> String {
    let client = cluster.connect(node);
    cluster.request(node, client, line)
}

pub(crate) fn lose(cluster: &mut Cluster, nodes: &[u64]) {
    nodes.iter().for_each(|node| cluster.machine(*node).away = true);
    cluster.pass(300);
}

pub(crate) fn list(cluster: &mut Cluster) -> Operations {
    cluster
        .have(&Administer { operations: Some(ListOperations { id: 1 }), ..Administer::default() })
        .operations
        .unwrap()
}

pub(crate) fn begin(cluster: &mut Cluster, kind: ReshapeKind, key: &str) -> u64 {
    let answer = cluster.ask_to_reshape(kind, key, 0).unwrap();
    assert!(answer.pending && answer.plan > 0, "{answer:?}");
    answer.plan
}

fn bring_back(cluster: &mut Cluster) {
    [4, 5].into_iter().for_each(|node| cluster.back(node));
    cluster.pass(800);
    assert_eq!(list(cluster).operations, []);
}

pub(crate) fn cancel(cluster: &mut Cluster, range: u64) -> String {
    cluster.have(&Administer { cancel: Some(Cancel { range, ..Cancel::default() }), ..Administer::default() }).error
}

pub(crate) fn ask_once(cluster: &mut Cluster, request: &Administer) -> Administered {
    cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), request)
}

fn move_to_6(range: u64) -> Administer {
    let [from, to] = [3, 6].map(|node| vec![format!("{node:016x}")]);
    Administer { relocate: Some(Move { range, from, to }), ..Administer::default() }
}

#[test]
fn a_stalled_split_holds_nothing_up_and_ends_when_its_range_returns() {
    let mut cluster = six_nodes();
    lose(&mut cluster, &[4, 5]);
    let plan = begin(&mut cluster, ReshapeKind::Split, "x");
    assert_eq!([cluster.split("c").error, cluster.merge("h").error, cluster.remove(6, false).error], ["", "", ""]);
    cluster.until("the removed node stops", |cluster| cluster.machines[&6].removed);
    let listed = list(&mut cluster).operations;
    assert_eq!(Vec::from_iter(listed.iter().map(|it| (&*it.kind, it.waits_for))), [("split", Some(4))]);
    bring_back(&mut cluster);
    assert!(cluster.leader(RangeId(plan)).is_some());
    assert_eq!(ask(&mut cluster, 1, "MGET a k z"), "*3 $1 1 $1 1 $1 1");
    assert_eq!(cluster.merge("x").error, "");
}

#[test]
fn a_split_that_is_cancelled_or_overdue_does_not_happen_when_its_range_returns() {
    for is_overdue in [false, true] {
        let mut cluster = six_nodes();
        lose(&mut cluster, &[4, 5]);
        let plan = begin(&mut cluster, ReshapeKind::Split, "x");
        assert_eq!(cluster.split("c").error, "");
        if is_overdue {
            cluster.pass(3000);
            assert!(cluster.split("y").error.contains("range 4 has no leader"));
        } else {
            assert_eq!(cancel(&mut cluster, 4), "");
        }
        assert!(cluster.ask_to_reshape(ReshapeKind::Split, "x", plan).unwrap().error.contains("cancelled"));
        bring_back(&mut cluster);
        assert_eq!(cluster.leader(RangeId(plan)), None);
        assert_eq!(cluster.split("x").error, "");
        assert_eq!(ask(&mut cluster, 1, "INCR z"), ":2");
    }
}

#[test]
fn a_split_that_is_cancelled_halfway_leaves_no_records() {
    let mut cluster = six_nodes();
    (0..10).for_each(|key| assert_eq!(ask(&mut cluster, 3, &format!("SET y{key} 1 EX 20")), "+OK"));
    let leader = cluster.leader(LAST).unwrap();
    cluster.machine(leader).reads_stand_still = true;
    let span = local::span(RangeId(begin(&mut cluster, ReshapeKind::Split, "x")));
    let has_copies = |cluster: &Cluster| {
        cluster.machines.values().any(|machine| {
            machine.node.write_back_all().unwrap();
            machine.engine.scan(&span.start..&span.end, Direction::Forward).unwrap().entry().is_some()
        })
    };
    cluster.until("records are copied", has_copies);
    assert_eq!(cancel(&mut cluster, 4), "");
    cluster.pass(20);
    cluster.read(leader);
    cluster.pass(2200);
    assert!(!has_copies(&cluster));
    assert_eq!([ask(&mut cluster, 1, "DBSIZE"), cluster.check(LAST).error], [":3", ""]);
}

#[test]
fn a_cancelled_merge_opens_its_sealed_range_again() {
    let mut cluster = six_nodes();
    // The range is the first field of a Raft message.
    cluster.withholds = |_, _, method, body| method == RAFT_METHOD && body.starts_with(&[8, 1]);
    cluster.pass(300);
    let plan = begin(&mut cluster, ReshapeKind::Merge, "h");
    assert_eq!([cluster.split("x").error, cancel(&mut cluster, 3)], ["", ""]);
    cluster.withholds = |_, _, _, _| false;
    cluster.pass(500);
    assert!(cluster.ask_to_reshape(ReshapeKind::Merge, "h", plan).unwrap().error.contains("cancelled"));
    assert_eq!([ask(&mut cluster, 6, "INCR k"), cluster.merge("h").error], [":2", ""]);
}

#[test]
fn a_move_is_cancelled_by_hand_or_when_its_range_is_down() {
    let mut cluster = six_nodes();
    assert!(cancel(&mut cluster, 3).contains("does not split, merge or move"));
    cluster.withholds = |_, _, method, _| method == RESERVE_REPLICA.number;
    for range in [3, 4] {
        assert!(ask_once(&mut cluster, &move_to_6(range)).pending);
        cluster.pass(10);
    }
    assert_eq!(list(&mut cluster).operations.len(), 2);
    assert_eq!(cancel(&mut cluster, 3), "");
    assert!(cluster.have(&move_to_6(3)).error.contains("was cancelled"));
    lose(&mut cluster, &[4, 5]);
    assert!(cluster.have(&move_to_6(4)).error.contains("has no leader"));
    cluster.withholds = |_, _, _, _| false;
    bring_back(&mut cluster);
    assert!([3, 4].into_iter().all(|range| cluster.machines[&6].node.applied(RangeId(range)).is_none()));
}

#[test]
fn a_move_is_cancelled_right_after_a_split_of_its_range_was() {
    let mut cluster = six_nodes();
    let leader = cluster.leader(LAST).unwrap();
    cluster.machine(leader).reads_stand_still = true;
    begin(&mut cluster, ReshapeKind::Split, "x");
    assert_eq!(cancel(&mut cluster, 4), "");
    cluster.read(leader);
    cluster.pass(150);
    cluster.withholds = |_, _, method, _| method == RESERVE_REPLICA.number;
    assert!(ask_once(&mut cluster, &move_to_6(4)).pending);
    assert_eq!(list(&mut cluster).operations[0].kind, "move");
    assert_eq!(cancel(&mut cluster, 4), "");
    assert_eq!(list(&mut cluster).operations, []);
}

#[test]
fn a_removal_that_needs_a_dead_range_says_so_and_holds_up_no_split() {
    let mut cluster = six_nodes();
    lose(&mut cluster, &[4, 5]);
    let remove = Some(Remove { node: 4, force: true, accepts_fewer_copies: Some(true), ..Remove::default() });
    assert!(cluster.have(&Administer { remove, ..Administer::default() }).error.contains("cannot leave range 4"));
    assert_eq!(cluster.split("c").error, "");
    let listed = list(&mut cluster).operations;
    assert_eq!(Vec::from_iter(listed.iter().map(|it| (&*it.kind, it.waits_for))), [("removal", Some(4))]);
    bring_back(&mut cluster);
    assert!(cluster.machines[&4].removed);
}
