//! Raises the cluster's [feature level](super::level), at the leader of the system range.
//!
//! The level rises by a *finalization*:
//!
//! ```text
//!  open ──the operator, or the end of a delay──> finalizing ──every node has fenced its directory──> converting ──> the level rises
//! ```
//!
//! A finalization begins only while all nodes are up and support the level. A node that goes back before it has fenced its directory
//! keeps serving, and the finalization waits for it. So no older program ever runs on data of the new level.

use std::collections::{BTreeMap, BTreeSet};

use dstore_raft::NodeId;
use dstore_range::{SYSTEM_RANGE, decode_level, level_write_op};
use dstore_storage::WriteOp;
use dstore_storage::layout::system;
use dstore_wire::Now;
use dstore_wire::messages::NodeRecord;
use dstore_wire::upgrade::{Fenced, Finalize, UpgradeRecord};

use super::admin::{Answer, done, pending, refuse, require_served};
use super::inspections::CONTACT_AGE_MAX;
use super::level::supported;
use super::store::Store;
use super::{Controller, level_20};
use crate::{NodeError, metadata};

/// The fences that peers have reported. A fence is never lifted, so no report expires.
#[derive(Debug, Default)]
pub(super) struct Fences(BTreeMap<NodeId, u32>);

impl Controller {
    /// Writes the level of a new cluster. All founders support the same one, or they would not have agreed to found it.
    pub(super) fn write_first_level(&self, now: Now, ranges: &mut impl Store) {
        let level = if self.level.is_restored() {
            self.level()
        } else {
            supported(ranges.limits()).min(level_20::first_level_max(ranges))
        };
        ranges.write_system(now, level_write_op(system::level_key(), level));
    }

    pub(crate) fn handle_fenced(&mut self, now: Now, from: NodeId, fenced: Fenced) {
        self.fences.0.insert(from, fenced.level);
        self.placement.hurry(now.mono);
    }

    /// Takes the next step toward a higher level, if this node leads the system range.
    pub(super) fn advance_upgrade(
        &self,
        now: Now,
        records: &[NodeRecord],
        ranges: &mut impl Store,
    ) -> Result<(), NodeError> {
        let level_max = supported(ranges.limits());
        if !ranges.serves(SYSTEM_RANGE) {
            return Ok(());
        } else if self.level() == level_max {
            self.convert_if_final(now, ranges);
            return Ok(());
        }
        let (level, upgrade) = (logged_level(ranges)?, logged_upgrade(ranges)?);
        let recorded = records.iter().filter(|it| !it.is_removed()).map(|it| it.level).min().unwrap_or(0);
        let nodes = self.participants(records, ranges);
        // A node's new program counts only once it is recorded, and `handle_program_change` has run.
        let lowest = self.lowest_level(&nodes).min(recorded);
        if upgrade.target > level {
            // Nodes fence once the target is applied. By then, `records` has every node that was let in without it.
            if self.unfenced(&nodes, upgrade.target).is_empty() && self.convert(now, ranges) {
                raise(now, upgrade.target, ranges);
                store(now, UpgradeRecord::default(), ranges);
            }
        } else if let Some(delay_ms) = upgrade.delay_ms {
            let date_ms = agreed_date_ms(now, ranges);
            let since_ms = (lowest >= level_max).then(|| upgrade.since_ms.unwrap_or(date_ms));
            let is_due = since_ms.is_some_and(|since_ms| date_ms.saturating_sub(since_ms) >= delay_ms);
            if since_ms != upgrade.since_ms {
                store(now, UpgradeRecord { since_ms, ..upgrade }, ranges);
            } else if is_due && self.obstacles(now, &nodes, level_max).is_none() {
                begin(now, level_max, ranges);
            }
        }
        Ok(())
    }

    /// Handles an operator's request.
    pub(super) fn finalize(&self, now: Now, wanted: Finalize, ranges: &mut impl Store) -> Answer {
        require_served(SYSTEM_RANGE, ranges)?;
        let (level_max, upgrade) = (supported(ranges.limits()), logged_upgrade(ranges)?);
        if upgrade != self.level.upgrade() || logged_level(ranges)? != self.level() {
            return Ok(pending(""));
        }
        let nodes = self.participants(&metadata::nodes(ranges.data())?, ranges);
        let target = nodes.iter().map(|node| self.level_of(*node)).fold(level_max, u32::max);
        if !wanted.is_immediate {
            return self.set_delay(now, wanted, target, ranges);
        }
        if self.level() == target {
            return Ok(done(format!("the upgrade is final: the cluster is at feature level {target}")));
        }
        if upgrade.target > self.level() {
            return self.report_progress(now, &self.unfenced(&nodes, upgrade.target), upgrade.target);
        }
        if let Some(why) = self.obstacles(now, &nodes, target) {
            return refuse(format!("the upgrade stays open: {why}. Each node must run the new version, or be removed"));
        }
        begin(now, target, ranges);
        Ok(pending(""))
    }

    fn set_delay(&self, now: Now, wanted: Finalize, target: u32, ranges: &mut impl Store) -> Answer {
        let upgrade = UpgradeRecord { delay_ms: wanted.delay_ms, request: wanted.id, ..UpgradeRecord::default() };
        if self.level() == target {
            refuse(format!("no upgrade is open: the cluster is at feature level {target}"))
        } else if self.level.upgrade().target > self.level() {
            refuse("the finalization has begun, and cannot be put off")
        } else if upgrade == (UpgradeRecord { since_ms: None, ..self.level.upgrade() }) {
            Ok(done("stored"))
        } else {
            store(now, upgrade, ranges);
            Ok(pending(""))
        }
    }

