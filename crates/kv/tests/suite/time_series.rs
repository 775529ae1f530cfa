//! Time series: their chunks, rules and index against models; their cost; and what they share with all types. `recorded` compares replies
//! with Redis's.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_kv::{Meter, Mode, sweep};
use dstore_rdb::{TimeSeriesValue, seal_payload};
use dstore_resp::{ProtocolVersion, Reply, encode, resolve};
use dstore_storage::WriteOp;
use dstore_testkit::requests::Random;

use crate::json::{converse, run_examples};
use crate::support::{Store, owner, words};

pub(crate) fn run(store: &mut Store, line: &str) -> Reply {
    let reply = store.run(&words(line));
    assert!(!matches!(reply, Reply::Error(_)), "{line:.100}: {reply:?}");
    reply
}

pub(crate) fn rows(store: &mut Store, line: &str) -> Vec<(u64, f64)> {
    let mut encoded = Vec::new();
    encode(&run(store, line), ProtocolVersion::Resp2, &mut encoded);
    let lines = Vec::from_iter(str::from_utf8(&encoded).unwrap().lines());
    assert_eq!(lines[0], format!("*{}", lines.len() / 3), "{line}");
    lines[1..].chunks(3).map(|row| (row[1][1..].parse().unwrap(), row[2][1..].parse().unwrap())).collect()
}

pub(crate) fn dump(store: &mut Store, key: &str) -> Bytes {
    let Reply::Bulk(payload) = run(store, &format!("DUMP {key}")) else { panic!("{key} has no payload") };
    payload
}

pub(crate) fn restore(store: &mut Store, key: &str, payload: Bytes) -> Reply {
    store.run(&[words(&format!("RESTORE {key} 0")), vec![payload, "REPLACE".into()]].concat())
}

/// Adds a sample for each of these seconds, with values that hardly compress.
pub(crate) fn fill(store: &mut Store, key: &str, seconds: std::ops::Range<u64>) {
    for part in Vec::from_iter(seconds).chunks(500) {
        let samples = part.iter().map(|second| format!(" {key} {} {}", second * 1000, (*second as f64).sin()));
        run(store, &format!("TS.MADD{}", String::from_iter(samples)));
    }
}

/// What the meter counts for a read.
fn cost(store: &mut Store, line: &str) -> u64 {
    let (args, meter, applied) = (words(line), Meter::new(u64::MAX), store.applied);
    let outcome = store.evaluate_metered(resolve(&args).unwrap(), &args, Mode::Read { applied }, &meter).unwrap();
    assert!(!matches!(outcome.reply, Reply::Error(_)), "{line}: {:?}", outcome.reply);
    meter.spent()
}

fn sweep_all(store: &mut Store) {
    loop {
        store.now_ms += 100;
        let stamp = store.next_stamp();
        let swept = sweep(&store.data, &owner(), stamp, 0, 1_000).unwrap();
        store.data.apply(&swept.effects);
        (store.applied, store.last_used) = (stamp, stamp.as_u64());
        if swept.effects.is_empty() {
            return;
        }
    }
}

#[test]
fn samples_in_any_order_and_their_rule_equal_a_model() {
    for seed in 1..=12 {
        let (store, random, mut model) = (&mut Store::new(1_000), &mut Random(seed), BTreeMap::<u64, f64>::new());
        converse(
            store,
            "TS.CREATE k DUPLICATE_POLICY LAST => OK\nTS.CREATE sums => OK\nTS.CREATERULE k sums AGGREGATION sum 70 9 => OK",
        );
        for step in 1..=1_500 {
            let (one, other) = (random.below(step * 8), random.below(step * 8));
            let (from, to) = (one.min(other), one.max(other));
            if random.one_in(60) {
                let to = [from + random.below(300), to, u64::MAX >> 1][random.below(3) as usize];
                let removed = model.extract_if(from..=to, |_, _| true).count();
                assert_eq!(run(store, &format!("TS.DEL k {from} {to}")), Reply::Integer(removed as i64));
            } else {
                let (time_ms, value) = ([one, step * 8][random.below(2) as usize], random.below(1 << 40) as f64);
                run(store, &format!("TS.ADD k {time_ms} {value}"));
                model.insert(time_ms, value);
            }
            let mut expected = Vec::from_iter(model.range(from..=to).map(|(time_ms, value)| (*time_ms, *value)));
            assert_eq!(rows(store, &format!("TS.RANGE k {from} {to}")), expected, "seed {seed}, step {step}");
            expected.reverse();
            expected.truncate(50);
            assert_eq!(
                rows(store, &format!("TS.REVRANGE k {from} {to} COUNT 50")),
                expected,
                "seed {seed}, step {step}"
            );
            if step % 10 == 0 {
                let sums = rows(store, "TS.RANGE k - + ALIGN 9 AGGREGATION sum 70");
                assert_eq!(rows(store, "TS.RANGE sums - + LATEST"), sums, "seed {seed}, step {step}");
                converse(store, &format!("TS.INFO k => totalSamples {} ", model.len()));
            }
        }
        store.data.check(true);
    }
}

