//! Finding a mistake: the audit log, `dstore backup events` and `dstore backup history`; and the ages of backup and archive.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking; what was listed is printed

use std::net::SocketAddr;
use std::process::{Command, Output};

use dstore_e2e::{connect, exchange, refused};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{dstore_program, run, run_to_end, until};
use dstore_testkit::ranges::split;
use serde_json::Value;

use crate::backup::ranges::{Following, PATIENT, back_up, path, query};
use crate::backup::{FILES, dstore, follow, follow_after_gap, next_millisecond};

/// Sends commands, separated by semicolons, over a new connection.
fn send(address: SocketAddr, commands: &str) {
    let mut connection = connect(address);
    for command in commands.split(';') {
        let words = Vec::from_iter(command.split_whitespace());
        redis::cmd(words[0]).arg(&words[1..]).exec(&mut connection).unwrap();
    }
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{prefix}{at}")).collect()
}

fn mset(prefix: &str, count: usize) -> String {
    format!("MSET {} v", names(prefix, count).join(" v "))
}

/// The flags for an archive that is not written any more, and may have a gap.
const LOSSES: [&str; 2] = ["--allow-gap", "--allow-unarchived"];

fn list(cluster: &Cluster, what: &str, more: &[&str]) -> String {
    let (backups, node) = (path(cluster, "backups"), cluster.address(0).to_string());
    let listed = run(dstore(&["backup", what, &backups, "--connect", &node]).args(LOSSES).args(more), b"");
    println!("{listed}");
    listed
}

/// Checks the beginnings of the lines that have a time.
#[track_caller]
fn assert_listed(listed: &str, expected: &[&str]) {
    let found = Vec::from_iter(listed.lines().filter_map(|line| Some(line.strip_prefix('2')?.split_once("  ")?.1)));
    assert!(
        found.len() == expected.len() && found.iter().zip(expected).all(|(it, start)| it.starts_with(start)),
        "{listed}"
    );
}

/// Runs the printed commands in a shell, with more flags.
fn paste(listed: &str, flags: &[&str]) -> Vec<Output> {
    let run_in_shell = |arguments| {
        let line = format!("\"$0\" {arguments} {}", flags.join(" "));
        let output = run_to_end(Command::new("bash").arg("-c").arg(line).arg(dstore_program()), b"");
        println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        output
    };
    listed.lines().filter_map(|line| line.strip_prefix("  dstore ")).map(run_in_shell).collect()
}

/// The first `--keep-after` in `text`, with its time.
fn keep_after_flag(text: &str) -> &str {
    let flag = &text[text.find("--keep-after '").unwrap()..];
    &flag[..flag.match_indices('\'').nth(1).unwrap().0]
}

fn exit_codes(outputs: &[Output]) -> Vec<Option<i32>> {
    outputs.iter().map(|output| output.status.code()).collect()
}

fn start_archive(cluster: &Cluster) -> Following {
    Following(follow(&path(cluster, "backups"), &cluster.address(0).to_string()))
}

