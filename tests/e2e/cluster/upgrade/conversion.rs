//! An unsplit cluster of the last release goes to the new program, back and forward again, and the finalization converts it.
//! Clients write throughout, an archiver runs, and nodes are killed. This file goes with level 20.

use std::collections::BTreeSet;
use std::path::Path;

use dstore_e2e::recorder::Recorder;
use dstore_e2e::refused;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{Dstore, SMALL, Server, Starting, dstore_program, run, run_to_end, until};
use dstore_testkit::seed::seed;
use dstore_testkit::{ranges, spread};
use redis::cmd;

use super::{Collections, connect_apart, finalize, follow, old_program, wait_for_level};
use crate::backup::dstore;

/// The ids of the nodes that are a `voter`, or a `learner`.
fn nodes_with_part(cluster: &Cluster, wanted: &str) -> BTreeSet<String> {
    let parts = cluster.wait("a node's status", |cluster| cluster.raft(0)).parts;
    parts.into_iter().filter(|(_, part)| part == wanted).map(|(id, _)| id).collect()
}

/// The ids of the voters, and of the learners.
fn parts(cluster: &Cluster) -> [BTreeSet<String>; 2] {
    ["voter", "learner"].map(|part| nodes_with_part(cluster, part))
}

/// Checks that the only range has exactly these voters and learners, and that no node has dropped its copy on the way.
fn assert_copies_stay(cluster: &Cluster, before: &[BTreeSet<String>; 2]) {
    cluster.wait_members(before[0].len());
    let listed = spread::wait(cluster, 0, "the ranges rest", |ranges| ranges.iter().all(|range| range.is_at_rest));
    let [only] = &listed[..] else { panic!("the cluster has split: {listed:?}") };
    assert_eq!(&[&only.voters, &only.learners].map(|ids| BTreeSet::from_iter(ids.iter().cloned())), before);
    assert_eq!(&parts(cluster), before);
    for node in cluster.nodes() {
        assert!(!cluster.stderr(node).contains("the replica is dropped"), "node {node} has dropped a copy");
    }
}

/// Kills all nodes, checks that each has logs of exactly these ranges, and starts them again.
fn restart_with_ranges(cluster: &mut Cluster, expected: &[u64]) {
    cluster.kill_all();
    for node in cluster.nodes() {
        let printed = run(dstore(&["debug", "log", "--entries", "0"]).arg(cluster.data(node)), b"");
        let id = |line: &str| line.strip_prefix("range ")?.split([' ', ':']).next()?.parse::<u64>().ok();
        assert_eq!(Vec::from_iter(printed.lines().filter_map(id)), expected, "node {node}:\n{printed}");
    }
    cluster.start_all();
}

/// Asks to finalize the upgrade, and returns as soon as the conversion has begun.
fn begin_conversion(cluster: &Cluster) {
    let address = cluster.address(0).to_string();
    let ask = || {
        let command = dstore(&["cluster", "upgrade", "--finalize", "--connect", &address]);
        Starting::spawn(command, cluster.scratch(), "finalize.stderr")
    };
    let mut asking = ask();
    until("the conversion begins", || {
        // The request is refused until the leader has heard of every node's new program.
        if !asking.is_running() {
            asking = ask();
        }
        cluster.nodes().any(|node| cluster.stderr(node).contains("converting the cluster")).then_some(())
    });
}

/// Waits until the archive has all writes so far, and returns a node that is restored from it.
fn restore_when_archived(cluster: &Cluster, backup: &Path) -> Server {
    cmd("SET").arg("archived").arg(1).exec(&mut connect_apart(cluster.address(0))).unwrap();
    let mut attempts = 0;
    until("the last write is archived", || {
        attempts += 1;
        let data = cluster.scratch().path().join(format!("restored{attempts}"));
        if !run_to_end(dstore(&["restore"]).arg(backup).arg("--data-dir").arg(&data), b"").status.success() {
            return None;
        }
        let node = Dstore::on(&data).flags(&SMALL).start(cluster.scratch()).unwrap();
        let is_archived: bool = cmd("EXISTS").arg("archived").query(&mut connect_apart(node.address())).unwrap();
        is_archived.then_some(node)
    })
}

