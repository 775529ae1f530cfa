//! The cluster's events in words.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_config::identity::node_text;
use dstore_node::{ClusterEvent, Cut, EventKind, Reason, Viewer};
use dstore_rpc::NodeId;
use dstore_storage::date::time;
use indicatif::HumanDuration;

use crate::pages::key_names;

/// A sentence names so many nodes, and counts the others.
const NAMED_MAX: usize = 5;

/// The sentence about one event. It names only a key that the user may see.
pub(super) fn of_one(event: &ClusterEvent, viewer: &Viewer) -> String {
    let ClusterEvent { range, serial, version, previous_version, .. } = event;
    let node = node_name(event);
    match event.kind() {
        EventKind::Joined => format!("Node {node} joined the cluster."),
        EventKind::Started => format!("Node {node} started, with version {version}."),
        EventKind::VersionChanged => format!("Node {node} started with version {version}, after {previous_version}."),
        EventKind::Unreachable | EventKind::Reachable | EventKind::QuorumLost | EventKind::QuorumRegained => {
            of_observers(&[event], event)
        }
        EventKind::Leader => format!("Node {node} became the leader of range {range}, in term {serial}."),
        EventKind::Draining => format!("Node {node} began to hand its ranges to other nodes."),
        EventKind::Split => format!("Range {range} was split off{}.", at_key(event, viewer)),
        EventKind::Moved => format!("Range {range} {}, because {}.", movement(event), cause(event.reason())),
        EventKind::Repaired => format!("Range {range} was repaired: it {}.", movement(event)),
        EventKind::Merged => format!("Range {range} was merged into the range before it{}.", at_key(event, viewer)),
        EventKind::Removed => format!("Node {node} left the cluster."),
        EventKind::Finalized => format!("The upgrade is final: the cluster has feature level {serial}."),
        EventKind::Backup => format!("A backup is complete. It has the data of {}.", utc(*serial)),
        EventKind::ArchiveGap => format!("The archive has a gap from {} to {}.", utc(*serial), utc(event.until_ms)),
    }
}

/// The summary of events of one kind, oldest first; none unless there are several.
pub(super) fn of_several(events: &[&ClusterEvent]) -> Option<String> {
    let [_, .., last] = events else { return None };
    let count = events.len();
    let subjects = || nodes(events.iter().map(|event| event.node));
    let ranges = || plural(BTreeSet::from_iter(events.iter().map(|event| event.range)).len(), "range");
    Some(match last.kind() {
        EventKind::Joined => format!("The cluster gained {}.", subjects()),
        EventKind::Started if BTreeSet::from_iter(events.iter().map(|event| event.node)).len() == count => {
            format!("{count} nodes started.")
        }
        EventKind::Started => format!("{count} starts of {}.", subjects()),
        EventKind::VersionChanged => format!("{count} changes of version at {}, last to {}.", subjects(), last.version),
        EventKind::Unreachable | EventKind::Reachable | EventKind::QuorumLost | EventKind::QuorumRegained => {
            of_observers(events, last)
        }
        EventKind::Leader => format!("{count} changes of leader in {}, to {}.", ranges(), subjects()),
        EventKind::Draining => format!("{count} drains began, of {}.", subjects()),
        EventKind::Split => format!("{count} ranges were split off."),
        EventKind::Moved => format!("{count} moves of {}{}.", ranges(), ends(events)),
        EventKind::Repaired => format!("{count} repairs of {}{}.", ranges(), ends(events)),
        EventKind::Merged => format!("{count} ranges were merged into their neighbours."),
        EventKind::Removed => format!("The cluster gave up {}.", subjects()),
        EventKind::Finalized => format!("{count} upgrades are final, the last to feature level {}.", last.serial),
        EventKind::Backup => format!("{count} backups are complete."),
        EventKind::ArchiveGap => format!("The archive has {count} new gaps."),
    })
}

