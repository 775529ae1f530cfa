//! Ranges that have lost their majority for good are recovered while the nodes run. See [`six_nodes`] for where the ranges are.

use dstore_node::{
    Administer, Administered, HandOver, METADATA_RANGE, NodeNames, RAFT_METHOD, Recover, ReshapeKind, SYSTEM_RANGE,
    USER_RANGE,
};
use dstore_storage::RangeId;

use crate::driver::cluster::Cluster;
use crate::operations::{LAST, ask, begin, list, lose, six_nodes};

fn request(lost: &[u64], give_up: &[u64], is_confirmed: bool) -> Administer {
    let nodes = lost.iter().map(|node| NodeNames { names: vec![format!("{node:016x}")] }).collect();
    Administer {
        recover: Some(Recover { id: 7, nodes, give_up: give_up.to_vec(), is_confirmed }),
        ..Administer::default()
    }
}

/// Asks the first node that is up, until it is done.
fn run(cluster: &mut Cluster, request: &Administer) -> Administered {
    let at = *cluster.machines.iter().find(|(_, machine)| !machine.away).unwrap().0;
    loop {
        let answer = cluster.administer(at, request);
        if !answer.pending {
            return answer;
        }
        cluster.pass(10);
    }
}

#[track_caller]
fn recover(cluster: &mut Cluster, lost: &[u64], give_up: &[u64]) {
    assert_eq!(run(cluster, &request(lost, give_up, true)).error, "");
}

/// Everything has ended, the replicas agree, and all kinds of work succeed.
#[track_caller]
fn assert_whole(cluster: &mut Cluster, node: u64) {
    cluster.pass(1500);
    let listed = list(cluster);
    assert_eq!((listed.operations, listed.in_doubt, listed.silent), (vec![], vec![], vec![]));
    for range in (0..5).map(RangeId) {
        assert_eq!(cluster.check(range).error, "");
        let status = cluster.machines[&cluster.leader(range).unwrap()].node.status().unwrap();
        let replicas = status.ranges.into_iter().find(|it| it.range == range).unwrap().replicas;
        assert!(replicas.len() >= 3 && replicas.iter().all(|it| !cluster.machines[it].away), "{range}: {replicas:?}");
    }
    for line in ["MSET b 1 l 1 y 1", "CONFIG SET maxmemory 900000000"] {
        assert_eq!(ask(cluster, node, line), "+OK", "{line}");
    }
    assert_eq!([cluster.split("r").error, cluster.merge("p").error], ["", ""]);
}

/// From now on, node 3 gets no entry of the last range.
fn let_node_3_lag(cluster: &mut Cluster) {
    cluster.withholds =
        |from, to, method, body| [from, to].contains(&3) && method == RAFT_METHOD && body.starts_with(&[8, 4]);
    cluster.pass(400);
}

fn heal(cluster: &mut Cluster) {
    cluster.withholds = |_, _, _, _| false;
}

#[test]
fn a_range_continues_from_its_survivor_and_the_lost_nodes_stop_when_they_return() {
    let mut cluster = six_nodes();
    let_node_3_lag(&mut cluster);
    for line in ["MSET a 2 z 2", "CONFIG SET maxmemory 800000000"] {
        assert_eq!(ask(&mut cluster, 1, line), "+OK");
    }
    cluster.pass(100);
    lose(&mut cluster, &[4, 5]);
    heal(&mut cluster);
    while cluster.administer(1, &request(&[4, 5], &[], true)).pending {
        assert_eq!(ask(&mut cluster, 3, "SET k served"), "+OK");
        cluster.pass(10);
    }
    assert_eq!(ask(&mut cluster, 6, "MGET a z"), "*2 $1 2 $1 1");
    cluster.back(4);
    cluster.restart(5, "n5:1", false);
    cluster.until("both stop", |cluster| [4, 5].iter().all(|node| cluster.machines[node].removed));
    assert_whole(&mut cluster, 6);
    assert_eq!(ask(&mut cluster, 2, "GET z"), "$1 1");
}

