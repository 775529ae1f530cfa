//! What clients learn about the cluster: roles, modes, and where to go when a node stops. Handshakes are those of the libraries' sources.

use dstore_gateway::ClientAddress;
use dstore_node::{Output, USER_RANGE};
use dstore_resp::Reply;

use crate::driver::cluster::Cluster;

/// A cluster, its leader and its followers.
pub(crate) fn start() -> (Cluster, [u64; 3]) {
    let mut cluster = Cluster::of_three();
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(200);
    let leader = cluster.leader(USER_RANGE).unwrap();
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// Sends requests, separated by `|`, on a new connection. Returns the last reply.
pub(crate) fn ask(cluster: &mut Cluster, node: u64, requests: &str) -> String {
    let (now, address) = (cluster.now, ClientAddress { remote: "10.0.0.9:5".into(), local: "10.0.0.1:1".into() });
    let client = cluster.machine(node).node.connect(now, address);
    requests.split('|').fold(String::new(), |_, request| cluster.request(node, client, request))
}

#[track_caller]
pub(crate) fn assert_has(cluster: &mut Cluster, node: u64, requests: &str, part: &str) {
    let reply = ask(cluster, node, requests);
    assert!(reply.contains(part), "{requests} at node {node}: no {part:?} in {reply}");
}

#[test]
fn all_commands_at_all_nodes_name_the_same_primary() {
    let (mut cluster, nodes @ [leader, ..]) = start();
    for node in nodes {
        let mut has = |request: &str, part: &str| assert_has(&mut cluster, node, request, part);
        has("CLUSTER SLOTS", &format!("*1 *5 :0 :16383 *4 $7 client{leader} "));
        has("CLUSTER SHARDS", &format!("client{leader} $4 role $6 master"));
        has("CLUSTER NODES", &format!("slave {leader:040x} "));
        has(&format!("CLUSTER REPLICAS {leader:040x}"), "*2 ");
        has("CLUSTER MYSHARDID", "$40 ");
        has("SENTINEL GET-PRIMARY-ADDR-BY-NAME x", &format!("client{leader}"));
        has("SENTINEL REPLICAS x", &format!("master-link-status $2 ok $11 master-host $7 client{leader}"));
        has("SENTINEL SENTINELS x", "flags $8 sentinel");
        has("SENTINEL CKQUORUM x", "+OK 3 usable");
        if node == leader {
            has("ROLE", "*3 $6 master");
            has("INFO replication", "role:master connected_slaves:2");
            has("HELLO", "role $6 master");
        } else {
            has("ROLE", &format!("*5 $5 slave $7 client{leader} :1 $9 connected"));
            has(
                "INFO replication",
                &format!("role:slave master_host:client{leader} master_port:1 master_link_status:up"),
            );
            has("HELLO", "role $7 replica");
        }
        has("SET k v", "+OK");
    }
}

#[test]
fn libraries_that_probe_the_server_find_the_mode_that_they_need() {
    let (mut cluster, [_, follower, _]) = start();
    let mut has = |request: &str, part: &str| assert_has(&mut cluster, follower, request, part);
    has("HELLO 3|SENTINEL MASTERS|INFO replication|INFO server", "redis_mode:sentinel");
    for start in ["CLIENT SETNAME app", "HELLO 3|CLIENT SETINFO lib-name SE.Redis|CLIENT ID"] {
        let stack_exchange = format!("{start}|CONFIG GET replica-read-only|CONFIG GET databases|SENTINEL MASTERS");
        has(&format!("{stack_exchange}|INFO replication"), "role:master");
        has(&format!("{stack_exchange}|INFO server"), "redis_mode:standalone");
        has(&format!("{stack_exchange}|CLUSTER NODES"), "cluster support disabled");
    }
    for (name, reply) in [("rueidis", "cluster support disabled"), ("valkey", "disabled"), ("valkey-py", ":16383")] {
        has(&format!("HELLO 3|CLIENT TRACKING ON OPTIN|CLIENT SETINFO LIB-NAME {name}|CLUSTER SHARDS"), reply);
    }
}

#[test]
fn one_setting_makes_the_commands_of_redis_cluster_fail_at_all_nodes() {
    let (mut cluster, nodes @ [_, follower, _]) = start();
    assert_has(&mut cluster, follower, "CONFIG GET cluster-commands", "yes");
    assert_has(&mut cluster, follower, "CONFIG SET cluster-commands off", "'yes' or 'no'");
    assert_has(&mut cluster, follower, "CONFIG SET cluster-commands no", "+OK");
    for node in nodes {
        let mut has = |request: &str, part: &str| assert_has(&mut cluster, node, request, part);
        let subcommands = ["INFO", "SLOTS", "HELP", "KEYSLOT k", "COUNTKEYSINSLOT 1"].map(|it| format!("CLUSTER {it}"));
        for request in subcommands.iter().map(String::as_str).chain(["READONLY", "READWRITE", "ASKING"]) {
            has(request, "-ERR This instance has cluster support disabled");
        }
        has("CLUSTER NONSENSE", "unknown subcommand");
        has("CONFIG GET cluster-commands", "$2 no");
        has("INFO cluster", "cluster_enabled:0");
        has("HELLO", "standalone");
        has("SENTINEL CKQUORUM x", "+OK");
    }
    assert_has(&mut cluster, follower, "CONFIG SET cluster-commands yes|CLUSTER INFO", "cluster_state:ok");
}

#[test]
fn cluster_commands_answer_until_the_upgrade_is_final() {
    let mut cluster = Cluster::unsplit_of_three();
    assert_has(&mut cluster, 1, "CONFIG SET cluster-commands no", "once the upgrade is final");
    assert_has(&mut cluster, 1, "READONLY", "+OK");
}

const NOTIFY: &str = "HELLO 3|CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type internal-fqdn";

#[test]
fn a_node_that_stops_moves_the_clients_that_lose_nothing_by_it() {
    let (mut cluster, [_, node, _]) = start();
    assert_has(&mut cluster, node, "CLIENT MAINT_NOTIFICATIONS ON", "need RESP3");
    assert_has(&mut cluster, node, "HELLO 3|CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type x", "syntax");
    let staying = ["SUBSCRIBE news", "WATCH k", "MULTI", "SELECT 1", "RESET", "CLIENT MAINT_NOTIFICATIONS OFF"];
    for then in staying.into_iter().chain(["CLIENT SETINFO LIB-NAME go-redis(,go1.25)|SELECT 1"]) {
        ask(&mut cluster, node, &format!("{NOTIFY}|{then}"));
    }
    let client = cluster.connect(node);
    NOTIFY.split('|').for_each(|request| _ = cluster.request(node, client, request));
    cluster.machine(node).node.hang_up_all();
    cluster.settle();
    let messages = cluster.take_replies(node);
    assert!(messages.len() == 2 && messages[0] != messages[1], "spread over the others: {messages:?}");
    assert!(messages.iter().all(|it| it.starts_with(">4 $6 MOVING :") && !it.contains(&format!("client{node}"))));
    assert_eq!(cluster.request(node, client, "INCR n"), ":1", "it is served while it moves");
    cluster.pass(300);
    cluster.send(node, client, "PING");
    cluster.settle();
    assert_eq!(cluster.take_replies(node), [""; 0]);
}

#[test]
fn a_node_that_is_removed_tells_its_clients_once_and_leaves_them_time() {
    let (mut cluster, [_, node, _]) = start();
    let client = cluster.connect(node);
    NOTIFY.split('|').for_each(|request| _ = cluster.request(node, client, request));
    assert_eq!(cluster.remove(node, false).error, "");
    cluster.pass(10);
    assert!(matches!(&cluster.take_replies(node)[..], [message] if message.contains("MOVING")));
    let (now, machine) = (cluster.now, cluster.machine(node));
    machine.node.hang_up_all();
    machine.node.handle_request(now, client, vec!["PING".into()]).unwrap();
    let outputs = std::iter::from_fn(|| machine.node.poll_output());
    let replies =
        outputs.filter_map(|output| if let Output::Reply { reply, .. } = output { Some(reply) } else { None });
    assert_eq!(replies.collect::<Vec<_>>(), [Reply::Simple("PONG")]);
}
