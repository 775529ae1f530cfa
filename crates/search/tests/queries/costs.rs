//! A search loads few documents, and its memory does not grow with the terms that a pattern matches.

use bytes::Bytes;
use dstore_resp::ProtocolVersion;
use dstore_search::{INDEXED_BYTES_PER_DOCUMENT_MAX, aggregate, profile};

use crate::neighbours::noise;
use crate::support::{Fixture, indexed, show, words};

/// Searches with the query vector `$v`, and returns the results and the number of loaded documents.
fn search_near(fixture: &Fixture, query: &str, origin: &[f32]) -> (String, usize) {
    let mut args =
        [words("SEARCH QUERY"), vec![query.to_owned().into()], words("DIALECT 2 NOCONTENT WITHSCORES PARAMS 2 v")]
            .concat();
    args.push(blob(origin));
    args.extend(words(if query.contains("AS d") { "SORTBY d WITHSORTKEYS" } else { "" }));
    let documents = fixture.documents.index_view_with_budget(&fixture.index, fixture.work_max, usize::MAX);
    let reply = show(&profile(&fixture.index, &args, ProtocolVersion::Resp2, &documents).unwrap());
    let loaded = reply.split_once("Loader Counter=").unwrap().1.split(' ').next().unwrap();
    (reply.split_once("Shards").unwrap().0.into(), loaded.parse().unwrap())
}

