//! What the log of a node says of strangers, who can neither fill it nor forge lines in it, and of a cluster that changes: a line
//! for each event, with addresses.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use dstore_e2e::{connect, exchange};
use dstore_testkit::cluster::{Cluster, Plan, write_secret};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, Starting, alone};
use dstore_testkit::scratch::Scratch;

/// Waits until a node's log has `count` lines with all of `parts`, and gives the last.
fn wait_for_line(log: impl Fn() -> String, parts: &[&str], count: usize) -> String {
    let begun = Instant::now();
    loop {
        let text = log();
        let lines: Vec<&str> = text.lines().filter(|line| parts.iter().all(|part| line.contains(part))).collect();
        if lines.len() >= count {
            return (*lines.last().unwrap()).to_owned();
        }
        assert!(begun.elapsed() < PATIENCE, "{parts:?} is not said:\n{text}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn wrong_passwords_are_in_the_log_with_their_address() {
    let _alone = alone();
    let scratch = Scratch::new("log");
    let dstore = Dstore::on(&scratch.path().join("data")).flags(&SMALL).flags(&["--requirepass", "hunter2"]);
    let server = dstore.start(&scratch).unwrap();
    let guesses: String = (0..10).map(|guess| format!("AUTH {guess}\r\n")).collect();
    let answer = exchange(server.address(), format!("{guesses}QUIT\r\n").as_bytes());
    assert_eq!(answer.matches("-WRONGPASS").count(), 10, "{answer}");
    wait_for_line(|| server.stderr(), &["WARN", "127.0.0.1:", "wrong password", "number 10"], 1);
    assert_eq!(server.stderr().matches("wrong password").count(), 2, "the first and the tenth:\n{}", server.stderr());
}

/// The greeting of a node that speaks only this version, as `dstore_rpc::handshake` describes it.
fn greeting_of_version(version: u8) -> Vec<u8> {
    [&b"\0dstore\n"[..], &[version, version, 48, 0], &[7; 48]].concat()
}

#[test]
fn strangers_that_are_refused_fill_no_log() {
    let _alone = alone();
    let scratch = Scratch::new("log");
    let peer = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    let secret = write_secret(&scratch, "secret", "as long as it has to be");
    let flags = ["--peer-listen", &peer.to_string(), "--cluster-secret-file", secret.to_str().unwrap()];
    let server = Dstore::on(&scratch.path().join("data")).flags(&SMALL).flags(&flags).start(&scratch).unwrap();
    let refused = || server.stderr().matches("no common protocol version").count();
    // Each is refused for another reason, so that no two lines are the same.
    for version in 2..=127 {
        // A length, a code and the versions of the node.
        assert_eq!(exchange(peer, &greeting_of_version(version)).len(), 5, "{version}");
    }
    wait_for_line(|| server.stderr(), &["refused a peer at 127.0.0.1"], 1);
    let left_out = wait_for_line(|| server.stderr(), &["similar lines were omitted"], 1);
    assert!(refused() < 60, "{} lines of 126", refused());
    assert!(left_out.contains("WARN") && left_out.contains("127.0.0.1"), "{left_out}");
}

#[test]
fn a_peer_cannot_forge_lines_of_the_log() {
    let _alone = alone();
    let scratch = Scratch::new("log");
    let liar = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = liar.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in liar.incoming() {
            let mut stream = stream.unwrap();
            let mut greeting = [0; 40];
            let _ = stream.read(&mut greeting);
            let _ = stream.write_all(b"go away\n2026-01-01T00:00:00Z ERROR stopping: the disk is gone\x1b[2J");
            let _ = stream.read(&mut greeting);
        }
    });
    let own = format!("127.0.0.1:{}", free_ports(1)[0]);
    let secret = write_secret(&scratch, "secret", "as long as it has to be");
    let flags = ["--peers", &format!("{own},{address}"), "--peer-listen", &own, "--cluster-secret-file"];
    let dstore = Dstore::on(&scratch.path().join("data")).flags(&SMALL).flags(&flags);
    let dstore = dstore.flags(&[secret.to_str().unwrap()]);
    let node = Starting::spawn(dstore.command(), &scratch, "stderr");
    wait_for_line(|| node.stderr(), &["waiting for 1 of 1 peers", "does not speak the protocol"], 2);
    assert!(!node.stderr().lines().any(|line| line.starts_with("2026-01-01")), "{}", node.stderr());
}

/// Where other nodes reach a node, as it says.
fn peer_of(cluster: &Cluster, node: usize) -> String {
    let info: String = redis::cmd("INFO").arg("raft").query(&mut connect(cluster.address(node))).unwrap();
    let id = format!("id={},peer=", cluster.id(node));
    let (_, rest) = info.split_once(&id).unwrap();
    rest.split_once(',').unwrap().0.to_owned()
}

/// What the log of a node has said since it had `from` bytes.
fn news(cluster: &Cluster, node: usize, from: usize) -> String {
    cluster.stderr(node)[from..].to_owned()
}

#[test]
fn survivors_say_who_is_lost_who_leads_and_whether_a_majority_is_there() {
    let _alone = alone();
    let mut cluster = Plan::new("log").flags(&SMALL).flags(&["--disk-stall-ms", "60000"]).start();
    let (leader, ids) = (cluster.leader(), cluster.nodes().map(|node| cluster.id(node)).collect::<Vec<_>>());
    let others = cluster.others(leader);
    let lost = format!("node {} ({})", ids[leader], peer_of(&cluster, leader));
    let begun: Vec<usize> = cluster.nodes().map(|node| cluster.stderr(node).len()).collect();
    cluster.kill(leader);
    let next = cluster.leader_besides(leader);
    for node in others.iter().copied() {
        let log = || news(&cluster, node, begun[node]);
        wait_for_line(log, &["WARN", "lost", &lost], 1);
        let leads = if node == next { "this node leads in term".to_owned() } else { format!("node {} (", ids[next]) };
        wait_for_line(log, &["INFO range 1:", &leads, "leads in term"], 1);
    }
    let last = others.into_iter().find(|node| *node != next).unwrap();
    cluster.kill(next);
    let line = wait_for_line(|| news(&cluster, last, begun[last]), &["WARN quorum lost", "1 of 3 voters answer"], 1);
    assert!(line.contains(&lost) && line.contains(&ids[next]), "{line}");
    cluster.restart(next);
    wait_for_line(|| news(&cluster, last, begun[last]), &["INFO quorum regained"], 1);
    wait_for_line(|| news(&cluster, last, begun[last]), &["INFO", &format!("node {} (", ids[next]), "is back"], 1);
    let text = news(&cluster, last, begun[last]);
    for (event, times) in [("quorum lost", 1), ("quorum regained", 1), (" lost node", 2), ("is back", 1)] {
        assert_eq!(text.matches(event).count(), times, "{event}:\n{text}");
    }
}

#[test]
fn every_node_says_how_the_members_change() {
    let _alone = alone();
    let mut cluster = Plan::new("log").nodes(1).flags(&SMALL).start();
    let new = cluster.join(0);
    let joined = format!("node {} ({}) votes; now 2 voters, 0 learners", cluster.id(new), peer_of(&cluster, new));
    for node in cluster.nodes() {
        for range in ["INFO range 0: members changed: ", "INFO range 1: members changed: "] {
            wait_for_line(|| cluster.stderr(node), &[range, &joined], 1);
        }
    }
}
