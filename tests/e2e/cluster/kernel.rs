//! What a node asks of the kernel: a priority for the log's writer, memory, and huge pages.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::fs;
use std::process::Command;
use std::time::Instant;

use dstore_e2e::connect;
use dstore_testkit::process::{self, Dstore, PATIENCE, Server};
use dstore_testkit::scratch::Scratch;
use dstore_testkit::skipped::skipped;

/// The number of `SCHED_FIFO`.
const REALTIME: &str = "1";

/// The names of the threads with real-time priority.
fn realtime_threads(server: &Server) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.unwrap().path().join("stat")).ok());
    let name_if_realtime = |stat: String| {
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        // The policy is field 41, and the name is field 2.
        (fields.split_whitespace().nth(38)? == REALTIME).then(|| name.to_owned())
    };
    stats.filter_map(name_if_realtime).collect()
}

/// Starts a node through the command `through`, and writes to it. Returns its real-time threads and what it has logged.
fn priorities(through: &[&str], flags: &[&str]) -> (Vec<String>, String) {
    let scratch = Scratch::new("priority");
    let server = Dstore::on(&scratch.directory("data")).flags(&process::SMALL).flags(flags);
    let server = server.start_through(through, &scratch).unwrap();
    redis::cmd("SET").arg("key").arg("value").exec(&mut connect(server.address())).unwrap();
    (realtime_threads(&server), server.stderr())
}

fn stays_ordinary(through: &[&str], flags: &[&str], why: &str) {
    let (threads, logged) = priorities(through, flags);
    assert_eq!(threads, [""; 0], "{logged}");
    assert!(logged.contains(&format!("the log's writer has ordinary priority: {why}")), "{logged}");
}

#[test]
fn only_the_writer_of_the_log_gets_realtime_priority_and_only_where_that_is_allowed_and_safe() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let processors = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap().trim();
    let first = processors.split([',', '-']).next().unwrap();
    stays_ordinary(&["taskset", "--cpu-list", first], &[], "there is only one processor");
    stays_ordinary(&["env"], &["--realtime-writer", "false"], "realtime_writer is turned off");
    if std::thread::available_parallelism().unwrap().get() == 1 {
        return skipped("real-time priority needs two processors");
    }
    stays_ordinary(&["prlimit", "--rttime=200000"], &[], "real-time threads have a time limit");
    stays_ordinary(&["chrt", "--batch", "0"], &[], "the process was started with a scheduling policy of its own");
    if !Command::new("chrt").args(["--fifo", "1", "true"]).output().unwrap().status.success() {
        stays_ordinary(&["env"], &[], "real-time priority is not allowed here");
        return skipped("this process may not use real-time priority");
    }
    let (threads, logged) = priorities(&["env"], &[]);
    assert_eq!(threads, ["log-writer"], "{logged}");
    assert!(logged.contains("the log's writer has real-time priority"), "{logged}");
}

#[test]
fn a_node_warns_if_its_budget_leaves_too_little_memory() {
    let mebibytes =
        fs::read_to_string("/proc/meminfo").unwrap().split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024;
    for (budget, warns) in [(64, false), (mebibytes * 9 / 10, true)] {
        let scratch = Scratch::new("budget");
        let node = Dstore::on(&scratch.directory("data")).flags(&["--memory-bytes-max", &format!("{budget}MiB")]);
        let logged = node.start(&scratch).unwrap().stderr();
        assert_eq!(logged.contains("WARN memory_bytes_max is too high"), warns, "{logged}");
    }
}

fn takes_huge_pages(process: &str) -> bool {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    status.lines().any(|line| line.split_whitespace().eq(["THP_enabled:", "1"]))
}

#[test]
fn a_node_takes_huge_pages_only_when_it_has_grown() {
    let scratch = Scratch::new("huge-pages");
    let node = Dstore::on(&scratch.directory("data")).flags(&["--memory-bytes-max", "1GiB"]);
    let server = node.start(&scratch).unwrap();
    let pid = server.pid().to_string();
    assert!(!takes_huge_pages(&pid));
    let mut writer = connect(server.address());
    for number in 0..2_000 {
        redis::cmd("SET").arg(number).arg(vec![b'x'; 50_000]).exec(&mut writer).unwrap();
    }
    // The node inherits from this process whether it may have them at all.
    let begun = Instant::now();
    while takes_huge_pages(&pid) != takes_huge_pages("self") {
        assert!(begun.elapsed() < PATIENCE, "a node with 100 MB of data refuses huge pages");
        redis::cmd("PING").exec(&mut writer).unwrap();
    }
}