#[test]
fn a_preview_or_a_refusal_changes_nothing() {
    let mut cluster = six_nodes();
    let refusal = |cluster: &mut Cluster, lost: &[u64]| run(cluster, &request(lost, &[], true)).error;
    lose(&mut cluster, &[4]);
    assert!(refusal(&mut cluster, &[4]).contains("every range has a majority"));
    assert!(refusal(&mut cluster, &[4, 5]).contains("answers, so it is not lost"));
    lose(&mut cluster, &[5]);
    assert!(refusal(&mut cluster, &[4]).contains("(client5:1) does not answer"));
    assert!(refusal(&mut cluster, &[]).contains("name the lost nodes"));
    let preview = run(&mut cluster, &request(&[4, 5], &[4], false)).done;
    assert!(
        preview.contains("range 4 (keys from \"p\" in db 0 to the end) continues from node 0000000000000003"),
        "{preview}"
    );
    assert!(!preview.contains("MOST OF") && !preview.contains("password"), "{preview}");
    cluster.back(4);
    cluster.pass(300);
    assert_eq!(ask(&mut cluster, 4, "INCR z"), ":2");
}

#[test]
fn a_node_that_another_survivor_hears_is_not_lost() {
    let mut cluster = six_nodes();
    [4, 5].into_iter().for_each(|node| cluster.cut_link(1, node));
    cluster.pass(500);
    let error = run(&mut cluster, &request(&[4, 5], &[], true)).error;
    assert!(error.contains("(client2:1) still hears node 0000000000000004"), "{error}");
    assert_eq!(ask(&mut cluster, 3, "INCR z"), ":2");
    // Nodes that have only just died are waited for.
    [4, 5].into_iter().for_each(|node| cluster.machine(node).away = true);
    recover(&mut cluster, &[4, 5], &[]);
}

#[test]
fn a_range_without_a_replica_becomes_empty_only_if_it_is_named() {
    let mut cluster = six_nodes();
    lose(&mut cluster, &[3, 4, 5]);
    assert!(run(&mut cluster, &request(&[3, 4, 5], &[], true)).error.ends_with("say --give-up 4"));
    recover(&mut cluster, &[3, 4, 5], &[4]);
    assert_eq!([ask(&mut cluster, 6, "MGET a z"), ask(&mut cluster, 1, "DBSIZE")], ["*2 $1 1 $-1", ":2"]);
    assert_whole(&mut cluster, 6);
}

#[test]
fn a_replica_that_has_missed_a_split_is_not_used() {
    let mut cluster = six_nodes();
    let_node_3_lag(&mut cluster);
    assert_eq!(cluster.split("x").error, "");
    lose(&mut cluster, &[4, 5]);
    heal(&mut cluster);
    let error = run(&mut cluster, &request(&[4, 5], &[], true)).error;
    assert!(error.contains("from before a split") && error.ends_with("--give-up 4,5"), "{error}");
    recover(&mut cluster, &[4, 5], &[4, 5]);
    assert_whole(&mut cluster, 3);
    assert_eq!(ask(&mut cluster, 3, "GET z"), "$-1");
}

#[test]
fn the_system_range_and_the_library_continue_even_from_a_learner() {
    for (lost, give_up) in [(&[1, 2][..], &[][..]), (&[1, 2, 3], &[1, 3])] {
        let mut cluster = six_nodes();
        assert_eq!(ask(&mut cluster, 1, "ACL SETUSER ann on >secret +@all ~*"), "+OK");
        lose(&mut cluster, lost);
        assert_eq!([SYSTEM_RANGE, METADATA_RANGE].map(|range| cluster.leader(range)), [None; 2]);
        recover(&mut cluster, lost, give_up);
        assert_whole(&mut cluster, 6);
        assert_eq!([ask(&mut cluster, 4, "AUTH ann secret"), ask(&mut cluster, 4, "GET z")], ["+OK", "$1 1"]);
    }
}

#[test]
fn ranges_serve_although_the_library_has_lost_a_change_that_they_know_of() {
    for change in ["CONFIG SET maxmemory 800000000", "ACL SETUSER ann on >secret"] {
        let mut cluster = six_nodes();
        cluster.withholds =
            |from, to, method, body| from.max(to) > 2 && method == RAFT_METHOD && body.starts_with(&[8, 2]);
        cluster.until("a lost node leads", |cluster| cluster.leader(METADATA_RANGE).is_some_and(|leader| leader <= 2));
        let client = cluster.connect(1);
        cluster.send(1, client, change);
        cluster.pass(100);
        lose(&mut cluster, &[1, 2]);
        heal(&mut cluster);
        for is_confirmed in [false, true] {
            let answer = run(&mut cluster, &request(&[1, 2], &[], is_confirmed));
            assert!(answer.error.is_empty() && answer.done.contains("a revoked password may work again"), "{answer:?}");
        }
        assert_whole(&mut cluster, 6);
        (3..=6).for_each(|node| assert_eq!(ask(&mut cluster, node, "ACL USERS"), "*1 $7 default"));
    }
}

