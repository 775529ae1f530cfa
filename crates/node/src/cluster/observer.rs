//! [`Observer`]: finds the cluster's events for the web console, by comparing this node's view with that of a second ago.
//!
//! It only reads. A node that catches up on the system range would take old changes for new ones, so it compares only views that are
//! current and close in time.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_range::{METADATA_RANGE, SYSTEM_RANGE};
use dstore_storage::{LogIndex, RangeId, Term};
use dstore_wire::Now;
use dstore_wire::dates::BackupTimes;
use dstore_wire::events::{ClusterEvent, EventKind};
use dstore_wire::messages::{Descriptor, NodeRecord};
use dstore_wire::placement::{Assignment, Reason};

use super::membership::{Registry, reachable};
use super::store::Store;
use super::{Controller, backup_times};
use crate::NodeError;
use crate::descriptors::cut;

/// An older view is not compared: the other nodes have reported the changes since. An election takes less.
const VIEW_AGE_MAX: Duration = Duration::from_secs(5);

/// A longer key is left out of an event. It is not shortened, because a user's rights apply to the whole name.
const CUT_BYTES_MAX: usize = 256;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Observer {
    has_started: bool,
    /// The peers that this node has been connected to.
    links: BTreeMap<NodeId, Link>,
    /// The last term in which each local replica had a leader.
    terms: BTreeMap<RangeId, Term>,
    /// When this node noticed that a quorum is missing.
    quorum_lost_ms: Option<u64>,
    view: Option<View>,
}

/// The connection to a peer. A loss has the time at which it was noticed.
#[derive(Clone, Copy, Debug)]
enum Link {
    Up,
    /// Down at one look. That is no event yet, because a connection may be replaced.
    Interrupted(u64),
    Lost(u64),
}

/// What the system range and the leaders' reports said at one time.
#[derive(Debug)]
struct View {
    at: Time,
    system_index: LogIndex,
    nodes: BTreeMap<NodeId, NodeRecord>,
    drains: BTreeMap<NodeId, u64>,
    ranges: BTreeMap<RangeId, RangeView>,
    level: u32,
    backups: BackupTimes,
}

#[derive(Debug)]
struct RangeView {
    start: Bytes,
    /// The nodes with a replica when the range last was where it should be. Empty until its leader has reported.
    members: Vec<u64>,
}

impl Observer {
    /// The events since the last call. To be called once a second.
    pub(crate) fn observe(
        &mut self,
        now: Now,
        cluster: &Controller,
        ranges: &impl Store,
    ) -> Result<Vec<ClusterEvent>, NodeError> {
        let mut events = Vec::new();
        if !std::mem::replace(&mut self.has_started, true) {
            events.push(start(EventKind::Started, cluster.registry().own()));
        }
        // The others stop talking to a node that was removed.
        if !cluster.membership.is_leaving() {
            self.observe_links(now, cluster, &mut events);
            events.extend(self.observe_quorum(now, cluster));
        }
        self.observe_leaders(ranges, &mut events);
        if is_current(now, cluster, ranges) {
            let before = self.view.take().filter(|view| now.mono.since(view.at) <= VIEW_AGE_MAX);
            let view = View::new(now, cluster, ranges, before.as_ref())?;
            if let Some(before) = &before {
                view.compare_nodes(before, &mut events);
                view.compare_ranges(before, ranges, &mut events);
                view.compare_records(before, &mut events);
            }
            self.view = Some(view);
        }
        for event in &mut events {
            event.at_ms = if event.kind() == EventKind::Unreachable { event.serial } else { now.wall_ms() };
            event.address = address(cluster.registry(), NodeId(event.node));
        }
        Ok(events)
    }

    fn observe_links(&mut self, now: Now, cluster: &Controller, events: &mut Vec<ClusterEvent>) {
        let (registry, known) = (cluster.registry(), std::mem::take(&mut self.links));
        let observer = registry.own().node;
        for peer in registry.members().map(NodeRecord::id).filter(|peer| peer.0 != observer) {
            let event = |kind, serial| ClusterEvent { node: peer.0, observer, serial, ..ClusterEvent::of(kind) };
            let link = match (known.get(&peer).copied(), cluster.is_connected(peer)) {
                (Some(Link::Lost(since_ms)), true) => {
                    events.push(event(EventKind::Reachable, since_ms));
                    Link::Up
                }
                (None | Some(Link::Up | Link::Interrupted(_)), true) => Link::Up,
                (None, false) => continue,
                (Some(Link::Up), false) => Link::Interrupted(now.wall_ms()),
                (Some(Link::Interrupted(since_ms)), false) => {
                    events.push(event(EventKind::Unreachable, since_ms));
                    Link::Lost(since_ms)
                }
                (Some(lost @ Link::Lost(_)), false) => lost,
            };
            self.links.insert(peer, link);
        }
    }

