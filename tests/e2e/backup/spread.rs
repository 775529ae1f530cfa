//! Backup, restore and recovery of a cluster whose nodes hold only some of the ranges.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; what the tools say is printed

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use dstore_e2e::{connect, refused};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, Server, Signal, run, run_to_end, send, until};
use dstore_testkit::{ranges, spread};

use crate::backup::ranges::{
    ACCOUNTS, Bank, CLIENTS, Following, PATIENT, audit, back_up, evict_by_index, next_point, path, query, restore,
};
use crate::backup::{FILES, dstore, follow, follow_allowing_gap, next_millisecond};
use crate::cluster::ranges::Closing;

const CONSENT: &str = "--i-know-that-writes-may-be-lost";

/// Four nodes with three ranges, which move only by hand.
fn start(name: &str) -> Cluster {
    let cluster = spread::start(Plan::new(name).nodes(4).flags(&FILES).flags(&PATIENT), "h,p");
    spread::administer(&cluster, 0, &["placement", "--pause"]);
    cluster
}

/// Moves the range at this place in the order of keys to all of the first four nodes but one.
fn keep_away(cluster: &Cluster, at: usize, node: usize) {
    let (ids, from) = (spread::ids(cluster), cluster.id(node));
    let range = spread::wait(cluster, 0, "the range rests", |ranges| ranges[at].has_three_of(&ids)).remove(at);
    if range.has(&from) {
        spread::move_replica(cluster, 0, range.id, &from, ids.iter().find(|id| !range.has(id)).unwrap());
    }
    spread::wait(cluster, 0, "the range has moved", |ranges| !ranges[at].has(&from));
}

fn node(cluster: &Cluster, data: &str, flags: &[&str]) -> Dstore {
    Dstore::on(Path::new(data)).flags(&FILES).flags(&["--cluster-secret-file", &path(cluster, "secret")]).flags(flags)
}

fn peer_address() -> String {
    format!("127.0.0.1:{}", free_ports(1)[0])
}

/// Starts the first directory, lets the others join, and waits until each range has its copies.
fn assemble(cluster: &Cluster, directories: &[String]) -> Vec<Server> {
    let first = peer_address();
    let mut nodes = vec![
        node(cluster, &directories[0], &["--peer-listen", &first, "--replicas", "3", "--placement-paused", "true"])
            .start(cluster.scratch())
            .unwrap(),
    ];
    for data in &directories[1..] {
        nodes.push(
            node(cluster, data, &["--peer-listen", &peer_address(), "--join", &first])
                .start(cluster.scratch())
                .unwrap(),
        );
    }
    let secret = path(cluster, "secret");
    run(&mut dstore(&["cluster", "placement", "--resume", "--peer", &first, "--cluster-secret-file", &secret]), b"");
    until("all copies", || {
        let listed = run(&mut ranges::command(&[nodes[0].address()], &["ranges", "--json"]), b"");
        let rows: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
        rows.iter()
            .all(|row| row["state"] == "active" && row["replicas"].as_array().unwrap().len() == nodes.len().min(3))
            .then_some(())
    });
    nodes
}

