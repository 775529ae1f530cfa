//! Whether an operator's request leaves the data with fewer copies. The leader of the system range refuses that without consent.

use dstore_raft::NodeId;
use dstore_range::SYSTEM_RANGE;
use dstore_wire::Now;
use dstore_wire::messages::NodeRecord;
use dstore_wire::placement::Policy;

use super::admin::{Failure, require_served};
use super::rebalancer::policy;
use super::removals::{is_removal_logged, logged_drain};
use super::{Controller, SILENT_AFTER};
use crate::cluster::store::Store;

/// The copies that each range gets on some nodes.
#[derive(Clone, Copy)]
struct Copies {
    voting: usize,
    far: usize,
}

impl Copies {
    fn of(policy: &Policy, nodes: &[&NodeRecord]) -> Copies {
        let far = nodes.iter().filter(|record| policy.is_far(&record.place)).count();
        Copies { voting: (nodes.len() - far).min(policy.replicas as usize), far: far.min(policy.far_replicas as usize) }
    }

    /// The loss and its risk in words, if `after` has fewer copies.
    fn loss(self, after: Copies) -> Option<String> {
        if after.voting < self.voting {
            Some(format!("the voting copies of the data fall from {} to {}{}", self.voting, after.voting, after.risk()))
        } else if after.voting + after.far < self.voting + self.far {
            Some(format!("the copies in the far place fall from {} to {}", self.far, after.far))
        } else {
            None
        }
    }

    fn risk(self) -> &'static str {
        match self.voting {
            0 | 1 => ", so one lost disk loses data",
            2 => ", so one failed node stops the ranges that it holds",
            _ => "",
        }
    }
}

impl Controller {
    /// Whether a node is this one, or is connected and was heard lately.
    pub(super) fn is_up(&self, now: Now, node: NodeId) -> bool {
        node == self.registry().own().id()
            || (self.connected.contains(&node) && self.gossip.last_heard(now.mono, node).0 < SILENT_AFTER)
    }

    /// The copies that the removal of a node costs, in words. A node that is down is no copy: it is removed in order to be replaced.
    pub(super) fn loss_by_removal(
        &self,
        now: Now,
        node: NodeId,
        ranges: &impl Store,
    ) -> Result<Option<String>, Failure> {
        let (mut nodes, policy) = (self.staying(ranges)?, policy(ranges));
        nodes.retain(|record| self.is_up(now, record.id()));
        let before = Copies::of(&policy, &nodes);
        nodes.retain(|record| record.node != node.0);
        // Without any other node, the removal is refused for that reason.
        Ok(before.loss(Copies::of(&policy, &nodes)).filter(|_| !nodes.is_empty()))
    }

    /// The copies that a new policy costs, in words.
    pub(super) fn loss_by_policy(&self, new: &Policy, ranges: &impl Store) -> Result<Option<String>, Failure> {
        let nodes = self.staying(ranges)?;
        Ok(Copies::of(&policy(ranges), &nodes).loss(Copies::of(new, &nodes)))
    }

    /// A note for the operator if the cluster has too few nodes for its copies; else empty.
    pub(super) fn shortage_of_nodes(&self, ranges: &impl Store) -> Result<String, Failure> {
        let policy = policy(ranges);
        let copies = Copies::of(&policy, &self.staying(ranges)?);
        if copies.voting >= policy.replicas as usize {
            return Ok(String::new());
        }
        let (voting, replicas, risk) = (copies.voting, policy.replicas, copies.risk());
        Ok(format!("note: the data has only {voting} of {replicas} voting copies{risk}: let a node join"))
    }

    /// The members, without those whose drain or removal is logged. Two removals at once must not count on each other's node.
    pub(super) fn staying(&self, ranges: &impl Store) -> Result<Vec<&NodeRecord>, Failure> {
        require_served(SYSTEM_RANGE, ranges)?;
        let mut staying = Vec::new();
        for record in self.registry().members() {
            if !is_removal_logged(record.id(), ranges)? && logged_drain(record.id(), ranges)?.since_ms.is_none() {
                staying.push(record);
            }
        }
        Ok(staying)
    }
}
