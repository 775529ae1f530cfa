//! A node admits nobody by users that may be stale: after a start, a snapshot, or a loss of contact.

use std::sync::Arc;

use dstore_node::{Attempt, ClientAddress, LogIn, METADATA_RANGE, SessionId, USER_RANGE};
use dstore_storage::{Direction, Engine, MemoryEngine, RangeId, Reader, WriteOp};

use crate::driver::cluster::Cluster;

const NODES: [(u64, &str); 3] = [(1, "one:1"), (2, "two:1"), (3, "three:1")];
const NO_AUTH: &str = "-NOAUTH Authentication required.";
const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.";
const NOT_CONFIRMED: &str = "-NOQUORUM not executed: this node does not know the cluster's users yet";

/// Three nodes, a client of node 1 that stays logged in, and the data of node 3 after these changes.
fn with_users(changes: &[&str]) -> (Cluster, SessionId, Arc<MemoryEngine>) {
    let mut cluster = Cluster::of_three();
    (1..=3).for_each(|node| cluster.back(node));
    let chief = cluster.connect(1);
    change(&mut cluster, chief, changes);
    let data = flushed_data(&mut cluster);
    (cluster, chief, data)
}

fn change(cluster: &mut Cluster, chief: SessionId, changes: &[&str]) {
    for line in changes {
        let reply = cluster.request(1, chief, line);
        assert!(reply == "+OK" || reply == ":1", "{line}: {reply}");
    }
}

/// The replies to a new client that sends these requests, one after the other.
fn visit(cluster: &mut Cluster, node: u64, lines: &[&str]) -> Vec<String> {
    let client = cluster.connect(node);
    Vec::from_iter(lines.iter().map(|line| cluster.request(node, client, line)))
}

/// A copy of the data of node 3. A crash may take it back to this.
fn flushed_data(cluster: &mut Cluster) -> Arc<MemoryEngine> {
    cluster.flush_all(3);
    let (copy, engine) = (MemoryEngine::new(), &cluster.machines[&3].engine);
    let mut cursor = engine.scan(&[][..]..&[u8::MAX], Direction::Forward).unwrap();
    while let Some((key, value)) = cursor.entry() {
        copy.write(&[WriteOp::Put { key: key.to_vec().into(), value: value.to_vec().into() }]).unwrap();
        cursor.advance().unwrap();
    }
    copy.flush().unwrap();
    Arc::new(copy)
}

/// Node 3 starts on this data and its whole log, while it reaches nobody.
fn restart_alone(cluster: &mut Cluster, data: Arc<MemoryEngine>) {
    [1, 2].into_iter().for_each(|node| cluster.machine(node).away = true);
    let log = cluster.machines.remove(&3).unwrap().log;
    cluster.boot(3, "three:1", &[], (data, log), 2);
}

fn reconnect(cluster: &mut Cluster) {
    (1..=3).for_each(|node| cluster.back(node));
}

fn is_unchecked(reply: &str) -> bool {
    reply.starts_with("-LOADING this node cannot check passwords")
}

#[test]
fn clients_of_a_node_that_starts_wait_and_are_judged_by_the_latest_users() {
    for was_away in [false, true] {
        let (mut cluster, chief, data) =
            with_users(&["ACL SETUSER ann on >old +@all ~*", "ACL SETUSER bob on >pw +@all"]);
        cluster.machine(3).away = was_away;
        let changes = ["ACL SETUSER ann resetpass >new", "ACL DELUSER bob", "ACL SETUSER default >secret"];
        change(&mut cluster, chief, &changes);
        restart_alone(&mut cluster, data);
        for line in ["GET k", "PING", "AUTH ann old", "AUTH bob pw", "AUTH ann new"] {
            let client = cluster.connect(3);
            cluster.send(3, client, line);
        }
        cluster.pass(5);
        assert_eq!(cluster.take_replies(3), [""; 0]);
        reconnect(&mut cluster);
        cluster.pass(500);
        let mut replies = cluster.take_replies(3);
        replies.sort();
        assert_eq!(replies, ["+OK", NO_AUTH, NO_AUTH, WRONG, WRONG], "it was away: {was_away}");
    }
}

