//! `dstore backup` of a cluster under load, whose node dies while it is read from; and `dstore restore` when all nodes are lost. A program that
//! shares no code with them compares every key.
//!
//! The submodules test the other ways to copy data, and share this file's helpers.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; what was compared is printed

mod bucket;
mod by_nodes;
mod encrypted;
mod every_type;
mod history;
mod import;
pub(crate) mod indexes;
mod large_deletion;
mod level_20;
mod losses;
mod mistakes;
pub(crate) mod ranges;
mod redis_cli;
mod resumes;
mod spread;
mod undo;

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use dstore_e2e::writes::write;
use dstore_e2e::{connect, refused};
use dstore_testkit::client::Client;
use dstore_testkit::cluster::{Cluster, Plan, RaftInfo};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{
    Dstore, PATIENCE, Server, Signal, dstore_program, run, run_to_end, send, start_redis_like, until,
};
use dstore_testkit::python::{interpreter, valkey_server};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

pub(crate) const FILES: [&str; 4] = ["--value-bytes-max", "1MiB", "--log-segment-bytes", "10MiB"];
const ACCOUNTS: u64 = 500;

pub(crate) fn dstore(arguments: &[&str]) -> Command {
    let mut command = Command::new(dstore_program());
    command.args(arguments);
    command
}

/// Moves money between accounts, and counts the acknowledged transfers in `done`.
fn transfer(address: SocketAddr, done: Arc<AtomicU64>, is_over: Arc<AtomicBool>) -> JoinHandle<()> {
    thread::spawn(move || {
        let (mut connection, mut random) = (connect(address), Random(seed()));
        while !is_over.load(Ordering::Relaxed) {
            let [from, to, amount] = [ACCOUNTS, ACCOUNTS, 1000].map(|max| random.below(max));
            let mut block = redis::pipe();
            block.atomic().decr(format!("account:{from}"), amount).incr(format!("account:{to}"), amount);
            block.incr("transfers", 1).exec(&mut connection).unwrap();
            done.fetch_add(1, Ordering::Relaxed);
        }
    })
}

/// Keys of every type, and enough other data for a backup at 1 MiB per second to take some seconds.
fn fill(address: SocketAddr) {
    let (mut client, mut random) = (Client::connect(address, PATIENCE).unwrap(), Random(seed()));
    (0..1_000).for_each(|_| write(&mut client, &mut random));
    client.call(&[b"SELECT", b"0"]).unwrap();
    // Values that cannot be compressed. The records of a large one have the time in their keys, so a backup cuts them into other
    // chunks in each run. Shorter values lie between them and the keys that change: these chunks are the same in each run.
    for (name, keys, bytes) in [("filler", 200, 16_000), ("large", 4, 800_000), ("medium", 200, 16_000)] {
        for key in 0..keys {
            let value: Vec<u8> = (0..bytes / 8).flat_map(|_| random.below(u64::MAX).to_le_bytes()).collect();
            client.call(&[b"SET", format!("{name}:{key}").as_bytes(), &value]).unwrap();
        }
    }
}

/// The node that a backup is read from.
fn source_of_backup(cluster: &Cluster) -> usize {
    let leader = cluster.address(cluster.leader());
    cluster.wait("a client that takes a backup", |cluster| {
        let clients: String = redis::cmd("CLIENT").arg("LIST").query(&mut connect(leader)).unwrap();
        let taker = clients.lines().find(|line| line.contains("cmd=kv.backup"))?;
        cluster.nodes().find(|node| taker.contains(&format!("laddr={} ", cluster.address(*node))))
    })
}

/// Takes a backup, and kills the node that it is read from. Returns that node.
fn back_up_from_a_node_that_dies(cluster: &mut Cluster, backups: &str, nodes: &str) -> usize {
    let mut taking = dstore(&["backup", backups, "--connect", nodes, "--rate", "1MiB"]);
    let taking = taking.stdout(Stdio::piped()).spawn().unwrap();
    // Before the first chunk, the program only asks what there is to read.
    cluster.wait("the first chunk", |_| Path::new(backups).join("chunks").is_dir().then_some(()));
    // It cannot end before its source does.
    send(Signal::STOP, taking.id());
    let source = source_of_backup(cluster);
    assert_ne!(source, cluster.leader(), "the leader should be spared");
    cluster.kill(source);
    send(Signal::CONT, taking.id());
    let output = taking.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("trying again"), "{text}");
    println!("{text}");
    source
}

