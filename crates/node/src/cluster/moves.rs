//! An operator's word on placement, at the leader of the system range: the policy, moves by hand, and the moves before a merge.

use dstore_raft::NodeId;
use dstore_range::SYSTEM_RANGE;
use dstore_storage::RangeId;
use dstore_wire::Now;
use dstore_wire::messages::Administered;
use dstore_wire::placement::{Assignment, Move, Policy, PolicyChange, Reason};

use super::admin::{Answer, Failure, done, pending, refuse, require_served};
use super::rebalancer::{assign, is_settled, policy};
use super::sites::store_policy;
use super::{Controller, SILENT_AFTER, plans};
use crate::cluster::store::Store;

/// A position that stands still for so long may be why a move waits.
const ARCHIVE_BEHIND_MS: u64 = 30_000;

impl Controller {
    /// Reads or changes the policy.
    pub(super) fn change_policy(&self, now: Now, change: &PolicyChange, ranges: &mut impl Store) -> Answer {
        if !self.may_place(ranges)? {
            return Ok(pending(""));
        } else if let Some(site) = &change.main_site {
            return self.switch_site(now, site, ranges);
        }
        let new = change.clone().applied_to(policy(ranges));
        if ranges.descriptors().policy.as_ref() == Some(&new) {
            let places = Vec::from_iter(self.registry().members().map(|record| &record.place[..]));
            let text = format!("the policy is in force{}", notes(&new, &places));
            return Ok(Administered { policy: Some(new), ..done(text) });
        } else if let Some(why) = new.objection() {
            let Policy { range_bytes_min: min, range_bytes_max: max, .. } = new;
            return refuse(if why.starts_with("range_bytes_min") {
                format!("{why}, but they would be {min} and {max} bytes: set --range-bytes-min to fit")
            } else {
                why
            });
        } else if self.registry().members().all(|record| new.is_far(&record.place)) {
            return refuse(format!("all nodes are in {}, so none could vote", new.far_place));
        }
        if let Some(loss) = self.loss_by_policy(&new, ranges)? {
            if change.accepts_fewer_copies == Some(false) {
                return refuse(format!("with this change, {loss}: if you mean that, say --yes"));
            }
            tracing::warn!("the placement is being changed: {loss}");
        }
        store_policy(now, &new, ranges);
        Ok(pending(""))
    }

    /// Moves one replica.
    pub(super) fn relocate(&self, now: Now, wanted: &Move, ranges: &mut impl Store) -> Answer {
        if !self.may_place(ranges)? {
            return Ok(pending(""));
        }
        let (range, find) =
            (RangeId(wanted.range), |names| self.registry().find(NodeId(0), names).map_err(Failure::Refused));
        let (from, to) = (find(&wanted.from)?, find(&wanted.to)?);
        if ranges.is_everywhere(range) {
            return refuse(format!("every node holds range {range}"));
        } else if !ranges.descriptors().ranges.contains_key(&range) {
            return refuse(format!("there is no range {range}; see `dstore cluster ranges`"));
        }
        self.timers.check_move(range, ranges)?;
        let Some((assignment, reported)) = ranges.descriptors().assignment(range).zip(ranges.reports().get(range))
        else {
            return Ok(pending(format!("range {range} has no leader yet")));
        };
        let note = if reported.report.has(to) { "" } else { archive_note(now, ranges) };
        let (bytes_left, mut assignment) = (reported.report.replica_bytes(), assignment.clone());
        match (assignment.has(from), assignment.has(to)) {
            (false, true) if reported.report.fulfils(&assignment) => {
                return Ok(done(format!("range {range} is on node {to:016x}, and not on node {from:016x}")));
            }
            (false, false) => return refuse(format!("node {from:016x} has no replica of range {range}")),
            (true, true) => return refuse(format!("node {to:016x} has a replica of range {range} already")),
            (true, false) if !ranges.descriptors().is_reshaping(range) => {
                self.check_target(now, to, bytes_left, ranges)?;
                let is_far = self.registry().get(to).is_some_and(|record| policy(ranges).is_far(&record.place));
                if is_far != assignment.learners.contains(&from.0) {
                    return refuse("a copy cannot move into or out of far_place");
                }
                for nodes in [&mut assignment.voters, &mut assignment.learners] {
                    nodes.iter_mut().filter(|node| **node == from.0).for_each(|node| *node = to.0);
                    nodes.sort_unstable();
                }
                assign(
                    now,
                    range,
                    Assignment { reason: Reason::Operator.into(), since_ms: now.wall_ms(), ..assignment },
                    ranges,
                );
                tracing::info!(target: "audit", event = "move begun", what = format!("range {range} from {from:016x} to {to:016x}"));
            }
            _ => {}
        }
        Ok(Administered { bytes_left, ..pending(format!("range {range} moves to node {to:016x}{note}")) })
    }

