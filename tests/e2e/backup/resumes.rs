//! A restarted `dstore backup --follow` continues its archive. Where it cannot, the gap is named, and no good backup is removed for it.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; the programs' output is printed

use std::fs;
use std::process::Command;

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{SMALL, Signal, run, run_to_end, send, until};
use dstore_testkit::ranges::{Churn, split};
use dstore_testkit::spread;

use crate::backup::ranges::{Bank, CLIENTS, Following, PATIENT, audit, back_up, path, query, restore};
use crate::backup::{FILES, dstore, follow, follow_allowing_gap, next_millisecond};

fn start_archive(cluster: &Cluster) -> Following {
    Following(follow(&path(cluster, "backups"), &cluster.address(0).to_string()))
}

fn start_archive_after_gap(cluster: &Cluster) -> Following {
    Following(follow_allowing_gap(&path(cluster, "backups"), &cluster.address(0).to_string()))
}

/// Checks that `verify` fails for the gaps, and returns what it says if they are accepted.
fn verify_with_gaps(cluster: &Cluster) -> String {
    refused(&run_to_end(&mut dstore(&["backup", "verify", &path(cluster, "backups")]), b""), "the archive has a gap");
    tool(cluster, "backup verify PLACE --allow-gap", &[])
}

/// Runs the program. PLACE stands for the backups, and NODE for the first node.
fn tool(cluster: &Cluster, words: &str, more: &[&str]) -> String {
    let word = |word: &str| match word {
        "PLACE" => path(cluster, "backups"),
        "NODE" => format!("--connect={}", cluster.address(0)),
        word => word.to_owned(),
    };
    let said = run(dstore(&[]).args(words.split(' ').map(word)).args(more), b"");
    println!("{said}");
    said
}

