//! Reads that travel as commands. Node 3 has no replica, and node 1 leads all ranges.

use super::spread::cut_cluster;
use super::*;

/// Node 3 has heard the latest stamps when it begins this request. Returns its steps, which are withheld.
fn steps_of(cluster: &mut Cluster, lines: &str) -> Vec<Step> {
    run(cluster, 1, "MSET a 0 k 0 z 0");
    cluster.pass(10);
    run(cluster, 3, "MGET a k z");
    withhold_steps(cluster);
    begin(cluster, 3, lines);
    take_steps(cluster)
}

#[test]
fn the_replies_of_two_ranges_are_of_one_moment() {
    let cluster = &mut cut_cluster();
    let steps = steps_of(cluster, "MGET a z");
    deliver(cluster, 1, &steps[..1]);
    run(cluster, 1, "MSET a 1 z 1");
    cluster.pass(5);
    heal(cluster);
    deliver(cluster, 1, &steps[1..]);
    assert_eq!(replies(cluster, 3, 1), ["*2 $1 1 $1 1"]);
}

#[test]
fn an_uncontended_read_takes_one_round_trip() {
    let cluster = &mut cut_cluster();
    for (lines, expected) in [
        ("MGET z b a k", "*4 $1 0 $-1 $1 0 $1 0"),
        ("EXISTS a z y z", ":3"),
        ("GET a; STRLEN z; TYPE k; GET b; GET z", "$1 0 | :1 | +string | $-1 | $1 0"),
    ] {
        let steps = steps_of(cluster, lines);
        assert!(!steps.is_empty() && steps.iter().all(|step| matches!(step.action, Some(Action::Read(_)))), "{lines}");
        deliver(cluster, 1, &steps);
        assert_eq!(cluster.take_replies(3).join(" | "), expected);
        assert!(take_steps(cluster).is_empty(), "{lines}");
        heal(cluster);
    }
}

/// The numbers of commands and of listed keys in each step.
fn sizes(steps: &[Step]) -> Vec<(usize, usize)> {
    let size = |step: &Step| match &step.action {
        Some(Action::Read(reads)) => (reads.commands.len(), reads.strings.iter().flat_map(|keys| keys.iter()).count()),
        other => panic!("{other:?}"),
    };
    steps.iter().map(size).collect()
}

#[test]
fn the_keys_of_get_and_mget_travel_in_one_list() {
    let cluster = &mut cut_cluster();
    let steps = steps_of(cluster, "MGET a z b; GET z; GET a; STRLEN z");
    assert_eq!(sizes(&steps), [(0, 3), (1, 2)]);
    deliver(cluster, 1, &steps);
    assert_eq!(cluster.take_replies(3), ["*3 $1 0 $1 0 $-1", "$1 0", "$1 0", ":1"]);
}

#[test]
fn a_listed_key_may_hold_anything() {
    let (cluster, long) = (&mut cut_cluster(), "x".repeat(100 << 10));
    run(cluster, 1, &format!("RPUSH list 1; SET b {long}; SET c 1 PX 1; SETRANGE d 0 {long}{long}{long}"));
    let steps = steps_of(cluster, "MGET list b c z");
    deliver(cluster, 1, &steps);
    assert!(cluster.take_replies(3) == [format!("*4 $-1 ${} {long} $-1 $1 0", long.len())]);
    heal(cluster);
    assert!(run(cluster, 3, "GET a; GET z; GET list").starts_with("-WRONGTYPE"));
    assert_eq!(run(cluster, 3, "HELLO 3; MGET y a"), "*2 _ $1 0");
    // One value, and then all values together, exceed the limit of an answer.
    assert_eq!(run(cluster, 3, "MGET d z").matches('x').count(), 3 * long.len());
    assert_eq!(run(cluster, 3, "MGET b b b b b z").matches('x').count(), 5 * long.len());
}
