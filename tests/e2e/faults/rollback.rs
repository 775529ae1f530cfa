//! Disks that go back in time: snapshots of running nodes, older copies of a directory, and clones.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use dstore_e2e::{ask, call};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, dstore_program, run};
use dstore_testkit::spread;

use crate::faults::lost_ranges::{five_nodes, salvage, tool, value};

const WRITES: usize = 50;

/// Copies the directory of a node.
fn copy(cluster: &Cluster, node: usize) -> PathBuf {
    let copy = cluster.scratch().path().join(format!("copy-{node}"));
    run(Command::new("cp").arg("-a").arg(cluster.data(node)).arg(&copy), b"");
    copy
}

/// Copies the directory of a running node at one moment, as a snapshot of its disk does.
fn snapshot(cluster: &mut Cluster, node: usize) -> PathBuf {
    write(cluster, node, "before");
    cluster.wait_all_equal();
    cluster.pause(node);
    let copy = copy(cluster, node);
    cluster.resume(node);
    copy
}

fn restore(cluster: &Cluster, node: usize, copy: PathBuf) {
    fs::remove_dir_all(cluster.data(node)).unwrap();
    fs::rename(copy, cluster.data(node)).unwrap();
}

/// The reply to a command, unless the node takes no connection or closes it.
fn try_ask(cluster: &Cluster, node: usize, words: &[&str]) -> Option<Reply> {
    let mut client = Client::connect(cluster.address(node), PATIENCE).ok()?;
    client.call(&Vec::from_iter(words.iter().map(|word| word.as_bytes()))).ok()
}

/// Sets a key, and tries again until that is acknowledged.
fn write(cluster: &Cluster, node: usize, key: &str) {
    let is_ok = |reply: &Reply| *reply == Reply::Simple("OK".to_owned());
    cluster.wait("an acknowledged write", |cluster| try_ask(cluster, node, &["SET", key, "1"]).filter(is_ok));
}

/// With the third node down, has two nodes acknowledge writes. Returns the snapshot that the second had before.
fn write_past_a_snapshot(cluster: &mut Cluster, [a, b, c]: [usize; 3]) -> PathBuf {
    let snapshot = snapshot(cluster, b);
    cluster.kill(c);
    (0..WRITES).for_each(|number| write(cluster, a, &format!("key{number}")));
    snapshot
}

/// Waits until a node votes again under a new id, and reads the writes through every node.
fn assert_replaced(cluster: &Cluster, node: usize, old_id: &str) {
    cluster.wait("a new id", |cluster| cluster.raft(node).filter(|info| info.id != old_id));
    cluster.wait_members(3);
    let keys = Vec::from_iter((0..WRITES).map(|number| format!("key{number}")));
    let exists = Vec::from_iter(["EXISTS"].into_iter().chain(keys.iter().map(String::as_str)));
    for node in cluster.nodes() {
        let count = cluster.wait("a read", |cluster| match try_ask(cluster, node, &exists)? {
            Reply::Integer(count) => Some(count),
            _ => None,
        });
        assert_eq!(count, WRITES as i64, "at node {node}");
    }
    assert!(cluster.data(node).join(format!("outdated-{old_id}/log")).is_dir(), "the old data is kept");
}

fn wait_until_found_out(cluster: &Cluster, node: usize) {
    cluster
        .wait("a node that is found out", |cluster| cluster.stderr(node).contains("It asks the cluster").then_some(()));
}

#[test]
fn a_node_on_a_snapshot_forms_no_majority_and_joins_again_with_a_new_id() {
    let mut cluster = Plan::new("snapshot").flags(&SMALL).start();
    let a = cluster.leader();
    let [b, c] = cluster.others(a)[..] else { panic!("there are three nodes") };
    let old_id = cluster.id(b);
    let snapshot = write_past_a_snapshot(&mut cluster, [a, b, c]);
    cluster.kill(b);
    restore(&cluster, b, snapshot);
    cluster.restart(b);
    wait_until_found_out(&cluster, b);

    // A supervisor starts it again, and the only peer that knew better is gone.
    cluster.kill(a);
    cluster.kill(b);
    cluster.restart(c);
    let mut again = cluster.spawn(b);
    let Reply::Error(error) = ask(&cluster, c, &["SET", "split", "brain"]) else { panic!("two nodes have a majority") };
    assert!(error.starts_with("NOQUORUM") && again.is_running(), "{error}");
    drop(again);

    cluster.start_all();
    assert_replaced(&cluster, b, &old_id);
    // Its command still names the founders.
    assert_eq!(cluster.stop(b), Some(0));
    cluster.restart(b);
    write(&cluster, b, "after");
}

