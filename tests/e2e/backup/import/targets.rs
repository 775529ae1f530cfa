//! The limits and passing errors of an export's target, and what it cannot get.

use super::export::{find, relay, start_export, wait_copied};
use super::*;

#[test]
fn a_target_with_too_many_clients_is_waited_for() {
    let pair = Pair::new("export-clients", &[], &[]);
    let mut export = start_export(&pair.cluster, pair.redis.address(), &["--follow"]);
    export.wait_for("following");
    let mut admin = Client::connect(pair.redis.address(), PATIENCE).unwrap();
    admin.call(&[b"CONFIG", b"SET", b"maxclients", b"1"]).unwrap();
    admin.call(&[b"CLIENT", b"KILL", b"TYPE", b"normal"]).unwrap();
    export.wait_for("waiting up to");
    admin.call(&[b"CONFIG", b"SET", b"maxclients", b"100"]).unwrap();
    wait_copied(pair.cluster.address(0), pair.redis.address());
    export.switch();
}

#[test]
fn fields_and_keys_that_expire_during_each_comparison_are_no_writes() {
    let pair = Pair::new("export-expiring", &[], &[]);
    let fill = "for i = 1, 600 do redis.call('HSETEX', 'h', 'PX', i * 100, 'FIELDS', 1, i, i) redis.call('SET', i, i, 'PX', i * 100) end";
    Client::connect(pair.cluster.address(0), PATIENCE).unwrap().call(&[b"EVAL", fill.as_bytes(), b"0"]).unwrap();
    // Each round asks the target for its libraries after it has compared the changed keys.
    let target = relay(pair.redis.address(), |bytes| {
        if find(bytes, "WITHCODE").is_some() {
            thread::sleep(Duration::from_millis(300));
        }
    });
    assert_has(&start_export(&pair.cluster, target, &[]).ends_with(Some(0)), "both sides were equal");
}

#[test]
fn a_large_key_reaches_a_target_that_allows_one_slot_in_a_transaction() {
    let bus_port = dstore_testkit::ports::free_ports(1)[0].to_string();
    let pair = Pair::new("export-slot", &["--cluster-enabled", "yes", "--cluster-port", &bus_port], &[]);
    pair.source("CLUSTER ADDSLOTSRANGE 0 16383");
    until("the target serves", || pair.source("CLUSTER INFO").contains("cluster_state:ok").then_some(()));
    // A proxy in front of shards calls itself a single server.
    let target = relay(pair.redis.address(), |bytes| {
        if let Some(at) = find(bytes, "cluster_enabled:1") {
            bytes[at + "cluster_enabled:".len()] = b'0';
        }
    });
    let (mut client, mut random) = (Client::connect(pair.cluster.address(0), PATIENCE).unwrap(), Random(seed()));
    let value = Vec::from_iter((0..5 << 20).map(|_| random.below(256) as u8));
    for name in ["plain", "a{tag}b", "}{}"] {
        client.call(&[b"SET", name.as_bytes(), &value]).unwrap();
    }
    start_export(&pair.cluster, target, &[]).ends_with(Some(0));
    assert_eq!(pair.source("STRLEN plain; STRLEN a{tag}b; STRLEN }{}; DBSIZE"), "5242880 5242880 5242880 3");
}

#[test]
fn another_cluster_answers_the_repeat_of_a_request_from_its_receipt() {
    let [cluster, other] = ["export-receipts", "export-receipts-other"].map(|name| Plan::new(name).nodes(1).start());
    let (source, target) = (cluster.address(0), other.address(0));
    dstore_testkit::ranges::split(source, "m");
    let (stored, followed) =
        ("KV.ONCE 1 INCR a; KV.ONCE 2 INCR z", "MULTI; KV.ONCE 3 INCR a; INCR z; EXEC; KV.ONCE 4 LPOP list");
    call(source, &format!("{stored}; SELECT 1; KV.ONCE 5 INCR other"));
    let mut export = start_export(&cluster, target, &["--follow", "--db", "0:2"]);
    export.wait_for("following");
    call(source, followed);
    export.switch();
    assert_eq!(
        call(target, &format!("SELECT 2; {stored}; RPUSH list x; {followed}")),
        "OK 1 1 1 OK QUEUED QUEUED 2 2 nil"
    );
    assert_eq!(call(target, "SELECT 2; MGET a z; LLEN list; SELECT 1; KV.ONCE 5 DECR other"), "OK 2 2 1 OK -1");

    start_export(&cluster, target, &["--db", "0"]).ends_with(Some(0));
    assert_eq!(call(target, &format!("{stored}; MGET a z")), "1 1 2 2");

    call(target, "CONFIG SET receipts-max-bytes 1");
    until("the receipts fill their budget", || {
        (!call(target, "INFO stats").contains("dstore_receipts_bytes:0")).then_some(())
    });
    let output = start_export(&cluster, target, &["--db", "0:5"]).ends_with(Some(1));
    assert_has(&output, "the target lacks receipts of KV.ONCE (OOM");
    assert_eq!(call(target, "SELECT 5; MGET a z"), "OK 2 2");

    call(target, "ACL SETUSER default -kv.receipt");
    assert_has(&start_export(&cluster, target, &["--db", "0:3"]).ends_with(Some(1)), "--skip-receipts");
    start_export(&cluster, target, &["--db", "0:4", "--skip-receipts"]).ends_with(Some(0));
}
