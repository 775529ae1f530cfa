//! Removal in bulk from lists and streams. The model is a store at feature level 20, which deletes each record at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dstore_kv::{
    Meter, Mode, SweepLimits, SweepPosition, WritableForms, garbage_bytes, garbage_records, size_of_record, sweep,
};
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::{collection, key, local};
use dstore_testkit::requests::Random;

use crate::stream_merges::{removed_by, removed_in};
use crate::support::{Store, owner, words};

const CLAIM_ORDER: u8 = 20;

fn run(store: &mut Store, line: &str) -> Reply {
    store.run(&words(line))
}

/// The number of records in each table.
fn tables(store: &Store) -> BTreeMap<u8, usize> {
    let mut tables = BTreeMap::new();
    for (_, table, _) in store.data.0.keys().filter_map(|key| collection::decode(key::decode(key).ok()?.sub)) {
        *tables.entry(table).or_default() += 1;
    }
    tables
}

fn size(store: &Store) -> u64 {
    store.data.0.iter().map(|(key, record)| size_of_record(key, record)).sum()
}

/// Returns whether there is more to sweep.
fn sweep_once(store: &mut Store, records_max: usize) -> bool {
    let swept = sweep(&store.data, &owner(), store.next_stamp(), 0, records_max).unwrap();
    assert!(removed_in(store, &swept.effects).is_empty(), "an undo would take the sweep for a client");
    store.data.apply(&swept.effects);
    swept.more
}

/// The measured size of all garbage, and what the sweep frees in a copy of the store. That includes the lists of dead spans, which are
/// no garbage.
fn measure_and_sweep(store: &Store) -> (u64, u64) {
    let index_keys = garbage_records(&store.data, &owner(), store.now_ms + 1_000, &|| true).unwrap();
    let names = BTreeSet::from_iter(index_keys.iter().map(|key| local::decode_expiry(key).unwrap().1));
    let measured = names.iter().map(|named| garbage_bytes(&store.data, named, &|| true).unwrap()).sum();
    let mut swept = Store { data: store.data.clone(), last_used: store.last_used, ..Store::new(store.now_ms + 200) };
    while sweep_once(&mut swept, 500) {}
    (measured, size(store) - size(&swept))
}

struct Pair {
    ours: Store,
    model: Store,
}

impl Pair {
    fn new() -> Pair {
        let [ours, mut model] = [(); 2].map(|()| Store::new(1_000));
        model.state.level = Arc::new(WritableForms::new(20));
        Pair { ours, model }
    }

    fn read(&mut self, line: &str) -> Reply {
        let reply = run(&mut self.ours, line);
        assert!(reply == run(&mut self.model, line), "{line:.80}");
        reply
    }

    fn pass(&mut self, ms: u64) {
        self.ours.now_ms += ms;
        self.model.now_ms += ms;
    }

    /// Sweeps both to the end. They must then have the same records.
    fn finish(&mut self, ignored: &[u8]) {
        self.pass(200);
        let [ours, model] = [&mut self.ours, &mut self.model].map(|store| {
            while sweep_once(store, 500) {}
            assert!(store.data.expiry_index().is_empty());
            Vec::from_iter(tables(store).into_iter().filter(|(table, _)| !ignored.contains(table)))
        });
        assert_eq!(ours, model);
    }
}

#[test]
fn a_list_hides_its_dead_nodes_from_all_commands() {
    let (mut pair, mut random, mut dead_rounds) = (Pair::new(), Random(1), 0);
    for round in 0..400 {
        let Reply::Integer(len) = pair.read("llen k") else { panic!("no length") };
        let (len, side) = (len as u64, ["l", "r"][random.below(2) as usize]);
        let element = |number| format!("{round}-{number}-{}", "x".repeat(150));
        let line = match random.below(12) {
            0..4 => format!("{side}push k {}", Vec::from_iter((0..=random.below(200)).map(element)).join(" ")),
            4 => format!("{side}pop k {}", random.below(len + 2)),
            5 => format!("ltrim k {} -{}", random.below(len / 2 + 1), 1 + random.below(len / 2 + 1)),
            6..9 => format!("lset k {} {}", random.below(len + 1), element(0).repeat(3)),
            9 => "rename k other; rename other k".to_owned(),
            _ => {
                pair.pass(100);
                sweep_once(&mut pair.ours, 1 + random.below(20) as usize);
                continue;
            }
        };
        line.split("; ").for_each(|line| _ = pair.read(line));
        pair.read("lrange k 0 -1");
        pair.read("lpos k absent rank -1");
        dead_rounds += usize::from(tables(&pair.ours).contains_key(&collection::DETACHED_TABLE));
    }
    assert!(dead_rounds > 100, "{dead_rounds}");
    pair.finish(&[]);
}