#[test]
fn the_last_node_of_a_cluster_with_one_range_goes_on_and_takes_new_nodes() {
    let mut cluster = Cluster::of_three();
    assert_eq!(ask(&mut cluster, 1, "SET a 1"), "+OK");
    cluster.pass(200);
    lose(&mut cluster, &[1, 2]);
    cluster.restart(3, "three:1", false);
    assert!(run(&mut cluster, &request(&[1, 2], &[], false)).done.contains("MOST OF THE CLUSTER"));
    recover(&mut cluster, &[1, 2], &[]);
    assert_eq!(ask(&mut cluster, 3, "INCR a"), ":2");
    cluster.join(4, "one:1");
    cluster.until("two vote", |cluster| cluster.vote(&[3, 4]));
    assert_eq!(cluster.check(USER_RANGE).error, "");
}

#[test]
fn a_transaction_in_doubt_is_listed_with_its_keys_until_the_recovery_ends_it() {
    let mut cluster = six_nodes();
    cluster.administer(3, &Administer { hand_over: Some(HandOver::default()), ..Administer::default() });
    let_node_3_lag(&mut cluster);
    let coordinator = cluster.leader(LAST).unwrap();
    cluster.machine(9 - coordinator).away = true;
    let (client, keys) = (cluster.connect(coordinator), String::from_iter((10..30).map(|key| format!(" a{key} 2"))));
    cluster.send(coordinator, client, &format!("MSET z 2 a{} 2{keys}", "0".repeat(500)));
    cluster.pass(3);
    lose(&mut cluster, &[4, 5]);
    heal(&mut cluster);
    let listed = list(&mut cluster);
    let [part] = &listed.in_doubt[..] else { panic!("{listed:?}") };
    assert_eq!((part.range, &part.ranges[..], part.keys.len(), part.has_more_keys), (1, &[1, 4][..], 16, true));
    assert_eq!((part.keys[0].name.len(), &part.keys[1].name[..]), (256, &b"a10"[..]));
    recover(&mut cluster, &[4, 5], &[]);
    assert_whole(&mut cluster, 1);
    assert_eq!(ask(&mut cluster, 1, "MGET a10 z"), "*2 $-1 $1 1");
}

#[test]
fn a_range_is_recovered_at_any_step_of_a_split_or_a_merge() {
    for (kind, syncs) in
        [ReshapeKind::Split, ReshapeKind::Merge].into_iter().flat_map(|it| (0..5).map(move |n| (it, n)))
    {
        let mut cluster = six_nodes();
        if kind == ReshapeKind::Merge {
            assert_eq!(cluster.split("x").error, "");
            cluster.pass(200);
        }
        [4, 5].into_iter().for_each(|node| cluster.machine(node).disk_stands_still = true);
        begin(&mut cluster, kind, "x");
        for _ in 0..syncs {
            cluster.pass(2);
            [4, 5].into_iter().for_each(|node| cluster.sync_once(node));
        }
        cluster.pass(2);
        lose(&mut cluster, &[4, 5]);
        recover(&mut cluster, &[4, 5], &[]);
        assert_whole(&mut cluster, 1);
        assert_eq!(ask(&mut cluster, 1, "GET z"), "$1 1", "{kind:?} after {syncs} syncs");
    }
}

#[test]
fn a_recovery_can_be_repeated_after_a_power_loss_at_any_step() {
    for (lost, value) in [(&[4, 5][..], "$1 1"), (&[3, 4, 5], "$-1")] {
        for rounds in 2..9 {
            let mut cluster = six_nodes();
            (1..=6).for_each(|node| cluster.flush_all(node));
            lose(&mut cluster, lost);
            for _ in 0..rounds {
                cluster.pass(30);
                cluster.administer(1, &request(lost, &[4], true));
            }
            for node in (1..=6).filter(|node| !lost.contains(node)) {
                cluster.lose_power(node, &format!("n{node}:1"), false, rounds);
                cluster.back(node);
            }
            recover(&mut cluster, lost, &[4]);
            assert_whole(&mut cluster, 1);
            assert_eq!(ask(&mut cluster, 1, "GET z"), value, "after {rounds} rounds");
        }
    }
}
