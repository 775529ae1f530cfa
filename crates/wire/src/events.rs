//! [`ClusterEvents`]: what has happened to the cluster, for the web console; and [`EventReport`], by which every node has a copy of that.
//!
//! Several nodes observe the same event, and give it the same identity. So copies merge in any order, and the earliest report wins.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message as _;

use crate::overview::Cut;
use crate::placement::Reason;

/// The events that are kept of each kind. So a storm of elections does not push out the loss of the node that caused it.
pub const EVENTS_OF_KIND_MAX: usize = 500;

/// No node makes a larger event. The longest have an address, or the name of a key.
const EVENT_BYTES_MAX: usize = 768;

/// Events from further in the future are ignored: their node's clock is wrong.
const AHEAD_MS_MAX: u64 = 60_000;

/// What has happened. Each kind names its [`ClusterEvent::serial`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum EventKind {
    /// `node` was added to the cluster.
    Joined = 0,
    /// `node` has started. The serial is its incarnation.
    Started = 1,
    /// At that start, it has changed from `previous_version` to `version`.
    VersionChanged = 2,
    /// `observer` has lost its connection to `node`. The serial is the time of the loss.
    Unreachable = 3,
    /// It has the connection again. The serial is the same.
    Reachable = 4,
    /// `observer` finds no leader for `range`, and for `other_ranges`. The serial is the time at which it noticed.
    QuorumLost = 5,
    /// `node` leads `range`. The serial is the term.
    Leader = 6,
    /// All ranges of `observer` have a leader again. The serial is that of the loss.
    QuorumRegained = 7,
    /// The drain of `node` has begun. The serial is its time.
    Draining = 8,
    /// `range` was split off at `cut`.
    Split = 9,
    /// Replicas of `range` have moved `from` some nodes `to` others, for `reason`. The serial is the time of the assignment.
    Moved = 10,
    /// The same, because a node was dead.
    Repaired = 11,
    /// `range`, which began at `cut`, was merged into its left neighbour.
    Merged = 12,
    /// `node` was removed from the cluster.
    Removed = 13,
    /// An upgrade is final. The serial is the new feature level.
    Finalized = 14,
    /// A backup is complete. The serial is the time of its state.
    Backup = 15,
    /// The archive lacks the time from the serial to `until_ms`.
    ArchiveGap = 16,
}

/// An event. [`EventKind`] says which fields it uses. Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClusterEvent {
    /// What has happened. With `node`, `observer`, `range` and `serial`, it is the event's identity.
    #[prost(enumeration = "EventKind", tag = "1")]
    pub kind: i32,
    /// The node that it is about.
    #[prost(fixed64, tag = "2")]
    pub node: u64,
    /// The node that reports it, if other nodes may disagree.
    #[prost(fixed64, tag = "3")]
    pub observer: u64,
    /// The range that it is about.
    #[prost(uint64, tag = "4")]
    pub range: u64,
    /// Distinguishes events that agree in the fields above.
    #[prost(uint64, tag = "5")]
    pub serial: u64,
    /// When it was first noticed.
    #[prost(uint64, tag = "6")]
    pub at_ms: u64,
    /// The address of `node` at that time.
    #[prost(string, tag = "7")]
    pub address: String,
    /// The node's version and its highest feature level, in words.
    #[prost(string, tag = "8")]
    pub version: String,
    /// The same before its start.
    #[prost(string, tag = "9")]
    pub previous_version: String,
    /// The range's first key, unless that is long.
    #[prost(message, optional, tag = "10")]
    pub cut: Option<Cut>,
    /// The nodes that no longer have a replica.
    #[prost(fixed64, repeated, tag = "11")]
    pub from: Vec<u64>,
    /// The nodes that have a new replica.
    #[prost(fixed64, repeated, tag = "12")]
    pub to: Vec<u64>,
    /// Why the replicas have moved.
    #[prost(enumeration = "Reason", tag = "13")]
    pub reason: i32,
    /// The number of further ranges without a leader.
    #[prost(uint64, tag = "14")]
    pub other_ranges: u64,
    /// The end of a gap.
    #[prost(uint64, tag = "15")]
    pub until_ms: u64,
}

