//! Sections of the older segment format serve by the new rules, until their successors are filled.

use super::*;

impl World {
    /// A world whose index `i` has this definition, at the feature level of a release without named sections.
    pub(super) fn of_older_format(definition: &str) -> World {
        let mut world = World::new(1, 3_000);
        world.store.state.features.has_search_of_redis_8 = false;
        world.set_format(SegmentFormat::V2);
        world.write("FT.DROPINDEX i");
        world.write(&format!("FT.CREATE i {definition}"));
        world
    }

    pub(super) fn finalize_upgrade(&mut self) {
        self.store.state.features.has_search_of_redis_8 = true;
        self.set_format(SegmentFormat::V3);
    }

    fn count(&mut self, query: &str) -> Reply {
        self.write(&format!("FT.SEARCH i {query} WITHSCORES"));
        let Reply::Array(mut parts) = self.write(&format!("FT.SEARCH i {query} LIMIT 0 0")) else { panic!("{query}") };
        parts.remove(0)
    }
}

#[test]
fn old_segments_answer_for_all_documents_that_folding_does_not_change() {
    let mut world = World::of_older_format("STOPWORDS 1 daß SCHEMA t TEXT NOSTEM g TAG");
    world.write("FT.SYNUPDATE i 1 fuß pfote");
    for (number, fields) in
        ["t Straße", "t STRASSE", "g ΟΔΟΣ", "g οδος", "t dass,dog", "t FUSS", "t für"].iter().enumerate()
    {
        world.write(&format!("HSET e{number} {fields}"));
    }
    world.load(0..30);
    let queries = ["strasse", "@g:{οδος}", "pfote"];
    assert_eq!(queries.map(|query| world.count(query)), [1, 1, 0].map(Reply::Integer));
    assert_eq!(world.disagreements(), 0);

    world.finalize_upgrade();
    assert_eq!(world.documents_read("dog"), 4);
    world.write("FT.TAGVALS i g");
    for step in 0.. {
        if step % 8 == 0 {
            assert_eq!(queries.map(|query| world.count(query)), [2, 2, 1].map(Reply::Integer));
            assert!(world.documents_read("dog") <= 4);
        }
        if !world.advance(0) {
            break;
        }
    }
    assert_eq!((world.documents_read("dog"), world.leaders[0].indexer.len(), world.disagreements()), (0, 1, 0));
}

#[test]
fn an_aggregation_takes_no_original_values_from_old_columns() {
    let json = ["null", r#""A""#, "true", r#"["b"]"#].map(|value| format!(r#"JSON.SET KEY $ {{"u":{value}}}"#));
    for (definition, writes) in [
        ("ON JSON SCHEMA $.u AS u TAG", &json[..]),
        ("SCHEMA u TAG SORTABLE", &["HSET KEY u Aa".to_owned(), "HSET KEY other 1".to_owned()]),
    ] {
        let mut world = World::of_older_format(definition);
        for (number, line) in writes.iter().enumerate() {
            world.write(&line.replace("KEY", &format!("d{number}")));
        }
        // Each reply is compared with that of a store without segments.
        for stage in [World::rest, World::finalize_upgrade, World::rest] {
            stage(&mut world);
            for dialect in [2, 3] {
                world.write(&format!("FT.AGGREGATE i * LOAD 1 @u LIMIT 0 9 DIALECT {dialect}"));
                world.write(&format!("FT.AGGREGATE i * LOAD 1 @u GROUPBY 1 @u REDUCE COUNT 0 DIALECT {dialect}"));
            }
            assert_eq!(world.disagreements(), 0);
        }
    }
}

#[test]
fn shapes_are_found_in_old_new_and_merged_segments() {
    let mut world = World::of_older_format("SCHEMA s GEOSHAPE FLAT");
    for number in 0..100 {
        world.write(&format!("HSET d{number} s POINT({number}\t1)"));
    }
    world.rest();
    let search = "FT.SEARCH i @s:[INTERSECTS\t$p] NOCONTENT DIALECT 2 PARAMS 2 p POINT(7\t1)";
    let old = world.cost(search);
    world.finalize_upgrade();
    assert_eq!(world.write(search), Reply::Array(vec![Reply::Integer(1), Reply::bulk_static("d7")]));
    world.rest();
    assert!(4 * world.cost(search) < old, "{old}");
    assert_eq!(world.disagreements(), 0);
}

#[test]
fn turkish_texts_are_read_until_they_are_indexed_again() {
    let mut world = World::of_older_format("LANGUAGE turkish SCHEMA t TEXT");
    world.write("HSET d1 t IRMAK");
    world.rest();
    world.finalize_upgrade();
    assert_eq!((world.count("ırmak"), world.documents_read("*")), (Reply::Integer(1), 1));
    world.rest();
    assert_eq!((world.count("ırmak"), world.documents_read("*")), (Reply::Integer(1), 0));
}

#[test]
fn a_leader_that_has_not_learned_the_level_keeps_the_new_sections() {
    let mut world = World::new(1, 100_000);
    world.load(0..3);
    let before = world.store.data.0.clone();
    world.set_format(SegmentFormat::V2);
    world.rest();
    assert!(world.store.data.0 == before);
}
