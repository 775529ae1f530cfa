//! `maxmemory`: what goes, and what is refused, when the data is as large as it may be.

use dstore_node::NodeLimits;

use crate::driver::{Driver, limits};

/// A node that knows the size of its data.
fn limited(limit: &str, policy: &str) -> (Driver, dstore_node::SessionId) {
    let mut driver = Driver::new();
    let client = driver.connect();
    assert_eq!(driver.settle(client, &format!("CONFIG SET maxmemory {limit} maxmemory-policy {policy}")), "+OK");
    driver.read_all();
    (driver, client)
}

/// Time for a sweep passes, and other threads keep up.
fn pass(driver: &mut Driver) {
    driver.pass(100);
    driver.read_all();
}

/// The size of the data when the sweep has had time.
fn size(driver: &mut Driver, client: dstore_node::SessionId) -> u64 {
    (0..30).for_each(|_| pass(driver));
    driver.settle(client, "DEL nothing");
    let info = driver.settle(client, "INFO memory");
    info.split("used_memory_dataset:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap()
}

/// A node with so many keys of a hundred bytes, and half a minute to make room.
fn filled(policy: &str, options: &str) -> (Driver, dstore_node::SessionId) {
    let (mut driver, client) = limited("20kb", policy);
    let value = "v".repeat(100);
    for number in 0..300 {
        let reply = driver.settle(client, &format!("SET key:{number} {value}{options}"));
        assert!(reply == "+OK" || reply.starts_with("-OOM command not allowed when used memory"), "{reply}");
        driver.settle(client, "GET key:7");
        pass(&mut driver);
    }
    (0..100).for_each(|_| pass(&mut driver));
    (driver, client)
}

fn keys(driver: &mut Driver, client: dstore_node::SessionId) -> u64 {
    driver.settle(client, "DBSIZE")[1..].parse().unwrap()
}

#[test]
fn a_limit_that_nothing_fits_into_counts_from_the_next_command_on() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for _ in 0..2 {
        assert_eq!(driver.settle(client, "CONFIG SET maxmemory 1"), "+OK");
        assert!(driver.run(client, "SET k v").starts_with("-OOM"));
        assert!(driver.settle(client, "EVAL return(redis.call('set','k','v')) 0").contains("OOM"));
        assert_eq!(driver.settle(client, "CONFIG SET maxmemory 0"), "+OK");
        assert_eq!(driver.settle(client, "SET k v"), "+OK");
    }
}

#[test]
fn keys_that_nobody_uses_go_when_there_is_no_room() {
    let (mut driver, client) = filled("allkeys-lru", "");
    let left = keys(&mut driver, client);
    assert!((50..200).contains(&left), "{left} keys of 170 bytes are left");
    assert!(driver.settle(client, "GET key:7").starts_with("$100"), "it is read all the time");
    assert!(driver.settle(client, "CONFIG GET maxmemory").ends_with("$5 20480"));
    assert!(driver.settle(client, "INFO").contains("evicted_keys:"));
}

#[test]
fn reads_of_a_client_with_no_touch_keep_no_key() {
    let (mut driver, client) = limited("20kb", "allkeys-lru");
    let scanner = driver.connect();
    driver.settle(scanner, "CLIENT NO-TOUCH ON");
    for number in 0..400 {
        driver.settle(client, &format!("SET key:{number} {}", "v".repeat(100)));
        driver.settle(scanner, "GET key:7");
        driver.settle(scanner, "TOUCH key:8");
        pass(&mut driver);
    }
    assert_eq!(["EXISTS key:7", "EXISTS key:8"].map(|line| driver.settle(client, line)), [":0", ":1"]);
}

#[test]
fn keys_that_expire_go_first_where_the_policy_says_so() {
    let (mut driver, client) = filled("volatile-ttl", " EX 100000");
    let left = keys(&mut driver, client);
    assert!((50..200).contains(&left), "{left} keys of 170 bytes are left");
}

#[test]
fn what_grows_is_refused_where_nothing_may_go() {
    let (mut driver, client) = filled("noeviction", "");
    let left = keys(&mut driver, client);
    assert!((50..200).contains(&left), "{left} keys of 170 bytes are there");
    assert!(driver.settle(client, "SET more v").starts_with("-OOM command not allowed when used memory > 'maxmemory'"));
    assert!(driver.settle(client, "EVAL return(redis.call('set','more','v')) 0").starts_with("-OOM "));
    for number in 0..300 {
        driver.settle(client, &format!("DEL key:{number}"));
    }
    driver.pass(300);
    assert_eq!(driver.settle(client, "SET more v"), "+OK");
}

