//! A search takes the distances of vectors in JSON from the segments, and reads no document for them.

use dstore_resp::ProtocolVersion;
use dstore_search::profile;

use crate::neighbours::{blob, noise};
use crate::support::{Fixture, show, words};

const DIMENSIONS: u64 = 24;
const STEP_BYTES: usize = 128 << 10;
const KNN: &str = "*=>[KNN 10 @v $v AS d]";
const RANGE: &str = "@v:[VECTOR_RANGE 0.6 $v]=>{$yield_distance_as: d}";

fn point(number: u64) -> Vec<f32> {
    (0..DIMENSIONS).map(|at| noise(DIMENSIONS * number + at)).collect()
}

/// The documents are in no segment yet.
fn unindexed(algorithm: &str, documents: u64, vectors_each: u64) -> Fixture {
    let options = format!("{algorithm} 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE");
    let mut fixture = Fixture::new(&format!("ON JSON SCHEMA $.v[*] AS v VECTOR {options}"));
    for key in 0..documents {
        let vectors = String::from_iter((0..vectors_each).map(|at| format!(",{:?}", point(vectors_each * key + at))));
        fixture.set_json(&key.to_string(), &format!(r#"{{"v":[null{vectors}]}}"#));
    }
    fixture
}

/// Makes a segment of one document, and two of the others.
fn index_all(Fixture { index, documents, .. }: &mut Fixture) {
    *documents = documents.clone_with_new_segment(index, |key| key == b"3");
    *documents = documents.clone_with_new_segment(index, |key| key.ends_with(b"7"));
    *documents = documents.clone_with_new_segment(index, |_| true);
}

fn merge(Fixture { index, documents, .. }: &mut Fixture) {
    *documents = documents.clone_with_merged_segments(index, STEP_BYTES);
}

/// The keys and distances near a vector, and the number of loaded documents.
fn ask(Fixture { index, documents, .. }: &Fixture, query: &str, number: u64) -> (String, usize) {
    let options = words("DIALECT 2 SORTBY d RETURN 1 d PARAMS 2 v");
    let origin = blob("FLOAT32", &point(number));
    let args = [words("SEARCH QUERY"), vec![query.to_owned().into()], options, vec![origin]].concat();
    let reply = show(&profile(index, &args, ProtocolVersion::Resp2, &documents.index_view(index)).unwrap());
    let loaded = reply.split_once("Loader Counter=").unwrap().1.split(' ').next().unwrap();
    (reply.split_once("Shards").unwrap().0.into(), loaded.parse().unwrap())
}

#[test]
fn distances_are_exact_without_documents_before_and_after_a_merge() {
    for (algorithm, documents, vectors_each) in [("FLAT", 200, 1), ("HNSW", 200, 1), ("FLAT", 40, 9)] {
        let mut fixture = unindexed(algorithm, documents, vectors_each);
        let queries = [(KNN, 3), (KNN, 10_000), (RANGE, 30)];
        let exact = queries.map(|(query, number)| (ask(&fixture, query, number).0, 0));
        for step in [index_all, merge] {
            step(&mut fixture);
            assert_eq!(queries.map(|(query, number)| ask(&fixture, query, number)), exact, "{algorithm}");
        }
    }
}

#[test]
fn the_candidates_of_the_lists_need_no_documents() {
    let mut fixture = unindexed("HNSW", 2_300, 1);
    index_all(&mut fixture);
    merge(&mut fixture);
    let (results, loaded) = ask(&fixture, KNN, 1_234);
    assert!(results.contains(" 1234 d=") && loaded == 0, "{results}, {loaded}");
}

#[test]
fn rows_of_more_than_a_mebibyte_read_their_documents() {
    let mut fixture = unindexed("FLAT", 1, 11_000);
    let exact = ask(&fixture, KNN, 5).0;
    index_all(&mut fixture);
    let (results, loaded) = ask(&fixture, KNN, 5);
    assert!(results == exact && (1..20).contains(&loaded), "{results}, {loaded}");
}
