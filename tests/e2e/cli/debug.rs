//! `dstore debug`: what a node's directory says while no node runs on it, and the way back after the loss of a majority.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use dstore_e2e::connect;
use dstore_testkit::cluster::{Cluster, Plan, RaftInfo};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, Server, dstore_program, run, run_to_end};
use dstore_testkit::scratch::Scratch;

/// Runs `dstore debug` to its end.
fn debug(arguments: &[&str]) -> Output {
    run_to_end(Command::new(dstore_program()).arg("debug").args(arguments), b"")
}

/// The same, of a directory; gives what it printed.
fn printed(what: &str, data: &Path, more: &[&str]) -> String {
    let mut command = Command::new(dstore_program());
    run(command.args(["debug", what]).arg(data).args(more), b"")
}

/// Every file below `path`, with its content.
fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
    found
}

/// The first segment of the log in a data directory.
fn segment(data: &Path) -> PathBuf {
    data.join("log/00000000000000000001.log")
}

fn line<'a>(text: &'a str, start: &str) -> &'a str {
    text.lines().find(|line| line.starts_with(start)).unwrap_or_else(|| panic!("no line {start:?} in\n{text}"))
}

/// A directory with a few keys in it, whose node was killed; so the log has what the data has not.
fn killed_node(scratch: &Scratch) -> PathBuf {
    let data = scratch.directory("data");
    let mut server = node(&data).start(scratch).unwrap();
    let mut connection = connect(server.address());
    redis::cmd("SET").arg("greeting").arg("hello").exec(&mut connection).unwrap();
    redis::cmd("SET").arg("user:1").arg("ann").arg("EX").arg("1000").exec(&mut connection).unwrap();
    redis::cmd("SETRANGE").arg("large").arg(200_000).arg("x").exec(&mut connection).unwrap();
    server.kill();
    data
}

fn node(data: &Path) -> Dstore {
    Dstore::on(data).flags(&["--value-bytes-max", "1MiB", "--log-segment-bytes", "10MiB"])
}

#[test]
fn a_directory_is_looked_at_and_not_changed() {
    let scratch = Scratch::new("debug");
    let data = killed_node(&scratch);
    let before = contents(&data);
    let log = printed("log", &data, &["--ops"]);
    assert!(log.contains("a node starts on this log"), "{log}");
    assert!(line(&log, "range 1 (user): term 2").contains("begins behind 1@1"), "{log}");
    assert!(log.contains("put db0 \"greeting\" = string version"), "{log}");
    assert!(log.contains("put expiry at 20"), "{log}");
    let entry = log.lines().find(|line| line.contains("effects") && line.contains("\"greeting\"")).unwrap();
    let index = entry.split_whitespace().next().unwrap();
    let one = printed("log", &data, &["--range", "1", "--from", index, "--to", index]);
    assert!(one.contains("\"greeting\"") && !one.contains("\"user:1\"") && !one.contains("(system)"), "{one}");
    let none = printed("log", &data, &["--entries", "0"]);
    assert!(!none.contains("entries of range"), "{none}");
    assert_eq!(line(&printed("data", &data, &[]), "range 1"), "range 1 (user): nothing was flushed yet");
    assert!(contents(&data) == before, "looking changed something");

    let server = node(&data).start(&scratch).unwrap();
    for what in ["log", "data", "recover"] {
        let refused = debug(&[what, data.to_str().unwrap()]);
        assert_eq!(refused.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&refused.stderr).contains("in use by another process"), "{refused:?}");
    }
    assert_eq!(get(server.address(), "greeting").as_deref(), Some("hello"), "the log was not replayed");
    assert_eq!(server.stop().code(), Some(0));
    let before = contents(&data);
    let text = printed("data", &data, &["--checksum", "--keys"]);
    assert_eq!(line(&text, "keys"), "keys         db0 3");
    assert!(line(&text, "db0 \"user:1\"").contains("expires 20"), "{text}");
    assert!(line(&text, "db0 \"large\"").contains("200001 bytes in chunks"), "{text}");
    assert!(line(&text, "node         ").ends_with("start 2, format 3"), "{text}");
    assert!(line(&text, "checksum     range 1 at ").contains("records"), "{text}");
    let few = printed("data", &data, &["--keys=user:", "--db", "0", "--limit", "1"]);
    assert!(few.contains("\"user:1\"") && !few.contains("\"greeting\""), "{few}");
    assert!(contents(&data) == before, "looking changed something");
}

