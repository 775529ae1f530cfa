//! Large collections that one log entry creates and replaces.

use dstore_node::SessionId;

use crate::driver::Driver;

/// A node with a set and a list of 1,000 members each, and the number of their records.
fn filled() -> (Driver, SessionId, usize) {
    let mut driver = Driver::new();
    let client = driver.connect();
    let members = Vec::from_iter((0..1_000).map(|number| format!("member:{number}"))).join(" ");
    for line in [format!("SADD set {members}"), format!("RPUSH list {members}")] {
        assert_eq!(driver.run(client, &line), ":1000");
    }
    let records = driver.records();
    (driver, client, records)
}

/// Sends the commands in one turn, and returns their replies.
fn pipeline(driver: &mut Driver, client: SessionId, lines: &[&str]) -> String {
    driver.longest_payload = 0;
    lines.iter().for_each(|line| driver.request(client, line));
    driver.end_turn();
    driver.read_all();
    driver.replies(client)
}

#[test]
fn a_result_that_its_pipeline_deletes_is_not_logged() {
    let (mut driver, client, records) = filled();
    let lines = ["SUNIONSTORE tmp set", "SET other 1", "SADD tmp more", "SCARD tmp", "DEL tmp", "SCARD tmp"];
    assert_eq!(pipeline(&mut driver, client, &lines), ":1000 | +OK | :1 | :1001 | :1 | :0");
    assert!(driver.longest_payload < 200, "{}", driver.longest_payload);
    assert_eq!(driver.records(), records + 1);
}

#[test]
fn only_the_last_of_several_results_is_logged_and_it_survives_a_power_loss() {
    let (mut driver, client, _) = filled();
    assert_eq!(pipeline(&mut driver, client, &["COPY list first"]), ":1");
    let one_copy = driver.longest_payload;
    let lines = ["SUNIONSTORE to set", "COPY list to REPLACE", "LSET to 500 changed", "COPY list to REPLACE"];
    assert_eq!(pipeline(&mut driver, client, &lines), ":1000 | :1 | +OK | :1");
    assert!(driver.longest_payload <= one_copy, "{} against {one_copy}", driver.longest_payload);

    let mut driver = driver.lose_power(1);
    let client = driver.connect();
    assert_eq!(driver.run(client, "LRANGE to 0 -1"), driver.run(client, "LRANGE list 0 -1"));
    assert_eq!(driver.run(client, "LINDEX to 500"), "$10 member:500");
}

#[test]
fn a_result_of_an_earlier_entry_or_one_of_many_is_left_to_the_sweep() {
    let (mut driver, client, records) = filled();
    pipeline(&mut driver, client, &["COPY list earlier"]);
    let copies = Vec::from_iter((0..10).map(|number| format!("COPY list {number}")));
    let mut lines = Vec::from_iter(copies.iter().map(String::as_str));
    lines.extend(["LSET earlier 500 changed", "DEL earlier 0 1 2 3 4 5 6 7 8 9"]);
    assert!(pipeline(&mut driver, client, &lines).ends_with("+OK | :11"));
    assert!(driver.records() > records);
    for _ in 0..5 {
        driver.pass(100);
        driver.read_all();
    }
    assert_eq!(driver.records(), records);
}

#[test]
fn a_dropped_result_takes_no_room_below_maxmemory() {
    let (mut driver, client, _) = filled();
    assert_eq!(driver.run(client, "CONFIG SET maxmemory 200000"), "+OK");
    for _ in 0..50 {
        driver.pass(10);
        assert_eq!(pipeline(&mut driver, client, &["COPY list tmp", "DEL tmp"]), ":1 | :1");
    }
    let copies = (0..50).take_while(|number| driver.run(client, &format!("COPY list {number}")) == ":1").count();
    assert!((3..20).contains(&copies), "{copies}");
}