    /// Brings the right range of a merge to the nodes of the left one. Returns the answer for now, unless it is there.
    pub(super) fn gather(
        &self,
        now: Now,
        [left, right]: [RangeId; 2],
        ranges: &mut impl Store,
    ) -> Result<Option<Administered>, Failure> {
        let report = |range| ranges.reports().get(range).map(|reported| &reported.report);
        let (Some(wanted), Some(at_left), Some(at_right)) =
            (ranges.descriptors().assignment(left), report(left), report(right))
        else {
            return Ok(None);
        };
        let is_assigned = ranges
            .descriptors()
            .assignment(right)
            .is_some_and(|it| (&it.voters, &it.learners) == (&wanted.voters, &wanted.learners));
        if at_left.fulfils(wanted) && at_right.fulfils(wanted) {
            return Ok(None);
        }
        [left, right].into_iter().try_for_each(|range| self.timers.check_move(range, ranges))?;
        let bytes_left = at_right.bytes;
        for node in wanted.voters.iter().chain(&wanted.learners) {
            self.check_target(now, NodeId(*node), if at_right.has(NodeId(*node)) { 0 } else { bytes_left }, ranges)?;
        }
        if !is_assigned && is_settled(ranges) {
            let wanted = Assignment { reason: Reason::Merge.into(), since_ms: now.wall_ms(), ..wanted.clone() };
            [left, right].into_iter().for_each(|range| assign(now, range, wanted.clone(), ranges));
        }
        let text = format!("range {right} moves to the nodes of range {left}{}", archive_note(now, ranges));
        Ok(Some(Administered { bytes_left, ..pending(text) }))
    }

    /// Refuses the removal of a node that holds a range without a majority.
    pub(super) fn check_removal(&self, now: Now, node: NodeId, ranges: &impl Store) -> Result<(), Failure> {
        let answers = |voter: &&u64| self.gossip.last_heard(now.mono, dstore_raft::NodeId(**voter)).0 < SILENT_AFTER;
        let lacks_majority = |id: &&RangeId| {
            // A range that has had no leader since this node's start has no report.
            let told = ranges.reports().get(**id).map(|it| (&it.report.voters, it.report.has(node)));
            let known = told.or_else(|| ranges.descriptors().assignment(**id).map(|it| (&it.voters, it.has(node))));
            known.is_some_and(|(voters, is_held)| is_held && 2 * voters.iter().filter(answers).count() <= voters.len())
        };
        match ranges.descriptors().ranges.keys().filter(|id| !ranges.is_everywhere(**id)).find(lacks_majority) {
            Some(range) => refuse(format!(
                "range {range} has no majority, and may need node {node:016x}: bring its nodes back first, or say --force; \
                 if they are lost or run on old copies of their disks, use `dstore cluster recover`"
            )),
            None => Ok(()),
        }
    }

    /// Whether a request about placement can be decided now.
    fn may_place(&self, ranges: &mut impl Store) -> Result<bool, Failure> {
        require_served(SYSTEM_RANGE, ranges)?;
        match ranges.descriptors().plan {
            _ if !is_settled(ranges) => Ok(false),
            None => refuse(plans::NEEDS_CONSENT),
            Some(_) => Ok(true),
        }
    }

    /// Refuses a node that cannot take a replica of this size.
    fn check_target(&self, now: Now, node: NodeId, bytes: u64, ranges: &impl Store) -> Result<(), Failure> {
        let why = match self.registry().get(node).map(|record| self.node_state(now.mono, record, ranges)) {
            None => "is not in this cluster",
            Some(_) if self.registry().is_removed(node) => "was removed",
            Some(state) if state.is_leaving => "is being removed",
            Some(state) if state.silent_ms > SILENT_AFTER.as_millis() as u64 => "does not answer",
            Some(state) if state.is_full || state.free_bytes.is_some_and(|free| free / 2 < bytes) => {
                "has no room on its disk"
            }
            Some(_) => return Ok(()),
        };
        refuse(format!("node {node:016x} {why}, so no replica can move there"))
    }
}

/// Why a move may wait, if an archive is behind.
fn archive_note(now: Now, ranges: &impl Store) -> &'static str {
    let mut records = ranges.descriptors().archives.values().filter(|record| record.position.is_some());
    if records.any(|record| now.wall_ms().saturating_sub(record.position_ms) > ARCHIVE_BEHIND_MS) {
        "; a node that held it before takes it only when the archive has caught up"
    } else {
        ""
    }
}

/// What nodes with these places cannot fulfil of a policy. Each note begins a new line.
fn notes(policy: &Policy, places: &[&[String]]) -> String {
    let count = |label| places.iter().filter(|place| place.contains(label)).count();
    let mut text = String::new();
    for (flag, label) in [("--leader-place", &policy.leader_place), ("--far-place", &policy.far_place)] {
        if !label.is_empty() && count(label) == 0 {
            text += &format!("\nnote: no node is in {label}, so {flag} has no effect yet");
        }
    }
    let (near, replicas) = (places.len() - count(&policy.far_place), policy.replicas);
    if near < replicas as usize {
        text += &format!("\nnote: --replicas {replicas} needs as many nodes that can vote; the cluster has {near}");
    }
    text
}
