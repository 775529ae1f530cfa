//! The attribute index of vector sets: it misses no match, a narrow filter reads few records, and older sets gain it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{
    Context, DatabaseSet, Direction, Growth, Memory, Meter, Mode, Overflow, View, ViewError, Visitor, evaluate,
};
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::{collection, key};
use dstore_testkit::requests::Random;

use crate::json::{call, converse, parts};
use crate::older_forms::remove_attribute_indexes;
use crate::support::{Data, Store, words};

/// The table of the postings.
const POSTINGS: u8 = 37;

/// Adds elements to the set `k`. Their names are numbers, and their vectors are random.
fn add(store: &mut Store, names: Range<u64>, attributes: impl Fn(u64) -> String) {
    for name in names {
        let mut random = Random(name + 1);
        let numbers = String::from_iter((0..4).map(|_| format!(" {}", random.below(2001) as i64 - 1000)));
        let mut args = words(&format!("VADD k VALUES 4{numbers} {name} NOQUANT SETATTR"));
        args.push(attributes(name).into());
        assert_eq!(store.run(&args), Reply::Boolean(true));
    }
}

fn product(name: u64) -> String {
    let (shop, row, column, is_rare) = (name / 20, name % 37, name % 41, name < 20);
    format!(r#"{{"n":{name},"shop":"s{shop}","x":{row},"y":{column},"rare":{is_rare},"tags":["all","t{shop}"]}}"#)
}

/// The keys of the set's postings, within their table.
fn postings(store: &Store) -> Vec<Vec<u8>> {
    let posting = |(data_key, _): (Vec<u8>, Bytes)| {
        let (_, table, rest) = collection::decode(key::decode(&data_key).unwrap().sub).unwrap();
        (table == POSTINGS).then(|| rest.to_vec())
    };
    parts(store).into_iter().filter_map(posting).collect()
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Cost {
    /// Lookups, and records that scans have visited.
    reads: usize,
    scans: usize,
    writes: usize,
    /// The keys that were announced before their lookups.
    preloads: usize,
}

/// The last field says whether two of three records count as cached.
struct Counting<'a>(&'a Data, Cell<Cost>, bool);

impl View for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.1.update(|cost| Cost { reads: cost.reads + 1, ..cost });
        self.0.get(key)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.1.update(|cost| Cost { scans: cost.scans + 1, ..cost });
        self.0.scan(span, direction, &mut |key, record| {
            self.1.update(|cost| Cost { reads: cost.reads + 1, ..cost });
            visit(key, record)
        })
    }

    fn preload(&self, keys: &[&[u8]]) {
        self.1.update(|cost| Cost { preloads: cost.preloads + keys.len(), ..cost });
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) -> Result<(), ViewError> {
        self.preload(keys);
        for (at, key) in keys.iter().enumerate().filter(|(at, _)| self.2 && at % 3 != 1) {
            visit(at, &self.0.get(key)?.unwrap());
        }
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.0.key_count(db)
    }
}

/// Runs a command that must succeed. `last` is its last argument.
fn measure(store: &mut Store, command: &str, last: &str) -> (Reply, Cost) {
    measure_with(store, command, last, false)
}

fn measure_with(store: &mut Store, command: &str, last: &str, has_cache: bool) -> (Reply, Cost) {
    let args = [words(command), vec![last.to_owned().into()]].concat();
    let (stamp, view) = (store.next_stamp(), Counting(&store.data, Cell::default(), has_cache));
    let context = Context {
        db: 0,
        mode: Mode::Write { stamp, ordinal: 0 },
        now_ms: store.now_ms,
        limits: &store.limits,
        state: &store.state,
        cursors: &mut store.cursors,
        meter: &Meter::new(u64::MAX),
        user: None,
    };
    let outcome = evaluate(resolve(&args).unwrap(), &args, &view, context).unwrap();
    assert!(!matches!(outcome.reply, Reply::Error(_)), "{last}: {:?}", outcome.reply);
    let cost = Cost { writes: outcome.changes.len(), ..view.1.get() };
    store.apply(stamp, &outcome);
    (outcome.reply, cost)
}

