//! [`Controller`]: the cluster controller. It passes events between the parts that look after the cluster, and serves no client.
//!
//! The controller reaches the ranges only through [`Store`].

pub(crate) mod admin;
mod archives;
pub(crate) mod backup_times;
mod copies;
pub(crate) mod database_reports;
pub(crate) mod event_log;
pub(crate) mod far_lag;
mod gossip;
pub(crate) mod health;
mod inspections;
mod invitations;
pub(crate) mod level;
pub(crate) mod level_20;
mod member_changes;
pub(crate) mod membership;
pub(crate) mod migration;
mod moves;
pub(crate) mod observer;
pub(crate) mod operations;
mod orphans;
mod placement;
pub(crate) mod plans;
mod rebalancer;
mod recovery;
mod removals;
pub(crate) mod rollback;
mod sites;
pub(crate) mod snapshots;
pub(crate) mod store;
#[cfg(test)]
mod testing;
pub(crate) mod time_reset;
pub(crate) mod traffic;
mod upgrade;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_range::{Event, METADATA_RANGE, RangeCommand, SYSTEM_RANGE};
use dstore_storage::layout::system;
use dstore_storage::{LogIndex, RangeId, WriteOp};
use dstore_wire::Now;
use dstore_wire::messages::Descriptor;
use dstore_wire::placement::{NodeReport, Policy, RESERVE_REPLICA, ReplicaReservation};

use self::archives::Archives;
use self::database_reports::DatabaseReports;
use self::event_log::EventLog;
use self::gossip::Gossip;
use self::health::{Health, Space};
use self::inspections::Inspections;
use self::invitations::Invitations;
use self::level::FeatureLevel;
use self::membership::{Membership, Registry};
use self::operations::OperationTimers;
use self::orphans::UnknownCoordinators;
use self::placement::Placement;
use self::rebalancer::Rebalancer;
use self::recovery::OnlineRecovery;
use self::rollback::RollbackGuard;
use self::snapshots::SnapshotQueue;
use self::traffic::TrafficReports;
use self::upgrade::Fences;
use crate::NodeError;
use crate::cluster::store::Store;
use crate::host::Host;
use crate::metadata::{self, USER_RANGE};
use crate::output::{Outbox, Output};

/// A member that was silent for longer cannot take over leadership or a vote, and its leader greets it.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// See the [module](self). An event that concerns only one part goes straight to that part.
#[derive(Default)]
pub(crate) struct Controller {
    pub(crate) membership: Membership,
    pub(crate) health: Health,
    pub(crate) rollback: RollbackGuard,
    pub(crate) snapshots: SnapshotQueue,
    pub(crate) gossip: Gossip,
    pub(crate) database_reports: DatabaseReports,
    pub(crate) traffic: TrafficReports,
    pub(crate) inspections: Inspections,
    pub(crate) level: FeatureLevel,
    recovery: OnlineRecovery,
    timers: OperationTimers,
    unknown_coordinators: UnknownCoordinators,
    rebalancer: Rebalancer,
    placement: Placement,
    invitations: Invitations,
    archives: Archives,
    event_log: EventLog,
    fences: Fences,
    /// The peers that this node has a connection to.
    connected: BTreeSet<NodeId>,
    /// The nodes that start a new cluster's first elections; empty if this node joined later.
    founders: Vec<NodeId>,
    /// The last entry of the system range that the parts have read.
    refreshed_at: Option<LogIndex>,
}

impl Controller {
    pub(crate) fn open(
        membership: Membership,
        rollback: RollbackGuard,
        founders: Vec<NodeId>,
        host: &dyn Host,
        ranges: &impl Store,
        out: &mut Outbox,
    ) -> Result<Controller, NodeError> {
        let level = FeatureLevel::open(founders.len(), host, ranges)?;
        let mut controller = Controller { membership, rollback, founders, level, ..Controller::default() };
        out.extend(controller.invitations.refresh(ranges.data())?);
        Ok(controller)
    }

    pub(crate) fn registry(&self) -> &Registry {
        self.membership.registry()
    }

    pub(crate) fn level(&self) -> u32 {
        self.level.current()
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains(&node)
    }

    /// A connection that this node dialed to a peer is up.
    pub(crate) fn handle_link_up(&mut self, now: Now, peer: NodeId, ranges: &mut impl Store, out: &mut Outbox) {
        self.connected.insert(peer);
        self.gossip.hurry_all();
        // The peer must examine this start before it believes the greeting.
        out.push_back(self.rollback.ask(now.mono, peer, ranges));
        // Report first, so that the peer has it before any election message.
        out.extend([self.health.report_to(now, peer), self.membership.greet(peer, ranges)]);
        // In a new cluster a founder starts the election at once instead of waiting for a timeout: the first for the first user
        // range, the metadata range and the system range, the next for the next range, and so on.
        for range in Vec::from_iter(ranges.ids()) {
            let turn = range.0.saturating_sub(METADATA_RANGE.0) as usize;
            if self.founders.get(turn % self.founders.len().max(1)) == Some(&ranges.me()) {
                ranges.send(now, range, RangeCommand::CampaignIfNew);
            }
        }
    }

