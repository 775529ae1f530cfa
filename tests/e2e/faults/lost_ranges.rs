//! An operator's commands while a range has no majority: `dstore cluster operations`, `cancel` and `recover`.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use dstore_e2e::{ask, call, connect, refused};
use dstore_testkit::client::Reply;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, SMALL, Starting, run, run_to_end, until};
use dstore_testkit::{ranges, spread};
use serde_json::Value;

use crate::backup::ranges::{Following, next_point, path, query, restore};
use crate::backup::{FILES, dstore, follow_allowing_gap, next_millisecond};
use crate::faults::space::client;

pub(crate) fn tool(cluster: &Cluster, words: &[&str]) -> Command {
    ranges::command(&[cluster.address(0)], words)
}

pub(crate) fn value(cluster: &Cluster, key: &str) -> Reply {
    until("the key is served", || Some(ask(cluster, 0, &["GET", key])).filter(|it| !matches!(it, Reply::Error(_))))
}

/// The keys below `m` are on the nodes 0 to 2, the others on the nodes 2 to 4. Returns the id of that second range too.
pub(crate) fn five_nodes(name: &str) -> (Cluster, String) {
    let mut cluster = spread::start(Plan::new(name).flags(&SMALL), "m");
    spread::join_empty(&mut cluster);
    spread::join_empty(&mut cluster);
    let (ids, range) = (spread::ids(&cluster), spread::list(&cluster, 0)[1].id);
    for (from, to) in [(0, 3), (1, 4)] {
        spread::move_replica(&cluster, 0, range, &ids[from], &ids[to]);
    }
    ask(&cluster, 0, &["MSET", "a", "1", "z", "1"]);
    cluster.check();
    (cluster, range.to_string())
}

/// Makes a separate cluster of a lost node's directory, as the manual says, and reads a key from it.
pub(crate) fn salvage(cluster: &Cluster, dir: &Path, key: &str) -> Reply {
    let (inventory, secret) = (path(cluster, "inventory"), path(cluster, "secret"));
    let recover = || dstore(&["debug", "recover", dir.to_str().unwrap()]);
    run(recover().args(["--inventory", &inventory]), b"");
    let risks = ["writes-may-be-lost", "two-clusters-will-diverge", "ranges-are-lost", "transactions-are-torn"];
    run(recover().args(["--with", &inventory]).args(risks.map(|risk| format!("--i-know-that-{risk}"))), b"");
    let peer = format!("127.0.0.1:{}", free_ports(1)[0]);
    let node = Dstore::on(dir).flags(&SMALL).flags(&["--peer-listen", &peer, "--cluster-secret-file", &secret]);
    let node = node.start(cluster.scratch()).unwrap();
    until("the key is served", || {
        Some(call(&mut client(&node), &["GET", key])).filter(|it| !matches!(it, Reply::Error(_)))
    })
}

#[test]
fn an_address_means_the_lost_node_although_a_new_one_has_joined_there() {
    let (mut cluster, _) = five_nodes("lost-addresses");
    let old_ids = spread::ids(&cluster);
    [3, 4].into_iter().for_each(|node| cluster.kill(node));
    for node in [3, 4] {
        // The removal is final at once, but cannot end without the range.
        let removal = tool(&cluster, &["remove", &old_ids[node], "--force"]);
        let _removal = Starting::spawn(removal, cluster.scratch(), "removal");
        std::fs::remove_dir_all(cluster.data(node)).unwrap();
        until("the address is free", || cluster.try_restart(node).ok());
    }
    let ids = spread::ids(&cluster);
    until("the status names the way out", || {
        let said = String::from_utf8(run_to_end(&mut tool(&cluster, &["status"]), b"").stdout).unwrap();
        said.contains("dstore cluster recover").then_some(())
    });
    let [three, four, living] = [cluster.address(3), cluster.peer(4), cluster.address(1)].map(|it| it.to_string());
    for living in [&living, &ids[3]] {
        refused(&run_to_end(&mut tool(&cluster, &["recover", &three, &four, living]), b""), "so it is not lost");
    }
    let said = run(&mut tool(&cluster, &["recover", &three, &four, "--yes"]), b"");
    assert!(old_ids[3..].iter().all(|id| said.contains(id)), "{said}");
    assert_eq!(value(&cluster, "z"), Reply::Bulk("1".into()));
    run(&mut tool(&cluster, &["status", "--wait=30"]), b"");
    assert_eq!(spread::ids(&cluster), ids);
}