    /// Follows the verdict of the node's log.
    fn observe_quorum(&mut self, now: Now, cluster: &Controller) -> Option<ClusterEvent> {
        let observer = cluster.registry().own().node;
        let event = |kind, serial| ClusterEvent { observer, serial, ..ClusterEvent::of(kind) };
        let leaderless = cluster.event_log.ranges_without_quorum();
        let Some((first, others)) = leaderless.split_first() else {
            return self.quorum_lost_ms.take().map(|since_ms| event(EventKind::QuorumRegained, since_ms));
        };
        if self.quorum_lost_ms.is_some() {
            return None;
        }
        self.quorum_lost_ms = Some(now.wall_ms());
        let lost = event(EventKind::QuorumLost, now.wall_ms());
        Some(ClusterEvent { range: first.0, other_ranges: others.len() as u64, ..lost })
    }

    fn observe_leaders(&mut self, ranges: &impl Store, events: &mut Vec<ClusterEvent>) {
        self.terms.retain(|range, _| ranges.is_in_use(*range));
        for replica in ranges.statuses().filter(|replica| ranges.is_in_use(replica.id)) {
            let Some((leader, term)) = replica.leader else { continue };
            // The first leader that a replica hears of may have led for long.
            if self.terms.insert(replica.id, term).map_or(leader == ranges.me(), |before| before != term) {
                let (node, range) = (leader.0, replica.id.0);
                events.push(ClusterEvent { node, range, serial: term.0, ..ClusterEvent::of(EventKind::Leader) });
            }
        }
    }
}

/// Whether this node's copy of the system range is up to date, as far as it can tell.
fn is_current(now: Now, cluster: &Controller, ranges: &impl Store) -> bool {
    let follows = ranges
        .status(SYSTEM_RANGE)
        .is_some_and(|system| system.leader.is_some_and(|(_, term)| system.applied.position.term == term));
    follows && !ranges.descriptors().ranges.is_empty() && cluster.gossip.is_informed(now.mono, ranges)
}

impl View {
    fn new(now: Now, cluster: &Controller, ranges: &impl Store, before: Option<&View>) -> Result<View, NodeError> {
        let system_index = ranges.status(SYSTEM_RANGE).map_or(LogIndex::ZERO, |system| system.applied.position.index);
        let backups = match before.filter(|before| before.system_index == system_index) {
            Some(before) => before.backups.clone(),
            None => backup_times::read(ranges)?,
        };
        let descriptors = ranges.descriptors();
        let range_view = |(id, descriptor): (&RangeId, &Descriptor)| {
            let members = settled_members(descriptor, ranges, before.and_then(|before| before.ranges.get(id)));
            (*id, RangeView { start: descriptor.start.clone(), members })
        };
        Ok(View {
            at: now.mono,
            system_index,
            nodes: cluster.registry().all().map(|record| (record.id(), record.clone())).collect(),
            drains: descriptors.drains.clone(),
            ranges: descriptors.ranges.iter().filter(|(id, _)| **id != METADATA_RANGE).map(range_view).collect(),
            level: cluster.level(),
            backups,
        })
    }

    fn compare_nodes(&self, before: &View, events: &mut Vec<ClusterEvent>) {
        for (id, record) in &self.nodes {
            let event = |kind, serial| ClusterEvent { node: id.0, serial, ..ClusterEvent::of(kind) };
            let Some(old) = before.nodes.get(id) else {
                events.extend((!record.is_removed()).then(|| event(EventKind::Joined, 0)));
                continue;
            };
            // A founder's record is empty until that node has announced itself.
            if record.incarnation > old.incarnation && old.level > 0 {
                events.push(start(EventKind::Started, record));
                if version(record) != version(old) {
                    let changed = start(EventKind::VersionChanged, record);
                    events.push(ClusterEvent { previous_version: version(old), ..changed });
                }
            }
            if let Some(since_ms) = self.drains.get(id).filter(|_| !before.drains.contains_key(id)) {
                events.push(event(EventKind::Draining, *since_ms));
            }
            if record.is_removed() && !old.is_removed() {
                events.push(event(EventKind::Removed, 0));
            }
        }
    }

