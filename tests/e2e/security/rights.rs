//! Nodes are killed after changes of users, while clients try revoked credentials and none. Nobody may get in.
//!
//! `RIGHTS_RESTARTS` sets the number of restarts.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use dstore_e2e::call;
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan, write_secret};
use dstore_testkit::process::{PATIENCE, SMALL, run_to_end, until};
use dstore_testkit::ranges;

/// One round of each kind.
const RESTARTS: usize = 4;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn is_error(reply: &Reply, codes: &[&str]) -> bool {
    matches!(reply, Reply::Error(text) if codes.iter().any(|code| text.starts_with(code)))
}

/// Sends a command as `chief`, again and again until it succeeds.
fn govern(node: SocketAddr, line: &str) {
    until(line, || {
        let mut client = Client::connect(node, PATIENCE).ok()?;
        let replies = ["AUTH chief govern", line].map(|line| {
            client.call(&Vec::from_iter(line.split(' ').map(str::as_bytes))).ok().filter(|it| !is_error(it, &[""]))
        });
        replies.iter().all(Option::is_some).then_some(())
    });
}

/// Connects until `stop` is set, and sends these requests. Returns the first reply that lets it in.
fn intrude(node: SocketAddr, lines: &[String], refusals: &AtomicUsize, stop: &AtomicBool) -> Option<String> {
    while !stop.load(SeqCst) {
        if let Ok(mut client) = Client::connect(node, PATIENCE) {
            for line in lines {
                let Ok(reply) = client.call(&Vec::from_iter(line.split(' ').map(str::as_bytes))) else { break };
                if !is_error(&reply, &["NOAUTH", "WRONGPASS", "LOADING", "NOQUORUM"]) {
                    return Some(format!("{line}: {reply:?}"));
                }
                refusals.fetch_add(1, SeqCst);
            }
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    None
}

/// `dstore cluster status` at a node that is alone says that there is no quorum.
fn check_status(cluster: &Cluster, node: usize) {
    let password = write_secret(cluster.scratch(), "password", "govern");
    let words = ["status", "--user", "chief", "--password-file", password.to_str().unwrap()];
    until("the status says that there is no quorum", || {
        let output = run_to_end(&mut ranges::command(&[cluster.address(node)], &words), b"");
        String::from_utf8_lossy(&output.stdout).contains("no quorum").then_some(())
    });
}

/// Revokes the credentials of the round before, and restarts a node. It may miss the change, and may find no quorum at first.
fn round(cluster: &mut Cluster, number: usize) {
    let (node, has_quorum, misses_change) = (number % 3, number.is_multiple_of(2), number % 4 >= 2);
    let (address, others, next) = (cluster.address(node), cluster.others(node), number + 1);
    if misses_change {
        cluster.kill(node);
    }
    let via = if misses_change { cluster.address(others[0]) } else { address };
    govern(via, &format!("ACL SETUSER default resetpass >secret{next}"));
    govern(via, &format!("ACL SETUSER user{next} on >pw ~* +@all"));
    govern(via, &format!("ACL DELUSER user{number}"));
    if !misses_change {
        cluster.kill(node);
    }
    if !has_quorum {
        others.iter().for_each(|other| cluster.kill(*other));
    }
    let attempts = [
        vec!["SET stolen 1".to_owned(), "ACL LIST".to_owned()],
        vec![format!("AUTH default secret{number}"), "SET stolen 1".to_owned()],
        vec![format!("HELLO 2 AUTH user{number} pw"), "GET stolen".to_owned()],
    ];
    let (refusals, stop) = (attempts.each_ref().map(|_| AtomicUsize::new(0)), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stops = Stop(stop);
        let intruders = attempts.iter().zip(&refusals);
        let intruders =
            Vec::from_iter(intruders.map(|(lines, count)| scope.spawn(move || intrude(address, lines, count, stop))));
        let wait_for_refusals = || {
            let before = refusals.each_ref().map(|count| count.load(SeqCst));
            let has_tried = |at: usize| refusals[at].load(SeqCst) > before[at] || intruders[at].is_finished();
            until("every intruder is answered", || (0..intruders.len()).all(has_tried).then_some(()));
        };
        cluster.restart(node);
        wait_for_refusals();
        if !has_quorum {
            if !intruders.iter().any(|intruder| intruder.is_finished()) {
                check_status(cluster, node);
            }
            cluster.start_all();
        }
        govern(address, "SET honest 1");
        stop.store(true, SeqCst);
        let admitted = Vec::from_iter(intruders.into_iter().filter_map(|intruder| intruder.join().unwrap()));
        assert_eq!(admitted, [""; 0], "round {number}; quorum: {has_quorum}; missed the change: {misses_change}");
    });
}

/// Ends the intruders when a round fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn nobody_gets_in_by_revoked_rights_after_a_node_is_killed() {
    let restarts = std::env::var("RIGHTS_RESTARTS").map_or(RESTARTS, |count| count.parse().unwrap());
    let mut cluster = Plan::new("rights").in_memory().flags(&SMALL).start();
    let first = cluster.address(0);
    for line in ["ACL SETUSER chief on >govern ~* &* +@all", "ACL SETUSER user0 on >pw ~* +@all"] {
        until(line, || {
            let reply = call(&mut Client::connect(first, PATIENCE).unwrap(), &words(line));
            (!is_error(&reply, &[""])).then_some(())
        });
    }
    // All nodes have these users before one is killed, and asked for its status.
    cluster.nodes().for_each(|node| govern(cluster.address(node), "SET honest 1"));
    for number in 0..restarts {
        // In the second half, the users have a range of their own.
        if number == restarts / 2 {
            let password = write_secret(cluster.scratch(), "password", "govern");
            let words = ["split", "m", "--user", "chief", "--password-file", password.to_str().unwrap()];
            dstore_testkit::process::run(&mut ranges::command(&[first], &words), b"");
        }
        round(&mut cluster, number);
    }
}