/// Runs a search that must give the same elements as TRUTH, which uses no index.
fn search(store: &mut Store, options: &str, filter: &str) -> Cost {
    let command = format!("VSIM k VALUES 4 1 2 3 4 {options}");
    let (found, cost) = measure(store, &format!("{command} FILTER"), filter);
    assert_eq!(found, measure(store, &format!("{command} TRUTH FILTER"), filter).0, "{filter}");
    cost
}

#[test]
fn a_search_preloads_the_elements_that_it_compares() {
    let store = &mut Store::new(1_000);
    add(store, 0..700, product);
    let (exact, cost) = measure(store, "VSIM k VALUES 4 1 2 3 4 COUNT 40", "TRUTH");
    assert_eq!(cost.preloads, 700);
    let (found, cost) = measure(store, "VSIM k VALUES 4 1 2 3 4 COUNT", "40");
    assert_eq!(found, exact);
    assert!((40..350).contains(&cost.preloads), "{cost:?}");
}

#[test]
fn a_search_looks_up_only_the_elements_that_are_not_cached() {
    let store = &mut Store::new(1_000);
    add(store, 0..700, product);
    for (last, saved) in [("TRUTH", 480), ("NOTHREAD", 25)] {
        let command = "VSIM k VALUES 4 1 2 3 4 WITHSCORES COUNT 40";
        let (expected, uncached) = measure(store, command, last);
        let (found, cached) = measure_with(store, command, last, true);
        assert_eq!(found, expected);
        assert!(cached.reads + saved <= uncached.reads, "{cached:?} {uncached:?}");
    }
}

#[test]
fn an_updated_suggestion_writes_only_the_rankings_that_change() {
    let store = &mut Store::new(1_000);
    let writes = ["5", "5", "6"].map(|score| measure(store, "FT.SUGADD s word", score).1.writes);
    assert_eq!(writes[1..], [2, 8]);
}