#[test]
fn money_adds_up_in_backups_and_the_archive_has_no_gap_while_replicas_move() {
    let mut cluster = start("backup-moves");
    let (backups, bank) = (path(&cluster, "backups"), Bank::open(&cluster));
    let (following, mut states) = (Following(follow(&backups, &cluster.address(0).to_string())), Vec::new());
    // In the end, each node has dropped each range.
    for (round, flag) in ["--to", "--at", "--to", "--at"].into_iter().enumerate() {
        (0..3).for_each(|at| keep_away(&cluster, at, (round + at) % 4));
        let before = bank.done();
        let state = if flag == "--to" { next_point(&cluster) } else { back_up(&cluster) };
        states.push((flag, state, before..=bank.done() + CLIENTS));
    }
    run(&mut ranges::command(&[cluster.address(0)], &["merge", "p"]), b"");
    let all = bank.close();
    assert!(!following.stop().contains("a new backup follows"));
    // The dialogue of a program that knows only one range. Node 3 lacks range 1.
    for words in [&["RANGES"][..], &["BEGIN", "1", "0"], &["LOG", "1", "1"]] {
        let error = redis::cmd("KV.BACKUP").arg(words).exec(&mut connect(cluster.address(3))).unwrap_err();
        assert!(error.to_string().contains("use a newer `dstore backup`"), "{error}");
    }
    cluster.kill_all();

    run(&mut dstore(&["backup", "verify", &backups]), b"");
    for (flag, state, expected) in &states {
        let transfers = audit(restore(&cluster, &[flag, state]).address());
        assert!(expected.contains(&transfers), "{flag} {state}: {transfers} transfers, not {expected:?}");
    }
    assert_eq!(audit(restore(&cluster, &[]).address()), all);
}

#[test]
fn the_archive_has_the_log_that_the_cluster_has_dropped_during_its_backup() {
    let cluster = start("backup-spool");
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    // With a full output, the program stands still between its backup and its archive.
    let (mut output, said) = UnixStream::pair().unwrap();
    output.set_nonblocking(true).unwrap();
    while output.write(b"\n").is_ok() {}
    output.set_nonblocking(false).unwrap();
    let words = ["backup", &backups, "--connect", &address.to_string(), "--follow"];
    let mut following = Following(dstore(&words).stdout(OwnedFd::from(output)).spawn().unwrap());
    let listed = || String::from_utf8(run_to_end(&mut dstore(&["backup", "list", &backups]), b"").stdout).unwrap();
    until("the backup", || listed().contains(" keys").then_some(()));

    let (tip, _): (String, String) = query(address, &["KV.BACKUP", "TIP", "1", "0", "0"]);
    let bank = Bank::open(&cluster);
    ranges::split(address, "b");
    // The nodes would keep the log for the archive, and a move back would wait for it.
    let end_retention = || query::<redis::Value>(address, &["KV.BACKUP", "KEEP", &backups]);
    let has_moved = AtomicBool::new(false);
    thread::scope(|scope| {
        let _closing = Closing(&has_moved);
        scope.spawn(|| {
            while !has_moved.load(Ordering::Relaxed) {
                end_retention();
                thread::sleep(Duration::from_millis(100));
            }
        });
        (0..4).for_each(|node| (0..2).for_each(|at| keep_away(&cluster, at, node)));
        run(&mut ranges::command(&[address], &["merge", "b"]), b"");
    });
    let all = bank.close();
    let entries = redis::cmd("KV.BACKUP").arg(&["ENTRIES", "1", &tip]).clone();
    let is_kept = || matches!(entries.query(&mut connect(address)), Ok(redis::Value::BulkString(_)));
    until("no node has the log", || {
        end_retention();
        (!is_kept()).then_some(())
    });

    let mut said = BufReader::new(said).lines().map(Result::unwrap);
    assert!(said.any(|line| line.starts_with("archiving")));
    send(Signal::TERM, following.0.id());
    let said = Vec::from_iter(said).join("\n");
    assert!(following.0.wait().unwrap().success() && !said.contains("a new backup follows"), "{said}");
    assert_eq!(audit(restore(&cluster, &[]).address()), all);
}

/// Waits until `--follow` is connected to all nodes. Returns the one that it reads from.
fn wait_for_spares(cluster: &Cluster) -> usize {
    until("the program has spare connections", || {
        let clients: String = query(cluster.address(0), &["CLIENT", "LIST"]);
        let has = |node, command| {
            let address = format!("laddr={} ", cluster.address(node));
            clients.lines().any(|line| line.contains(command) && line.contains(&address))
        };
        let relay = cluster.nodes().find(|node| has(*node, "cmd=kv.backup"))?;
        cluster.nodes().all(|node| node == relay || has(node, "cmd=ping")).then_some(relay)
    })
}

