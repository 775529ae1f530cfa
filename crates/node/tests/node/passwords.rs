//! A node's password holds in the whole cluster. Clients that guess it are made to wait, and those with the right one from elsewhere are not.

use dstore_node::{ClientAddress, SessionId, password_digest};

use crate::driver::Driver;
use crate::driver::cluster::Cluster;

const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

/// A node whose clients have to say `secret`.
fn guarded() -> Driver {
    let mut driver = Driver::new();
    let client = driver.connect_from("10.0.0.9:1");
    assert_eq!(driver.settle(client, "CONFIG SET requirepass secret"), "+OK");
    driver
}

/// Lets time pass until the session is answered. How long that took.
fn wait_for_reply(driver: &mut Driver, session: SessionId) -> (u64, String) {
    for waited in 0..2_000 {
        let replies = driver.replies(session);
        if !replies.is_empty() {
            return (waited, replies);
        }
        driver.pass(1);
    }
    panic!("no reply within two seconds");
}

#[test]
fn wrong_passwords_are_answered_later_and_later_and_what_follows_waits_too() {
    let mut driver = guarded();
    let thief = driver.connect_from("10.0.0.1:1");
    assert_eq!(driver.settle(thief, "AUTH a"), WRONG);
    let mut waits = Vec::new();
    for command in ["AUTH b", "AUTH default c", "HELLO 3 AUTH default d", "AUTH e"] {
        assert_eq!(driver.settle(thief, command), "", "{command} is not answered yet");
        assert_eq!(driver.settle(thief, "PING"), "", "nor what follows");
        let (waited, replies) = wait_for_reply(&mut driver, thief);
        assert_eq!(replies, format!("{WRONG} | -NOAUTH Authentication required."));
        waits.push(waited);
    }
    assert_eq!(waits, [8, 16, 32, 64]);
}

#[test]
fn a_pipeline_of_guesses_is_taken_one_by_one() {
    let mut driver = guarded();
    let thief = driver.connect_from("10.0.0.1:1");
    (0..1000).for_each(|guess| driver.request(thief, &format!("AUTH {guess}")));
    driver.end_turn();
    assert_eq!(driver.events, ["pause"], "nothing more is read");
    driver.pass(60_000);
    let answered = |driver: &mut Driver| driver.replies(thief).matches("WRONGPASS").count();
    assert_eq!(answered(&mut driver), 2, "one at once, and one after its pause, however late the node looks");
    for _ in 0..60 {
        driver.pass(1000);
    }
    assert_eq!(answered(&mut driver), 60);
}

#[test]
fn the_right_password_waits_only_where_wrong_ones_came_from() {
    let mut driver = guarded();
    let thief = driver.connect_from("10.0.0.1:1");
    for _ in 0..5 {
        driver.request(thief, "AUTH wrong");
        wait_for_reply(&mut driver, thief);
    }
    let elsewhere = driver.connect_from("10.0.0.2:1");
    assert_eq!(driver.settle(elsewhere, "AUTH secret"), "+OK");
    let beside = driver.connect_from("10.0.0.1:2");
    assert_eq!(driver.settle(beside, "AUTH secret"), "", "else silence would tell which password is wrong");
    let (waited, reply) = wait_for_reply(&mut driver, beside);
    assert_eq!((waited, reply.as_str()), (128, "+OK"));
    assert_eq!(driver.settle(beside, "PING"), "+PONG");
}

/// The reply to the request of a new client from this address.
fn ask(cluster: &mut Cluster, node: u64, remote: &str, line: &str) -> String {
    let (now, address) = (cluster.now, ClientAddress { remote: remote.to_owned(), local: String::new() });
    let client = cluster.machine(node).node.connect(now, address);
    cluster.request(node, client, line)
}

/// The passwords among `one`, `two` and `three` that each node accepts. All nodes must agree, and need a password.
fn accepted(cluster: &mut Cluster) -> Vec<&'static str> {
    let mut by_node = Vec::new();
    for node in cluster.machines.keys().copied().collect::<Vec<_>>() {
        assert!(ask(cluster, node, "127.0.0.1:1", "GET k").starts_with("-NOAUTH"), "node {node} is open");
        let accepts = |password: &&str| ask(cluster, node, "127.0.0.1:1", &format!("AUTH {password}")) == "+OK";
        by_node.push(Vec::from_iter(["one", "two", "three"].into_iter().filter(accepts)));
    }
    by_node.dedup();
    assert_eq!(by_node.len(), 1, "{by_node:?}");
    by_node.remove(0)
}