fn names(cluster: &Cluster) -> Vec<String> {
    tool(cluster, "backup list PLACE --allow-gap", &[])
        .lines()
        .map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

/// Writes 200 keys, and flushes them. Returns a time in between.
fn write_and_flush(cluster: &Cluster) -> String {
    let (mut connection, mut writes) = (connect(cluster.address(0)), redis::pipe());
    for number in 0..100 {
        writes.mset(&[(format!("a{number}"), 1), (format!("z{number}"), 1)]);
    }
    writes.exec(&mut connection).unwrap();
    let time = next_millisecond(&mut connection);
    query::<()>(cluster.address(0), &["FLUSHALL"]);
    time
}

fn restored_keys(cluster: &Cluster, time: &str) -> u64 {
    query(restore(cluster, &["--to", time]).address(), &["DBSIZE"])
}

/// A node with one range, and one with several.
fn plans(name: &str) -> [Plan; 2] {
    [Plan::new(name), Plan::new(name).cuts("m")].map(|plan| plan.nodes(1).flags(&SMALL).flags(&PATIENT))
}

#[test]
fn a_flush_between_two_runs_is_undone() {
    for mut cluster in plans("resume").into_iter().map(Plan::start) {
        start_archive(&cluster).stop();
        let first = write_and_flush(&cluster);
        // The archive must go on from its own end, not from this backup.
        back_up(&cluster);
        drop(start_archive(&cluster));
        let second = write_and_flush(&cluster);
        cluster.stop(0);
        cluster.restart(0);
        start_archive(&cluster).stop();

        assert_eq!(names(&cluster).len(), 2);
        assert!(tool(&cluster, "backup verify PLACE", &[]).starts_with("complete and undamaged"));
        assert_eq!(
            tool(&cluster, "backup events PLACE", &["--allow-unarchived"]).matches("FLUSHALL removed 200 keys").count(),
            2
        );
        assert_eq!([&first, &second].map(|time| restored_keys(&cluster, time)), [200, 200]);
        tool(&cluster, "undo PLACE NODE --to", &[&first]);
        assert_eq!(query::<u64>(cluster.address(0), &["DBSIZE"]), 200);
    }
}

#[test]
fn money_adds_up_at_times_that_were_archived_after_splits_merges_and_a_failover() {
    let mut cluster = Plan::new("resume-bank").flags(&FILES).flags(&PATIENT).cuts("h,p").start();
    let bank = Bank::open(&cluster);
    drop(start_archive(&cluster));
    let (churn, mut states) = (Churn::start(&cluster.addresses(cluster.nodes()), cluster.scratch()), Vec::new());
    for _ in 0..4 {
        churn.forget_changes();
        churn.wait_for_changes(1);
        let (before, time) = (bank.done(), next_millisecond(&mut connect(cluster.address(0))));
        states.push((time, before..=bank.done() + CLIENTS));
    }
    drop(churn);
    let (all, leader) = (bank.close(), cluster.leader());
    cluster.kill(leader);
    cluster.restart(leader);
    start_archive(&cluster).stop();
    cluster.kill_all();

    assert_eq!(names(&cluster).len(), 1);
    for (time, expected) in &states {
        let transfers = audit(restore(&cluster, &["--to", time]).address());
        assert!(expected.contains(&transfers), "{time}: {transfers} transfers, not {expected:?}");
    }
    assert_eq!(audit(restore(&cluster, &[]).address()), all);
}

#[test]
fn the_writes_around_a_split_are_archived_after_it() {
    let cluster = Plan::new("resume-split").nodes(1).flags(&FILES).start();
    drop(start_archive(&cluster));
    let before = write_and_flush(&cluster);
    query::<()>(cluster.address(0), &["SET", "at the split", "1", "EX", "5000"]);
    split(cluster.address(0), "m");
    let after = write_and_flush(&cluster);
    // The archive must go on from its own end, not from this backup.
    back_up(&cluster);
    start_archive(&cluster).stop();

    assert!(tool(&cluster, "backup verify PLACE", &[]).starts_with("complete and undamaged"));
    let events = tool(&cluster, "backup events PLACE", &["--allow-unarchived"]);
    assert!(events.contains("FLUSHALL removed 201 keys") && !events.contains("GAP"));
    assert_eq!([&before, &after].map(|time| restored_keys(&cluster, time)), [200, 201]);
    tool(&cluster, "undo PLACE NODE --to", &[&after]);
    assert_eq!(query::<u64>(cluster.address(0), &["DBSIZE"]), 201);
}

#[test]
fn a_restart_after_a_split_leaves_no_gap() {
    let mut cluster = Plan::new("resume-split-restart").nodes(1).flags(&FILES).start();
    drop(start_archive(&cluster));
    let before = write_and_flush(&cluster);
    split(cluster.address(0), "m");
    cluster.stop(0);
    cluster.restart(0);
    back_up(&cluster);
    let after = write_and_flush(&cluster);
    start_archive(&cluster).stop();

    assert!(tool(&cluster, "backup verify PLACE", &[]).starts_with("complete and undamaged"));
    assert_eq!([&before, &after].map(|time| restored_keys(&cluster, time)), [200, 200]);
}

/// Ends the retention for the stopped archive, and writes until the node has discarded the log of all earlier writes.
fn discard_log(cluster: &Cluster) {
    query::<redis::Value>(cluster.address(0), &["KV.BACKUP", "KEEP", &path(cluster, "backups")]);
    let (mut connection, applied) = (connect(cluster.address(0)), cluster.raft(0).unwrap().applied);
    let mut byte = 0_u8;
    until("the log is truncated", || {
        byte = byte.wrapping_add(1);
        redis::cmd("SET").arg("large").arg(vec![byte; 500_000]).exec(&mut connection).unwrap();
        let read = redis::cmd("KV.BACKUP").arg(("ENTRIES", 1, applied)).exec(&mut connection);
        read.is_err_and(|error| error.code() == Some("GONE")).then_some(())
    });
}

#[test]
fn an_archiver_that_stands_still_lags_and_leaves_no_gap() {
    for cluster in plans("starved").into_iter().map(Plan::start) {
        let following = start_archive(&cluster);
        send(Signal::STOP, following.0.id());
        let time = write_and_flush(&cluster);
        // Ten times `log_bytes_max`, and four of the log's files.
        let mut connection = connect(cluster.address(0));
        for byte in 0..80_u8 {
            redis::cmd("SET").arg("large").arg(vec![byte; 500_000]).exec(&mut connection).unwrap();
        }
        send(Signal::CONT, following.0.id());
        assert!(!following.stop().contains("a new backup follows"));
        assert!(tool(&cluster, "backup verify PLACE", &[]).starts_with("complete and undamaged"));
        assert_eq!((names(&cluster).len(), restored_keys(&cluster, &time)), (1, 200));
    }
}

#[test]
fn each_gap_is_named_and_pushes_no_backup_out() {
    for cluster in plans("gaps").into_iter().map(Plan::start) {
        let good = back_up(&cluster);
        let (mut following, mut lost) = (start_archive(&cluster), Vec::new());
        for _ in 0..2 {
            following.stop();
            lost.push(write_and_flush(&cluster));
            discard_log(&cluster);
            following = start_archive_after_gap(&cluster);
            let status = tool(&cluster, "cluster status NODE", &[]);
            assert!(!status.contains("they fail"), "the new backup has ended the failure: {status}");
        }
        let status = || tool(&cluster, "cluster status NODE", &[]);
        let reported = until("the report", || Some(status()).filter(|said| said.matches("gap in").count() == 2));
        let (verified, listed) = (verify_with_gaps(&cluster), tool(&cluster, "backup list PLACE --allow-gap", &[]));
        assert!(verified.contains("has 2 gaps") && !verified.contains("complete"));
        for (gap, time) in reported.lines().filter_map(|line| line.strip_prefix("gap in the archive: from ")).zip(&lost)
        {
            let (from, to) = gap.split_once(" until ").unwrap();
            assert!((from..to).contains(&time.as_str()) && verified.contains(gap) && listed.contains(gap), "{gap}");
            let mut export = dstore(&["export", &path(&cluster, "backups"), &path(&cluster, "dump.rdb"), "--to", time]);
            refused(&run_to_end(&mut export, b""), "is not archived");
        }

        tool(&cluster, "backup PLACE NODE --keep 2", &[]);
        tool(&cluster, "backup PLACE NODE --keep 1 --keep-for 14d", &[]);
        let before = names(&cluster);
        assert_eq!((before.len(), &before[0]), (5, &good));
        // The last backup before the period stays.
        tool(&cluster, "backup PLACE NODE --keep-for 1ms", &[]);
        assert_eq!(names(&cluster)[0], before[4]);
        until("the gaps are gone with their backups", || {
            back_up(&cluster);
            (!status().contains("gap in")).then_some(())
        });
    }
}

#[test]
fn a_restored_cluster_and_an_older_copy_of_the_disk_begin_with_a_backup() {
    for mut cluster in plans("resume-other").into_iter().map(Plan::start) {
        let write = |cluster: &Cluster, count| {
            for _ in 0..count {
                query::<()>(cluster.address(0), &["INCR", "a"]);
            }
        };
        cluster.stop(0);
        run(Command::new("cp").arg("-a").arg(cluster.data(0)).arg(path(&cluster, "image")), b"");
        cluster.restart(0);
        let following = start_archive(&cluster);
        write(&cluster, 10);
        following.stop();
        let restored = restore(&cluster, &[]);
        Following(follow(&path(&cluster, "backups"), &restored.address().to_string())).stop();
        assert_eq!(names(&cluster).len(), 2);

        // The node uses the same indexes and terms again.
        cluster.kill(0);
        fs::remove_dir_all(cluster.data(0)).unwrap();
        fs::rename(path(&cluster, "image"), cluster.data(0)).unwrap();
        cluster.restart(0);
        write(&cluster, 30);
        start_archive_after_gap(&cluster).stop();
        assert_eq!(names(&cluster).len(), 3);
        assert_eq!(query::<u64>(restore(&cluster, &["--at", &names(&cluster)[2]]).address(), &["GET", "a"]), 30);
        let of_restored = names(&cluster).remove(1);
        tool(&cluster, "backup PLACE NODE --keep-for 1ms", &[]);
        assert_eq!(names(&cluster)[0], of_restored);
    }
}

#[test]
fn an_older_copy_of_the_disk_takes_no_backup_while_its_log_ends_before_the_previous_one() {
    for mut cluster in plans("resume-behind").into_iter().map(Plan::start) {
        cluster.stop(0);
        run(Command::new("cp").arg("-a").arg(cluster.data(0)).arg(path(&cluster, "image")), b"");
        cluster.restart(0);
        for _ in 0..100 {
            query::<()>(cluster.address(0), &["INCR", "a"]);
        }
        start_archive(&cluster).stop();
        cluster.kill(0);
        fs::remove_dir_all(cluster.data(0)).unwrap();
        fs::rename(path(&cluster, "image"), cluster.data(0)).unwrap();
        cluster.restart(0);
        let mut backup = dstore(&["backup", &path(&cluster, "backups"), "--connect", &cluster.address(0).to_string()]);
        refused(&run_to_end(&mut backup, b""), "use a new place");
    }
}

#[test]
fn the_archive_does_not_resume_across_a_recovery() {
    for plan in [Plan::new("resume-recovered"), Plan::new("resume-recovered").cuts("m")] {
        let mut cluster = plan.flags(&FILES).flags(&PATIENT).start();
        let ids = spread::ids(&cluster);
        start_archive(&cluster).stop();
        cluster.check();
        (1..3).for_each(|node| cluster.kill(node));
        spread::administer(&cluster, 0, &["recover", &ids[1], &ids[2], "--yes"]);
        // The second run continues the backup of the first.
        for _ in 0..2 {
            start_archive_after_gap(&cluster).stop();
            assert_eq!(names(&cluster).len(), 2);
        }
        assert!(verify_with_gaps(&cluster).contains("has 1 gap"));
    }
}
