//! Vectors that lie far from the origin, compared with their spread, cost about as much as those near it.

use std::collections::BTreeSet;

use dstore_resp::ProtocolVersion;
use dstore_search::{Documents, profile, search};

use crate::neighbours::{blob, noise};
use crate::support::{Fixture, indexed, show, words};

const DOCUMENTS: u64 = 4_500;
const QUERIES: std::ops::Range<u64> = 10_000..10_004;
const KNN: &str = "*=>[KNN 10 @v $v]";
const EXACT_KNN: &str = "@n:[0 inf]=>[KNN 10 @v $v HYBRID_POLICY ADHOC_BF]";
const STEP_BYTES: usize = 128 << 10;

/// Points with a spread of ±`spread`. They take turns among `clusters` offsets with elements of up to ±60, or else lie around zero.
#[derive(Clone, Copy, Debug)]
struct Cloud {
    element: &'static str,
    dimensions: u64,
    clusters: u64,
    spread: f32,
}

const FAR: Cloud = Cloud { element: "FLOAT32", dimensions: 8, clusters: 1, spread: 0.1 };

/// The mean work of a search.
#[derive(Debug)]
struct Work {
    lists: u64,
    vectors: u64,
    documents: u64,
}

impl Cloud {
    fn point(self, number: u64) -> Vec<f32> {
        let offset =
            |at| number.checked_rem(self.clusters).map_or(0.0, |own| 60.0 * noise((1 << 40) + 1_000 * own + at));
        (0..self.dimensions).map(|at| offset(at) + self.spread * noise(1_000 * number + at)).collect()
    }

    /// The documents are in no segment yet.
    fn fixture(self, algorithm: &str, metric: &str, documents: u64) -> Fixture {
        let options = format!("TYPE {} DIM {} DISTANCE_METRIC {metric}", self.element, self.dimensions);
        let mut fixture = Fixture::new(&format!("SCHEMA n NUMERIC v VECTOR {algorithm} 6 {options}"));
        for number in 0..documents {
            let fields = vec![("n".into(), "1".into()), ("v".into(), blob(self.element, &self.point(number)))];
            fixture.documents.set_hash(number.to_string().as_bytes(), fields);
        }
        fixture
    }

    fn ask(self, fixture: &Fixture, is_profiled: bool, query: &str, number: u64) -> String {
        let mut args = words(if is_profiled { "SEARCH QUERY" } else { "" });
        args.push(query.to_owned().into());
        args.extend(words("DIALECT 2 NOCONTENT LIMIT 0 100 PARAMS 2 v"));
        args.push(blob(self.element, &self.point(number)));
        let (Fixture { index, documents, .. }, command) = (fixture, if is_profiled { profile } else { search });
        show(&command(index, &args, ProtocolVersion::Resp2, &documents.index_view(index)).unwrap())
    }

    fn work(self, fixture: &Fixture, query: &str) -> Work {
        let profiles = Vec::from_iter(QUERIES.map(|number| self.ask(fixture, true, query, number)));
        let [lists, vectors, documents] = ["Lists scanned=", "VECTOR Counter=", "Loader Counter="].map(|name| {
            let count = |profile: &String| {
                profile.split_once(name).expect(profile).1.split(' ').next().unwrap().parse::<u64>().unwrap()
            };
            profiles.iter().map(count).sum::<u64>() / profiles.len() as u64
        });
        Work { lists, vectors, documents }
    }

    /// Asserts that the lists give nearly all neighbours, for a small part of the work of comparing all vectors.
    fn assert_quick_and_right(self, fixture: &Fixture) -> Work {
        let (work, mut found) = (self.work(fixture, KNN), 0);
        assert!(work.lists > 0 && work.vectors < DOCUMENTS / 10 && work.documents == 0, "{self:?}: {work:?}");
        for number in QUERIES {
            let [listed, exact] = [KNN, EXACT_KNN].map(|query| self.ask(fixture, false, query, number));
            let exact = BTreeSet::from_iter(exact.split(' ').skip(1));
            found += listed.split(' ').skip(1).filter(|key| exact.contains(key)).count();
        }
        assert!(found >= 36, "{self:?}: {found} of 40");
        work
    }
}

/// Gives each of the first three documents a segment of its own and the others two, and merges them in two rounds.
fn merged(mut fixture: Fixture) -> Fixture {
    let Fixture { index, documents, .. } = &mut fixture;
    for own in [b"0", b"1", b"2"] {
        *documents = documents.clone_with_new_segment(index, |key| key == own);
    }
    *documents = documents.clone_with_merged_segments(index, STEP_BYTES);
    *documents = documents.clone_with_new_segment(index, |key| key.ends_with(b"7"));
    *documents = documents.clone_with_new_segment(index, |_| true).clone_with_merged_segments(index, STEP_BYTES);
    fixture
}

