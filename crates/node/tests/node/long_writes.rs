//! Work that writes and takes long: another thread does it, others go on, and it is as if it had been done at one moment.

mod level_20;

use crate::driver::{Driver, limits};
use dstore_node::{NodeLimits, SessionId};

/// Three look-ups are more than the loop has time for, if the work writes.
fn driver() -> Driver {
    Driver::with_limits(NodeLimits { read_bytes_max: 1_600, ..limits() })
}

/// A transaction that is too long for the loop: it reads `a`, `b` and `c`, and adds one to `n`.
fn begin(driver: &mut Driver, client: SessionId) {
    for line in ["MULTI", "GET a", "GET b", "GET c", "INCR n", "EXEC"] {
        driver.request(client, line);
    }
    driver.end_turn();
    driver.sync_all();
    assert!(driver.replies(client).ends_with("+QUEUED"), "nothing has come of it yet");
    assert_eq!(driver.readings.len(), 1, "another thread is to do it");
}

#[test]
fn others_go_on_while_a_long_write_is_under_way() {
    let mut driver = driver();
    let (client, other) = (driver.connect(), driver.connect());
    driver.settle(other, "SET a 1");
    begin(&mut driver, client);
    assert_eq!(driver.settle(other, "SET unrelated 1"), "+OK");
    assert_eq!(driver.settle(other, "GET n"), "$-1", "nothing of it shows");
    driver.read_one();
    driver.sync_all();
    assert_eq!(driver.replies(client), "*4 $1 1 $-1 $-1 :1");
    assert_eq!(driver.settle(other, "GET n"), "$1 1");
}

#[test]
fn whoever_changes_its_keys_again_and_again_does_not_starve_it() {
    let mut driver = driver();
    let (client, other) = (driver.connect(), driver.connect());
    begin(&mut driver, client);
    for n in 1..=20 {
        driver.request(other, &format!("SET a {n}"));
    }
    driver.end_turn();
    let mut tries = 0;
    while !driver.replies.contains_key(&client) {
        driver.request(other, "APPEND a x");
        driver.end_turn();
        driver.sync_all();
        driver.read_one();
        driver.sync_all();
        tries += 1;
        assert!(tries <= 3, "{tries} tries");
    }
    assert!(driver.replies(client).ends_with(":1"));
}

#[test]
fn a_key_that_expires_meanwhile_has_expired_for_it() {
    let mut driver = driver();
    let (client, other) = (driver.connect(), driver.connect());
    driver.settle(other, "SET a 1 PX 50");
    begin(&mut driver, client);
    driver.now.wall_us += 60_000;
    driver.read_all();
    assert_eq!(driver.replies(client), "*4 $-1 $-1 $-1 :1");
}

#[test]
fn a_watched_key_that_changes_while_it_is_under_way_ends_the_transaction() {
    let mut driver = driver();
    let (client, other) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(client, "WATCH w"), "+OK");
    begin(&mut driver, client);
    driver.settle(other, "SET w 1");
    driver.read_all();
    assert_eq!(driver.replies(client), "*-1");
    assert_eq!(driver.settle(other, "GET n"), "$-1");
}

#[test]
fn long_writes_of_one_key_are_done_one_after_the_other() {
    let mut driver = driver();
    let clients = [driver.connect(), driver.connect(), driver.connect()];
    begin(&mut driver, clients[0]);
    for client in &clients[1..] {
        for line in ["MULTI", "GET a", "GET b", "GET c", "INCR n", "EXEC"] {
            driver.request(*client, line);
        }
    }
    driver.end_turn();
    assert_eq!(driver.readings.len(), 1);
    driver.read_all();
    for (client, n) in clients.into_iter().zip(1..) {
        assert!(driver.replies(client).ends_with(&format!("*4 $-1 $-1 $-1 :{n}")));
    }
}

#[test]
fn a_prefix_watched_in_a_long_transaction_has_all_changes_after_it() {
    let mut driver = driver();
    let (client, other) = (driver.connect(), driver.connect());
    for line in ["MULTI", "GET a", "GET b", "GET c", "KV.WATCH config:", "EXEC"] {
        driver.request(client, line);
    }
    driver.end_turn();
    driver.read_all();
    let replies = driver.replies(client);
    let version = replies.rsplit(' ').nth(1).unwrap();
    driver.settle(other, "SET config:a 1");
    let changes = driver.settle(client, &format!("KV.WATCH config: FROM {version}"));
    assert!(changes.ends_with("$3 set $8 config:a $1 1"), "{replies} {changes}");
}

/// A driver that logs what is created in portions of 20 records, with a set of 300 members at `s`.
fn with_a_large_set(level_max: u32) -> (Driver, SessionId) {
    let limits = NodeLimits { read_bytes_max: 1_600, staged_records_max: 20, level_max, ..limits() };
    let mut driver = Driver::with_limits(limits);
    let client = driver.connect();
    // Such long members have a record each.
    let members: Vec<String> = (0..300).map(|number| format!("m{number:0170}")).collect();
    assert_eq!(driver.run(client, &format!("SADD s {}", members.join(" "))), ":300");
    (driver, client)
}

