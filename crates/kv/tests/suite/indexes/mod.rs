//! Stored indexes, while documents, leaders and ranges change. Each search must get the reply of a store that only has the documents.

mod altered;
mod formats;
mod large;
mod neighbours;
mod shards;
mod ties;
mod writes;

use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Catalog, IndexStepDone, Indexer, Meter, Mode, PriorData, SegmentCache, check_indexes, settle};
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::{key, tag};
use dstore_testkit::requests::Random;

use self::shards::{Sharded, Shards};
use crate::support::{Store, owner, setting, words};

const CREATE: &str = "FT.CREATE i PREFIX 2 d e\0 SCHEMA t TEXT u TEXT WEIGHT 2 g TAG INDEXMISSING n NUMERIC p GEO \
    v VECTOR FLAT 6 TYPE INT8 DIM 4 DISTANCE_METRIC L2";
const WORDS: [&str; 8] = ["dog", "dogs", "cat", "cow", "running", "run", "the", "dog"];
const CLAUSES: [&str; 13] = [
    "dog",
    "@u:runs",
    "\"dog\tcat\"",
    "w1*",
    "%cot%",
    "@g:{red}",
    "@g:{g1*|red}",
    "@n:[(3\t5]",
    "@n:[10\t+inf]",
    "@p:[2\t2\t120\tkm]",
    "ismissing(@g)",
    "w7",
    "@v:[VECTOR_RANGE\t20\t$v]",
];

/// The leader of one range.
struct Leader {
    span: Range<Bytes>,
    indexer: Indexer,
    /// The result of a step that has not arrived yet.
    done: Option<IndexStepDone>,
}

struct World {
    store: Store,
    /// It has no sections.
    plain: Store,
    leaders: Vec<Leader>,
    random: Random,
    step_bytes: u64,
}

impl World {
    fn new(seed: u64, step_bytes: u64) -> World {
        let (store, plain) = (Store::new(1_000), Store::new(1_000));
        let mut world = World { store, plain, leaders: Vec::new(), random: Random(seed), step_bytes };
        world.store.state.segments = SegmentCache::new(16 << 20);
        world.leaders.push(world.elect(owner().span));
        world.write(CREATE);
        world
    }

    /// A world whose index `i` has this definition.
    fn of(definition: &str) -> World {
        let mut world = World::new(1, 3_000);
        world.write("FT.DROPINDEX i");
        world.write(&format!("FT.CREATE i {definition}"));
        world
    }

    fn elect(&self, span: Range<Bytes>) -> Leader {
        let mut indexer = Indexer::read(&self.store.data, span.clone()).unwrap();
        indexer.set_catalog(Catalog::read(&self.store.data, &span, &self.store.state).unwrap());
        Leader { span, indexer, done: None }
    }

    /// Runs a command in the log of both stores.
    fn write(&mut self, line: &str) -> Reply {
        let args = words(line);
        let (store, mut effects) = (&mut self.store, Vec::new());
        let stamp = store.next_stamp();
        let outcome = store.evaluate(resolve(&args).unwrap(), &args, Mode::Write { stamp, ordinal: 0 });
        let expected = self.plain.log(resolve(&args).unwrap(), &args).reply;
        assert_eq!(outcome.reply, expected, "{line}");
        settle(outcome.changes.clone(), &owner(), stamp, &store.data, &mut effects).unwrap();
        for Leader { indexer, .. } in &mut self.leaders {
            let mut journaled = effects.clone();
            indexer.journal(&mut journaled, PriorData { heads: &store.data, cached: &store.data }, usize::MAX);
            indexer.commit();
            store.data.apply(&journaled[effects.len()..]);
        }
        store.apply(stamp, &outcome);
        if line.starts_with('F') && !effects.is_empty() {
            for Leader { span, indexer, .. } in &mut self.leaders {
                indexer.set_catalog(Catalog::read(&store.data, span, &store.state).unwrap());
            }
        }
        outcome.reply
    }

    /// Lets a leader do one thing. False if there is none.
    fn advance(&mut self, at: usize) -> bool {
        let (Leader { indexer, done, .. }, store) = (&mut self.leaders[at], &mut self.store);
        if let Some(done) = done.take() {
            assert!(!done.is_damaged);
            indexer.accept(done);
        }
        indexer.lay_out();
        if let Some(op) = indexer.next_write() {
            store.data.apply(&[op]);
            return true;
        }
        let step = indexer.next_step(store.now_ms);
        *done = step
            .map(|step| step.run(&store.data, self.step_bytes, &store.limits, store.state.segments.clone()).unwrap());
        done.is_some()
    }

    fn pass(&mut self, ms: u64) {
        self.store.now_ms += ms;
        self.plain.now_ms += ms;
    }