fn mistakes_are_listed(plan: Plan, splits: bool) {
    const ODD: &str = "-it's[*]\x1b$(x):";
    let cluster = plan.nodes(1).flags(&FILES).flags(&PATIENT).start();
    let node = cluster.address(0);
    send(
        node,
        &[&mset("tenant:42:", 300), &mset("tenant:43:", 9), &mset(ODD, 100), "SELECT 1", &mset("k", 70)].join(";"),
    );
    let following = start_archive(&cluster);
    // Neither expiry nor eviction is a mistake.
    send(
        node,
        &format!("SELECT 2; MSETEX 200 {} v PX 50; SELECT 3; {}", names("e:", 200).join(" v "), mset("c:", 200)),
    );
    query::<()>(node, &["CONFIG", "SET", "maxmemory-db", "3 1 allkeys-random"]);
    until("the keys are gone", || {
        let sizes = exchange(node, b"SELECT 2\r\nDBSIZE\r\nSELECT 3\r\nDBSIZE\r\nQUIT\r\n");
        (sizes.matches(":0\r").count() == 2).then_some(())
    });
    if splits {
        split(node, "1/k6");
    }
    send(node, &format!("DEL tenant:43:1; SET tenant:42:7 last; UNLINK {}", names("tenant:42:", 300).join(" ")));
    send(node, &format!("DEL {}", names(ODD, 100).join(" ")));
    let between = next_millisecond(&mut connect(node));
    send(node, "SELECT 1; SET k70 v; FLUSHDB; FLUSHDB; SELECT 0; MULTI; FLUSHALL; SET after 1; EXEC");
    following.stop();
    send(node, "SET unarchived 1");
    Following(follow_after_gap(&path(&cluster, "backups"), &node.to_string())).stop();

    let tenant = "300 keys with the prefix \"tenant:42:\" were deleted from database 0";
    let (one, all) = ("FLUSHDB removed 71 keys from database 1", "FLUSHALL removed 8 keys from all databases");
    let listed = list(&cluster, "events", &[]);
    assert_listed(&listed, &[tenant, "100 keys with the prefix", one, all, "GAP"]);
    assert!(listed.contains("; 401 deletions in all"));
    assert_listed(&list(&cluster, "events", &["--db", "1"]), &[one, "GAP"]);
    assert_listed(&list(&cluster, "events", &["--since", &between]), &[one, all, "GAP"]);
    assert_listed(&list(&cluster, "events", &["--until", &between, "--match", "ten*"]), &[tenant]);
    for (db, key, end) in [("2", "e:1", "expired"), ("3", "c:1", "evicted"), ("1", "k70", "flushed")] {
        let expected = ["in the backup: no such key", "created: string \"v\"", end, "GAP", "in the backup: no"];
        assert_listed(&list(&cluster, "history", &[key, "--db", db]), &expected);
    }
    refused(
        &run_to_end(&mut dstore(&["backup", "events", &path(&cluster, "backups"), "--since", "2200-01-01"]), b""),
        "not archived",
    );
    let events = ["backup", "events", &path(&cluster, "backups"), "--allow-unarchived"];
    refused(&run_to_end(&mut dstore(&events), b""), "has a gap");
    paste(&listed, &["--allow-unarchived"]).iter().for_each(|output| refused(output, "has a gap"));
    assert_eq!(query::<u64>(node, &["DBSIZE"]), 2, "an undo that cannot know the later deletions has written");
    // The FLUSHALL keeps the keys of the earlier mistakes away, until it is named as a mistake too.
    let outputs = paste(&listed, &LOSSES);
    assert_eq!(exit_codes(&outputs), [1, 1, 1, 0].map(Some));
    assert_eq!(exchange(node, b"DBSIZE\r\nSELECT 1\r\nDBSIZE\r\nQUIT\r\n"), ":10\r\n+OK\r\n:0\r\n+OK\r\n");
    for (command, output) in listed.lines().filter(|line| line.starts_with("  dstore ")).zip(&outputs[..3]) {
        let said = String::from_utf8_lossy(&output.stdout);
        let advice = said.split_once("If it was a mistake too").unwrap().1;
        let command = command.replace(keep_after_flag(command), keep_after_flag(advice));
        assert_eq!(exit_codes(&paste(&command, &LOSSES)), [Some(0)]);
    }
    assert_eq!(query::<String>(node, &["GET", "tenant:42:7"]), "last");
    assert_eq!(exchange(node, b"DBSIZE\r\nSELECT 1\r\nDBSIZE\r\nQUIT\r\n"), ":410\r\n+OK\r\n:71\r\n+OK\r\n");
}

#[test]
fn the_mistakes_in_one_range_are_listed_with_commands_that_undo_them() {
    mistakes_are_listed(Plan::new("events"), false);
}

#[test]
fn a_mistake_across_ranges_is_one_event() {
    mistakes_are_listed(Plan::new("events-ranges").cuts("tenant:42:2,1/k3"), true);
}

/// What `dstore backup events` prints while the archive is written.
fn events(cluster: &Cluster, more: &[&str]) -> String {
    let (backups, node) = (path(cluster, "backups"), cluster.address(0).to_string());
    run(dstore(&["backup", "events", &backups, "--connect", &node]).args(more), b"")
}

fn plans(name: &str) -> [Plan; 2] {
    [Plan::new(name), Plan::new(name).cuts("app:2,k")].map(|plan| plan.nodes(1).flags(&FILES).flags(&PATIENT))
}

