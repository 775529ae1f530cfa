//! Sketches: their promised errors, their cost, their limits, and what they share with all types. `recorded` compares replies with Redis's.

use bytes::Bytes;
use dstore_kv::{Meter, Mode};
use dstore_rdb::seal_payload;
use dstore_resp::{Reply, resolve};
use dstore_storage::WriteOp;
use dstore_testkit::requests::Random;

use crate::json::{converse, parts, run_examples, said};
use crate::support::{Store, words};

/// For each type, commands that create the key `k` and fill it beyond its head. `ITEMS` stands for many numbers, `PAIRS` for each with a 1.
const FILLS: [[&str; 2]; 5] = [
    ["BF.RESERVE k 0.01 50", "BF.MADD k ITEMS"],
    ["CF.RESERVE k 64 EXPANSION 2", "CF.INSERT k ITEMS ITEMS"],
    ["CMS.INITBYDIM k 400 4", "CMS.INCRBY k PAIRS"],
    ["TOPK.RESERVE k 30 50 4 0.9", "TOPK.ADD k ITEMS"],
    ["TDIGEST.CREATE k COMPRESSION 300", "TDIGEST.ADD k ITEMS"],
];

fn joined(numbers: impl Iterator<Item = u64>, suffix: &str) -> String {
    Vec::from_iter(numbers.map(|number| format!("{number}{suffix}"))).join(" ")
}

fn filled([create, fill]: [&str; 2]) -> Store {
    let mut store = Store::new(1_000);
    let (command, items) = fill.rsplit_once(' ').unwrap();
    assert_eq!(store.run(&words(create)), Reply::OK);
    for first in (0..1_500).step_by(25) {
        let items = joined(first..first + 25, if items == "PAIRS" { " 1" } else { "" });
        assert!(!matches!(store.run(&words(&format!("{command} {items}"))), Reply::Error(_)));
    }
    store
}

fn dump(store: &mut Store, key: &str) -> Bytes {
    let Reply::Bulk(payload) = store.run(&words(&format!("DUMP {key}"))) else { panic!("{key} has no payload") };
    payload
}

fn restore(store: &mut Store, key: &str, payload: Bytes) -> Reply {
    store.run(&[words(&format!("RESTORE {key} 0")), vec![payload, "REPLACE".into()]].concat())
}

/// How many of these items a filter claims to have.
fn claimed(store: &mut Store, command: &str, items: impl Iterator<Item = u64>) -> usize {
    let Reply::Array(replies) = store.run(&words(&format!("{command} {}", joined(items, "")))) else {
        panic!("{command}")
    };
    replies.iter().filter(|reply| matches!(reply, Reply::Boolean(true) | Reply::Integer(1))).count()
}

/// The bytes that a write puts into the log.
fn logged_bytes(store: &mut Store, line: &str) -> usize {
    let args = words(line);
    let (outcome, effects) = store.log_with_effects(resolve(&args).unwrap(), &args);
    assert!(!matches!(outcome.reply, Reply::Error(_)), "{line}: {:?}", outcome.reply);
    effects.iter().map(|op| if let WriteOp::Put { key, value } = op { key.len() + value.len() } else { 0 }).sum()
}

#[test]
fn a_bloom_filter_has_no_false_negative_and_keeps_its_error_rate() {
    // At its capacity; and grown to 200 times that.
    for options in ["20000 NONSCALING", "100"] {
        let store = &mut Store::new(1_000);
        converse(store, &format!("BF.RESERVE k 0.01 {options} => OK"));
        claimed(store, "BF.MADD k", 0..20_000);
        assert_eq!(claimed(store, "BF.MEXISTS k", 0..20_000), 20_000);
        let false_positives = claimed(store, "BF.MEXISTS k", 1_000_000..1_100_000);
        assert!((500..1_150).contains(&false_positives), "{options}: {false_positives} of 100,000");
    }
}

#[test]
fn many_items_get_the_same_answers_together_as_alone() {
    for (fill, command) in [(FILLS[0], "BF.MEXISTS k"), (FILLS[2], "CMS.QUERY k")] {
        let store = &mut filled(fill);
        let mut ask = |items: std::ops::Range<u64>| match store.run(&words(&format!("{command} {}", joined(items, ""))))
        {
            Reply::Array(replies) => replies,
            other => panic!("{other:?}"),
        };
        let alone = Vec::from_iter((1_000..2_000).flat_map(|item| ask(item..item + 1)));
        assert!(alone.iter().any(|reply| *reply != alone[0]), "{command}");
        assert_eq!(ask(1_000..2_000), alone, "{command}");
    }
}

