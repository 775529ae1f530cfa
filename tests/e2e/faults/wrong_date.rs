//! A node whose date was a year ahead, and `dstore cluster reset-time`.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::process::Command;
use std::time::UNIX_EPOCH;

use dstore_e2e::call;
use dstore_testkit::client::Reply;
use dstore_testkit::process::{Dstore, SMALL, Server, YEAR_AHEAD, dstore_program, run, run_to_end, until};
use dstore_testkit::ranges::split;
use dstore_testkit::scratch::Scratch;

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

#[test]
fn the_archive_of_before_a_reset_is_not_continued() {
    let scratch = Scratch::new("wrong-date-archive");
    let dstore = Dstore::on(&scratch.directory("data")).flags(&SMALL);
    let place = scratch.path().join("backups").display().to_string();
    let mut server = dstore.start(&scratch).unwrap();
    assert_eq!(number(&server, "INCR a"), 1);
    run(&mut tool(&server, &["backup", &place]), b"");
    server.kill();
    let mut server = dstore.start_through(&YEAR_AHEAD, &scratch).unwrap();
    assert_eq!(number(&server, "INCR a"), 2);
    server.kill();

    let server = dstore.start(&scratch).unwrap();
    assert_eq!(number(&server, "INCR a"), 3);
    assert!(run(&mut tool(&server, &["cluster", "reset-time"]), b"").contains("follows the date again"));
    let ended = run_to_end(&mut tool(&server, &["backup", &place, "--follow"]), b"");
    assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("a new place"), "{ended:?}");
}