#[test]
fn the_printed_undo_keeps_what_was_deleted_on_purpose_after_the_mistake() {
    for cluster in plans("token").into_iter().map(Plan::start) {
        let node = cluster.address(0);
        send(node, &format!("{}; MSET app:token t app:visits 1; SADD app:0:set a", mset("app:", 300)));
        let _following = start_archive(&cluster);
        send(node, &format!("DEL app:0:set {}", names("app:", 300).join(" ")));
        // Deletions that follow at once would count as a part of the burst.
        let listed = events(&cluster, &[]);
        send(node, "DEL app:token; INCR app:visits");
        assert_eq!(exit_codes(&paste(&listed, &[])), [Some(0)]);
        assert_eq!(query::<u64>(node, &["GET", "app:visits"]), 2);
        assert_eq!([&["EXISTS", "app:token"][..], &["DBSIZE"]].map(|it| query::<u64>(node, it)), [0, 302]);
    }
}

#[test]
fn an_undo_that_leaves_old_values_out_or_finds_no_key_is_incomplete() {
    for cluster in plans("jobs").into_iter().map(Plan::start) {
        let node = cluster.address(0);
        send(node, &format!("RPUSH jobs {}; MSET a 1 z 1", names("job", 1000).join(" ")));
        let _following = start_archive(&cluster);
        send(node, "FLUSHALL; RPUSH jobs new");
        let listed = events(&cluster, &[]);
        refused(&paste(&listed, &["--match 'nothing*'"])[0], "No such key existed");
        let first = paste(&listed, &[]).remove(0);
        refused(&first, "1 keys do NOT get their old values");
        assert_eq!(exit_codes(&paste(&listed, &["--skip-changed"])), [Some(0)]);
        assert_eq!(exit_codes(&paste(&String::from_utf8_lossy(&first.stdout), &[])), [Some(0)]);
        assert_eq!(exchange(node, b"DBSIZE\r\nSELECT 15\r\nLLEN jobs\r\nQUIT\r\n"), ":3\r\n+OK\r\n:1000\r\n+OK\r\n");
    }
}

#[test]
fn a_search_of_an_archive_that_lacks_the_latest_writes_is_incomplete() {
    let cluster = Plan::new("stalled").nodes(1).flags(&FILES).flags(&PATIENT).start();
    let (node, place) = (cluster.address(0), path(&cluster, "backups"));
    send(node, "SET key 1");
    start_archive(&cluster).stop();
    next_millisecond(&mut connect(node));
    send(node, "FLUSHALL");
    let connect = format!("--connect={node}");
    let searches = [&["events", &place][..], &["events", &place, &connect], &["history", &place, "key"]];
    // Each waits until the archive is stale, so they run side by side.
    std::thread::scope(|threads| {
        for words in searches {
            threads.spawn(move || {
                let output = run_to_end(dstore(&["backup"]).args(words), b"");
                refused(&output, "NOT archived");
                assert!(!String::from_utf8_lossy(&output.stdout).contains("no flush"));
            });
        }
    });
}

#[test]
fn the_history_takes_a_binary_name_as_it_is_printed() {
    let cluster = Plan::new("binary").nodes(1).flags(&FILES).flags(&PATIENT).start();
    let mut connection = connect(cluster.address(0));
    let keys = [&b"\0\xff\n"[..], b"a\xff\n", br"App\name"];
    let following = start_archive(&cluster);
    for key in keys {
        redis::cmd("SET").arg(key).arg("v").exec(&mut connection).unwrap();
    }
    redis::cmd("DEL").arg(&keys[..]).exec(&mut connection).unwrap();
    following.stop();
    for name in [r"App\name", r"App\\name", r#""\x00\xff\n""#, r"\x00\xff\n"] {
        assert_listed(&list(&cluster, "history", &[name]), &["in the backup: no", "created", "deleted"]);
    }
    assert_eq!(exit_codes(&paste(&list(&cluster, "history", &[r"\x00\xff\n"]), &LOSSES)), [Some(0)]);
    assert_eq!(query::<Vec<Vec<u8>>>(cluster.address(0), &["KEYS", "*"]), [keys[0]]);
    let mut unknown = dstore(&["backup", "history", &path(&cluster, "backups"), "other"]);
    refused(&run_to_end(unknown.args(LOSSES), b""), "has no key \"other\"");
}

