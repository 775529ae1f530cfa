//! Vector sets: their records and their recall under changes, their cost, their limits, and what they share with all types.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{Buf, Bytes};
use dstore_kv::{Context, Direction, Events, Meter, Mode, View, ViewError, Visitor, evaluate, sweep};
use dstore_resp::{ProtocolVersion, Reply, resolve};
use dstore_storage::layout::{collection, key};
use dstore_testkit::requests::Random;
use dstore_vectors::{code_bytes, vector_ids_in_list};
use xxhash_rust::xxh3::xxh3_64;

use crate::json::{converse, parts, run_examples, said};
use crate::support::{Data, Store, owner, setting, words};

const DIM: usize = 24;

/// The set `k`, and its vectors in memory. An element's name is a number, which is also its attribute `n`.
struct Model {
    store: Store,
    random: Random,
    vectors: BTreeMap<u64, Vec<f32>>,
    quantization: &'static str,
}

fn with_vector(command: &str, vector: &[f32], rest: &str) -> Vec<Bytes> {
    let blob = vector.iter().flat_map(|number| number.to_le_bytes()).collect();
    [words(command), vec!["FP32".into(), blob], words(rest)].concat()
}

fn names(reply: Reply) -> Vec<u64> {
    let Reply::Array(names) = reply else { panic!("{reply:?}") };
    Vec::from_iter(names.iter().map(|name| {
        let Reply::Bulk(name) = name else { panic!("{name:?}") };
        str::from_utf8(name).unwrap().parse::<u64>().unwrap()
    }))
}

impl Model {
    fn new(quantization: &'static str) -> Model {
        Model {
            store: Store::new(1_000),
            random: Random(setting("KV_SEED", 1)),
            vectors: BTreeMap::new(),
            quantization,
        }
    }

    /// A vector of length 1 near one of twenty topics.
    fn draw(&mut self, first_topic: u64) -> Vec<f32> {
        let mut topic = Random(1 + first_topic + self.random.below(20));
        let vector = Vec::from_iter((0..DIM).map(|_| (topic.below(1000) + self.random.below(1000)) as f32 - 999.0));
        let norm = vector.iter().map(|number| number * number).sum::<f32>().sqrt();
        vector.iter().map(|number| number / norm).collect()
    }

    fn add(&mut self, name: u64, vector: Vec<f32>) {
        let request = with_vector("VADD k", &vector, &format!("{name} {} SETATTR {{\"n\":{name}}}", self.quantization));
        assert_eq!(self.store.run(&request), Reply::Boolean(self.vectors.insert(name, vector).is_none()));
    }

    fn add_all(&mut self, names: impl Iterator<Item = u64>, first_topic: u64) {
        for name in names {
            let vector = self.draw(first_topic);
            self.add(name, vector);
        }
        self.check_records();
    }

    fn remove_all(&mut self, names: impl Iterator<Item = u64>) {
        for name in names {
            assert_eq!(
                self.store.run(&words(&format!("VREM k {name}"))),
                Reply::Boolean(self.vectors.remove(&name).is_some())
            );
        }
        self.check_records();
    }

    /// Searches among the multiples of `step`.
    fn check_recall(&mut self, first_topic: u64, step: u64, options: &str, share_min: f64) {
        let (mut hits, mut wanted) = (0, 0);
        for _ in 0..20 {
            let query = self.draw(first_topic);
            let cosine = |vector: &[f32]| vector.iter().zip(&query).map(|(a, b)| a * b).sum::<f32>();
            let matches = self.vectors.iter().filter(|(name, _)| name.is_multiple_of(step));
            let mut best = Vec::from_iter(matches.map(|(&name, vector)| (cosine(vector), name)));
            best.sort_by(|a, b| b.0.total_cmp(&a.0));
            best.truncate(10);
            let found =
                names(self.store.run(&with_vector("VSIM k", &query, &format!("FILTER .n%{step}==0 {options}"))));
            assert!(found.len() == best.len() && found.iter().all(|name| name.is_multiple_of(step)), "{found:?}");
            hits += best.iter().filter(|(_, name)| found.contains(name)).count();
            wanted += best.len();
        }
        assert!(hits as f64 >= share_min * wanted as f64, "{hits} of {wanted} with {options}, among one in {step}");
    }

