//! Arrays: their records, their limits, and what they share with all types. `differential_arrays` compares replies with Redis's.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_kv::{Meter, Mode, ViewError};
use dstore_rdb::seal_payload;
use dstore_resp::{Reply, resolve};
use dstore_testkit::requests::Random;

use crate::json::{call, converse, parts, run_examples, said};
use crate::support::{Store, words};

/// A store whose key `k` has so many elements, `step` indexes apart. Every 50th value is long.
fn filled(count: u64, step: u64) -> Store {
    let mut store = Store::new(1_000);
    let value = |number: u64| if number % 50 == 49 { "x".repeat(300) } else { format!("{}.5", number * 7) };
    let pairs = Vec::from_iter((0..count).map(|number| format!("{} {}", number * step, value(number))));
    for chunk in pairs.chunks(100) {
        converse(&mut store, &format!("ARMSET k {} => {}", chunk.join(" "), chunk.len()));
    }
    store
}

fn dump(store: &mut Store, key: &str) -> Bytes {
    let Reply::Bulk(payload) = call(store, &["DUMP", key]) else { panic!("{key} has no payload") };
    payload
}

fn restore(store: &mut Store, key: &str, payload: Bytes) -> Reply {
    store.run(&[words(&format!("RESTORE {key} 0")), vec![payload, "REPLACE".into()]].concat())
}

#[test]
fn a_tree_of_several_levels_equals_a_map_and_leaves_no_records_behind() {
    let (store, mut random, mut model) = (&mut Store::new(1_000), Random(1), BTreeMap::new());
    for round in 0..60 {
        let pairs = Vec::from_iter((0..3_000).map(|_| {
            let len = if random.one_in(100) { 200 } else { random.below(150) };
            (1 + random.below(1 << 28), "v".repeat(len as usize) + &round.to_string())
        }));
        let line = String::from_iter(pairs.iter().map(|(index, value)| format!(" {index} {value}")));
        store.run(&words(&format!("ARMSET k 0 first{line}")));
        model.extend(pairs);
        let start = 1 + random.below(1 << 28);
        let removed = start..=start + (random.below(1 << 26) >> random.below(12));
        let count = model.extract_if(removed.clone(), |_, _| true).count();
        assert_eq!(
            said(store, &["ARDELRANGE", "k", &start.to_string(), &removed.end().to_string()]),
            count.to_string()
        );
    }
    assert!(parts(store).len() > 8 * 64 * 8, "{} records", parts(store).len());
    let expected = Vec::from_iter(model.iter().rev().map(|(index, value)| format!("{index} {value}"))).join(" ");
    assert!(said(store, &["ARSCAN", "k", "9999999999", "1"]) == expected);
    converse(
        store,
        &format!(
            "ARDELRANGE k 1 9999999999 => {}\nARINFO k => count 1 len 1 next-insert-index 0 slices 1 ",
            model.len()
        ),
    );
    assert!(parts(store).len() <= 4, "{} records", parts(store).len());
}

#[test]
fn sparse_elements_share_their_records_and_a_small_array_has_none() {
    assert!(parts(&filled(40, 1 << 50)).is_empty());
    for step in [1, 1 << 40] {
        let records = parts(&filled(10_000, step)).len();
        assert!(records < 200 + 10_000 / 25, "{records} records");
    }
}

#[test]
fn overwriting_with_a_value_of_the_same_size_splits_nothing() {
    let store = &mut Store::new(1_000);
    converse(store, &format!("ARINSERT k{} => 9999", " first-value".repeat(10_000)));
    let records = parts(store).len();
    (0..10_000).step_by(20).for_each(|index| converse(store, &format!("ARSET k {index} other-value => 0")));
    assert_eq!(parts(store).len(), records);
}

#[test]
fn a_removal_of_most_elements_keeps_the_others_in_little_memory() {
    let (store, values) = (&mut Store::new(1_000), format!(" {}", "x".repeat(170)).repeat(1_000));
    (1..=40).for_each(|batch| converse(store, &format!("ARINSERT k{values} => {}", batch * 1_000 - 1)));
    converse(store, "ARMSET k 0 first 20000 middle 9000000000 last => 1\nEXPIRE k 100 => 1");
    let request = words("ARDELRANGE k 1 19999 39989 20001");
    let (mode, may_hold) = (Mode::Write { stamp: store.next_stamp(), ordinal: 0 }, |bytes: usize| bytes < 1 << 20);
    let meter = Meter::new(u64::MAX).with_memory(&may_hold);
    assert!(store.evaluate_metered(resolve(&request).unwrap(), &request, mode, &meter).is_ok());
    assert_eq!(store.run(&request), Reply::Integer(39_988));
    converse(
        store,
        "ARCOUNT k => 13
        ARLEN k => 9000000001
        ARSCAN k 0 39989 => 0 first 20000 middle
        AROP k 39990 39999 USED => 10
        ARGET k 9000000000 => last
        ARNEXT k => 40000
        TTL k => 100",
    );
    store.data.check(true);
}

