//! The list of the cluster's events.

use dstore_node::{ClusterEvent, Cut, EventKind, Reason};

use super::*;

const A: u64 = 0xaaaa << 48;
const B: u64 = 0xbbbb << 48;
const C: u64 = 0xcccc << 48;

fn at(second: u64, kind: EventKind) -> ClusterEvent {
    ClusterEvent { at_ms: 1000 * second, ..ClusterEvent::of(kind) }
}

/// A loss at second 100, or its end.
fn link(second: u64, kind: EventKind, (observer, node): (u64, u64)) -> ClusterEvent {
    ClusterEvent { observer, node, serial: 100_000, ..at(second, kind) }
}

fn listed(query: &str, events: &[ClusterEvent]) -> Value {
    let events = || events.iter().cloned().map(Arc::new).collect();
    watch(&[0], query, |_| ClusterOverview { events: events(), ..cluster() })["events"].take()
}

fn texts(rows: &Value) -> Vec<&str> {
    rows.as_array().unwrap().iter().map(|row| row["text"].as_str().unwrap()).collect()
}

#[test]
fn a_node_that_was_cut_off_is_named_and_the_nodes_that_it_missed_are_not() {
    let links = [(A, C), (B, C), (C, A), (C, B)];
    let mut events = Vec::from(links.map(|ends| link(100, EventKind::Unreachable, ends)));
    events.extend(links.map(|ends| link(130, EventKind::Reachable, ends)));
    events.push(ClusterEvent { node: A, address: "a:1".to_owned(), range: 1, serial: 4, ..at(100, EventKind::Leader) });
    events.push(ClusterEvent { observer: C, other_ranges: 2, ..at(103, EventKind::QuorumLost) });
    events.push(ClusterEvent { observer: C, serial: 103_000, ..at(131, EventKind::QuorumRegained) });
    let expected = [
        "Quorum regained: node cccc found a leader for every range, after 28 seconds.",
        "Node cccc was reachable again from nodes aaaa and bbbb, after 30 seconds.",
        "Quorum lost: node cccc found no leader for range 0 and 2 others.",
        "Node aaaa (a:1) became the leader of range 1, in term 4.",
        "Node cccc became unreachable from nodes aaaa and bbbb.",
    ];
    let rows = &listed("", &events)["rows"];
    assert_eq!(texts(rows), expected);
    assert_eq!([0, 1, 2, 3, 4].map(|row| rows[row]["is_trouble"] == true), [false, false, true, false, true]);
}

#[test]
fn two_dead_nodes_have_a_row_each_and_a_flapping_one_has_one() {
    let mut events = vec![link(100, EventKind::Unreachable, (A, B))];
    events.extend((100..200).step_by(10).map(|second| link(second, EventKind::Unreachable, (A, C))));
    let expected =
        ["Node cccc became unreachable from node aaaa, 10 times.", "Node bbbb became unreachable from node aaaa."];
    assert_eq!(texts(&listed("", &events)["rows"]), expected);
}

#[test]
fn starts_are_counted_as_nodes_unless_one_has_started_again() {
    let row = |nodes: [u64; 2]| {
        let start = |place: usize| ClusterEvent {
            node: nodes[place],
            serial: place as u64,
            ..at(100 + place as u64, EventKind::Started)
        };
        listed("", &[start(0), start(1)])["rows"][0]["text"].take()
    };
    assert_eq!([row([A, B]), row([A, A])], ["2 nodes started.", "2 starts of node aaaa."]);
}

#[test]
fn a_storm_is_one_row_with_its_newest_events() {
    let leader = |range: u64| ClusterEvent { node: A, range: range % 250, ..at(100 + range / 100, EventKind::Leader) };
    let repair = |range: u64| ClusterEvent { range, from: vec![C], to: vec![B], ..at(60 * range, EventKind::Repaired) };
    let events = Vec::from_iter((0..500).map(leader).chain((5..8).map(repair)));
    let rows = &listed("", &events)["rows"];
    let expected =
        ["3 repairs of 3 ranges, from node cccc, to node bbbb.", "500 changes of leader in 250 ranges, to node aaaa."];
    assert_eq!(texts(rows), expected);
    assert_eq!(texts(&rows[0]["details"])[0], "Range 7 was repaired: it moved from node cccc to node bbbb.");
    assert_eq!(
        ["first_ms", "last_ms", "omitted"].map(|name| rows[1][name].as_u64()),
        [100_000, 104_000, 480].map(Some)
    );
}

#[test]
fn rows_come_in_pages_and_name_only_keys_that_the_user_may_read() {
    let split = |range: u64| {
        let name = if range == 25 { &b"app:<b>\xff"[..] } else { b"secret" };
        ClusterEvent { range, cut: Some(Cut { db: 0, name: name.into() }), ..at(1000 * range, EventKind::Split) }
    };
    let mut events = Vec::from_iter((1..=25).map(split));
    events.push(ClusterEvent { range: 99, at_ms: events[22].at_ms, ..events[0].clone() });
    let first = listed("", &events);
    let expected =
        [r#"Range 25 was split off, at the key "app:<b>\xff"."#, "Range 24 was split off, at a key (hidden from you)."];
    assert_eq!(texts(&first["rows"])[..2], expected);
    assert!(first["count"] == 25 && first["rows"][2]["details"][1].is_object(), "{first}");
    assert!(!first.to_string().contains("secret"), "{first}");
    let last = listed("events_skip=18446744073709551615", &events);
    assert_eq!((texts(&last["rows"]).len(), &last["skipped"]), (5, &20.into()));
}

#[test]
fn upgrades_moves_and_backups_are_told_in_words() {
    let start = |kind| ClusterEvent { node: A, serial: 2, version: "2".to_owned(), ..at(1, kind) };
    let events = [
        start(EventKind::Started),
        ClusterEvent { previous_version: "1".to_owned(), ..start(EventKind::VersionChanged) },
        ClusterEvent { serial: 18, ..at(2, EventKind::Finalized) },
        ClusterEvent { range: 3, to: vec![B], reason: Reason::Copies.into(), ..at(3, EventKind::Moved) },
        ClusterEvent { serial: 1000, ..at(4, EventKind::Backup) },
        ClusterEvent { serial: 1000, until_ms: 2500, ..at(5, EventKind::ArchiveGap) },
    ];
    let expected = [
        "The archive has a gap from 1970-01-01 00:00:01.000 UTC to 1970-01-01 00:00:02.500 UTC.",
        "A backup is complete. It has the data of 1970-01-01 00:00:01.000 UTC.",
        "Range 3 got a copy on node bbbb, because it had too few or too many copies.",
        "The upgrade is final: the cluster has feature level 18.",
        "Node aaaa started with version 2, after 1.",
    ];
    assert_eq!(texts(&listed("", &events)["rows"]), expected);
}