#[test]
fn the_size_that_follows_the_writes_is_the_one_that_is_measured() {
    let (mut driver, client) = limited("1gb", "noeviction");
    let (member, long) = ("m".repeat(2_100), "v".repeat(100_000));
    let requests = [
        "MSET a 1 a 22 b 3".to_owned(),
        format!("SET a {long}"),
        format!("APPEND a {long}"),
        format!("RPUSH list {member} {long} {member}"),
        format!("ZADD zset 1 {member} 2 other"),
        format!("HSET hash {member} 1 other {member}"),
        "SET brief 1 PX 200".to_owned(),
        "COPY hash copy DB 1".to_owned(),
        "DEL zset a".to_owned(),
        "FLUSHDB".to_owned(),
    ];
    for request in requests {
        assert!(!driver.settle(client, &request).starts_with('-'));
        let followed = size(&mut driver, client);
        driver.settle(client, "CONFIG SET maxmemory 0");
        driver.settle(client, "CONFIG SET maxmemory 1gb");
        assert!(followed > 0 && followed == size(&mut driver, client), "{followed} after {request:.20}");
    }
}

#[test]
fn members_of_collections_count() {
    let (mut driver, client) = limited("20kb", "noeviction");
    let push = format!("RPUSH list {}", "v".repeat(3_000));
    assert_eq!((0..40).filter(|_| driver.settle(client, &push).starts_with(':')).count(), 7);
}

#[test]
fn no_more_collections_are_evicted_than_necessary() {
    let (mut driver, client) = limited("100kb", "allkeys-random");
    for number in 0..20 {
        driver.settle(client, &format!("RPUSH list:{number} {}", "v".repeat(9_500)));
    }
    assert!(size(&mut driver, client) <= 100 << 10);
    assert_eq!(keys(&mut driver, client), 10);
}

#[test]
fn small_keys_are_not_judged_by_a_large_one() {
    let (mut driver, client) = limited("100kb", "allkeys-lru");
    driver.settle(client, &format!("SET large {}", "v".repeat(50_000)));
    size(&mut driver, client);
    (0..100).for_each(|number| drop(driver.settle(client, &format!("SET {number} 1"))));
    size(&mut driver, client);
    assert_eq!(keys(&mut driver, client), 101);
}

#[test]
fn a_hash_with_a_field_that_expires_is_no_volatile_key() {
    let (mut driver, client) = limited("1kb", "volatile-ttl");
    driver.settle(client, "HSET hash field 1");
    driver.settle(client, "HEXPIRE hash 1000 FIELDS 1 field");
    driver.settle(client, &format!("SET volatile {} EX 2000", "v".repeat(2_000)));
    size(&mut driver, client);
    assert_eq!(driver.settle(client, "KEYS *"), "*1 $4 hash");
}

#[test]
fn deadlines_of_flushed_keys_do_not_hide_other_keys() {
    let (mut driver, client) = limited("100kb", "volatile-ttl");
    (0..300).for_each(|number| drop(driver.settle(client, &format!("SET {number} 1 EX 1000"))));
    driver.settle(client, "FLUSHDB");
    driver.read_all();
    driver.settle(client, "SET 7 stays");
    driver.settle(client, &format!("SET volatile {} EX 2000", "v".repeat(200_000)));
    size(&mut driver, client);
    assert_eq!(driver.settle(client, "KEYS *"), "*1 $1 7");
}

#[test]
fn volatile_keys_that_are_used_stay_although_they_expire_first() {
    let (mut driver, client) = limited("20kb", "volatile-lru");
    for number in 0..400 {
        assert_eq!(driver.settle(client, &format!("SET {number} {} EX 600", "v".repeat(100))), "+OK");
        assert_eq!(driver.settle(client, "TOUCH 0 1 2 3 4 5 6 7 8 9"), format!(":{}", 10.min(number + 1)));
        pass(&mut driver);
    }
}

#[test]
fn writes_wait_while_eviction_is_far_behind() {
    let (mut driver, client) = limited("100kb", "allkeys-random");
    let other = driver.connect();
    assert_eq!(driver.settle(client, "SETRANGE large 2000000 v"), ":2000001");
    assert_eq!(driver.settle(client, "SET small v"), "");
    assert_eq!(driver.settle(other, "DEL nothing"), ":0");
    size(&mut driver, other);
    assert_eq!(driver.replies(client), "+OK");
    assert_eq!(driver.settle(other, "KEYS *"), "*1 $5 small");
}