#[test]
fn the_archiver_waits_for_the_only_node_with_a_piece_of_the_log() {
    let mut cluster = Plan::new("backup-piece").flags(&FILES).flags(&["--replicas", "1"]).start();
    ranges::split(cluster.address(0), "m");
    let is_single = |range: &spread::Range| range.is_at_rest && range.voters.len() == 1 && range.learners.is_empty();
    spread::wait(&cluster, 0, "each range has one copy", |ranges| ranges.iter().all(is_single));
    spread::administer(&cluster, 0, &["placement", "--pause"]);
    let (ids, address, backups) = (spread::ids(&cluster), cluster.address(0), path(&cluster, "backups"));
    let move_to = |cluster: &Cluster, at: usize, node: usize| {
        let range = spread::wait(cluster, 0, "the range rests", |ranges| is_single(&ranges[at])).remove(at);
        if !range.has(&ids[node]) {
            spread::move_replica(cluster, 0, range.id, &range.voters[0], &ids[node]);
        }
    };
    move_to(&cluster, 0, 0);
    move_to(&cluster, 1, 2);
    Following(follow(&backups, &address.to_string())).stop();
    query::<()>(address, &["SET", "z", "on the old node"]);
    let time = next_millisecond(&mut connect(address));
    move_to(&cluster, 1, 1);
    query::<()>(address, &["SET", "z", "on the new node"]);
    cluster.kill(2);

    let mut follow = dstore(&["backup", &backups, "--connect", &address.to_string(), "--follow"]);
    let mut following = Following(follow.stdout(Stdio::piped()).spawn().unwrap());
    let lines = BufReader::new(following.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let mut lines = lines.inspect(|line| assert!(!line.contains("a new backup follows"), "{line}"));
    // The program changes between the two nodes. With its third failure, it has asked one of them again.
    assert!(lines.by_ref().filter(|line| line.contains("a node does not answer")).nth(2).is_some());
    cluster.restart(2);
    assert!(lines.any(|line| line.starts_with("archiving")));
    following.stop();
    assert_eq!(query::<String>(restore(&cluster, &["--to", &time]).address(), &["GET", "z"]), "on the old node");
}

#[test]
fn a_torn_transaction_needs_consent_and_a_recovery_begins_a_new_backup() {
    let mut cluster = spread::start(Plan::new("backup-torn").flags(&FILES), "m");
    (0..2).for_each(|_| _ = spread::join_empty(&mut cluster));
    let (ids, lost) = (spread::ids(&cluster), spread::list(&cluster, 0)[1].id);
    (0..2).for_each(|node| spread::move_replica(&cluster, 0, lost, &ids[node], &ids[node + 3]));
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    query::<()>(address, &["MSET", "a", "1", "z", "1"]);
    let mut following = Following(follow_allowing_gap(&backups, &address.to_string()));
    wait_for_spares(&cluster);
    send(Signal::STOP, following.0.id());
    query::<()>(address, &["MSET", "a", "2", "z", "2"]);
    query::<()>(address, &["INCR", "a"]);
    (2..5).for_each(|node| cluster.kill(node));
    send(Signal::CONT, following.0.id());
    let mut lines = BufReader::new(following.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("behind since") && !line.contains("ranges 1,")));

    let refusal = run_to_end(&mut dstore(&["restore", &backups, "--data-dir", &path(&cluster, "torn")]), b"");
    refused(&refusal, &format!("lacks its part in range {lost}, and wrote db0 \"a\""));
    let values = |flags: &[&str]| query::<(u64, Option<u64>)>(restore(&cluster, flags).address(), &["MGET", "a", "z"]);
    assert_eq!(values(&["--i-know-that-transactions-are-torn"]), (3, Some(1)));

    spread::administer(&cluster, 0, &["recover", &ids[2], &ids[3], &ids[4], "--give-up", &lost.to_string(), "--yes"]);
    assert!(
        lines.any(|line| line.contains("a range was recovered")) && lines.any(|line| line.starts_with("archiving"))
    );
    query::<()>(address, &["INCR", "a"]);
    following.stop();
    run(&mut dstore(&["backup", "verify", &backups, "--allow-gap"]), b"");
    assert_eq!(values(&[]), (4, None));
    assert_eq!(values(&["--to", String::from_utf8_lossy(&refusal.stderr).split('\'').nth(1).unwrap()]), (1, Some(1)));
}

