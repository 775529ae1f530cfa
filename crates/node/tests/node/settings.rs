//! CONFIG SET: where a setting holds, and what it does.

use dstore_node::USER_RANGE;

use crate::driver::Driver;
use crate::driver::cluster::Cluster;

#[test]
fn a_setting_that_changes_results_holds_for_the_cluster() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let follower = leader % 3 + 1;
    let (client, other) = (cluster.connect(follower), cluster.connect(leader));
    let mut ask = |line: &str| cluster.request(follower, client, line);
    assert_eq!(ask("CONFIG SET stream-node-max-entries 10 hash-max-ziplist-entries 0"), "+OK");
    (0..100).for_each(|_| _ = ask("XADD s * f v"));
    assert_eq!(ask("XTRIM s MAXLEN ~ 55"), ":40");
    ask("HSET h f v");
    assert_eq!(ask("OBJECT ENCODING h"), "$9 hashtable");
    assert!(cluster.request(leader, other, "CONFIG GET hash-max-listpack-entries").ends_with("$1 0"));
}

#[test]
fn a_transaction_stores_settings_and_they_survive_a_restart() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for line in ["XADD old 1 f v", "MULTI", "CONFIG SET stream-idmp-maxsize 7 timeout 9", "CONFIG GET timeout"] {
        driver.settle(client, line);
    }
    assert_eq!(driver.settle(client, "EXEC"), "*2 +OK *2 $7 timeout $1 9");
    let mut driver = driver.lose_power(1);
    let client = driver.connect();
    driver.settle(client, "XADD new 1 f v");
    assert!(driver.settle(client, "XINFO STREAM new").contains("idmp-maxsize :7 "));
    assert!(driver.settle(client, "XINFO STREAM old").contains("idmp-maxsize :100 "));
}

#[test]
fn a_request_beyond_the_query_buffer_limit_is_refused() {
    let mut driver = Driver::new();
    let client = driver.connect();
    assert_eq!(driver.settle(client, "CONFIG SET client-query-buffer-limit 1mb"), "+OK");
    let reply = driver.settle(client, &format!("SET k {}", "x".repeat(1 << 20)));
    assert!(reply.contains("client-query-buffer-limit") && driver.closed == [client], "{reply}");
}

#[test]
fn values_that_an_earlier_release_accepted_are_clamped() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for (name, given, kept) in [
        ("client-query-buffer-limit", "1kb", " 1048576"),
        ("maxmemory-samples", "0", " 1"),
        ("maxmemory-samples", "100", " 64"),
    ] {
        assert_eq!(driver.settle(client, &format!("CONFIG SET {name} {given}")), "+OK");
        assert!(driver.settle(client, &format!("CONFIG GET {name}")).ends_with(kept), "{name} {given}");
    }
}