/// The sentence about a loss or a return, which each of its observers has reported.
fn of_observers(events: &[&ClusterEvent], last: &ClusterEvent) -> String {
    let mut reports: BTreeMap<u64, usize> = BTreeMap::new();
    for event in events {
        *reports.entry(event.observer).or_default() += 1;
    }
    let observers = nodes(reports.keys().copied());
    let times = reports.values().max().filter(|times| **times > 1).map(|times| format!(", {times} times"));
    let after = format!(", after {}", HumanDuration(Duration::from_millis(last.at_ms.saturating_sub(last.serial))));
    let (repeated, ended) = (times.as_deref().unwrap_or_default(), times.as_deref().unwrap_or(&after));
    match last.kind() {
        EventKind::Unreachable => format!("Node {} became unreachable from {observers}{repeated}.", node_name(last)),
        EventKind::Reachable => format!("Node {} was reachable again from {observers}{ended}.", node_name(last)),
        EventKind::QuorumLost => {
            let others = usize::try_from(last.other_ranges).ok().filter(|others| *others > 0);
            let others = others.map(|others| format!(" and {}", plural(others, "other"))).unwrap_or_default();
            format!("Quorum lost: {observers} found no leader for range {}{others}{repeated}.", last.range)
        }
        _ => format!("Quorum regained: {observers} found a leader for every range{ended}."),
    }
}

fn at_key(event: &ClusterEvent, viewer: &Viewer) -> String {
    match &event.cut {
        Some(Cut { db, name }) if !viewer.may_see(*db, name) => format!(", at a key {}", key_names::HIDDEN),
        Some(Cut { db: 0, name }) => format!(", at the key \"{}\"", key_names::text(name)),
        Some(Cut { db, name }) => format!(", at the key \"{}\" of db{db}", key_names::text(name)),
        None => String::new(),
    }
}

fn movement(event: &ClusterEvent) -> String {
    let [from, to] = [&event.from, &event.to].map(|ids| nodes(ids.iter().copied()));
    match (event.from.is_empty(), event.to.is_empty()) {
        (true, _) => format!("got a copy on {to}"),
        (_, true) => format!("dropped its copy on {from}"),
        _ => format!("moved from {from} to {to}"),
    }
}

/// The nodes that have lost replicas, and those that have gained some.
fn ends(events: &[&ClusterEvent]) -> String {
    let end = |word: &str, ids: fn(&ClusterEvent) -> &[u64]| {
        let ids = Vec::from_iter(events.iter().flat_map(|event| ids(event)).copied());
        if ids.is_empty() { String::new() } else { format!(", {word} {}", nodes(ids)) }
    };
    end("from", |event| &event.from) + &end("to", |event| &event.to)
}

fn cause(reason: Reason) -> &'static str {
    match reason {
        Reason::Copies => "it had too few or too many copies",
        Reason::Repair => "a node was dead",
        Reason::Drain => "a node was being removed",
        Reason::Place => "a copy was in the wrong place",
        Reason::Balance => "a node held too much",
        Reason::Load => "a node served too much",
        Reason::Size => "it was too large",
        Reason::Merge => "it was to merge with its neighbour",
        Reason::Operator => "an operator asked for it",
    }
}

fn short(node: u64) -> String {
    node_text(NodeId(node))[..4].to_owned()
}

/// The node that an event is about, with its address.
fn node_name(event: &ClusterEvent) -> String {
    if event.address.is_empty() { short(event.node) } else { format!("{} ({})", short(event.node), event.address) }
}

/// For example "nodes 4be1, 77a0 and c3d9".
fn nodes(ids: impl IntoIterator<Item = u64>) -> String {
    let ids = BTreeSet::from_iter(ids);
    let mut names = Vec::from_iter(ids.iter().copied().take(NAMED_MAX).map(short));
    names.extend((ids.len() > NAMED_MAX).then(|| format!("{} more", ids.len() - NAMED_MAX)));
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { format!("node {last}") } else { format!("nodes {} and {last}", names.join(", ")) }
}

fn plural(count: usize, word: &str) -> String {
    format!("{count} {word}{}", if count == 1 { "" } else { "s" })
}

/// As `dstore restore` and `dstore undo` take it.
fn utc(ms: u64) -> String {
    format!("{} UTC", time(ms))
}