#[test]
fn a_very_large_deletion_copies_the_rest() {
    let source = &mut Store::new(1_000);
    converse(
        source,
        "TS.CREATE k LABELS a b => OK\nTS.CREATE n => OK\nTS.CREATERULE k n AGGREGATION count 7000000 => OK",
    );
    fill(source, "k", 0..1_200_000);
    for (from, to) in [(0, 1_190_000), (5_000, 1_195_000), (9_000, 2_000_000)] {
        let store = &mut Store::new(source.now_ms);
        (store.data.0, store.applied, store.last_used) = (source.data.0.clone(), source.applied, source.last_used);
        let args = words(&format!("TS.DEL k {} {}", from * 1000, to * 1000));
        let (outcome, effects) = store.log_with_effects(resolve(&args).unwrap(), &args);
        let rest =
            Vec::from_iter((0..from).chain(to + 1..1_200_000).map(|second| (second * 1000, (second as f64).sin())));
        assert_eq!(outcome.reply, Reply::Integer(1_200_000 - rest.len() as i64));
        assert!(effects.len() < 1_000 && rows(store, "TS.RANGE k - +") == rest, "{from}: {} effects", effects.len());
        assert_eq!(rows(store, "TS.RANGE n - + LATEST"), rows(store, "TS.RANGE k - + AGGREGATION count 7000000"));
        converse(store, &format!("TS.QUERYINDEX a=b => k\nTS.INFO k => totalSamples {} ", rest.len()));
        store.data.check(true);
    }
}

#[test]
fn a_reversed_read_has_the_same_buckets() {
    let (store, random) = (&mut Store::new(1_000), &mut Random(1));
    for _ in 0..300 {
        run(store, &format!("TS.ADD k {} {} ON_DUPLICATE LAST", 500 + random.below(9_000), random.below(99)));
    }
    for aggregator in ["first", "last", "twa", "count", "max"].repeat(40) {
        let (from, empty) = (random.below(10_000), ["", " EMPTY"][random.below(2) as usize]);
        let query = format!("k {from} {} AGGREGATION {aggregator} 20{empty}", from + random.below(900));
        let (forward, backward) =
            (rows(store, &format!("TS.RANGE {query}")), rows(store, &format!("TS.REVRANGE {query}")));
        assert_eq!(forward.len(), backward.len(), "{query}");
        for (one, other) in forward.iter().zip(backward.iter().rev()) {
            let is_near = (one.1 - other.1).abs() < 1e-9 || (one.1.is_nan() && other.1.is_nan());
            assert!(one.0 == other.0 && is_near, "{query}: {one:?} and {other:?}");
        }
    }
}

#[test]
fn empty_buckets_and_nan_follow_the_documentation_of_redis_8() {
    converse(
        &mut Store::new(1_000),
        "TS.ADD k 10 1 => 10
        TS.MADD k 51 nan k 52 3 k 61 NaN k 90 5 => 51 52 61 90
        TS.RANGE k 25 75 AGGREGATION last 10 EMPTY => 20 1 30 1 40 1 50 3 60 3 70 3
        TS.RANGE k 0 19 AGGREGATION sum 5 EMPTY => 10 1 15 0
        TS.RANGE k 50 99 AGGREGATION avg 10 => 50 3 90 5
        TS.RANGE k 50 69 AGGREGATION count,countNaN,countAll,max 10 => 50 1 1 2 3 60 0 1 1 NaN
        TS.ADD k 61 2 ON_DUPLICATE SUM => ERR TSDB: Error at upsert
        TS.ADD k 95 nan => 95
        TS.INCRBY k 1 => ERR TSDB: cannot increment/decrement NaN value
        TS.ADD k 9223372036854775807 1 => 9223372036854775807
        TS.RANGE k - + AGGREGATION count 1 EMPTY => ERR reply exceeds",
    );
}

