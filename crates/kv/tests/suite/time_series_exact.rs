//! Reads and rules of time series against the exact model, on values as counters and sensors have them.

use std::collections::BTreeMap;

use dstore_resp::{ProtocolVersion, Reply, encode};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::key;
use dstore_testkit::requests::Random;

use crate::json::{converse, flat};
use crate::support::{Store, words};
use crate::time_series::{dump, restore, rows, run};
use crate::time_series_model::{AGGREGATORS, Point, Query, Row, aggregate};

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Signal {
    /// It grows in small steps from this value.
    Counter(f64),
    Sensor {
        mean: f64,
        noise: f64,
    },
    /// A temperature, with the values by which devices report a fault.
    Sentinels,
    /// Cents, and large bookings in both directions.
    Ledger,
}

const SIGNALS: [Signal; 8] = [
    Signal::Counter(1e9),
    Signal::Counter(1e12),
    Signal::Counter(1e15),
    Signal::Sensor { mean: 101_325.0, noise: 1e-3 },
    Signal::Sensor { mean: -6.4e9, noise: 1e-5 },
    Signal::Sensor { mean: 1_234_567.1, noise: 0.0 },
    Signal::Sentinels,
    Signal::Ledger,
];

/// Makes the samples of a signal, with gaps and runs of NaN.
struct Source {
    signal: Signal,
    random: Random,
    now_ms: u64,
    is_failing: bool,
}

impl Source {
    fn new(signal: Signal, seed: u64) -> Source {
        Source { signal, random: Random(seed), now_ms: [0, 1_700_000_000_000][seed as usize % 2], is_failing: false }
    }

    fn value(&mut self) -> f64 {
        let random = &mut self.random;
        self.is_failing ^= random.one_in(if self.is_failing { 5 } else { 25 });
        match self.signal {
            _ if self.is_failing => f64::NAN,
            Signal::Counter(start) => start + (self.now_ms % 1_000_000 + random.below(3)) as f64,
            Signal::Sensor { mean, noise } => mean + noise * random.below(1000) as f64 / 1000.0,
            Signal::Sentinels if random.one_in(9) => [-999.0, 65_535.0, f32::MAX.into()][random.below(3) as usize],
            Signal::Ledger if random.one_in(4) => [1e15, -1e15][random.below(2) as usize],
            Signal::Sentinels | Signal::Ledger => (random.below(5000) as f64 - 1500.0) / 100.0,
        }
    }

    fn next(&mut self) -> Point {
        let gap_ms = if self.random.one_in(40) { 200 } else { 6 };
        self.now_ms += 1 + self.random.below(gap_ms);
        (self.now_ms, self.value())
    }

    /// Adds so many samples to a series, and returns them.
    fn fill(&mut self, store: &mut Store, key: &str, count: usize) -> Vec<Point> {
        let samples = Vec::from_iter((0..count).map(|_| self.next()));
        run(
            store,
            &format!(
                "TS.MADD{}",
                String::from_iter(samples.iter().map(|(ms, value)| format!(" {key} {ms} {value:e}")))
            ),
        );
        samples
    }
}

#[track_caller]
fn assert_rows(reply: &Reply, expected: &[Row], context: &str) {
    let mut encoded = Vec::new();
    encode(reply, ProtocolVersion::Resp2, &mut encoded);
    let rows = Vec::from_iter(str::from_utf8(&encoded).unwrap().split('*').skip(2));
    for (row, (time_ms, values)) in rows.iter().zip(expected) {
        let fields = Vec::from_iter(row.lines().skip(1).map(|line| &line[1..]));
        let admits = values.iter().zip(&fields[1..]).all(|(exact, text)| exact.admits(text.parse().unwrap()));
        let is_right = admits && fields[0] == time_ms.to_string() && fields.len() == 1 + values.len();
        assert!(is_right, "{context}: {fields:?} for {time_ms} {values:?}");
    }
    assert_eq!(rows.len(), expected.len(), "{context}");
}