impl ClusterEvent {
    /// An event of a kind, without any other field.
    pub fn of(kind: EventKind) -> ClusterEvent {
        ClusterEvent { kind: kind.into(), ..ClusterEvent::default() }
    }

    /// Its identity among the events of its kind.
    fn id(&self) -> [u64; 4] {
        [self.node, self.observer, self.range, self.serial]
    }
}

/// The events in a node's [`HistoryReport`](crate::history::HistoryReport).
#[derive(Clone, PartialEq, prost::Message)]
pub struct EventReport {
    /// The events that the sender has observed since its last report.
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<ClusterEvent>,
    /// The number of events that it has reported since its start, these included. A receiver notices a lost report by that.
    #[prost(uint64, tag = "2")]
    pub total: u64,
    /// Whether `events` are instead all that the sender keeps.
    #[prost(bool, tag = "3")]
    pub is_complete: bool,
    /// The node from which the sender wants a complete report; 0 for none.
    #[prost(fixed64, tag = "4")]
    pub wanted_from: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct ClusterEvents {
    /// The events of each kind, oldest first.
    by_kind: BTreeMap<EventKind, Vec<Arc<ClusterEvent>>>,
}

impl ClusterEvents {
    /// Adds an event, unless it is invalid, or known with the same or an earlier time. Returns whether it was added.
    pub fn add(&mut self, now_ms: u64, event: ClusterEvent) -> bool {
        // A later release may have more kinds.
        let Ok(kind) = EventKind::try_from(event.kind) else { return false };
        if event.at_ms > now_ms + AHEAD_MS_MAX || event.encoded_len() > EVENT_BYTES_MAX {
            return false;
        }
        let events = self.by_kind.entry(kind).or_default();
        match events.iter().position(|known| known.id() == event.id()) {
            Some(place) if events[place].at_ms <= event.at_ms => return false,
            Some(place) => drop(events.remove(place)),
            None => {}
        }
        let place = events.partition_point(|known| (known.at_ms, known.id()) < (event.at_ms, event.id()));
        events.insert(place, Arc::new(event));
        events.drain(..events.len().saturating_sub(EVENTS_OF_KIND_MAX));
        true
    }

    /// All events, by kind and then oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<ClusterEvent>> {
        self.by_kind.values().flatten()
    }

    /// The newest events that fit into a message of about `bytes_max`.
    pub fn newest(&self, bytes_max: usize) -> Vec<ClusterEvent> {
        let mut all = Vec::from_iter(self.iter());
        all.sort_by_key(|event| std::cmp::Reverse(event.at_ms));
        let mut bytes = 0;
        let fitting = all.into_iter().take_while(|event| {
            bytes += event.encoded_len();
            bytes <= bytes_max
        });
        fitting.map(|event| ClusterEvent::clone(event)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64, at_ms: u64) -> ClusterEvent {
        ClusterEvent { serial: term, at_ms, ..ClusterEvent::of(EventKind::Leader) }
    }

    #[test]
    fn the_earliest_report_of_an_event_wins_and_invalid_ones_are_ignored() {
        let mut events = ClusterEvents::default();
        let added =
            [(1, 50), (2, 40), (1, 60), (1, 50), (1, 30)].map(|(term, at_ms)| events.add(0, leader(term, at_ms)));
        assert_eq!(added, [true, true, false, false, true]);
        assert!(!events.add(0, leader(3, u64::MAX)));
        assert!(!events.add(0, ClusterEvent { kind: 99, ..leader(3, 0) }));
        assert!(!events.add(0, ClusterEvent { address: "a".repeat(EVENT_BYTES_MAX), ..leader(3, 0) }));
        assert_eq!(events.newest(usize::MAX), [leader(2, 40), leader(1, 30)]);
        assert_eq!(events.newest(leader(2, 40).encoded_len()), [leader(2, 40)]);
    }

    #[test]
    fn a_storm_pushes_out_only_older_events_of_its_kind() {
        let mut events = ClusterEvents::default();
        events.add(0, ClusterEvent::of(EventKind::Unreachable));
        for term in 1..=2000 {
            events.add(term, leader(term, term));
        }
        assert_eq!(events.iter().count(), 1 + EVENTS_OF_KIND_MAX);
        assert_eq!(Vec::from_iter(events.iter().take(2).map(|event| event.at_ms)), [0, 1501]);
    }
}