#[test]
fn the_archive_goes_on_without_its_node_the_library_and_a_range() {
    let mut cluster = spread::start(Plan::new("backup-behind").nodes(4).flags(&FILES), "h,p");
    spread::administer(&cluster, 0, &["placement", "--pause"]);
    let backups = path(&cluster, "backups");
    query::<()>(cluster.address(0), &["MSET", "a", "0", "i", "0", "q", "7", "a-ttl", ""]);
    let mut following = Following(follow(&backups, &cluster.address(0).to_string()));
    next_point(&cluster);
    let relay = wait_for_spares(&cluster);
    // All four nodes vote in the library and the system range. Only the last range is on both nodes that die.
    let (other, survivor) = ((relay + 1) % 4, (relay + 2) % 4);
    [relay, other, survivor].into_iter().enumerate().for_each(|(at, node)| keep_away(&cluster, at, node));
    let (lost, mut client) = (spread::list(&cluster, 0)[2].id, connect(cluster.address(survivor)));
    redis::cmd("GET").arg("a").exec(&mut client).unwrap();
    next_point(&cluster);
    cluster.kill(relay);
    cluster.kill(other);
    let mut lines = BufReader::new(following.0.stdout.as_mut().unwrap())
        .lines()
        .map(Result::unwrap)
        .inspect(|line| println!("{line}"));
    let behind = format!("ranges 2, {lost} are behind");

    // Transactions between the healthy ranges go on while the partial points are taken.
    let mut count = 0;
    let mut write = |client: &mut redis::Connection| {
        count += 1;
        redis::cmd("MSET").arg(("a", count, "i", count)).exec(client).is_ok().then_some(count)
    };
    let acknowledged = until("the healthy ranges serve", || write(&mut client));
    until("that write is finished", || write(&mut client));
    let now = next_millisecond(&mut client);
    let partial = until("a later partial point", || {
        (0..20).for_each(|_| _ = write(&mut client));
        let note = String::from_utf8(run_to_end(&mut dstore(&["backup", "list", &backups]), b"").stderr).unwrap();
        let time = note.split_once("until ")?.1.split_once(" UTC")?.0;
        (note.contains(&behind) && *time > *now).then(|| time.to_owned())
    });
    assert!(lines.any(|line| line.contains(&behind)));
    let values = |node: Server| query::<(u64, u64, u64)>(node.address(), &["MGET", "a", "i", "q"]);
    let data = path(&cluster, "newest");
    for words in [&["restore", &backups, "--data-dir", &data][..], &["backup", "verify", &backups]] {
        refused(&run_to_end(&mut dstore(words), b""), "--allow-gap");
    }
    let said = run(&mut dstore(&["restore", &backups, "--data-dir", &data, "--allow-gap"]), b"");
    assert!(said.contains(&format!("range {lost} (from db0 \"p\" to the end) ends earlier")), "{said}");
    for node in [
        node(&cluster, &data, &[]).start(cluster.scratch()).unwrap(),
        restore(&cluster, &["--to", &partial, "--allow-gap"]),
    ] {
        let (a, i, q) = values(node);
        assert!(a >= acknowledged && a == i && q == 7, "{a} {i} {q}");
    }
    assert_eq!(values(restore(&cluster, &["--to", said.split('\'').nth(1).unwrap()])), (0, 0, 7));

    cluster.restart(relay);
    cluster.restart(other);
    until("all ranges serve", || redis::cmd("MSET").arg(("a", 1, "i", 2, "q", 3)).exec(&mut client).ok());
    assert!(lines.any(|line| line.contains("all ranges have caught up")));
    assert!(!following.stop().contains("a new backup follows"));
    // An archive with more entries of the first term than the log has.
    for word in ["TIP", "ENTRIES"] {
        let error = redis::cmd("KV.BACKUP").arg((word, lost, 1_000_000, 1)).exec(&mut client).unwrap_err();
        assert_eq!(error.code(), Some("DIVERGED"));
    }
    cluster.kill_all();
    run(&mut dstore(&["backup", "verify", &backups]), b"");
    assert_eq!(values(restore(&cluster, &[])), (1, 2, 3));
}

