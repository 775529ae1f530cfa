//! What an operator sees and steers while nodes hold only some ranges: `dstore cluster placement`, `move`, `status` and `remove`.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking

use std::process::Output;

use dstore_e2e::refused;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::{SMALL, STEADY, run_to_end, until};
use dstore_testkit::ranges::{command, split};
use dstore_testkit::spread::{self, administer};
use serde_json::{Value, json};

use crate::cluster::ranges::{listed, query};

fn attempt(cluster: &Cluster, words: &[&str]) -> Output {
    let secret = cluster.scratch().path().join("secret");
    run_to_end(command(&[cluster.address(0)], words).arg("--cluster-secret-file").arg(secret), b"")
}

fn status(cluster: &Cluster, flags: &[&str]) -> String {
    let mut status = command(&cluster.addresses(cluster.living()), &["status"]);
    String::from_utf8(run_to_end(status.args(flags), b"").stdout).unwrap()
}

fn wait_for_status(cluster: &Cluster, words: &str) -> Value {
    until(words, || status(cluster, &[]).contains(words).then_some(()));
    serde_json::from_str(&status(cluster, &["--json"])).unwrap()
}

#[test]
fn the_policy_begins_with_the_settings_and_then_belongs_to_the_cluster() {
    let flags = ["--sharding", "false", "--repair-after", "90s", "--range-bytes-max", "8MiB", "--placement-paused"];
    let mut cluster = Plan::new("steering-policy").flags(&flags).start();
    assert!(administer(&cluster, 0, &["placement", "--json"]).replace(' ', "").contains(r#""sharding":false"#));
    refused(&run_to_end(&mut command(&[cluster.address(0)], &["split", "m"]), b""), "enable-sharding");
    let mut enable = command(&[cluster.address(0)], &["enable-sharding"]);
    until("sharding is on", || run_to_end(&mut enable, b"").status.success().then_some(()));
    let policy = |cluster: &Cluster, changes: &str| {
        let words = Vec::from_iter(["placement", "--json"].into_iter().chain(changes.split_whitespace()));
        serde_json::from_str::<Value>(&administer(cluster, 1, &words)).unwrap()
    };
    let first = json!({
        "paused": true, "replicas": 3, "repair_after_ms": 90_000, "range_bytes_max": 8 << 20, "range_bytes_min": 4 << 20,
        "move_bytes_per_second": 128 << 20, "leader_place": null, "far_place": null, "far_replicas": 1, "together": [],
        "range_bytes_max_is_set": true, "range_bytes_min_is_set": false, "sharding": true,
    });
    assert_eq!(policy(&cluster, ""), first);
    let changes = "--resume --replicas 5 --repair-after 1h --range-bytes-max 1GiB --range-bytes-min 1MiB \
                   --move-bytes-per-second 0 --leader-place zone=a --far-place site=b --far-replicas 2 \
                   --together bull: --together {a}";
    let second = json!({
        "paused": false, "replicas": 5, "repair_after_ms": 3_600_000, "range_bytes_max": 1 << 30, "range_bytes_min": 1 << 20,
        "move_bytes_per_second": 0, "leader_place": "zone=a", "far_place": "site=b", "far_replicas": 2,
        "together": ["bull:", "{a}"], "range_bytes_max_is_set": true, "range_bytes_min_is_set": true, "sharding": true,
    });
    assert_eq!(policy(&cluster, changes), second);
    let notes = String::from_utf8(attempt(&cluster, &["placement"]).stderr).unwrap();
    for note in ["no node is in zone=a", "no node is in site=b", "--replicas 5 needs"] {
        assert!(notes.contains(note), "{notes}");
    }
    refused(&attempt(&cluster, &["placement", "--range-bytes-max", "1KiB"]), "1048576 and 1024 bytes");
    refused(&attempt(&cluster, &["placement", "--replicas", "0"]), "between 1 and");
    refused(&attempt(&cluster, &["placement", "--leader-place", "a"]), "such as zone=a");
    assert_eq!(attempt(&cluster, &["placement", "--pause", "--resume"]).status.code(), Some(2));
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(policy(&cluster, ""), second);
    assert_eq!(policy(&cluster, "--far-place=")["far_place"], Value::Null);
}

#[test]
fn a_node_without_keys_tells_of_the_whole_cluster_and_takes_a_replica_by_hand() {
    let mut cluster = spread::start(Plan::new("steering-move").flags(&STEADY).flags(&SMALL), "h,p");
    query::<()>(cluster.address(0), "MSET a 1 b 2 i 3 z 4");
    let empty = spread::join_empty(&mut cluster);
    let (ids, address) = (spread::ids(&cluster), cluster.address(empty));
    until("it counts all keys", || cluster.info(empty, "keyspace", "db0").filter(|db| db.starts_with("keys=4,")));
    let size = |node| cluster.info(node, "memory", "used_memory_dataset").unwrap();
    assert_eq!(size(empty), size(0));
    let status = wait_for_status(&cluster, "healthy: 4 of 4");
    let leader = cluster.leader();
    assert_eq!((&status["leader"], &status["placement"]["paused"]), (&json!(ids[leader]), &json!(true)));
    let primary: (String, u16) = query(address, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    assert_ne!(primary.1, address.port());
    assert_eq!(primary, query::<(String, u16)>(cluster.address(leader), "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"));
    assert!(administer(&cluster, empty, &["check"]).ends_with("all replicas agree\n"));
    administer(&cluster, empty, &["transfer-leader", "--to", &ids[(leader + 1) % 3]]);
    assert_eq!(cluster.leader_besides(leader), (leader + 1) % 3);

    let moved = |range, from: &str, to: &str| attempt(&cluster, &["move", range, "--from", from, "--to", to]);
    refused(&moved("99", &ids[0], &ids[empty]), "no range 99");
    refused(&moved("2", &ids[0], &ids[empty]), "every node holds range 2");
    refused(&moved("1", &ids[0], &ids[1]), "already");
    refused(&moved("1", &ids[0], "0123456789abcdef"), "no node");
    spread::move_replica(&cluster, empty, 1, &ids[0][..8], &address.to_string());
    let first = &spread::list(&cluster, 0)[0];
    assert!(first.has(&ids[empty]) && !first.has(&ids[0]), "{first:?}");
    assert_eq!(listed(address, "keys"), [2, 1, 1]);
    wait_for_status(&cluster, "healthy: 4 of 4");
    until("a repeated move does nothing", || {
        moved("1", &ids[0], &ids[empty]).stdout.starts_with(b"nothing had to move").then_some(())
    });

    // The ranges that every node holds keep their majority.
    [1, empty].into_iter().for_each(|node| cluster.kill(node));
    wait_for_status(&cluster, "no quorum: 1 of 3 nodes answer, 2 are needed (range 1)");
}

#[test]
fn the_status_shows_places_missing_copies_and_their_repair_and_a_removal_its_progress() {
    let mut cluster = Plan::new("steering-repair").nodes(5).flags(&SMALL).flags(&["--replicas", "3"]).prepare();
    cluster.nodes().for_each(|node| cluster.add_flags(node, &["--place", &format!("zone=a,host=m{node}")]));
    cluster.start_all();
    query::<()>(cluster.address(0), "MSET a 1 e 2 i 3 n 4 z 5");
    split(cluster.address(0), "d,h,m,r");
    let ids = spread::ids(&cluster);
    spread::wait(&cluster, 0, "ranges have spread", |ranges| spread::is_even(ranges, &ids));
    let status = wait_for_status(&cluster, "healthy: 5 of 5");
    let last = status["placement"]["nodes"].as_array().unwrap().iter().find(|it| it["node"] == ids[4]).unwrap();
    assert_eq!((&last["place"], &last["replicas"]), (&json!(["zone=a", "host=m4"]), &json!(3)));

    cluster.kill(4);
    wait_for_status(&cluster, "3 of 5 ranges have fewer than 3 live copies; repair begins in");
    administer(&cluster, 0, &["placement", "--repair-after", "5s"]);
    spread::wait(&cluster, 0, "all is repaired", |ranges| spread::is_even(ranges, &ids[..4]));
    assert_eq!(wait_for_status(&cluster, "degraded: 4 of 5")["placement"]["ranges_short"], 0);
    cluster.remove(0, 4, &ids[4]);

    // The moves must last long enough for a report of their progress.
    let noise = String::from_iter((1..6_000u64).map(|at| format!("{:016x}", at.wrapping_mul(0x9E37_79B9_7F4A_7C15))));
    for key in ["b", "f", "j", "o", "y"] {
        query::<()>(cluster.address(0), &format!("SET {key} {noise}"));
    }
    administer(&cluster, 0, &["placement", "--move-bytes-per-second", "64KiB"]);
    let printed = administer(&cluster, 0, &["remove", &ids[3]]);
    assert!(printed.contains("B moved") && printed.ends_with("is removed\n"), "{printed}");
    assert_eq!(cluster.wait_ended(3), Some(4));
    wait_for_status(&cluster, "healthy: 3 of 3");
    assert_eq!(query::<Vec<u64>>(cluster.address(1), "MGET a e i n z"), [1, 2, 3, 4, 5]);
}
