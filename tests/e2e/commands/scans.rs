//! A SCAN ends while other commands change the keys, with each call at another node.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::collections::BTreeSet;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::PATIENCE;

/// The scans here take 10 to 40 calls. Pauses of a slow machine can add some.
const CALLS_MAX: usize = 400;

/// Runs commands as one pipeline.
fn run(client: &mut Client, lines: impl IntoIterator<Item = String>) {
    let lines: Vec<String> = lines.into_iter().map(|line| line + "\n").collect();
    client.send(lines.concat().as_bytes()).unwrap();
    for line in lines {
        let reply = client.receive().unwrap();
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
}

fn text(reply: &Reply) -> String {
    let Reply::Bulk(bytes) = reply else { panic!("{reply:?}") };
    String::from_utf8(bytes.clone()).unwrap()
}

/// Replaces all keys by `keys`, and scans them. `between` gets the number and the keys of each call, and returns the commands that follow it.
fn scan(
    clients: &mut [Client],
    keys: impl Iterator<Item = String>,
    between: impl Fn(usize, &[String]) -> Vec<String>,
) -> BTreeSet<String> {
    let pairs: Vec<String> = keys.map(|key| key + " 1").collect();
    run(&mut clients[0], ["FLUSHALL".to_owned(), format!("MSET {}", pairs.join(" "))]);
    let (mut cursor, mut all) = ("0".to_owned(), BTreeSet::new());
    for call in 0..CALLS_MAX {
        let client = &mut clients[call % clients.len()];
        let Reply::Array(parts) = client.call(&[b"SCAN", cursor.as_bytes()]).unwrap() else { panic!("SCAN fails") };
        let [next, Reply::Array(found)] = &parts[..] else { panic!("{parts:?}") };
        let found: Vec<String> = found.iter().map(text).collect();
        run(client, between(call, &found));
        all.extend(found);
        cursor = text(next);
        if cursor == "0" {
            return all;
        }
    }
    panic!("the scan does not end");
}

fn clients_of(plan: Plan, test: impl FnOnce(&mut [Client])) {
    let cluster = plan.start();
    let connect = |node| cluster.dialer().connect(cluster.address(node), PATIENCE).unwrap();
    test(&mut cluster.nodes().map(connect).collect::<Vec<_>>());
}

fn keys_with_rising_names(clients: &mut [Client]) {
    let name = |n: usize| format!("job:{n:08}");
    let found = scan(clients, (0..200).map(name).chain(["zz".to_owned()]), |call, _| {
        let old = || 20 * call..20 * call + 20;
        let (gone, new): (Vec<_>, Vec<_>) = old().map(|n| (name(n), name(n + 200) + " 1")).unzip();
        vec![format!("DEL {}", gone.join(" ")), format!("MSET {}", new.join(" "))]
    });
    assert!(found.contains("zz"));
}

fn renamed_keys(clients: &mut [Client]) {
    let names = || (0..50).map(|n| format!("user:{n}"));
    let found = scan(clients, names(), |_, found| found.iter().map(|key| format!("RENAME {key} v2:{key}")).collect());
    assert!(names().all(|name| found.contains(&name)));
}

fn a_lock_that_comes_and_goes(clients: &mut [Client]) {
    let names = || (0..200).map(|n| format!("session:{}", 1_000_000_000 + n));
    let found = scan(clients, names(), |call, _| vec![["SET lock 1", "DEL lock"][call % 2].to_owned()]);
    assert!(names().all(|name| found.contains(&name)));
}

#[test]
fn a_scan_outruns_keys_with_rising_names() {
    clients_of(Plan::new("scan-rising"), keys_with_rising_names);
}

#[test]
fn a_scan_ends_that_renames_its_keys() {
    clients_of(Plan::new("scan-renames"), renamed_keys);
}

#[test]
fn a_scan_ends_beside_a_lock() {
    clients_of(Plan::new("scan-lock"), a_lock_that_comes_and_goes);
}

#[test]
fn a_scan_ends_across_ranges() {
    clients_of(Plan::new("scan-ranges").cuts("job:00000100,session:1000000100,v"), |clients| {
        keys_with_rising_names(clients);
        renamed_keys(clients);
        a_lock_that_comes_and_goes(clients);
    });
}