fn size(path: &Path) -> u64 {
    let files = fs::read_dir(path).unwrap().map(|file| file.unwrap());
    files.map(|file| if file.path().is_dir() { size(&file.path()) } else { file.metadata().unwrap().len() }).sum()
}

/// Restores a backup and starts the node, which listens for others at `peer`.
fn restore(cluster: &Cluster, backups: &str, at: &str, name: &str, peer: &str) -> Server {
    let data = cluster.scratch().path().join(name);
    println!("{}", run(&mut dstore(&["restore", backups, "--at", at, "--data-dir", data.to_str().unwrap()]), b""));
    node(cluster, &data, &["--peer-listen", peer])
}

fn node(cluster: &Cluster, data: &Path, more: &[&str]) -> Server {
    let secret = cluster.scratch().path().join("secret");
    let node = Dstore::on(data).flags(&FILES).flags(&["--cluster-secret-file", secret.to_str().unwrap()]).flags(more);
    node.start(cluster.scratch()).unwrap_or_else(|refused| panic!("{refused:?}"))
}

fn compare(one: SocketAddr, other: SocketAddr) {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new(interpreter(&here.join("requirements.txt")));
    command.arg(here.join("e2e/backup/compare.py")).args([one.to_string(), other.to_string()]);
    println!("{}", run(&mut command, b""));
}

#[test]
fn a_lost_cluster_is_restored_as_it_was_at_one_moment() {
    let mut cluster = Plan::new("backup").flags(&FILES).start();
    let leader = cluster.leader();
    fill(cluster.address(leader));
    let (done, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let writer = transfer(cluster.address(leader), done.clone(), is_over.clone());

    // A backup under load. The node that it is read from dies.
    let backups = cluster.scratch().path().join("backups").to_str().unwrap().to_owned();
    let nodes = cluster.addresses(cluster.nodes()).iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let before = done.load(Ordering::Relaxed);
    let source = back_up_from_a_node_that_dies(&mut cluster, &backups, &nodes);
    let after = done.load(Ordering::Relaxed) + 1;
    cluster.restart(source);

    // Another one, when nothing changes any more.
    is_over.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    let first_bytes = size(Path::new(&backups));
    println!("{}", run(&mut dstore(&["backup", &backups, "--connect", &nodes]), b""));
    assert!(size(Path::new(&backups)) - first_bytes < first_bytes / 2, "most was stored already");
    println!("{}", run(&mut dstore(&["backup", "verify", &backups]), b""));
    let listed = run(&mut dstore(&["backup", "list", &backups]), b"");
    let names: Vec<&str> = listed.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names.len(), 2, "{listed}");

    // All nodes are lost. The first backup shows one moment between its beginning and its end.
    cluster.kill_all();
    let peers: Vec<String> = free_ports(4).into_iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let restored = restore(&cluster, &backups, names[0], "first", &peers[0]);
    let mut connection = connect(restored.address());
    let accounts: Vec<String> = (0..ACCOUNTS).map(|account| format!("account:{account}")).collect();
    let balances: Vec<Option<i64>> = redis::cmd("MGET").arg(accounts).query(&mut connection).unwrap();
    assert_eq!(balances.into_iter().flatten().sum::<i64>(), 0, "transfers are there in part");
    let transfers: u64 = redis::cmd("GET").arg("transfers").query(&mut connection).unwrap();
    assert!((before..=after).contains(&transfers), "{transfers} transfers, not from {before} to {after}");

    // The second one becomes a cluster of three. The old cluster, which was not really lost, has the same keys.
    let founder = restore(&cluster, &backups, "", "second", &peers[1]);
    let join = |own: &String| {
        let data = cluster.scratch().directory(&format!("joined-{}", own.replace(':', "-")));
        node(&cluster, &data, &["--join", &peers[1], "--peer-listen", own])
    };
    let joined: Vec<Server> = peers[2..].iter().map(join).collect();
    cluster.wait("three nodes that vote", |_| {
        let text: String = redis::cmd("INFO").arg("raft").query(&mut connect(joined[1].address())).unwrap();
        (RaftInfo::parse(&text)?.voters() == 3).then_some(())
    });
    drop(founder);
    cluster.start_all();
    compare(cluster.address(0), joined[0].address());

    // Another server has them as well.
    let file = cluster.scratch().path().join("dump.rdb");
    println!("{}", run(&mut dstore(&["export", &backups, file.to_str().unwrap()]), b""));
    let requirements = Path::new(env!("CARGO_MANIFEST_DIR")).join("requirements.txt");
    let valkey = start_redis_like(&valkey_server(&requirements), cluster.scratch(), file.parent().unwrap(), &[]);
    compare(cluster.address(0), valkey.address());
}

