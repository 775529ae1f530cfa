//! What a node tells clients when it is cut off from its peers.

use dstore_node::{NodeLimits, Policy, SessionId, USER_RANGE};
use dstore_rpc::NodeId;
use dstore_storage::RangeId;

use crate::discovery::{ask, assert_has, start};
use crate::driver::cluster::Cluster;
use crate::driver::limits;

/// Drops a node's packets. Its connections end too, as they do after a timeout.
pub(crate) fn cut_off(cluster: &mut Cluster, node: u64) {
    cluster.machine(node).away = true;
    let (now, others) = (cluster.now, Vec::from_iter(cluster.machines.keys().copied().filter(|it| *it != node)));
    for other in others {
        cluster.machine(node).node.handle_link(now, NodeId(other), false);
        cluster.machine(other).node.handle_link(now, NodeId(node), false);
    }
}

fn is_cut_off(cluster: &Cluster, node: u64) -> bool {
    cluster.machines[&node].node.status().unwrap().is_cut_off
}

fn client(cluster: &mut Cluster, node: u64, request: &str) -> SessionId {
    let client = cluster.connect(node);
    cluster.request(node, client, request);
    client
}

#[test]
fn a_node_that_is_cut_off_says_so_in_every_mode_until_it_is_back() {
    for (place, links_end) in [(0, true), (1, true), (0, false), (1, false)] {
        let (mut cluster, nodes) = start();
        let node = nodes[place];
        cluster.machine(node).away = true;
        if links_end {
            cut_off(&mut cluster, node);
        }
        cluster.until("it notices", |cluster| is_cut_off(cluster, node));
        let mut has = |request: &str, part: &str| assert_has(&mut cluster, node, request, part);
        has("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "*-1");
        has("SENTINEL MASTERS", "s_down,master");
        has("SENTINEL REPLICAS mymaster", "*0");
        has("SENTINEL SENTINELS mymaster", "*2 *");
        has("SENTINEL CKQUORUM mymaster", "-NOQUORUM");
        has("CLUSTER INFO", "cluster_state:fail");
        has("CLUSTER SLOTS", "-CLUSTERDOWN");
        has("CLUSTER SHARDS", "-CLUSTERDOWN");
        has("CLUSTER NODES", "myself,slave");
        has("ROLE", "$7 connect :");
        has("INFO replication", "master_link_status:down");
        has("CLIENT SETINFO LIB-NAME SE.Redis|INFO replication", "role:slave");
        cluster.back(node);
        cluster.until("it is back", |cluster| !is_cut_off(cluster, node));
        assert_has(&mut cluster, node, "CLUSTER INFO", "cluster_state:ok");
        assert_has(&mut cluster, node, "SENTINEL MASTERS", "flags $6 master");
    }
}

#[test]
fn an_election_sends_no_client_away() {
    let (mut cluster, [leader, first, second]) = start();
    client(&mut cluster, first, "CLIENT SETINFO LIB-NAME ioredis");
    cut_off(&mut cluster, leader);
    for _ in 0..300 {
        cluster.pass(1);
        assert!(!is_cut_off(&cluster, first) && !is_cut_off(&cluster, second));
    }
    assert!(cluster.leader(USER_RANGE).is_some() && cluster.machine(first).closed.is_empty());
}

#[test]
fn only_clients_that_may_know_other_nodes_are_sent_away() {
    let (mut cluster, [leader, ..]) = start();
    let library = client(&mut cluster, leader, "CLIENT SETINFO LIB-NAME ioredis");
    let plain = client(&mut cluster, leader, "PING");
    // These two come from another machine, and name no library.
    ask(&mut cluster, leader, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    ask(&mut cluster, leader, "SET k 1");
    cut_off(&mut cluster, leader);
    cluster.pass(400);
    let closed = std::mem::take(&mut cluster.machine(leader).closed);
    assert!(closed.len() == 2 && closed[0] == library && !closed.contains(&plain), "{closed:?}");

    assert!(cluster.request(leader, plain, "SET k 2").starts_with("-NOQUORUM not executed"));
    for (name, error) in [("ioredis", "-NOQUORUM not executed"), ("redis-py", "-CLUSTERDOWN NOQUORUM not executed")] {
        let late = client(&mut cluster, leader, &format!("CLIENT SETINFO LIB-NAME {name}"));
        assert!(cluster.request(leader, late, "SET k 2").starts_with(error), "{name}");
        assert_eq!(cluster.machine(leader).closed.last(), Some(&late));
    }
}

#[test]
fn a_range_without_a_quorum_takes_no_node_of_the_majority_out_of_service() {
    let policy = Policy { is_paused: true, ..Policy::default() };
    let founders = [(1, "one:1"), (2, "two:1"), (3, "three:1")];
    let mut cluster = Cluster::with_limits(NodeLimits { policy, ..limits() }, &["h"], &founders);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.join(4, "four:1");
    cluster.join(5, "five:1");
    (4..=5).for_each(|node| cluster.back(node));
    cluster.pass(400);
    assert_eq!(cluster.relocate(RangeId(3), 1, 4).error, "");
    [1, 2].into_iter().for_each(|node| cut_off(&mut cluster, node));
    cluster.pass(600);
    assert_eq!(cluster.leader(USER_RANGE), None);
    assert_eq!([1, 2, 3, 4, 5].map(|node| is_cut_off(&cluster, node)), [true, true, false, false, false]);
    assert_has(&mut cluster, 5, "SET z 1", "+OK");
}
