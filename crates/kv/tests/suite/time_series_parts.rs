//! KV.TSDUMP, KV.TSMERGE and KV.TSBACKFILL.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_rdb::{Sample, TimeSeriesValue};
use dstore_resp::Reply;
use dstore_testkit::requests::Random;

use crate::json::{converse, flat};
use crate::support::{Store, words};
use crate::time_series::{dump, fill, restore, rows, run};

fn part(store: &mut Store, line: &str) -> Option<Bytes> {
    if let Reply::Bulk(payload) = run(store, line) { Some(payload) } else { None }
}

fn merge(store: &mut Store, key_and_time: &str, payload: Bytes) -> Reply {
    store.run(&[words(&format!("KV.TSMERGE {key_and_time}")), vec![payload]].concat())
}

fn backfill(store: &mut Store, key_and_time: &str, payload: Bytes) -> Reply {
    store.run(&[words(&format!("KV.TSBACKFILL {key_and_time}")), vec![payload]].concat())
}

fn payload_of(samples: impl IntoIterator<Item = (u64, f64)>) -> Bytes {
    let mut series = TimeSeriesValue::default();
    samples.into_iter().for_each(|(time_ms, value)| series.push(Sample { time_ms, value }));
    series.dump().into()
}

const WITH_RULE: &str =
    "TS.CREATE k LABELS kind cpu => OK\nTS.CREATE sums => OK\nTS.CREATERULE k sums AGGREGATION sum 70 9 => OK";

#[test]
fn the_parts_of_a_series_have_its_retained_samples() {
    let store = &mut Store::new(1_000);
    converse(
        store,
        "TS.CREATE k RETENTION 10000000 LABELS kind cpu => OK\nSET text 1 => OK\nKV.TSDUMP text => WRONGTYPE",
    );
    fill(store, "k", 0..12_000);
    let decoded = |payload: Option<Bytes>| TimeSeriesValue::decode(&payload.unwrap(), usize::MAX).unwrap();
    let definition = decoded(part(store, "KV.TSDUMP k"));
    assert_eq!((definition.options.retention_ms, definition.labels.len(), definition.last()), (10_000_000, 1, None));
    let first = decoded(part(store, "KV.TSDUMP k 0"));
    let second = decoded(part(store, &format!("KV.TSDUMP k {}", first.last().unwrap().time_ms + 1)));
    let samples = Vec::from_iter(first.samples().chain(second.samples()).map(|it| (it.time_ms, it.value)));
    assert_eq!((first.samples().count(), samples), (8192, rows(store, "TS.RANGE k - +")));
    assert_eq!([part(store, "KV.TSDUMP k 11999001"), part(store, "KV.TSDUMP none")], [None, None]);
}

#[test]
fn merged_samples_equal_a_model_and_correct_the_buckets_that_they_share() {
    for seed in 1..=20 {
        let (store, random, mut model) = (&mut Store::new(1_000), &mut Random(seed), BTreeMap::<u64, f64>::new());
        converse(store, WITH_RULE);
        for step in 1..=40 {
            let (start, spread) = (random.below(step * 400), 1 + random.below(3_000));
            let old = BTreeMap::from_iter(
                (0..random.below(400)).map(|_| (start + random.below(spread), random.below(1 << 40) as f64)),
            );
            let (before, buckets_before) = (model.len(), rows(store, "TS.RANGE sums - + LATEST"));
            old.iter().for_each(|(time_ms, value)| _ = model.entry(*time_ms).or_insert(*value));
            assert_eq!(merge(store, "k 0", payload_of(old)), Reply::Integer((model.len() - before) as i64));
            assert_eq!(rows(store, "TS.RANGE k - +"), Vec::from_iter(model.clone()), "seed {seed}, step {step}");
            converse(store, &format!("TS.INFO k => totalSamples {} ", model.len()));

            let sums = BTreeMap::from_iter(rows(store, "TS.RANGE k - + ALIGN 9 AGGREGATION sum 70"));
            let buckets = BTreeMap::from_iter(rows(store, "TS.RANGE sums - + LATEST"));
            assert!(buckets.iter().all(|(time_ms, sum)| sums[time_ms] == *sum), "seed {seed}, step {step}");
            assert!(buckets_before.iter().all(|(time_ms, _)| buckets.contains_key(time_ms)));
            assert_eq!(buckets.last_key_value(), sums.last_key_value());
        }
        store.data.check(true);
    }
}

