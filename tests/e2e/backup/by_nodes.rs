//! With `backup_to`, the nodes take the backups and keep the archive themselves.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; the programs' output is printed

use std::process::Command;

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::{Cluster, Plan, write_secret};
use dstore_testkit::process::{Dstore, SMALL, run, run_to_end, until};
use dstore_testkit::ranges::split;
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

use crate::backup::ranges::{Bank, CLIENTS, PATIENT, audit, next_point, path, query, restore};
use crate::backup::{FILES, dstore, next_millisecond};

/// Gives all nodes `backup_to` and further flags, from their next start on.
fn turn_on(cluster: &mut Cluster, more: &[&str]) {
    let place = path(cluster, "backups");
    for node in cluster.nodes() {
        cluster.add_flags(node, &["--backup-to", &place]);
        cluster.add_flags(node, more);
    }
}

/// A field of the first archive in `INFO persistence`.
pub(super) fn archive_field(cluster: &Cluster, via: usize, field: &str) -> Option<String> {
    cluster.info(via, "persistence", &format!("dstore_archive0_{field}"))
}

/// Waits until a node archives, and returns that node. All nodes must be up.
fn archiving_node(cluster: &Cluster) -> usize {
    cluster.wait("a node archives", |cluster| {
        archive_field(cluster, 0, "earliest_ms").filter(|ms| ms != "0")?;
        let holder = archive_field(cluster, 0, "node")?;
        cluster.nodes().find(|node| cluster.id(*node) == holder)
    })
}

fn backup_tool(cluster: &Cluster, subcommand: &str) -> String {
    run(&mut dstore(&["backup", subcommand, &path(cluster, "backups")]), b"")
}

#[test]
fn the_archive_outlives_its_node_and_a_restart_of_all() {
    let mut cluster = Plan::new("by-nodes").flags(&FILES).flags(&PATIENT).cuts("h,p").start();
    turn_on(&mut cluster, &[]);
    cluster.kill_all();
    cluster.start_all();
    let bank = Bank::open(&cluster);
    let killed = archiving_node(&cluster);
    cluster.kill(killed);
    let (before, other) = (bank.done(), cluster.address(cluster.others(killed)[0]));
    until("transfers that nobody archives", || (bank.done() > before + 20).then_some(()));
    let (least, unarchived) = (bank.done(), next_millisecond(&mut connect(other)));
    let most = bank.done() + CLIENTS;
    cluster.kill_all();
    let acknowledged = bank.fail();
    cluster.start_all();

    // A node that stops hands the lease over.
    let stopped = archiving_node(&cluster);
    assert_eq!(cluster.stop(stopped), Some(0));
    let other = cluster.others(stopped)[0];
    let successor = cluster.wait("another node archives", |cluster| {
        let holder = archive_field(cluster, other, "node")?;
        cluster.others(stopped).into_iter().find(|node| cluster.id(*node) == holder)
    });
    cluster.restart(stopped);
    next_point(&cluster);
    assert_eq!(archiving_node(&cluster), successor);
    cluster.kill_all();

    assert!(backup_tool(&cluster, "verify").starts_with("complete and undamaged"));
    assert_eq!(backup_tool(&cluster, "list").lines().count(), 1);
    let transfers = audit(restore(&cluster, &["--to", &unarchived]).address());
    assert!((least..=most).contains(&transfers), "{transfers} transfers, not from {least} to {most}");
    let transfers = audit(restore(&cluster, &[]).address());
    assert!((acknowledged..=acknowledged + CLIENTS).contains(&transfers), "{transfers}, not {acknowledged}");
}