#[test]
fn a_frozen_range_outlives_its_replica_and_is_read_through_a_node_without_any() {
    let mut cluster = start("backup-frozen");
    let empty = spread::join_empty(&mut cluster);
    query::<()>(cluster.address(0), &["SET", "a", "before the point"]);
    let (mut owner, mut reader) = (connect(cluster.address(empty)), connect(cluster.address(empty)));
    let step = |word: &str| redis::cmd("KV.BACKUP").arg(word).clone();
    let backup: Vec<String> = step("OPEN").query(&mut owner).unwrap();
    type Row = (u64, Vec<u8>, u64);
    let point: (u64, Row, Row, Row, Row) = step("POINT").query(&mut owner).unwrap();
    let (_, _, index) = [point.1, point.2, point.3, point.4].into_iter().find(|row| row.0 == 1).unwrap();
    query::<()>(cluster.address(0), &["SET", "a", "later"]);
    (0..4).for_each(|node| keep_away(&cluster, 0, node));

    let read = |index: u64| step("READ").arg(&backup).arg(1).arg(index).clone();
    assert!(read(index + 1000).exec(&mut reader).is_err());
    read(index).exec(&mut reader).unwrap();
    let chunks = std::iter::from_fn(|| step("NEXT").query::<Option<Vec<u8>>>(&mut reader).unwrap());
    assert!(String::from_utf8_lossy(&Vec::from_iter(chunks.flatten())).contains("before the point"));
    drop(owner);
    until("the release", || read(index).exec(&mut reader).err());
}

#[test]
fn a_backup_begins_again_when_the_nodes_with_its_ranges_restart() {
    let mut cluster = start("backup-restart");
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    let fill = "for n = 1, 100 do redis.call('set', ARGV[1] .. n, string.rep('x', 5000)) end";
    for prefix in ["a", "i", "q"].iter().flat_map(|letter| (0..8).map(move |block| format!("{letter}{block}:"))) {
        query::<()>(address, &["EVAL", fill, "0", &prefix]);
    }
    let mut taking = dstore(&["backup", &backups, "--connect", &address.to_string(), "--rate", "2MiB"]);
    let taking = taking.stdout(Stdio::piped()).spawn().unwrap();
    until("the first chunk", || Path::new(&backups).join("chunks").is_dir().then_some(()));
    send(Signal::STOP, taking.id());
    let clients: String = query(address, &["CLIENT", "LIST"]);
    let taker = clients.lines().find(|line| line.contains("cmd=kv.backup")).unwrap();
    let relay = cluster.nodes().find(|node| taker.contains(&format!("laddr={} ", cluster.address(*node)))).unwrap();
    for node in cluster.others(relay) {
        cluster.kill(node);
        cluster.restart(node);
    }
    send(Signal::CONT, taking.id());
    let output = taking.wait_with_output().unwrap();
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success());
    assert_eq!(query::<u64>(restore(&cluster, &[]).address(), &["DBSIZE"]), 2400);
}

