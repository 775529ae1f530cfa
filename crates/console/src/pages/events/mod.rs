//! [`Events`]: what has happened to the cluster, newest first and a few rows at a time. Similar events that follow each other share a row.

mod sentences;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dstore_node::{ClusterEvent, EventKind, Viewer};
use serde::Serialize;

/// The rows in one answer, and the events that a row lists.
const ROWS_MAX: usize = 10;
const DETAILS_MAX: usize = 20;

/// Both ends of a connection notice its loss, or its return, within this time.
const MUTUAL_WITHIN_MS: u64 = 5000;

/// See the [module](self).
#[derive(Serialize)]
pub(super) struct Events {
    rows: Vec<Row>,
    /// The number of all rows, of those before the first one here, and of those on a full page.
    count: usize,
    skipped: usize,
    rows_max: usize,
}

#[derive(Serialize)]
struct Row {
    /// The times of its first and of its last event.
    first_ms: u64,
    last_ms: u64,
    /// Whether it reports a failure.
    is_trouble: bool,
    text: String,
    /// Its newest events, if `text` only sums them up; and the number of the others.
    details: Vec<Detail>,
    omitted: usize,
}

#[derive(Serialize)]
struct Detail {
    at_ms: u64,
    text: String,
}

/// Events of one kind, oldest first. It is never empty.
struct Group<'a>(Vec<&'a ClusterEvent>);

impl<'a> Group<'a> {
    fn last(&self) -> &'a ClusterEvent {
        self.0[self.0.len() - 1]
    }
}

impl Events {
    pub(super) fn new(events: &[Arc<ClusterEvent>], viewer: &Viewer, skipped: u64) -> Events {
        let mut groups = groups(without_repetitions(events));
        // A node notices a cause and its effects at the same time, and the kinds are in that order.
        groups.sort_by_key(|group| Reverse((group.last().at_ms, group.last().kind)));
        let last_page = groups.len().saturating_sub(1) / ROWS_MAX * ROWS_MAX;
        let skipped = skipped.min(last_page as u64) as usize;
        let rows = groups[skipped..].iter().take(ROWS_MAX).map(|group| row(group, viewer)).collect();
        Events { rows, count: groups.len(), skipped, rows_max: ROWS_MAX }
    }
}

fn row(group: &Group<'_>, viewer: &Viewer) -> Row {
    let last = group.last();
    let (text, listed) = match sentences::of_several(&group.0) {
        Some(summary) if is_by_observer(last) => (summary, &[][..]),
        Some(summary) => (summary, &group.0[..]),
        None => (sentences::of_one(last, viewer), &[][..]),
    };
    let detail = |event: &&ClusterEvent| Detail { at_ms: event.at_ms, text: sentences::of_one(event, viewer) };
    Row {
        first_ms: group.0[0].at_ms,
        last_ms: last.at_ms,
        is_trouble: matches!(last.kind(), EventKind::Unreachable | EventKind::QuorumLost | EventKind::ArchiveGap),
        text,
        details: listed.iter().rev().take(DETAILS_MAX).map(detail).collect(),
        omitted: listed.len().saturating_sub(DETAILS_MAX),
    }
}

/// Whether each node that notices the event reports it on its own.
fn is_by_observer(event: &ClusterEvent) -> bool {
    event.observer != 0
}

/// Leaves out the events that another one tells too: a start with a new version, and one end's view of a connection.
fn without_repetitions(events: &[Arc<ClusterEvent>]) -> Vec<&ClusterEvent> {
    let of_kind = |kind| events.iter().map(|event| &**event).filter(move |event| event.kind() == kind);
    let changes = BTreeSet::from_iter(of_kind(EventKind::VersionChanged).map(|event| (event.node, event.serial)));
    let [losses, returns] = [EventKind::Unreachable, EventKind::Reachable].map(|kind| {
        let mut by_node: BTreeMap<u64, Vec<&ClusterEvent>> = BTreeMap::new();
        for event in of_kind(kind) {
            by_node.entry(event.node).or_default().push(event);
        }
        by_node
    });
    let is_repetition = |event: &ClusterEvent| match event.kind() {
        EventKind::Started => changes.contains(&(event.node, event.serial)),
        EventKind::Unreachable => is_minority_view(event, &losses),
        EventKind::Reachable => is_minority_view(event, &returns),
        _ => false,
    };
    events.iter().map(|event| &**event).filter(|event| !is_repetition(event)).collect()
}

/// A node that is cut off reports all others as unreachable. Of two nodes that report each other, the one that more nodes report is named.
fn is_minority_view(event: &ClusterEvent, by_node: &BTreeMap<u64, Vec<&ClusterEvent>>) -> bool {
    let about = |node: u64| {
        let all = by_node.get(&node).into_iter().flatten();
        all.filter(|other| other.at_ms.abs_diff(event.at_ms) <= MUTUAL_WITHIN_MS)
    };
    about(event.observer).any(|other| other.observer == event.node)
        && (about(event.node).count(), event.node) < (about(event.observer).count(), event.observer)
}

fn groups(mut events: Vec<&ClusterEvent>) -> Vec<Group<'_>> {
    // What happens to one node's connections has a row of its own.
    let topic = |event: &ClusterEvent| (event.kind, if is_by_observer(event) { event.node } else { 0 });
    events.sort_by_key(|event| (topic(event), event.at_ms));
    let follows = |one: &&ClusterEvent, next: &&ClusterEvent| {
        topic(one) == topic(next) && next.at_ms - one.at_ms <= pause_ms_max(one.kind())
    };
    events.chunk_by(follows).map(|group| Group(group.to_vec())).collect()
}

/// A longer pause between two events begins a new row. Ranges are copied and cut one after another, which takes minutes.
fn pause_ms_max(kind: EventKind) -> u64 {
    let is_slow = matches!(kind, EventKind::Split | EventKind::Merged | EventKind::Moved | EventKind::Repaired);
    if is_slow { 120_000 } else { 15_000 }
}