/// The time of a node in milliseconds.
fn now_ms(connection: &mut redis::Connection) -> u64 {
    let (seconds, micros): (u64, u64) = redis::cmd("TIME").query(connection).unwrap();
    seconds * 1000 + micros / 1000
}

/// A time as `dstore restore --to` takes it.
fn date(ms: u64) -> String {
    let text = run(Command::new("date").args(["--utc", "--date", &format!("@{}", ms / 1000), "+%F %T"]), b"");
    format!("{}.{:03}", text.trim(), ms % 1000)
}

/// A node's next millisecond, when that is over: earlier writes are before it, and later ones after it.
pub(crate) fn next_millisecond(connection: &mut redis::Connection) -> String {
    let next = now_ms(connection) + 1;
    while now_ms(connection) <= next {}
    date(next)
}

/// Starts `dstore backup --follow`, and waits until it has taken its backup or has caught up.
pub(crate) fn follow(backups: &str, nodes: &str) -> Child {
    follow_with(backups, nodes, &[])
}

/// As [`follow`], for a run that may leave a gap.
pub(crate) fn follow_allowing_gap(backups: &str, nodes: &str) -> Child {
    follow_with(backups, nodes, &["--allow-gap"])
}

fn follow_with(backups: &str, nodes: &str, flags: &[&str]) -> Child {
    let mut following = dstore(&["backup", backups, "--connect", nodes, "--follow"]);
    let mut following = following.args(flags).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(following.stdout.as_mut().unwrap()).lines();
    if !lines.any(|line| line.unwrap().starts_with("archiving")) {
        panic!("{:?}", following.wait_with_output());
    }
    following
}

/// As [`follow`], but the program does not see the earlier backups. So it leaves a gap, as if the nodes had discarded their log.
pub(crate) fn follow_after_gap(backups: &str, nodes: &str) -> Child {
    let (manifests, hidden) = (Path::new(backups).join("backups"), Path::new(backups).with_extension("hidden"));
    fs::rename(&manifests, &hidden).unwrap();
    let following = follow(backups, nodes);
    for file in fs::read_dir(hidden).unwrap().map(Result::unwrap) {
        fs::rename(file.path(), manifests.join(file.file_name())).unwrap();
    }
    following
}

#[test]
fn a_stopped_backup_archives_the_last_writes_or_says_that_it_could_not() {
    for nodes_return in [true, false] {
        let mut cluster = Plan::new("backup-stop").flags(&FILES).start();
        let backups = cluster.scratch().path().join("backups").to_str().unwrap().to_owned();
        let following = follow(&backups, &cluster.address(0).to_string());
        // It has a connection now, which will be broken when it sees the request to stop.
        cluster.wait("the archived log", |_| Path::new(&backups).join("points").is_dir().then_some(()));
        send(Signal::STOP, following.id());
        redis::cmd("SET").arg("last").arg("write").exec(&mut connect(cluster.address(0))).unwrap();
        cluster.kill_all();
        if nodes_return {
            cluster.start_all();
            cluster.wait_all_equal();
        }
        send(Signal::TERM, following.id());
        send(Signal::CONT, following.id());
        let output = following.wait_with_output().unwrap();
        if !nodes_return {
            refused(&output, "stopped without the last writes: those after 20");
            continue;
        }
        assert!(output.status.success(), "{output:?}");
        let data = cluster.scratch().path().join("restored");
        run(&mut dstore(&["restore", &backups, "--data-dir", data.to_str().unwrap()]), b"");
        let node = Dstore::on(&data).flags(&FILES).start(cluster.scratch()).unwrap();
        assert_eq!(redis::cmd("GET").arg("last").query(&mut connect(node.address())), Ok(Some("write".to_owned())));
    }
}