#[test]
fn each_of_three_nodes_restores_a_part() {
    let mut cluster = start("restore-parts");
    let (address, backups) = (cluster.address(0), path(&cluster, "backups"));
    ["a-old", "i-old", "q-old"].iter().for_each(|key| query(address, &["SET", key, "", "EX", "5000"]));
    let following = Following(follow(&backups, &address.to_string()));
    // The ranges in the log differ from those of the backup.
    run(&mut ranges::command(&[address], &["merge", "p"]), b"");
    query::<()>(address, &["FLUSHALL"]);
    let bank = Bank::open(&cluster);
    ranges::split(address, "b,r");
    let all = bank.close();
    following.stop();
    cluster.kill_all();

    refused(&run_to_end(&mut dstore(&["restore", &backups, "--nodes", "4"]), b""), "the backup has 3 ranges");
    let restore_parts = |name: &str| {
        let commands = run(&mut dstore(&["restore", &backups, "--nodes", "3"]), b"");
        Vec::from_iter(commands.lines().skip(1).enumerate().map(|(at, command)| {
            let data = path(&cluster, &format!("{name}{at}"));
            run(&mut dstore(&Vec::from_iter(command.replace("DIR", &data).split_whitespace().skip(1))), b"");
            data
        }))
    };
    let (parts, others) = (restore_parts("part"), restore_parts("other"));
    for data in &parts {
        assert_eq!(run(&mut dstore(&["debug", "data", data, "--keys"]), b"").matches("-ttl").count(), 1);
    }
    let refusal = |flags: &[&str]| format!("{:?}", node(&cluster, &parts[1], flags).start(cluster.scratch()).err());
    assert!(refusal(&[]).contains("start it with --join"));
    let stranger = peer_address();
    let alone = node(&cluster, &others[0], &["--peer-listen", &stranger]).start(cluster.scratch()).unwrap();
    assert!(
        refusal(&["--peer-listen", &peer_address(), "--join", &stranger]).contains("was restored or recovered for")
    );
    for words in [&["GET", "q"][..], &["DBSIZE"]] {
        let reply = redis::cmd(words[0]).arg(&words[1..]).query::<redis::Value>(&mut connect(alone.address()));
        assert!(reply.is_err(), "a part is missing, but {words:?} gives {reply:?}");
    }
    drop(alone);

    let nodes = assemble(&cluster, &parts);
    ranges::split(nodes[0].address(), "j");
    for node in &nodes {
        assert_eq!(audit(node.address()), all);
        query::<()>(node.address(), &["AUTH", "teller", "secret"]);
    }
    evict_by_index(nodes[0].address(), ACCOUNTS.len() as u64 + CLIENTS);
}

/// A stopped cluster in which node 0 lacks the first range, and node 1 the others. Returns the number of transfers too.
fn lose(name: &str) -> (Cluster, u64) {
    let mut cluster = start(name);
    let bank = Bank::open(&cluster);
    [0, 1, 1].into_iter().enumerate().for_each(|(at, node)| keep_away(&cluster, at, node));
    let all = bank.close();
    // Every replica has all transfers once its node has answered a read of the accounts.
    cluster.nodes().for_each(|node| assert_eq!(audit(cluster.address(node)), all));
    cluster.check();
    cluster.nodes().for_each(|node| _ = cluster.stop(node));
    (cluster, all)
}

fn recover(cluster: &Cluster, node: usize, flags: &[&str]) -> Command {
    dstore(&[&["debug", "recover", cluster.data(node).to_str().unwrap()], flags].concat())
}

fn inventory(cluster: &Cluster, node: usize) -> String {
    let file = path(cluster, &format!("inventory{node}"));
    run(&mut recover(cluster, node, &["--inventory", &file]), b"");
    file
}

