//! A command on more than 50,000 keys is one write. At feature level 20, a DEL or UNLINK runs in chunks, and others are refused.

use crate::driver::cluster::Cluster;
use crate::driver::{Driver, limits};

/// A command on `k0` to `k59999`, and on `k0` once more.
fn of_many(name: &str) -> String {
    format!("{name} {} k0", Vec::from_iter((0..60_000).map(|number| format!("k{number}"))).join(" "))
}

const FILL: &str = "MSET k0 a k999 a k1000 a k30000 a k59999 a kept a";

#[test]
fn others_are_served_meanwhile_and_later_requests_of_the_connection_wait() {
    [Driver::new(), Driver::at_level_20(limits())].into_iter().for_each(delete_beside_another_client);
}

fn delete_beside_another_client(mut driver: Driver) {
    let (client, other) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(client, FILL), "+OK");
    for line in [&of_many("DEL"), "SET k59999 new", "DBSIZE"] {
        driver.request(client, line);
    }
    driver.call(other, "SET other b");
    // The large request has used up that turn.
    driver.end_turn();
    driver.sync_one();
    assert_eq!([other, client].map(|session| driver.replies(session)), ["+OK", ""]);
    for _ in 0..200 {
        driver.end_turn();
        driver.read_all();
        driver.sync_all();
    }
    assert_eq!(driver.replies(client), ":5 | +OK | :3");
}

#[test]
fn the_keys_may_be_in_several_ranges_with_leaders_elsewhere() {
    let mut cluster = Cluster::cut_at(&["k2", "k5"], &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
    cluster.pass(200);
    for node in 1..=3 {
        let client = cluster.connect(node);
        for (line, reply) in [(FILL, "+OK"), (&of_many("UNLINK"), ":5"), ("DBSIZE", ":1")] {
            assert_eq!(cluster.request(node, client, line), reply, "at node {node}");
        }
    }
}

#[test]
fn any_command_and_a_multi_take_any_number_of_keys() {
    let mut driver = Driver::new();
    let client = driver.connect();
    let pairs = Vec::from_iter((0..60_000).map(|number| format!("k{number} v"))).join(" ");
    assert_eq!(driver.run(client, &format!("MSET {pairs}")), "+OK");
    let replies = ["MULTI", &of_many("DEL"), "DBSIZE", "EXEC"].map(|line| driver.run(client, line));
    assert_eq!(replies[3], "*2 :60000 :0");
    assert!(driver.longest_payload <= 1 << 20, "{} bytes", driver.longest_payload);
}

#[test]
fn at_level_20_a_write_that_must_be_atomic_is_refused() {
    let mut driver = Driver::at_level_20(limits());
    let client = driver.connect();
    assert!(driver.settle(client, &format!("MSET{}", " k v".repeat(50_001))).starts_with("-ERR too many keys"));
    assert_eq!(driver.settle(client, "MULTI"), "+OK");
    assert!(driver.settle(client, &of_many("DEL")).starts_with("-ERR too many keys"));
}