/// Compares a read of a series whose visible samples are these.
fn check_read(store: &mut Store, key: &str, query: &Query, samples: &[Point], context: &str) {
    let line = format!("TS.{}RANGE {key} {} LATEST", if query.is_reversed { "REV" } else { "" }, query.arguments());
    assert_rows(&run(store, &line), &query.rows(samples), &format!("{context}: {line}"));
}

#[test]
fn reads_with_any_options_equal_the_exact_model() {
    for (seed, signal) in (0..).zip(SIGNALS) {
        let (store, mut source) = (&mut Store::new(1_000), Source::new(signal, seed));
        converse(store, "TS.CREATE k => OK\nTS.CREATE d => OK\nTS.CREATERULE k d AGGREGATION last 40 => OK");
        let mut samples = Vec::new();
        for _ in 0..10 {
            samples.extend(source.fill(store, "k", 25));
            // The last of these is the open bucket.
            let compacted = rows(store, "TS.RANGE d - + LATEST");
            for (key, samples) in [("k", &samples), ("k", &samples), ("d", &compacted)].repeat(20) {
                check_read(store, key, &Query::random(&mut source.random, samples), samples, &format!("{signal:?}"));
            }
        }
    }
}

#[test]
fn groups_equal_the_exact_model() {
    for (seed, signal) in (0..).zip(SIGNALS) {
        let (store, random, mut samples) = (&mut Store::new(1_000), &mut Random(seed), Vec::new());
        let keys = ["a", "b", "c", "d", "e"];
        for (number, key) in (0..).zip(keys) {
            run(store, &format!("TS.CREATE {key} LABELS kind load"));
            samples.extend(Source::new(signal, seed + 10 * number).fill(store, key, 80));
        }
        for reducer in AGGREGATORS[..12].repeat(5) {
            let mut query = Query::random(random, &samples);
            query.aggregators.truncate(1);
            let (whole, mut columns) = (Query { count: None, ..query.clone() }, BTreeMap::<u64, Vec<f64>>::new());
            let reverse = if query.is_reversed { "REV" } else { "" };
            for key in keys {
                for (time_ms, value) in rows(store, &format!("TS.{reverse}RANGE {key} {}", whole.arguments())) {
                    columns.entry(time_ms).or_default().push(value);
                }
            }
            // Unlike a bucket, a group without a number has no sum.
            let is_unknown = |values: &[f64]| reducer == "sum" && values.iter().all(|value| value.is_nan());
            let reduced = |values: &[f64]| aggregate(if is_unknown(values) { "avg" } else { reducer }, values);
            let expected =
                query.ordered(columns.iter().map(|(time_ms, values)| (*time_ms, vec![reduced(values)])).collect());
            let line =
                format!("TS.M{reverse}RANGE {} FILTER kind=load GROUPBY kind REDUCE {reducer}", query.arguments());
            let Reply::Array(groups) = run(store, &line) else { panic!("{line}") };
            let [Reply::Array(parts)] = &groups[..] else { panic!("{line}: {groups:?}") };
            assert_rows(&parts[2], &expected, &format!("{signal:?}: {line}"));
        }
    }
}

/// The series `k` with a rule for each aggregator, and all its samples, also those beyond the retention.
struct Compacted {
    store: Store,
    source: Source,
    samples: BTreeMap<u64, f64>,
    bucket_ms: u64,
    retention_ms: u64,
}

impl Compacted {
    const ALIGNMENT_MS: u64 = 7;

    fn new(source: Source, bucket_ms: u64, retention_ms: u64) -> Compacted {
        let mut store = Store::new(1_000);
        run(&mut store, &format!("TS.CREATE k RETENTION {retention_ms}"));
        for name in AGGREGATORS {
            run(&mut store, &format!("TS.CREATE {name}"));
            run(&mut store, &format!("TS.CREATERULE k {name} AGGREGATION {name} {bucket_ms} {}", Self::ALIGNMENT_MS));
        }
        Compacted { store, source, samples: BTreeMap::new(), bucket_ms, retention_ms }
    }