#[test]
fn a_stuck_split_is_listed_and_cancelled_and_its_range_is_recovered() {
    let (mut cluster, range) = five_nodes("lost-majority");
    let ids = spread::ids(&cluster);
    [3, 4].into_iter().for_each(|node| cluster.kill(node));
    spread::wait(&cluster, 0, "the range has no leader", |ranges| ranges[1].leader.is_empty());
    let split = tool(&cluster, &["split", "x\\x1b\""]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let operations = |flags: &[&str]| {
        let output = run_to_end(tool(&cluster, &["operations"]).args(flags), b"");
        refused(&output, "some nodes did not report");
        String::from_utf8(output.stdout).unwrap()
    };
    let listed = until("the split waits", || Some(operations(&[])).filter(|text| text.contains("waits for range")));
    assert!(listed.contains(r#""x\x1b\x22""#), "{listed}");
    run(&mut tool(&cluster, &["split", "c"]), b"");
    run(&mut tool(&cluster, &["cancel", &range]), b"");
    refused(&split.wait_with_output().unwrap(), "cancelled");
    let listed: Value = serde_json::from_str(&operations(&["--json"])).unwrap();
    assert_eq!(listed["operations"][0]["cancelled"], true);

    let preview = run_to_end(&mut tool(&cluster, &["recover", &ids[3], &ids[4]]), b"");
    refused(&preview, "nothing was changed");
    assert!(String::from_utf8_lossy(&preview.stdout).contains(&format!(
        "continues from node {} ({})",
        ids[2],
        cluster.address(2)
    )));
    for is_first in [true, false] {
        let said = run(&mut tool(&cluster, &["recover", &ids[3], &ids[4], "--yes"]), b"");
        assert!(said.contains("are gone") == is_first && !said.contains("If you go on"), "{said}");
    }
    refused(&run_to_end(&mut tool(&cluster, &["cancel", "99"]), b""), "there is no range 99");
    assert_eq!(value(&cluster, "z"), Reply::Bulk("1".into()));
    spread::wait(&cluster, 0, "the replicas are replaced", |ranges| {
        ranges.len() == 3 && ranges.iter().all(|range| range.has_three_of(&ids[..3]))
    });
    for _ in 0..2 {
        let returned = run_to_end(&mut cluster.dstore(3).command(), b"");
        assert_eq!(returned.status.code(), Some(4), "{returned:?}");
    }
    assert_eq!(salvage(&cluster, cluster.data(3), "z"), Reply::Bulk("1".into()));
    run(&mut tool(&cluster, &["status", "--wait=30"]), b"");
}

#[test]
fn the_clusters_own_ranges_are_recovered_and_a_range_without_replicas_is_given_up() {
    let (mut cluster, range) = five_nodes("lost-replicas");
    let ids = spread::ids(&cluster);
    (1..5).for_each(|node| cluster.kill(node));
    let down = format!("quorum: 0 (the lists of nodes and ranges), 1, 2 (users, scripts and settings), {range}\n");
    until("the status names the ranges and the way out", || {
        let said = String::from_utf8(run_to_end(&mut tool(&cluster, &["status"]), b"").stdout).unwrap();
        (said.contains(&down) && said.contains("dstore cluster recover")).then_some(())
    });
    let words = ["recover", &ids[1], &ids[2], &ids[3], &ids[4], "--give-up", &range, "--yes"];
    let printed = spread::administer(&cluster, 0, &words);
    assert!(["range 0 (", "range 2 (", "ALL ITS KEYS ARE LOST"].iter().all(|it| printed.contains(it)), "{printed}");
    assert_eq!(value(&cluster, "a"), Reply::Bulk("1".into()));
    ask(&cluster, 0, &["APPEND", "z", "new"]);
    cluster.kill(0);
    cluster.restart(0);
    assert_eq!(value(&cluster, "z"), Reply::Bulk("new".into()));
}

#[test]
fn the_archive_of_one_range_keeps_the_histories_before_and_after_a_recovery_apart() {
    let mut cluster = Plan::new("lost-archive").flags(&FILES).start();
    let (ids, address, backups) = (spread::ids(&cluster), cluster.address(2), path(&cluster, "backups"));
    ask(&cluster, 0, &["MSET", "kept", "1", "a-ttl", ""]);
    cluster.check();
    assert_eq!(cluster.stop(2), Some(0));
    value(&cluster, "kept");
    let mut following = Following(follow_allowing_gap(&backups, &format!("{},{address}", cluster.address(0))));
    (0..50).for_each(|_| _ = ask(&cluster, 0, &["INCR", "lost"]));
    let before = next_point(&cluster);
    (0..2).for_each(|node| cluster.kill(node));
    cluster.restart(2);
    spread::administer(&cluster, 2, &["recover", &ids[0], &ids[1], "--yes"]);

    until("a new backup", || {
        (run(&mut dstore(&["backup", "list", &backups, "--allow-gap"]), b"").lines().count() == 2).then_some(())
    });
    let mut lines = BufReader::new(following.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("was recovered")) && lines.any(|line| line.starts_with("archiving")));
    (0..100).for_each(|_| _ = ask(&cluster, 2, &["INCR", "new"]));
    following.stop();
    run(&mut dstore(&["backup", "verify", &backups, "--allow-gap"]), b"");
    for (flags, expected) in [(&[][..], [Some(1), None, Some(100)]), (&["--to", &before], [Some(1), Some(50), None])] {
        let node = restore(&cluster, flags);
        assert_eq!(query::<Vec<Option<u64>>>(node.address(), &["MGET", "kept", "lost", "new"]), expected);
    }
    // An older program would mix the two histories.
    let error = redis::cmd("KV.BACKUP").arg(("LOG", 1, 1)).exec(&mut connect(address)).unwrap_err();
    assert!(error.to_string().contains("use a newer"), "{error}");
}

/// Waits until `--follow` prints this.
fn expect_line(following: &mut Following, text: &str) {
    // A larger buffer would swallow the next lines.
    let mut lines = BufReader::with_capacity(1, following.0.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains(text)), "{text}");
}

#[test]
fn the_archive_is_continued_by_a_program_that_starts_during_an_outage() {
    let (mut cluster, range) = five_nodes("lost-follower");
    let (ids, address, backups) = (spread::ids(&cluster), cluster.address(0), path(&cluster, "backups"));
    let notes = || String::from_utf8(run_to_end(&mut dstore(&["backup", "list", &backups]), b"").stderr).unwrap();
    let mut following = Following(follow_allowing_gap(&backups, &address.to_string()));
    for (count, is_recovered) in [(2, false), (3, true)] {
        [3, 4].into_iter().for_each(|node| cluster.kill(node));
        expect_line(&mut following, &format!("range {range} is behind"));
        drop(following);
        query::<()>(address, &["INCR", "a"]);
        let now = next_millisecond(&mut connect(address));
        let mut again = dstore(&["backup", &backups, "--connect", &address.to_string(), "--follow", "--allow-gap"]);
        following = Following(again.stdout(Stdio::piped()).spawn().unwrap());
        expect_line(&mut following, "continuing the archive");
        let partial = until("a later partial point", || {
            Some(notes().split_once("until ")?.1.split_once(" UTC")?.0.to_owned()).filter(|time| *time > now)
        });
        if is_recovered {
            spread::administer(&cluster, 0, &["recover", &ids[3], &ids[4], "--yes"]);
        } else {
            [3, 4].into_iter().for_each(|node| cluster.restart(node));
        }
        expect_line(&mut following, "archiving what is written");
        assert_eq!(notes().contains("the archive goes on"), is_recovered);
        assert_eq!(
            query::<(u64, u64)>(restore(&cluster, &["--to", &partial, "--allow-gap"]).address(), &["MGET", "a", "z"]),
            (count, 1)
        );
    }
    following.stop();
    run(&mut dstore(&["backup", "verify", &backups, "--allow-gap"]), b"");
}

#[test]
fn a_new_backup_is_taken_although_the_only_given_node_is_lost() {
    let mut cluster = Plan::new("lost-contact").flags(&FILES).start();
    let (ids, backups) = (spread::ids(&cluster), path(&cluster, "backups"));
    ask(&cluster, 0, &["SET", "a", "1"]);
    cluster.check();
    let mut following = Following(follow_allowing_gap(&backups, &cluster.address(0).to_string()));
    (0..2).for_each(|node| cluster.kill(node));
    spread::administer(&cluster, 2, &["recover", &ids[0], &ids[1], "--yes"]);
    until("a new backup", || {
        (run(&mut dstore(&["backup", "list", &backups, "--allow-gap"]), b"").lines().count() == 2).then_some(())
    });
    expect_line(&mut following, "archiving what is written");
    ask(&cluster, 2, &["INCR", "a"]);
    following.stop();
    assert_eq!(query::<u64>(restore(&cluster, &[]).address(), &["GET", "a"]), 2);
}