#[test]
fn a_single_node_archives_whatever_its_clients_need_to_get_in() {
    let scratch = Scratch::new("by-nodes-tls");
    let file = |name: &str| scratch.path().join(name).display().to_string();
    run(&mut dstore(&["cert", &file("tls")]), b"");
    write_secret(&scratch, "key", &"0123456789abcdef".repeat(4));
    write_secret(&scratch, "password", "first");
    let node = Dstore::on(&scratch.directory("data"))
        .flags(&SMALL)
        .flags(&["--tls-listen", "127.0.0.1:0", "--tls-auth-clients", "no", "--requirepass-file", &file("password")])
        .flags(&["--tls-cert-file", &file("tls/node.crt"), "--tls-key-file", &file("tls/node.key")])
        .flags(&["--backup-to", &file("backups"), "--backup-key-file", &file("key")]);
    let node = node.start(&scratch).unwrap();
    let cli = |(user, password): (&str, &str), words: &str| {
        let mut command = Command::new("redis-cli");
        command.args(["-p", &node.port(), "--tls", "--cacert", &file("tls/ca.crt"), "--user", user]);
        let output = run_to_end(command.env("REDISCLI_AUTH", password).args(words.split(' ')), b"");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    };
    let (default, admin) = (("default", "first"), ("admin", "second"));
    until("the first backup", || cli(default, "LASTSAVE").parse::<u64>().ok().filter(|seconds| *seconds > 0));
    assert_eq!(cli(default, "ACL SETUSER admin on >second ~* +@all"), "OK");
    assert_eq!(cli(admin, "ACL SETUSER default off resetpass -@all resetkeys"), "OK");
    assert_eq!(cli(admin, "CLIENT LIST").lines().count(), 1, "the archiver is no client");
    assert!(cli(admin, "CONFIG SET backup_to /elsewhere").starts_with("ERR"));
    assert_eq!(cli(admin, "SET saved 1"), "OK");
    assert_eq!(cli(admin, "BGSAVE"), "Background saving started");
    until("BGSAVE ends", || cli(admin, "INFO persistence").contains("rdb_bgsave_in_progress:0").then_some(()));
    assert_eq!(cli(admin, "SET last 2"), "OK");
    assert!(node.stop().success());

    let place = [&file("backups"), "--key-file", &file("key")];
    let listed = run(dstore(&["backup", "list"]).args(place), b"");
    assert!(listed.lines().count() == 2 && listed.lines().last().unwrap().contains(" 1 keys"), "{listed}");
    refused(&run_to_end(&mut dstore(&["backup", "list", place[0]]), b""), "are encrypted");
    let restored = run(dstore(&["restore", "--data-dir", &file("restored")]).args(place), b"");
    assert!(restored.contains("restored: 2 keys"), "the last write is archived at the stop: {restored}");
}

#[test]
fn backups_are_taken_and_removed_on_schedule_and_the_archive_goes_on_after_the_first_split() {
    let mut cluster = Plan::new("by-nodes-schedule").nodes(1).flags(&FILES).prepare();
    turn_on(&mut cluster, &["--backup-every", "1s", "--backup-keep-for", "1s"]);
    cluster.start_all();
    archiving_node(&cluster);
    query::<()>(cluster.address(0), &["MSET", "a", "1", "z", "1"]);
    split(cluster.address(0), "m");
    let removed = |cluster: &Cluster| cluster.stderr(0).matches("backups: removed").count();
    let before = removed(&cluster);
    cluster.wait("old backups are removed", |cluster| (removed(cluster) >= before + 2).then_some(()));
    query::<()>(cluster.address(0), &["SET", "last", "1"]);
    assert_eq!(cluster.stop(0), Some(0));
    assert!(backup_tool(&cluster, "verify").contains("undamaged"));
    assert!(backup_tool(&cluster, "list").lines().count() <= 4);
    assert_eq!(query::<u64>(restore(&cluster, &[]).address(), &["DBSIZE"]), 3);
}

#[test]
fn a_backup_by_hand_outlives_those_of_the_nodes_but_keeps_no_archive() {
    for plan in [Plan::new("by-nodes-by-hand"), Plan::new("by-nodes-by-hand").cuts("m")] {
        let mut cluster = plan.nodes(1).flags(&FILES).start();
        turn_on(&mut cluster, &["--backup-every", "1s", "--backup-keep-for", "1s"]);
        cluster.kill_all();
        cluster.start_all();
        archiving_node(&cluster);
        query::<()>(cluster.address(0), &["SET", "a", "old"]);
        // The nodes may be removing backups at this moment, and then the place is locked.
        let mut by_hand = dstore(&["backup", &path(&cluster, "backups"), "--connect", &cluster.address(0).to_string()]);
        let said = until("the backup", || {
            Some(run_to_end(&mut by_hand, b"")).filter(|it| it.status.success()).map(|it| it.stdout)
        });
        let name = String::from_utf8(said).unwrap().lines().last().unwrap().split_once(": ").unwrap().0.to_owned();
        // Values that cannot be compressed, and fill more than two files of the archive.
        let (mut connection, mut random) = (connect(cluster.address(0)), Random(seed()));
        for _ in 0..10 {
            let value = Vec::from_iter((0..125_000).flat_map(|_| random.below(u64::MAX).to_le_bytes()));
            redis::cmd("SET").arg("a").arg(value).exec(&mut connection).unwrap();
        }
        query::<()>(cluster.address(0), &["SET", "a", "new"]);
        let (time, place) = (next_millisecond(&mut connection), cluster.scratch().path().join("backups"));
        until("the archive of those values is removed", || {
            query::<()>(cluster.address(0), &["SET", "a", "new"]);
            let listed = run_to_end(&mut dstore(&["backup", "list", &path(&cluster, "backups")]), b"").stdout;
            let listed = String::from_utf8(listed).unwrap();
            let from = listed.lines().nth(1)?.split_once("restorable from ")?.1;
            (*from > *time && listed.lines().next()?.ends_with("no log is archived after it")).then_some(())
        });
        assert_eq!(cluster.stop(0), Some(0));

        assert!(backup_tool(&cluster, "list").starts_with(&name));
        assert!(backup_tool(&cluster, "verify").starts_with("complete and undamaged"));
        let events = ["backup", "events", &path(&cluster, "backups"), "--allow-unarchived"];
        assert!(!run(&mut dstore(&events), b"").contains("GAP"));
        assert_eq!(query::<String>(restore(&cluster, &["--at", &name]).address(), &["GET", "a"]), "old");
        assert_eq!(query::<String>(restore(&cluster, &[]).address(), &["GET", "a"]), "new");
        run(&mut dstore(&["backup", "remove", &path(&cluster, "backups"), &name]), b"");
        assert_eq!(std::fs::read_dir(place.join("standalone")).unwrap().count(), 0);
    }
}