    fn last_ms(&self) -> u64 {
        self.samples.last_key_value().map_or(0, |(time_ms, _)| *time_ms)
    }

    fn retained_from_ms(&self) -> u64 {
        if self.retention_ms == 0 { 0 } else { self.last_ms().saturating_sub(self.retention_ms) }
    }

    fn bucket_start_ms(&self, time_ms: u64) -> u64 {
        time_ms.saturating_sub((time_ms + 9 * self.bucket_ms - Self::ALIGNMENT_MS) % self.bucket_ms)
    }

    fn recent_ms(&mut self) -> u64 {
        let reach_ms = [10, 100, 600][self.source.random.below(3) as usize];
        self.source.now_ms.saturating_sub(self.source.random.below(reach_ms))
    }

    fn add(&mut self, (time_ms, value): Point) {
        let policy = self.source.random.pick(&["LAST", "LAST", "FIRST", "MIN", "MAX", "SUM", "BLOCK"]);
        let merged = match (self.samples.get(&time_ms).copied(), policy) {
            _ if time_ms < self.retained_from_ms() => None,
            (None, _) => Some(value),
            (Some(_), "BLOCK") => None,
            (Some(old), "LAST") => Some(if value.is_nan() { old } else { value }),
            (Some(old), "FIRST") => Some(if old.is_nan() { value } else { old }),
            (Some(old), _) if old.is_nan() != value.is_nan() => None,
            (Some(old), "MIN") => Some(old.min(value)),
            (Some(old), "MAX") => Some(old.max(value)),
            (Some(old), _) => Some(old + value),
        };
        let line = format!("TS.ADD k {time_ms} {value:e} ON_DUPLICATE {policy}");
        assert_eq!(matches!(self.store.run(&words(&line)), Reply::Error(_)), merged.is_none(), "{line}");
        self.samples.extend(merged.map(|value| (time_ms, value)));
    }

    fn delete(&mut self) {
        let from_ms = self.recent_ms();
        let reach_ms = [3, 20, 150][self.source.random.below(3) as usize];
        let to_ms = from_ms + self.source.random.below(reach_ms);
        // The retention counts from the last sample. Without that one, it is open which of the expired samples come back.
        if self.retention_ms > 0 && to_ms >= self.last_ms() {
            return;
        }
        let reply = self.store.run(&words(&format!("TS.DEL k {from_ms} {to_ms}")));
        if self.bucket_start_ms(from_ms) < self.retained_from_ms() {
            assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
        } else {
            assert_eq!(reply, Reply::Integer(self.samples.extract_if(from_ms..=to_ms, |_, _| true).count() as i64));
        }
    }

    fn step(&mut self) {
        match self.source.random.below(100) {
            0..15 => {
                let late = (self.recent_ms(), self.source.value());
                self.add(late);
            }
            15..18 => self.delete(),
            18 => converse(&mut self.store, "RENAME k other => OK\nRENAME other k => OK"),
            // A payload has no expired samples, and rounds an open sum.
            19 if self.retention_ms == 0 && self.source.signal != Signal::Ledger => {
                let payload = dump(&mut self.store, "k");
                assert_eq!(restore(&mut self.store, "k", payload), Reply::OK);
            }
            _ => {
                let next = self.source.next();
                self.add(next);
            }
        }
    }

    /// Compares the buckets of all rules since this time, and a read of the source.
    fn check(&mut self, since_ms: u64, context: &str) {
        let (samples, open_ms) = (Vec::from_iter(self.samples.clone()), self.bucket_start_ms(self.last_ms()));
        let (from_ms, to_ms) = (self.bucket_start_ms(since_ms), self.source.now_ms + self.bucket_ms);
        let buckets =
            Query { from_ms, to_ms, bucket_ms: self.bucket_ms, alignment_ms: Self::ALIGNMENT_MS, ..Query::default() };
        for name in AGGREGATORS {
            let mut expected = Query { aggregators: vec![name], ..buckets.clone() }.rows(&samples);
            let line = format!("TS.RANGE {name} {from_ms} +");
            assert_rows(
                &run(&mut self.store, &format!("{line} LATEST")),
                &expected,
                &format!("{context}: {line} LATEST"),
            );
            expected.retain(|(time_ms, _)| *time_ms < open_ms);
            assert_rows(&run(&mut self.store, &line), &expected, &format!("{context}: {line}"));
        }
        let retained =
            Vec::from_iter(self.samples.range(self.retained_from_ms()..).map(|(time_ms, value)| (*time_ms, *value)));
        if !retained.is_empty() {
            check_read(&mut self.store, "k", &Query::random(&mut self.source.random, &retained), &retained, context);
        }
    }
}