/// Restarts node 3 with a password. `previous` is the one that it saw last.
fn restart_with(cluster: &mut Cluster, password: &'static str, previous: &str) {
    cluster.facts.password = Some(password.into());
    cluster.facts.previous_password = (previous != password).then(|| password_digest(previous.as_bytes()));
    cluster.restart(3, "three:1", false);
    cluster.back(3);
    cluster.pass(200);
}

#[test]
fn the_password_of_one_node_holds_at_all_nodes_whatever_was_stored() {
    for earlier in ["PING", "ACL SETUSER default -flushall"] {
        let mut cluster = Cluster::of_three();
        assert!(ask(&mut cluster, 1, "127.0.0.1:1", earlier).starts_with('+'));
        restart_with(&mut cluster, "one", "one");
        assert_eq!(accepted(&mut cluster), ["one"], "after {earlier}");
        let chief = cluster.connect(2);
        for line in ["AUTH one", "ACL SETUSER default -keys", "ACL SETUSER default nopass"] {
            assert_eq!(cluster.request(2, chief, line), "+OK");
            cluster.pass(20);
            assert_eq!(accepted(&mut cluster), ["one"], "after {line}");
        }
    }
}

#[test]
fn the_password_that_was_set_last_counts() {
    let mut cluster = Cluster::of_three();
    restart_with(&mut cluster, "one", "");
    let chief = cluster.connect(3);
    assert_eq!(cluster.request(3, chief, "AUTH one"), "+OK");
    assert!(cluster.request(3, chief, "CONFIG SET requirepass ").contains("settings have a password"));
    let elsewhere = cluster.connect(1);
    assert_eq!(cluster.request(1, elsewhere, "AUTH one"), "+OK");
    assert!(cluster.request(1, elsewhere, "CONFIG SET requirepass ").contains("settings have a password"));
    assert_eq!(cluster.request(3, chief, "CONFIG SET requirepass two"), "+OK");
    restart_with(&mut cluster, "one", "one");
    assert_eq!(accepted(&mut cluster), ["two"]);
    restart_with(&mut cluster, "three", "one");
    assert_eq!(accepted(&mut cluster), ["three"]);
    cluster.machine(3).node.set_password(b"one");
    cluster.pass(20);
    assert_eq!(accepted(&mut cluster), ["one"], "the file has gone back to an earlier password");
}

#[test]
fn a_file_that_comes_late_brings_no_replaced_password_back() {
    let mut cluster = Cluster::of_three();
    restart_with(&mut cluster, "one", "");
    for password in ["two", "three"] {
        cluster.machine(1).node.set_password(password.as_bytes());
        cluster.pass(20);
        assert_eq!(accepted(&mut cluster), [password]);
    }
    restart_with(&mut cluster, "two", "one");
    assert_eq!(accepted(&mut cluster), ["three"]);
    cluster.machine(2).node.set_password(b"two");
    cluster.pass(20);
    assert_eq!(accepted(&mut cluster), ["three"]);
}

#[test]
fn protected_mode_admits_only_local_clients_while_no_password_is_needed() {
    let mut cluster = Cluster::of_one();
    cluster.facts.protected_mode = true;
    cluster.restart(1, "one:1", true);
    let (now, local) = (cluster.now, ClientAddress { remote: "[::ffff:127.0.0.1]:1".to_owned(), local: String::new() });
    let chief = cluster.machine(1).node.connect(now, local);
    for (line, remote_reply) in [
        ("CONFIG SET requirepass ", "-DENIED"),
        ("CONFIG SET requirepass secret", "-NOAUTH"),
        ("ACL SETUSER default nopass", "-DENIED"),
        ("CONFIG SET requirepass secret", "-NOAUTH"),
        ("CONFIG SET requirepass ", "-DENIED"),
        ("CONFIG SET protected-mode no", "$-1"),
    ] {
        let early = cluster.connect(1);
        cluster.settle();
        cluster.take_replies(1);
        assert_eq!(cluster.request(1, chief, line), "+OK");
        assert!(ask(&mut cluster, 1, "10.0.0.1:2", "GET k").starts_with(remote_reply), "after {line}");
        assert!(cluster.machine(1).closed.contains(&early), "it has never given the password");
    }
}