#[test]
fn the_history_of_a_key_has_its_members_deadlines_and_transactions() {
    let cluster = Plan::new("history").nodes(1).flags(&FILES).flags(&PATIENT).cuts("m").start();
    let node = cluster.address(0);
    // The long field has a record of its own. A short one that changes its size might split or merge pages.
    send(node, &format!("HSET h {} v field2 {}; XADD x 1-1 f v", names("field", 600).join(" v "), "v".repeat(200)));
    let following = start_archive(&cluster);
    send(node, "HSET h field1 w; HDEL h field2; EXPIREAT h 7258118400; PERSIST h; XGROUP CREATE x g 0; DEL h");
    send(node, "MSET h one z one; GET h; MSET h two z two");
    following.stop();
    let listed = list(&cluster, "history", &["h"]);
    let expected = [
        "in the backup: hash",
        "changed: hash; records: 1 written, 0 removed",
        "changed: hash; records: 0 written, 1 removed; members: from 600 to 599",
        "changed: hash; deadline 2200-01-01 00:00:00.000",
        "changed: hash; deadline removed",
        "deleted",
        "created: string \"one\"",
        "changed: string \"two\"",
    ];
    assert_listed(&listed, &expected);
    assert_listed(&list(&cluster, "history", &["x"]), &["in the backup: stream", "changed: stream"]);
    // The lost hash cannot be merged into the string that has its name now.
    assert_eq!(exit_codes(&paste(&listed, &LOSSES)), [Some(1), Some(0)]);
    assert_eq!(query::<Vec<String>>(node, &["MGET", "h", "z"]), ["one", "two"]);
}

#[test]
fn flushes_and_bursts_are_logged_with_their_client() {
    let mut cluster = Plan::new("erasures").flags(&FILES).flags(&PATIENT).start();
    let (follower, log) = (cluster.others(cluster.leader())[0], path(&cluster, "audit"));
    send(cluster.address(follower), &format!("{}; DEL {}; FLUSHALL", mset("t:", 1000), names("t:", 1000).join(" ")));
    for what in ["FLUSHALL", "deletion of 1000 keys with the prefix \"t:\""] {
        cluster.wait("a line without an audit log", |it| {
            it.stderr(follower).find(&format!("{what} in database 0: sent by user default from 127."))
        });
    }
    cluster.kill(follower);
    cluster.add_flags(follower, &["--audit-log", &log]);
    cluster.restart(follower);
    let node = cluster.address(follower);
    send(
        node,
        &["ACL SETUSER ann on >pw ~* +@all", &mset("t:1:", 150), &mset("t:2:", 120), &mset("t:3:", 99)].join(";"),
    );
    // Each burst is one request, so that a slow machine makes no pause within it.
    send(node, &format!("MULTI; DEL t:1:missing {}; EXEC", names("t:1:", 150).join("; DEL ")));
    query::<()>(
        node,
        &["EVAL", "for _, key in ipairs(redis.call('KEYS', 't:2:*')) do redis.call('DEL', key) end", "0"],
    );
    send(node, &format!("DEL {}", names("t:3:", 500).join(" ")));
    let library =
        "#!lua name=l\nredis.register_function('f', function() redis.call('SELECT', 5) redis.call('flushdb') end)";
    query::<()>(node, &["FUNCTION", "LOAD", library]);
    exchange(
        node,
        b"FLUSHDB WRONG\r\nMULTI\r\nFLUSHDB\r\nDISCARD\r\nWATCH w\r\nSET w 1\r\nMULTI\r\nFLUSHDB\r\nEXEC\r\nQUIT\r\n",
    );
    send(node, "FT.CREATE i SCHEMA t TEXT; FT.DROPINDEX i; FT.CREATE i SCHEMA t TEXT; FT.DROPINDEX i DD");
    send(node, "AUTH ann pw; FCALL f 0; SWAPDB 1 2; MULTI; SELECT 4; flushdb ASYNC; EXEC");
    send(node, "FUNCTION DELETE l; function flush");
    assert_eq!(cluster.stop(follower), Some(0));

    let mut found = Vec::new();
    for line in std::fs::read_to_string(log).unwrap().lines().filter(|line| line.contains("\"since\":\"2")) {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(line["client"].as_str().unwrap().starts_with("127."), "{line}");
        let fields = ["event", "user", "db", "what", "prefix", "keys"].into_iter().filter_map(|name| line.get(name));
        found.push(Vec::from_iter(fields.map(Value::to_string)).join(" ").replace('"', ""));
    }
    found.sort();
    let expected = [
        "deleted default 0 t:1: 150",
        "deleted default 0 t:2: 120",
        "flushed ann 0 SWAPDB 1 2",
        "flushed ann 4 FLUSHDB ASYNC",
        "flushed ann 5 FLUSHDB (in a script)",
        "flushed default 0 FT.DROPINDEX i DD",
        "flushed default 0 FUNCTION DELETE l",
        "flushed default 0 FUNCTION FLUSH",
    ];
    assert_eq!(found, expected);
}

