//! A DEL or UNLINK of more than 50,000 keys runs in chunks, between the requests of other clients.

use crate::driver::Driver;
use crate::driver::cluster::Cluster;

/// A command on `k0` to `k59999`, and on `k0` once more.
fn of_many(name: &str) -> String {
    format!("{name} {} k0", Vec::from_iter((0..60_000).map(|number| format!("k{number}"))).join(" "))
}

const FILL: &str = "MSET k0 a k999 a k1000 a k30000 a k59999 a kept a";

#[test]
fn others_are_served_meanwhile_and_later_requests_of_the_connection_wait() {
    let mut driver = Driver::new();
    let (client, other) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(client, FILL), "+OK");
    for line in [&of_many("DEL"), "SET k59999 new", "DBSIZE"] {
        driver.request(client, line);
    }
    driver.call(other, "SET kept b");
    driver.sync_one();
    assert_eq!([other, client].map(|session| driver.replies(session)), ["+OK", ""]);
    for _ in 0..200 {
        driver.end_turn();
        driver.read_all();
        driver.sync_all();
    }
    assert_eq!(driver.replies(client), ":5 | +OK | :2");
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
fn a_write_that_must_be_atomic_is_refused_instead() {
    let mut driver = Driver::new();
    let client = driver.connect();
    assert!(driver.settle(client, &format!("MSET{}", " k v".repeat(50_001))).starts_with("-ERR too many keys"));
    assert_eq!(driver.settle(client, "MULTI"), "+OK");
    assert!(driver.settle(client, &of_many("DEL")).starts_with("-ERR too many keys"));
}
