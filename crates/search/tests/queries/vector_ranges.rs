//! VECTOR_RANGE computes an exact distance only for a row that can enter the page, or that may lie on either side of the radius.

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply};
use dstore_search::{Documents, Error, IndexDefinition, aggregate, hybrid, search};

use crate::counted::Counted;
use crate::neighbours::{blob, noise};
use crate::support::{Fixture, indexed, show, words};

const DIMENSIONS: u64 = 32;
const DOCUMENTS: u64 = 600;
/// This range has all documents.
const WIDE: &str = "@v:[VECTOR_RANGE 500 $q]=>{$yield_distance_as:d}";
/// This one has about half of them.
const HALF: &str = "@v:[VECTOR_RANGE 21 $q]=>{$yield_distance_as:d}";

type Command = fn(&IndexDefinition, &[Bytes], ProtocolVersion, &dyn Documents) -> Result<Reply, Error>;

struct Outcome {
    reply: String,
    loads: usize,
    page_bytes: usize,
    peak_bytes: usize,
}

fn point(number: u64) -> Vec<f32> {
    (0..DIMENSIONS).map(|at| noise(DIMENSIONS * number + at)).collect()
}

fn run(Fixture { index, documents, .. }: &Fixture, command: Command, first: &str, options: &str) -> Outcome {
    let origin = blob("FLOAT64", &point(1_000_000));
    let args = [vec![first.to_owned().into()], words(options), words("PARAMS 2 q"), vec![origin]].concat();
    let counted = Counted::new(documents.index_view(index));
    let reply = show(&command(index, &args, ProtocolVersion::Resp2, &counted).unwrap());
    Outcome {
        reply,
        loads: counted.loads.get(),
        page_bytes: counted.page_bytes.get(),
        peak_bytes: counted.peak_bytes.get(),
    }
}

/// The documents are in no segment yet.
fn hashes(vector: impl Fn(u64) -> Vec<f32>) -> Fixture {
    let options = format!("FLAT 6 TYPE FLOAT64 DIM {DIMENSIONS} DISTANCE_METRIC L2");
    let mut fixture = Fixture::new(&format!("SCHEMA t TEXT n NUMERIC SORTABLE v VECTOR {options}"));
    for n in 0..DOCUMENTS {
        let values = ["common ".repeat(1 + n as usize % 7).into(), n.to_string().into(), blob("FLOAT64", &vector(n))];
        fixture.documents.set_hash(n.to_string().as_bytes(), words("t n v").into_iter().zip(values).collect());
    }
    fixture
}