    /// Compares the records with `docs/internals/layout.md`, and returns the number of nodes.
    fn check_records(&self) -> usize {
        let mut tables: [BTreeMap<Vec<u8>, Bytes>; 11] = Default::default();
        for (data_key, record) in parts(&self.store) {
            let (_, table, rest) = collection::decode(key::decode(&data_key).unwrap().sub).unwrap();
            tables[usize::from(table) - 27].insert(rest.to_vec(), record);
        }
        let [ids, vectors, attributes, places, pages, nodes, parents, others @ .., postings] = tables;
        assert!(others.iter().all(BTreeMap::is_empty));
        let (len, number) = (self.vectors.len(), |mut bytes: &[u8]| bytes.get_u32());
        assert!(ids.len() == len && attributes.len() == len && vectors.keys().map(|id| number(id)).eq(0..len as u32));
        for name in self.vectors.keys().map(u64::to_string) {
            let id = &ids[name.as_bytes()][..];
            assert!(vectors[id].ends_with(name.as_bytes()) && attributes[id] == format!("{{\"n\":{name}}}"));
        }
        let name_hash = (xxh3_64(b"n") as u32).to_be_bytes();
        let posting = |&name: &u64| {
            let number = ((name as f64).to_bits() | 1 << 63).to_be_bytes();
            [&name_hash[..], &[0], &number, &[0; 5], &ids[name.to_string().as_bytes()]].concat()
        };
        assert!(postings.into_keys().eq(self.vectors.keys().map(posting)), "the postings are those of the attributes");
        let mut lists = BTreeMap::<&[u8], Vec<u32>>::new();
        for (key, page) in &pages {
            assert!(vector_ids_in_list(page, DIM).all(|id| places[&id.to_be_bytes()[..]] == key[..4]));
            lists.entry(&key[..4]).or_default().extend(vector_ids_in_list(page, DIM));
        }
        let mut listed = Vec::from_iter(lists.values().flatten().copied());
        listed.sort_unstable();
        assert!(places.len() == listed.len() && lists.values().all(|list| (24..=192).contains(&list.len())));
        assert!((listed.is_empty() && len <= 192) || listed.into_iter().eq(0..len as u32));
        let mut unreached = BTreeSet::from_iter(lists.into_keys().chain(nodes.keys().map(Vec::as_slice)));
        assert_eq!(parents.len(), unreached.len().saturating_sub(1));
        for (id, node) in &nodes {
            for child in node.chunks(4).take(node.len() / (4 + code_bytes(DIM))) {
                assert!(unreached.remove(child) && parents[child] == id);
            }
        }
        assert_eq!(unreached.len(), nodes.len().min(1), "only the root has no parent");
        nodes.len()
    }
}

#[test]
fn records_and_recall_hold_while_a_set_grows_drifts_and_shrinks() {
    let (model, len) = (&mut Model::new("NOQUANT"), setting("KV_VECTORS", 8000));
    model.add_all(0..500, 0);
    model.check_recall(0, 1, "EF 1", 1.0);
    model.add_all(500..len, 0);
    assert!(model.check_records() > 2, "the tree has two levels");
    for step in [1, 2, 100, len / 3] {
        model.check_recall(0, step, "NOTHREAD", 0.97);
    }
    model.check_recall(0, 7, "TRUTH FILTER-EF 1", 1.0);
    model.check_recall(0, 1, "EF 20", 0.9);
    model.add_all((0..len).step_by(2), 100);
    model.remove_all((0..len).step_by(3));
    for first_topic in [0, 100] {
        model.check_recall(first_topic, 1, "EF 20", 0.9);
        model.check_recall(first_topic, 1, "NOTHREAD", 0.97);
    }
    for kept in [2000, 300, 30, 2] {
        model.remove_all(kept..len);
        model.check_recall(0, 1, "NOTHREAD", 0.97);
    }
    let store = &mut model.store;
    converse(store, "VREM k 1 => 1\nEXISTS k => 0");
    store.now_ms += 10_000;
    let swept = sweep(&store.data, &owner(), store.next_stamp(), 0, 500).unwrap();
    store.data.apply(&swept.effects);
    assert_eq!(store.data.0.range(key::user_span()).count(), 0);
}

#[test]
fn equal_and_zero_vectors_hide_no_others() {
    for quantization in ["Q8", "BIN"] {
        let model = &mut Model::new(quantization);
        for name in 0..900 {
            model.add(name, vec![(name % 2) as f32; DIM]);
        }
        model.add_all(900..1000, 0);
        model.remove_all((0..900).step_by(5));
        let oblique = Vec::from_iter((0..DIM).map(|at| if at < 15 { 1.0 } else { -1.0 }));
        for query in [oblique, vec![1.0; DIM], vec![0.0; DIM], model.vectors[&950].clone()] {
            let [found, truth] = ["WITHSCORES", "WITHSCORES TRUTH"].map(|options| {
                let Reply::Array(reply) = model.store.run(&with_vector("VSIM k", &query, options)) else { panic!() };
                (reply.len(), reply[1].clone())
            });
            assert_eq!(found, truth);
        }
    }
}