#[test]
fn a_transaction_changes_more_documents_than_an_entry_could_hold() {
    const DOCUMENTS: usize = 300;
    let mut limits = NodeLimits { entry_bytes_max: 1 << 20, ..limits() };
    limits.commands.rewritten_page_bytes_max = limits.entry_bytes_max / 4;
    let [text, other_text] = ["x", "y"].map(|letter| letter.repeat(4_000));
    let script = format!("EVAL for\ti=0,{}\tdo\tredis.call('hincrby','d'..i,'views',1)end 0", DOCUMENTS - 1);
    for (line, check, expected, records_each) in [
        ("EXPIRE d# 1000", "EXPIRE d# 1000 NX", ":0", 2),
        ("HINCRBY d# views 1", "HGET d# views", "$1 2", 3),
        ("HDEL d# views", "HLEN d#", ":1", 2),
        ("HEXPIRE d# 1000 FIELDS 1 views", "HPERSIST d# FIELDS 1 views", "*1 :1", 3),
        (format!("HSET d# views 2 text {text}").as_str(), "HGET d# views", "$1 2", 2),
        (format!("HSET d# text {other_text}").as_str(), "HGET d# text", format!("$4000 {other_text}").as_str(), 2),
        ("RENAME d# e#", "HSTRLEN e# text", ":4000", 2),
        (script.as_str(), "HGET d# views", "$1 2", 3),
    ] {
        // RENAME spills only on another thread, to which it moves when it has read much.
        let read_bytes_max = if line.starts_with("RENAME") { 100_000 } else { limits.read_bytes_max };
        let mut driver = Driver::with_limits(NodeLimits { read_bytes_max, ..limits.clone() });
        let client = driver.connect();
        let numbered = |line: &str, number: usize| line.replace('#', &number.to_string());
        for number in 0..DOCUMENTS {
            assert_eq!(driver.run(client, &format!("HSET d{number} views 1 text {text}")), ":2");
        }
        driver.call(client, "MULTI");
        for number in 0..if line.contains('#') { DOCUMENTS } else { 1 } {
            assert_eq!(driver.call(client, &numbered(line, number)), "+QUEUED");
        }
        let mut reply = driver.run(client, "EXEC");
        driver.pass(10);
        driver.read_all();
        reply += &driver.replies(client);
        assert!(reply.starts_with('*') && !reply.contains("ERR"), "{line:.30}: {reply:.100}");
        for number in 0..DOCUMENTS {
            assert_eq!(driver.run(client, &numbered(check, number)), expected, "{line:.30}");
        }
        driver.pass(60_000);
        driver.read_all();
        assert_eq!(driver.records(), records_each * DOCUMENTS, "{line:.30}");
    }
}

#[test]
fn emptying_the_database_in_the_same_transaction_removes_only_what_was_there() {
    let (mut driver, client) = with_a_large_set(u32::MAX);
    let members: Vec<String> = (0..400).map(|number| format!("n{number}")).collect();
    for line in ["MULTI", "FLUSHALL", &format!("SADD t {}", members.join(" ")), "EXEC"] {
        driver.request(client, line);
    }
    driver.end_turn();
    driver.read_all();
    assert!(driver.replies(client).ends_with("*2 +OK :400"));
    assert_eq!(driver.settle(client, "SINTERCARD 2 t t"), ":400");
}

#[test]
fn writers_of_its_keys_wait_in_order_and_readers_do_not() {
    let mut driver = driver();
    let [client, first, second, third] = [(); 4].map(|()| driver.connect());
    begin(&mut driver, client);
    assert_eq!([driver.settle(first, "INCR n"), driver.settle(second, "INCR n")], ["", ""]);
    assert_eq!(driver.settle(third, "GET n"), "$-1");
    driver.read_all();
    assert_eq!(driver.replies(client), "*4 $-1 $-1 $-1 :1");
    assert_eq!([driver.replies(first), driver.replies(second)], [":2", ":3"]);
}

#[test]
fn client_kill_ends_it_and_those_who_waited_go_on() {
    let mut driver = driver();
    let (client, other, waiting) = (driver.connect(), driver.connect(), driver.connect());
    begin(&mut driver, client);
    assert_eq!(driver.settle(waiting, "INCR n"), "", "it waits for the lock");
    assert_eq!(driver.settle(other, &format!("CLIENT KILL ID {}", client.client())), ":1");
    driver.read_all();
    assert_eq!([driver.replies(waiting), driver.replies(client)], [":1", ""]);
    assert_eq!(driver.settle(other, "GET n"), "$1 1", "nothing of it was done");
}

#[test]
fn a_long_write_does_not_wait_for_one_of_other_keys() {
    let (mut driver, client) = with_a_large_set(u32::MAX);
    let other = driver.connect();
    driver.settle(client, "RENAME s t");
    let rename = driver.readings.pop_front().unwrap();
    let script = "EVAL for\ti=1,30000\tdo\tredis.call('incr',KEYS[1])end\treturn(1) 1 n";
    driver.request(other, script);
    for _ in 0..50 {
        driver.pass(1);
        driver.read_all();
    }
    assert_eq!([driver.replies(other), driver.replies(client)], [":1", ""]);
    driver.readings.push_back(rename);
    driver.read_all();
    assert_eq!([driver.replies(client), driver.run(other, "SCARD t")], ["+OK", ":300"]);
}