fn blob(numbers: &[f32]) -> Bytes {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

#[test]
fn memory_does_not_grow_with_the_terms_of_a_pattern() {
    let mut fixture = Fixture::new("SCHEMA t TEXT NOSTEM t AS g TAG");
    for key in 0..40 {
        let text = String::from_iter((0..300).map(|at| format!("sku{key}x{at}zz,")));
        fixture.set(&key.to_string(), &[("t", &text)]);
    }
    fixture = indexed(&fixture);
    for (bytes_max, options, best) in [(16 << 10, "LIMIT 0 0", ""), (2 << 20, "NOCONTENT LIMIT 0 1", " 0")] {
        fixture.bytes_max = bytes_max;
        for query in ["sku*", "*zz", "*ku*", "w's?u*z'", "@g:{sku*}"] {
            assert_eq!(fixture.search(query, options), format!("40{best}"), "{query}");
        }
    }
    assert_eq!(fixture.search("sku* sku7x7zz", "NOCONTENT"), "1 7");
    assert_eq!(fixture.search("sku* sku7x7zz", "NOCONTENT SLOP 0"), "1 7");
}

#[test]
fn a_fuzzy_pattern_seeks_past_most_terms_and_misses_none() {
    let mut fixture = Fixture::new("SCHEMA t TEXT NOSTEM");
    for number in 0..1_024 {
        let word = String::from_iter((0..5).map(|at| ['a', 'b', 'é', 'ж'][number >> (2 * at) & 3]));
        fixture.set(&number.to_string(), &[("t", &word)]);
    }
    assert!(fixture.keys("%aébжa%").starts_with("16 "));
    assert!(!fixture.keys("%%éжab%%").starts_with('0'));
    fixture = indexed(&fixture);
    fixture.work_max = 30_000;
    assert_eq!(fixture.keys("%other%"), "0");
}

#[test]
fn terms_without_cursors_score_as_in_unindexed_documents() {
    let mut fixture = Fixture::new("SCHEMA t TEXT NOSTEM u TEXT NOSTEM t AS g TAG");
    for key in 0..15 {
        let [t, u] = [0, 10].map(|first| {
            String::from_iter(
                (first..first + 10).map(|at| format!("ab{},", (noise(20 * key + at).powi(2) * 90.0) as u32)),
            )
        });
        fixture.set(&key.to_string(), &[("t", &t), ("u", &u)]);
    }
    // The terms of these documents sort first, and take all cursors, which the query's 33 patterns share.
    for key in ["x", "y", "z"] {
        fixture.set(key, &[("t", &(String::from_iter((0..60).map(|at| format!("ab0{at},"))) + "zz"))]);
    }
    let padded = |query: &str| format!("({query}){}", "|zz*".repeat(32));
    for (query, options) in [
        ("ab*", ""),
        ("@u:ab*", "SCORER DISMAX"),
        ("ab* ab1", "SCORER TFIDF"),
        ("@t:ab* ab2*", "SLOP 0 INORDER SCORER BM25"),
        ("%%ab1%% -ab7*", ""),
        ("@g:{ab*}", ""),
        ("@g:{ab*|ab3|*b4}", ""),
    ] {
        let reply = fixture.search(&padded(query), &format!("NOCONTENT WITHSCORES LIMIT 0 20 {options}"));
        assert!(reply.split(' ').count() > 7, "{query}: {reply}");
    }
    assert!(fixture.run(aggregate, &padded("ab*"), "APPLY matched_terms() AS m DIALECT 2").contains("ab5"));
}

#[test]
fn a_search_loads_only_the_nearest_vectors_of_a_document_and_no_text() {
    let mut fixture = Fixture::new(
        "ON JSON SCHEMA $.t AS t TEXT $.v[*] AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 32 DISTANCE_METRIC COSINE",
    );
    let point = |number: u64| Vec::from_iter((0..32).map(|at| noise(32 * number + at)));
    for key in 0..12 {
        let vectors = String::from_iter((0..30).map(|at| format!(",{:?}", point(30 * key + at))));
        fixture.set_json(
            &key.to_string(),
            &format!(r#"{{"t":"{}","v":[null{vectors}]}}"#, "teapots ".repeat(500 + key as usize)),
        );
    }
    let queries =
        [("*=>[KNN 3 @v $v AS d]", 4), ("tea*=>[KNN 3 @v $v AS d]", 4), ("teapot @v:[VECTOR_RANGE 0.01 $v]", 0)];
    let exact = queries.map(|(query, _)| search_near(&fixture, query, &point(77)).0);
    fixture = indexed(&fixture);
    fixture.work_max = 50_000;
    for ((query, loaded_max), exact) in queries.into_iter().zip(exact) {
        let (results, loaded) = search_near(&fixture, query, &point(77));
        assert!(results == exact && loaded <= loaded_max, "{query}: {results}, {loaded}");
    }
}

#[test]
fn points_far_from_the_origin_are_told_apart_without_their_documents() {
    for (algorithm, scale) in [("FLAT", 1e-6), ("HNSW", 1.0), ("HNSW", -1e7)] {
        let mut fixture = Fixture::new(&format!("SCHEMA v VECTOR {algorithm} 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"));
        let point =
            |number: u64| [52.5 + 0.1 * noise(2 * number), 13.4 + 0.1 * noise(2 * number + 1)].map(|it| it * scale);
        for number in 0..2_200 {
            fixture.documents.set_hash(number.to_string().as_bytes(), vec![("v".into(), blob(&point(number)))]);
        }
        let nearest = |fixture: &Fixture| search_near(fixture, "*=>[KNN 10 @v $v AS d]", &point(7));
        let exact = nearest(&fixture).0;
        fixture = indexed(&fixture);
        let (results, loaded) = nearest(&fixture);
        assert!(results == exact && loaded <= 30, "{algorithm} {scale}: {results}, {loaded}");
    }
}

#[test]
fn a_long_text_is_searched_without_its_document() {
    let text = format!("{} ", "x".repeat(1023)).repeat(INDEXED_BYTES_PER_DOCUMENT_MAX >> 10) + "last words";
    let mut fixture = Fixture::with("SCHEMA t TEXT NOSTEM g TAG", &[&text]);
    fixture = indexed(&fixture);
    fixture.work_max = 50_000;
    assert_eq!(fixture.search("@g:{red}", "NOCONTENT"), "0");
    assert_eq!(fixture.search("\"last words\"", "NOCONTENT"), "1 a");
}

#[test]
fn a_suffix_or_infix_skips_the_terms_that_lack_its_text() {
    // Terms of equal length are stored without their offsets.
    for width in [1, 5] {
        let mut fixture = Fixture::new("SCHEMA t TEXT NOSTEM t AS g TAG");
        for key in 0..10 {
            let text = String::from_iter((0..500).map(|at| format!("s{key}x{at:0width$}z,")));
            fixture.set(&key.to_string(), &[("t", &text)]);
        }
        fixture = indexed(&fixture);
        // Testing each of the 5,000 terms takes more than 200,000.
        fixture.work_max = 60_000;
        for (query, count) in [("*499z", "10"), ("@g:{*123*}", "10"), ("w'?7*250?'", "1"), ("*zz", "0")] {
            assert_eq!(fixture.search(query, "LIMIT 0 0"), count, "{query}");
        }
    }
}