#[test]
fn a_stream_hides_its_dead_records_from_all_commands_and_from_an_undo() {
    let (mut pair, mut random, mut last, mut dead_rounds) = (Pair::new(), Random(2), 0, 0);
    for store in [&mut pair.ours, &mut pair.model] {
        store.limits.stream_node_max_entries = 2;
    }
    for _ in 0..700 {
        let (group, consumer) = (random.below(2), random.below(3));
        let (id, count) = (last - random.below(last.min(150) + 1), 1 + random.below(60));
        let line = match random.below(40) {
            0..5 => Vec::from_iter((0..count).map(|number| format!("xadd k {}-1 a b", last + 1 + number))).join("; "),
            5..8 => format!("xgroup create k g{group} 0 mkstream"),
            8..15 => format!("xreadgroup group g{group} c{consumer} count {count} streams k >"),
            15..19 => {
                format!("xreadgroup group g{group} c{consumer} count {count} claim {} streams k >", random.below(300))
            }
            19 | 20 => format!("xgroup delconsumer k g{group} c{consumer}"),
            21 if count < 30 => format!("xgroup destroy k g{group}"),
            22 => format!("xtrim k maxlen {} {}", random.below(100), ["keepref", "delref", "acked"][consumer as usize]),
            23 => format!("xgroup setid k g{group} {id}-0"),
            24 | 25 => format!("xack k g{group} {id}-1 {}-1", id + 1),
            26 => format!("xclaim k g{group} c{consumer} 0 {id}-1 force idle {count}"),
            27 => format!("xautoclaim k g{group} c{consumer} 0 {id}-0 count {count}"),
            28 => format!("xnack k g{group} fail ids 1 {id}-1"),
            29 => format!("xreadgroup group g{group} c{consumer} count {count} streams k 0"),
            30 if count < 10 => format!("xtrim k maxlen 0; xsetid k {id}-1"),
            31 if count < 20 => "rename k other; rename other k".to_owned(),
            _ => {
                pair.pass(random.below(100));
                sweep_once(&mut pair.ours, count as usize);
                continue;
            }
        };
        for line in line.split("; ") {
            if line.starts_with("xtrim") || line.starts_with("xgroup de") {
                assert_eq!(removed_by(&mut pair.ours, line), removed_by(&mut pair.model, line), "{line}");
            } else {
                pair.read(line);
            }
        }
        last = if line.starts_with("xadd") {
            last + count
        } else if line.contains("xsetid") {
            id
        } else {
            last
        };
        for read in ["xinfo stream k full count 0", "xrevrange k + -", "xpending k g0", "xpending k g1 - + 1000"] {
            pair.read(read);
        }
        let (measured, freed) = measure_and_sweep(&pair.ours);
        assert!(measured <= freed, "{line:.80}: {measured} of {freed}");
        dead_rounds += usize::from(tables(&pair.ours).contains_key(&collection::DETACHED_TABLE));
    }
    assert!(dead_rounds > 100, "{dead_rounds}");
    pair.finish(&[CLAIM_ORDER]);
    for line in ["xgroup destroy k g0", "xgroup destroy k g1"] {
        pair.read(line);
    }
    pair.finish(&[]);
}

/// A list `l`, a sorted set `z`, and a stream `s` whose entries are all pending for the consumer `c` of the group `g`.
fn backlog() -> Store {
    let mut store = Store::new(1_000);
    let elements = |before: &str| String::from_iter((0..20_000).map(|number| format!(" {before}{number:040}")));
    run(&mut store, &format!("rpush l{}", elements("")));
    run(&mut store, &format!("zadd z{}", elements("0 ")));
    (1..=20_000).for_each(|number| _ = run(&mut store, &format!("xadd s {number}-1 a b")));
    run(&mut store, "xgroup create s g 0");
    run(&mut store, "xreadgroup group g c streams s >");
    store
}

