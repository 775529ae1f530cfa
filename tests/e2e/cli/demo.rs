//! `dstore demo` and `dstore cluster status`, as a reader of the quick start meets them.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Instant;

use dstore_e2e::connect;
use dstore_testkit::ports::demo_port;
use dstore_testkit::process::{PATIENCE, Server, dstore_program, run, run_to_end, until};
use dstore_testkit::scratch::Scratch;

use crate::cluster::ranges::listed;

const NODES: u16 = 3;

/// A demo in `dir`, and the addresses of its nodes.
pub(crate) fn start_demo(scratch: &Scratch, dir: &Path, flags: &[&str]) -> (Server, Vec<SocketAddr>) {
    for _ in 0..10 {
        let port = demo_port();
        let mut command = Command::new(dstore_program());
        command.args(["demo", "--port", &port.to_string(), "--dir"]).arg(dir).args(flags);
        // Printed when all nodes are ready: the last lines say how to stop.
        let ready = |line: &str| line.starts_with("Ctrl-C").then(|| SocketAddr::from(([127, 0, 0, 1], port)));
        match Server::start(command, scratch, "demo.stderr", ready) {
            Ok(demo) => {
                let nodes = (port..port + NODES).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
                return (demo, nodes.collect());
            }
            // Another process may also take a port after the demo has checked it.
            Err(refused)
                if refused.stderr.contains("ended with") && refused.stderr.contains("Address already in use") => {}
            Err(refused) => assert!(refused.stderr.contains("Choose other ports"), "{refused:?}"),
        }
    }
    panic!("no ports are free for a demo");
}

fn status(nodes: &[SocketAddr], flags: &[&str]) -> Output {
    let nodes: Vec<String> = nodes.iter().map(SocketAddr::to_string).collect();
    let mut command = Command::new(dstore_program());
    run_to_end(command.args(["cluster", "status", "--node", &nodes.join(",")]).args(flags), b"")
}

/// Asks until the status has this text, and returns its exit code. Ranges elect their leaders, and nodes learn of them, each in their own time.
fn status_with(nodes: &[SocketAddr], flags: &[&str], text: &str) -> Option<i32> {
    let patience = Instant::now() + PATIENCE;
    loop {
        let output = status(nodes, flags);
        if stdout(&output).contains(text) {
            return output.status.code();
        }
        assert!(Instant::now() < patience, "{text:?} is missing in {output:?}");
    }
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A line of INFO.
fn info(node: SocketAddr, section: &str, name: &str) -> String {
    let text: String = redis::cmd("INFO").arg(section).query(&mut connect(node)).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}:")).map(str::to_owned));
    line.unwrap_or_else(|| panic!("{name} is missing in:\n{text}"))
}