#[test]
fn a_log_that_no_node_starts_on_is_printed_as_far_as_it_can_be_read() {
    let scratch = Scratch::new("debug");
    let data = killed_node(&scratch);
    // In the middle of the first frames: the last ones stay whole.
    let mut bytes = std::fs::read(segment(&data)).unwrap();
    bytes[4096 + 40] ^= 1;
    std::fs::write(segment(&data), bytes).unwrap();
    let refused = node(&data).start(&scratch).unwrap_err();
    let before = contents(&data);
    let output = debug(&["log", data.to_str().unwrap()]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1));
    let verdict = line(&text, "A NODE REFUSES TO START ON THIS LOG: ");
    let reason = verdict.split_once("LOG: ").unwrap().1;
    assert!(refused.stderr.contains(reason), "{verdict} but the node said {}", refused.stderr);
    assert!(line(&text, "DAMAGE: ").contains("at offset 4096"), "{text}");
    assert!(text.contains("put db0 \"greeting\""), "{text}");
    let (reader, closed_pipe) = std::io::pipe().unwrap();
    drop(reader);
    let unread = Command::new(dstore_program()).args(["debug", "log"]).arg(&data).stdout(closed_pipe).output().unwrap();
    assert_eq!(unread.status.code(), Some(1), "a closed pipe hides the damage");
    assert_eq!(debug(&["recover", data.to_str().unwrap()]).status.code(), Some(1));
    assert!(contents(&data) == before, "looking changed something");
    for garbage in [&b""[..], b"garbage", &[0xA5; 100_000]] {
        std::fs::write(segment(&data), garbage).unwrap();
        let output = debug(&["log", data.to_str().unwrap()]);
        assert_eq!((output.status.code(), output.stderr.len()), (Some(1), 0), "{output:?}");
    }
    std::fs::write(data.join("IDENTITY"), "garbage").unwrap();
    std::fs::remove_dir_all(data.join("data")).unwrap();
    for what in ["log", "data", "recover"] {
        let output = debug(&[what, data.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
    }
    let nowhere = scratch.path().join("nowhere");
    assert_eq!(debug(&["log", nowhere.to_str().unwrap()]).status.code(), Some(1));
    assert!(!nowhere.exists());
}

const FILES: [&str; 4] = ["--value-bytes-max", "1MiB", "--log-segment-bytes", "10MiB"];
const LOSE: &str = "--i-know-that-writes-may-be-lost";
const DIVERGE: &str = "--i-know-that-two-clusters-will-diverge";

/// What a recovered directory and a copy are started with: the secret of the nodes of `cluster`, and no `--peers`.
fn beside(cluster: &Cluster, data: &Path, more: &[&str]) -> Dstore {
    let secret = cluster.scratch().path().join("secret");
    Dstore::on(data).flags(&FILES).flags(&["--cluster-secret-file", secret.to_str().unwrap()]).flags(more)
}

fn free_addresses(count: usize) -> Vec<String> {
    free_ports(count).into_iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

fn set(address: SocketAddr, key: &str, value: &str) {
    redis::cmd("SET").arg(key).arg(value).exec(&mut connect(address)).unwrap();
}

fn get(address: SocketAddr, key: &str) -> Option<String> {
    redis::cmd("GET").arg(key).query(&mut connect(address)).unwrap()
}

/// Lets two new nodes join the one that listens for peers at `peer`, and waits until all three vote.
fn grow_to_three(cluster: &Cluster, name: &str, peer: &str) -> Vec<Server> {
    let start = |(number, own): (usize, &String)| {
        let data = cluster.scratch().directory(&format!("{name}{number}"));
        beside(cluster, &data, &["--join", peer, "--peer-listen", own]).start(cluster.scratch()).unwrap()
    };
    let joined: Vec<Server> = free_addresses(2).iter().enumerate().map(start).collect();
    cluster.wait("three nodes that vote", |_| {
        let text: String = redis::cmd("INFO").arg("raft").query(&mut connect(joined[1].address())).unwrap();
        (RaftInfo::parse(&text)?.voters() == 3).then_some(())
    });
    joined
}

#[test]
fn a_survivor_goes_on_alone_after_the_loss_of_a_majority() {
    let mut cluster = Plan::new("recover").flags(&FILES).start();
    for n in 0..500 {
        set(cluster.address(n % 3), &n.to_string(), &format!("value {n}"));
    }
    let applied = cluster.wait_all_equal();
    let (term, id) = (cluster.raft(1).unwrap().term, cluster.id(1));
    cluster.kill_all();
    let data = cluster.data(1).to_path_buf();
    let before = contents(&data);
    let asked = debug(&["recover", data.to_str().unwrap()]);
    let text = String::from_utf8_lossy(&asked.stdout);
    assert_eq!(asked.status.code(), Some(1), "{text}");
    assert!(text.contains("GIVEN UP: ") && text.contains("NOTHING WAS CHANGED"), "{text}");
    assert!(!text.contains("STILL ANSWERS") && !text.contains(DIVERGE), "{text}");
    // Forgetting the connections of clients that have gone may have added entries since.
    let (_, of_keys) = text.split_once("range 1 (user)").unwrap_or_else(|| panic!("no range of keys: {text}"));
    let end = of_keys.split("the log ends at ").nth(1).and_then(|rest| rest.split('@').next()?.parse::<u64>().ok());
    let end = end.filter(|end| *end >= applied).unwrap_or_else(|| panic!("not up to {applied}: {text}"));
    assert!(text.contains("entries behind the data will count as decided"), "nothing was flushed: {text}");
    assert!(contents(&data) == before, "it only said what it would do");

    let done = printed("recover", &data, &[LOSE]);
    assert!(done.contains("Done: it is node "), "{done}");
    let cluster_line = |text: &str| line(text, "cluster ").to_owned();
    let first = printed("data", &data, &[]);
    assert!(printed("recover", &data, &[LOSE]).contains("Done: it is node "), "it can be repeated");
    let text = printed("data", &data, &[]);
    assert_ne!(cluster_line(&text), cluster_line(&first));
    // All that was in the log is in the data, and nothing names the old cluster.
    assert!(line(&text, "range 1 (user)").contains(&format!("applied {end}@{term}")), "{text}");
    assert_eq!(line(&text, "keys"), "keys         db0 500");
    assert!(!text.contains(&id) && !text.lines().any(|line| line.starts_with("node 0")), "{text}");
    let log = printed("log", &data, &[]);
    assert!(line(&log, "range 1 (user)").ends_with("0 entries of 0 bytes"), "{log}");

    // It is where it was, without being told.
    let mut recovered = beside(&cluster, &data, &[]).start(cluster.scratch()).unwrap();
    for n in 0..500 {
        assert_eq!(get(recovered.address(), &n.to_string()), Some(format!("value {n}")));
    }
    set(recovered.address(), "after", "all");
    recovered.kill();
    let recovered = beside(&cluster, &data, &[]).start(cluster.scratch()).unwrap();
    assert_eq!(get(recovered.address(), "after").as_deref(), Some("all"));
    let joined = grow_to_three(&cluster, "new", &cluster.peer(1).to_string());
    assert_eq!(redis::cmd("DBSIZE").query::<u64>(&mut connect(joined[0].address())).unwrap(), 501);

    // The lost nodes should never come back. If they do, they are the old cluster, and neither disturbs the other.
    cluster.restart(0);
    cluster.restart(2);
    set(cluster.address(0), "after", "them");
    assert_eq!(get(cluster.address(2), "after").as_deref(), Some("them"));
    assert_eq!(get(joined[1].address(), "after").as_deref(), Some("all"));
    assert_eq!((cluster.stop(0), cluster.stop(2)), (Some(0), Some(0)));
    assert_eq!(recovered.stop().code(), Some(0));
}

/// Copies the directory of the leader, which is stopped for that.
fn copy_of_leader(cluster: &mut Cluster) -> PathBuf {
    let node = cluster.leader();
    assert_eq!(cluster.stop(node), Some(0));
    let copy = cluster.scratch().path().join("copy");
    run(Command::new("cp").arg("-a").arg(cluster.data(node)).arg(&copy), b"");
    cluster.restart(node);
    cluster.wait_caught_up(node);
    copy
}

/// All three nodes have been there all the time, and still serve.
fn assert_unharmed(cluster: &mut Cluster) {
    cluster.wait_members(3);
    set(cluster.address(0), "still", "there");
    cluster.wait_all_equal();
    for node in cluster.nodes() {
        assert_eq!(get(cluster.address(node), "still").as_deref(), Some("there"));
    }
    for node in cluster.nodes() {
        assert_eq!(cluster.stop(node), Some(0), "{}", cluster.stderr(node));
    }
}

#[test]
fn a_recovered_copy_is_a_cluster_of_its_own_beside_the_one_that_it_comes_from() {
    let mut cluster = Plan::new("restored").flags(&FILES).start();
    set(cluster.address(0), "k", "old");
    let copy = copy_of_leader(&mut cluster);
    let before = contents(&copy);
    let refused = debug(&["recover", copy.to_str().unwrap(), LOSE]);
    let text = String::from_utf8_lossy(&refused.stdout);
    assert_eq!((refused.status.code(), text.matches("STILL ANSWERS: node ").count()), (Some(1), 3), "{text}");
    assert!(text.contains("NOTHING WAS CHANGED") && text.contains(DIVERGE), "{text}");
    assert!(!line(&text, "  dstore debug recover").contains(DIVERGE), "the command for pasting is not safe: {text}");
    assert!(contents(&copy) == before, "it changed something");

    printed("recover", &copy, &[LOSE, DIVERGE]);
    let peer = &free_addresses(1)[0];
    let restored = beside(&cluster, &copy, &["--peer-listen", peer]).start(cluster.scratch()).unwrap();
    assert_eq!(get(restored.address(), "k").as_deref(), Some("old"));
    let joined = grow_to_three(&cluster, "new", peer);
    set(joined[0].address(), "k", "new");
    assert_eq!(get(restored.address(), "k").as_deref(), Some("new"));
    assert_eq!(get(cluster.address(2), "k").as_deref(), Some("old"));
    assert_unharmed(&mut cluster);
}

#[test]
fn a_copy_that_is_started_beside_the_original_ends_and_harms_nobody() {
    let mut cluster = Plan::new("twice").flags(&FILES).start();
    let copy = copy_of_leader(&mut cluster);
    let peer = &free_addresses(1)[0];
    // The second time it has been started more often than the original.
    for _ in 0..2 {
        let started = beside(&cluster, &copy, &["--peer-listen", peer]).start(cluster.scratch()).unwrap();
        let said = cluster.scratch().path().join("dstore.stderr");
        assert_eq!(started.wait().code(), Some(4), "{}", said.display());
        let said = std::fs::read_to_string(said).unwrap();
        let last = said.lines().last().unwrap();
        assert!(last.contains("runs elsewhere") && last.contains("dstore debug recover"), "{said}");
    }
    assert_unharmed(&mut cluster);
}
