//! What single client libraries rely on. The requests are those of their sources.

use dstore_node::{NodeLimits, Policy, SessionId};

use crate::cut_off::cut_off;
use crate::discovery::{ask, assert_has, start};
use crate::driver::cluster::Cluster;
use crate::driver::limits;

const LETTUCE: &str = "HELLO 3|CLIENT SETINFO lib-name Lettuce|CLIENT SETINFO lib-ver 6.8.1";

#[test]
fn redisson_waits_for_no_more_replicas_than_a_write_has() {
    let policy = Policy { is_paused: true, ..Policy::default() };
    let founders = [(1, "one:1"), (2, "two:1"), (3, "three:1")];
    let mut cluster = Cluster::with_limits(NodeLimits { policy, ..limits() }, &["h"], &founders);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.join(4, "four:1");
    cluster.back(4);
    cluster.pass(400);
    let primary = cluster.leader(dstore_node::USER_RANGE).unwrap();
    for replicas in [2, 1] {
        let info = ask(&mut cluster, primary, "INFO replication");
        assert!(info.contains(&format!("connected_slaves:{replicas} ")) && !info.contains("client4"), "{info}");
        assert_eq!(ask(&mut cluster, primary, "ROLE").matches("client").count(), replicas);
        // Without a timeout, it would wait for ever for one more.
        let reply = ask(&mut cluster, primary, &format!("SET lock 1|WAITAOF 1 {replicas} 0"));
        assert_eq!(reply, format!("*2 :1 :{replicas}"));
        cut_off(&mut cluster, primary % 3 + 1);
        cluster.pass(300);
    }
}

#[test]
fn stack_exchange_finds_a_primary_without_the_dangerous_commands() {
    let (mut cluster, [leader, follower, _]) = start();
    assert_has(&mut cluster, leader, "ACL SETUSER app on >pw ~* &* +@all -@dangerous", "+OK");
    assert_has(&mut cluster, leader, "ACL SETUSER informed on >pw ~* &* +@all -@dangerous +info", "+OK");
    for node in [leader, follower] {
        let mut has = |request: &str, part: &str| assert_has(&mut cluster, node, request, part);
        has("HELLO 3 AUTH app pw", "role $6 master");
        has("AUTH app pw|HELLO 2", "role $6 master");
        for name in ["CLIENT SETNAME app", "CLIENT SETINFO lib-name SE.Redis"] {
            let probes = format!("{name}|CONFIG GET databases|SENTINEL MASTERS");
            has(&format!("AUTH app pw|{probes}"), "-ERR unknown command");
            has(&format!("AUTH app pw|{probes}|INFO server|CLUSTER NODES"), "cluster support disabled");
            has(&format!("AUTH informed pw|{probes}|INFO replication"), "role:master");
        }
        has("AUTH app pw|SENTINEL MASTERS", "flags $6 master");
    }
}

#[test]
fn a_refused_probe_of_a_library_is_not_in_the_acl_log() {
    let (mut cluster, [node, ..]) = start();
    assert_has(&mut cluster, node, "ACL SETUSER app on >pw ~* +get", "+OK");
    for probe in ["CLIENT MAINT_NOTIFICATIONS ON", "CLIENT CAPA redirect"] {
        assert_has(&mut cluster, node, &format!("HELLO 3 AUTH app pw|{probe}"), "-NOPERM");
    }
    assert_eq!(ask(&mut cluster, node, "ACL LOG"), "*0");
    assert_has(&mut cluster, node, "AUTH app pw|CLIENT LIST", "-NOPERM");
    assert_has(&mut cluster, node, "ACL LOG", "client|list");
}