#[test]
fn a_directory_must_be_shared_or_belong_to_a_named_node() {
    let mut cluster = Plan::new("by-nodes-unshared").flags(&FILES).prepare();
    let own = Vec::from_iter(cluster.nodes().map(|node| path(&cluster, &format!("backups{node}"))));
    // One machine cannot give each process another directory under the same path, so the paths differ.
    cluster.nodes().for_each(|node| cluster.add_flags(node, &["--backup-to", &own[node]]));
    cluster.start_all();
    cluster.wait("the status says why there is no backup", |cluster| {
        let status = run_to_end(&mut dstore(&["cluster", "status", "--connect", &cluster.address(0).to_string()]), b"");
        String::from_utf8_lossy(&status.stdout).contains("the directory is not shared").then_some(())
    });
    let has_backups = |node: usize| std::path::Path::new(&own[node]).join("backups").exists();
    assert!(!cluster.nodes().any(has_backups));

    cluster.kill_all();
    let named = cluster.peer(1).to_string();
    cluster.nodes().for_each(|node| cluster.add_flags(node, &["--backup-node", &named]));
    cluster.start_all();
    until("the named node takes a backup", || has_backups(1).then_some(()));
    assert!(!has_backups(0) && !has_backups(2));
}

#[test]
fn a_place_that_fails_stops_no_node() {
    let mut cluster = Plan::new("by-nodes-failing").nodes(1).flags(&FILES).prepare();
    let foreign = cluster.scratch().directory("backups").join("thesis.txt");
    std::fs::write(&foreign, "years of work").unwrap();
    turn_on(&mut cluster, &[]);
    cluster.start_all();
    let failure =
        cluster.wait("the failure", |cluster| archive_field(cluster, 0, "failure").filter(|it| !it.is_empty()));
    assert!(failure.contains("has no backups"), "{failure}");
    query::<()>(cluster.address(0), &["SET", "a", "1"]);
    assert_eq!((cluster.stop(0), foreign.exists()), (Some(0), true));
}

#[test]
fn a_bad_setting_is_refused_at_the_start() {
    let scratch = Scratch::new("by-nodes-refused");
    let file = write_secret(&scratch, "file", "too short").display().to_string();
    let directory = scratch.path().join("backups").display().to_string();
    for (flags, expected) in [
        (&["--backup-to", "gs://bucket"][..], "s3://BUCKET/PREFIX"),
        (&["--backup-to", "s3:///prefix"], "the bare name of a bucket"),
        (&["--backup-to", "s3://user:hunter2@bucket"], "the bare name of a bucket"),
        (&["--backup-to", &file], "is not a directory"),
        (&["--backup-to", &directory, "--backup-key-file", &file], "backup_key_file"),
    ] {
        // Should a node start after all, it must not look for a bucket or for credentials anywhere.
        let mut command = Dstore::on(&scratch.path().join("data")).flags(flags).command();
        let output = run_to_end(
            command.env_clear().env("AWS_ENDPOINT_URL", "none").env("AWS_EC2_METADATA_DISABLED", "true"),
            b"",
        );
        refused(&output, expected);
        assert!(!String::from_utf8_lossy(&output.stderr).contains("hunter2"));
    }
}
