//! GEOSHAPE: shapes that touch, the sphere, and invalid shapes.

use std::collections::BTreeSet;

use dstore_search::{Documents, SHAPE_POINTS_MAX, SegmentBuilder, profile};

use crate::neighbours::noise;
use crate::support::Fixture;

fn find(fixture: &Fixture, relation: &str, shape: &str) -> String {
    fixture.search(&format!("@t:[{relation} $p]"), &format!("NOCONTENT PARAMS 2 p {}", shape.replace(' ', "\t")))
}

/// Rectangles on a small grid, with and without holes. Each has its text, and its points on a grid of half the width.
fn frames() -> Vec<(String, BTreeSet<[i32; 2]>)> {
    let ring = |[x, right, y, top]: [i32; 4]| format!("({x} {y},{x} {top},{right} {top},{right} {y})");
    let points = |[x, right, y, top]: [i32; 4], margin| {
        let steps = move |from, to| 2 * from + margin..=2 * to - margin;
        BTreeSet::from_iter(steps(x, right).flat_map(|x| steps(y, top).map(move |y| [x, y])))
    };
    let sides = [[0, 5], [1, 4], [2, 3], [1, 2], [3, 5]];
    let rectangles = Vec::from_iter(sides.iter().flat_map(|&[x, right]| sides.map(|[y, top]| [x, right, y, top])));
    let mut frames = Vec::new();
    for &shell in &rectangles {
        frames.push((format!("POLYGON({})", ring(shell)), points(shell, 0)));
        for &hole in rectangles.iter().filter(|&&hole| points(hole, 0).is_subset(&points(shell, 1))) {
            frames.push((format!("POLYGON({},{})", ring(shell), ring(hole)), &points(shell, 0) - &points(hole, 1)));
        }
    }
    frames
}

#[test]
fn relations_are_those_of_sets_of_points() {
    let frames = frames();
    for (stored, own) in &frames {
        let fixture = Fixture::with("SCHEMA t GEOSHAPE FLAT", &[stored]);
        for (asked, other) in &frames {
            for (relation, holds) in [("WITHIN", own.is_subset(other)), ("DISJOINT", own.is_disjoint(other))] {
                assert_eq!(
                    find(&fixture, relation, asked),
                    if holds { "1 a" } else { "0" },
                    "{stored} {relation} {asked}"
                );
            }
        }
    }
}

#[test]
fn edges_on_the_sphere_are_the_shortest_lines() {
    let places = [
        "POINT(5 10.01)",
        "POINT(10 5)",
        "POINT(180 0)",
        "POINT(7 90)",
        "POINT(-175 -5.1)",
        "POINT(13.4000001 52.5000001)",
    ];
    let fixture = Fixture::with("SCHEMA t GEOSHAPE", &places);
    for (relation, shape, expected) in [
        ("WITHIN", "POLYGON((0 0,0 10,10 10,10 0))", "1 a"),
        ("INTERSECTS", "POLYGON((0 0,0 10,10 10,10 0))", "2 a b"),
        ("WITHIN", "POLYGON((170 -5,170 5,-170 5,-170 -5))", "1 c"),
        ("INTERSECTS", "POINT(-180 0)", "1 c"),
        ("WITHIN", "POLYGON((0 80,120 80,-120 80))", "1 d"),
        ("WITHIN", "POLYGON((13.4 52.5,13.400001 52.5,13.4 52.500001))", "1 f"),
    ] {
        assert_eq!(find(&fixture, relation, shape), expected, "{shape}");
    }
}