#[test]
fn without_a_quorum_the_newest_password_of_the_log_shows_the_status_and_nothing_else() {
    let (mut cluster, chief, data) = with_users(&["ACL SETUSER ann on >old +@all ~*"]);
    change(&mut cluster, chief, &["ACL SETUSER ann resetpass >new", "ACL SETUSER default >secret"]);
    restart_alone(&mut cluster, data);
    assert_eq!(visit(&mut cluster, 3, &["PING", "INFO raft", "GET k"]), [NO_AUTH; 3]);
    let replies = visit(&mut cluster, 3, &["AUTH ann old", "INFO raft"]);
    assert!(replies.iter().all(|reply| is_unchecked(reply)), "{replies:?}");
    let replies = visit(&mut cluster, 3, &["AUTH ann new", "INFO raft", "GET k", "ACL LIST", "SUBSCRIBE c"]);
    assert!(is_unchecked(&replies[0]) && replies[1].contains("raft_term:"), "{replies:?}");
    assert_eq!(replies[2..], [NOT_CONFIRMED; 3]);
}

#[test]
fn the_console_waits_for_the_latest_users_too() {
    let (mut cluster, chief, data) = with_users(&["ACL SETUSER ann on >old +@all"]);
    change(&mut cluster, chief, &["ACL SETUSER ann resetpass >new", "ACL SETUSER default >secret"]);
    restart_alone(&mut cluster, data);
    let log_in = |cluster: &mut Cluster, password: &'static str| {
        let attempt =
            Attempt { address: String::new(), name: "ann".into(), password: password.into(), has_waited: true };
        let now = cluster.now;
        cluster.machine(3).node.log_in(now, &attempt)
    };
    assert_eq!(log_in(&mut cluster, "old"), LogIn::TooEarly);
    assert_eq!(cluster.machine(3).node.viewer(b"default"), None);
    assert!(cluster.machine(3).node.status().unwrap().are_users_unconfirmed);
    reconnect(&mut cluster);
    cluster.pass(100);
    assert_eq!(log_in(&mut cluster, "old"), LogIn::Refused);
    assert!(matches!(log_in(&mut cluster, "new"), LogIn::Granted(_)));
    assert!(!cluster.machine(3).node.viewer(b"default").unwrap().is_open());
    assert!(!cluster.machine(3).node.status().unwrap().are_users_unconfirmed);
}

#[test]
fn protected_mode_counts_for_clients_that_connect_during_a_start() {
    let (mut cluster, _, data) = with_users(&[]);
    let (now, local) = (cluster.now, ClientAddress { remote: "127.0.0.1:9".to_owned(), local: String::new() });
    let chief = cluster.machine(1).node.connect(now, local);
    change(&mut cluster, chief, &["CONFIG SET protected-mode yes"]);
    restart_alone(&mut cluster, data);
    let stranger = cluster.connect(3);
    cluster.send(3, stranger, "GET k");
    cluster.pass(5);
    reconnect(&mut cluster);
    cluster.pass(100);
    let replies = cluster.take_replies(3);
    assert!(matches!(&replies[..], [reply] if reply.starts_with("-DENIED")), "{replies:?}");
    assert_eq!(cluster.machine(3).closed, [stranger]);
}

#[test]
fn a_node_that_is_cut_off_admits_nobody_and_drops_those_that_slipped_in() {
    let (mut cluster, chief, _) = with_users(&["ACL SETUSER ann on >old +@all ~* &*"]);
    let early = cluster.connect(3);
    assert_eq!(cluster.request(3, early, "AUTH ann old"), "+OK");
    cluster.pass(50);
    cluster.machine(3).away = true;
    // The node has not noticed yet.
    let late = cluster.connect(3);
    assert_eq!(cluster.request(3, late, "PING"), "+PONG");
    change(&mut cluster, chief, &["ACL SETUSER ann resetpass >new", "ACL SETUSER default >secret"]);
    assert!(is_unchecked(&visit(&mut cluster, 3, &["AUTH ann old"])[0]));
    let anonymous = cluster.connect(3);
    for client in [anonymous, early] {
        assert_eq!(cluster.request(3, client, "PUBLISH c m"), NOT_CONFIRMED);
    }
    assert_eq!(cluster.request(3, early, "PING"), "+PONG");
    reconnect(&mut cluster);
    cluster.pass(300);
    assert_eq!(cluster.machine(3).closed, [late]);
    assert_eq!(cluster.request(3, early, "GET k"), "$-1");
    assert_eq!(cluster.request(3, anonymous, "GET k"), NO_AUTH);
    cluster.pass(1200);
    assert!(cluster.machine(3).closed.contains(&anonymous), "it has given no password in time");
}