fn json(documents: u64, vectors_each: u64) -> Fixture {
    let options = format!("FLAT 6 TYPE FLOAT64 DIM {DIMENSIONS} DISTANCE_METRIC L2");
    let mut fixture = Fixture::new(&format!("ON JSON SCHEMA $.v[*] AS v VECTOR {options}"));
    for n in 0..documents {
        let vectors = Vec::from_iter((0..vectors_each).map(|at| point(vectors_each * n + at)));
        fixture.set_json(&n.to_string(), &format!(r#"{{"v":{vectors:?}}}"#));
    }
    fixture
}

/// Checks that segments do not change a reply, and returns how many documents it takes with them.
fn loads(fixtures: &[Fixture; 2], command: Command, first: &str, options: &str) -> usize {
    let [expected, outcome] = fixtures.each_ref().map(|fixture| run(fixture, command, first, options));
    assert_eq!(outcome.reply, expected.reply, "{first} {options}");
    outcome.loads
}

/// The same documents in no segment, and in two.
fn without_and_with_segments(fixture: Fixture) -> [Fixture; 2] {
    let documents = fixture.documents.clone_with_new_segment(&fixture.index, |key| key.ends_with(b"7"));
    let in_segments = indexed(&Fixture { index: fixture.index.clone(), documents, ..fixture });
    [fixture, in_segments]
}

/// Checks that segments do not change the replies to two queries, and returns how much more memory the second takes with them.
fn added_bytes(fixtures: &[Fixture; 2], queries: [String; 2], options: &str) -> usize {
    let [few, many] = queries.map(|query| {
        let [expected, outcome] = fixtures.each_ref().map(|fixture| run(fixture, search, &query, options));
        assert_eq!(outcome.reply, expected.reply, "{query} {options}");
        outcome.peak_bytes
    });
    many.saturating_sub(few)
}

#[test]
fn a_page_of_a_range_loads_few_hashes_in_any_order() {
    let fixtures = without_and_with_segments(hashes(point));
    for (query, options, loads_max) in [
        (WIDE, "SORTBY d LIMIT 0 3 NOCONTENT", 8),
        (WIDE, "SORTBY d DESC LIMIT 2 3 RETURN 1 d WITHSORTKEYS", 10),
        (WIDE, "LIMIT 0 0", 0),
        (WIDE, "LIMIT 0 3 NOCONTENT", 0),
        (WIDE, "SORTBY n DESC LIMIT 0 3 RETURN 1 d", 3),
        (&format!("common {WIDE}"), "LIMIT 0 3 RETURN 1 d WITHSCORES", 3),
        (&format!("common {WIDE}"), "SORTBY d LIMIT 0 3 NOCONTENT WITHSCORES SCORER BM25STD.NORM", 8),
        (&format!("({WIDE})=>[KNN 3 @v $q AS k]"), "SORTBY k RETURN 2 d k", 12),
        (HALF, "SORTBY d LIMIT 0 3 RETURN 1 d", 40),
        (HALF, "SORTBY d DESC LIMIT 0 3 RETURN 1 d", 60),
        (&format!("@n:[0 99] | {HALF}"), "SORTBY d DESC LIMIT 0 3 RETURN 1 d", 60),
        (&format!("@n:[0 99] | (@n:[500 501] {WIDE})"), "SORTBY d LIMIT 0 5 RETURN 1 d", 110),
    ] {
        let loads = loads(&fixtures, search, query, &format!("DIALECT 2 {options}"));
        assert!(loads <= loads_max, "{query} {options}: {loads}");
    }
    let count = |query| run(&fixtures[1], search, query, "DIALECT 2 LIMIT 0 0").reply.parse::<u64>().unwrap();
    assert!(count(WIDE) == DOCUMENTS && (100..500).contains(&count(HALF)), "{}", count(HALF));
}

#[test]
fn a_hybrid_search_loads_the_hashes_near_its_window() {
    let fixtures = without_and_with_segments(hashes(point));
    let loads = loads(&fixtures, hybrid, "SEARCH", "common VSIM @v $q RANGE 2 RADIUS 500 YIELD_SCORE_AS s LIMIT 0 40");
    assert!((20..=40).contains(&loads), "{loads}");
}

#[test]
fn rows_that_tie_at_the_end_of_a_page_all_compete() {
    let fixtures = without_and_with_segments(hashes(|n| point(n % 40)));
    for order in ["ASC", "DESC"] {
        let loads = loads(&fixtures, search, WIDE, &format!("DIALECT 2 SORTBY d {order} LIMIT 12 6 RETURN 1 d"));
        assert!((30..=60).contains(&loads), "{loads}");
    }
}

#[test]
fn a_page_of_a_range_reads_few_copies_of_json() {
    for (documents, vectors_each) in [(4_000, 1), (1_000, 4)] {
        let fixtures = without_and_with_segments(json(documents, vectors_each));
        let all = run(&fixtures[1], search, WIDE, "DIALECT 2 SORTBY d LIMIT 0 9000 NOCONTENT").page_bytes;
        for options in ["SORTBY d LIMIT 0 1 RETURN 1 d", "LIMIT 0 1 RETURN 1 d"] {
            let options = format!("DIALECT 2 {options}");
            assert_eq!(loads(&fixtures, search, WIDE, &options), 0);
            let bytes = run(&fixtures[1], search, WIDE, &options).page_bytes;
            assert!(2 * bytes < all, "{options}: {bytes} of {all}");
        }
        assert_eq!(loads(&fixtures, search, HALF, "DIALECT 2 SORTBY d DESC RETURN 1 d"), 0);
    }
}

#[test]
fn an_aggregation_after_knn_reads_columns_in_the_order_of_the_distances() {
    let (fixtures, knn) = (without_and_with_segments(hashes(point)), "*=>[KNN 50 @v $q AS d]");
    let for_distances = loads(&fixtures, search, knn, "DIALECT 2 NOCONTENT");
    for steps in [
        "LOAD 3 @__key @n @t",
        "SORTBY 2 @n DESC MAX 5",
        "GROUPBY 1 @t REDUCE FIRST_VALUE 1 @n AS first REDUCE SUM 1 @n AS sum REDUCE MIN 1 @d AS nearest",
    ] {
        assert_eq!(loads(&fixtures, aggregate, knn, &format!("DIALECT 2 {steps}")), for_distances, "{steps}");
    }
    assert_eq!(loads(&fixtures, aggregate, knn, "DIALECT 2 LOAD 1 other"), for_distances + 50);
    let reply = run(&fixtures[1], aggregate, knn, "DIALECT 2 LOAD 1 @n").reply;
    let numbers = Vec::from_iter(reply.split(' ').filter_map(|word| word.strip_prefix("n=")));
    assert!(numbers.len() == 50 && !numbers.is_sorted(), "{reply}");
}

#[test]
fn matches_without_a_distance_take_little_memory() {
    let fixtures = without_and_with_segments(hashes(point));
    // Ten matches have a distance.
    for page in ["ASC LIMIT 0 5", "DESC LIMIT 0 10", "ASC LIMIT 0 11", "DESC LIMIT 8 5"] {
        let queries = [99, 499].map(|last| format!("@n:[0 {last}] | (@n:[590 599] {WIDE})"));
        let bytes = added_bytes(&fixtures, queries, &format!("DIALECT 2 SORTBY d {page} RETURN 1 d"));
        assert!(bytes < 400 * 12, "{page}: {bytes}");
    }
}

#[test]
fn rows_that_tie_with_the_last_neighbour_are_held_only_as_candidates() {
    for distinct in [1, 2, 40] {
        let fixtures = without_and_with_segments(hashes(|n| point(n % distinct)));
        let queries = [99, 599].map(|last| format!("@n:[0 {last}]=>[KNN 20 @v $q AS d]"));
        let bytes = added_bytes(&fixtures, queries, "DIALECT 2 SORTBY d LIMIT 0 20 RETURN 1 d");
        // A candidate takes 48 bytes.
        assert!(bytes < 500 * 64, "{distinct}: {bytes}");
    }
}
