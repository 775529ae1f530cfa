//! Reads that travel as commands. Node 3 has no replica, and node 1 leads all ranges.

use super::spread::cut_cluster;
use super::*;

scenarios! {
    the_replies_of_two_ranges_are_of_one_moment: ReadWithoutStamp;
}

/// Node 3 has heard the latest stamps when it begins this request. Returns its steps, which are withheld.
fn steps_of(cluster: &mut Cluster, lines: &str) -> Vec<Step> {
    run(cluster, 1, "MSET a 0 k 0 z 0");
    cluster.pass(10);
    run(cluster, 3, "MGET a k z");
    withhold_steps(cluster);
    begin(cluster, 3, lines);
    take_steps(cluster)
}

fn the_replies_of_two_ranges_are_of_one_moment(cluster: &mut Cluster) {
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