#[test]
fn a_node_that_hears_its_leader_but_gets_no_entries_obeys_no_outdated_users() {
    let (mut cluster, chief, _) = with_users(&["ACL SETUSER ann on >pw +@all ~*"]);
    let ann = cluster.connect(3);
    assert_eq!(cluster.request(3, ann, "AUTH ann pw"), "+OK");
    // Heartbeats are shorter than entries.
    cluster.withholds =
        |_, to, method, body| to == 3 && method == dstore_wire::messages::RAFT.number && body.len() > 50;
    change(&mut cluster, chief, &["ACL DELUSER ann"]);
    assert_eq!(cluster.request(3, ann, "GET k"), NOT_CONFIRMED);
    assert!(is_unchecked(&visit(&mut cluster, 3, &["AUTH ann pw"])[0]));
    cluster.withholds = |_, _, _, _| false;
    cluster.until("the client is closed", |cluster| cluster.machines[&3].closed.contains(&ann));
}

#[test]
fn a_node_that_needs_a_snapshot_admits_nobody_by_the_users_before_it() {
    let (mut cluster, chief, _) = with_users(&[]);
    cluster.machine(3).away = true;
    change(&mut cluster, chief, &["ACL SETUSER default >secret"]);
    for round in 0..=dstore_node::LOG_RETENTION_FLUSHES_MAX {
        change(&mut cluster, chief, &[&format!("SET k {round}")]);
        cluster.flush();
    }
    let (snapshots, client) = (cluster.machine(3).snapshots_received, cluster.connect(3));
    reconnect(&mut cluster);
    assert_eq!(cluster.request(3, client, "GET k"), NO_AUTH);
    assert!(cluster.machine(3).snapshots_received > snapshots);
}

#[test]
fn other_ranges_confirm_the_users_while_the_library_has_no_quorum() {
    let mut cluster = Cluster::cut_at(&["h"], &NODES);
    reconnect(&mut cluster);
    cluster.pass(400);
    let chief = cluster.connect(1);
    change(&mut cluster, chief, &["ACL SETUSER ann on >old +@all ~*"]);
    let data = flushed_data(&mut cluster);
    change(&mut cluster, chief, &["ACL SETUSER ann resetpass >new"]);
    cluster.withholds = |_, _, method, body| {
        let range = || <dstore_wire::RaftBody as prost::Message>::decode(body).unwrap().range;
        method == dstore_wire::messages::RAFT.number && RangeId(range()) == METADATA_RANGE
    };
    cluster.pass(300);
    assert_eq!(cluster.leader(METADATA_RANGE), None);
    for node in 1..=3 {
        assert_eq!(visit(&mut cluster, node, &["AUTH ann new", "SET a 1"]), ["+OK"; 2], "at node {node}");
    }
    // After a crash, node 3 has the older users, and the library has no leader. Its peers tell it that the change is committed.
    restart_alone(&mut cluster, data);
    reconnect(&mut cluster);
    cluster.until("the first range serves", |cluster| cluster.leader(USER_RANGE).is_some());
    assert_eq!(visit(&mut cluster, 3, &["AUTH ann old", "AUTH ann new"]), [WRONG, "+OK"]);
    cluster.withholds = |_, _, _, _| false;
    cluster.pass(500);
    assert_eq!(visit(&mut cluster, 3, &["AUTH ann old", "AUTH ann new"]), [WRONG, "+OK"]);
}
