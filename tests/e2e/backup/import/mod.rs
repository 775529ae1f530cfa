//! `dstore import` from servers that are written to meanwhile, into a cluster whose leader dies twice. Afterwards, a program that shares no code
//! with the import compares both sides.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; what was compared is printed

mod claims;
mod clusters;
mod databases;
mod deadlines;
mod existing;
mod export;
mod files;
mod indexes;
mod level_20;
mod losses;
mod redis_cluster;
mod round_trip;
mod scan;
mod selection;
mod settings;
mod sources;
mod switch;
mod targets;
mod teams;
mod users;
mod vector_sets;

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use dstore_e2e::writes::write;
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{PATIENCE, Server, Signal, dstore_program, run, send, start_redis_like, until};
use dstore_testkit::python::{interpreter, redis7_server, redis8_server, valkey_server};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

/// A running `dstore import`. Dropping it kills it.
struct Import {
    process: Child,
    lines: Receiver<String>,
    /// The lines that were read so far.
    output: String,
    errors: PathBuf,
}

impl Import {
    fn start(source: &str, cluster: &Cluster, scratch: &Scratch) -> Import {
        Import::start_with(&[source], Stdio::null(), cluster, scratch)
    }

    fn start_with(args: &[&str], input: Stdio, cluster: &Cluster, scratch: &Scratch) -> Import {
        let nodes: Vec<String> = cluster.nodes().map(|node| cluster.address(node).to_string()).collect();
        // A signal that the tests ignore, as under `nohup`, would be ignored by the import too.
        let mut command = Command::new("env");
        command.arg("--default-signal").arg(dstore_program());
        command.arg("import").args(args).args(["--to", &nodes.join(",")]).arg("--work-dir").arg(scratch.path());
        Import::spawn(command, input, scratch)
    }

