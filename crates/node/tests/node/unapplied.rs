//! A command sees the writes before it that are not applied yet: those in the log, and those of its own MULTI.

use crate::driver::Driver;

/// Each request comes from a client of its own, and none is durable before the last has run. Returns their replies.
fn before_a_sync(driver: &mut Driver, lines: &[&str]) -> Vec<String> {
    let clients = Vec::from_iter(lines.iter().map(|_| driver.connect()));
    for (client, line) in clients.iter().zip(lines) {
        assert_eq!(driver.call(*client, line), "", "{line}");
    }
    driver.read_all();
    clients.into_iter().map(|client| driver.replies(client)).collect()
}

/// The reply to the EXEC of these commands.
fn in_a_multi(driver: &mut Driver, lines: &[&str]) -> String {
    let client = driver.connect();
    ["MULTI"].iter().chain(lines).for_each(|line| drop(driver.run(client, line)));
    driver.run(client, "EXEC")
}

#[test]
fn a_condition_compares_the_logged_value() {
    let mut driver = Driver::new();
    before_a_sync(&mut driver, &["SET owner nobody"]);
    let replies = before_a_sync(&mut driver, &["SET owner one IFEQ nobody", "SET owner two IFEQ nobody"]);
    assert_eq!(replies, ["+OK", "$-1"]);
}

#[test]
fn a_repeat_finds_the_logged_receipt() {
    let mut driver = Driver::new();
    assert_eq!(before_a_sync(&mut driver, &["KV.ONCE first INCR a"; 2]), [":1", ":1"]);
    assert_eq!(before_a_sync(&mut driver, &["INCR a"]), [":2"]);
}

#[test]
fn a_logged_flush_hides_the_applied_keys() {
    let mut driver = Driver::new();
    before_a_sync(&mut driver, &["SET a 7"]);
    assert_eq!(before_a_sync(&mut driver, &["FLUSHDB", "INCR a"]), ["+OK", ":1"]);
}

#[test]
fn a_multi_is_whole_or_absent_after_a_power_loss() {
    for synced in 0..3 {
        let mut driver = Driver::new();
        let client = driver.connect();
        ["MULTI", "INCR a", "INCR b", "EXEC"].into_iter().for_each(|line| drop(driver.call(client, line)));
        (0..synced.min(driver.submitted.len())).for_each(|_| driver.sync_one());
        let mut driver = driver.lose_power(1);
        let client = driver.connect();
        let values = driver.run(client, "MGET a b");
        assert!(values == "*2 $1 1 $1 1" || (synced == 0 && values == "*2 $-1 $-1"), "{synced}: {values}");
    }
}

#[test]
fn a_vector_set_is_searched_with_the_changes_of_the_multi() {
    let mut driver = Driver::new();
    in_a_multi(&mut driver, &["VADD set VALUES 2 1 0 old"]);
    let reply = in_a_multi(&mut driver, &["VADD set VALUES 2 0 1 new", "VREM set old", "VSIM set VALUES 2 1 0"]);
    assert_eq!(reply, "*3 :1 :1 *1 $3 new");
}

#[test]
fn an_index_of_vectors_is_searched_with_the_changes_of_the_multi() {
    let profile = "FT.PROFILE all SEARCH QUERY *=>[KNN\t3\t@vector\t$near] NOCONTENT PARAMS 2 near AAAA DIALECT 2";
    for search in [profile, "FT.HYBRID all SEARCH * VSIM @vector $near PARAMS 2 near AAAA"] {
        let mut driver = Driver::new();
        let create = "FT.CREATE all SCHEMA vector VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
        assert_eq!(in_a_multi(&mut driver, &[create, "HSET former vector AAAA"]), "*2 +OK :1");
        let reply = in_a_multi(&mut driver, &["DEL former", "HSET latter vector BBBB", search]);
        assert!(reply.contains("latter") && !reply.contains("former"), "{reply}");
    }
}