#[test]
fn a_cuckoo_filter_loses_no_item_while_it_grows_and_is_compacted() {
    let (store, mut random, mut items) = (&mut Store::new(1_000), Random(1), Vec::new());
    converse(store, "CF.RESERVE k 256 EXPANSION 2 => OK");
    for (round, adds_percent) in [80, 20, 80, 10].into_iter().enumerate() {
        for step in 0..2_000 {
            if items.is_empty() || random.below(100) < adds_percent {
                items.push(round as u64 * 10_000 + step);
                converse(store, &format!("CF.ADD k {} => 1", items.last().unwrap()));
            } else {
                let item = items.swap_remove(random.below(items.len() as u64) as usize);
                converse(store, &format!("CF.DEL k {item} => 1"));
            }
        }
        items.push(99_999 + round as u64);
        converse(store, &format!("CF.ADD k {} => 1", items.last().unwrap()));
        assert_eq!(claimed(store, "CF.MEXISTS k", items.iter().copied()), items.len());
        assert_eq!(said(store, &["CF.DEBUG", "k"]).contains("filters:1 "), adds_percent < 50, "round {round}");
    }
    store.data.check(true);
}

#[test]
fn a_top_k_sketch_finds_the_frequent_items_among_noise() {
    let (store, mut random) = (&mut Store::new(1_000), Random(2));
    converse(store, "TOPK.RESERVE k 3 40 4 0.9 => OK");
    for _ in 0..200 {
        let noise = joined((0..30).map(|_| random.below(100_000)), "");
        store.run(&words(&format!("TOPK.ADD k a a a {noise} b b c")));
    }
    converse(store, "TOPK.LIST k => a b c");
}

#[test]
fn a_t_digest_that_gets_single_observations_is_most_exact_in_its_tails() {
    let (store, mut random) = (&mut Store::new(1_000), Random(3));
    converse(
        store,
        "TDIGEST.CREATE k => OK\nTDIGEST.ADD k 500000 => OK\nTDIGEST.QUANTILE k 0 0.9 => Double(500000.0) Double(500000.0)",
    );
    for _ in 0..20_000 {
        store.run(&words(&format!("TDIGEST.ADD k {}", random.below(1_000_000))));
    }
    for (quantile, error_max) in [(0.001, 500.0), (0.01, 2_000.0), (0.5, 15_000.0), (0.99, 2_000.0), (0.999, 500.0)] {
        let Reply::Array(reply) = store.run(&words(&format!("TDIGEST.QUANTILE k {quantile}"))) else { panic!() };
        let [Reply::Double(estimate)] = reply[..] else { panic!("{reply:?}") };
        assert!((estimate - quantile * 1e6_f64).abs() < error_max, "{quantile}: {estimate}");
    }
    assert!(parts(store).len() <= 16, "{} pages", parts(store).len());
}

#[test]
fn an_item_logs_a_few_small_pages_whatever_the_size() {
    for (create, add, bytes_max) in [
        ("BF.RESERVE k 0.01 800000000", "BF.ADD k item", 2_500),
        ("CF.RESERVE k 1000000000", "CF.ADD k item", 400),
        ("CMS.INITBYDIM k 2000000 5", "CMS.INCRBY k item 1", 1_600),
        ("TOPK.RESERVE k 10 1000000 5 0.9", "TOPK.ADD k item", 2_000),
        ("TDIGEST.CREATE k COMPRESSION 100000", "TDIGEST.ADD k 1", 200),
    ] {
        let store = &mut Store::new(1_000);
        assert!(logged_bytes(store, create) < 200, "{create}");
        assert!(logged_bytes(store, add) < bytes_max, "{add}");
    }
    let store = &mut filled(FILLS[0]);
    assert_eq!(logged_bytes(store, "BF.ADD k 7"), 0, "the item is there");
}