    /// Starts an import, or a live export, which has the same steps.
    fn spawn(mut command: Command, input: Stdio, scratch: &Scratch) -> Import {
        let errors = scratch.path().join("import.stderr");
        let mut process =
            command.stdin(input).stdout(Stdio::piped()).stderr(File::create(&errors).unwrap()).spawn().unwrap();
        let (output, (sender, lines)) = (BufReader::new(process.stdout.take().unwrap()), channel());
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line + "\n")));
        Import { process, lines, output: String::new(), errors }
    }

    /// Reads lines until one begins so.
    fn wait_for(&mut self, beginning: &str) -> String {
        let since = Instant::now();
        while let Ok(line) = self.lines.recv_timeout(PATIENCE.saturating_sub(since.elapsed())) {
            self.output.push_str(&line);
            if line.starts_with(beginning) {
                return line;
            }
        }
        panic!("no line `{beginning}`, but:\n{}{}", self.output, std::fs::read_to_string(&self.errors).unwrap())
    }

    fn signal(&self, signal: Signal) {
        send(signal, self.process.id());
    }

    fn go_on(&self) {
        self.signal(Signal::USR1);
    }

    /// Waits until it ends with this exit code, or by a signal. Returns all that it has printed.
    fn ends_with(mut self, code: Option<i32>) -> String {
        let status = until("the import ends", || self.process.try_wait().unwrap());
        self.output.extend(self.lines.iter());
        let output = self.output.clone() + &std::fs::read_to_string(&self.errors).unwrap();
        assert_eq!(status.code(), code, "{output}");
        output
    }

    /// Takes the two last steps, which must succeed.
    fn switch(mut self) -> String {
        self.go_on();
        self.wait_for("ready");
        self.go_on();
        self.ends_with(Some(0))
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Redis 8.8, and a cluster of one node.
struct Pair {
    redis: Server,
    cluster: Cluster,
    scratch: Scratch,
}

impl Pair {
    fn new(name: &str, redis_flags: &[&str], node_flags: &[&str]) -> Pair {
        let scratch = Scratch::new(&format!("import-{name}"));
        let redis = start_redis8(&scratch, "source", redis_flags);
        Pair { redis, cluster: Plan::new(&format!("import-{name}-nodes")).nodes(1).flags(node_flags).start(), scratch }
    }

    fn import(&self, args: &[&str]) -> Import {
        Import::start_with(args, Stdio::null(), &self.cluster, &self.scratch)
    }

    fn url(&self) -> String {
        format!("redis://{}", self.redis.address())
    }

    /// Starts an import, and waits until its first comparison is over.
    fn follow(&self) -> Import {
        self.source("SET anything 1");
        let mut import = self.import(&[&self.url()]);
        import.wait_for("comparing");
        import.wait_for("following");
        import
    }

    /// Waits until the cluster has all writes so far.
    fn wait_applied(&self) {
        let count = self.source("INCR applied");
        until("the import has caught up", || (self.node("GET applied") == count).then_some(()));
    }

    fn source(&self, commands: &str) -> String {
        call(self.redis.address(), commands)
    }

    fn node(&self, commands: &str) -> String {
        call(self.cluster.address(0), commands)
    }

    /// The path of a file of the source.
    fn file(&self, name: &str) -> String {
        self.scratch.path().join("source").join(name).display().to_string()
    }

    fn compare(&self) -> String {
        compare_exactly(self.redis.address(), self.cluster.address(0))
    }
}

/// Compares two servers with a program that shares no code with the import.
fn compare_exactly(one: SocketAddr, other: SocketAddr) -> String {
    compare_databases(one, other, &[])
}

/// The same for one database of each, if two are named.
fn compare_databases(one: SocketAddr, other: SocketAddr, databases: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/backup/import/compare_exactly.py");
    let ports = [one, other].map(|address| address.port().to_string());
    run(Command::new(interpreter(&requirements())).arg(script).args(ports).args(databases), b"")
}

fn start_redis8(scratch: &Scratch, name: &str, flags: &[&str]) -> Server {
    let flags = [&["--save", "", "--repl-diskless-sync-delay", "0"], flags].concat();
    start_redis_like(&redis8_server(&requirements()), scratch, &scratch.directory(name), &flags)
}

/// Sends commands, separated by semicolons. Returns the words of all replies.
fn call(address: SocketAddr, commands: &str) -> String {
    fn text(reply: Reply) -> String {
        match reply {
            Reply::Simple(text) => text,
            Reply::Error(error) => panic!("{error}"),
            Reply::Integer(number) => number.to_string(),
            Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Reply::Null => "nil".to_owned(),
            Reply::Array(items) => items.into_iter().map(text).collect::<Vec<_>>().join(" "),
        }
    }
    let mut client = Client::connect(address, PATIENCE).unwrap();
    let send = |command: &str| client.call(&command.trim().split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap();
    text(Reply::Array(commands.split(';').map(send).collect()))
}

#[track_caller]
fn assert_has(output: &str, text: &str) {
    assert!(output.contains(text), "no `{text}` in:\n{output}");
}

fn requirements() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("requirements.txt")
}

fn compare(one: SocketAddr, other: SocketAddr) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/backup/compare.py");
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
            for written in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                write(&mut client, &mut random);
                // At full speed for ever, the source outruns a cluster on a busy machine, and each round takes longer.
                if written > 30_000 {
                    thread::sleep(Duration::from_millis(2));
                }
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
    let redis = start_redis_like(&redis7_server(), &scratch, scratch.path(), &["--save", ""]);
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
fn a_continued_import_repairs_what_was_changed_unless_applications_may_have_moved() {
    let scratch = Scratch::new("import-changed");
    let redis = start_redis_like(
        &redis7_server(),
        &scratch,
        scratch.path(),
        &["--save", "", "--repl-diskless-sync-delay", "0"],
    );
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
    import.wait_for("repaired: key in database 0: another value");
    import.wait_for("ready");
    assert_eq!(call(cluster.address(0), "GET key"), "of the source");
    drop(import);
    set(cluster.address(0), b"of an application").unwrap();

    let mut import = Import::start(&source, &cluster, &scratch);
    import.wait_for("continuing");
    import.go_on();
    import.wait_for("not ready: 1 keys differ");
    import.go_on();
    import.wait_for("keep the source");
    assert_eq!(call(cluster.address(0), "GET key"), "of an application");
    assert!(!import.process.wait().unwrap().success());
}

#[test]
fn a_file_is_loaded() {
    let scratch = Scratch::new("import-file");
    let redis = start_redis_like(&redis7_server(), &scratch, scratch.path(), &["--save", ""]);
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
    let redis = start_redis_like(&redis7_server(), &scratch, scratch.path(), &["--save", "", "--databases", "512"]);
    let cluster = Plan::new("import-databases-nodes").start();
    let mut client = Client::connect(redis.address(), PATIENCE).unwrap();
    client.call(&[b"SELECT", b"256"]).unwrap();
    client.call(&[b"SET", b"key", b"of database 256"]).unwrap();
    let mut import = Import::start(&format!("redis://{}", redis.address()), &cluster, &scratch);
    assert!(!until("the import ends", || import.process.try_wait().unwrap()).success());
    let errors = std::fs::read_to_string(scratch.path().join("import.stderr")).unwrap();
    assert!(errors.contains("database 256, which the cluster does not have"), "{errors}");
    let size = Client::connect(cluster.address(0), PATIENCE).unwrap().call(&[b"EXISTS", b"key"]).unwrap();
    assert_eq!(format!("{size:?}"), "Integer(0)");
}
