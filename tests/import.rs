//! `dstore import` from servers that are written to meanwhile, into a cluster whose leader dies twice. Afterwards, a program that shares no code
//! with the import compares both sides.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; what was compared is printed

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use dstore_e2e::writes::write;
use dstore_testkit::client::Client;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, Signal, dstore_program, run, send, start_redis, start_redis_like};
use dstore_testkit::python::{interpreter, valkey_server};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

/// A running `dstore import`.
struct Import {
    process: Child,
    lines: BufReader<std::process::ChildStdout>,
}

impl Import {
    fn start(source: &str, cluster: &Cluster, scratch: &Scratch) -> Import {
        let nodes: Vec<String> = cluster.nodes().map(|node| cluster.address(node).to_string()).collect();
        let mut command = Command::new(dstore_program());
        command.args(["import", source, "--to", &nodes.join(",")]).arg("--work-dir").arg(scratch.path());
        let errors = File::create(scratch.path().join("import.stderr")).unwrap();
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap());
        Import { process, lines }
    }

    /// Reads lines until one begins so.
    fn wait_for(&mut self, beginning: &str) -> String {
        let mut all = String::new();
        loop {
            let mut line = String::new();
            assert!(self.lines.read_line(&mut line).unwrap() > 0, "no line `{beginning}`, but:\n{all}");
            if line.starts_with(beginning) {
                return line;
            }
            all.push_str(&line);
        }
    }

    fn go_on(&self) {
        send(Signal::USR1, self.process.id());
    }
}

fn requirements() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("requirements.txt")
}

fn compare(one: SocketAddr, other: SocketAddr) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("compare.py");
    let addresses = [one.to_string(), other.to_string()];
    println!("{}", run(Command::new(interpreter(&requirements())).arg(script).args(addresses), b""));
}

/// Follows `source` while clients write to it, kills the leader twice, and switches.
fn follow(source: SocketAddr, scratch: &Scratch, cluster: &mut Cluster) {
    let mut client = Client::connect(source, PATIENCE).unwrap();
    let mut random = Random(seed());
    (0..20_000).for_each(|_| write(&mut client, &mut random));
    // A list that is copied in pieces.
    for piece in 0..60 {
        let item = vec![b'a' + piece % 26; 100_000];
        client.call(&[b"RPUSH", b"large", &item]).unwrap();
    }

    let is_over = Arc::new(AtomicBool::new(false));
    let writer = thread::spawn({
        let is_over = is_over.clone();
        move || {
            while !is_over.load(Ordering::Relaxed) {
                write(&mut client, &mut random);
            }
        }
    });
    let mut import = Import::start(&format!("redis://{source}"), cluster, scratch);
    for stage in ["loading", "following"] {
        import.wait_for(stage);
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.leader_besides(leader);
        cluster.restart(leader);
    }
    import.go_on();
    let ready = import.wait_for("ready");
    // The source holds the writer back. From here on it does so for this test.
    let mut other = Client::connect(source, PATIENCE).unwrap();
    other.call(&[b"CLIENT", b"PAUSE", b"600000", b"WRITE"]).unwrap();
    import.go_on();
    let summary = import.wait_for("every key was compared: both sides are equal");
    println!("{ready}{summary}");
    assert!(import.process.wait().unwrap().success());
    compare(source, cluster.address(0));
    // The write that the source held back was never acknowledged, and the source does not execute it.
    is_over.store(true, Ordering::Relaxed);
    assert!(writer.join().is_err(), "the source should have disconnected its clients");
    Client::connect(source, PATIENCE).unwrap().call(&[b"CLIENT", b"UNPAUSE"]).unwrap();
    compare(source, cluster.address(0));
}

#[test]
fn a_redis_is_followed_and_left() {
    let scratch = Scratch::new("import-redis");
    let redis = start_redis(&scratch, scratch.path(), &["--save", ""]);
    let mut cluster = Plan::new("import-redis-nodes").start();
    follow(redis.address(), &scratch, &mut cluster);
}

#[test]
fn a_valkey_is_followed_and_left() {
    let scratch = Scratch::new("import-valkey");
    let valkey = start_redis_like(&valkey_server(&requirements()), &scratch, scratch.path(), &["--save", ""]);
    let mut cluster = Plan::new("import-valkey-nodes").start();
    follow(valkey.address(), &scratch, &mut cluster);
}

#[test]
fn a_continued_import_is_not_ready_if_the_cluster_was_changed_meanwhile() {
    let scratch = Scratch::new("import-changed");
    let redis = start_redis(&scratch, scratch.path(), &["--save", "", "--repl-diskless-sync-delay", "0"]);
    let cluster = Plan::new("import-changed-nodes").nodes(1).start();
    let set = |address, value: &[u8]| Client::connect(address, PATIENCE).unwrap().call(&[b"SET", b"key", value]);
    set(redis.address(), b"of the source").unwrap();
    let source = format!("redis://{}", redis.address());
    let mut first = Import::start(&source, &cluster, &scratch);
    first.wait_for("following");
    first.process.kill().unwrap();
    first.process.wait().unwrap();
    set(cluster.address(0), b"of somebody else").unwrap();

    let mut import = Import::start(&source, &cluster, &scratch);
    import.wait_for("continuing");
    import.go_on();
    import.wait_for("not ready: 1 keys differ");
    import.go_on();
    import.wait_for("keep the source");
    assert!(!import.process.wait().unwrap().success());
}

#[test]
fn a_file_is_loaded() {
    let scratch = Scratch::new("import-file");
    let redis = start_redis(&scratch, scratch.path(), &["--save", ""]);
    let mut client = Client::connect(redis.address(), PATIENCE).unwrap();
    let mut random = Random(seed());
    (0..5_000).for_each(|_| write(&mut client, &mut random));
    client.call(&[b"SAVE"]).unwrap();
    let cluster = Plan::new("import-file-nodes").nodes(1).start();
    let file = scratch.path().join("dump.rdb");
    let mut import = Import::start(file.to_str().unwrap(), &cluster, &scratch);
    import.wait_for("the two sides were not compared");
    assert!(import.process.wait().unwrap().success());
    compare(redis.address(), cluster.address(0));
    // A second time, the cluster is not empty.
    let mut again = Import::start(file.to_str().unwrap(), &cluster, &scratch);
    assert!(!again.process.wait().unwrap().success());
    let error = std::fs::read_to_string(scratch.path().join("import.stderr")).unwrap();
    assert!(error.contains("--existing"), "{error}");
}

#[test]
fn a_source_with_more_databases_changes_no_other_one() {
    let scratch = Scratch::new("import-databases");
    let redis = start_redis(&scratch, scratch.path(), &["--save", "", "--databases", "32"]);
    let cluster = Plan::new("import-databases-nodes").start();
    let mut client = Client::connect(redis.address(), PATIENCE).unwrap();
    client.call(&[b"SELECT", b"20"]).unwrap();
    client.call(&[b"SET", b"key", b"of database 20"]).unwrap();
    let mut import = Import::start(&format!("redis://{}", redis.address()), &cluster, &scratch);
    assert!(!import.process.wait().unwrap().success());
    let errors = std::fs::read_to_string(scratch.path().join("import.stderr")).unwrap();
    assert!(errors.contains("database 20, which the cluster does not have"), "{errors}");
    let size = Client::connect(cluster.address(0), PATIENCE).unwrap().call(&[b"EXISTS", b"key"]).unwrap();
    assert_eq!(format!("{size:?}"), "Integer(0)");
}
