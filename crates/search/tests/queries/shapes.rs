//! GEOSHAPE: shapes that touch, the sphere, and invalid shapes.

use std::collections::BTreeSet;

use dstore_search::SHAPE_POINTS_MAX;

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