    fn rest(&mut self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            self.pass(1_000);
            for at in 0..self.leaders.len() {
                while self.advance(at) {
                    is_busy = true;
                }
            }
        }
    }

    fn name(&mut self, count: u64) -> String {
        format!("{}{}", self.random.pick(&["d", "d", "d", "e\0", "e"]), self.random.below(count))
    }

    fn fields(&mut self) -> String {
        let random = &mut self.random;
        let [t, u] = [9, 3]
            .map(|most| Vec::from_iter((0..=random.below(most)).map(|_| random.pick(&WORDS).to_string())).join(","));
        let [w, g, n, x, y, v] = [300, 30, 50, 5, 5, 10_000].map(|bound| random.below(bound));
        let tags = if g == 0 { String::new() } else { format!(" g g{g},{}", random.pick(&["Red", "blue"])) };
        format!("t {t},w{w} u {u} n {n} p {x},{y} v {v:04}{tags}")
    }

    fn change(&mut self, count: u64) {
        let (name, other, ms) = (self.name(count), self.name(count), 1 + self.random.below(2_000));
        let line = match self.random.below(18) {
            0 | 1 => format!("DEL {name}"),
            2 => format!("RENAME {name} {other}"),
            3 => format!("PEXPIRE {name} {ms}"),
            4 => format!("HPEXPIRE {name} {ms} FIELDS 2 n g"),
            5 => format!("SET {name} string PX 100"),
            6 => format!("HSET {name} n wrong"),
            7 => format!("HSET {name} t {}", "long,".repeat(if ms % 2 == 0 { 220 } else { 900 })),
            8 => format!("HSET {name} other {ms}"),
            9 => format!("PERSIST {name}"),
            10 => format!("HPEXPIRE {name} {ms} FIELDS 1 other"),
            _ => format!("HSET {name} {}", self.fields()),
        };
        self.write(&line);
    }

    fn alter(&mut self, round: usize) {
        let (skips, word) =
            (self.random.pick(&["", "", " SKIPINITIALSCAN"]).to_string(), self.random.pick(&WORDS).to_string());
        let line = match self.random.below(3) {
            0 => format!(
                "FT.ALTER i{skips} SCHEMA ADD other AS f{round} {}",
                self.random.pick(&["TAG", "TAG", "TEXT", "GEO"])
            ),
            group => format!("FT.SYNUPDATE i {group}{skips} {word} w{}", round % 10),
        };
        assert_eq!(self.write(&line), Reply::OK);
    }

    fn search(&mut self) {
        let [a, b] = [(); 2].map(|()| self.random.pick(&CLAUSES).to_string());
        let query = [format!("({a})({b})"), format!("({a})|({b})"), format!("({a})\t-({b})"), a, "*".into()];
        let (query, options) = (&query[self.random.below(5) as usize], "DIALECT 2 PARAMS 2 v 4545");
        let line = match self.random.below(10) {
            0 => format!("FT.SEARCH i ({query})=>[KNN\t5\t@v\t$v\tAS\td] SORTBY d WITHSCORES {options}"),
            1 => {
                format!("FT.SEARCH i {query} SORTBY {} DESC WITHSORTKEYS {options}", self.random.pick(&["n", "t", "g"]))
            }
            2 => format!("FT.SEARCH i {query} LIMIT 0 0 {options}"),
            3 => format!("FT.SEARCH i {query} WITHSCORES SCORER TFIDF {options}"),
            4 => format!("FT.AGGREGATE i {query} ADDSCORES LOAD 2 @__key @n {options}"),
            5 => "FT.TAGVALS i g".into(),
            6 => "EVAL redis.call('del','d1')redis.pcall('copy','d2','d3','replace')\
                return(redis.call('ft.search','i','dog','withscores')) 0"
                .into(),
            _ => format!("FT.SEARCH i {query} WITHSCORES {options}"),
        };
        let reply = self.write(&line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }

    /// Splits a range. Its sections for the child may be missing, begun or complete.
    fn split(&mut self, cut: Bytes, steps: u64) {
        let Some(at) = self.leaders.iter().position(|it| it.span.start < cut && cut < it.span.end) else { return };
        self.leaders[at].indexer.set_split_key(Some(&cut));
        (0..steps).all(|_| !self.leaders[at].indexer.is_divided_at(&cut) && self.advance(at));
        let Leader { span, mut indexer, .. } = self.leaders.remove(at);
        self.store.data.apply(&indexer.clip(&cut));
        let halves = [span.start..cut.clone(), cut..span.end].map(|span| self.elect(span));
        self.leaders.splice(at..at, halves);
    }

    /// Elects one new leader for so many neighbouring ranges.
    fn merge(&mut self, at: usize, count: usize) {
        let last = self.leaders.len().min(at + count) - 1;
        let merged = self.elect(self.leaders[at].span.start.clone()..self.leaders[last].span.end.clone());
        self.leaders.splice(at..=last, [merged]);
    }

    fn disagreements(&self) -> usize {
        self.leaders.iter().map(|it| check_indexes(&self.store.data, &it.span, &self.store.limits).unwrap().len()).sum()
    }

    fn cost(&mut self, line: &str) -> u64 {
        let (args, meter, mode) = (words(line), Meter::new(u64::MAX), Mode::Read { applied: self.store.applied });
        self.write(line);
        assert!(!self.store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &meter).unwrap().needs_time);
        meter.spent()
    }

    fn load(&mut self, numbers: Range<u32>) {
        for number in numbers {
            let fields = self.fields();
            self.write(&format!("HSET d{number} {fields} g group{}", number / 5));
        }
        self.rest();
    }
}