#[test]
fn a_burst_of_writes_beyond_the_limit_evicts_no_hot_key() {
    let (mut driver, client) = limited("200kb", "allkeys-lfu");
    let (hot, value) = (Vec::from_iter((0..20).map(|number| format!("hot:{number}"))), "v".repeat(1_000));
    for key in &hot {
        driver.settle(client, &format!("SET {key} {value}"));
    }
    for _ in 0..50 {
        driver.settle(client, &format!("MGET {}", hot.join(" ")));
    }
    let burst = String::from_iter((0..220).map(|number| format!(" cold:{number} {value}")));
    assert_eq!(driver.settle(client, &format!("MSET{burst}")), "+OK");
    assert!(size(&mut driver, client) <= 200 << 10);
    assert_eq!(driver.settle(client, &format!("EXISTS {}", hot.join(" "))), ":20");
}

/// Adds 20,000 members with this command, which take about a megabyte.
fn fill(driver: &mut Driver, client: dstore_node::SessionId, command: &str, before_each: &str) {
    for hundred in 0..200 {
        let members = (0..100).map(|number| format!(" {before_each}{:040}", hundred * 100 + number));
        assert!(driver.settle(client, &format!("{command}{}", String::from_iter(members))).starts_with(':'));
    }
}

#[test]
fn garbage_and_staged_records_evict_nothing_and_refuse_nothing() {
    for (command, before_each, removal) in [
        ("SADD", "", "RENAME new old"),
        ("SADD", "", "DEL old"),
        ("SADD", "", "PEXPIRE old 1"),
        ("RPUSH", "", "LTRIM old 0 2999"),
        ("ZADD", "0 ", "ZREMRANGEBYRANK old 3000 -1"),
    ] {
        for policy in ["allkeys-lru", "noeviction"] {
            let mut driver = Driver::with_limits(NodeLimits { staged_records_max: 200, ..limits() });
            let client = driver.connect();
            fill(&mut driver, client, &format!("{command} old"), before_each);
            fill(&mut driver, client, &format!("{command} new"), before_each);
            let limit = size(&mut driver, client) + 50_000;
            assert_eq!(
                driver.settle(client, &format!("CONFIG SET maxmemory {limit} maxmemory-policy {policy}")),
                "+OK"
            );
            size(&mut driver, client);
            let (remover, value) = (driver.connect(), "v".repeat(10_000));
            assert!(!driver.settle(remover, removal).starts_with('-'));
            if removal.starts_with("PEXPIRE") {
                pass(&mut driver);
            }
            // No time passes, so the sweep does not run.
            for number in 0..60 {
                assert_eq!(driver.settle(client, &format!("SET key:{number} {value}")), "+OK", "{removal}, {policy}");
                driver.read_all();
            }
            assert!(size(&mut driver, client) < limit);
            assert!(driver.settle(client, "INFO stats").contains("evicted_keys:0 "), "{removal}, {policy}");
        }
    }
}

#[test]
fn a_deletion_makes_room_at_once_and_only_as_much_as_it_frees() {
    for restarts in [false, true] {
        let (mut driver, mut client) = limited("1gb", "noeviction");
        fill(&mut driver, client, "SADD old", "");
        let limit = size(&mut driver, client) - 1_000;
        driver.settle(client, &format!("CONFIG SET maxmemory {limit}"));
        assert!(driver.settle(client, "SET k v").starts_with("-OOM"));
        assert_eq!(driver.settle(client, "DEL old"), ":1");
        if restarts {
            driver = driver.restart_with(limits());
            client = driver.connect();
        }
        let value = "v".repeat(10_000);
        let fits = |number: &u64| {
            let mut reply = driver.run(client, &format!("SET key:{number} {value}"));
            // A write that has waited for the count of garbage runs in the next turn.
            driver.end_turn();
            driver.read_all();
            reply += &driver.replies(client);
            reply == "+OK"
        };
        let written = (0..1_000).take_while(fits).count() as u64;
        assert!(written.abs_diff(limit / 10_080) <= 2, "{written} keys for {limit} bytes");
    }
}

#[test]
fn a_limit_holds_while_collections_are_deleted_all_the_time() {
    let (mut driver, client) = limited("200kb", "allkeys-lru");
    let (member, value) = ("m".repeat(2_000), "v".repeat(1_000));
    for number in 0..1_000 {
        driver.settle(client, &format!("SADD temporary {member}"));
        driver.settle(client, &format!("SET key:{number} {value}"));
        driver.settle(client, "DEL temporary");
        driver.read_all();
        driver.pass(5);
        assert!(keys(&mut driver, client) < 220);
    }
    assert!(keys(&mut driver, client) > 170);
}
