//! Answers of Redis 8 that the recorded replies of Redis Stack 7.4 cannot confirm.

use dstore_search::{aggregate, info};

use crate::support::{Fixture, refusal, words};

/// Documents with the lengths and term frequencies of the six products in RedisVL's guide "Use Advanced Query Types". The guide's
/// output comes from Redis 8.4 or later, with each product loaded twice.
fn products() -> Fixture {
    let mut fixture = Fixture::new("SCHEMA brief TEXT full TEXT kind TAG n NUMERIC");
    let products = [
        ("comfortable running shoes", "running shoes runs", "footwear", 36),
        ("running", "x", "other", 39),
        ("x", "x", "other", 38),
        ("comfort", "x", "other", 39),
        ("shoes", "x", "footwear", 37),
        ("x", "x", "other", 40),
    ];
    for (number, (brief, full, kind, length)) in (1..).zip(products.repeat(2)) {
        let full = full.to_owned() + &" x".repeat(length - brief.split(' ').chain(full.split(' ')).count());
        let key = format!("{number}");
        fixture.set(&key, &[("brief", brief), ("full", &full), ("kind", kind), ("n", &key)]);
    }
    fixture
}

#[test]
fn scores_equal_those_in_the_guide_of_redisvl() {
    let fixture = products();
    for (query, expected) in [
        ("@brief:(running|shoes)", "3 1 6.1347 5 2.1486 2 2.1030"),
        ("~@brief:(running|shoes)", "6 1 6.1347 5 2.1486 2 2.1030"),
        ("~@brief:(comfortable)", "6 1 3.3757 4 1.6341 2 0.0000"),
        ("@brief:(shoes) @kind:{footwear}", "2 1 4.0508 5 3.2229"),
        ("@brief:(shoes) | @full:(shoes)=>{$weight: 0.5}", "2 1 5.1883 5 2.1486"),
    ] {
        assert_eq!(
            fixture.search(&format!("({query}) @n:[1 6]"), "NOCONTENT WITHSCORES LIMIT 0 3"),
            expected,
            "{query}"
        );
    }
}

#[test]
fn a_short_document_outranks_a_long_one_that_repeats_the_word() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["tea tea pot lid tray jug", "tea cup", "milk"]);
    assert_eq!(fixture.search("tea", "NOCONTENT"), "2 b a");
}

#[test]
fn negated_and_optional_words_are_expanded() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["he sat", "she walked"]);
    assert_eq!(fixture.keys("walking -walking"), "0");
    assert_eq!(fixture.keys("walking -'walking'"), "1 b");
    assert_eq!(fixture.search("~walking", "NOCONTENT WITHSCORES"), "2 b 0.6931 a 0.0000");
    assert_eq!(fixture.search("-walking", "NOCONTENT VERBATIM"), "2 a b");
}

#[test]
fn pruning_keeps_a_document_that_scores_by_an_unweighted_stem() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["walked x", "walked x", "walked x", "walked x", "walked"]);
    for query in ["walking=>{$weight: 0.1}", "walking=>{$weight: 0}", "~walking"] {
        assert_eq!(fixture.search(query, "NOCONTENT LIMIT 0 1"), "5 e", "{query}");
    }
}

#[test]
fn an_integer_option_may_be_written_as_a_float() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["x", "x"]);
    assert_eq!(fixture.search("x", "TIMEOUT 500.0 LIMIT 1.0 1e1 SLOP 0.0 DIALECT 2.0 RETURN 1.0 t"), "2 b t=x");
    assert_eq!(fixture.run(aggregate, "x", "SORTBY 1 @t MAX 1.0 TIMEOUT 500.0"), "2 t=x");
    for count in ["1.5", "inf", "nan", "1e19", "-1.0"] {
        assert_eq!(fixture.search("x", &format!("LIMIT 0 {count}")), "LIMIT needs two numeric arguments");
    }
}

#[test]
fn a_definition_stores_its_integers_plainly_for_older_nodes() {
    let stored = |suffix: &str| {
        let field = format!("VECTOR HNSW 8{suffix} TYPE INT8 DIM 3{suffix} DISTANCE_METRIC L2 M 10{suffix}");
        let options = format!("PREFIX 1{suffix} 1.0 SKIPINITIALSCAN STOPWORDS 1{suffix} 2.0");
        let mut index = Fixture::new(&format!("{options} SCHEMA v {field} 4.0 TEXT WEIGHT 2.0")).index;
        index.alter(&words(&format!("SKIPINITIALSCAN SCHEMA ADD w {field}"))).unwrap();
        assert_eq!(index.prefixes(), ["1.0"]);
        index.to_create_commands()
    };
    assert_eq!([stored(".0"), stored("e0")], [stored(""), stored("")]);
    assert!(refusal("SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 2.5 DISTANCE_METRIC L2").contains("dim"));
}

#[test]
fn times_are_formatted_as_by_strftime() {
    let fixture = Fixture::with("SCHEMA t TEXT", &["x"]);
    for (format, expected) in [
        ("%Ey|%Od|%Oe|%OB|%EX|%5Ey|%-Od", "24|05| 5|March|10:11:12|00024|5"),
        ("%Ed|%OY|%EOy|%E5y|%%Ey|%J|%E", "%Ed|%OY|%EOy|%E5y|%Ey|%J|%E"),
        ("%#b|%#A|%#p|%^P|%^#p|%Z|%#Z|%^c", "MAR|TUESDAY|am|am|am|GMT|gmt|TUE MAR  5 10:11:12 2024"),
        ("%5a|%05b|%10D|%3%|%1j|%4e|%-4d|%_j|%0e|%_-d|%-_d", "  Tue|00Mar|  03/05/24|  %|065|   5|   5| 65|05|5| 5"),
        ("%-z|%_z|%12s|%F%", "+0|+   0|  1709633472|2024-03-05%"),
        ("%2000d", "Null"),
        ("%99999999999999999999999d", "Null"),
    ] {
        let reply = fixture.run(aggregate, "*", &format!("APPLY timefmt(1709633472,'{format}') AS x"));
        assert_eq!(reply, format!("1 x={expected}"));
    }
}

#[test]
fn info_reports_the_size_of_vectors_before_and_after_indexing() {
    let vector = "v".repeat(4096);
    let mut fixture =
        Fixture::with("SCHEMA t VECTOR FLAT 6 TYPE INT8 DIM 4096 DISTANCE_METRIC L2", &[vector.as_str(); 4]);
    assert!(fixture.run(info, "", "").contains("vector_index_sz_mb=0.015"));
    fixture.documents = fixture.documents.clone_with_new_segment(&fixture.index, |_| true);
    assert!(fixture.run(info, "", "").contains("vector_index_sz_mb=0.015"));
}
