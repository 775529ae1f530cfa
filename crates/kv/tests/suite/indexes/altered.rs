//! The old segments of an altered index answer the commands that do not name a new field.

use super::*;

impl World {
    /// Lets the indexer flush the old sections, but not finish the new ones.
    fn flush_predecessor(&mut self) {
        self.pass(200);
        (0..80).for_each(|_| _ = self.advance(0));
        assert!(self.leaders[0].indexer.status().any(|it| it.is_filling));
    }

    fn documents_counted(&mut self, query: &str) -> u64 {
        self.documents_read_with(query, "LIMIT 0 0")
    }
}

#[test]
fn only_documents_with_an_invalid_new_field_are_read() {
    for (kind, valid) in [("NUMERIC", "1"), ("GEO", "1,1"), ("VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2", "xy")]
    {
        let mut world = World::new(1, 3_000);
        world.load(0..200);
        for line in ["HSET d1 other wrong", "HSET d2 other wrong t dog", &format!("HSET d3 other {valid}")] {
            world.write(line);
        }
        world.rest();
        world.write(&format!("FT.ALTER i SCHEMA ADD other {kind}"));
        let first = world.cost("FT.SEARCH i @g:{group1}");
        assert_eq!(world.documents_read("dog"), 2, "{kind}");
        world.store.state.segments = SegmentCache::default();
        assert!(4 * first < world.cost("FT.SEARCH i @g:{group1}"), "the verdicts are cached");
    }
}

#[test]
fn writes_of_a_new_field_count_before_and_after_their_flush() {
    let mut world = World::new(1, 3_000);
    world.load(0..200);
    world.write("HSET d1 other wrong");
    world.rest();
    world.write("FT.ALTER i SCHEMA ADD other NUMERIC");
    assert_eq!(world.documents_read("*"), 1);
    for line in ["HSET d1 other 1", "HSET d2 other wrong", "HSET d3 other wrong", "HPEXPIRE d3 5000 FIELDS 1 other"] {
        world.write(line);
    }
    assert_eq!(world.documents_read("*"), 3);
    world.flush_predecessor();
    assert_eq!(world.documents_read("*"), 2);
    world.pass(5_000);
    assert_eq!(world.documents_read("*"), 2);
}

#[test]
fn new_texts_are_read_only_for_words_and_scores() {
    let mut world = World::new(1, 3_000);
    world.load(0..100);
    (0..100).for_each(|number| _ = world.write(&format!("HSET d{number} common dog")));
    world.write("HSET d1 rare dog,cat");
    world.rest();
    world.write("FT.ALTER i SCHEMA ADD rare TEXT");
    assert_eq!(["cat", "@g:{group1}"].map(|query| world.documents_counted(query)), [1, 0]);
    assert_eq!(world.documents_read_with("@g:{group1}", "WITHSCORES"), 1);
    world.write("FT.ALTER i SCHEMA ADD common TEXT");
    assert_eq!(["cat", "@g:{group1}"].map(|query| world.documents_counted(query)), [100, 0]);
    assert_eq!(world.documents_read_with("@g:{group1}", "SORTBY n"), 0);
    for options in ["VERBATIM", "ADDSCORES"] {
        world.write(&format!("FT.AGGREGATE i @g:{{group1}} {options} LOAD 1 @n"));
    }
}

#[test]
fn the_old_segments_of_json_documents_serve() {
    for (kind, valid) in [("TAG", r#""a""#), ("TEXT", r#""a""#), ("NUMERIC", "1")] {
        let mut world = World::new(1, 3_000);
        world.write("FT.DROPINDEX i");
        world.write("FT.CREATE i ON JSON SCHEMA $.g AS g TAG");
        for number in 0..20 {
            let other = if number < 3 { "{}" } else { valid };
            world.write(&format!(r#"JSON.SET d{number} $ {{"g":"x","other":{other}}}"#));
        }
        world.rest();
        world.write(&format!("FT.ALTER i SCHEMA ADD $.other AS extra {kind}"));
        assert_eq!(world.documents_counted("@g:{x}"), 3, "{kind}");
        assert_eq!(world.write("FT.SEARCH i @g:{x} LIMIT 0 0"), Reply::Array(vec![Reply::Integer(17)]));
    }
}
