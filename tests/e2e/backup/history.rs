//! `dstore backup history` shows the old and new values of each type, small or large.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking

use dstore_e2e::connect;
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::run;

use crate::backup::ranges::{Following, PATIENT, path};
use crate::backup::{FILES, dstore, follow};

/// Commands, each with the first lines that the history of its key shows for it.
const CHANGES: &[(&str, &[&str])] = &[
    ("HSET hash m7 \x1b[2J new 1", &[r#"changed field "m7": "7" -> "\x1b[2J""#, r#"added field "new": "1""#]),
    ("HDEL hash m8", &[r#"removed field "m8": "8""#]),
    ("HPEXPIREAT hash 7258118400000 FIELDS 1 m9", &[r#"changed field "m9": "9" -> "9" until 2200-01-01 00:00:00.000"#]),
    ("SREM set m3", &[r#"removed member "m3""#]),
    ("SADD set new", &[r#"added member "new""#]),
    ("ZINCRBY zset 0.5 m4", &[r#"changed member "m4": score 4 -> score 4.5"#]),
    ("ZPOPMIN zset", &[r#"removed member "m0": score 0"#]),
    ("ZREMRANGEBYRANK zset 0 -3", &[]),
    ("LSET list 5 new", &[r#"changed element 5: "m5" -> "new""#]),
    ("LPOP list", &[r#"removed element 0: "m0""#]),
    ("XADD stream 9000-1 f new", &[r#"added entry 9000-1: "f" "new""#]),
    ("XTRIM stream MINID 2", &[r#"removed entry 1-0: "f" "m0""#]),
    ("XDEL stream 6-0", &[r#"removed entry 6-0: "f" "m5""#]),
    ("XGROUP CREATE stream g 0", &[r#"added group "g": read up to 0-0, consumers 0, pending 0"#]),
    ("SETRANGE string 2 !", &[r#"changed at byte 2: "x" -> "!""#]),
    ("JSON.SET json $.a[1] true", &[r#"changed path "$.a[1]": 1 -> true"#]),
    ("DEL list", &[r#"removed element 0: "m1""#, r#"removed element 1: "m2""#]),
    (
        "UNLINK stream",
        &[r#"removed group "g": read up to 0-0, consumers 0, pending 0"#, r#"removed entry 2-0: "f" "m1""#],
    ),
    ("SET set text", &[]),
    ("DEL set", &[r#"was "text""#]),
];

/// The number of differences that a command makes, if it empties most of a collection that began with `size` items.
fn bulk_differences(command: &str, size: usize) -> Option<usize> {
    match command {
        "ZREMRANGEBYRANK zset 0 -3" => Some(size - 3),
        "DEL list" => Some(size - 1),
        "UNLINK stream" | "SET set text" => Some(size),
        _ => None,
    }
}

#[test]
fn the_history_shows_what_has_changed_in_each_type() {
    let cluster = Plan::new("history-values").nodes(1).flags(&FILES).flags(&PATIENT).start();
    let (place, mut connection) = (path(&cluster, "backups"), connect(cluster.address(0)));
    let sizes = [10, 3000];
    for (db, size) in sizes.into_iter().enumerate() {
        let mut fill = redis::pipe();
        fill.cmd("SELECT").arg(db).set("string", "x".repeat(30 * size));
        fill.cmd("JSON.SET").arg(&["json", "$"]).arg(format!(r#"{{"a":{:?}}}"#, Vec::from_iter(0..2 * size)));
        for (at, name) in (0..size).map(|at| (at, format!("m{at}"))) {
            fill.hset("hash", &name, at).sadd("set", &name).zadd("zset", &name, at).rpush("list", &name);
            fill.cmd("XADD").arg("stream").arg(at + 1).arg("f").arg(&name);
        }
        fill.exec(&mut connection).unwrap();
    }
    let following = Following(follow(&place, &cluster.address(0).to_string()));
    for db in 0..sizes.len() {
        redis::cmd("SELECT").arg(db).exec(&mut connection).unwrap();
        for (command, _) in CHANGES {
            let words = Vec::from_iter(command.split(' '));
            redis::cmd(words[0]).arg(&words[1..]).exec(&mut connection).unwrap();
        }
    }
    following.stop();
    for (db, size) in ["0", "1"].into_iter().zip(sizes) {
        for key in ["hash", "set", "zset", "list", "stream", "string", "json"] {
            let listed = run(&mut dstore(&["backup", "history", &place, key, "--db", db, "--allow-unarchived"]), b"");
            let expected = Vec::from_iter(CHANGES.iter().filter(|(command, _)| command.split(' ').any(|it| it == key)));
            let changes = Vec::from_iter(listed.split("(before it: ").skip(1));
            assert_eq!(changes.len(), expected.len(), "{listed}");
            for (change, (command, lines)) in changes.into_iter().zip(expected) {
                let shown = Vec::from_iter(change.lines().filter_map(|line| line.strip_prefix("    ")));
                let is_right = match bulk_differences(command, size) {
                    Some(count) if count > 10 => {
                        let rest = format!("and {} more", count - 10);
                        shown.starts_with(lines) && shown.len() == 11 && shown[10].replace(',', "") == rest
                    }
                    Some(count) => shown.starts_with(lines) && shown.len() == count,
                    None => shown == *lines,
                };
                assert!(is_right, "{command} in database {db}:\n{listed}");
            }
        }
    }
}
