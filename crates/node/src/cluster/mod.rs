//! [`Controller`]: the cluster controller. It passes events between the parts that look after the cluster, and serves no client.

mod admin;
mod event_log;
pub(crate) mod health;
mod invitations;
mod level;
pub(crate) mod membership;
mod placement;
mod planner;
mod plans;
pub(crate) mod snapshots;
#[cfg(test)]
mod testing;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_range::{Event, LEVEL, LIBRARY_RANGE, SYSTEM_RANGE, encode_level};
use dstore_storage::layout::system;
use dstore_storage::{Engine, LogIndex, RangeId, WriteOp};
use dstore_transaction::messages::{Id, Party};
use dstore_wire::Now;
use dstore_wire::messages::{Descriptor, RETAIN, Retain};

use self::event_log::EventLog;
use self::health::{Health, Space};
use self::invitations::Invitations;
use self::membership::{Membership, Registry};
use self::placement::Placement;
use self::snapshots::SnapshotQueue;
use crate::NodeError;
use crate::directory::Described;
use crate::metadata::{self, USER_RANGE};
use crate::output::{Outbox, Output};
use crate::ranges::Ranges;

/// A member that was silent for longer cannot take over leadership or a vote, and its leader greets it.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// See the [module](self). An event that concerns only one part goes straight to that part.
#[derive(Default)]
pub(crate) struct Controller {
    pub(crate) membership: Membership,
    pub(crate) health: Health,
    pub(crate) snapshots: SnapshotQueue,
    placement: Placement,
    invitations: Invitations,
    event_log: EventLog,
    /// The feature [level](mod@level) that every node supports.
    level: u32,
    /// The peers that this node has a connection to.
    connected: BTreeSet<u64>,
    /// The nodes that start a new cluster's first elections; empty if this node joined later.
    founders: Vec<NodeId>,
    /// The last entry of the system range that the parts have read.
    refreshed_at: Option<LogIndex>,
    /// The same for the descriptors and the plan, which are read earlier in a turn.
    described_at: Option<LogIndex>,
}

