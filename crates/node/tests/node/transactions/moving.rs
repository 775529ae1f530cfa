//! What an export needs to move some keys: KV.PAUSE and KV.RECEIPT.

use bytes::Bytes;
use dstore_storage::layout::receipt;

use super::*;
use crate::driver::{Driver, limits};

#[test]
fn a_pause_of_some_keys_holds_their_writes_at_all_nodes_and_no_others() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "MSET a:1 1 z 1");
    let in_multi = begin(cluster, 2, "MULTI; SELECT 2; SET a:queued 1");
    replies(cluster, 2, 3);
    assert_eq!(run(cluster, 3, "KV.PAUSE BEGIN 100000 DB 0 DB 2 MATCH a:*"), ":0");
    assert_eq!(run(cluster, 3, "KV.PAUSE BEGIN 100000 DB 5"), ":0");
    cluster.send(2, in_multi, "EXEC");
    let held = [
        "SET a:2 1",
        "MSET z 2 a:3 1",
        "KV.ONCE id INCR a:4",
        "COPY z a:5",
        "BLPOP a:list 1",
        "EVAL return(redis.call('incr',KEYS[1])) 1 a:6",
        "FLUSHDB",
        "FLUSHALL",
        "SWAPDB 7 2",
        "MOVE z 5",
        "FUNCTION FLUSH",
    ];
    for request in held {
        begin(cluster, 2, request);
    }
    for (request, reply) in [
        ("GET a:1", "$1 1"),
        ("INCR z", ":2"),
        ("PUBLISH a:1 text", ":0"),
        ("SELECT 1; SET a:1 1; FLUSHDB", "+OK"),
        ("SWAPDB 7 8", "+OK"),
        ("MULTI; GET a:1; INCR k; EXEC", "*2 $1 1 :1"),
        ("EVAL return(redis.call('incr','k')) 0", ":2"),
        ("DBSIZE", ":3"),
    ] {
        assert_eq!(run(cluster, 1, request), reply, "{request}");
    }
    assert_eq!(cluster.take_replies(2), [""; 0]);

    assert_eq!(run(cluster, 3, "KV.PAUSE END MATCH a:* DB 2 DB 0"), ":0");
    // The pause of database 5 goes on, and still holds MOVE and the two commands that concern all keys.
    replies(cluster, 2, held.len() + 1 - 3);
    cluster.pass(50);
    assert_eq!(cluster.take_replies(2), [""; 0]);
    assert_eq!(run(cluster, 3, "CLIENT UNPAUSE"), "+OK");
    replies(cluster, 2, 3);
}

#[test]
fn neither_a_script_nor_a_waiting_move_gets_past_a_pause() {
    let cluster = &mut cut_cluster();
    begin(cluster, 2, "BLMOVE b a:list LEFT LEFT 0");
    assert_eq!(run(cluster, 3, "KV.PAUSE BEGIN 100000 DB 0 MATCH a:*"), ":0");
    assert!(replies(cluster, 2, 1)[0].ends_with("-1"));
    assert_eq!(run(cluster, 3, "RPUSH b 1"), ":1");
    let refusal =
        "-ERR not executed: the script was discarded because of: ERR writes to this key are paused (KV.PAUSE)";
    for node in [1, 2] {
        assert_eq!(run(cluster, node, "EVAL redis.call('set','c',1)redis.pcall('set','a:1',1) 1 c"), refusal);
        assert_eq!(run(cluster, node, "SELECT 1; EVAL redis.call('select',0)redis.call('set','a:1',1) 0"), refusal);
    }
    assert_eq!(run(cluster, 3, "KEYS *"), "*1 $1 b");
}

#[test]
fn only_the_clients_of_paused_keys_are_disconnected_and_a_pause_ends_by_itself() {
    let cluster = &mut cut_cluster();
    begin(cluster, 1, "BLPOP a:list 0");
    begin(cluster, 1, "BLPOP list 0");
    assert_eq!(run(cluster, 3, "KV.PAUSE BEGIN 2000 MATCH a:*"), ":0");
    begin(cluster, 2, "KV.ONCE id SET a:dropped 1");
    assert_eq!(run(cluster, 3, "KV.PAUSE DISCONNECT MATCH a:*"), ":2");
    begin(cluster, 2, "SET a:late 1");
    assert_eq!(run(cluster, 3, "EXISTS a:late"), ":0");
    assert_eq!(replies(cluster, 2, 1), ["+OK"]);
    assert_eq!(run(cluster, 3, "RPUSH list 1; KEYS a:*"), "*1 $6 a:late");
    assert_eq!(replies(cluster, 1, 1), ["*2 $4 list $1 1"]);
}

#[test]
fn malformed_requests_are_refused_and_all_until_the_upgrade_is_final() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for db in 0..16 {
        assert_eq!(driver.settle(client, &format!("KV.PAUSE BEGIN 1000 DB {}", 100 + db)), ":0");
    }
    for (request, error) in [
        ("KV.PAUSE BEGIN", "-ERR syntax error"),
        ("KV.PAUSE END MATCH", "-ERR syntax error"),
        ("KV.PAUSE END DB 256", "-ERR DB index is out of range"),
        ("KV.PAUSE BEGIN 1000 DB 1", "-ERR 16 selections of keys are paused already"),
        (&format!("KV.PAUSE END{}", " MATCH a".repeat(257)), "-ERR KV.PAUSE takes up to 256 patterns"),
        ("KV.RECEIPT k id user short 0", "-ERR invalid receipt"),
        ("KV.RECEIPT k id user deadlinedigest..reply 0", "-ERR invalid receipt"),
    ] {
        assert_eq!(driver.settle(client, request), error);
    }
    let mut driver = Driver::at_level_20(limits());
    let client = driver.connect();
    for request in ["KV.PAUSE BEGIN 1", "KV.RECEIPT k id user record 0"] {
        assert!(driver.settle(client, request).ends_with("works once the upgrade is final"), "{request}");
    }
}

#[test]
fn a_receipt_answers_the_repeat_of_its_request_in_another_cluster_and_database() {
    let source = &mut cut_cluster();
    assert_eq!(run(source, 1, "SELECT 2; KV.ONCE id EX 5 INCR z"), ":1");
    let machine = &source.machines[&1];
    machine.node.write_back_all().unwrap();
    let record = machine.engine.get(&receipt::encode_key(2, b"z", b"id", b"default")).unwrap().unwrap();

    let target = &mut cut_cluster();
    split(target, "x");
    for reply in [":1", ":0"] {
        let client = target.connect(2);
        let args = [&b"KV.RECEIPT"[..], b"z", b"id", b"default", &record, b"2"].map(Bytes::copy_from_slice);
        let now = target.now;
        target.machine(2).node.handle_request(now, client, args.into()).unwrap();
        target.settle();
        assert_eq!(replies(target, 2, 1), [reply]);
    }
    assert_eq!(run(target, 3, "KV.ONCE id INCR z"), ":1");
    assert!(run(target, 3, "KV.ONCE id DECR z").contains("was used for another request"));
    assert_eq!(run(target, 3, "DBSIZE"), ":0");
    target.pass(1000);
    assert_eq!(run(target, 3, "KV.ONCE id DECR z"), ":-1", "it has kept its deadline");
}