#[test]
fn searches_are_exact_in_every_state_of_the_sections_and_a_drop_leaves_nothing() {
    for seed in 0..setting("KV_INDEXES", 6) {
        let (count, step_bytes, rarity) = [(12, 1_500, 3), (60, 9_000, 12), (700, 30_000, 60)][seed as usize % 3];
        let mut world = World::new(seed, step_bytes);
        world.merge(0, 1);
        (0..2 * count).for_each(|_| world.change(count));
        for round in 0..1_500 {
            let (at, steps) = (world.random.below(world.leaders.len() as u64) as usize, world.random.below(12));
            let cut = key::encode_prefix(0, world.name(count).as_bytes()).into();
            match world.random.below(1_000) {
                0 if count < 100 => ["FLUSHDB", CREATE].into_iter().for_each(|line| _ = world.write(line)),
                1 => world.alter(round),
                994.. if count < 100 => world.alter(round),
                2..20 => world.split(cut, steps * steps),
                20..60 => world.merge(at, 1 + round % 3),
                60..63 => assert_eq!(world.disagreements(), 0),
                _ if round % rarity == 0 => world.search(),
                63..500 => world.change(count),
                _ => (0..steps).for_each(|_| _ = world.advance(at)),
            }
            world.pass(10);
        }
        world.merge(0, 1_000);
        world.rest();

        assert_eq!(world.disagreements(), 0);
        let sections = Vec::from_iter(world.leaders[0].indexer.status());
        assert!(
            sections.len() <= 6 && sections.iter().all(|it| !it.is_filling && it.backlog == 0 && it.segments < 5),
            "{sections:?}"
        );
        (0..20).for_each(|_| world.search());
        world.write("FT.DROPINDEX i");
        world.rest();
        assert_eq!(world.store.data.0.range(vec![tag::INDEX]..).next(), None);
    }
}

#[test]
fn a_selective_search_costs_the_same_with_more_documents_and_right_after_a_split() {
    let (mut world, search) = (World::new(1, 100_000), "FT.SEARCH i @g:{group7}@n:[0\t99] SORTBY n");
    world.load(0..300);
    let few = world.cost(search);
    world.load(300..3_000);
    assert!(world.cost(search) < 2 * few);
    world.split(key::encode_prefix(0, b"d2").into(), u64::MAX);
    assert!(world.cost(search) < 4 * few);
}

#[test]
fn the_check_finds_a_write_that_no_journal_has_and_the_section_can_be_built_again() {
    for line in ["HSET d3 n 99", "DEL d3", "HSET d33 x 1", "PEXPIRE d3 90000", "HSET d3 t cat,dog", "HSET d3 v ~~~~"] {
        let mut world = World::new(1, 100_000);
        world.load(0..9);
        world.write("HSET d3 t dog,cat");
        world.rest();
        world.store.run(&words(line));
        let found = check_indexes(&world.store.data, &owner().span, &world.store.limits).unwrap();
        assert_eq!(found.len(), 1, "{line}");
        world.store.data.apply(&world.leaders[0].indexer.discard(&[found[0].section.clone()]));
        world.rest();
        assert_eq!((world.disagreements(), world.leaders[0].indexer.len()), (0, 2));
    }
}

#[test]
fn terms_beyond_a_page_and_documents_beyond_a_segment_are_found() {
    let mut world = World::new(1, 100_000);
    world.write(&format!("HSET d1 g ab{} n 1", "c".repeat(300_000)));
    world.write(&format!("HSET d2 g ab{} n 2", "d".repeat(dstore_search::INDEXED_BYTES_PER_DOCUMENT_MAX)));
    world.load(3..9);
    let found = world.write("FT.SEARCH i @g:{ab*} NOCONTENT SORTBY n");
    assert_eq!(found, Reply::Array(vec![Reply::Integer(2), Reply::bulk_static("d1"), Reply::bulk_static("d2")]));
    assert_eq!(world.disagreements(), 0);
}