#[test]
fn the_index_finds_exactly_the_series_with_a_label() {
    let (store, random) = (&mut Store::new(1_000), &mut Random(1));
    for step in 0..4_000 {
        // The empty key is where the index is stored.
        let names = ["", "a", "b", "c", "d"];
        let (key, other, colour) = (random.pick(&names), random.pick(&names), random.pick(&["red", "blue"]));
        let lines = [
            format!("TS.ADD {key} {step} 1 LABELS colour {colour} all 1"),
            format!("TS.CREATE {key} LABELS colour {colour}"),
            format!("TS.CREATE {key}"),
            format!("TS.ALTER {key} LABELS colour {colour}"),
            format!("TS.ALTER {key} LABELS"),
            format!("DEL {key}"),
            format!("SET {key} text"),
            format!("PEXPIRE {key} 3"),
            format!("RENAME {key} {other}"),
            format!("COPY {key} {other} REPLACE"),
            format!("MOVE {key} {}", 1 - store.db),
            format!(
                "EVAL redis.call('DEL',KEYS[1]);redis.call('TS.CREATE',KEYS[2],'LABELS','colour','red') 2 {key} {other}"
            ),
            "SWAPDB 0 1".to_owned(),
        ];
        let _ = store.run(&words(&lines[random.below(lines.len() as u64) as usize]));
        (store.now_ms, store.db) = (store.now_ms + 1, random.below(2) as u8);
        let is_match = |name: &&str| format!("{:?}", store.run(&words(&format!("TS.INFO {name}")))).contains(colour);
        let expected = Vec::from_iter(names.into_iter().filter(is_match).map(Reply::bulk_static));
        assert_eq!(run(store, &format!("TS.QUERYINDEX colour={colour}")), Reply::Set(expected), "step {step}");
    }
    store.data.check(false);
}

#[test]
fn deleted_series_leave_nothing_and_no_client_sees_the_index() {
    let store = &mut Store::new(1_000);
    converse(
        store,
        "TS.CREATE k LABELS a 1 b 2 => OK
        KEYS * => k
        DBSIZE => 1
        RANDOMKEY => k
        SCAN 0 => 0 k
        RENAME k other => OK
        SET other text => OK
        DEL other => 1",
    );
    sweep_all(store);
    assert_eq!(store.data.0.keys().filter(|key| dstore_storage::layout::key::is_users(key)).count(), 0);
}

#[test]
fn new_series_remove_expired_ones_from_the_index() {
    let store = &mut Store::new(1_000);
    for round in 0..20 {
        for number in 0..500 {
            run(store, &format!("TS.CREATE s:{round}:{number}{}", ["", " LABELS job batch"][round / 10]));
            run(store, &format!("TS.ALTER s:{round}:{number}{}", [" LABELS job batch", ""][round / 10]));
            run(store, &format!("PEXPIRE s:{round}:{number} 50"));
        }
        sweep_all(store);
    }
    // Each listed series has two records.
    assert!(store.data.0.len() < 2 * 1_000, "{} records are left of 10,000 series", store.data.0.len());
}

