//! A write of a document or a definition pays only for what it changes.

use super::*;

impl World {
    /// The entries that a write adds to all journals, and the documents that a search of index `i` must then read.
    fn outdated_by(&mut self, line: &str) -> [u64; 2] {
        self.rest();
        let reply = self.write(line);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        assert_eq!(self.disagreements(), 0);
        [self.leaders[0].indexer.status().map(|it| it.backlog).sum(), self.documents_read("*")]
    }

    pub(super) fn documents_read(&mut self, query: &str) -> u64 {
        self.write(&format!("FT.SEARCH i {query} WITHSCORES"));
        self.documents_read_with(query, "LIMIT 0 0")
    }

    pub(super) fn documents_read_with(&mut self, query: &str, options: &str) -> u64 {
        self.write(&format!("FT.SEARCH i {query} {options}"));
        let profile = self.store.run(&words(&format!("FT.PROFILE i SEARCH QUERY {query} {options}")));
        let profile = format!("{profile:?}");
        let counter = profile.split_once("Counter").unwrap().1.split_once("Integer(").unwrap().1;
        counter.split_once(')').unwrap().0.parse().unwrap()
    }
}

#[test]
fn keys_of_other_types_are_not_journaled() {
    let mut world = World::new(1, 100_000);
    for line in ["MSET d1 x d2 y", "RPUSH d3 x", "JSON.SET d4 $ {}", "EXPIRE d2 99", "RENAME d3 d5", "DEL d1 d4"] {
        assert_eq!(world.outdated_by(line), [0, 0], "{line}");
    }
    assert_eq!(world.outdated_by("HSET d1 x 1"), [1, 1]);
    assert_eq!(world.outdated_by("SET d1 x"), [1, 0]);
}

#[test]
fn deadlines_and_unindexed_fields_leave_the_row_of_a_hash_as_it_is() {
    for count in [1, 400, 3_000] {
        let mut world = World::new(1, 100_000);
        world.write(&format!("HSET d1 n 1 other 1 t {}", "word,".repeat(count)));
        for line in ["HINCRBY d1 other 1", "HSET d1 n 1 more 2", "HDEL d1 more"] {
            assert_eq!(world.outdated_by(line), [1, 0], "{line}");
        }
        assert_eq!(world.outdated_by("HSET d1 n 2"), [1, 1]);
        for line in ["EXPIRE d1 50", "PERSIST d1", "EXPIRE d1 60", "EXPIRE d1 900", "HEXPIRE d1 500 FIELDS 1 n"] {
            assert_eq!(world.outdated_by(line), [1, 0], "{line}");
        }
        world.rest();
        for read in [0, 1, 0] {
            world.pass(333_000);
            assert_eq!(world.documents_read("@n:[2\t2]"), read);
        }
    }
}

#[test]
fn a_hash_that_is_written_whole_keeps_its_row_while_its_indexed_fields_stay() {
    let (mut world, text) = (World::new(1, 100_000), "word,".repeat(400));
    world.write(&format!("HSET d1 n 1 other 1 t {text}"));
    for line in ["EXPIRE d1 50", "PERSIST d1", &format!("HSET d1 n 1 other 2 t {text}")] {
        assert_eq!(world.outdated_by(line), [1, 0], "{line}");
    }
    // The head keeps its length and its generation, so only the chunk shows these changes.
    assert_eq!(world.outdated_by(&format!("HSET d1 n 2 t {text}")), [1, 1]);
    world.write(&format!("HSET d1 n 3 t {text}"));
    assert_eq!(world.disagreements(), 0);
    assert_eq!(world.outdated_by("HDEL d1 n"), [1, 1]);
}