#[test]
fn only_the_writers_of_a_section_with_a_long_journal_wait() {
    let mut world = World::new(1, 100_000);
    world.rest();
    for number in 0..9_000 {
        world.write(&format!("HSET d{number} x 1"));
    }
    let waits = |world: &World| [b"d", b"x"].map(|name| world.leaders[0].indexer.is_outrun_at(&key::encode(0, name)));
    assert_eq!(waits(&world), [true, false]);
    world.rest();
    assert_eq!(waits(&world), [false, false]);
}

#[test]
fn a_step_is_bounded_by_what_it_indexes_and_journals_by_the_entry() {
    let mut world = World::new(1, 100_000);
    world.write("FT.DROPINDEX i");
    (0..5).for_each(|number| _ = world.write(&format!("HSET d{number} t {}", "a,".repeat(200))));
    world.write(
        &(0..40).fold("FT.CREATE wide SCHEMA".to_owned(), |line, number| line + &format!(" t AS t{number} TAG")),
    );
    let rows = |world: &World| world.leaders[0].indexer.status().map(|section| section.rows).sum::<u64>();
    while rows(&world) == 0 && world.advance(0) {}
    assert_eq!(rows(&world), 1);

    let keys = (0..10_000u32).map(|number| key::encode(0, &number.to_be_bytes()));
    let (data, hash) = (&world.store.data, &world.store.data.0[&key::encode(0, b"d0")[..]]);
    let mut effects = Vec::from_iter(keys.map(|key| dstore_storage::WriteOp::Put { key, value: hash.clone() }));
    world.leaders[0].indexer.estimate(&mut effects, PriorData { heads: data, cached: data }, 1_000);
    assert!((10_004..10_006).contains(&effects.len()));
}

#[test]
fn each_of_the_most_prefixes_gets_its_section() {
    let mut world = World::new(1, 100_000);
    let create = |count| {
        (0..count).fold(format!("FT.CREATE many PREFIX {count}"), |line, at| line + &format!(" {at}:"))
            + " SCHEMA t TAG"
    };
    assert_eq!(world.write(&create(257)), Reply::error("ERR an index may have 256 prefixes"));
    assert_eq!(world.write(&create(256)), Reply::OK);
    world.rest();
    assert_eq!(world.leaders[0].indexer.status().filter(|section| !section.is_filling).count(), 2 + 256);
}

impl World {
    /// A vector of 16 printable bytes, near a plane of six dimensions. Each `region` has another plane.
    fn vector(&mut self, region: usize) -> String {
        let axes = [(); 6].map(|()| self.random.below(24) as u8);
        (0..16)
            .map(|at| char::from(b'0' + axes[at % 6] + axes[(at / 2 + region) % 6] + 24 * u8::from(at % 3 == region)))
            .collect()
    }

    /// How many of 300 true neighbours the lists find.
    fn recall(&mut self, region: usize) -> usize {
        let mut found = 0;
        for _ in 0..30 {
            let vector = self.vector(region);
            let [listed, exact] = ["BATCHES", "ADHOC_BF"].map(|policy| {
                let query = format!("@g:{{all}}=>[KNN\t10\t@v\t$v\tHYBRID_POLICY\t{policy}]");
                let line = format!("FT.PROFILE near SEARCH QUERY {query} NOCONTENT DIALECT 2 PARAMS 2 v {vector}");
                let Reply::Array(parts) = self.store.run(&words(&line)) else { panic!("{line}") };
                assert!(format!("{:?}", parts[1]).contains(policy), "{parts:?}");
                let Reply::Array(keys) = &parts[0] else { panic!("{parts:?}") };
                keys[1..].to_vec()
            });
            assert_eq!(listed.len(), 10);
            found += exact.iter().filter(|key| listed.contains(key)).count();
        }
        found
    }
}

#[test]
fn recall_holds_through_merges_deletions_drift_and_splits() {
    // With such small steps, a merged segment has several groups.
    let mut world = World::new(1, 6_000);
    world.write(
        "FT.CREATE near PREFIX 1 v SCHEMA g TAG v VECTOR HNSW 8 TYPE UINT8 DIM 16 DISTANCE_METRIC L2 EF_RUNTIME 20",
    );
    let mut recalls = Vec::new();
    for (region, step) in [(0, 1), (1, 2)] {
        for number in (0..5_000).step_by(step) {
            let vector = world.vector(region);
            world.write(&format!("HSET v{number} g all v {vector}"));
        }
        world.rest();
        recalls.extend([world.recall(0), world.recall(1)]);
    }
    for number in (0..5_000).step_by(3) {
        world.write(&format!("DEL v{number}"));
    }
    world.split(key::encode_prefix(0, b"v3").into(), u64::MAX);
    recalls.push(world.recall(1));
    world.merge(0, 2);
    world.rest();
    recalls.push(world.recall(0));
    assert!(recalls.iter().all(|found| *found >= 291), "{recalls:?}");
    assert_eq!(world.disagreements(), 0);
}
