//! Keys that both sides have: `--existing keep` names those that it overwrites, and `--existing prefer` overwrites none.

use dstore_testkit::process::SMALL;

use super::{Pair, assert_has};
use crate::backup::ranges::query;

/// The lists are too large for one RESTORE.
fn pair(name: &str) -> Pair {
    let pair = Pair::new(name, &["--appendonly", "yes", "--appendfsync", "always"], &SMALL);
    let item = "x".repeat(20_000);
    for key in ["list", "new-list"] {
        pair.source(&vec![format!("RPUSH {key} {item}"); 40].join(";"));
    }
    pair.source(
        "EXPIRE new-list 5000; SET both old; SET both older; SET new 1 EX 5000; INCR new; SELECT 1; SET own 1; SAVE",
    );
    pair.node("SET both newer; RPUSH list mine; SET own mine; SET later mine");
    pair
}

#[test]
fn keep_names_each_overwritten_key_once() {
    let pair = pair("overwritten");
    for file in ["dump.rdb", "appendonlydir"] {
        let output = pair.import(&[&pair.file(file), "--existing", "keep", "--allow-outdated"]).ends_with(Some(0));
        assert_has(&output, "overwritten: both in database 0");
        assert_has(&output, "\n2 keys of the cluster were overwritten");
        pair.node("DEL new new-list; SELECT 1; DEL own");
    }
    let mut import = pair.import(&[&pair.url(), "--existing", "keep"]);
    import.wait_for("following");
    pair.source("SET later 1; INCR later; INCR new; SET both again");
    assert_has(&import.switch(), "3 keys of the cluster were overwritten");
}

#[test]
fn prefer_adds_only_what_the_cluster_lacks() {
    let pair = pair("preferred");
    for (address, number) in [(pair.redis.address(), 1), (pair.cluster.address(0), 2)] {
        let library = format!("#!lua name=l\nredis.register_function('f', function() return {number} end)");
        query::<()>(address, &["FUNCTION", "LOAD", &library]);
    }
    let import =
        |source: &str, code| pair.import(&[source, "--existing", "prefer", "--allow-outdated"]).ends_with(Some(code));
    assert_has(&import(&pair.file("appendonlydir"), 1), "cannot replay the commands");
    assert_eq!(pair.node("DBSIZE"), "4");
    for (source, loaded, kept) in [(pair.url(), 3, 2), (pair.file("dump.rdb"), 0, 5)] {
        // As an interrupted run leaves it.
        query::<()>(pair.cluster.address(0), &["SET", "dstore:import", "adding #1"]);
        assert_has(
            &import(&source, 0),
            &format!("{loaded} keys loaded, 0 changes applied\n{kept} keys were not loaded"),
        );
        assert_eq!(
            pair.node("GET both; LRANGE list 0 -1; LLEN new-list; GET new; FCALL f 0; DBSIZE"),
            "newer mine 40 2 2 6"
        );
        let deadlines = "PEXPIRETIME new; PEXPIRETIME new-list";
        assert_eq!(pair.node(deadlines), pair.source(deadlines));
    }
    pair.node("SET dstore:import loading");
    assert_has(&import(&pair.url(), 1), "another import was interrupted");
}

#[test]
fn a_failed_import_leaves_no_part_of_a_value_that_could_win() {
    let pair = Pair::new("partial", &["--rdbcompression", "no"], &SMALL);
    let fields = (0..100).map(|field| format!("HSET doc:big {field} {}", "x".repeat(20_000)));
    pair.source(&format!("{}; SAVE", Vec::from_iter(fields).join(";")));
    let dump = std::fs::read(pair.file("dump.rdb")).unwrap();
    std::fs::write(pair.file("cut.rdb"), &dump[..dump.len() * 9 / 10]).unwrap();
    let import = |file, mode, code| pair.import(&[&pair.file(file), "--existing", mode]).ends_with(Some(code));
    for (mode, line) in [("refuse", "deleted: doc:big in database 0"), ("prefer", "cut off")] {
        assert_has(&import("cut.rdb", mode, 1), line);
        assert_eq!(pair.node("DBSIZE"), "0");
    }
    import("dump.rdb", "prefer", 0);
    assert_eq!(pair.node("HLEN doc:big; TTL doc:big; DBSIZE"), "100 -1 1");

    // The mark of a killed import outlasts a failed one.
    pair.node("SET dstore:import loading");
    import("cut.rdb", "keep", 1);
    assert_has(&import("dump.rdb", "prefer", 1), "another import was interrupted");
}