#[test]
fn a_subscription_that_is_meant_for_a_sentinel_gets_its_events_and_no_messages() {
    let (mut cluster, nodes @ [leader, first, second]) = start();
    ask(&mut cluster, first, &format!("{LETTUCE}|SENTINEL MASTER mymaster|SENTINEL REPLICAS mymaster"));
    for node in nodes {
        assert_eq!(ask(&mut cluster, node, &format!("{LETTUCE}|PSUBSCRIBE *")), ">3 $10 psubscribe $1 * :1");
    }
    assert_has(&mut cluster, first, "SENTINEL MASTERS|PSUBSCRIBE *|PSUBSCRIBE *", "psubscribe $1 * :1");
    assert_has(&mut cluster, first, "SENTINEL MASTERS|PSUBSCRIBE *|PUNSUBSCRIBE", "punsubscribe $1 * :0");
    assert_eq!(ask(&mut cluster, leader, "PUBLISH news x"), ":0");
    cut_off(&mut cluster, leader);
    cluster.pass(300);
    for (node, listeners) in [(first, 2), (second, 1)] {
        let messages = cluster.take_replies(node);
        assert_eq!(messages.iter().filter(|it| it.contains("$1 * $14 +switch-master")).count(), listeners);
        assert!(messages.iter().all(|it| !it.contains("news")), "{messages:?}");
    }
}

#[test]
fn an_application_with_lettuce_gets_all_messages() {
    let (mut cluster, [leader, first, second]) = start();
    ask(&mut cluster, first, &format!("{LETTUCE}|PSUBSCRIBE *"));
    ask(&mut cluster, first, &format!("{LETTUCE}|SENTINEL REPLICAS mymaster"));
    ask(&mut cluster, first, &format!("{LETTUCE}|SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"));
    ask(&mut cluster, leader, &format!("{LETTUCE}|PSUBSCRIBE *"));
    ask(&mut cluster, first, &format!("{LETTUCE}|PSUBSCRIBE **"));
    ask(&mut cluster, first, "PSUBSCRIBE *");
    assert_eq!(ask(&mut cluster, second, "PUBLISH news x"), ":4");
}

/// The ids of clients begin with the upper bits of their node's id.
const NODES: [u64; 3] = [(1 << 44) + 1, (2 << 44) + 2, (3 << 44) + 3];

/// A client of the first node that has read `k` and redirects to a subscriber at the second, and that subscriber.
fn redirect() -> (Cluster, SessionId, SessionId) {
    let [here, there, third] = NODES;
    let mut cluster = Cluster::founded_by(&[(here, "one:1"), (there, "two:1"), (third, "three:1")]);
    NODES.into_iter().for_each(|node| cluster.back(node));
    cluster.pass(400);
    let (reader, listener) = (cluster.connect(here), cluster.connect(there));
    cluster.request(there, listener, "SUBSCRIBE __redis__:invalidate");
    cluster.request(here, reader, "HELLO 3");
    let mut redirect = |to: u64| cluster.request(here, reader, &format!("CLIENT TRACKING ON REDIRECT {to}"));
    assert!(redirect(listener.client() + 1).ends_with("does not exist"));
    assert_eq!(redirect(listener.client()), "+OK");
    cluster.request(here, reader, "MGET k l");
    (cluster, reader, listener)
}

#[test]
fn invalidations_are_redirected_to_a_connection_of_another_node_until_it_closes() {
    let ([here, there, third], (mut cluster, _, listener)) = (NODES, redirect());
    ask(&mut cluster, third, "SET k 1");
    cluster.pass(20);
    assert_eq!(cluster.take_replies(there), ["*3 $7 message $20 __redis__:invalidate *1 $1 k"]);
    assert_eq!(cluster.take_replies(here), [""; 0]);
    cluster.machine(there).node.disconnect(listener);
    ask(&mut cluster, third, "SET l 1");
    cluster.pass(20);
    assert_eq!(cluster.take_replies(here), [format!(">2 $21 tracking-redir-broken :{}", listener.client())]);
}

#[test]
fn both_ends_of_a_redirection_learn_when_their_nodes_lose_each_other() {
    let ([here, there, _], (mut cluster, reader, _)) = (NODES, redirect());
    cut_off(&mut cluster, here);
    cluster.settle();
    assert_eq!(cluster.take_replies(there), ["*3 $7 message $20 __redis__:invalidate $-1"]);
    assert_eq!(cluster.machine(here).closed, [reader]);
}