    fn compare_ranges(&self, before: &View, ranges: &impl Store, events: &mut Vec<ClusterEvent>) {
        for (id, range) in &self.ranges {
            match (before.ranges.get(id), ranges.descriptors().assignment(*id)) {
                (None, _) => events.push(reshaped(EventKind::Split, *id, range)),
                (Some(old), Some(assignment)) if !old.members.is_empty() && old.members != range.members => {
                    events.push(moved(*id, assignment, &old.members, &range.members));
                }
                (Some(_), _) => {}
            }
        }
        let gone = before.ranges.iter().filter(|(id, _)| !self.ranges.contains_key(id));
        events.extend(gone.map(|(id, range)| reshaped(EventKind::Merged, *id, range)));
    }

    /// Compares the feature level, and the record of backups.
    fn compare_records(&self, before: &View, events: &mut Vec<ClusterEvent>) {
        let event = |kind, serial| ClusterEvent { serial, ..ClusterEvent::of(kind) };
        if self.level > before.level {
            events.push(event(EventKind::Finalized, self.level.into()));
        }
        if self.backups.backup_ms > before.backups.backup_ms {
            events.push(event(EventKind::Backup, self.backups.backup_ms));
        }
        let known = || before.backups.gaps.iter().flat_map(|gaps| &gaps.named);
        for gap in self.backups.gaps.iter().flat_map(|gaps| &gaps.named) {
            if known().all(|old| old.from_ms != gap.from_ms) {
                events.push(ClusterEvent { until_ms: gap.to_ms, ..event(EventKind::ArchiveGap, gap.from_ms) });
            }
        }
    }
}

/// See [`RangeView::members`].
fn settled_members(descriptor: &Descriptor, ranges: &impl Store, before: Option<&RangeView>) -> Vec<u64> {
    let known = before.map(|before| before.members.clone()).unwrap_or_default();
    let Some(report) = ranges.reports().get(RangeId(descriptor.range)).map(|reported| &reported.report) else {
        return known;
    };
    let is_reached = |wanted: &Assignment| wanted.voters == report.voters && wanted.learners == report.learners;
    if descriptor.assignment.as_ref().is_none_or(is_reached) {
        let mut members = [&report.voters[..], &report.learners].concat();
        members.sort_unstable();
        return members;
    }
    // The target of a move begins as a learner.
    if known.is_empty() { report.voters.clone() } else { known }
}

fn start(kind: EventKind, record: &NodeRecord) -> ClusterEvent {
    ClusterEvent { node: record.node, serial: record.incarnation, version: version(record), ..ClusterEvent::of(kind) }
}

fn version(record: &NodeRecord) -> String {
    format!("{} (feature level {})", record.version, record.level)
}

fn reshaped(kind: EventKind, id: RangeId, range: &RangeView) -> ClusterEvent {
    let cut = cut(&range.start).filter(|cut| cut.name.len() <= CUT_BYTES_MAX);
    ClusterEvent { range: id.0, cut, ..ClusterEvent::of(kind) }
}

fn moved(id: RangeId, assignment: &Assignment, before: &[u64], after: &[u64]) -> ClusterEvent {
    let only_in = |one: &[u64], other: &[u64]| Vec::from_iter(one.iter().copied().filter(|node| !other.contains(node)));
    let kind = if assignment.reason() == Reason::Repair { EventKind::Repaired } else { EventKind::Moved };
    ClusterEvent {
        range: id.0,
        serial: assignment.since_ms,
        from: only_in(before, after),
        to: only_in(after, before),
        reason: assignment.reason,
        ..ClusterEvent::of(kind)
    }
}

/// A node's address for clients, or that for peers until the former is known. Empty for an unknown node.
fn address(registry: &Registry, node: NodeId) -> String {
    match registry.get(node) {
        Some(record) if !record.client_address.is_empty() => {
            reachable(record.address_for_client(false), &record.peer_address)
        }
        _ => registry.address(node).to_owned(),
    }
}