#[test]
fn a_rare_label_beside_a_common_one_costs_the_same_among_ten_times_the_series() {
    let costs = [1_000, 10_000].map(|count| {
        let store = &mut Store::new(1_000);
        (0..count)
            .for_each(|number| drop(run(store, &format!("TS.ADD s:{number:05} 1 1 LABELS kind cpu id {number}"))));
        cost(store, "TS.MGET FILTER kind=cpu id=(7,8)")
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn an_hour_costs_the_same_at_ten_times_the_history() {
    let reads =
        ["TS.RANGE k 3600000 7200000", "TS.REVRANGE k 3600000 7200000 AGGREGATION twa 60000", "TS.GET k", "TS.INFO k"];
    let [short, long] = [3, 30].map(|hours| {
        let store = &mut Store::new(1_000);
        run(store, "TS.CREATE k");
        fill(store, "k", 0..hours * 3_600);
        reads.map(|line| cost(store, line))
    });
    for (line, (short, long)) in reads.iter().zip(short.into_iter().zip(long)) {
        assert!(long < short + 1_000, "{line}: {short} and {long}");
    }
}

#[test]
fn a_sample_logs_a_few_hundred_bytes_and_the_retention_frees_its_chunk() {
    let store = &mut Store::new(1_000);
    run(store, "TS.CREATE k RETENTION 1000000 LABELS host a-long-name-that-is-not-logged-again");
    let mut logged_bytes = 0;
    for second in 0..10_000 {
        let args = words(&format!("TS.ADD k {} {}", second * 1000, f64::from(second).sin()));
        let (_, effects) = store.log_with_effects(resolve(&args).unwrap(), &args);
        let size = |op: &WriteOp| if let WriteOp::Put { key, value } = op { key.len() + value.len() } else { 0 };
        logged_bytes += effects.iter().map(size).sum::<usize>();
    }
    assert!(logged_bytes < 10_000 * 250, "{logged_bytes}");
    let stored_bytes: usize = store.data.0.values().map(Bytes::len).sum();
    assert!(stored_bytes < 1_001 * 10, "{stored_bytes}");
    converse(store, "TS.INFO k => totalSamples 1001 \nTS.RANGE k - + COUNT 1 => 8999000 ");
}

fn with_rules() -> Store {
    let mut store = Store::new(1_000);
    run(&mut store, "TS.CREATE k CHUNK_SIZE 48 IGNORE 1 2 LABELS kind cpu");
    for aggregator in "min max sum avg count first last range std.s twa countall".split(' ') {
        run(&mut store, &format!("TS.CREATE {aggregator} ENCODING UNCOMPRESSED"));
        run(&mut store, &format!("TS.CREATERULE k {aggregator} AGGREGATION {aggregator} 30000"));
    }
    fill(&mut store, "k", 0..100);
    store
}

#[test]
fn restored_series_go_on_with_their_open_buckets() {
    let (source, copy) = (&mut with_rules(), &mut Store::new(1_000));
    let Reply::Array(keys) = run(source, "KEYS *") else { panic!("KEYS") };
    let keys = Vec::from_iter(
        keys.iter().filter_map(|key| if let Reply::Bulk(key) = key { str::from_utf8(key).ok() } else { None }),
    );
    for key in &keys {
        assert_eq!(restore(copy, key, dump(source, key)), Reply::OK);
    }
    fill(source, "k", 100..130);
    fill(copy, "k", 100..130);
    for key in keys {
        let read = format!("TS.RANGE {key} - + LATEST");
        assert_eq!(rows(copy, &read), rows(source, &read), "{key}");
    }
    converse(copy, "TS.QUERYINDEX kind=cpu => k");
}

#[test]
fn an_open_bucket_without_numbers_stays_empty_when_it_is_restored() {
    for aggregator in ["min", "max", "range", "sum", "last"] {
        let store = &mut Store::new(1_000);
        converse(
            store,
            &format!(
                "TS.CREATE k => OK\nTS.CREATE d => OK\nTS.CREATERULE k d AGGREGATION {aggregator} 10 => OK\nTS.ADD k 1 nan => 1"
            ),
        );
        let payload = dump(store, "k");
        assert_eq!(restore(store, "k", payload), Reply::OK);
        run(store, "TS.MADD k 20 0 k 30 1");
        assert_eq!(rows(store, "TS.RANGE d - +"), [(20, 0.0)], "{aggregator}");
    }
}

#[test]
fn the_work_of_rules_is_metered_and_their_size_is_limited() {
    let store = &mut Store::new(1_000);
    run(store, "TS.CREATE k");
    for number in 0..100 {
        converse(store, &format!("TS.CREATE d{number} => OK\nTS.CREATERULE k d{number} AGGREGATION sum 10 => OK"));
    }
    let args = words(&format!("TS.MADD{}", String::from_iter((0..1_000).map(|time| format!(" k {} 1", time * 10)))));
    let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
    assert!(store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(10 << 20)).is_err());
    let rename = |number| store.run(&words(&format!("RENAME d{number} {number:060000}"))) == Reply::OK;
    assert_eq!(Vec::from_iter((0..5).map(rename)), [true, true, true, true, false]);
}

#[test]
fn a_damaged_payload_is_refused_or_gives_a_series_that_works() {
    let (store, random) = (&mut with_rules(), &mut Random(1));
    let (payloads, mut accepted) = ([dump(store, "k"), dump(store, "avg")], 0);
    for payload in payloads.iter().cycle().take(4_000) {
        let mut damaged = payload[..payload.len() - 10].to_vec();
        for _ in 0..=random.below(3) {
            let at = random.below(damaged.len() as u64) as usize;
            damaged[at] = [0, 0xFF, 0x7F, random.next() as u8][random.below(4) as usize];
        }
        seal_payload(&mut damaged, 10);
        if restore(store, "k", damaged.into()) == Reply::OK {
            accepted += 1;
            for line in ["TS.INFO k", "TS.ADD k 200000 1", "TS.GET twa LATEST", "TS.ADD k 5 1", "TS.DEL k 0 40000"] {
                assert!(!format!("{:?}", store.run(&words(line))).contains("bug"), "{line}");
            }
            assert!(TimeSeriesValue::decode(&dump(store, "k"), usize::MAX).is_ok());
        }
    }
    assert!((500..3_500).contains(&accepted), "{accepted}");
}

#[test]
fn a_rule_follows_a_renamed_series_and_ends_with_a_deleted_one() {
    converse(
        &mut Store::new(1_000),
        "TS.CREATE a => OK
        TS.CREATE b => OK
        TS.CREATERULE a b AGGREGATION sum 10 => OK
        RENAME a source => OK
        RENAME b sums => OK
        COPY source copy => 1
        TS.MADD source 1 2 source 11 3 copy 5 7 copy 15 7 => 1 11 5 15
        TS.RANGE sums - + => 0 2
        DEL sums => 1
        TS.CREATE sums => OK
        TS.ADD source 21 1 => 21
        TS.INFO sums => totalSamples 0
        TS.CREATERULE copy sums AGGREGATION max 10 => OK
        TS.ALTER sums DUPLICATE_POLICY LAST IGNORE 9 9 => OK
        DEL copy => 1
        TS.MADD sums 1 1 sums 2 1 => 1 1",
    );
}

#[test]
fn a_rule_that_has_ended_does_not_come_back_with_a_rename() {
    converse(
        &mut Store::new(1_000),
        "TS.CREATE a => OK
        TS.CREATE b => OK
        TS.CREATE sums => OK
        TS.CREATERULE a sums AGGREGATION sum 10 => OK
        DEL sums => 1
        TS.CREATE sums => OK
        TS.CREATERULE b sums AGGREGATION sum 10 => OK
        DEL b => 1
        RENAME a b => OK
        TS.MADD b 1 2 b 11 3 => 1 11
        TS.INFO sums => totalSamples 0",
    );
}

#[test]
fn settings_give_the_options_and_rules_of_new_series() {
    let store = &mut Store::new(1_000);
    let shared = &mut store.state.shared;
    for (name, value) in [("ts-duplicate-policy", "SUM"), ("ts-compaction-policy", "max:1s:1d;avg:1M:0:5m")] {
        shared.set(name, value.as_bytes()).unwrap().unwrap();
    }
    for (name, value) in
        [("ts-chunk-size-bytes", "50"), ("ts-compaction-policy", "max:1:1d"), ("ts-ignore-max-val-diff", "nan")]
    {
        assert!(shared.set(name, value.as_bytes()).unwrap().is_err(), "{name}");
    }
    assert!(shared.time_series.list().any(|setting| setting == ("ts-duplicate-policy", "sum".to_owned())));
    converse(
        store,
        "TS.ADD k 1 2 LABELS kind cpu => 1
        TS.MADD k 1 3 k 1000 1 => 1 1000
        TS.QUERYINDEX kind=cpu => k k_AVG_60000_5 k_MAX_1000
        TS.MGET FILTER aggregation=MAX time_bucket=1000 => k_MAX_1000  0 5",
    );
}

#[test]
fn the_examples_of_the_manual_work() {
    run_examples("Time series");
}

#[test]
fn a_read_by_labels_notes_the_series_that_are_gone() {
    let mut store = Store::new(1_000_000);
    for line in ["TS.CREATE gone LABELS a b", "TS.CREATE here LABELS a b", "PEXPIRE gone 1"] {
        store.run(&words(line));
    }
    store.now_ms += 10;
    store.run(&words("TS.MGET FILTER a=b"));
    assert_eq!(store.state.stale_series.take(1000), Some((0, words("gone"))));
    store.run(&words("KV.TSUNLIST gone here"));
    assert_eq!(store.run(&words("TS.QUERYINDEX a=b")), Reply::Set(vec![Reply::bulk_static("here")]));
    assert_eq!(store.state.stale_series.take(1000), None);
}
