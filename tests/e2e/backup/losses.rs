//! The loss of a node's disk, or of files in the place of the backups, never passes for success.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use dstore_e2e::refused;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{Dstore, run, run_to_end, until};
use dstore_testkit::scratch::Scratch;

use crate::backup::by_nodes::archive_field;
use crate::backup::ranges::{Following, path, query};
use crate::backup::{FILES, dstore, follow};

fn tool(words: &[&str]) -> Output {
    run_to_end(&mut dstore(words), b"")
}

/// The first file below `directory`.
fn first_file(directory: &Path) -> PathBuf {
    let entry = fs::read_dir(directory).unwrap().next().unwrap().unwrap().path();
    if entry.is_dir() { first_file(&entry) } else { entry }
}

/// A node with one range of keys, and one with several.
fn plans(name: &str) -> [Plan; 2] {
    [Plan::new(name), Plan::new(name).cuts("m")].map(|plan| plan.nodes(1).flags(&FILES))
}

#[test]
fn no_cluster_is_founded_on_a_used_place_and_a_restore_asks_which_cluster() {
    let scratch = Scratch::new("losses-disk");
    let (data, place) = (scratch.path().join("data"), scratch.path().join("backups").display().to_string());
    let start = || Dstore::on(&data).flags(&FILES).flags(&["--backup-to", &place]).start(&scratch);
    let restore = |more: &[&str]| tool(&[&["restore", &place, "--data-dir", data.to_str().unwrap()], more].concat());
    let wait_for_backups = |count: usize| {
        until("a backup", || {
            let listed = String::from_utf8(tool(&["backup", "list", &place]).stdout).unwrap();
            (listed.matches(" keys, ").count() == count).then_some(listed)
        })
    };
    let node = start().unwrap();
    query::<()>(node.address(), &["SET", "a", "first"]);
    wait_for_backups(1);
    run(&mut dstore(&["backup", &place, "--connect", &node.address().to_string()]), b"");
    drop(node);

    fs::remove_dir_all(&data).unwrap();
    let refusal = start().unwrap_err().stderr;
    assert!(refusal.contains("no new cluster is founded") && refusal.contains("dstore restore"), "{refusal}");
    assert!(restore(&[]).status.success());
    let node = start().unwrap();
    assert_eq!(query::<String>(node.address(), &["GET", "a"]), "first");
    let listed = wait_for_backups(3);
    query::<()>(node.address(), &["SET", "b", "second"]);
    run(&mut dstore(&["backup", &place, "--connect", &node.address().to_string()]), b"");
    drop(node);

    let ids = Vec::from_iter(listed.lines().map(|line| &line.split_once("cluster ").unwrap().1[..12]));
    for (id, keys) in [(ids[0], "restored: 1 keys"), (ids[2], "restored: 2 keys")] {
        fs::remove_dir_all(&data).unwrap();
        refused(&restore(&[]), &format!("--cluster {id}"));
        refused(&restore(&["--at", "2"]), "several clusters");
        assert!(String::from_utf8(restore(&["--cluster", id]).stdout).unwrap().contains(keys));
    }
}