#[test]
fn rules_equal_the_exact_model_through_late_samples_duplicates_deletions_and_a_retention() {
    for (number, (bucket_ms, retention_ms)) in (0..).zip([(15, 0), (100, 0), (40, 150), (700, 90)]) {
        for (seed, signal) in (9 * number..).zip(SIGNALS) {
            let mut compacted = Compacted::new(Source::new(signal, seed), bucket_ms, retention_ms);
            let first_ms = compacted.source.now_ms.saturating_sub(600);
            for step in 1..=400 {
                compacted.step();
                if step % 20 == 0 {
                    let since_ms = if step == 400 { first_ms } else { compacted.source.now_ms.saturating_sub(200) };
                    compacted.check(since_ms, &format!("{signal:?}, seed {seed}, step {step}"));
                }
            }
            compacted.store.data.check(false);
        }
    }
}

#[test]
fn a_filtered_value_fills_no_gap_wherever_the_read_begins() {
    let store = &mut Store::new(1_000);
    converse(store, "TS.CREATE k => OK\nTS.MADD k 1000 21 k 2000 -999 k 5000 22 => 1000");
    for (from_ms, aggregator, value) in [(0, "last", 21.0), (3000, "last", 21.0), (3000, "twa", 21.875)] {
        let options = format!("{from_ms} + FILTER_BY_VALUE 0 50 AGGREGATION {aggregator} 1000 EMPTY");
        for name in ["TS.RANGE", "TS.REVRANGE"] {
            assert!(rows(store, &format!("{name} k {options}")).contains(&(4000, value)), "{name} {options}");
        }
    }
}

#[test]
fn a_late_sample_changes_the_twa_of_the_buckets_beside_its_own() {
    let store = &mut Store::new(1_000);
    converse(store, "TS.ADD k 0 0 => 0\nTS.CREATE d => OK\nTS.CREATERULE k d AGGREGATION twa 10 => OK");
    run(store, "TS.MADD k 10 0 k 25 0 k 35 0 k 45 0 k 29 12 k 21 11");
    assert_eq!(rows(store, "TS.RANGE d - +"), [(10, 5.0), (20, 6.75), (30, 2.5)]);
    // The bucket from before the rule stays unwritten.
    converse(store, "TS.DEL k 10 29 => 4");
    assert_eq!(rows(store, "TS.RANGE d - +"), [(30, 0.0)]);
}

#[test]
fn a_merge_changes_the_twa_of_the_buckets_beside_its_samples() {
    let store = &mut Store::new(1_000);
    converse(store, "TS.CREATE k => OK\nTS.CREATE d => OK\nTS.CREATERULE k d AGGREGATION twa 10 => OK");
    run(store, "TS.MADD k 1 3 k 15 4 k 22 90 k 25 1 k 28 70 k 35 2 k 42 50 k 55 8");
    let (payload, buckets) = (dump(store, "k"), rows(store, "TS.RANGE d - + LATEST"));
    converse(store, "TS.DEL k 22 22 => 1\nTS.DEL k 28 28 => 1\nTS.DEL k 42 42 => 1");
    assert_eq!(store.run(&[words("KV.TSMERGE k 56"), vec![payload]].concat()), Reply::Integer(3));
    // A bucket that has lost all its samples comes back from the destination's own copy.
    assert_eq!(rows(store, "TS.RANGE d - + LATEST"), Vec::from_iter(buckets.into_iter().filter(|it| it.0 != 40)));
}