#[test]
fn sizes_beyond_the_limits_are_refused_before_anything_is_stored() {
    let store = &mut Store::new(1_000);
    converse(
        store,
        "BF.RESERVE k 1e-300 1000000000 => ERR could not create filter
        BF.RESERVE k 5e-324 1 => ERR could not create filter
        BF.RESERVE k 0.01 9223372036854775807 => ERR capacity must be in the range
        CF.RESERVE k 9223372036854775807 => Capacity must be in the range
        CMS.INITBYDIM k 9223372036854775807 9223372036854775807 => ERR sketch exceeds
        CMS.INITBYPROB k 1e-300 0.5 => ERR sketch exceeds
        TOPK.RESERVE k 4294967295 => ERR sketch exceeds
        TOPK.RESERVE k 1 4294967295 4294967295 1 => ERR sketch exceeds
        TDIGEST.CREATE k COMPRESSION 9223372036854775807 => ERR T-Digest: compression parameter may be",
    );
    assert!(store.data.0.is_empty());
    converse(
        store,
        "BF.RESERVE k 0.01 1000000000 => OK
        DUMP k => ERR reply exceeds
        BF.RESERVE steep 0.01 1 EXPANSION 32768 => OK
        CF.RESERVE full 4 BUCKETSIZE 1 EXPANSION 32768 => OK
        CF.INSERT full ITEMS a a a a a a a a a => Filter is full
        CF.COUNT full a => 0",
    );
}

#[test]
fn a_write_of_too_many_pages_is_refused_and_changes_nothing() {
    let (too_many, allowed) = (400_000, 200_000);
    let store = &mut Store::new(1_000);
    converse(store, "BF.RESERVE k 0.01 500000000 => OK\nBF.RESERVE small 0.01 1000000 => OK");
    let items = joined(0..too_many, "");
    converse(store, &format!("BF.MADD k {items} => ERR too many items\nBF.CARD k => 0\nBF.MADD small {items} => 1 1"));
    assert_eq!(claimed(store, "BF.MADD k", 0..allowed), allowed as usize);
}

#[test]
fn an_item_of_a_bloom_filter_changes_about_one_record_and_never_very_many() {
    let store = &mut Store::new(1_000);
    converse(store, "BF.RESERVE k 0.01 1000000 => OK");
    let records = Vec::from_iter((0..200_000).map(|item| {
        let args = words(&format!("BF.ADD k {item}"));
        store.log_with_effects(resolve(&args).unwrap(), &args).1.len()
    }));
    let (mean, most) = (records.iter().sum::<usize>() as f64 / records.len() as f64, records.iter().max().unwrap());
    println!("records with the head: mean {mean}, most {most}");
    assert!(mean < 2.2 && *most < 200, "mean {mean}, most {most}");
}

#[test]
fn a_page_of_zeros_is_not_stored() {
    let store = &mut Store::new(1_000);
    converse(store, "CF.RESERVE k 100000 => OK\nCF.ADD k item => 1");
    assert_eq!(parts(store).len(), 1);
    converse(store, "CF.DEL k item => 1");
    assert_eq!(parts(store).len(), 0);
}

#[test]
fn a_count_min_sketch_of_half_the_largest_size_is_merged_and_restored() {
    let store = &mut Store::new(1_000);
    converse(
        store,
        "CMS.INITBYDIM k 2000000 4 => OK
        CMS.INCRBY k a 3 => 3
        EXPIRE k 100 => 1
        CMS.MERGE k 2 k k WEIGHTS 1 4 => OK
        TTL k => 100",
    );
    let args = [words("RESTORE copy 0"), vec![dump(store, "k")]].concat();
    let (stamp, meter) = (store.next_stamp(), Meter::new(1 << 30));
    let outcome =
        store.evaluate_metered(resolve(&args).unwrap(), &args, Mode::Write { stamp, ordinal: 0 }, &meter).unwrap();
    store.apply(stamp, &outcome);
    converse(store, "CMS.QUERY copy a b => 15 0");
    store.data.check(true);
}