#[test]
fn an_invalid_shape_is_refused_in_a_query_and_never_found_in_a_document() {
    let long = format!("POLYGON((0 0{}))", ",1 1".repeat(SHAPE_POINTS_MAX));
    for (shape, why) in [
        ("LINESTRING(0 0,1 1)", "unknown geometry"),
        ("POINT(1 2 3)", "Expected ')'"),
        ("POINT(1 2)x", "Expected the end"),
        ("POINT(1 91)", "invalid coordinate"),
        ("POLYGON((0 0,1 1,0 0))", "too few"),
        ("POLYGON((0 0,2 2,2 0,0 2))", "self-intersections"),
        ("POLYGON((0 0,1 0,2 0))", "self-intersections"),
        ("POLYGON((0 0,1 0,0 1),(5 5,6 5,5 6))", "outside"),
        ("POLYGON((0 0,9 0,0 9),(1 1,3 1,1 3),(1 1,2 1,1 2))", "overlapping"),
        ("POLYGON((0 0,120 0,-120 0))", "hemisphere"),
        (&long, "limited"),
    ] {
        let fixture = Fixture::with("SCHEMA t GEOSHAPE", &[shape]);
        assert!(find(&fixture, "WITHIN", shape).contains(why), "{why}");
        assert_eq!(find(&fixture, "DISJOINT", "POINT(50 50)"), "0");
    }
}

#[test]
fn detailed_outlines_take_linear_work() {
    let circle = |radius: f64| {
        let angles = (0..6_000).map(|step| (f64::from(step) / 1000.0).sin_cos());
        format!(
            "POLYGON(({}))",
            Vec::from_iter(angles.map(|(y, x)| format!("{} {}", x * radius, y * radius))).join(",")
        )
    };
    let fixture = Fixture { work_max: 30_000_000, ..Fixture::with("SCHEMA t GEOSHAPE", &[&circle(9.0)]) };
    assert_eq!(find(&fixture, "WITHIN", &circle(9.01)), "1 a");
}

const RELATIONS: [&str; 4] = ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"];

fn square(x: f64, y: f64, side: f64) -> String {
    format!("POLYGON(({x} {y},{0} {y},{0} {1},{x} {1}))", x + side, y + side)
}

/// The number of matches, and of the documents that the search has loaded.
fn count_and_loads(fixture: &Fixture, relation: &str, shape: &str) -> [usize; 2] {
    let query = format!("QUERY @t:[{relation}\t$p] NOCONTENT DIALECT 2 PARAMS 2 p {}", shape.replace(' ', "\t"));
    let reply = fixture.run(profile, "SEARCH", &query);
    let loads = reply.split_once("Loader Counter=").map_or("0", |(_, rest)| rest);
    [&reply[..], loads].map(|text| text.split(' ').find_map(|word| word.parse().ok()).expect(&reply))
}

#[test]
fn a_search_among_many_shapes_loads_no_document_and_tests_few() {
    for system in ["FLAT", "SPHERICAL"] {
        let mut fixture = Fixture::new(&format!("SCHEMA t GEOSHAPE {system}"));
        for at in 0..3_400 {
            fixture.set(&at.to_string(), &[("t", &square(f64::from(at % 68 - 34), f64::from(at / 68 - 25), 0.9))]);
        }
        fixture.documents = fixture.documents.clone_with_new_segment(&fixture.index, |_| true);
        // Testing all shapes takes more than 4,000,000.
        for (relation, shape, count, work_max) in [
            ("CONTAINS", "POINT(7.5 3.5)".into(), 1, 50_000),
            ("INTERSECTS", square(-0.5, -0.5, 1.0), 4, 110_000),
            ("WITHIN", square(10.95, 10.95, 2.0), 4, 110_000),
            ("DISJOINT", "POINT(7.5 3.5)".into(), 3_399, 250_000),
        ] {
            fixture.work_max = work_max;
            assert_eq!(count_and_loads(&fixture, relation, &shape), [count, 0], "{system} {relation}");
        }
    }
}