#[test]
fn a_mean_of_many_large_values_keeps_its_last_digits() {
    for aggregator in ["avg", "twa"] {
        let store = &mut Store::new(1_000);
        converse(store, "TS.CREATE k => OK\nTS.CREATE d => OK");
        run(store, &format!("TS.CREATERULE k d AGGREGATION {aggregator} 9000"));
        for time_ms in 0..2_000 {
            run(store, &format!("TS.ADD k {time_ms} 1000000000000007"));
        }
        for line in ["TS.RANGE d - + LATEST".to_owned(), format!("TS.RANGE k - + AGGREGATION {aggregator} 9000")] {
            assert_eq!(rows(store, &line), [(0, 1e15 + 7.0)], "{line}");
        }
    }
}

#[test]
fn small_integers_and_the_largest_doubles_have_their_plain_variance() {
    let store = &mut Store::new(1_000);
    run(store, "TS.CREATE k");
    for (time_ms, value) in [2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0, f64::MAX, f64::MAX, f64::MAX].iter().enumerate() {
        run(store, &format!("TS.ADD k {time_ms} {value:e}"));
    }
    assert_eq!(rows(store, "TS.RANGE k - + AGGREGATION var.p 8"), [(0, 4.0), (8, 0.0)]);
}

#[test]
fn an_open_variance_that_an_older_release_has_written_becomes_exact() {
    let store = &mut Store::new(1_000);
    converse(store, "TS.ADD k 1 5 => 1\nTS.CREATE d => OK\nTS.CREATERULE k d AGGREGATION var.s 10 => OK");
    run(store, "TS.MADD k 2 1000000000001 k 3 nan k 4 1000000000002 k 5 1000000000003");
    // That release drops the flag which announces the squared differences.
    let record = store.data.0.get_mut(&key::encode(0, b"k")[..]).unwrap();
    let (mut bytes, fields) = (record.to_vec(), Head::decode(record).unwrap().into_value(record.clone()));
    assert_eq!(fields[0], 32 + 1);
    bytes[record.len() - fields.len()] = 1;
    *record = bytes.into();
    assert_eq!(rows(store, "TS.RANGE d - + LATEST"), [(0, 1.0)]);
    run(store, "TS.MADD k 6 1000000000004 k 7 1000000000005 k 10 0");
    assert_eq!(rows(store, "TS.RANGE d - +"), [(0, 2.5)]);
}

#[test]
fn a_freed_sample_that_is_added_again_counts_once() {
    let store = &mut Store::new(1_000);
    converse(store, "TS.CREATE k RETENTION 10 DUPLICATE_POLICY LAST => OK\nTS.CREATE d => OK");
    run(store, "TS.CREATERULE k d AGGREGATION count 1000");
    let all = format!("TS.MADD{}", String::from_iter((0..300).map(|ms| format!(" k {ms} {}", f64::from(ms).sin()))));
    run(store, &all);
    converse(store, "TS.ADD k 299 1 => 299\nTS.GET d LATEST => 0 300\nTS.ALTER k RETENTION 0 => OK");
    assert!(rows(store, "TS.RANGE k - +").len() < 100);
    run(store, &all);
    converse(store, "TS.GET d LATEST => 0 300");
}

#[test]
fn the_default_encoding_applies_only_to_the_destinations_of_default_rules() {
    let store = &mut Store::new(1_000);
    for (name, value) in [("ts-encoding", "uncompressed"), ("ts-compaction-policy", "max:1s:1d")] {
        store.state.shared.set(name, value.as_bytes()).unwrap().unwrap();
    }
    converse(store, "TS.CREATE created => OK\nTS.ADD added 1 1 => 1");
    for (key, encoding) in [("created", "compressed"), ("added", "compressed"), ("added_MAX_1000", "uncompressed")] {
        let info = flat(&run(store, &format!("TS.INFO {key}")));
        assert!(info.contains(&format!("chunkType {encoding} ")), "{key}: {info}");
    }
}
