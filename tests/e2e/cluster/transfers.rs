//! The snapshots that move replicas: side by side within a budget, across a broken connection, and the space that they leave behind.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Command;

use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{SMALL, dstore_program, run};
use dstore_testkit::spread;

use crate::cluster::membership::fill;

const MIB: usize = 1 << 20;

fn wait_for_line(cluster: &Cluster, node: usize, text: &str) {
    cluster.wait(text, |cluster| cluster.stderr(node).contains(text).then_some(()));
}

fn data_bytes(cluster: &Cluster, node: usize) -> usize {
    let files = std::fs::read_dir(cluster.data(node).join("data")).unwrap();
    files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len() as usize).sum()
}

#[test]
fn moves_share_a_budget_that_can_be_raised_and_their_source_gets_its_space_back() {
    let flags = ["--replicas", "1", "--placement-paused", "true", "--move-bytes-per-second", "64KiB"];
    let mut cluster = Plan::new("moves").nodes(1).flags(&SMALL).flags(&flags).start();
    dstore_testkit::ranges::split(cluster.address(0), "b,c");
    (0..).zip(["a", "b", "c"]).for_each(|(seed, name)| fill(&cluster, 0, name, 8 * MIB, seed));
    // A stop flushes the data.
    cluster.stop(0);
    cluster.restart(0);
    assert!(data_bytes(&cluster, 0) > 24 * MIB);
    let target = cluster.join(0);
    let (cluster, ids) = (&cluster, &spread::ids(&cluster));
    let ranges = spread::wait(cluster, target, "the new node knows the ranges", |ranges| ranges.len() == 3);
    std::thread::scope(|scope| {
        for range in &ranges[1..] {
            let mut command = Command::new(dstore_program());
            command.args(["cluster", "move", &range.id.to_string(), "--from", &ids[0], "--to", &ids[1]]);
            command.args(["--peer", &cluster.peer(0).to_string(), "--cluster-secret-file"]);
            command.arg(cluster.scratch().path().join("secret"));
            scope.spawn(move || run(&mut command, b""));
        }
        // This line comes after some seconds of a transfer.
        for range in &ranges[1..] {
            wait_for_line(cluster, target, &format!("range {}: 0 MiB of a snapshot taken in", range.id));
        }
        spread::administer(cluster, 0, &["placement", "--move-bytes-per-second", "0"]);
    });
    for range in &ranges[1..] {
        assert_eq!(cluster.stderr(0).matches(&format!("range {}: sending node", range.id)).count(), 1);
    }
    cluster.wait("free space", |cluster| (data_bytes(cluster, 0) < 10 * MIB).then_some(()));
    assert!(data_bytes(cluster, target) > 16 * MIB);
}

#[test]
fn a_snapshot_continues_after_its_connection_broke() {
    let plan = Plan::new("resume").nodes(1).flags(&SMALL).flags(&["--snapshot-bytes-per-second", "2MiB"]);
    let mut cluster = plan.flags(&["--voters-max", "1"]).start();
    fill(&cluster, 0, "a", 20 * MIB, 1);
    let node = cluster.prepare_to_join(0);
    cluster.restart(node);
    wait_for_line(&cluster, node, "of a snapshot taken in");
    let begun = |cluster: &Cluster| cluster.stderr(0).matches("range 1: sending node").count();
    let before = begun(&cluster);
    // The sender closes a connection whose pings get no answer.
    cluster.pause(node);
    wait_for_line(&cluster, 0, "is interrupted");
    cluster.resume(node);
    wait_for_line(&cluster, node, "range 1: installed a snapshot");
    let log = cluster.stderr(0);
    assert!(log.contains("continues at byte") && !log.contains("at byte 0") && begun(&cluster) == before, "{log}");
    cluster.wait_all_equal();
    cluster.check();
}