    /// The answer while a finalization waits for the `unfenced` nodes.
    fn report_progress(&self, now: Now, unfenced: &[NodeId], target: u32) -> Answer {
        if let Some(why) = self.obstacles(now, unfenced, target) {
            return refuse(format!(
                "the finalization has begun, but {why}. It ends by itself once each node runs the new version, or is removed"
            ));
        }
        if unfenced.is_empty() {
            return Ok(pending(level_20::CONVERTING));
        }
        let names = Vec::from_iter(unfenced.iter().map(|node| self.registry().name_for_operators(*node)));
        Ok(pending(format!("the level is not yet on the disks of: {}", names.join(", "))))
    }

    /// The nodes that a new level concerns. A founder may have no record yet, and a removed node may still vote.
    fn participants(&self, records: &[NodeRecord], ranges: &impl Store) -> Vec<NodeId> {
        let members = ranges.status(SYSTEM_RANGE).into_iter().flat_map(|system| system.members.members());
        let recorded = records.iter().filter(|record| !record.is_removed()).map(NodeRecord::id);
        let nodes = BTreeSet::from_iter(members.chain(recorded));
        nodes.into_iter().filter(|node| !self.registry().is_lost(*node)).collect()
    }

    /// The level of the program that a node has last started; 0 if it is not known.
    fn level_of(&self, node: NodeId) -> u32 {
        self.registry().get(node).map_or(0, |record| record.level)
    }

    fn lowest_level(&self, nodes: &[NodeId]) -> u32 {
        nodes.iter().map(|node| self.level_of(*node)).min().unwrap_or(0)
    }

    fn unfenced(&self, nodes: &[NodeId], target: u32) -> Vec<NodeId> {
        let me = self.registry().own().id();
        let fence =
            |node: NodeId| if node == me { Some(self.level.fence()) } else { self.fences.0.get(&node).copied() };
        nodes.iter().copied().filter(|node| fence(*node) < Some(target)).collect()
    }

    /// Names the nodes that are down or lack a level. A node that is down may be on its way back to the older program.
    fn obstacles(&self, now: Now, nodes: &[NodeId], level: u32) -> Option<String> {
        let (me, contacts) = (self.registry().own().id(), self.health.contacts(now.mono, CONTACT_AGE_MAX));
        let mut obstacles = Vec::new();
        for &node in nodes {
            let name = self.registry().name_for_operators(node);
            let is_up = node == me || (self.is_connected(node) && contacts.contains(&node));
            if !is_up {
                obstacles.push(format!("{name} does not answer"));
            } else if self.level_of(node) < level {
                obstacles.push(format!("{name} runs an older version"));
            }
        }
        (!obstacles.is_empty()).then(|| obstacles.join(", "))
    }
}

/// The level that a node must support to join.
pub(super) fn level_to_join(ranges: &impl Store) -> Result<u32, NodeError> {
    Ok(logged_level(ranges)?.max(logged_upgrade(ranges)?.target))
}

pub(super) fn logged_level(ranges: &impl Store) -> Result<u32, NodeError> {
    Ok(ranges.read_system(&system::level_key())?.map_or(0, |stored| decode_level(&stored)))
}

pub(super) fn logged_upgrade(ranges: &impl Store) -> Result<UpgradeRecord, NodeError> {
    Ok(metadata::decode(ranges.read_system(&system::upgrade_key())?).unwrap_or_default())
}

/// A node has changed its program: restarts the operator's delay.
pub(super) fn handle_program_change(now: Now, ranges: &mut impl Store) -> Result<(), NodeError> {
    let upgrade = logged_upgrade(ranges)?;
    if upgrade.since_ms.is_some() {
        store(now, UpgradeRecord { since_ms: None, ..upgrade }, ranges);
    }
    Ok(())
}

/// The date according to most voters, so that one wrong clock does not end the delay.
fn agreed_date_ms(now: Now, ranges: &impl Store) -> u64 {
    ranges.status(SYSTEM_RANGE).map_or(0, |system| system.verdict.corrected_wall_clock_ms(now, system.applied.stamp))
}

fn begin(now: Now, target: u32, ranges: &mut impl Store) {
    tracing::info!("finalizing the upgrade to feature level {target}: no node can go back from now on");
    tracing::info!(target: "audit", event = "upgrade finalized", what = format!("feature level {target}"));
    store(now, UpgradeRecord { target, ..UpgradeRecord::default() }, ranges);
}

fn raise(now: Now, level: u32, ranges: &mut impl Store) {
    mark!(LevelRaised);
    tracing::info!("all nodes support feature level {level}: it is in use from now on");
    ranges.write_system(now, level_write_op(system::level_key(), level));
}

pub(super) fn store(now: Now, upgrade: UpgradeRecord, ranges: &mut impl Store) {
    let key = system::upgrade_key();
    let op = if upgrade == UpgradeRecord::default() { WriteOp::Delete { key } } else { metadata::put(key, &upgrade) };
    ranges.write_system(now, op);
}