#[test]
fn boxes_lose_no_shape_at_any_scale_or_place() {
    let places = [
        ("FLAT", [0.0, 0.0], 9.0),
        ("FLAT", [1e12, -1e12], 9.0),
        ("FLAT", [0.0, 0.0], 1e60),
        ("FLAT", [0.0, 0.0], 1e-60),
    ];
    let on_sphere =
        [("SPHERICAL", [180.0, 0.0], 40.0), ("SPHERICAL", [0.0, 80.0], 4.0), ("SPHERICAL", [13.4, 52.5], 1e-5)];
    for (system, [east, north], scale) in places.into_iter().chain(on_sphere) {
        let shape = |seed: u64| {
            // A coarse grid makes shapes touch.
            let [x, y, side] = [0, 1, 2].map(|at| (f64::from(noise(3 * seed + at)) * 4.0).round() / 4.0 * scale);
            let (x, y) = (east + x, north + y);
            if seed.is_multiple_of(4) { format!("POINT({x} {y})") } else { square(x, y, side) }
        };
        let mut fixture = Fixture::new(&format!("ON JSON SCHEMA $.t AS t GEOSHAPE {system}"));
        for seed in 0..24 {
            let second = [shape(seed + 100), "invalid".into(), "invalid".into()];
            fixture.set_json(
                &seed.to_string(),
                &format!(r#"{{"t":["{}","{}"]}}"#, shape(seed), second[seed as usize % 3]),
            );
        }
        let indexed = fixture.documents.clone_with_new_segment(&fixture.index, |_| true);
        // With a limit, the fixture builds no segments of its own.
        fixture.work_max -= 1;
        let run = |fixture: &Fixture| {
            Vec::from_iter((0..5).flat_map(|seed| RELATIONS.map(|relation| find(fixture, relation, &shape(7 * seed)))))
        };
        let scanned = run(&fixture);
        fixture.documents = indexed;
        assert_eq!(run(&fixture), scanned, "{system} {scale}");
        assert!(
            scanned.iter().filter(|reply| reply.starts_with(|it| ('1'..='9').contains(&it))).count() > 6,
            "{scanned:?}"
        );
    }
}

#[test]
fn shapes_combine_with_other_clauses() {
    let mut fixture = Fixture::new("SCHEMA t GEOSHAPE FLAT INDEXMISSING w TEXT");
    for (at, key) in ('a'..='i').enumerate() {
        fixture.set(&key.to_string(), &[("t", &square(at as f64, 0.0, 1.0)), ("w", ["cat", "dog"][at % 2])]);
    }
    fixture.set("j", &[("w", "dog")]);
    fixture.set("k", &[("t", "POLYGON((50 50,52 52,52 50,50 52))")]);
    for (query, expected) in [
        ("@t:[INTERSECTS $p] do*", "1 b"),
        ("-@t:[DISJOINT $p]", "4 a b j k"),
        ("@t:[INTERSECTS $p] | ismissing(@t)", "3 a b j"),
    ] {
        assert_eq!(fixture.search(query, "NOCONTENT PARAMS 2 p POINT(1\t1)"), expected, "{query}");
    }
}

#[test]
fn indexing_gives_up_the_validation_of_a_long_jagged_shape() {
    // The boxes of all edges meet, so a validation takes quadratic time. The text has more than 250,000 bytes.
    let teeth = String::from_iter((0..12_000).map(|at| format!("{at} 0,{} 100000,", at + 100_000)));
    let fixture = Fixture::with("SCHEMA t GEOSHAPE FLAT", &[&format!("POLYGON(({teeth}200000 -9,0 -9,0 0))")]);
    let documents = fixture.documents.index_view_with_budget(&fixture.index, 150_000_000, usize::MAX);
    let mut builder = SegmentBuilder::new(&fixture.index, 0, &documents).unwrap();
    documents.visit(&mut |document| builder.add(document, None)).unwrap();
}

#[test]
fn the_postings_of_shapes_count_towards_the_limit_of_a_document() {
    let mut fixture = Fixture::new("ON JSON SCHEMA $.t AS t GEOSHAPE FLAT");
    fixture.set_json("a", &format!(r#"{{"t":[{}]}}"#, vec![r#""POINT(1.00000 1.00000)""#; 66_000].join(",")));
    let documents = fixture.documents.index_view(&fixture.index);
    let mut builder = SegmentBuilder::new(&fixture.index, 0, &documents).unwrap();
    assert!(documents.visit(&mut |document| builder.add(document, None)).is_err());
}