/// What a node says over HTTP: status line and body.
fn get(node: SocketAddr, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect((node.ip(), node.port() + 200)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

fn set(node: SocketAddr, key: &str, value: &str) {
    redis::cmd("SET").arg(key).arg(value).exec(&mut connect(node)).unwrap();
}

fn read(node: SocketAddr, key: &str) -> Option<String> {
    redis::cmd("GET").arg(key).query(&mut connect(node)).unwrap()
}

#[test]
fn a_demo_with_tls_prints_commands_that_work() {
    let scratch = Scratch::new("demo");
    let dir = scratch.path().join("demo");
    let (_demo, nodes) = start_demo(&scratch, &dir, &["--tls"]);
    let authority = dir.join("certificates/ca.crt").display().to_string();
    let port = |node: usize| nodes[node].port().to_string();
    let cli = |node: usize, arguments: &[&str]| {
        let mut command = Command::new("redis-cli");
        run(command.args(["--tls", "--cacert", &authority, "-p", &port(node)]).args(arguments), b"")
    };
    assert_eq!(cli(0, &["set", "greeting", "hello"]), "OK\n");
    assert_eq!(cli(2, &["get", "greeting"]), "hello\n");
    assert_eq!(status_with(&nodes, &["--tls-ca-cert-file", &authority], "healthy: 3 of 3\n"), Some(0));
    assert!(!status(&nodes, &[]).status.success(), "there is no plain port");
}

#[test]
fn a_demo_survives_its_leader_and_leaves_nothing_behind() {
    let scratch = Scratch::new("demo");
    let dir = scratch.path().join("demo");
    let (demo, nodes) = start_demo(&scratch, &dir, &[]);
    set(nodes[0], "greeting", "hello");
    assert!(nodes.iter().all(|node| read(*node, "greeting").as_deref() == Some("hello")));
    assert_eq!(status_with(&nodes, &[], "healthy: 3 of 3\n"), Some(0));

    let leader = until("a node leads", || nodes.iter().position(|node| info(*node, "raft", "raft_role") == "leader"));
    let left: Vec<SocketAddr> = nodes.iter().copied().filter(|node| *node != nodes[leader]).collect();
    run(Command::new("sh").args(["-c", &format!("kill -9 {}", info(nodes[leader], "server", "process_id"))]), b"");
    set(left[0], "after", "the leader's death");
    assert_eq!(read(left[1], "after").as_deref(), Some("the leader's death"));
    assert_eq!(status_with(&nodes, &["--json"], "\"verdict\": \"degraded\""), Some(1));
    let is_ready = |node: &SocketAddr| get(*node, "/readyz") == ("HTTP/1.1 200 OK".to_owned(), "ok\n".to_owned());
    until("both are ready", || left.iter().all(is_ready).then_some(()));
    let metrics = get(left[1], "/metrics").1;
    assert!(metrics.contains("# TYPE dstore_commands counter\n") && metrics.contains("dstore_ready 1\n"), "{metrics}");

    let mut again = Command::new(dstore_program());
    again.arg("start").arg("--config").arg(dir.join(format!("node{}.toml", leader + 1)));
    let listens = |line: &str| line.contains(" listens on ").then_some(nodes[leader]);
    let returned = Server::start(again, &scratch, "again.stderr", listens).unwrap();
    assert_eq!(read(nodes[leader], "after").as_deref(), Some("the leader's death"));
    assert_eq!(status_with(&nodes, &[], "healthy: 3 of 3\n"), Some(0));

    assert_eq!(returned.stop().code(), Some(0));
    assert_eq!(demo.stop().code(), Some(0));
    assert!(!dir.exists(), "the data is removed");
    let nobody = status(&nodes, &[]);
    assert_eq!(nobody.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&nobody.stderr).contains("no node answers"), "{nobody:?}");
}

#[test]
fn no_node_outlives_a_demo_that_is_killed() {
    let scratch = Scratch::new("demo");
    let dir = scratch.path().join("demo");
    let (mut demo, nodes) = start_demo(&scratch, &dir, &["--keep"]);
    let mut held: Vec<TcpStream> = nodes.iter().map(|node| TcpStream::connect(node).unwrap()).collect();
    for stream in &mut held {
        // A connection that its node has not yet accepted would be reset, not closed.
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(b"PING\r\n").unwrap();
        stream.read_exact(&mut [0; b"+PONG\r\n".len()]).unwrap();
    }
    demo.kill();
    for stream in &mut held {
        assert_eq!(stream.read(&mut [0]).unwrap(), 0, "the node has closed its connections");
    }
    assert!(dir.join("node1/IDENTITY").exists(), "nobody was left to remove the data");
}

#[test]
fn ports_in_use_are_told_before_anything_starts() {
    let scratch = Scratch::new("demo");
    let dir = scratch.path().join("demo");
    // As the peers' port of node 2.
    let hold = |first: u16| Some((first, TcpListener::bind(("127.0.0.1", first + 101)).ok()?));
    let (first, _holder) = until("a port is free", || hold(demo_port()));
    let mut command = Command::new(dstore_program());
    let output = run_to_end(command.args(["demo", "--port", &first.to_string(), "--dir"]).arg(&dir), b"");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    assert!(stderr.contains("does a demo run already") && stderr.contains("--port"), "{stderr}");
    assert!(!dir.exists());
}

#[test]
fn a_demo_with_churn_cuts_an_empty_cluster_and_then_among_the_keys() {
    let scratch = Scratch::new("demo");
    let (demo, nodes) = start_demo(&scratch, &scratch.path().join("demo"), &["--churn"]);
    assert!(listed(nodes[0], "id").len() >= 4);
    assert_eq!(redis::cmd("DBSIZE").query(&mut connect(nodes[0])), Ok(0));
    set(nodes[0], "user:7", "seven");
    let has_cut = || listed(nodes[1], "start").iter().any(|start| start == "user:7");
    until("a cut at the key", || has_cut().then_some(()));
    until("the cut is removed", || (!has_cut()).then_some(()));
    assert_eq!(read(nodes[2], "user:7").as_deref(), Some("seven"));
    assert_eq!(demo.stop().code(), Some(0));
}

#[test]
fn a_demo_of_six_keeps_three_copies_and_its_churn_moves_them() {
    let scratch = Scratch::new("demo");
    let (demo, nodes) = start_demo(&scratch, &scratch.path().join("demo"), &["--nodes", "6", "--churn"]);
    set(nodes[0], "user:7", "seven");
    let has_three = |nodes: &serde_json::Value| nodes.as_array().unwrap().len() == 3;
    until("each range has three nodes", || listed(nodes[1], "assigned").iter().all(has_three).then_some(()));
    until("a replica moves", || listed(nodes[1], "reason").contains(&"operator".into()).then_some(()));
    assert_eq!(read(nodes[2], "user:7").as_deref(), Some("seven"));
    assert!(get(nodes[2], "/metrics").1.contains("dstore_placement_ranges_moving{reason=\"operator\"}"));
    assert_eq!(demo.stop().code(), Some(0));
}
