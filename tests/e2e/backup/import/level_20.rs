//! A live export of a cluster whose upgrade is not final. This file goes with level 20.

use super::export::{find, relay};
use super::*;
use crate::backup::level_20::Site;

/// Exports database 1.
fn start_export(site: &Site, target: SocketAddr, scratch: &Scratch, flags: &[&str]) -> Import {
    call(site.address(), "FUNCTION FLUSH");
    let mut command = Command::new(dstore_program());
    command.args(["export", &format!("redis://{target}"), "--connect", &site.address().to_string()]);
    command.args(["--db", "1", "--skip-users"]).args(flags).arg("--work-dir").arg(scratch.path());
    Import::spawn(command, Stdio::null(), scratch)
}

#[test]
fn expiries_without_marks_are_no_writes() {
    let (site, scratch) = (Site::unsplit("export-unmarked"), Scratch::new("export-unmarked-target"));
    let redis = start_redis8(&scratch, "target", &[]);
    let fill = "for i = 1, 600 do redis.call('HSETEX', 'h', 'PX', i * 100, 'FIELDS', 1, i, i) redis.call('SET', i, i, 'PX', i * 100) end";
    let mut client = Client::connect(site.address(), PATIENCE).unwrap();
    client.call(&[b"SELECT", b"1"]).unwrap();
    client.call(&[b"EVAL", fill.as_bytes(), b"0"]).unwrap();
    // Each round asks the target for its libraries after it has compared the changed keys.
    let target = relay(redis.address(), |bytes| {
        if find(bytes, "WITHCODE").is_some() {
            thread::sleep(Duration::from_millis(300));
        }
    });
    assert_has(&start_export(&site, target, &scratch, &[]).ends_with(Some(0)), "both sides were equal");
}

#[test]
fn a_pause_of_some_keys_is_refused_before_the_copy_and_receipts_are_copied() {
    let (site, other) = (Site::unsplit("export-unsplit"), Plan::new("export-unsplit-target").nodes(1).start());
    let (target, once) = (other.address(0), "SELECT 1; KV.ONCE id INCR counter");
    call(site.address(), once);
    let refused = start_export(&site, target, other.scratch(), &["--follow"]).ends_with(Some(1));
    assert_has(&refused, "Give --pause all or --pause none");
    assert_eq!(call(target, "SELECT 1; DBSIZE"), "OK 0");
    assert_has(&start_export(&site, target, other.scratch(), &[]).ends_with(Some(0)), "reading the receipts");
    assert_eq!(call(target, &format!("{once}; GET counter")), "OK 1 1");
}