#[test]
fn old_rules_write_the_buckets_that_they_have_missed() {
    // With the retention, only the rule remembers the first samples of its open bucket. That of countnan is empty.
    for rule in ["sum 7000", "twa 7000", "sum 60000", "twa 60000", "sum 210000", "twa 210000", "countnan 7000"] {
        for retention in [0, 5000] {
            let [store, unharmed] = &mut [Store::new(1_000), Store::new(1_000)];
            for store in [&mut *store, &mut *unharmed] {
                converse(store, &WITH_RULE.replace("sum 70 9", rule));
                run(store, &format!("TS.ALTER k RETENTION {retention}"));
                fill(store, "k", 0..100);
            }
            let [definition, samples] = ["KV.TSDUMP k", "KV.TSDUMP k 0"].map(|line| part(store, line).unwrap());
            let buckets = dump(store, "sums");
            converse(store, "DEL k sums => 2\nTS.CREATE k => OK");
            for store in [&mut *store, &mut *unharmed] {
                fill(store, "k", 100..150);
                run(store, &format!("TS.ADD k 149500 {}", if rule.starts_with("countnan") { "nan" } else { "1" }));
                fill(store, "k", 150..200);
            }
            assert_eq!(merge(store, "k 99001", samples), Reply::Integer(if retention == 0 { 100 } else { 6 }));
            assert_eq!(merge(store, "k 99001", definition.clone()), Reply::Integer(0));
            fill(store, "k", 200..205);
            assert_eq!(restore(store, "sums", buckets), Reply::OK);
            assert!(matches!(backfill(store, "k 99001", definition.clone()), Reply::Integer(_)));
            assert_eq!(backfill(store, "k 99001", definition), Reply::Integer(0));
            fill(store, "k", 205..300);
            fill(unharmed, "k", 200..300);
            for line in ["TS.RANGE k 295000 +", "TS.QUERYINDEX kind=cpu"] {
                assert_eq!(run(store, line), run(unharmed, line), "{rule}, retention {retention}: {line}");
            }
            // The payload has the open bucket's sum in one double. Without the samples, its rounding stays.
            let tolerance = if retention == 0 { 0.0 } else { 2.0 * f64::EPSILON };
            let [ours, right] = [&mut *store, unharmed].map(|store| rows(store, "TS.RANGE sums - + LATEST"));
            let is_near =
                ours.iter().zip(&right).all(|(one, other)| one.0 == other.0 && (one.1 - other.1).abs() <= tolerance);
            assert!(is_near && ours.len() == right.len(), "{rule}, retention {retention}: {ours:?} for {right:?}");
            store.data.check(true);
        }
    }
}

#[test]
fn a_backfill_corrects_the_buckets_of_a_rule_that_was_created_again() {
    for (rule, last) in [("sum 7000", 25), ("sum 7000", 600), ("twa 7000", 25), ("twa 7000", 600)] {
        let [store, unharmed] = &mut [Store::new(1_000), Store::new(1_000)];
        for store in [&mut *store, &mut *unharmed] {
            converse(store, &WITH_RULE.replace("sum 70 9", rule));
            fill(store, "k", 0..5);
        }
        let old = dump(store, "k");
        converse(store, "DEL k sums => 2\nTS.CREATE k => OK\nTS.CREATE sums => OK");
        fill(store, "k", 5..23);
        run(store, &format!("TS.CREATERULE k sums AGGREGATION {rule}"));
        fill(store, "k", 23..last);
        assert_eq!(merge(store, "k 4001", old.clone()), Reply::Integer(5));
        // The merge has written the first of the closed buckets.
        let closed = (last as i64 - 1) / 7;
        assert_eq!([old.clone(), old].map(|old| backfill(store, "k 4001", old)), [closed - 1, 0].map(Reply::Integer));
        fill(store, "k", last..700);
        fill(unharmed, "k", 5..700);
        assert_eq!(rows(store, "TS.RANGE sums - + LATEST"), rows(unharmed, "TS.RANGE sums - + LATEST"), "{rule}");
        store.data.check(true);
    }
}