#[test]
fn arrays_are_copied_restored_and_swept_like_other_keys() {
    for count in [5, 80_000] {
        let store = &mut filled(count, 3);
        converse(store, "ARSEEK k 77 => 1");
        let payload = dump(store, "k");
        assert_eq!(restore(store, "restored", payload.clone()), Reply::OK);
        converse(store, "COPY k copy => 1\nRENAME copy renamed => OK\nEXPIRE k 100 => 1\nGET k => WRONGTYPE");
        for key in ["k", "restored", "renamed"] {
            assert!(dump(store, key) == payload, "{key} with {count} elements");
        }
        converse(
            store,
            "TYPE k => array
            OBJECT ENCODING k => sliced-array
            ARINSERT k a => 77
            ARRING k 3 b => 1
            TTL k => 100",
        );
        converse(store, &format!("ARDELRANGE renamed 0 999999 => {count}\nEXISTS renamed => 0"));
        store.data.check(true);
    }
}

#[test]
fn a_damaged_payload_is_refused_or_gives_an_array_that_works() {
    let (payload, mut random, mut accepted) = (dump(&mut filled(120, 1 << 20), "k"), Random(2), 0);
    for _ in 0..3_000 {
        let (store, mut damaged) = (&mut Store::new(1_000), payload[..payload.len() - 10].to_vec());
        for _ in 0..=random.below(2) {
            let at = 1 + (random.below(damaged.len() as u64 - 1) >> random.below(8)) as usize;
            damaged[at] = [0, 1, 2, 3, 0x81, 0xC3, 0xFF, random.below(256) as u8][random.below(8) as usize];
        }
        if random.one_in(10) {
            damaged.truncate(1 + random.below(damaged.len() as u64) as usize);
        }
        seal_payload(&mut damaged, 14);
        if restore(store, "k", damaged.into()) != Reply::OK {
            assert!(store.data.0.is_empty());
            continue;
        }
        accepted += 1;
        let Reply::Array(elements) = call(store, &["ARSCAN", "k", "0", "18446744073709551614"]) else { panic!() };
        assert_eq!(call(store, &["ARCOUNT", "k"]), Reply::Integer(elements.len() as i64));
        let again = dump(store, "k");
        assert_eq!(restore(store, "copy", again.clone()), Reply::OK);
        assert_eq!(dump(store, "copy"), again);
        for line in ["ARRING k 7 a", "ARLASTITEMS copy 99", "AROP copy 0 9999999999 SUM", "ARINFO copy FULL"] {
            assert!(!matches!(store.run(&words(line)), Reply::Error(_)), "{line}");
        }
    }
    assert!((300..2_700).contains(&accepted), "{accepted}");
}

#[test]
fn sizes_beyond_the_limits_are_refused() {
    let store = &mut filled(100, 1);
    store.limits.reply_bytes_max = 1 << 20;
    let too_large = "ERR invalid regular expression: Out of memory";
    converse(
        store,
        &format!(
            "ARGETRANGE k 0 999999 => ERR reply exceeds
            ARGETRANGE k 0 1000000 => ERR range exceeds
            ARLASTITEMS k 9223372036854775807 => 0.5 7.5
            ARRING k 9223372036854775807 a => 0
            ARGREP k - + RE (x{{255}}){{255}}|(?#comment)^a$ => 0
            ARGREP k - + RE ((x{{255}}){{255}}){{255}} => {too_large}
            ARGREP k - + RE ((((){{255}}){{255}}){{255}}){{255}} => {too_large}
            ARGREP k - + RE {} => {too_large}
            ARGREP k - + RE a{} => {too_large}
            ARGREP k - + RE {} => ERR regular expression is too long
            ARGREP k - +{} => ERR too many predicates",
            "(".repeat(2_000),
            "?".repeat(2_000),
            "a".repeat(2_049),
            " EXACT a".repeat(251),
        ),
    );
}

#[test]
fn both_ends_of_a_value_and_a_zero_byte_are_word_boundaries() {
    let store = &mut Store::new(1_000);
    converse(store, "ARSET k 0 - -- a- -\0 ab => 5");
    for (pattern, indexes) in [(r"\B", &[1, 4][..]), (r"\B-", &[1]), (r"-\B", &[1]), (r"-\b", &[0, 1, 2, 3])] {
        let expected = Reply::Array(indexes.iter().copied().map(Reply::Integer).collect());
        assert_eq!(store.run(&["ARGREP", "k", "-", "+", "RE", pattern].map(Bytes::from)), expected, "{pattern}");
    }
}

#[test]
fn an_expression_with_many_states_is_matched_within_the_meter() {
    let (store, mut random) = (&mut Store::new(1_000), Random(3));
    let noise = String::from_iter((0..20_000).map(|_| random.pick(&["a", "b"])));
    converse(store, &format!("ARSET k 0 {noise}a{0}c {noise}b{0}c => 2", "b".repeat(30)));
    let request = words("ARGREP k - + RE a[ab]{30}c");
    assert_eq!(store.run(&request), Reply::Array(vec![Reply::Integer(0)]));
    let mode = Mode::Read { applied: store.applied };
    let outcome = store.evaluate_metered(resolve(&request).unwrap(), &request, mode, &Meter::new(1 << 20));
    assert!(matches!(outcome, Err(ViewError::TooMuch)));
}

#[test]
fn the_examples_of_the_manual_work() {
    run_examples("Arrays");
}