#[test]
fn a_flush_without_a_reply_is_logged_once() {
    let mut cluster = Plan::new("unanswered").flags(&FILES).flags(&["--request-timeout-ms", "1000"]).start();
    // On a loaded machine, the flush may be committed before the followers stop, or an election may hold it back.
    until("a flush with an unknown outcome", || {
        cluster.start_all();
        let leader = cluster.leader();
        let others = cluster.others(leader);
        let lines = |cluster: &Cluster| cluster.stderr(leader).matches("FLUSHDB (outcome unknown)").count();
        exchange(cluster.address(leader), b"SET a 1\r\nQUIT\r\n");
        for node in &others {
            cluster.pause(*node);
        }
        let replies = exchange(cluster.address(leader), b"FLUSHDB\r\nQUIT\r\n");
        for node in others {
            cluster.kill(node);
        }
        (replies.starts_with('-') && !replies.contains("not executed")).then(|| {
            cluster.wait("the line", |it| (lines(it) > 0).then_some(()));
            assert_eq!(lines(&cluster), 1, "{replies}");
        })
    });
}

/// Repeats a report until it is committed. An election may drop a proposal.
fn store_times(node: SocketAddr, times: &str) {
    let request = format!("KV.BACKUP STORED {times}\r\nQUIT\r\n");
    until("the times are stored", || exchange(node, request.as_bytes()).starts_with('$').then_some(()));
}

#[test]
fn every_node_knows_the_ages_of_backup_and_archive_also_after_a_restart() {
    let mut cluster = Plan::new("ages").flags(&FILES).flags(&PATIENT).prepare();
    let admins = Vec::from_iter(free_ports(3).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port))));
    for node in cluster.nodes() {
        cluster.add_flags(node, &["--admin-listen", &admins[node].to_string()]);
    }
    cluster.start_all();
    let ages_at = |admin| {
        let page = exchange(admin, b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let age = |name| page.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        let ages = ["dstore_backup_age_seconds ", "dstore_archive_age_seconds "].map(age);
        let ages = ages.map(|age| age.map(|seconds| if seconds < 86_400 { "new" } else { "old" }));
        page.contains("dstore_ready 1").then_some(ages)
    };
    let wait_for = |expected: [Option<&str>; 2]| {
        for admin in &admins {
            until(&format!("the ages {expected:?}"), || (ages_at(*admin) == Some(expected)).then_some(()));
        }
    };
    wait_for([None, None]);
    store_times(cluster.address(1), "1000 0");
    // An export is no backup.
    run(&mut dstore(&["export", &path(&cluster, "dump.rdb"), "--connect", &cluster.address(0).to_string()]), b"");
    wait_for([Some("old"), None]);
    // A backup gives its report up after a few seconds.
    until("a backup is reported", || {
        back_up(&cluster);
        (ages_at(admins[0])?[0] == Some("new")).then_some(())
    });
    store_times(cluster.address(2), "1000 1000");
    wait_for([Some("new"), Some("old")]);
    let following = start_archive(&cluster);
    wait_for([Some("new"), Some("new")]);
    drop(following);
    cluster.kill_all();
    cluster.start_all();
    wait_for([Some("new"), Some("new")]);
    store_times(cluster.address(0), "0 0");
    wait_for([None, None]);
}