#[test]
fn deadlines_and_unindexed_paths_leave_the_row_of_a_json_document_as_it_is() {
    for count in [1, 3_000] {
        let mut world = World::new(1, 100_000);
        world.write("FT.DROPINDEX i");
        world.write("FT.CREATE i ON JSON SCORE_FIELD $.score SCHEMA $.t TEXT $..n NUMERIC");
        world.write(&format!(r#"JSON.SET d1 $ {{"t":"{}","n":0.0,"other":1}}"#, "word,".repeat(count)));
        for line in ["JSON.NUMINCRBY d1 $.other 1", "JSON.SET d1 $.more {}", "JSON.DEL d1 $.other"] {
            assert_eq!(world.outdated_by(line), [1, 0], "{line}");
        }
        assert_eq!(world.outdated_by("EXPIRE d1 900"), [1, 0]);
        for line in ["JSON.SET d1 $.n -0.0", "JSON.SET d1 $.more.n 1", "JSON.SET d1 $.score 0.5"] {
            assert_eq!(world.outdated_by(line), [1, 1], "{line}");
        }
    }
}

#[test]
fn writers_wait_for_the_bytes_of_different_unindexed_documents() {
    let (mut world, padding) = (World::new(1, 100_000), "x".repeat(1 << 20));
    world.rest();
    let waits = |world: &World| world.leaders[0].indexer.is_outrun_at(&key::encode(0, b"d"));
    for (round, number) in [0, 0].into_iter().chain(0..12).enumerate() {
        assert!(!waits(&world));
        world.write(&format!("HSET d{number} v {round}{padding}"));
    }
    assert!(waits(&world));
    world.rest();
    assert!(!waits(&world));
}

#[test]
fn a_journal_is_flushed_the_sooner_the_more_it_is_searched() {
    for (searches, expected_ms) in [(0, 200), (1, 40), (13, 0)] {
        let mut world = World::new(1, 100_000);
        world.rest();
        world.write("HSET d0 n 0");
        while world.advance(0) {}
        (0..40).for_each(|number| _ = world.write(&format!("HSET d{number} n 1")));
        (0..searches).for_each(|_| _ = world.write("FT.SEARCH i dog"));
        let mut waited_ms = 0;
        while !world.advance(0) {
            world.pass(10);
            waited_ms += 10;
        }
        assert_eq!(waited_ms, expected_ms);
    }
}

#[test]
fn the_fields_of_a_document_are_not_compared_while_it_awaits_a_flush() {
    let mut world = World::new(1, 100_000);
    world.rest();
    world.write("HSET d1 n 1");
    // Such a flush has the first write, but not the second.
    assert!(world.advance(0));
    world.write("HSET d1 other 1");
    while world.advance(0) {}
    assert_eq!(world.documents_read("*"), 0, "the second write was compared");

    world.write("HSET d1 n 2");
    let args = words("HSET d1 other 2");
    let (store, mut effects) = (&mut world.store, Vec::new());
    let stamp = store.next_stamp();
    let outcome = store.evaluate(resolve(&args).unwrap(), &args, Mode::Write { stamp, ordinal: 0 });
    settle(outcome.changes, &owner(), stamp, &store.data, &mut effects).unwrap();
    world.leaders[0].indexer.journal(&mut effects, PriorData { heads: &store.data, cached: &store.data }, usize::MAX);
    let Some(dstore_storage::WriteOp::Put { value: tail, .. }) = effects.last() else { panic!("{effects:?}") };
    let head = key::encode(0, b"d1");
    assert!(tail.ends_with(&[&head[..], &head].concat()), "the last key has no mark");
}

#[test]
fn only_the_first_search_parses_a_definition() {
    let mut world = World::new(1, 100_000);
    let fields = String::from_iter((0..1_000).map(|number| format!(" field{number} TAG")));
    world.write(&format!("FT.ALTER i SCHEMA ADD{fields}"));
    world.rest();
    let cached = world.cost("FT.SEARCH i dog");
    world.store.state.segments = SegmentCache::default();
    assert!(10 * cached < world.cost("FT.SEARCH i dog"), "{cached}");
}

#[test]
fn old_sections_serve_until_the_new_ones_are_filled() {
    let mut world = World::new(1, 3_000);
    world.write("HSET d98 t puppy other x");
    world.write("HSET d99 t hound");
    world.load(0..30);
    for line in ["FT.SYNUPDATE i 1 puppy", "FT.SYNUPDATE i 1 hound", "FT.ALTER i SCHEMA ADD other TAG"] {
        world.write(line);
        for _ in 0..8 {
            assert_eq!(world.documents_read("@g:{group1}|dog"), 0, "{line}");
            world.advance(0);
        }
        world.merge(0, 1);
    }
    assert_eq!(world.documents_read("PUPPY"), 2);
    assert!(world.documents_read("@other:{x}") > 20);
    while world.advance(0) {
        assert_eq!(world.documents_read("@g:{group1}"), 0);
    }
    assert_eq!((world.documents_read("puppy"), world.leaders[0].indexer.len()), (0, 2));
    world.write("FT.ALTER i SCHEMA ADD other AS invalid NUMERIC");
    assert_eq!(["*", "@invalid:[0\t1]"].map(|query| world.documents_read(query)), [1, 32]);
}

#[test]
fn a_chunk_of_a_drop_spares_keys_that_have_left_the_index() {
    let mut world = World::new(1, 100_000);
    let keys = ["d0", "d1", "d2", "d3", "d4", "x"];
    let listed = keys.map(|key| {
        world.write(&format!("HSET {key} n 0"));
        let Reply::Bulk(version) = world.write(&format!("KV.VERSION {key}")) else { panic!("{key} has no version") };
        format!("{:016x}{key}", dstore_resp::parse_i64(&version).unwrap())
    });
    for line in ["HSET d1 n 1", "HSET d2 n wrong", "SET d3 x", "DEL d4"] {
        world.write(line);
    }
    let index = dstore_search::IndexDefinition::create(b"i", &words(CREATE)[2..]).unwrap();
    let step = format!("_CHUNK {}", u128::from_be_bytes(index.fingerprint()));
    let (chunk, twice) = (format!("{step} {}", listed.join(" ")), format!("DD {step} {0} {0}", listed[0]));
    for refused in [&format!("KEEPDOCS {chunk}"), &twice, &format!("DD {step} d1"), "DD _CHUNK 7 d1", "DD _LAST 7"] {
        assert!(matches!(world.write(&format!("FT.DROPINDEX i {refused}")), Reply::Error(_)), "{refused}");
    }
    assert_eq!(world.write(&format!("FT.DROPINDEX i DD {chunk}")), Reply::Integer(6));
    assert_eq!([world.write("EXISTS d0 d1"), world.write("DBSIZE")], [0, 3].map(Reply::Integer));
}

#[test]
fn later_searches_reuse_the_analysis_of_a_recent_write() {
    let mut world = World::new(1, 100_000);
    world.write("FT.DROPINDEX i");
    world.write("FT.CREATE i SCHEMA t TEXT c TAG");
    world.write("HSET d0 t word c x");
    world.rest();
    let [short, long] = [1, 41].map(|count| {
        for number in 1..6 {
            world.write(&format!("HSET d{number} c y t {}", "word,".repeat(count + number)));
        }
        world.cost("FT.SEARCH i @c:{x} WITHSCORES")
    });
    // Five texts have grown by 200 bytes. Tokenizing costs 8 for each byte.
    assert!(long < short + 5 * 200 * 4, "{short} {long}");
    for query in ["@c:{x}", "@c:{y}", "word", "* SCORER TFIDF"] {
        world.write("HSET d1 t other,word,word");
        world.write(&format!("FT.SEARCH i {query} LIMIT 0 0"));
        let search = format!("FT.SEARCH i {query} WITHSCORES");
        let replies = [(); 2].map(|()| world.write(&search));
        world.rest();
        assert_eq!(replies, [(); 2].map(|()| world.write(&search)), "{query}");
        world.write("HSET d1 t word");
    }
}

#[test]
fn a_search_sees_a_field_of_a_recent_write_expire() {
    let mut world = World::new(1, 100_000);
    world.write("HSET d1 n 1 other 1");
    world.write("HEXPIRE d1 5 FIELDS 1 n");
    let search = "FT.SEARCH i @n:[1\t1] NOCONTENT";
    let before = world.write(search);
    world.pass(6_000);
    assert_ne!(world.write(search), before);
}
