//! Tests each size limit at its boundary, and that the budget stops requests that no limit bounds.

use dstore_search::{
    DEFINITION_BYTES_MAX, DIMENSIONS_MAX, Error, FIELDS_MAX, IndexDefinition, QUERY_BYTES_MAX, QUERY_DEPTH_MAX,
    RESULTS_MAX, TEXT_FIELDS_MAX, explain, profile,
};

use crate::support::{Fixture, refusal, words};

/// Asserts that a request fails with the limit's error exactly if its size exceeds the limit.
#[track_caller]
fn assert_limit(limit: usize, outcome: impl Fn(usize) -> String) {
    let is_refused =
        |size| ["limited to", "maximum of"].iter().any(|text| outcome(size).contains(&format!("{text} {limit}")));
    assert_eq!([limit, limit + 1].map(is_refused), [false, true]);
}

fn repeated(count: usize, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect()
}

#[test]
fn definitions_have_limits() {
    for (limit, kind) in [(FIELDS_MAX, "TAG"), (TEXT_FIELDS_MAX, "TEXT")] {
        assert_limit(limit, |count| refusal(&format!("SCHEMA {}", repeated(count, |at| format!("f{at} {kind} ")))));
    }
    assert_limit(DIMENSIONS_MAX, |count| {
        refusal(&format!("SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM {count} DISTANCE_METRIC L2"))
    });
    assert_limit(1024, |bytes| {
        format!("{:?}", Fixture::new("SCHEMA t TAG").index.update_synonyms(&words(&"g".repeat(bytes))))
    });
    let overhead = Fixture::new("SCHEMA t TAG").index.encode().len() - 1;
    let definition = |bytes| format!("SCHEMA {} TAG", "t".repeat(bytes - overhead));
    assert_limit(DEFINITION_BYTES_MAX, |bytes| refusal(&definition(bytes)));
    let mut full = Fixture::new(&definition(DEFINITION_BYTES_MAX)).index;
    assert!(full.update_synonyms(&words("group x")).is_err() && full.alter(&words("SCHEMA ADD u TAG")).is_err());
    assert!(IndexDefinition::decode(&full.encode()).is_ok());
}

#[test]
fn queries_have_limits() {
    let fixture = Fixture::with("SCHEMA t TEXT v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2", &["x"]);
    assert_limit(QUERY_BYTES_MAX, |bytes| fixture.keys(&"x".repeat(bytes)));
    assert_limit(1024, |bytes| fixture.keys(&format!("%{}%", "x".repeat(bytes))));
    assert_limit(RESULTS_MAX, |count| fixture.search("*", &format!("LIMIT {count} {count}")));
    let range = |at| format!("@v:[VECTOR_RANGE 1 $v]=>{{$yield_distance_as: d{at}}}");
    assert_limit(64, |count| fixture.search(&repeated(count, range), "PARAMS 2 v A"));
}

#[test]
fn the_deepest_queries_fit_a_small_stack() {
    let test = || {
        let fixture = Fixture::with("SCHEMA t TEXT", &["x"]);
        for dialect in ["DIALECT 1", "DIALECT 2"] {
            for (open, close) in [("(", ")"), ("x (", ")"), ("x|(", ")"), ("-", ""), ("~", "")] {
                let query = |depth| open.repeat(depth) + "x" + &close.repeat(depth);
                assert_limit(QUERY_DEPTH_MAX, |depth| fixture.search(&query(depth), dialect));
                assert_limit(QUERY_DEPTH_MAX, |depth| fixture.run(explain, &query(depth), dialect));
            }
        }
        assert_limit(QUERY_DEPTH_MAX, |depth| fixture.search(&("@t:".repeat(depth) + "x"), "DIALECT 1"));
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn memory_does_not_grow_with_the_matches() {
    let mut fixture = Fixture::new("SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2");
    for number in 0..2000 {
        fixture.set(&format!("{number:04000}"), &[("t", "x y"), ("n", &(-number).to_string()), ("v", "A")]);
    }
    fixture.set("best", &[("t", "x x"), ("n", "-2000"), ("v", "B")]);
    fixture.bytes_max = 32 << 10;
    assert_eq!(fixture.search("x", "NOCONTENT SORTBY n LIMIT 0 1"), "2001 best");
    assert_eq!(fixture.search("*=>[KNN 1 @v $v]", "NOCONTENT PARAMS 2 v B"), "1 best");
    assert_eq!(fixture.search("x", "NOCONTENT SORTBY n LIMIT 0 100"), Error::Stopped.to_string());

    // The long keys overflow the match buffer and force a second pass, which must not count the documents again.
    fixture.bytes_max = 5 << 20;
    assert!(fixture.run(profile, "SEARCH", "QUERY x LIMIT 0 1").contains("SCAN Counter=4002"));
    let best = |options| fixture.search("x=>{$weight: 1000}", &format!("NOCONTENT WITHSCORES LIMIT 0 1 {options}"));
    assert_eq!(best(""), format!("200{}", best("INKEYS 1 best")));
    assert_eq!(best("SCORER BM25STD.NORM"), "2001 best 1.0000");
}

#[test]
fn memory_does_not_grow_with_the_vocabulary() {
    let mut fixture = Fixture::with("SCHEMA t TEXT", &["dogs", &repeated(6000, |at| format!("{at:01000} ")), "dogs"]);
    fixture.bytes_max = 5 << 20;
    assert_eq!(fixture.keys("dog"), "2 a c");
}

#[test]
fn the_budget_stops_products_of_sizes() {
    let long = "y".repeat(10_000);
    let mut fixture = Fixture::with("SCHEMA t TEXT", &[&("x ".repeat(5000) + &long)]);
    let stopped = Error::Stopped.to_string();
    fixture.bytes_max = 1 << 20;
    assert_eq!(fixture.keys("x"), "1 a");
    assert_eq!(fixture.search(&"$p ".repeat(200), &format!("PARAMS 2 p {long}")), stopped);
    assert_eq!(fixture.search("x", &format!("HIGHLIGHT TAGS {long} {long}")), stopped);
    assert_eq!(fixture.search("x", &format!("RETURN 300 {}", repeated(100, |at| format!("t AS t{at} ")))), stopped);
    (fixture.work_max, fixture.bytes_max) = (2_000_000, usize::MAX);
    assert_eq!(fixture.keys("x"), "1 a");
    assert_eq!(fixture.search(&"x ".repeat(100), "SLOP 0"), stopped);
    assert_eq!(fixture.keys(&format!("w'*{}z'", &long[..1000])), stopped);
}
