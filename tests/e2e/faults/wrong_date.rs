//! A node whose date was a year ahead, and `dstore cluster reset-time`.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Command;
use std::time::UNIX_EPOCH;

use dstore_e2e::{call, connect};
use dstore_testkit::client::Reply;
use dstore_testkit::process::{Dstore, SMALL, Server, YEAR_AHEAD, dstore_program, run, run_to_end, until};
use dstore_testkit::ranges::split;
use dstore_testkit::scratch::Scratch;

use crate::backup::ranges::Following;
use crate::backup::{follow, next_millisecond};
use crate::faults::space::client;

fn tool(server: &Server, words: &[&str]) -> Command {
    let mut command = Command::new(dstore_program());
    command.args(words).args(["--connect", &server.address().to_string()]);
    command
}

fn ask(server: &Server, line: &str) -> Reply {
    call(&mut client(server), &Vec::from_iter(line.split(' ')))
}

fn number(server: &Server, line: &str) -> i64 {
    match ask(server, line) {
        Reply::Integer(number) => number,
        Reply::Bulk(digits) => String::from_utf8(digits).unwrap().parse().unwrap(),
        other => panic!("{line} returns {other:?}"),
    }
}

fn is_put_right(cuts: Option<&str>) {
    let (scratch, ok) = (Scratch::new("wrong-date"), Reply::Simple("OK".to_owned()));
    let dstore = Dstore::on(&scratch.directory("data")).flags(&SMALL);
    let mut server = dstore.start(&scratch).unwrap();
    if let Some(cuts) = cuts {
        split(server.address(), cuts);
    }
    let now_s = UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
    let (in_an_hour, in_ten_years) = (now_s + 3600, now_s + 10 * 365 * 24 * 3600);
    assert_eq!(ask(&server, &format!("SET lost 1 EXAT {in_an_hour}")), ok);
    assert_eq!(ask(&server, &format!("SET lasting 1 EXAT {in_ten_years}")), ok);
    server.kill();

    let mut server = dstore.start_through(&YEAR_AHEAD, &scratch).unwrap();
    assert_eq!(ask(&server, "MSET a 1 z 1"), ok);
    assert_eq!(ask(&server, "GET lost"), Reply::Null);
    server.kill();

    let mut server = dstore.start(&scratch).unwrap();
    for line in ["SET k 1 EX 1", &format!("SET k 1 EXAT {in_an_hour}"), "MSETEX 2 a 2 z 2 EX 1"] {
        assert!(matches!(ask(&server, line), Reply::Error(text) if text.contains("cluster reset-time")), "{line}");
    }
    let status = run_to_end(&mut tool(&server, &["cluster", "status"]), b"");
    assert!(!status.status.success() && String::from_utf8_lossy(&status.stdout).contains("dstore cluster reset-time"));
    let version = number(&server, "KV.VERSION z");
    assert!(run(&mut tool(&server, &["cluster", "reset-time"]), b"").contains("follows the date again"));
    assert!(run(&mut tool(&server, &["cluster", "reset-time"]), b"").contains("nothing was changed"));
    server.kill();

    let server = dstore.start(&scratch).unwrap();
    assert_eq!(ask(&server, "MSETEX 2 b 1 y 1 PX 1"), Reply::Integer(1));
    until("the keys have expired, and are swept", || (number(&server, "DBSIZE") == 3).then_some(()));
    assert_eq!(ask(&server, &format!("SET z 2 EXAT {in_an_hour}")), ok);
    assert!(number(&server, "KV.VERSION z") > version);
    assert_eq!(number(&server, "EXPIRETIME z"), in_an_hour);
    assert_eq!(number(&server, "EXPIRETIME lasting"), in_ten_years);
    assert_eq!(ask(&server, "GET lost"), Reply::Null);
    run(&mut tool(&server, &["cluster", "status"]), b"");

    let place = scratch.path().join("backups").display().to_string();
    run(&mut tool(&server, &["backup", &place]), b"");
    assert_eq!(number(&server, "DEL a z"), 2);
    run(&mut tool(&server, &["undo", &place, "--at", "2"]), b"");
    assert_eq!(number(&server, "EXISTS a z"), 2);
}

#[test]
fn deadlines_are_refused_until_the_time_is_reset() {
    is_put_right(None);
}

#[test]
fn the_time_of_all_ranges_is_reset() {
    is_put_right(Some("m"));
}

/// Starts a node on a directory that was last written a year ahead.
fn start_after_wrong_date(dstore: &Dstore, scratch: &Scratch) -> Server {
    let mut server = dstore.start_through(&YEAR_AHEAD, scratch).unwrap();
    assert_eq!(number(&server, "INCR ahead"), 1);
    server.kill();
    let server = dstore.start(scratch).unwrap();
    assert_eq!(number(&server, "INCR ahead"), 2);
    server
}

