//! Tests of FT.HYBRID. No recorded Redis replies cover it, so a simple reference model checks the fused scores.

use dstore_search::{AGGREGATION_ARGUMENTS_MAX, Error, hybrid, profile};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::support::Fixture;

const SCHEMA: &str = "SCHEMA t TEXT g TAG n NUMERIC v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";

/// For each document: how often it has the word `dog`, and how far its vector is from `a`.
fn fixture(documents: &[(u8, u8)]) -> Fixture {
    let mut fixture = Fixture::new(SCHEMA);
    for (at, &(dogs, offset)) in documents.iter().enumerate() {
        let (key, text, vector) = (at.to_string(), "dog ".repeat(dogs.into()) + "cat", char::from(b'a' + offset));
        fixture.set(&key, &[("t", &text), ("g", ["even", "odd"][at % 2]), ("n", &key), ("v", &vector.to_string())]);
    }
    fixture
}

fn four() -> Fixture {
    fixture(&[(1, 0), (3, 2), (0, 1), (2, 3)])
}

/// The total and the rows, or the error. `$v` is the vector `a`.
fn run(fixture: &Fixture, clauses: &str) -> String {
    let reply = fixture.run(hybrid, "SEARCH", &format!("{clauses} PARAMS 4 v a wide ab"));
    reply.replace("total_results=", "").replace("results=", "").replace(" warnings= execution_time=0.0010", "")
}

/// The documents with the highest scores.
fn best(scores: impl Iterator<Item = (usize, f64)>, count: usize) -> Vec<(usize, f64)> {
    let mut all = Vec::from_iter(scores);
    all.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
    all.truncate(count);
    all
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn both_fusions_agree_with_a_plain_model(
        documents in vec((0..4u8, 0..6u8), 0..30),
        (window, reach) in (1..12usize, 1..12u8),
        [is_linear, is_range, is_filtered] in any::<[bool; 3]>(),
    ) {
        let all = || documents.iter().copied().enumerate();
        let text = best(all().filter(|(_, (dogs, _))| *dogs > 0).map(|(at, (dogs, _))| (at, dogs.into())), window);
        let near = all()
            .filter(|(at, (_, offset))| (!is_filtered || at % 2 == 1) && (!is_range || offset * offset <= reach))
            .map(|(at, (_, offset))| (at, 1.0 / f64::from(1 + offset * offset)));
        let vector = best(near, if is_range { window } else { window.min(reach.into()) });
        let fused = (0..documents.len()).filter_map(|at| {
            let parts = [(&text, 0.25), (&vector, 2.0)].into_iter().filter_map(|(ranking, weight)| {
                let place = ranking.iter().position(|(other, _)| *other == at)?;
                Some(if is_linear { weight * ranking[place].1 } else { 1.0 / (1.5 + (place + 1) as f64) })
            });
            Some((at, parts.reduce(|a, b| a + b)?))
        });
        let fused = best(fused, usize::MAX);
        let rows = fused.iter().take(10).map(|(at, score)| format!("__key={at} __score={}", (score * 1e9).floor()));

        let method = if is_range { "RANGE 2 RADIUS" } else { "KNN 2 K" };
        let filter = if is_filtered { "FILTER @g:{odd}" } else { "" };
        let fusion = if is_linear { "LINEAR 6 ALPHA 0.25 BETA 2" } else { "RRF 4 CONSTANT 1.5" };
        let rest = format!("VSIM @v $v {method} {reach} {filter} COMBINE {fusion} WINDOW {window} APPLY floor(@__score*1e9) AS __score");
        let (fixture, expected) = (fixture(&documents), format!("{} {}", fused.len(), Vec::from_iter(rows).join(" ")));
        prop_assert_eq!(&run(&fixture, &format!("dog SCORER DISMAX {rest}")), &expected);
        // The default scorer has the same order here, but prunes the rows of segments.
        if !is_linear {
            prop_assert_eq!(run(&fixture, &format!("dog {rest}")), expected);
        }
    }
}

