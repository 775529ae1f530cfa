//! The primary that clients are told stays when leaders change, and answers what is in flight before it hands over.

use dstore_node::USER_RANGE;
use dstore_wire::channels::APPOINTMENT;

use crate::cut_off::cut_off;
use crate::discovery::{ask, assert_has, start};
use crate::driver::cluster::Cluster;

#[track_caller]
fn assert_named(cluster: &mut Cluster, nodes: &[u64], primary: u64) {
    for &node in nodes {
        assert_has(cluster, node, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &format!("client{primary}"));
        assert_has(cluster, node, "CLUSTER SLOTS", &format!(":16383 *4 $7 client{primary} "));
        assert_has(cluster, node, "INFO replication", if node == primary { "role:master" } else { "role:slave" });
    }
}

/// Returns the new leader.
fn change_leader(cluster: &mut Cluster) -> u64 {
    let (now, old) = (cluster.now, cluster.leader(USER_RANGE).unwrap());
    cluster.machine(old).node.hand_over(now);
    cluster.pass(200);
    cluster.leader(USER_RANGE).filter(|new| *new != old).unwrap()
}

#[test]
fn the_primary_stays_when_the_leader_changes_or_another_node_restarts() {
    let (mut cluster, nodes @ [primary, ..]) = start();
    ask(&mut cluster, primary, "SUBSCRIBE +switch-master");
    let leader = change_leader(&mut cluster);
    assert_eq!(cluster.take_replies(primary), [""; 0]);
    assert_named(&mut cluster, &nodes, primary);
    let third = 6 - primary - leader;
    cluster.flush_all(third);
    cluster.restart(third, ["one:1", "two:1", "three:1"][third as usize - 1], third == 1);
    cluster.settle();
    cluster.back(third);
    assert_named(&mut cluster, &[third], primary);
}

#[test]
fn the_leader_replaces_a_primary_that_dies_or_hangs() {
    for links_end in [true, false] {
        let (mut cluster, nodes @ [old, first, second]) = start();
        let leader = change_leader(&mut cluster);
        cluster.machine(old).away = true;
        if links_end {
            cut_off(&mut cluster, old);
        }
        cluster.pass(if links_end { 30 } else { 130 });
        assert_named(&mut cluster, &[first, second], leader);
        cluster.back(old);
        cluster.pass(200);
        assert_named(&mut cluster, &nodes, leader);
    }
}

#[test]
fn a_leader_that_was_cut_off_does_not_displace_the_primary() {
    let (mut cluster, nodes @ [primary, ..]) = start();
    let leader = change_leader(&mut cluster);
    cut_off(&mut cluster, leader);
    cluster.pass(400);
    cluster.back(leader);
    cluster.pass(200);
    assert_named(&mut cluster, &nodes, primary);
}

#[test]
fn beside_an_older_release_the_leader_is_the_primary() {
    let (mut cluster, nodes) = start();
    cluster.withholds = |from, to, method, _| method == APPOINTMENT.number && (from == 3 || to == 3);
    cut_off(&mut cluster, 3);
    cluster.back(3);
    cluster.pass(300);
    let leader = change_leader(&mut cluster);
    assert_named(&mut cluster, &nodes, leader);
}

#[test]
fn a_primary_that_stops_answers_what_is_in_flight_and_executes_nothing_else() {
    let (mut cluster, [primary, first, second]) = start();
    let leader = change_leader(&mut cluster);
    ask(&mut cluster, first, "SUBSCRIBE +switch-master");
    let [early, late, blocked] = [(); 3].map(|()| cluster.connect(primary));
    cluster.send(primary, blocked, "BLPOP queue 0");
    [first, second].into_iter().for_each(|node| cluster.machine(node).disk_stands_still = true);
    cluster.send(primary, early, "INCR n");
    let now = cluster.now;
    cluster.machine(primary).node.hand_over_clients(now);
    cluster.send(primary, early, "INCR n");
    cluster.send(primary, late, "INCR n");
    cluster.pass(80);
    [first, second].into_iter().for_each(|node| cluster.machine(node).disk_stands_still = false);
    cluster.pass(5);
    assert_eq!(cluster.take_replies(primary), [":1", ":2"], "a pipeline is finished");
    assert!(cluster.take_replies(first).is_empty() && cluster.machine(primary).closed.is_empty());
    cluster.send(primary, early, "INCR n");
    cluster.until("the handover ends", |cluster| !cluster.machines[&primary].node.is_handing_over_clients());
    assert_eq!(cluster.take_replies(first).len(), 1);
    assert_eq!(cluster.machine(primary).closed, [early, late]);
    assert_named(&mut cluster, &[first, second], leader);
    assert_eq!(ask(&mut cluster, first, "GET n"), "$1 2");
}

#[test]
fn a_primary_that_is_removed_is_replaced_once() {
    let (mut cluster, [primary, first, second]) = start();
    let leader = change_leader(&mut cluster);
    ask(&mut cluster, first, "SUBSCRIBE +switch-master");
    assert_eq!(cluster.remove(primary, false).error, "");
    assert_named(&mut cluster, &[second], leader);
    cluster.pass(300);
    assert_eq!(cluster.take_replies(first).len(), 1);
}