#[test]
fn two_clusters_in_one_place_are_searched_apart_and_described_by_their_archives() {
    let clusters = plans("losses-two").map(Plan::start);
    let place = path(&clusters[0], "backups");
    let nodes = [0, 1].map(|at| clusters[at].address(0).to_string());
    let followers = nodes.each_ref().map(|node| Following(follow(&place, node)));
    for (cluster, keys) in clusters.iter().zip([&["a"][..], &["a", "z"]]) {
        // A transaction across ranges would be counted only a moment after its reply.
        let set_keys = || keys.iter().for_each(|&key| query::<()>(cluster.address(0), &["SET", key, "1"]));
        set_keys();
        query::<()>(cluster.address(0), &["FLUSHALL"]);
        set_keys();
    }
    for following in followers {
        following.stop();
    }
    let ids = clusters.each_ref().map(|cluster| cluster.info(0, "raft", "raft_cluster").unwrap());
    let events = |more: &[&str]| tool(&[&["backup", "events", &place, "--allow-unarchived"], more].concat());
    for (at, keys) in [(0, 1), (1, 2)] {
        let choice = format!("--cluster {} ({keys} keys at ", ids[at]);
        refused(&events(&[]), &choice);
        refused(&tool(&["restore", &place, "--data-dir", &path(&clusters[0], "restored")]), &choice);
        for flags in [["--cluster", &ids[at][..8]], ["--connect", &nodes[at]]] {
            let listed = String::from_utf8(events(&flags).stdout).unwrap();
            assert!(listed.contains(&format!("FLUSHALL removed {keys} keys")), "{listed}");
            assert_eq!((listed.matches("FLUSHALL").count(), listed.matches("GAP").count()), (1, 0), "{listed}");
        }
    }
}

#[test]
fn a_copy_without_the_end_of_the_archive_is_neither_verified_nor_restored() {
    for plan in plans("losses-tail") {
        let cluster = plan.start();
        let (place, copy, data) = (path(&cluster, "backups"), path(&cluster, "copy"), path(&cluster, "restored"));
        let following = Following(follow(&place, &cluster.address(0).to_string()));
        query::<()>(cluster.address(0), &["MSET", "a", "1", "z", "1"]);
        following.stop();
        let copy_without = |directories: &[&str]| {
            for old in [&copy, &data] {
                let _ = fs::remove_dir_all(old); // there is none at first
            }
            run(Command::new("cp").args(["-a", &place, &copy]), b"");
            directories.iter().for_each(|name| fs::remove_dir_all(Path::new(&copy).join(name)).unwrap());
        };
        let assert_noticed = |why: &str| {
            refused(&tool(&["backup", "verify", &copy]), why);
            refused(&tool(&["backup", "list", &copy]), why);
            refused(&tool(&["restore", &copy, "--data-dir", &data]), why);
            assert!(!Path::new(&data).exists());
            let accepted = tool(&["restore", &copy, "--data-dir", &data, "--allow-gap"]);
            assert!(
                accepted.status.success() && String::from_utf8_lossy(&accepted.stderr).contains(why),
                "{accepted:?}"
            );
            assert!(String::from_utf8_lossy(&accepted.stdout).contains("restored: 0 keys"), "{accepted:?}");
            assert!(tool(&["backup", "verify", &copy, "--allow-gap"]).status.success());
        };
        copy_without(&[]);
        assert!(run(&mut dstore(&["backup", "verify", &copy]), b"").starts_with("complete and undamaged"));
        // It looks like a frame that a crash has torn.
        fs::File::options()
            .write(true)
            .open(first_file(&Path::new(&copy).join("points")))
            .unwrap()
            .set_len(10)
            .unwrap();
        assert_noticed("has lost files");
        copy_without(&["points"]);
        assert_noticed("has lost files");
        copy_without(&["points", "ends"]);
        assert_noticed("has lost the record");
        copy_without(&["backups"]);
        refused(&tool(&["backup", "verify", &copy]), "there is no backup");
    }
}