#[test]
fn the_steps_of_an_aggregation_follow_the_fusion() {
    for (clauses, expected) in [
        ("LIMIT 0 1", "4 __key=0 __score=0.032266458496"),
        ("LIMIT 0 0 TIMEOUT 1", "4 "),
        ("COMBINE LINEAR 0 LIMIT 0 1", "4 __key=1 __score=1.04"),
        ("COMBINE LINEAR 2 YIELD_SCORE_AS s LIMIT 1 1", "4 __key=0 s=1"),
        ("COMBINE LINEAR 0 YIELD_SCORE_AS s LOAD 4 @n @s AS copy LIMIT 0 1", "4 s=1.04 n=1 copy=1.04"),
        ("COMBINE LINEAR 0 LOAD 2 @__score @__key FILTER @__score>=1 LIMIT 0 1", "2 __score=1.04 __key=1"),
        (
            "COMBINE LINEAR 0 LOAD 2 @__combined_score @vector_distance LIMIT 0 1",
            "4 __combined_score=1.04 vector_distance=4",
        ),
        ("KNN 2 K 2 LOAD 4 @n @vector_distance AS d", "4 n=0 d=0 n=1 n=2 d=1 n=3"),
        ("LOAD 1 @n SORTBY 2 @vector_distance DESC LIMIT 0 1", "4 n=3 vector_distance=9"),
        ("YIELD_SCORE_AS vector_distance LOAD 1 @n LIMIT 0 1", "4 vector_distance=1 n=0"),
        ("LOAD * LIMIT 3 9 NOSORT", "4 t=cat g=even n=2 v=b"),
        ("LOAD 1 @n SORTBY 2 n DESC", "4 n=3 n=2 n=1 n=0"),
        ("LOAD 1 @n SORTBY 0", "4 n=0 n=1 n=3 n=2"),
        ("GROUPBY 1 @g REDUCE FIRST_VALUE 1 @n AS first", "2 g=even first=0 g=odd first=1"),
        ("KNN 6 K 2 EF_RUNTIME 5 YIELD_SCORE_AS s LOAD 1 @n", "4 s=1 n=0 n=1 s=0.5 n=2 n=3"),
        ("RANGE 4 RADIUS 1 EPSILON 1e-2 FILTER * YIELD_SCORE_AS s LOAD 1 @n", "4 s=1 n=0 n=1 s=0.5 n=2 n=3"),
        ("FILTER 5 @n>2 POLICY BATCHES BATCH_SIZE 9 LOAD 1 @n", "3 n=3 n=1 n=0"),
        ("YIELD_SCORE_AS s FILTER @n>2 POLICY ADHOC FILTER exists(@s) LOAD 1 @n", "1 s=0.1 n=3"),
        ("LIMIT 0 1 WITHCURSOR", "SEARCH=3 __key=1 __score=3 0 VSIM=4 __key=0 __score=1 0"),
    ] {
        assert_eq!(run(&four(), &format!("dog SCORER DISMAX VSIM @v $v {clauses}")), expected, "{clauses}");
    }
    let reply = four().run(profile, "HYBRID", "QUERY SEARCH dog VSIM @v $v PARAMS 2 v a");
    assert!(reply.starts_with("total_results=4") && reply.contains("Shards"), "{reply}");
}

#[test]
fn the_number_of_subqueries_may_come_first() {
    let counted = |count| four().run(hybrid, count, "SEARCH dog VSIM @v $v PARAMS 2 v a");
    assert!(counted("2").starts_with("total_results=4"));
    assert_eq!(counted("3"), "FT.HYBRID supports only two subqueries");
}

#[test]
fn a_tag_scores_only_with_a_weight() {
    let first = |query| run(&four(), &format!("{query} YIELD_SCORE_AS s VSIM @v $v FILTER none LOAD 1 @n LIMIT 0 1"));
    assert_eq!(first("@g:{odd}"), "2 s=0 n=1");
    assert_eq!(first("dog,~@g:{odd}"), first("dog"));
    assert_eq!(first("@g:{odd}=>{$weight:2} SCORER DISMAX"), "2 s=2 n=1");
}

