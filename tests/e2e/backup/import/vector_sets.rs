//! Vector sets, from Redis 8.8 into a cluster and back.

use std::net::SocketAddr;
use std::ops::Range;

use dstore_testkit::python::{redis8_server, valkey_server};
use dstore_testkit::requests::Random;

use super::round_trip::{export, load};
use super::{Pair, assert_has, call, compare_exactly};

const DIM: usize = 24;
/// Keys, with the options of VADD before and behind the vector.
const SETS: [(&str, &str, &str); 4] =
    [("floats", "", "NOQUANT"), ("bytes", "", "Q8"), ("bits", "", "BIN M 40"), ("reduced", "REDUCE 10 ", "M 4")];

/// A vector in one of seven clusters.
fn vector(number: u64) -> String {
    let (mut centre, mut own) = (Random(number % 7), Random(1000 + number));
    let values = (0..DIM).map(|_| format!("{}", (centre.below(2000) + own.below(1000)) as f64 / 100.0 - 15.0));
    format!("VALUES {DIM} {}", Vec::from_iter(values).join(" "))
}

/// Adds elements to each set. Their attributes are padded to a width.
fn fill(server: SocketAddr, prefix: &str, numbers: Range<u64>, width: usize) {
    for (key, reduce, options) in SETS {
        let add = |number| {
            let attributes =
                if number % 2 == 1 { format!(r#" SETATTR {{"n":"{number:0width$}"}}"#) } else { String::new() };
            format!("VADD {prefix}{key} {reduce}{} {number} {options}{attributes}", vector(number))
        };
        call(server, &Vec::from_iter(numbers.clone().map(add)).join(";"));
    }
}

/// Requires that the graphs lead to 97 % of the ten nearest. Scores are compared, since many elements may have the same one.
fn check_recall(redis: SocketAddr) {
    for (key, ..) in SETS {
        let mut found = 0;
        for number in 5000..5050 {
            let scores = |how: &str| -> Vec<f64> {
                let reply = call(redis, &format!("VSIM {key} {} WITHSCORES {how}", vector(number)));
                reply.split(' ').skip(1).step_by(2).map(|score| score.parse().unwrap()).collect()
            };
            let least = scores("TRUTH")[9];
            found += scores("EF 30").iter().filter(|score| **score >= least).count();
        }
        assert!(found >= 485, "{key}: {found} of 500");
    }
}

#[test]
fn sets_larger_than_a_request_are_copied_followed_and_repaired() {
    let pair =
        Pair::new("vector-sets", &["--appendonly", "yes", "--appendfsync", "no"], &["--value-bytes-max", "1MiB"]);
    let source = pair.redis.address();
    fill(source, "", 0..300, 10_000);
    fill(source, "small-", 0..1, 0);
    pair.source("EXPIRE floats 3600; EXPIRE small-bits 3600");
    let import = pair.follow();
    fill(source, "", 300..320, 0);
    fill(source, "new-", 0..5, 0);
    pair.source("VADD cas VALUES 1 1 a; VADD cas VALUES 1 2 b CAS");
    pair.source("VREM bytes 7; VREM small-bytes 0; VSETATTR bits 2 {}; RENAME new-reduced renamed");
    pair.wait_applied();
    pair.node("VSETATTR reduced 299 changed; VREM new-floats 1");
    let output = import.switch();
    for key in ["reduced", "new-floats"] {
        assert_has(&output, &format!("repaired: {key} in database 0: another value"));
    }
    assert!(!output.contains("refused") && output.matches("repaired:").count() == 2, "{output}");
    assert_has(&pair.compare(), "vectorset 12");

    pair.source("CLIENT UNPAUSE; SAVE");
    for file in ["appendonlydir", "dump.rdb"] {
        pair.import(&[&pair.file(file), "--existing", "delete", "--allow-outdated"]).ends_with(Some(0));
        pair.compare();
    }
    assert_eq!(pair.node(&format!("VSIM reduced {} COUNT 1", vector(311))), "311");
}

#[test]
fn a_vector_that_redis_replaces_in_silence_just_before_the_pause_is_copied() {
    let pair = Pair::new("replaced-vector", &[], &[]);
    // Without this right, the switch waits behind its comparison.
    pair.source("VADD k VALUES 2 1 0 a; ACL SETUSER default -client|pause");
    let mut import = pair.import(&[&pair.url(), "--no-compare"]);
    import.wait_for("following");
    import.go_on();
    import.wait_for("not ready");
    pair.source("MULTI; VADD k VALUES 2 0 1 a; ACL SETUSER default +client|pause; EXEC");
    import.wait_for("ready");
    assert_eq!(pair.node("VEMB k a"), "0 1");
}

#[test]
fn attributes_that_redis_leaves_out_of_its_dump_hold_up_the_switch() {
    let pair = Pair::new("unsaved-attributes", &[], &[]);
    pair.source("VADD k VALUES 1 1 a; VADD k VALUES 1 2 b CAS SETATTR {}");
    let mut import = pair.follow();
    import.go_on();
    import.wait_for("not ready");
    import.go_on();
    assert_has(&import.ends_with(Some(1)), "k in database 0: the source does not save its attributes");

    pair.source("CLIENT UNPAUSE; VADD k VALUES 1 3 c SETATTR {}");
    let mut import = pair.import(&[&pair.url(), "--existing", "delete"]);
    import.wait_for("following");
    import.switch();
    assert_eq!(pair.node("VGETATTR k b"), "{}");
}

#[test]
fn redis_searches_and_changes_an_exported_set() {
    let pair = Pair::new("vector-sets-export", &[], &[]);
    let node = pair.cluster.address(0);
    fill(node, "", 0..600, 0);
    pair.node("VADD one VALUES 1 0 zero; EXPIRE one 3600; SET plain 1");
    assert_has(&export(&pair, "redis", &[], 0), "from 8.8 on");
    let redis = load(redis8_server, &pair, "redis");
    check_recall(redis.address());
    for server in [node, redis.address()] {
        for (key, ..) in SETS {
            call(server, &Vec::from_iter((0..50).map(|number| format!("VREM {key} {number}"))).join(";"));
        }
        fill(server, "", 590..630, 0);
    }
    check_recall(redis.address());
    assert_has(&compare_exactly(node, redis.address()), "vectorset 5");

    assert_has(&export(&pair, "valkey", &["--for", "valkey"], 1), "5 keys are NOT in the file");
    assert_eq!(call(load(valkey_server, &pair, "valkey").address(), "DBSIZE"), "1");
}