fn assert_waits_as_a_copy(cluster: &Cluster, node: usize) {
    let refusal = ask(cluster, node, &["SET", "split", "brain"]);
    assert!(matches!(refusal, Reply::Error(_)), "{refusal:?}");
    cluster.wait("the way out", |cluster| cluster.stderr(node).contains("/COPIED").then_some(()));
    assert_eq!(cluster.info(node, "persistence", "dstore_unconfirmed_copy").as_deref(), Some("1"));
}

#[test]
fn a_copy_waits_for_the_only_node_that_knows_better() {
    let mut cluster = Plan::new("copy-waits").flags(&SMALL).start();
    let a = cluster.leader();
    let [b, c] = cluster.others(a)[..] else { panic!("there are three nodes") };
    let old_id = cluster.id(b);
    let snapshot = write_past_a_snapshot(&mut cluster, [a, b, c]);
    cluster.kill_all();
    restore(&cluster, b, snapshot);
    cluster.restart(c);
    cluster.restart(b);
    assert_waits_as_a_copy(&cluster, b);
    cluster.start_all();
    assert_replaced(&cluster, b, &old_id);
}

#[test]
fn a_current_copy_goes_on_when_all_nodes_or_the_operator_vouch_for_it() {
    let mut cluster = Plan::new("copy-current").flags(&SMALL).start();
    let (id, mark) = (cluster.id(1), cluster.data(1).join("COPIED"));
    let move_by_copying = |cluster: &mut Cluster| {
        cluster.kill(1);
        restore(cluster, 1, copy(cluster, 1));
        cluster.restart(1);
    };
    move_by_copying(&mut cluster);
    cluster.wait("a copy that all have vouched for", |_| (!mark.exists()).then_some(()));
    cluster.kill(0);
    write(&cluster, 1, "without-0");

    move_by_copying(&mut cluster);
    assert_waits_as_a_copy(&cluster, 1);
    fs::remove_file(&mark).unwrap();
    write(&cluster, 1, "vouched");
    assert_eq!(cluster.id(1), id);
}

#[test]
fn a_peer_that_was_killed_remembers_what_it_has_seen_of_a_leader() {
    let mut cluster = Plan::new("witness").flags(&SMALL).start();
    let b = cluster.leader();
    let [a, c] = cluster.others(b)[..] else { panic!("there are three nodes") };
    let old_id = cluster.id(b);
    let snapshot = write_past_a_snapshot(&mut cluster, [a, b, c]);
    cluster.kill_all();
    restore(&cluster, b, snapshot);
    cluster.restart(a);
    cluster.start_all();
    assert_replaced(&cluster, b, &old_id);
}

#[test]
fn a_write_through_a_node_on_an_older_copy_is_executed() {
    let mut cluster = Plan::new("older-copy").flags(&SMALL).start();
    let follower = cluster.others(cluster.leader())[0];
    assert_eq!(cluster.stop(follower), Some(0));
    let older = copy(&cluster, follower);
    cluster.restart(follower);
    // The connection stays open, so the range keeps the record of its request.
    let mut client = Client::connect(cluster.address(follower), PATIENCE).unwrap();
    while call(&mut client, &["SET", "old", "1"]) != Reply::Simple("OK".to_owned()) {}
    cluster.kill_all();
    restore(&cluster, follower, older);
    let others = cluster.others(follower);
    others.iter().for_each(|other| cluster.restart(*other));
    cluster.leader();
    cluster.restart(follower);
    write(&cluster, follower, "new");
    let found = cluster.wait("a read", |cluster| {
        try_ask(cluster, others[0], &["EXISTS", "old", "new"]).filter(|reply| !matches!(reply, Reply::Error(_)))
    });
    assert_eq!(found, Reply::Integer(2));
}

#[test]
fn a_clone_that_starts_while_its_original_is_down_ends_and_the_original_goes_on() {
    let mut cluster = Plan::new("clone").flags(&SMALL).start();
    let (node, id) = (1, cluster.id(1));
    let clone = snapshot(&mut cluster, node);
    write(&cluster, node, "after");
    cluster.wait_all_equal();
    assert_eq!(cluster.stop(node), Some(0));
    let (peer, secret) = (format!("127.0.0.1:{}", free_ports(1)[0]), cluster.scratch().path().join("secret"));
    let flags = ["--peer-listen", &peer, "--cluster-secret-file", secret.to_str().unwrap()];
    let clone = Dstore::on(&clone).flags(&SMALL).flags(&flags);
    assert_eq!(clone.start(cluster.scratch()).unwrap().wait().code(), Some(4));
    let again = clone.start(cluster.scratch()).unwrap_err();
    let last = again.stderr.lines().last().unwrap();
    assert!(last.contains("went back in time") && last.contains(&format!("dstore cluster remove {id}")), "{last}");

    cluster.restart(node);
    write(&cluster, node, "later");
    cluster.wait_members(3);
    assert_eq!(cluster.id(node), id);
}