/// Founds a cluster with the release, lets `learners` more nodes join, and takes it through the upgrade.
fn upgrade_and_convert(plan: Plan, learners: usize) -> Cluster {
    let (old, new) = (old_program(), dstore_program());
    let mut cluster = plan.flags(&SMALL).program(&old).start();
    let founders = cluster.len();
    for _ in 0..learners {
        cluster.join(0);
    }
    cluster.wait_members(founders);
    let count = |parts: &[BTreeSet<String>; 2]| [parts[0].len(), parts[1].len()];
    until("the learners are members", || (count(&parts(&cluster)) == [founders, learners]).then_some(()));

    let (nodes, addresses) = (cluster.living(), cluster.addresses(cluster.nodes()));
    let (mut collections, backup) = (Collections::default(), cluster.scratch().path().join("backup"));
    collections.grow(addresses[0]);
    let old_archiver = follow(&cluster, &old, &backup);
    let recorder = Recorder::start(&cluster, 1, seed());
    for program in [&new, &old, &new] {
        for node in cluster.nodes() {
            recorder.wait_for_writes(&nodes, 20);
            cluster.kill(node);
            cluster.use_program(node, program);
            cluster.restart(node);
            cluster.wait_caught_up(node);
            collections.grow(addresses[node]);
        }
        restart_with_ranges(&mut cluster, &[0, 1]);
        recorder.wait_for_writes(&nodes, 20);
        collections.assert_whole(&addresses);
    }
    wait_for_level(&cluster, "20");
    cluster.wait_members(founders);
    let before = parts(&cluster);
    assert_eq!(count(&before), [founders, learners]);
    assert_eq!(old_archiver.stop().code(), Some(0), "see backup.stderr");
    let mut archiver = follow(&cluster, &new, &backup);
    collections.grow(addresses[0]);

    // All processes are killed during the conversion. The nodes restart once more before the archiver returns.
    begin_conversion(&cluster);
    archiver.kill();
    cluster.kill_all();
    cluster.start_all();
    finalize(&cluster);
    wait_for_level(&cluster, "21");
    recorder.wait_for_writes(&nodes, 20);
    collections.grow(addresses[0]);
    cluster.check();
    restart_with_ranges(&mut cluster, &[0, 1, 2]);
    let archiver = follow(&cluster, &new, &backup);
    recorder.wait_for_writes(&nodes, 20);
    addresses.iter().for_each(|address| collections.grow(*address));

    let verdict = recorder.finish(&cluster);
    println!("history: {verdict}");
    verdict.assert_clean();
    collections.assert_whole(&addresses);
    collections.assert_whole(&[restore_when_archived(&cluster, &backup).address()]);
    assert_eq!(archiver.stop().code(), Some(0), "see backup.stderr");
    // It fails for a gap.
    run(dstore(&["backup", "verify"]).arg(&backup), b"");

    assert_copies_stay(&cluster, &before);
    cluster.check();
    cluster
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn five_founders_keep_their_votes_also_after_a_split() {
    let cluster = upgrade_and_convert(Plan::new("conversion-five").nodes(5), 0);
    ranges::split(cluster.address(0), "m");
    let listed = spread::wait(&cluster, 0, "the split is done", |ranges| {
        ranges.len() == 2 && ranges.iter().all(|range| range.is_at_rest)
    });
    assert!(listed.iter().all(|range| range.voters.len() == 5), "{listed:?}");
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn three_voters_and_two_learners_keep_their_copies() {
    upgrade_and_convert(Plan::new("conversion-learners"), 2);
}

#[test]
#[ignore = "needs the last release: `make test-upgrade`"]
fn a_cluster_without_consent_refuses_a_split_until_sharding_is_enabled() {
    let cluster = upgrade_and_convert(Plan::new("conversion-consent").flags(&["--sharding", "false"]), 0);
    let addresses = [cluster.address(0)];
    refused(&run_to_end(&mut ranges::command(&addresses, &["split", "m"]), b""), "enable-sharding");
    run(&mut ranges::command(&addresses, &["enable-sharding"]), b"");
    ranges::split(addresses[0], "m");
    spread::wait(&cluster, 0, "the split is done", |ranges| ranges.len() == 2);
}