#[test]
fn a_damaged_end_record_is_a_loss_that_can_be_accepted_and_hinders_no_removal() {
    let cluster = Plan::new("losses-record").nodes(1).flags(&FILES).start();
    let (place, data, node) = (path(&cluster, "backups"), path(&cluster, "restored"), cluster.address(0).to_string());
    let following = Following(follow(&place, &node));
    query::<()>(cluster.address(0), &["SET", "a", "1"]);
    following.stop();
    let said = run(&mut dstore(&["backup", &place, "--connect", &node]), b"");
    let (newest, _) = said.split_once(": ").unwrap();
    let record = first_file(&Path::new(&place).join("ends"));
    let why = format!("{} is damaged", record.file_name().unwrap().display());
    for content in [Vec::new(), vec![b'0'; 10_000]] {
        fs::write(&record, content).unwrap();
        refused(&tool(&["backup", "verify", &place]), &why);
        refused(&tool(&["restore", &place, "--data-dir", &data]), &why);
    }
    run(&mut dstore(&["backup", "remove", &place, newest]), b"");
    assert!(run(&mut dstore(&["backup", "verify", &place, "--allow-gap"]), b"").starts_with("incomplete"));
    let restored = run(&mut dstore(&["restore", &place, "--data-dir", &data, "--allow-gap"]), b"");
    assert!(restored.contains("restored: 1 keys"), "{restored}");
    let exported = tool(&["export", &place, &path(&cluster, "export.rdb"), "--allow-gap"]);
    assert!(exported.status.success() && String::from_utf8_lossy(&exported.stderr).contains(&why), "{exported:?}");
}

#[test]
fn the_end_of_an_older_releases_archive_is_unknown_and_that_is_no_failure() {
    let scratch = Scratch::new("losses-older");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/98191cd9/backup.tar.xz");
    run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(scratch.path()), b"");
    let said = run(dstore(&["backup", "verify"]).arg(scratch.path().join("backup")), b"");
    assert!(said.starts_with("undamaged") && said.contains("cannot tell"), "{said}");
}

/// Deletes these entries of the place, or all, and waits for the warning and for a new backup.
fn lose_files(cluster: &Cluster, names: Option<&[&str]>) {
    let earliest_ms = |cluster: &Cluster| archive_field(cluster, 0, "earliest_ms")?.parse::<u64>().ok();
    let backups = |cluster: &Cluster| cluster.stderr(0).matches(" is stored, with ").count();
    let (place, before) = (PathBuf::from(path(cluster, "backups")), backups(cluster));
    for entry in fs::read_dir(&place).unwrap().map(Result::unwrap) {
        if names.is_none_or(|names| names.iter().any(|name| entry.file_name() == *name)) {
            // A rename is atomic, while the archiver may write into a directory that is being deleted.
            fs::rename(entry.path(), path(cluster, &format!("lost-{before}-{}", entry.file_name().display()))).unwrap();
        }
    }
    cluster.wait("a new backup", |cluster| (backups(cluster) > before).then_some(()));
    cluster.wait("the status promises it", |cluster| earliest_ms(cluster).filter(|ms| *ms > 0));
    let status = tool(&["cluster", "status", "--connect", &cluster.address(0).to_string()]);
    assert!(String::from_utf8_lossy(&status.stdout).contains("the place has lost files"), "{status:?}");
    assert!(!status.status.success() && String::from_utf8_lossy(&status.stdout).contains("degraded: the backups"));
}

#[test]
fn a_place_that_loses_its_files_gets_a_warning_and_a_new_backup() {
    for plan in plans("losses-emptied") {
        let mut cluster = plan.start();
        let (place, data) = (path(&cluster, "backups"), path(&cluster, "restored"));
        query::<()>(cluster.address(0), &["MSET", "a", "1", "z", "1"]);
        cluster.kill_all();
        cluster.add_flags(0, &["--backup-to", &place]);
        cluster.start_all();
        let earliest =
            cluster.wait("a backup", |cluster| archive_field(cluster, 0, "earliest_ms").filter(|ms| ms != "0"));
        lose_files(&cluster, Some(&["chunks"]));
        lose_files(&cluster, None);
        assert_ne!(archive_field(&cluster, 0, "earliest_ms"), Some(earliest));
        query::<()>(cluster.address(0), &["SET", "last", "1"]);
        until("the last write is archived", || {
            let _ = fs::remove_dir_all(&data); // there is none at first
            run(&mut dstore(&["restore", &place, "--data-dir", &data]), b"").contains("restored: 3 keys").then_some(())
        });
        assert_eq!(cluster.stop(0), Some(0));
        assert!(run(&mut dstore(&["backup", "verify", &place]), b"").starts_with("complete and undamaged"));
    }
}