fn reset_time(server: &Server) {
    assert!(run(&mut tool(server, &["cluster", "reset-time"]), b"").contains("follows the date again"));
}

#[track_caller]
fn assert_fails(server: &Server, words: &[&str], text: &str) {
    let ended = run_to_end(&mut tool(server, words), b"");
    let said = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
    assert!(ended.status.code() == Some(1) && said.contains(text), "{said}");
}

#[test]
fn the_place_of_before_a_reset_takes_no_more_backups_and_knows_no_later_deletions() {
    for cuts in [None, Some("m")] {
        let scratch = Scratch::new("wrong-date-archive");
        let dstore = Dstore::on(&scratch.directory("data")).flags(&SMALL);
        let place = scratch.path().join("backups").display().to_string();
        let mut server = dstore.start(&scratch).unwrap();
        if let Some(cuts) = cuts {
            split(server.address(), cuts);
        }
        assert_eq!(number(&server, "SADD set a"), 1);
        let said = run(&mut tool(&server, &["backup", &place]), b"");
        let (name, _) = said.split_once(": ").unwrap();
        server.kill();

        let server = start_after_wrong_date(&dstore, &scratch);
        let following = Following(follow(&place, &server.address().to_string()));
        assert_eq!(number(&server, "DEL set"), 1);
        following.stop();
        reset_time(&server);
        assert_fails(&server, &["backup", &place], "a new place");
        assert_fails(&server, &["backup", &place, "--follow"], "a new place");
        assert_fails(&server, &["backup", "events", &place], "after the reset");
        assert_fails(&server, &["undo", &place, "--at", name, "--merge"], "after the reset");
        assert_eq!(number(&server, "EXISTS set"), 0);
        run(&mut tool(&server, &["undo", &place, "--at", name]), b"");
        assert_eq!(number(&server, "EXISTS set"), 1);
    }
}

#[test]
fn a_cluster_is_not_healthy_while_a_reset_has_ended_its_backups() {
    let scratch = Scratch::new("wrong-date-status");
    let place = |name: &str| scratch.path().join(name).display().to_string();
    let dstore =
        |name: &str| Dstore::on(&scratch.path().join("data")).flags(&SMALL).flags(&["--backup-to", &place(name)]);
    let wait_until_healthy = |server: &Server| {
        until("the cluster is healthy", || {
            run_to_end(&mut tool(server, &["cluster", "status"]), b"").status.success().then_some(())
        });
    };
    let mut server = dstore("old").start(&scratch).unwrap();
    wait_until_healthy(&server);
    server.kill();

    let mut server = start_after_wrong_date(&dstore("old"), &scratch);
    reset_time(&server);
    until("the status tells", || {
        let said = String::from_utf8(run_to_end(&mut tool(&server, &["cluster", "status"]), b"").stdout).unwrap();
        (said.contains("degraded: the backups") && said.contains("a new place")).then_some(())
    });
    // A rolling restart goes on.
    run(&mut tool(&server, &["cluster", "status", "--wait=5"]), b"");
    server.kill();
    wait_until_healthy(&dstore("new").start(&scratch).unwrap());
}

#[test]
fn an_undo_from_another_cluster_keeps_later_deletions_whatever_the_eras() {
    let [scratch, spare_scratch] = ["wrong-date-reset", "wrong-date-spare"].map(Scratch::new);
    let place = scratch.path().join("backups").display().to_string();
    let server = start_after_wrong_date(&Dstore::on(&scratch.directory("data")).flags(&SMALL), &scratch);
    reset_time(&server);
    assert_eq!(number(&server, "INCR deleted"), 1);
    let said = run(&mut tool(&server, &["backup", &place]), b"");
    let (name, _) = said.split_once(": ").unwrap();

    let spare = Dstore::on(&spare_scratch.directory("data")).flags(&SMALL).start(&spare_scratch).unwrap();
    let _following = Following(follow(&place, &spare.address().to_string()));
    let keep_after = next_millisecond(&mut connect(spare.address()));
    assert_eq!([number(&spare, "INCR deleted"), number(&spare, "DEL deleted")], [1, 1]);
    run(
        &mut tool(
            &spare,
            &["undo", &place, "--at", name, "--other-cluster", "--skip-changed", "--keep-after", &keep_after],
        ),
        b"",
    );
    assert_eq!([number(&spare, "EXISTS ahead"), number(&spare, "EXISTS deleted")], [1, 0]);
}