#[test]
fn a_removal_logs_little_and_its_garbage_is_measured() {
    let full = backlog();
    for (line, changes_max, error_percent) in [
        ("ltrim l 0 9999", 40, 0),
        ("lpop l 15000", 60, 0),
        ("lmpop 1 l right count 15000", 60, 0),
        ("xtrim s maxlen 100", 5, 0),
        ("xadd s minid 19000 * a b", 5, 0),
        ("xgroup destroy s g", 3, 0),
        ("xgroup delconsumer s g c", 4, 0),
        ("del s", 1, 0),
        ("zremrangebyrank z 100 -1", 300, 15),
    ] {
        let mut store = Store { data: full.data.clone(), last_used: full.last_used, ..Store::new(1_000) };
        let args = words(line);
        let changes = store.log(resolve(&args).unwrap(), &args).changes.len();
        assert!((1..=changes_max).contains(&changes), "{line}: {changes}");
        assert_eq!(garbage_records(&store.data, &owner(), 2_000, &|| true).unwrap().len(), 1, "{line}");
        let (measured, freed) = measure_and_sweep(&store);
        assert!(
            freed > 0 && measured.abs_diff(freed) <= 300 + freed * error_percent / 100,
            "{line}: {measured} of {freed}"
        );
    }
}

#[test]
fn the_garbage_of_overlapping_removals_counts_once() {
    let full = backlog();
    let members = String::from_iter((0..10_000).map(|number| format!(" 1 again{number:040}")));
    let again = vec![format!("zadd z{members}; zremrangebyscore z 1 1"); 4].join("; ");
    for (lines, error_percent) in [
        (&again[..], 15),
        ("xgroup delconsumer s g c; xgroup destroy s g", 0),
        ("xreadgroup group g d count 9000 claim 0 streams s >; xgroup delconsumer s g c; xgroup destroy s g", 0),
        ("xgroup delconsumer s g c; xtrim s maxlen 5 delref; xgroup destroy s g", 0),
        ("xtrim s maxlen 9000; xtrim s maxlen 5; xgroup destroy s g", 0),
        ("ltrim l 5000 -1; ltrim l 5000 9000", 0),
        ("xgroup delconsumer s g c; ltrim l 0 9; del s l", 0),
        ("zremrangebyrank z 5000 9000; zremrangebyrank z 100 -1", 15),
    ] {
        let mut store = Store { data: full.data.clone(), last_used: full.last_used, ..Store::new(1_000) };
        lines.split("; ").for_each(|line| _ = run(&mut store, line));
        let (measured, freed) = measure_and_sweep(&store);
        assert!(
            freed > 0 && measured.abs_diff(freed) <= 600 + freed * error_percent / 100,
            "{lines:.80}: {measured} of {freed}"
        );
    }
}

#[test]
fn the_first_claim_of_a_backlog_costs_what_it_takes() {
    let mut store = backlog();
    for restores in [false, true] {
        if restores {
            let Reply::Bulk(payload) = run(&mut store, "dump s") else { panic!("no payload") };
            assert_eq!(store.run(&[words("restore s 0"), vec![payload], words("replace")].concat()), Reply::OK);
        }
        let args = words("xreadgroup group g d count 1 claim 0 streams s >");
        let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
        let outcome = store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(20_000)).unwrap();
        assert!(format!("{:?}", outcome.reply).contains("\"1-1\"") && outcome.changes.len() < 10, "{outcome:?}");
    }
}

#[test]
fn garbage_delays_no_deadline() {
    let mut store = backlog();
    run(&mut store, "del l z s");
    (0..30).for_each(|number| _ = run(&mut store, &format!("set key{number} v pxat {}", 2_000 + number)));
    store.now_ms = 3_000;
    let mut from = SweepPosition::default();
    for _ in 0..3 {
        let swept = sweep(&store.data, &owner(), store.next_stamp(), from, 10).unwrap();
        assert!(swept.keys_removed == 10 && swept.more && swept.effects.len() > 30);
        store.data.apply(&swept.effects);
        from = swept.resume;
    }
}

#[test]
fn a_sweep_is_sized_by_the_bytes_that_it_logs_and_reads() {
    for (element_bytes, bytes_max, deleted) in [(600, 4_000, 80..120), (1 << 20, 1 << 20, 4..8)] {
        let mut store = Store::new(1_000);
        (0..deleted.end * 2).for_each(|_| _ = run(&mut store, &format!("rpush l {}", "x".repeat(element_bytes))));
        run(&mut store, "del l");
        store.now_ms += 200;
        let limits = SweepLimits { records_max: 500, bytes_max };
        let mut sizes = Vec::new();
        while !store.data.expiry_index().is_empty() {
            let effects = sweep(&store.data, &owner(), store.next_stamp(), 0, limits).unwrap().effects;
            sizes.push(effects.len());
            store.data.apply(&effects);
        }
        assert!(deleted.contains(&sizes[1]), "{sizes:?}");
    }
}