impl Controller {
    pub(crate) fn open(
        membership: Membership,
        founders: Vec<NodeId>,
        ranges: &Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<Controller, NodeError> {
        let level = level::read(ranges.engine(), !founders.is_empty())?;
        let mut controller = Controller { membership, founders, level, ..Controller::default() };
        out.extend(controller.invitations.refresh(ranges.engine())?);
        Ok(controller)
    }

    pub(crate) fn registry(&self) -> &Registry {
        self.membership.registry()
    }

    pub(crate) fn level(&self) -> u32 {
        self.level
    }

    /// Whether the records of a transaction need not wait for its coordinator: that has restarted, or has left its ranges for good.
    pub(crate) fn is_orphan(&self, id: Id, parties: &[Party], ranges: &Ranges<impl Engine>) -> Result<bool, NodeError> {
        let Some(record) = self.registry().get(id.node) else { return Ok(false) };
        if record.incarnation > id.incarnation || !record.is_removed() {
            return Ok(record.incarnation > id.incarnation);
        }
        for range in parties.iter().map(|party| RangeId(party.range)).chain([SYSTEM_RANGE]) {
            if !ranges.is_gone(range) && !self.membership.is_removal_applied(id.node, range, ranges)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(crate) fn is_connected(&self, node: u64) -> bool {
        self.connected.contains(&node)
    }

    /// A connection that this node dialed to a peer is up.
    pub(crate) fn handle_link_up(
        &mut self,
        now: Now,
        peer: NodeId,
        ranges: &mut Ranges<impl Engine>,
        out: &mut Outbox,
    ) {
        self.connected.insert(peer.0);
        // Report first, so that the peer has it before any election message.
        out.extend([self.health.report_to(now, peer), self.membership.greet(peer, ranges)]);
        // In a new cluster a founder starts the election at once instead of waiting for a timeout: the first for the first user
        // range, the library and the system range, the next for the next range, and so on.
        for range in ranges.ids() {
            let turn = range.0.saturating_sub(LIBRARY_RANGE.0) as usize;
            if self.founders.get(turn % self.founders.len().max(1)) == Some(&ranges.me())
                && let Some(replica) = ranges.get_mut(range)
            {
                replica.stand_first(now.mono);
            }
        }
    }

    pub(crate) fn handle_link_down(&mut self, now: Now, peer: NodeId, ranges: &mut Ranges<impl Engine>) {
        self.connected.remove(&peer.0);
        ranges.touch_all().for_each(|replica| replica.peer_lost(now.mono, peer));
    }

    /// Handles an event from a range.
    pub(crate) fn handle_event(
        &mut self,
        now: Now,
        range: RangeId,
        event: Event,
        ranges: &mut Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        let registry = self.membership.registry();
        match event {
            Event::Lost => self.health.update_refusals(now, registry, ranges),
            Event::Leadership => {
                self.health.report_to_all(now, ranges, out);
                self.event_log.log_leader(now, range, registry, ranges);
            }
            Event::Serving => {
                self.health.update_refusals(now, registry, ranges);
                if range == SYSTEM_RANGE {
                    bootstrap(now, self.membership.pass(), ranges)?;
                } else if let Some(replica) = ranges.get_mut(range) {
                    replica.follow_level(now, self.level)?;
                }
            }
            Event::SnapshotWanted(to) => {
                self.snapshots.push(range, to);
                self.snapshots.advance(now.mono, self.health.disks(), ranges)?;
            }
            Event::SnapshotReady(to, body) => out.extend(self.snapshots.handle_ready(range, to, body)),
        }
        Ok(())
    }

    pub(crate) fn handle_snapshot_sent(
        &mut self,
        now: Now,
        transfer: u64,
        result: Result<(), String>,
        ranges: &mut Ranges<impl Engine>,
    ) -> Result<(), NodeError> {
        self.snapshots.handle_sent(now.mono, transfer, result, ranges);
        self.snapshots.advance(now.mono, self.health.disks(), ranges)
    }

    /// Runs the health check and a round of placement, if they are due.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Now,
        ranges: &mut Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        self.health.check(now, self.membership.registry(), ranges, out);
        if let Some(records) = self.placement.begin_round(now, ranges)? {
            for range in ranges.served() {
                self.placement.step(now, range, &records, &mut self.membership, ranges, out)?;
                ranges.get_mut(range).map_or(Ok(()), |replica| replica.follow_level(now, self.level))?;
            }
            level::raise(now, self.level, &records, ranges);
        }
        Ok(())
    }

    /// The periodic work, once a second.
    pub(crate) fn tick(
        &mut self,
        now: Now,
        ranges: &mut Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        announce_log_retention(now, self.health.disks().space(), ranges, out);
        self.membership.announce(now, ranges, out)?;
        if let Some(leader) = ranges.served_mut(SYSTEM_RANGE) {
            self.invitations.expire(now, leader);
        }
        if self.registry().is_removed(ranges.me().0) {
            plans::hand_over_sealed(now, ranges);
        }
        self.membership.probe_peers(now, ranges, out);
        self.event_log.log_lost_quorum(now, &self.connected, &self.membership, ranges);
        // Which peers a range needs can change with consensus alone.
        self.membership.sync_peers(ranges, out);
        self.snapshots.advance(now.mono, self.health.disks(), ranges)?;
        for replica in ranges.touch_all().filter(|replica| replica.serving().is_some()) {
            replica.store_suspects(now, self.level)?;
            replica.maybe_check(now)?;
            replica.forget_earlier_starts(now)?;
        }
        Ok(())
    }

    /// Reads the descriptors and the plan again, if the system range has changed. True if so.
    #[inline]
    pub(crate) fn refresh_ranges(&mut self, ranges: &mut Ranges<impl Engine>) -> Result<bool, NodeError> {
        let system = ranges.get(SYSTEM_RANGE).filter(|system| !system.is_being_replaced());
        let applied = system.map(|system| system.applied().position.index);
        let is_new = applied.is_some() && std::mem::replace(&mut self.described_at, applied) != applied;
        if is_new {
            ranges.set_described(Described::read(ranges.engine())?);
        }
        Ok(is_new)
    }

    /// Takes the steps of the running split or merge that are due at this node.
    #[inline]
    pub(crate) fn follow_plan(&self, now: Now, ranges: &mut Ranges<impl Engine>) -> Result<(), NodeError> {
        ranges.described().running().cloned().map_or(Ok(()), |plan| plans::advance(now, &plan, ranges))
    }

    /// Takes in what the turn has applied.
    pub(crate) fn end_turn(&mut self, ranges: &mut Ranges<impl Engine>, out: &mut Outbox) -> Result<(), NodeError> {
        for replica in ranges.iter_mut() {
            if let Some((before, after)) = replica.take_members_news() {
                event_log::log_members(replica.id(), &before, &after, self.registry());
            }
        }
        let applied = ranges.get(SYSTEM_RANGE).map(|replica| replica.applied().position.index);
        if self.refreshed_at == applied {
            return Ok(());
        }
        self.refreshed_at = applied;
        self.membership.refresh(ranges, out)?;
        self.level = level::read(ranges.engine(), !self.founders.is_empty())?;
        out.extend(self.invitations.refresh(ranges.engine())?);
        self.membership.sync_peers(ranges, out);
        Ok(())
    }
}

/// Writes the first records of a cluster, if the system range lacks them: the descriptors, the consent to sharding, the level and the pass.
fn bootstrap(now: Now, pass: Bytes, ranges: &mut Ranges<impl Engine>) -> Result<(), NodeError> {
    let mut descriptors = Vec::new();
    for replica in ranges.user_ranges() {
        let span = replica.span().cloned().unwrap_or_default();
        let start = if replica.id() == USER_RANGE { Bytes::new() } else { span.start };
        descriptors.push(Descriptor {
            range: replica.id().0,
            start,
            end: span.end,
            generation: 1,
            ..Descriptor::default()
        });
    }
    let allows_sharding = ranges.resources().limits.allows_sharding || descriptors.len() > 1;
    let consent = allows_sharding.then(|| plans::consent(ranges.ids().into_iter()));
    let Some(leader) = ranges.served_mut(SYSTEM_RANGE) else { return Ok(()) };
    if leader.get(&system::descriptor_key(USER_RANGE))?.is_none() {
        for mut descriptor in descriptors {
            descriptor.replicas = leader.members().members().into_iter().map(|node| node.0).collect();
            leader.put(now, metadata::put(system::descriptor_key(RangeId(descriptor.range)), &descriptor));
        }
        leader.put(now, encode_level(system::level_key(), LEVEL));
        consent.into_iter().for_each(|op| leader.put(now, op));
    }
    if leader.get(&system::pass_key())?.is_none() {
        leader.put(now, WriteOp::Put { key: system::pass_key(), value: pass });
    }
    Ok(())
}

/// For ranges served here, tells the members up to which entry the log may be cut.
fn announce_log_retention(now: Now, space: Space, ranges: &mut Ranges<impl Engine>, out: &mut Outbox) {
    let me = ranges.me();
    for replica in ranges.touch_all() {
        let Some(term) = replica.serving() else { continue };
        let index = replica.unneeded(now.mono, space == Space::Ample);
        replica.note_unneeded(now.mono, index);
        let body = RETAIN.encode(&Retain { range: replica.id().0, term: term.0, index: index.0 });
        let others = replica.members().members().into_iter().filter(|node| *node != me);
        out.extend(others.map(|to| Output::Send { to, method: RETAIN.number, body: body.clone() }));
    }
}