#[test]
fn a_node_that_its_cluster_cannot_spare_ends_and_can_be_recovered() {
    let mut cluster = Plan::new("needed").flags(&SMALL).nodes(2).start();
    let snapshot = snapshot(&mut cluster, 1);
    write(&cluster, 0, "after");
    cluster.wait_all_equal();
    cluster.kill(1);
    restore(&cluster, 1, snapshot);
    cluster.restart(1);
    assert_eq!(cluster.wait_ended(1), Some(4));
    let said = cluster.stderr(1);
    assert!(said.lines().last().unwrap().contains("fewer than three voters"), "{said}");

    cluster.kill(0);
    let recover = ["debug", "recover", cluster.data(1).to_str().unwrap(), "--i-know-that-writes-may-be-lost"];
    run(Command::new(dstore_program()).args(recover), b"");
    let secret = cluster.scratch().path().join("secret");
    let alone = Dstore::on(cluster.data(1)).flags(&SMALL).flags(&["--cluster-secret-file", secret.to_str().unwrap()]);
    let alone = alone.start(cluster.scratch()).unwrap();
    let mut client = Client::connect(alone.address(), PATIENCE).unwrap();
    assert_eq!(call(&mut client, &["EXISTS", "before"]), Reply::Integer(1));
}

/// Kills two nodes, and starts them on snapshots that have the key `z-late`. The third replica of that key's range lacks it.
fn roll_back_two(cluster: &mut Cluster, nodes: [usize; 2], third: usize) {
    cluster.kill(third);
    write(cluster, nodes[0], "z-late");
    let copies = nodes.map(|node| {
        cluster.kill(node);
        copy(cluster, node)
    });
    nodes.into_iter().for_each(|node| cluster.restart(node));
    // Every node logs a change of users, so a leader that stays up sees both logs grow.
    for user in ["first", "second", "third"] {
        let is_ok = |reply: &Reply| *reply == Reply::Simple("OK".to_owned());
        cluster.wait("a new user", |cluster| try_ask(cluster, nodes[0], &["ACL", "SETUSER", user]).filter(is_ok));
        nodes.into_iter().for_each(|node| cluster.wait_caught_up(node));
    }
    for (node, copy) in nodes.into_iter().zip(copies) {
        cluster.kill(node);
        restore(cluster, node, copy);
    }
    cluster.restart(third);
    for node in nodes {
        cluster.restart(node);
        wait_until_found_out(cluster, node);
    }
}

#[test]
fn two_nodes_on_snapshots_are_recovered_by_address_and_their_old_data_stays_usable() {
    let (mut cluster, _) = five_nodes("two-snapshots");
    let old_ids = spread::ids(&cluster);
    roll_back_two(&mut cluster, [3, 4], 2);
    let [three, four] = [cluster.address(3), cluster.peer(4)].map(|address| address.to_string());
    let mut recover = tool(&cluster, &["recover", &three, &four, "--yes"]);
    let said = run(&mut recover, b"");
    assert!(
        said.contains("outdated-ID") && cluster.stderr(4).contains(&format!("cluster recover` with {four}")),
        "{said}"
    );
    for node in [3, 4] {
        cluster.wait("a new id", |cluster| cluster.raft(node).filter(|info| info.id != old_ids[node]));
        assert!(cluster.stderr(node).contains("may have writes that the cluster has lost"));
    }
    assert!(run(&mut recover, b"").contains("already removed"));
    run(&mut tool(&cluster, &["status", "--wait=30"]), b"");
    assert_eq!(value(&cluster, "z"), Reply::Bulk("1".into()));
    assert_eq!(ask(&cluster, 0, &["EXISTS", "z-late"]), Reply::Integer(0));

    let old = cluster.data(3).join(format!("outdated-{}", old_ids[3]));
    let refusal = Dstore::on(&old).flags(&SMALL).start(cluster.scratch()).unwrap_err();
    assert!(refusal.stderr.contains("dstore debug recover"), "{refusal:?}");
    assert_eq!(salvage(&cluster, &old, "z-late"), Reply::Bulk("1".into()));
}
