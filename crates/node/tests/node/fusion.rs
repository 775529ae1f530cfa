//! Pipelined writes of one kind, which a leader fuses unless somebody could see the states between them.

use dstore_node::SessionId;

use crate::driver::Driver;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

fn pipeline(driver: &mut Driver, client: SessionId, lines: &str) -> String {
    lines.split("; ").for_each(|line| driver.request(client, line));
    driver.end_turn();
    driver.read_all();
    driver.replies(client)
}

#[test]
fn each_command_has_its_own_reply_or_error_and_its_own_key() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for (lines, replies) in [
        ("RPUSH q a; RPUSH q b c; RPUSH r d; RPUSH q e; LLEN q", ":1 | :3 | :1 | :4 | :4"),
        ("SADD s a; SADD s a b; SELECT 1; SADD s a; SADD s a; SELECT 0", ":1 | :1 | +OK | :1 | :0 | +OK"),
        (
            "HINCRBY h n 1; HINCRBY h n x; HINCRBY h n 2; HGET h n",
            ":1 | -ERR value is not an integer or out of range | :3 | $1 3",
        ),
        ("ZINCRBY z -0 a; ZINCRBY z 2 a; ZADD z 1 b; ZADD z CH 3 b 1 c", "$2 -0 | $1 2 | :1 | :2"),
        (
            "INCR a; INCR b; INCR a; INCR q; INCR c; INCR c; DBSIZE",
            &format!(":1 | :1 | :2 | {WRONG_TYPE} | :1 | :2 | :8"),
        ),
        ("SET d 1 GET; SET e 2 GET; SET d 3 GET; DEL d; DEL e; DEL d; DBSIZE", "$-1 | $-1 | $1 1 | :1 | :1 | :0 | :8"),
    ] {
        assert_eq!(pipeline(&mut driver, client, lines), replies);
    }
}

#[test]
fn a_blocked_client_is_served_after_the_first_command() {
    let mut driver = Driver::new();
    let [taker, writer] = [(); 2].map(|()| driver.connect());
    assert_eq!(driver.settle(taker, "BLPOP q 0"), "");
    assert_eq!(pipeline(&mut driver, writer, "LPUSH q a; LPUSH q b; LPUSH q c"), ":1 | :1 | :2");
    assert_eq!(driver.replies(taker), "*2 $1 q $1 a");
}

#[test]
fn a_blocked_client_is_served_before_the_command_on_the_next_key() {
    let mut driver = Driver::new();
    let [mover, writer] = [(); 2].map(|()| driver.connect());
    assert_eq!(driver.settle(mover, "BLMOVE b c LEFT LEFT 0"), "");
    assert_eq!(pipeline(&mut driver, writer, "LPUSH a 1; LPUSH b 2; LPUSH c 3"), ":1 | :1 | :2");
}

#[test]
fn commands_on_one_collection_share_a_version_and_those_on_different_keys_do_not() {
    let mut driver = Driver::new();
    let client = driver.connect();
    pipeline(&mut driver, client, "SET a 1; SET b 1; RPUSH q 1; RPUSH q 2; RPUSH q 3; SET c 1");
    let version = |key| {
        let reply = driver.settle(client, &format!("KV.VERSION {key}"));
        reply.split_once(' ').unwrap().1.parse::<u64>().unwrap()
    };
    let versions = ["a", "b", "q", "c"].map(version);
    assert_eq!(versions.map(|version| version - versions[0]), [0, 1, 2, 3]);
}

#[test]
fn each_command_has_its_keyspace_event() {
    let mut driver = Driver::new();
    let [listener, writer] = [(); 2].map(|()| driver.connect());
    driver.settle(listener, "SUBSCRIBE __keyspace@0__:s");
    driver.settle(writer, "CONFIG SET notify-keyspace-events Ks");
    assert_eq!(pipeline(&mut driver, writer, "SADD s a; SADD s a; SADD s b"), ":1 | :0 | :1");
    assert_eq!(driver.replies(listener).matches("sadd").count(), 2);
}

#[test]
fn a_feed_has_the_change_of_each_command() {
    let mut driver = Driver::new();
    let client = driver.connect();
    let begun = driver.settle(client, "KV.WATCH h");
    assert_eq!(pipeline(&mut driver, client, "HSET h a 1; HSET h b 1; HSET h a 2"), ":1 | :1 | :0");
    let changes = driver.settle(client, &format!("KV.WATCH h FROM {}", begun.split(' ').nth(2).unwrap()));
    assert_eq!(changes.matches("set").count(), 3, "{changes}");
}