    pub(crate) fn handle_link_down(&mut self, now: Now, peer: NodeId, ranges: &mut impl Store) {
        self.connected.remove(&peer);
        ranges.reports_mut().doubt(|reported| reported.leader == peer);
        ranges.send_all(now, &RangeCommand::PeerLost(peer));
    }

    /// Handles an event from a range.
    pub(crate) fn handle_event(
        &mut self,
        now: Now,
        range: RangeId,
        event: Event,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        let registry = self.membership.registry();
        match event {
            Event::Lost => self.health.update_refusals(now, [range], registry, ranges),
            Event::Leadership => {
                self.health.report_to_new_leader(now, ranges, out);
                self.event_log.log_leader(now, range, registry, ranges);
            }
            Event::Serving => {
                self.health.update_refusals(now, [range], registry, ranges);
                self.gossip.hurry(range);
                self.placement.hurry(now.mono);
                if range == SYSTEM_RANGE {
                    self.rebalancer.begin(now.mono, ranges.limits().election_timeout);
                    bootstrap(now, self, ranges)?;
                    migration::raise_level(now, ranges)?;
                } else {
                    ranges.send(now, range, RangeCommand::FollowLevel(self.level()));
                }
            }
            Event::Members => self.gossip.hurry(range),
            Event::SnapshotWanted(to) => {
                self.snapshots.push(range, to);
                self.snapshots.advance(now, self.health.disks(), ranges)?;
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
        ranges: &mut impl Store,
    ) -> Result<(), NodeError> {
        self.snapshots.handle_sent(now, transfer, result, ranges);
        self.snapshots.advance(now, self.health.disks(), ranges)
    }

    /// Runs the health check and a round of placement, if they are due.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Now,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        self.health.check(now, self.rollback.is_on_probation(), self.membership.registry(), ranges, out);
        self.rebalance(now, ranges, out);
        if let Some(records) =
            self.placement.begin_round(now, |ranges| self.gossip.is_informed(now.mono, ranges), ranges)?
        {
            for range in ranges.served() {
                self.placement.step(now, range, &records, &mut self.membership, ranges, out)?;
                ranges.send(now, range, RangeCommand::FollowLevel(self.level()));
            }
            self.advance_upgrade(now, &records, ranges)?;
        }
        Ok(())
    }

    /// Sends the reports on the ranges that are led here, if any is due.
    #[inline]
    pub(crate) fn send_reports(
        &mut self,
        now: Now,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        if !self.gossip.is_due(now.mono) || !level_20::sends_reports(ranges) {
            return Ok(());
        }
        let floor = ranges.limits().free_bytes_floor;
        let room = self.health.disks().status(None).free_bytes.map(|free| free.saturating_sub(floor));
        self.gossip.set_far_nodes(self.far_nodes(ranges), ranges);
        self.gossip.tell(now, &self.membership.registry().peers(), room, ranges, out)
    }

    pub(crate) fn handle_node_report(
        &mut self,
        now: Now,
        from: NodeId,
        report: NodeReport,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        let told = report.ranges.iter().map(|range| RangeId(range.range)).collect();
        self.gossip.hear(now, from, report, ranges);
        self.reconcile_replicas(now, told, ranges, out)
    }

    /// Drops those of these ranges that have moved away, and offers room for those that are to come.
    fn reconcile_replicas(
        &self,
        now: Now,
        ids: Vec<RangeId>,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        for id in ids {
            if let Some((to, reservation)) =
                ranges.reconcile(now, id)?.filter(|_| self.health.disks().space() == Space::Ample)
            {
                out.push_back(Output::Send {
                    to,
                    method: RESERVE_REPLICA.number,
                    body: RESERVE_REPLICA.encode(&reservation),
                });
            }
        }
        Ok(())
    }

    pub(crate) fn handle_reservation(
        &mut self,
        now: Now,
        from: NodeId,
        reservation: ReplicaReservation,
        ranges: &impl Store,
    ) {
        if ranges.status(RangeId(reservation.range)).is_some_and(|replica| replica.leads) {
            self.placement.note_reservation(now.mono, from, reservation);
        }
    }

    /// The periodic work, once a second.
    pub(crate) fn tick(
        &mut self,
        now: Now,
        host: &dyn Host,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        self.enforce_deadlines(now, ranges);
        self.archives.tick(now, ranges)?;
        self.finish_drains(now, ranges)?;
        self.promote_last_site(now, ranges);

        self.count_unknown_coordinators(now, ranges);
        self.membership.store_lost(now, ranges)?;
        self.membership.announce(now, ranges, out)?;
        self.invitations.expire(now, ranges);
        self.level.maybe_fence(host, ranges);
        self.level.report_fence(ranges, out);
        if self.registry().is_removed(ranges.me()) {
            plans::hand_over_sealed(now, ranges);
        }
        self.membership.probe_peers(now, ranges, out);
        self.rollback.tick(now.mono, &self.connected, self.membership.registry(), ranges, out);
        self.rollback.follow_copy_mark(now.mono, host, self.membership.registry());
        self.event_log.log_lost_quorum(now, &self.connected, &self.membership, ranges);
        // Which peers a range needs can change with consensus alone.
        self.membership.sync_peers(ranges, out);
        self.snapshots.advance(now, self.health.disks(), ranges)?;
        for range in ranges.served() {
            ranges.send(now, range, RangeCommand::Maintain);
        }
        Ok(())
    }

    /// The descriptors or the plan may have changed.
    pub(crate) fn handle_descriptors(
        &mut self,
        now: Now,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        self.placement.hurry(now.mono);
        self.reconcile_replicas(now, ranges.descriptors().ranges.keys().copied().collect(), ranges, out)
    }

    /// Takes the steps of splits and merges that are due at this node.
    #[inline]
    pub(crate) fn follow_plan(&mut self, now: Now, ranges: &mut impl Store) -> Result<(), NodeError> {
        for plan in Vec::from_iter(ranges.descriptors().open_plans().cloned()) {
            if plans::advance(now, &plan, ranges)? {
                self.learn(now, &plan, ranges);
            }
        }
        Ok(())
    }

    /// Takes in what the turn has applied. `applied` is the last applied entry of the system range.
    pub(crate) fn end_turn(
        &mut self,
        now: Now,
        applied: Option<LogIndex>,
        host: &dyn Host,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        if self.refreshed_at == applied {
            return Ok(());
        }
        self.refreshed_at = applied;
        self.membership.refresh(ranges, out)?;
        let level_before = self.level();
        self.level.refresh(ranges)?;
        self.level.maybe_fence(host, ranges);
        ranges.allow_level(self.level());
        if self.level() > level_before {
            for range in ranges.served() {
                ranges.send(now, range, RangeCommand::FollowLevel(self.level()));
            }
        }
        self.level.report_fence(ranges, out);
        out.extend(self.invitations.refresh(ranges.data())?);
        self.membership.sync_peers(ranges, out);
        Ok(())
    }
}

/// Writes the first records of a cluster, if the system range lacks them: the descriptors, the record of plans, the policy, the level and the pass.
fn bootstrap(now: Now, controller: &Controller, ranges: &mut impl Store) -> Result<(), NodeError> {
    let mut descriptors = Vec::new();
    for replica in ranges.statuses().filter(|replica| replica.id != SYSTEM_RANGE) {
        let span = replica.shape.map(|shape| shape.span.clone()).unwrap_or_default();
        let start = if replica.id == USER_RANGE { Bytes::new() } else { span.start };
        descriptors.push(Descriptor {
            range: replica.id.0,
            start,
            end: span.end,
            generation: 1,
            ..Descriptor::default()
        });
    }
    // Two descriptors are the metadata range and one range of keys.
    let keeps_one_range = !ranges.limits().allows_sharding && descriptors.len() <= 2;
    let policy = metadata::put(system::policy_key(), &Policy { keeps_one_range, ..rebalancer::policy(ranges) });
    let placing = level_20::begins_with_planner(ranges).then(|| [level_20::first_record(ranges), policy]);
    let Some(system) = ranges.status(SYSTEM_RANGE).filter(|it| it.serving.is_some()) else { return Ok(()) };
    let members = system.members.members();
    if ranges.read_system(&system::descriptor_key(USER_RANGE))?.is_none() {
        for mut descriptor in descriptors {
            descriptor.replicas = members.iter().map(|node| node.0).collect();
            ranges.write_system(now, metadata::put(system::descriptor_key(RangeId(descriptor.range)), &descriptor));
        }
        controller.write_first_level(now, ranges);
        placing.into_iter().flatten().for_each(|op| ranges.write_system(now, op));
    }
    if ranges.read_system(&system::pass_key())?.is_none() {
        ranges.write_system(now, WriteOp::Put { key: system::pass_key(), value: controller.membership.pass() });
    }
    Ok(())
}