#[test]
fn the_time_of_a_stop_is_restored_and_one_in_a_gap_is_refused() {
    let scratch = Scratch::new("backup-gap");
    let server = Dstore::on(&scratch.directory("node")).flags(&FILES).start(&scratch).unwrap();
    let backups = scratch.path().join("backups").to_str().unwrap().to_owned();
    let mut connection = connect(server.address());
    // Returns the time that the program prints when it is stopped. Its first look at the log is earlier.
    let follow_briefly = |files: usize, start: fn(&str, &str) -> Child| {
        let following = start(&backups, &server.address().to_string());
        let found = || run_to_end(Command::new("find").args([&format!("{backups}/points"), "-type", "f"]), b"").stdout;
        until("it has archived something", || (found().lines().count() == files).then_some(()));
        send(Signal::TERM, following.id());
        let output = following.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let said = String::from_utf8(output.stdout).unwrap();
        said.split_once("stopped: everything until ").unwrap().1.split_once(" UTC").unwrap().0.to_owned()
    };
    let stopped = follow_briefly(1, follow);
    redis::cmd("SET").arg("not").arg("archived").exec(&mut connection).unwrap();
    let between = next_millisecond(&mut connection);
    follow_briefly(2, follow_after_gap);

    let data = scratch.path().join("restored");
    let restore = |to: &str| dstore(&["restore", &backups, "--data-dir", data.to_str().unwrap(), "--to", to]);
    let refusal = run_to_end(&mut restore(&between), b"");
    refused(&refusal, &format!("{between} UTC is not archived: the log ends at {stopped} UTC"));
    let said = run(&mut restore(&stopped), b"");
    assert!(said.contains(&format!("{stopped} UTC is restored: 0 keys")), "{said}");
    refused(&run_to_end(&mut dstore(&["backup", "list", &backups]), b""), &format!("has a gap from {stopped}"));
    let listed = run(&mut dstore(&["backup", "list", &backups, "--allow-gap"]), b"");
    assert!(listed.lines().next().unwrap().ends_with(&format!(" to {stopped} UTC")), "{listed}");

    let refusal = String::from_utf8(refusal.stderr).unwrap();
    let resumes = refusal.split_once("; the archive resumes at ").unwrap().1.split_once(" UTC").unwrap().0;
    std::fs::remove_dir_all(&data).unwrap();
    let said = run(&mut restore(resumes), b"");
    assert!(said.contains(&format!("{resumes} UTC is restored: 1 key")), "{said}");
}

#[test]
fn a_cluster_is_restored_as_it_was_at_a_time_between_backups() {
    let mut cluster = Plan::new("backup-log").flags(&FILES).start();
    let backups = cluster.scratch().path().join("backups").to_str().unwrap().to_owned();
    let nodes = cluster.addresses(cluster.nodes()).iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let write = |cluster: &Cluster, values: std::ops::Range<u32>| {
        let mut connection = connect(cluster.address(cluster.leader()));
        for value in values {
            let block = redis::pipe().atomic().set("last", value).rpush("all", value).incr("count", 1).clone();
            block.exec(&mut connection).unwrap();
        }
        next_millisecond(&mut connection)
    };
    write(&cluster, 0..10);
    let following = follow(&backups, &nodes);
    write(&cluster, 10..100);
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.leader_besides(leader);
    let between = write(&cluster, 100..200);
    let later = write(&cluster, 200..250);
    write(&cluster, 250..300);
    send(Signal::TERM, following.id());
    let output = following.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.kill_all();

    let restored = |name: &str, more: &[&str]| {
        let data = cluster.scratch().path().join(name);
        println!("{}", run(dstore(&["restore", &backups, "--data-dir", data.to_str().unwrap()]).args(more), b""));
        let node = Dstore::on(&data).flags(&FILES).start(cluster.scratch()).unwrap();
        let keys = redis::pipe().get("last").get("count").llen("all").query(&mut connect(node.address()));
        let (last, count, length): (u32, u32, u32) = keys.unwrap();
        assert_eq!((count, length), (last + 1, last + 1));
        count
    };
    assert_eq!(restored("between", &["--to", &between]), 200);
    // The restored cluster takes a backup into the same place. Its history is not that of the old one.
    let node = Dstore::on(&cluster.scratch().path().join("between")).flags(&FILES).start(cluster.scratch()).unwrap();
    println!("{}", run(&mut dstore(&["backup", &backups, "--connect", &node.address().to_string()]), b""));
    drop(node);
    assert_eq!(restored("later", &["--to", &later]), 250);
    let names = run(&mut dstore(&["backup", "list", &backups]), b"");
    let newest = names.lines().last().unwrap().split(' ').next().unwrap();
    run(&mut dstore(&["backup", "remove", &backups, newest]), b"");
    assert_eq!(restored("all", &[]), 300);
    assert_eq!(restored("backup", &["--at", "20"]), 10);
    let refusal = |to: &str| {
        let data = cluster.scratch().path().join("refused");
        run_to_end(&mut dstore(&["restore", &backups, "--data-dir", data.to_str().unwrap(), "--to", to]), b"")
    };
    refused(&refusal("2099-01-01"), "2099-01-01 00:00:00.000 UTC is not archived");
    refused(&refusal("2020-01-01"), "there is no backup in");
}