#[test]
fn two_survivors_with_some_ranges_each_go_on_together() {
    let (cluster, all) = lose("recover-together");
    let files = [0, 1].map(|node| inventory(&cluster, node));
    let refuses = |flags: &[&str], why| refused(&run_to_end(recover(&cluster, 0, flags).arg(CONSENT), b""), why);
    refuses(&[], "Recover several survivors together");
    refuses(&["--with", &files[0]], "no survivor has the keys");
    refuses(&["--with", &files[1]], "lacks the inventory of this node");
    refuses(&["--with", &files[0], "--with", &files[0]], "a second inventory");
    refuses(&["--with", &path(&cluster, "secret")], "is no inventory");
    let mut directories = Vec::new();
    for node in [0, 1] {
        let (data, identity) = (cluster.data(node).to_str().unwrap(), cluster.data(node).join("IDENTITY"));
        assert!(run(&mut dstore(&["debug", "data", data, "--checksum"]), b"").contains(": dropped;"));
        run(&mut dstore(&["debug", "log", data]), b"");
        let interrupted = fs::read_to_string(&identity).unwrap().replace("\"member\"", "\"recovering\"");
        let mut command = recover(&cluster, node, &["--with", &files[node], "--with", &files[1 - node], CONSENT]);
        let said = run(&mut command, b"");
        println!("{said}");
        // As after a crash before the last step.
        fs::write(&identity, interrupted).unwrap();
        assert_eq!(run(&mut command, b""), said);
        directories.insert(if said.contains("start it first") { 0 } else { node }, data.to_owned());
    }
    directories.push(path(&cluster, "new"));
    let nodes = assemble(&cluster, &directories);
    ranges::split(nodes[0].address(), "b,j");
    nodes.iter().for_each(|node| assert_eq!(audit(node.address()), all));
}

#[test]
fn nothing_is_lost_or_torn_if_all_nodes_die_during_splits_merges_and_moves_and_one_is_given_up() {
    let mut cluster = spread::start(Plan::new("recover-churn").nodes(5).flags(&FILES).flags(&PATIENT), "h,p");
    let bank = Bank::open(&cluster);
    let following = Following(follow(&path(&cluster, "backups"), &cluster.address(0).to_string()));
    let churn = ranges::Churn::with_moves(&cluster.addresses(cluster.nodes()), cluster.scratch());
    churn.wait_for_changes(6);
    let name = back_up(&cluster);
    churn.forget_changes();
    churn.wait_for_changes(6);
    let archived = bank.done();
    assert!(!following.stop().contains("a new backup follows"));
    cluster.kill_all();
    let all = bank.fail();
    drop(churn);
    run(&mut dstore(&["backup", "verify", &path(&cluster, "backups")]), b"");
    audit(restore(&cluster, &["--at", &name]).address());
    assert!(audit(restore(&cluster, &[]).address()) >= archived);

    let (files, mut directories) = ([1, 2, 3, 4].map(|node| inventory(&cluster, node)).join(","), Vec::new());
    for node in 1..5 {
        let is_first = run(&mut recover(&cluster, node, &["--with", &files, CONSENT]), b"").contains("start it first");
        directories.insert(if is_first { 0 } else { node - 1 }, cluster.data(node).to_str().unwrap().to_owned());
    }
    let nodes = assemble(&cluster, &directories);
    assert!((all..=all + CLIENTS).contains(&audit(nodes[3].address())));
}

#[test]
fn ranges_that_no_survivor_has_begin_empty_if_the_operator_accepts_that() {
    let (cluster, _) = lose("recover-lost");
    for (node, kept, lost) in [(0, "q", "a"), (1, "a", "q")] {
        let mut command = recover(&cluster, node, &["--with", &inventory(&cluster, node), CONSENT]);
        refused(
            &run_to_end(command.arg("--i-know-that-ranges-are-lost"), b""),
            "only a part of at least one transaction",
        );
        assert!(run(command.arg("--i-know-that-transactions-are-torn"), b"").contains("LOST: all keys from"));
        let nodes = assemble(&cluster, &[cluster.data(node).to_str().unwrap().to_owned()]);
        assert_eq!([kept, lost].map(|key| query::<bool>(nodes[0].address(), &["EXISTS", key])), [true, false]);
        query::<()>(nodes[0].address(), &["MSET", kept, "1", lost, "2"]);
        assert_eq!(query::<u64>(nodes[0].address(), &["FCALL", "seven", "1", lost]), 7);
    }
}