#[test]
fn each_distance_becomes_a_similarity() {
    for (metric, expected) in [("L2", "0.2"), ("IP", "0"), ("COSINE", "0")] {
        let mut fixture =
            Fixture::new(&format!("ON JSON SCHEMA $.v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC {metric}"));
        fixture.set_json("opposite", r#"{"v": [-1]}"#);
        fixture.set_json("same", r#"{"v": [1]}"#);
        let reply =
            fixture.run(hybrid, "SEARCH", "none VSIM @$.v $a-b YIELD_SCORE_AS s LOAD 1 __key PARAMS 2 a-b \x01");
        assert!(reply.contains(&format!("s=1 __key=same s={expected} __key=opposite")), "{metric}: {reply}");
    }
}

#[test]
fn invalid_requests_are_refused() {
    for (clauses, expected) in [
        ("dog", "Unknown argument `PARAMS` in SEARCH"),
        ("dog SCORER 4 BM25 VSIM @v $v", "No such scorer 4"),
        ("*=>[KNN,1,@v,$v] VSIM @v $v", "not allowed in FT.HYBRID SEARCH"),
        ("dog VSIM v $v", "with `@`"),
        ("dog VSIM @v a", "with `$`"),
        ("dog VSIM @t $v", "Expected a VECTOR field `t`"),
        ("dog VSIM @w $v", "Unknown field `w`"),
        ("dog VSIM @v $w", "No such parameter `w`"),
        ("dog VSIM @v $wide", "blob size (2)"),
    ] {
        let reply = run(&four(), clauses);
        assert!(reply.contains(expected), "{clauses}: {reply}");
    }
    for (clauses, expected) in [
        ("KNN 2 K 0", "K: Value is outside"),
        ("KNN 2 K 1000001", "K exceeds maximum of 1000000"),
        ("KNN 1 K", "K: Expected an argument"),
        ("KNN 4 K 1 K 2", "Duplicate K"),
        ("KNN 2 EPSILON 1", "Unknown argument `EPSILON` in KNN"),
        ("KNN 2 EF_RUNTIME 0", "Invalid value"),
        ("KNN 2 EF_RUNTIME 1;$AS:x", "EF_RUNTIME: Could not convert"),
        ("KNN 0 RANGE 2 RADIUS 1", "Unknown argument `RANGE`"),
        ("RANGE 0", "RADIUS: Expected an argument"),
        ("RANGE 2 RADIUS -1", "RADIUS: Value is outside"),
        ("RANGE 2 RADIUS 1 FILTER dog POLICY BATCHES", "POLICY and BATCH_SIZE require KNN"),
        ("FILTER 0", "FILTER: Expected an argument"),
        ("FILTER dog)|(cat", "Syntax error at offset 3"),
        ("FILTER -@v:[VECTOR_RANGE,1,$v]", "not allowed in FT.HYBRID FILTER"),
        ("FILTER dog POLICY ANY", "POLICY: Unknown argument"),
        ("YIELD_SCORE_AS n", "already exists in schema"),
        ("YIELD_SCORE_AS __score", "more than once"),
        ("YIELD_SCORE_AS s COMBINE RRF 2 YIELD_SCORE_AS s", "more than once"),
        ("COMBINE FUNCTION 0", "RRF or LINEAR"),
        ("COMBINE RRF 2 CONSTANT -1", "CONSTANT: Value is outside"),
        ("COMBINE RRF 2 WINDOW 1000001", "WINDOW exceeds maximum"),
        ("COMBINE LINEAR 2 ALPHA 1", "both ALPHA and BETA"),
        ("COMBINE LINEAR 4 ALPHA inf BETA 1", "ALPHA: Value is outside"),
        ("NOSORT SORTBY 1 @n", "NOSORT is not allowed"),
        ("APPLY matched_terms()", "not supported"),
        ("EXPLAINSCORE", "not supported"),
        ("INKEYS 1 a", "Unknown argument `INKEYS`"),
        ("DIALECT 1", "DIALECT 2 or higher"),
        (&"NOSORT ".repeat(AGGREGATION_ARGUMENTS_MAX), "limited to 16384 arguments"),
    ] {
        let reply = run(&four(), &format!("dog VSIM @v $v {clauses}"));
        assert!(reply.contains(expected), "{clauses}: {reply}");
    }
}

#[test]
fn memory_grows_with_the_window_and_the_budget_ends_the_work() {
    let mut fixture = fixture(&[(1, 1); 1000]);
    let request =
        |window| format!("dog SCORER DOCSCORE VSIM @v $v KNN 2 K 1000000 COMBINE RRF 2 WINDOW {window} LIMIT 0 0");
    assert_eq!(run(&fixture, &request(1_000_000)), "1000 ");
    fixture.bytes_max = 100_000;
    assert_eq!(run(&fixture, &request(20)), "20 ");
    assert_eq!(run(&fixture, &request(1000)), Error::Stopped.to_string());
    fixture.work_max = 100_000;
    assert_eq!(run(&fixture, &request(20)), Error::Stopped.to_string());
}