#[test]
fn a_set_with_an_index_is_a_key_like_any_other() {
    let model = &mut Model::new("Q8");
    model.add_all(0..2000, 0);
    let store = &mut model.store;
    let nearest = said(store, &["VSIM", "k", "ELE", "7"]);
    let stored: usize = parts(store).iter().map(|(key, record)| key.len() + record.len()).sum();
    assert!((stored..4 * stored).contains(&said(store, &["MEMORY", "USAGE", "k"]).parse().unwrap()));
    converse(
        store,
        &format!(
            "PEXPIRE k 50 => 1
        COPY k copy => 1
        RENAME copy moved => OK
        VSIM moved ELE 7 => {nearest}
        VLINKS moved 7 => {}
        EVAL return(redis.call('VREM',KEYS[1],7)) 1 moved => 1
        PTTL moved => 50
        VISMEMBER k 7 => 1
        SCAN 0 TYPE vectorset => 0 k moved",
            nearest.split(' ').nth(1).unwrap()
        ),
    );
    assert_eq!(BTreeSet::from_iter(names(store.run(&words("VRANDMEMBER k 1500")))).len(), 1500);
    assert_eq!(names(store.run(&words("VSIM k ELE 7 COUNT 9223372036854775807"))).len(), 2000);

    for (options, is_long) in
        [("COUNT 10", false), ("TRUTH", true), ("FILTER 0", true), ("FILTER 0 FILTER-EF 2", false)]
    {
        let (args, mode) = (words(&format!("VSIM k ELE 7 {options}")), Mode::Read { applied: store.applied });
        let outcome = store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(300_000));
        assert_eq!(matches!(outcome, Err(ViewError::TooMuch)), is_long, "{options}");
    }

    store.now_ms += 50;
    store.state.shared.events = Events::parse(b"KAn").unwrap();
    for (line, events) in [("VADD k VALUES 1 1 a", "expired new"), ("VADD k VALUES 1 2 a", ""), ("VREM k a", "del")] {
        let messages = store.log(resolve(&words(line)).unwrap(), &words(line)).messages;
        assert_eq!(Vec::from_iter(messages.into_iter().map(|message| message.payload)).join(&b' '), events.as_bytes());
    }
    store.data.check(true);
}

/// The data as a transaction on another node sees it: a record seems absent until a run has missed it.
struct Remote<'a> {
    data: &'a Data,
    fetched: BTreeSet<Vec<u8>>,
    missed: RefCell<Vec<Vec<u8>>>,
    may_scan: bool,
}

impl View for Remote<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if self.fetched.contains(key) {
            return self.data.get(key);
        }
        self.missed.borrow_mut().push(key.to_vec());
        Ok(None)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        assert!(self.may_scan, "only a filter scans");
        let both_ends = [span.start, span.end].concat();
        if self.fetched.contains(&both_ends) {
            return self.data.scan(span, direction, visit);
        }
        self.missed.borrow_mut().push(both_ends);
        Ok(())
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        unreachable!("these commands count no keys")
    }
}

/// Runs a command, and returns its rounds of fetches.
fn run_remotely(store: &mut Store, args: &[Bytes]) -> usize {
    let may_scan = args.iter().any(|arg| arg == "FILTER");
    let mut view = Remote { data: &store.data, fetched: BTreeSet::new(), missed: RefCell::default(), may_scan };
    let (stamp, mut rounds) = (store.next_stamp(), 0);
    loop {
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
        let outcome = evaluate(resolve(args).unwrap(), args, &view, context);
        assert!(!matches!(&outcome, Ok(outcome) if matches!(outcome.reply, Reply::Error(_))), "{outcome:?}");
        if view.missed.borrow().is_empty() {
            store.apply(stamp, &outcome.unwrap());
            return rounds;
        }
        view.fetched.extend(view.missed.take());
        rounds += 1;
    }
}

#[test]
fn a_transaction_on_another_node_needs_few_rounds_of_fetches() {
    let (model, mut requests) = (&mut Model::new("Q8"), Vec::new());
    for name in 0..700 {
        requests.push(with_vector("VADD k", &model.draw(0), &format!("{name} SETATTR {{\"n\":{name}}}")));
    }
    requests.extend(
        ["COUNT 50", "TRUTH", "FILTER .n<50", "FILTER .n==7", "FILTER .n>99"]
            .map(|options| with_vector("VSIM k", &model.draw(0), options)),
    );
    requests.extend((0..700).map(|name| words(&format!("VREM k {name}"))));
    let rounds = requests.iter().map(|request| run_remotely(&mut model.store, request)).max().unwrap();
    assert!(rounds <= 16 && model.store.data.heads().is_empty(), "{rounds} rounds");
}

#[test]
fn resp3_gives_a_map_of_scores_and_attributes() {
    let (store, meter) = (&mut Store::new(1_000), Meter::new(u64::MAX));
    converse(store, "VADD k VALUES 1 1 a NOQUANT => 1");
    meter.set_protocol(ProtocolVersion::Resp3);
    let both = Reply::Array(vec![Reply::Double(1.0), Reply::Null]);
    for (options, value) in [("WITHATTRIBS", Reply::Null), ("WITHATTRIBS WITHSCORES", both)] {
        let (args, mode) = (words(&format!("VSIM k ELE a {options}")), Mode::Read { applied: store.applied });
        let outcome = store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &meter).unwrap();
        assert_eq!(outcome.reply, Reply::Map(vec![(Reply::bulk_static("a"), value)]));
    }
}

#[test]
fn the_examples_of_the_manual_work() {
    run_examples("Vector sets");
}
