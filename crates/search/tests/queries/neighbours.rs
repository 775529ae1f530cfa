//! Compares approximate vector search with brute force.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp::ProtocolVersion;
use dstore_search::{profile, search};
use half::{bf16, f16};

use crate::support::{Fixture, show, words};

const DIMENSIONS: usize = 40;
const DOCUMENTS: u64 = 4_000;
const QUERIES: std::ops::Range<u64> = 10_000..10_020;

pub(crate) fn noise(seed: u64) -> f32 {
    let mixed = (0..3).fold(seed + 1, |bits, _| (bits ^ bits >> 29).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    (mixed >> 40) as f32 / (1 << 23) as f32 - 1.0
}

/// A point on a plane of twelve dimensions, with elements of about ±50.
fn point(number: u64) -> Vec<f32> {
    let element = |at| (0..12).map(|axis| 40.0 * noise(at * 12 + axis) * noise(1_000 + number * 12 + axis)).sum();
    (0..DIMENSIONS as u64).map(element).collect()
}

pub(crate) fn blob(element: &str, numbers: &[f32]) -> Bytes {
    Bytes::from_iter(numbers.iter().flat_map(|&number| match element {
        "FLOAT32" => number.to_le_bytes().to_vec(),
        "FLOAT64" => f64::from(number).to_le_bytes().to_vec(),
        "FLOAT16" => f16::from_f32(number).to_le_bytes().to_vec(),
        "BFLOAT16" => bf16::from_f32(number).to_le_bytes().to_vec(),
        "INT8" => vec![number as i8 as u8],
        _ => vec![(number + 128.0) as u8],
    }))
}

struct Space {
    fixture: Fixture,
    element: &'static str,
}

impl Space {
    /// The documents are in two segments. `n` is their number, and `x` their first element.
    fn new(algorithm: &str, element: &'static str, metric: &str, vector: impl Fn(u64) -> Vec<f32>) -> Space {
        let options = format!("{algorithm} TYPE {element} DIM {DIMENSIONS} DISTANCE_METRIC {metric}");
        let mut fixture = Fixture::new(&format!("SCHEMA n NUMERIC x NUMERIC v VECTOR {options}"));
        for number in 0..DOCUMENTS {
            let (name, vector) = (number.to_string(), vector(number));
            let values = [name.clone().into(), (vector[0] as i64).to_string().into(), blob(element, &vector)];
            fixture.documents.set_hash(name.as_bytes(), words("n x v").into_iter().zip(values).collect());
        }
        let some = fixture.documents.clone_with_new_segment(&fixture.index, |key| key.ends_with(b"7"));
        fixture.documents = some.clone_with_new_segment(&fixture.index, |_| true);
        Space { fixture, element }
    }

    fn usual() -> Space {
        Space::new("HNSW 6", "FLOAT32", "COSINE", point)
    }

    fn ask(&self, is_profiled: bool, query: &str, origin: &[f32]) -> String {
        let mut args = words(if is_profiled { "SEARCH QUERY" } else { "" });
        args.push(query.to_owned().into());
        args.extend(words("DIALECT 2 NOCONTENT LIMIT 0 9000 PARAMS 2 v"));
        args.push(blob(self.element, origin));
        let (Fixture { index, documents, .. }, command) = (&self.fixture, if is_profiled { profile } else { search });
        command(index, &args, ProtocolVersion::Resp2, &documents.index_view(index))
            .map_or_else(|error| error.to_string(), |it| show(&it))
    }

    fn keys(&self, query: &str, origin: &[f32]) -> Vec<u64> {
        self.ask(false, query, origin).split(' ').skip(1).map(|key| key.parse().unwrap()).collect()
    }

    fn lists(&self, query: &str) -> u64 {
        let profile = self.ask(true, query, &point(QUERIES.start));
        profile.split_once("Lists scanned=").unwrap().1.split(' ').next().unwrap().parse().unwrap()
    }

    /// The recall@10 of the IVF scan. Asserts that it returns as many results as brute force.
    fn recall(&self, filter: &str, options: &str) -> f64 {
        let (mut found, mut all) = (0, 0);
        for origin in QUERIES.map(point) {
            let [listed, exact] = ["BATCHES", "ADHOC_BF"].map(|policy| {
                self.keys(&format!("({filter})=>[KNN 10 @v $v HYBRID_POLICY {policy} {options}]"), &origin)
            });
            assert_eq!(listed.len(), exact.len(), "{filter}");
            found += exact.iter().filter(|key| listed.contains(key)).count();
            all += exact.len();
        }
        found as f64 / all as f64
    }
}

#[test]
fn each_type_and_metric_finds_nearly_all_neighbours() {
    for (at, element) in ["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"].into_iter().enumerate() {
        let metric = ["IP", "COSINE", "L2"][at % 3];
        let space = Space::new(["HNSW 6", "SVS-VAMANA 6"][at % 2], element, metric, point);
        assert!(space.lists("*=>[KNN 10 @v $v]") > 0);
        let recall = space.recall("@n:[0 inf]", "");
        assert!(recall >= 0.93, "{element} {metric}: {recall}");
    }
}

#[test]
fn more_effort_reads_more_lists_and_finds_more() {
    let space = Space::usual();
    let recalls = [1, 10, 200].map(|effort| space.recall("@n:[0 inf]", &format!("EF_RUNTIME {effort}")));
    assert!(recalls[0] < recalls[1] && recalls[2] == 1.0, "{recalls:?}");
    let lists = [1, 10, 200].map(|effort| space.lists(&format!("*=>[KNN 10 @v $v EF_RUNTIME {effort}]")));
    assert!(lists[0] < lists[1] && lists[1] < lists[2], "{lists:?}");
    for algorithm in ["HNSW 8 EF_RUNTIME 1", "SVS-VAMANA 8 SEARCH_WINDOW_SIZE 1"] {
        assert_eq!(Space::new(algorithm, "FLOAT32", "COSINE", point).lists("*=>[KNN 10 @v $v]"), lists[0]);
    }
    assert_eq!(Space::new("FLAT 6", "FLOAT32", "COSINE", point).lists("*=>[KNN 10 @v $v]"), 0);
}

#[test]
fn a_search_reads_few_documents_besides_its_results() {
    let space = Space::usual();
    let loaded = QUERIES.map(|number| {
        let profile = space.ask(true, "*=>[KNN 10 @v $v]", &point(number));
        profile.split_once("Loader Counter=").unwrap().1.split(' ').next().unwrap().parse::<usize>().unwrap()
    });
    let mean = loaded.sum::<usize>() / QUERIES.count();
    // Without 2-bit estimates, a search would load about 40 documents.
    assert!((10..=25).contains(&mean), "{mean}");
}

#[test]
fn a_hybrid_search_reads_the_lists_that_its_options_ask_for() {
    let space = Space::usual();
    for (clauses, query) in [
        ("KNN 2 EF_RUNTIME 200", "*=>[KNN 10 @v $v EF_RUNTIME 200]"),
        ("FILTER @n<200 POLICY BATCHES", "@n<200=>[KNN 10 @v $v HYBRID_POLICY BATCHES]"),
        ("FILTER @n>0 POLICY ADHOC", "@n>0=>[KNN 10 @v $v HYBRID_POLICY ADHOC_BF]"),
        ("RANGE 4 RADIUS 0.25 EPSILON 0.2", "@v:[VECTOR_RANGE 0.25 $v]=>{$epsilon: 0.2}"),
    ] {
        let mut args = words(&format!("HYBRID QUERY SEARCH @n<9 VSIM @v $v {clauses} PARAMS 2 v"));
        args.push(blob(space.element, &point(QUERIES.start)));
        let Fixture { index, documents, .. } = &space.fixture;
        let reply = show(&profile(index, &args, ProtocolVersion::Resp2, &documents.index_view(index)).unwrap());
        assert!(reply.contains(&format!("Lists scanned={} ", space.lists(query))), "{clauses}: {reply}");
    }
}

#[test]
fn any_filter_gets_its_neighbours_and_the_profile_names_the_plan() {
    let space = Space::usual();
    // The last filter's matches all lie in one region of the vector space.
    for filter in ["@n:[0 1999]", "@n:[0 199]", "@n:[0 9]", "@n:[7 7]", "@x:[50 inf]"] {
        let recall = space.recall(filter, "");
        assert!(recall >= 0.93, "{filter}: {recall}");
    }
    for (filter, mode) in [("*", "STANDARD_KNN"), ("@n:[0 2999]", "HYBRID_BATCHES"), ("@n:[0 1999]", "HYBRID_ADHOC_BF")]
    {
        assert!(space.ask(true, &format!("{filter}=>[KNN 10 @v $v]"), &point(0)).contains(mode), "{filter}");
    }
}

#[test]
fn a_range_has_no_document_beyond_it_and_its_negation_none_within() {
    let (space, flat) = (Space::usual(), Space::new("FLAT 6", "FLOAT32", "COSINE", point));
    let range = "@v:[VECTOR_RANGE 0.25 $v]";
    let recalls = ["0.0001", "0.01", "0.2"].map(|epsilon| {
        let (mut found, mut all) = (0, 0);
        for origin in QUERIES.map(point) {
            let (listed, exact) =
                (space.keys(&format!("{range}=>{{$epsilon: {epsilon}}}"), &origin), flat.keys(range, &origin));
            assert!(listed.iter().all(|key| exact.contains(key)));
            found += listed.len();
            all += exact.len();
        }
        found as f64 / all as f64
    });
    assert!(recalls[0] < recalls[1] && recalls[1] >= 0.97 && recalls[2] == 1.0, "{recalls:?}");
    assert_eq!(space.keys(&format!("-{range}"), &point(0)), flat.keys(&format!("-{range}"), &point(0)));
    assert_eq!(space.keys("@v:[VECTOR_RANGE 0 $v]=>{$epsilon: inf}", &point(5)), [5]);
    for number in 0..100 {
        assert_eq!(space.keys("@v:[VECTOR_RANGE 0.00001 $v]", &point(number)), [number]);
    }
}

#[test]
fn vectors_that_fit_no_list_are_found() {
    let scaled = |number, factor: f32| Vec::from_iter(point(number).iter().map(|element| element * factor));
    let factor = |number| [1e-16, f32::NAN, 0.0].get(number as usize).copied().unwrap_or(1.0);
    let space = Space::new("HNSW 6", "FLOAT32", "COSINE", |number| scaled(number, factor(number)));
    assert_eq!(space.keys("*=>[KNN 1 @v $v]", &point(0)), [0]);
    assert_eq!(space.keys("@n:[0 3]=>[KNN 2 @v $v HYBRID_POLICY BATCHES]", &point(0)), [0, 3]);
    assert_eq!(space.keys("@n:[0 3]=>[KNN 9 @v $v HYBRID_POLICY BATCHES]", &point(0)), [0, 1, 2, 3]);
}

#[test]
fn neighbours_are_found_in_a_region_that_is_denser_than_the_codes() {
    for (metric, spread, dense) in
        [("L2", 1e-3, 3_000), ("L2", 1e-2, DOCUMENTS), ("COSINE", 3e-3, 500), ("IP", 1e-4, 2_500)]
    {
        let middle = point(20_000);
        let near =
            |number| Vec::from_iter(point(number).iter().zip(&middle).map(|(own, middle)| 3.0 * middle + spread * own));
        let space =
            Space::new("HNSW 6", "FLOAT32", metric, |number| if number < dense { near(number) } else { point(number) });
        assert!(space.lists("*=>[KNN 10 @v $v]") > 0);
        for origin in QUERIES.take(3).map(near) {
            let exact = space.keys("*=>[KNN 10 @v $v EF_RUNTIME 1000000000]", &origin);
            assert_eq!(space.keys("*=>[KNN 10 @v $v]", &origin), exact, "{metric} {spread}");
            // The default effort reads most lists of so few documents anyway.
            assert_eq!(space.keys("*=>[KNN 10 @v $v EF_RUNTIME 1]", &origin), exact, "{metric} {spread}");
        }
    }
}

#[test]
fn points_far_from_the_origin_need_few_lists_and_documents() {
    // All points have nearly the same code. One of them is too short for any list.
    for (centre, loaded_max) in [(&[52.5, 13.4][..], 20), (&[13.4, -52.5, 30.1], 150)] {
        let place = |number: u64| {
            let factor = if number == 0 { 1e-20 } else { 1.0 };
            Vec::from_iter((0..).zip(centre).map(|(at, middle)| factor * (middle + 0.1 * noise(3 * number + at))))
        };
        let mut fixture =
            Fixture::new(&format!("SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {} DISTANCE_METRIC L2", centre.len()));
        for number in 0..DOCUMENTS {
            let fields = vec![("v".into(), blob("FLOAT32", &place(number)))];
            fixture.documents.set_hash(number.to_string().as_bytes(), fields);
        }
        fixture.documents = fixture.documents.clone_with_new_segment(&fixture.index, |_| true);
        let (space, query) = (Space { fixture, element: "FLOAT32" }, "*=>[KNN 10 @v $v]");
        for origin in QUERIES.take(4).map(place) {
            let distance = |&number: &u64| place(number).iter().zip(&origin).map(|(a, b)| (a - b).powi(2)).sum::<f32>();
            let mut nearest = Vec::from_iter(0..DOCUMENTS);
            nearest.sort_by_cached_key(|number| distance(number).to_bits());
            assert_eq!(BTreeSet::from_iter(space.keys(query, &origin)), nearest[..10].iter().copied().collect());
            let profile = space.ask(true, query, &origin);
            let [lists, loaded] = ["Lists scanned=", "Loader Counter="]
                .map(|name| profile.split_once(name).unwrap().1.split(' ').next().unwrap().parse::<usize>().unwrap());
            assert!(lists <= 8 && loaded <= loaded_max, "{profile}");
        }
        assert_eq!(space.keys("*=>[KNN 1 @v $v]", &vec![1.0; centre.len()]), [0]);
    }
}

#[test]
fn vectors_of_mixed_scales_find_themselves() {
    let scaled = |number: u64| {
        Vec::from_iter((0..DIMENSIONS as u64).map(|at| noise(100 * number + at) * (1 << (number % 20)) as f32))
    };
    let space = Space::new("HNSW 6", "FLOAT32", "L2", scaled);
    let lost = Vec::from_iter(
        (0..60).filter(|&number| space.keys("*=>[KNN 1 @v $v EF_RUNTIME 5]", &scaled(number)) != [number]),
    );
    assert!(lost.is_empty(), "{lost:?}");
}

#[test]
fn a_document_with_many_vectors_is_one_neighbour() {
    let field = format!("$.v[*] AS v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2");
    let mut fixture = Fixture::new(&format!("ON JSON SCHEMA $.n AS n NUMERIC {field}"));
    for number in 0..150 {
        fixture.set_json(&number.to_string(), &format!(r#"{{"n":1,"v":{:?}}}"#, vec![point(number); 12]));
    }
    fixture.documents = fixture.documents.clone_with_new_segment(&fixture.index, |_| true);
    let space = Space { fixture, element: "FLOAT32" };
    assert!(space.lists("@n:[1 1]=>[KNN 10 @v $v HYBRID_POLICY BATCHES]") > 0);
    assert!(space.recall("@n:[1 1]", "") >= 0.93);
}

#[test]
fn a_bad_vector_or_count_is_refused() {
    let (space, knn) = (Space::usual(), |count: u64| format!("*=>[KNN {count} @v $v EF_RUNTIME {}]", i64::MAX));
    assert!(space.ask(false, &knn(1), &[1.0]).contains("blob size (4) does not match index's expected size (160)"));
    for bad in [f32::NAN, f32::INFINITY] {
        assert!(space.ask(false, &knn(1), &[bad; DIMENSIONS]).ends_with("contains NaN or infinity"));
    }
    assert!(space.ask(false, &knn(1 << 59), &point(0)).contains("K parameter is too large"));
    for query in [knn(1 << 58), knn(1 << 58).replace(']', " HYBRID_POLICY BATCHES]").replace('*', "@n:[0 inf]")] {
        assert_eq!(space.keys(&query, &point(0)).len() as u64, DOCUMENTS);
    }
}