/// A chunk in a directory of backups.
fn chunk(backups: &Path) -> PathBuf {
    let directory = fs::read_dir(backups.join("chunks")).unwrap().next().unwrap().unwrap().path();
    fs::read_dir(directory).unwrap().next().unwrap().unwrap().path()
}

#[test]
fn damage_and_mistakes_are_named_and_cost_nothing() {
    let scratch = Scratch::new("backup-damage");
    let server = Dstore::on(&scratch.directory("node")).flags(&FILES).start(&scratch).unwrap();
    let mut connection = connect(server.address());
    redis::cmd("SET").arg("greeting").arg("hello").exec(&mut connection).unwrap();
    let rules = ["on", ">secret", "~*", "+ping", "+info", "+kv.stamp", "+kv.backup"];
    redis::cmd("ACL").arg("SETUSER").arg("backup").arg(&rules).exec(&mut connection).unwrap();
    redis::cmd("ACL")
        .arg("SETUSER")
        .arg("other")
        .arg(&["on", ">secret", "~a*", "+@all"])
        .exec(&mut connection)
        .unwrap();
    let password = dstore_testkit::cluster::write_secret(&scratch, "password", "secret");
    let path = scratch.path().join("backups");
    let (address, backups) = (server.address().to_string(), path.to_str().unwrap());
    let take = |user: &str, into: &str| {
        let mut command = dstore(&["backup", into, "--connect", &address, "--user", user, "--password-file"]);
        run_to_end(command.arg(&password), b"")
    };
    refused(&take("other", backups), "NOPERM");
    refused(&take("backup", scratch.path().to_str().unwrap()), "has no backups: there is no file FORMAT");
    assert!(take("backup", backups).status.success());

    let data = scratch.path().join("restored");
    let restore =
        |backups: &str| run_to_end(&mut dstore(&["restore", backups, "--data-dir", data.to_str().unwrap()]), b"");
    refused(&restore(scratch.path().to_str().unwrap()), "has no backups: there is no file FORMAT");
    assert!(!data.exists());
    let verify = || run_to_end(&mut dstore(&["backup", "verify", backups]), b"");
    let file = chunk(&path);
    let whole = fs::read(&file).unwrap();
    for damaged in [&whole[..whole.len() - 5], b"garbage"] {
        fs::write(&file, damaged).unwrap();
        refused(&verify(), &format!("{} is damaged", file.display()));
        refused(&restore(backups), &format!("{} is damaged", file.display()));
    }
    fs::remove_file(&file).unwrap();
    refused(&verify(), &format!("cannot read {}", file.display()));
    refused(&restore(backups), &format!("cannot read {}", file.display()));
    let started = Dstore::on(&data).flags(&FILES).start(&scratch).unwrap_err();
    assert!(started.stderr.contains("`dstore restore` was interrupted"), "{}", started.stderr);

    // When the chunk is back, the same command succeeds; and then nothing overwrites the data.
    fs::write(&file, &whole).unwrap();
    assert!(verify().status.success() && restore(backups).status.success());
    refused(&restore(backups), "has the data of a node already");
    let restored = Dstore::on(&data).flags(&FILES).start(&scratch).unwrap();
    let greeting: String = redis::cmd("GET").arg("greeting").query(&mut connect(restored.address())).unwrap();
    assert_eq!(greeting, "hello");
    let users: Vec<String> = redis::cmd("ACL").arg("USERS").query(&mut connect(restored.address())).unwrap();
    assert_eq!(users, ["backup", "default", "other"]);
}
