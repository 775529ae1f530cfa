//! Converts an [unsplit](crate::level_20::unsplit) cluster to the shape of all others, while it serves. This file goes with level 20.
//!
//! The conversion is one plan, which gives the only range a span and splits the metadata range off. A finalization begins it once all
//! nodes have fenced their directories, and raises the level when it has ended. At level 20, the same plan precedes the first split.
//!
//! An unsplit cluster has a record of plans, and runs the planner, only if its operator has consented to sharding.

use bytes::Bytes;
use dstore_range::{LEVEL_MIN, METADATA_RANGE, SYSTEM_RANGE, metadata_span};
use dstore_storage::WriteOp;
use dstore_storage::layout::system;
use dstore_wire::Now;
use dstore_wire::placement::{Policy, REPLICAS_MAX};
use dstore_wire::plan::{Plan, ReshapeKind};

use super::Controller;
use super::admin::{Answer, refuse};
use super::plans::{NEEDS_CONSENT, allow, is_node_leaving, plan_for};
use super::rebalancer::{is_settled, policy};
use super::store::Store;
use crate::descriptors::Descriptors;
use crate::metadata::{self, USER_RANGE};

/// What a finalization answers while it converts.
pub const CONVERTING: &str = "the data is being converted";

impl Controller {
    /// Converts a cluster that is above level 20 already: it was recovered from a node whose range of keys had missed the conversion.
    pub(super) fn convert_if_final(&self, now: Now, ranges: &mut impl Store) {
        if self.level() > LEVEL_MIN {
            self.convert(now, ranges);
        }
    }

    /// Takes the next step of the conversion, on the leader of the system range. Returns whether the cluster has the new shape.
    pub(super) fn convert(&self, now: Now, ranges: &mut impl Store) -> bool {
        let descriptors = ranges.descriptors();
        if missing_cut(descriptors).is_none() {
            return true;
        } else if !is_settled(ranges)
            || descriptors.open_plans().next().is_some()
            || is_node_leaving(self.registry(), ranges)
        {
            return false;
        }
        let (before, has_consent) = (policy(ranges), descriptors.plan.is_some());
        let last = descriptors.plan.clone().unwrap_or(Plan { number: METADATA_RANGE.0, ..Plan::default() });
        let planned = Descriptors { plan: Some(last), ..descriptors.clone() };
        let Some(plan) = plan_for(ReshapeKind::Split, &Bytes::new(), &planned) else { return false };
        // A later split must not leave fewer votes than the data has now. An even number tolerates no more failures than one less.
        let voters = ranges.status(SYSTEM_RANGE).map_or(1, |system| system.members.voters().len() as u32);
        let replicas = before.replicas.max((voters.saturating_sub(1) | 1).min(REPLICAS_MAX));
        let policy = Policy { replicas, keeps_one_range: before.keeps_one_range || !has_consent, ..before };
        tracing::info!("converting the cluster: its metadata gets a range of its own");
        ranges.write_system(now, metadata::put(system::policy_key(), &policy));
        ranges.write_system(now, metadata::put(system::plan_key(), &plan));
        false
    }
}

/// The split key and the two ranges of the plan that converts, unless it has ended.
pub(super) fn missing_cut(descriptors: &Descriptors) -> Option<(Bytes, u64, u64)> {
    let is_missing = !descriptors.ranges.contains_key(&METADATA_RANGE);
    is_missing.then(|| (metadata_span().start, USER_RANGE.0, METADATA_RANGE.0))
}

/// Whether this node's replicas show that the cluster has the new shape.
pub(super) fn is_done(ranges: &impl Store) -> bool {
    ranges.key_space().has_split()
}

/// The highest level at which a new cluster with these replicas can begin.
pub(super) fn first_level_max(ranges: &impl Store) -> u32 {
    if is_done(ranges) { u32::MAX } else { LEVEL_MIN }
}

/// Whether a new cluster with these replicas gets a record of plans and a policy.
pub(super) fn begins_with_planner(ranges: &impl Store) -> bool {
    is_done(ranges) || ranges.limits().allows_sharding
}

/// The record of plans in a cluster that has had none. The conversion's number is skipped in the new shape, so that the first split
/// makes the same range in all clusters.
pub(super) fn first_record(ranges: &impl Store) -> WriteOp {
    let least = METADATA_RANGE.0 + u64::from(is_done(ranges));
    let number = ranges.ids().map(|range| range.0).fold(least, u64::max);
    metadata::put(system::plan_key(), &Plan { number, ..Plan::default() })
}

/// Whether the nodes report their ranges to each other.
#[inline]
pub(super) fn sends_reports(ranges: &impl Store) -> bool {
    is_done(ranges) || ranges.descriptors().plan.is_some()
}

/// Answers an operator's request for a plan, in a cluster that has no record of plans.
pub(super) fn ask_without_consent(now: Now, kind: ReshapeKind, ranges: &mut impl Store) -> Answer {
    if kind != ReshapeKind::Allow {
        return refuse(NEEDS_CONSENT);
    }
    Ok(allow(now, first_record(ranges), ranges))
}