#[test]
fn a_backfill_keeps_the_buckets_whose_samples_a_retention_has_taken() {
    let store = &mut Store::new(1_000);
    converse(store, &WITH_RULE.replace("sum 70 9", "sum 50000"));
    fill(store, "k", 0..70);
    let old = dump(store, "k");
    converse(store, "TS.ALTER k RETENTION 2000 => OK");
    fill(store, "k", 70..540);
    converse(store, "TS.ALTER k RETENTION 0 => OK");
    fill(store, "k", 540..700);
    let buckets = rows(store, "TS.RANGE sums - + LATEST");
    assert_eq!(merge(store, "k 69001", old.clone()), Reply::Integer(70));
    assert_eq!(backfill(store, "k 69001", old), Reply::Integer(0));
    assert_eq!(rows(store, "TS.RANGE sums - + LATEST"), buckets);
}

#[test]
fn a_backfill_creates_no_key_and_no_rule() {
    let store = &mut Store::new(1_000);
    converse(store, WITH_RULE);
    let definition = part(store, "KV.TSDUMP k").unwrap();
    converse(store, "TS.DELETERULE k sums => OK");
    fill(store, "k", 0..10);
    assert_eq!(["k 0", "none 0"].map(|it| backfill(store, it, definition.clone())), [0, 0].map(Reply::Integer));
    converse(store, "EXISTS none => 0");
    assert_eq!(rows(store, "TS.RANGE sums - + LATEST"), []);
}

#[test]
fn a_merge_replaces_nothing() {
    let store = &mut Store::new(1_000);
    converse(store, WITH_RULE);
    fill(store, "k", 0..10);
    let old = dump(store, "k");
    converse(store, "DEL k => 1\nTS.ADD k 9000 7 RETENTION 2000 LABELS kind disk => 9000\nSET text 1 => OK");
    converse(store, "TS.CREATERULE k sums AGGREGATION max 5 => OK");
    assert_eq!(merge(store, "k 0", old.clone()), Reply::Integer(2));
    assert_eq!(rows(store, "TS.RANGE k - +"), [(7000, 7_f64.sin()), (8000, 8_f64.sin()), (9000, 7.0)]);
    let info = flat(&run(store, "TS.INFO k"));
    assert!(info.contains("retentionTime 2000 ") && info.contains("rules sums 5 MAX 0"), "{info}");
    converse(store, "TS.QUERYINDEX kind=disk => k");

    let version = run(store, "KV.VERSION k");
    assert_eq!((merge(store, "k 0", old.clone()), run(store, "KV.VERSION k")), (Reply::Integer(0), version));
    assert!(matches!(merge(store, "text 0", old), Reply::Error(why) if why.starts_with(b"WRONGTYPE ")));
    assert!(matches!(merge(store, "new 0", payload_of((0..8193).map(|ms| (ms, 1.0)))), Reply::Error(_)));
}

#[test]
fn a_bucket_that_the_old_retention_had_cut_keeps_its_value() {
    let store = &mut Store::new(1_000);
    converse(store, WITH_RULE);
    converse(store, "TS.ADD sums 9 70 => 9\nTS.ADD k 1000 1 => 1000");
    for time_ms in [50, 60] {
        let mut part = TimeSeriesValue::default();
        part.options.retention_ms = 10;
        part.push(Sample { time_ms, value: 1.0 });
        assert_eq!(merge(store, "k 61", part.dump().into()), Reply::Integer(1));
    }
    assert_eq!(rows(store, "TS.RANGE sums - +"), [(9, 70.0)]);
}