#[test]
fn sketches_are_copied_restored_and_swept_like_other_keys() {
    for fill in FILLS {
        let store = &mut filled(fill);
        assert!(parts(store).len() > 3, "{fill:?}");
        let payload = dump(store, "k");
        assert_eq!(restore(store, "restored", payload.clone()), Reply::OK);
        converse(store, "COPY k copy => 1\nRENAME copy renamed => OK\nEXPIRE k 100 => 1\nGET k => WRONGTYPE");
        for key in ["k", "restored", "renamed"] {
            assert_eq!(dump(store, key), payload, "{key} of {fill:?}");
        }
        store.run(&words(
            &fill[1].replace("PAIRS", "7777 1").replace("k ITEMS ITEMS", "k items 7777").replace("ITEMS", "7777"),
        ));
        assert_ne!(dump(store, "k"), payload, "{fill:?}");
        converse(store, "TTL k => 100\nDEL k restored renamed => 3");
        store.data.check(true);
    }
}

#[test]
fn a_large_filter_is_copied_in_chunks() {
    for (prefix, create) in [("BF", "BF.RESERVE k 0.01 500000"), ("CF", "CF.RESERVE k 600000 BUCKETSIZE 3")] {
        let (store, mut iterator, mut chunks) = (&mut Store::new(1_000), 0, 0);
        converse(store, &format!("{create} => OK"));
        claimed(store, &format!("{prefix}.INSERT k ITEMS"), 0..3_000);
        loop {
            let Reply::Array(reply) = store.run(&words(&format!("{prefix}.SCANDUMP k {iterator}"))) else { panic!() };
            let [Reply::Integer(next @ 1..), Reply::Bulk(chunk)] = &reply[..] else { break };
            let load = [words(&format!("{prefix}.LOADCHUNK copy {next}")), vec![chunk.clone()]].concat();
            assert_eq!(store.run(&load), Reply::OK);
            (iterator, chunks) = (*next, chunks + 1);
        }
        assert_eq!(chunks, 3);
        assert_eq!(dump(store, "copy"), dump(store, "k"));
    }
}

#[test]
fn a_damaged_payload_is_refused_or_gives_a_sketch_that_works() {
    let mut random = Random(4);
    for fill in FILLS {
        let payload = dump(&mut filled(fill), "k");
        let (mut accepted, value) = (0, &payload[..payload.len() - 10]);
        for _ in 0..1_500 {
            let (store, mut damaged) = (&mut Store::new(1_000), value.to_vec());
            // Most parameters are near the ends.
            let distance = random.below(70) as usize;
            let at = if random.one_in(4) { damaged.len() - 1 - distance } else { 10 + distance };
            damaged[at] =
                if random.one_in(2) { random.below(256) as u8 } else { [0, 1, 0x81, 0xFF][random.below(4) as usize] };
            seal_payload(&mut damaged, 10);
            if restore(store, "k", damaged.into()) == Reply::OK {
                accepted += 1;
                let again = dump(store, "k");
                assert_eq!(restore(store, "copy", again), Reply::OK);
                let add = fill[1].replace("PAIRS", "8 1").replace("k ITEMS ITEMS", "k items 8").replace("ITEMS", "8 9");
                assert!(!format!("{:?}", store.run(&words(&add))).contains("bug"), "{add}");
            }
        }
        assert!((100..1_450).contains(&accepted), "{fill:?}: {accepted}");
    }
}

#[test]
fn settings_give_the_parameters_of_new_filters() {
    let (store, mut tuning) = (&mut Store::new(1_000), dstore_kv::Tuning::default());
    for (name, value) in
        [("bf-error-rate", "0.002"), ("bf-initial-size", "7"), ("cf-bucket-size", "4"), ("cf-max-expansions", "1")]
    {
        tuning.set(name, value.as_bytes()).unwrap().unwrap();
    }
    assert!(tuning.set("bf-error-rate", b"1").unwrap().is_err());
    assert!(tuning.list(&store.limits).contains(&("bf-error-rate", "0.002".to_owned())));
    tuning.apply(&mut store.limits);
    converse(
        store,
        "BF.ADD b a => 1
        BF.DEBUG b => size:1 bytes:16 bits:128 hashes:10 hashwidth:64 capacity:7 size:1 ratio:0.001
        CF.RESERVE c 64 => OK
        CF.DEBUG c => bktsize:4 buckets:16
        CF.ADD c a => Maximum expansions reached",
    );
}

#[test]
fn the_examples_of_the_manual_work() {
    run_examples("Sketches");
}
