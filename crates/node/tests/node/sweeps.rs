//! Sweeps of long members: they are removed, and no entry exceeds its limit.

use dstore_node::NodeLimits;
use dstore_storage::layout::local;
use dstore_storage::{RangeId, Reader};

use crate::driver::{Driver, limits};

/// Members of this length that differ only at their ends, 12 MB together.
fn members(bytes: usize) -> impl Iterator<Item = String> {
    (0..12_000_000 / bytes).map(move |number| format!("{}{number}", "x".repeat(bytes)))
}

fn sweep_for_a_while(driver: &mut Driver) {
    for _ in 0..100 {
        driver.pass(100);
        driver.read_all();
    }
}

#[test]
fn a_deleted_set_of_long_members_is_swept() {
    for bytes in [100_000, 3_000_000] {
        let mut driver = Driver::new();
        let client = driver.connect();
        members(bytes).for_each(|member| assert_eq!(driver.run(client, &format!("SADD s {member}")), ":1"));
        assert_eq!(driver.run(client, "DEL s"), ":1");
        driver.longest_payload = 0;
        sweep_for_a_while(&mut driver);
        assert_eq!(driver.records(), 0);
        assert!(driver.longest_payload < bytes.max(1 << 20) + 10_000, "{}", driver.longest_payload);
    }
}

#[test]
fn expired_fields_with_long_names_are_swept() {
    for bytes in [100_000, 2_000_000] {
        let mut driver = Driver::new();
        let client = driver.connect();
        for name in members(bytes) {
            assert_eq!(driver.run(client, &format!("HSET h {name} 1")), ":1");
            assert!(driver.run(client, &format!("HPEXPIRE h 500 FIELDS 1 {name}")).contains(":1"));
        }
        driver.longest_payload = 0;
        sweep_for_a_while(&mut driver);
        assert_eq!(driver.records(), 0);
        assert!(driver.longest_payload < (2 * bytes).max(1 << 20) + 10_000, "{}", driver.longest_payload);
    }
}

#[test]
fn a_member_that_no_entry_can_remove_any_more_does_not_hold_up_the_sweep() {
    let mut driver = Driver::new();
    let client = driver.connect();
    assert_eq!(driver.run(client, &format!("SADD s {}", "x".repeat(3_000_000))), ":1");
    let mut driver = driver.restart_with(NodeLimits { entry_bytes_max: 2 << 20, ..limits() });
    let client = driver.connect();
    assert_eq!(driver.run(client, "DEL s"), ":1");
    assert_eq!(driver.run(client, "SET later v PX 1000"), "+OK");
    sweep_for_a_while(&mut driver);
    assert_eq!((driver.run(client, "DBSIZE").as_str(), driver.records()), (":0", 1));
    assert!(driver.longest_payload < 2 << 20);

    let mut driver = driver.restart_with(limits());
    sweep_for_a_while(&mut driver);
    assert_eq!(driver.records(), 0);
}

#[test]
fn keys_that_expire_together_leave_at_a_hundred_thousand_a_second() {
    let mut driver = Driver::with_limits(NodeLimits { entry_bytes_max: 9 << 20, ..limits() });
    let client = driver.connect();
    let pairs: String = (0..3_000).map(|number| format!(" key{number} v")).collect();
    assert_eq!(driver.run(client, &format!("MSETEX 3000{pairs} PX 500")), ":1");
    driver.pass(600);
    for _ in 0..30 {
        driver.pass(1);
        driver.read_all();
    }
    assert_eq!(driver.records(), 0);
}

#[test]
fn members_that_were_removed_in_bulk_are_swept_after_a_restart_unnoticed_by_watch() {
    let mut driver = Driver::with_limits(limits());
    let client = driver.connect();
    let pairs: String = (0..2_000).map(|number| format!(" {number} member{number}")).collect();
    assert_eq!(driver.run(client, &format!("ZADD z{pairs}")), ":2000");
    assert_eq!(driver.run(client, "ZREMRANGEBYSCORE z 0 1989"), ":1990");
    let mut driver = driver.restart_with(limits());
    let client = driver.connect();
    assert_eq!(driver.run(client, "ZADD z 7 member7"), ":1");
    assert!(driver.records() > 200);
    driver.run(client, "WATCH z");
    sweep_for_a_while(&mut driver);
    assert!(driver.records() < 20, "{}", driver.records());
    driver.run(client, "MULTI");
    driver.run(client, "ZREM z member7 member8");
    assert!(driver.run(client, "EXEC").contains(":1"));
}

/// Lets two keys expire, and sends a request in the same turn as their sweep. Returns how many operations the entry marks as the sweep's.
fn marked_ops(mut driver: Driver, request: &str) -> Option<u32> {
    let client = driver.connect();
    assert_eq!(driver.run(client, "MSETEX 2 a 1 b 1 PX 50"), ":1");
    driver.now.wall_us += 200_000;
    driver.now.mono = driver.now.mono + std::time::Duration::from_millis(200);
    driver.node.handle_timeout(driver.now).unwrap();
    assert_eq!(driver.run(client, request), "+OK");
    assert_eq!(driver.run(client, "DBSIZE"), ":1");
    driver.node.write_back_all().unwrap();
    let mark = driver.engine.get(&local::swept_key(RangeId(1))).unwrap()?;
    Some(mark.iter().map(|bits| bits.count_ones()).sum())
}

#[test]
fn the_mark_of_a_sweep_leaves_out_a_key_that_a_client_writes_in_the_same_entry() {
    let all = marked_ops(Driver::new(), "SET other 1").unwrap();
    assert!(all >= 4, "two heads, and their records in the expiry index");
    assert_eq!(marked_ops(Driver::new(), "SET a 2"), Some(all - 1));
    assert_eq!(marked_ops(Driver::at_level_20(limits()), "SET other 1"), None);
}