#[test]
fn the_index_misses_no_match_whatever_the_types() {
    let long_array = format!("[{}\"x\"]", "3,".repeat(70));
    let values = r#"0 -0 1 2 -2 2.5 1e999 true false null "" "x" "axb" "2" "2.0" "0x2" "-0" "nan" "inf" "\x" {"f":2} []
        [2] ["x",0] ["2",null] [[2]] [2,{}] [2, 2,"f":1 2x"#;
    let values = values.split_whitespace().chain([&long_array[..]]);
    let mut odd = Vec::from_iter(values.map(|value| format!(r#"{{"g":1, "f" : {value}}}"#)));
    odd.push(format!(r#"{{{}"f":2}}"#, String::from_iter((0..70).map(|at| format!(r#""m{at}":1,"#)))));
    odd.extend([r#"{"f":2"#, r#"{"g":1e,"f":2}"#, "f", ""].map(str::to_owned));
    let store = &mut Store::new(1_000);
    add(store, 0..560, |name| {
        odd.get(name as usize / 15).filter(|_| name % 15 == 0).map_or("{}", |odd| odd).to_owned()
    });

    let mut filters = Vec::from_iter(
        [".f", "!.f", ".f in [2, 'x']", ".f in []", ".f > 0 and .f < 3", ".f > 2 and .f < 1", ".f < 0 or .f == 'x'"]
            .into_iter()
            .chain([".g == 1 and (.f == 2 or 2 in .f)", ".f % 2 == 0 and .g", ".f == 1 or .f == 2 or .f > 2 or !.g"])
            .map(str::to_owned),
    );
    for constant in ["0", "2", "-2", "null", "''", "'x'", "'2'", "'nan'", "'inf'", "[2]"] {
        filters.extend(["==", "<", ">="].map(|operator| format!(".f {operator} {constant}")));
        filters.extend(["in", "<", ">="].map(|operator| format!("{constant} {operator} .f")));
    }
    filters.extend([".f <= 2", ".f > 2", "2 <= .f", "2 > .f", "'x' == .f"].map(str::to_owned));
    for filter in filters {
        let cost = search(store, "COUNT 200", &filter);
        assert!(cost.scans > 0 && cost.reads < 400, "{filter}: {cost:?}");
    }
    for filter in [".f != 2", ".f + 1 == 3", ".f == 2 or .f % 2", "!(.f == 2)", ".f in 'axb'", ".f == .g"] {
        assert_eq!(search(store, "COUNT 200", filter).scans, 0, "{filter}");
    }
}

#[test]
fn a_narrow_filter_reads_what_it_matches_and_a_broad_one_reads_no_postings() {
    let (store, older) = (&mut Store::new(1_000), &mut Store::new(1_000));
    for names in [0..1_000, 1_000..4_000] {
        add(store, names, product);
        older.data = store.data.clone();
        remove_attribute_indexes(older);
        for filter in [
            ".n == 7",
            ".shop == 's3'",
            ".shop == 'none'",
            ".rare",
            ".n >= 500 and .n < 520",
            ".shop in ['s1', 'none']",
            "'t5' in .tags",
            ".n < 5 or .shop == 's9'",
            "'all' in .tags and .shop == 's3' and .n % 2 == 0",
            ".x == 3 and .y == 4",
            ".n < 30 and .n % 10 != 9",
        ] {
            let [cost, unindexed] = [&mut *store, &mut *older].map(|store| search(store, "COUNT 10", filter));
            assert!(cost.reads < 350 && 2 * cost.reads < unindexed.reads, "{filter}: {cost:?}, {unindexed:?}");
        }
        for filter in [".n >= 0", ".x < 18", ".x < 9", "'all' in .tags"] {
            let [cost, unindexed] = [&mut *store, &mut *older].map(|store| search(store, "COUNT 10", filter));
            assert_eq!(cost, unindexed, "{filter}");
        }
    }
    assert!(search(store, "FILTER-EF 10", ".shop == 's3'").reads < 200);
    converse(store, "COPY k copy => 1\nRENAME copy k => OK");
    assert!(search(store, "EF 100000", ".shop == 's3'").reads < 200);
}

#[test]
fn a_write_changes_only_the_postings_that_differ_and_at_most_64_for_an_element() {
    let store = &mut Store::new(1_000);
    add(store, 0..3, product);
    assert_eq!(postings(store).len(), 3 * 8);
    // The head and the attributes are written too.
    assert_eq!(measure(store, "VSETATTR k 1", &product(1)).1.writes, 2);
    assert_eq!(measure(store, "VSETATTR k 1", &product(1).replace("true", "false")).1.writes, 2 + 2);
    let members = |count| format!(r#"{{{}"z":1}}"#, String::from_iter((1..count).map(|at| format!(r#""m{at}":1,"#))));
    let items = |count| format!(r#"{{"a":{:?},"b":[1]}}"#, Vec::from_iter(0..count));
    let long_text = format!(r#"{{"a":"{}"}}"#, "x".repeat(100_000));
    for (attributes, own) in
        [(members(64), 64), (members(65), 1), (items(61), 64), (items(5_000), 3), (long_text, 1), (String::new(), 0)]
    {
        measure(store, "VSETATTR k 1", &attributes);
        let postings = postings(store);
        assert!(postings.len() == 2 * 8 + own && postings.iter().all(|key| key.len() == 22), "{attributes:.50}");
    }
    converse(store, "VREM k 0 => 1\nVREM k 2 => 1");
    assert!(postings(store).is_empty());
}

/// Collects what a command spills.
#[derive(Default)]
struct Spilled(RefCell<BTreeMap<Vec<u8>, Bytes>>);

impl Memory for Spilled {
    fn may_hold(&self, _: usize) -> bool {
        true
    }

    fn overflow(&self) -> Option<&dyn Overflow> {
        Some(self)
    }
}

impl Overflow for Spilled {
    fn buffer_bytes_max(&self) -> usize {
        50_000
    }

    fn may_keep(&self, _: usize) -> bool {
        false
    }

    fn spill(&self, records: &mut dyn Iterator<Item = (Bytes, Bytes)>) {
        self.0.borrow_mut().extend(records.map(|(key, record)| (key.to_vec(), record)));
    }

    fn discard_from(&self, _: u64) {}

    fn covers(&self, _: &Range<&[u8]>) -> bool {
        false
    }

    fn scan(&self, _: Range<&[u8]>, _: Direction, _: &mut Visitor<'_>) -> Result<(), ViewError> {
        unreachable!("it covers nothing")
    }
}

/// The postings that RESTORE gives the elements of the set, which must fit into one part.
fn restored_postings(store: &mut Store) -> Vec<Vec<u8>> {
    let Reply::Bulk(payload) = call(store, &["KV.VDUMP", "k", "0"]) else { panic!("the set exists") };
    let (other, spilled, args) = (&mut Store::new(1_000), Spilled::default(), [words("RESTORE k 0"), vec![payload]]);
    let (args, stamp, meter) = (args.concat(), other.next_stamp(), Meter::new(u64::MAX).with_memory(&spilled));
    let outcome = other.evaluate_metered(resolve(&args).unwrap(), &args, Mode::Write { stamp, ordinal: 0 }, &meter);
    other.data.0.extend(spilled.0.take());
    other.apply(stamp, &outcome.unwrap());
    postings(other)
}

#[test]
fn a_set_far_from_the_origin_is_searched_in_few_reads() {
    const LEN: usize = 800;
    let random = &mut Random(1);
    let vectors = Vec::from_iter((0..LEN).map(|_| {
        Vec::from_iter((0..16).map(|at| (f64::from(7 * at - 50) + random.below(1000) as f64 / 2e3).to_string()))
            .join(" ")
    }));
    let store = &mut Store::new(1_000);
    for (name, vector) in vectors.iter().enumerate() {
        store.run(&words(&format!("VADD k VALUES 16 {vector} {name} NOQUANT")));
    }
    for name in (0..LEN).step_by(80) {
        let (found, cost) = measure(store, &format!("VSIM k ELE {name} WITHSCORES COUNT"), "10");
        assert_eq!(found, measure(store, &format!("VSIM k ELE {name} WITHSCORES TRUTH COUNT"), "10").0);
        assert!(cost.reads < LEN / 4, "{cost:?}");
    }
    for name in (1..LEN).rev() {
        store.run(&words(&format!("VREM k {name}")));
    }
    assert_eq!(crate::json::parts(store).len(), 2, "the centre goes with the last list");
}

#[test]
fn a_set_of_an_earlier_level_gains_the_index_in_small_steps() {
    let store = &mut Store::new(1_000);
    add(store, 0..700, |name| if name % 7 == 3 { String::new() } else { product(name) });
    converse(store, "VREM k 5 => 1\nVSETATTR k 6 {\"n\":1} => 1");
    remove_attribute_indexes(store);

    let filter = ".n < 30 or .n > 680";
    assert_eq!(search(store, "COUNT 100", filter).scans, 0);
    for step in 0..45 {
        let (_, cost) = match step % 3 {
            0 => measure(store, "VREM k", &(15 * step).to_string()),
            1 => measure(store, &format!("VSETATTR k {}", 700 - 15 * step), &product(step)),
            _ => measure(store, &format!("VADD k VALUES 4 1 2 3 {step} new{step} NOQUANT SETATTR"), &product(step)),
        };
        assert!(cost.writes < 200, "{cost:?}");
        if step % 4 == 0 {
            search(store, "COUNT 100", filter);
        }
    }
    assert!(search(store, "COUNT 10", ".n == 1").reads < 200);
    add(store, 700..702, product);
    converse(store, "VREM k 8 => 1");
    assert!(postings(store) == restored_postings(store));
}

#[test]
fn removals_index_nothing_while_space_is_short() {
    let store = &mut Store::new(1_000);
    add(store, 0..9, product);
    remove_attribute_indexes(store);
    store.state.full = DatabaseSet::of(0);
    converse(store, "VREM k 0 => 1");
    store.state.full = DatabaseSet::NONE;
    store.state.growth = Some(Growth { all_but_removals: false, why: "a disk is nearly full".into() });
    converse(store, "VREM k 1 => 1");
    assert!(postings(store).is_empty());
    store.state.growth = None;
    converse(store, "VREM k 2 => 1");
    assert!(!postings(store).is_empty());
}