#[test]
fn far_points_cost_as_much_as_near_ones() {
    for dimensions in [2, 8, 128] {
        let (far, near) = (Cloud { dimensions, ..FAR }, Cloud { dimensions, clusters: 0, ..FAR });
        let usual = near.work(&indexed(&near.fixture("HNSW", "L2", DOCUMENTS)), KNN);
        let fixture = indexed(&far.fixture("HNSW", "L2", DOCUMENTS));
        let work = far.assert_quick_and_right(&fixture);
        assert!(work.lists <= 2 * usual.lists && work.vectors <= 2 * usual.vectors, "{work:?} and {usual:?}");
        for number in 0..20 {
            assert_eq!(far.ask(&fixture, false, "*=>[KNN 1 @v $v]", number), format!("1 {number}"));
            assert_eq!(far.ask(&fixture, false, "@v:[VECTOR_RANGE 0 $v]", number), format!("1 {number}"));
        }
    }
}

#[test]
fn merged_segments_stay_quick_with_any_metric_and_several_clusters() {
    for (metric, cloud) in [
        ("L2", Cloud { clusters: 4, ..FAR }),
        ("L2", Cloud { element: "FLOAT64", spread: 1e-3, ..FAR }),
        ("L2", Cloud { element: "INT8", dimensions: 24, spread: 2.0, ..FAR }),
        ("COSINE", Cloud { spread: 0.3, ..FAR }),
        ("IP", FAR),
    ] {
        cloud.assert_quick_and_right(&merged(cloud.fixture("HNSW", metric, DOCUMENTS)));
    }
}

#[test]
fn a_small_segment_does_not_spoil_the_scan_of_a_large_one() {
    let mut fixture = FAR.fixture("HNSW", "L2", 5_500);
    fixture.documents = fixture.documents.clone_with_new_segment(&fixture.index, |key| key.len() < 4);
    let work = FAR.work(&indexed(&fixture), KNN);
    assert!((1_000..1_300).contains(&work.vectors) && work.documents == 0, "{work:?}");
}

#[test]
fn flat_stays_exact_and_reads_no_document() {
    for (metric, radius) in [("L2", 0.02), ("COSINE", 1e-6), ("IP", 0.0)] {
        let cloud = Cloud { clusters: 3, ..FAR };
        let (plain, fixture) = (cloud.fixture("FLAT", metric, 200), merged(cloud.fixture("FLAT", metric, 200)));
        for query in [KNN, &format!("@v:[VECTOR_RANGE {radius} $v]=>{{$yield_distance_as: d}}")] {
            for number in QUERIES {
                assert_eq!(cloud.ask(&fixture, false, query, number), cloud.ask(&plain, false, query, number));
            }
            assert_eq!(cloud.work(&fixture, query).documents, 0, "{query}");
        }
    }
}

#[test]
fn a_far_document_with_several_vectors_is_one_neighbour() {
    let (cloud, field) = (Cloud { clusters: 2, ..FAR }, "VECTOR HNSW 6 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2");
    let mut fixture = Fixture::new(&format!("ON JSON SCHEMA $.n AS n NUMERIC $.v[*] AS v {field}"));
    for number in 0..300 {
        let vectors = Vec::from_iter((0..15).map(|at| cloud.point(15 * number + at)));
        fixture.set_json(&number.to_string(), &format!(r#"{{"n":1,"v":{vectors:?}}}"#));
    }
    let fixture = merged(fixture);
    for number in [0, 1, 16, 4_499] {
        let ask = |policy| cloud.ask(&fixture, false, &EXACT_KNN.replace("ADHOC_BF", policy), number);
        assert_eq!(ask("BATCHES"), ask("ADHOC_BF"));
        assert_eq!(cloud.ask(&fixture, false, "*=>[KNN 1 @v $v]", number), format!("1 {}", number / 15));
    }
}

#[test]
fn only_dense_vectors_take_more_space() {
    let bytes = |cloud: Cloud, metric| {
        let fixture = cloud.fixture("HNSW", metric, 100);
        let Fixture { index, documents, .. } = merged(fixture);
        let view = documents.index_view(&index);
        view.segments().unwrap()[0].stored_metadata().tables.bytes
    };
    for metric in ["L2", "COSINE", "IP"] {
        let (far, near) = (Cloud { dimensions: 64, ..FAR }, Cloud { dimensions: 64, clusters: 0, ..FAR });
        let [sparse, dense] = [near, far].map(|cloud| bytes(cloud, metric));
        // The copies of 100 vectors take 25,600 bytes, and their codes 6,400.
        assert!(sparse < 25_600 && dense > 25_600 + 6_400, "{sparse} {dense}");
    }
}
