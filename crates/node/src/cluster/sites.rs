//! Changes which site is the main one, at the leader of the system range: on an operator's request, or because only the far site is left.

use dstore_placement::{SwitchStep, switch_site, with_sites_exchanged};
use dstore_raft::NodeId;
use dstore_range::SYSTEM_RANGE;
use dstore_storage::layout::system;
use dstore_wire::Now;
use dstore_wire::placement::{Policy, is_label};

use super::Controller;
use super::admin::{Answer, done, pending, refuse};
use super::rebalancer::is_settled;
use crate::cluster::store::Store;
use crate::metadata;

impl Controller {
    /// Takes the next step of a [switch](switch_site) to `site`. The caller has checked that it can be decided now.
    pub(super) fn switch_site(&self, now: Now, site: &str, ranges: &mut impl Store) -> Answer {
        if !is_label(site) {
            return refuse("a site is one label, such as site=b");
        } else if let Some(range) = ranges.descriptors().ranges.keys().find(|id| ranges.is_stalled(**id)) {
            return refuse(format!("range {range} has no leader: see `dstore cluster status`"));
        }
        let cluster = self.survey(now, ranges);
        let is_inside =
            |node: &NodeId| self.registry().get(*node).is_some_and(|it| it.place.iter().any(|it| it == site));
        // The planner does not see the system range, which follows the metadata range. This node leads it.
        let has_system_range = is_inside(&ranges.me())
            && ranges
                .status(SYSTEM_RANGE)
                .is_some_and(|it| !it.members.is_joint() && it.members.voters().iter().all(is_inside));
        match switch_site(&cluster, site) {
            Err(why) => refuse(why),
            Ok(SwitchStep::Store(policy)) => {
                store_policy(now, &policy, ranges);
                Ok(pending(""))
            }
            Ok(SwitchStep::Wait(progress)) => Ok(pending(progress)),
            Ok(SwitchStep::Done) if !has_system_range => Ok(pending(format!("moving the system range to {site}"))),
            Ok(SwitchStep::Done) => Ok(done(format!(
                "{site} has the voters and the leader of every range; {} is the second site",
                cluster.policy.far_place
            ))),
        }
    }

    /// Makes the far site the main one if no other node is left, as after a recovery. The lost site becomes the far one.
    ///
    /// Otherwise the first node to join elsewhere would be the only one that may vote, and would take all votes.
    pub(super) fn promote_last_site(&self, now: Now, ranges: &mut impl Store) {
        let Some(policy) = ranges.descriptors().policy.as_ref() else { return };
        if !self.registry().members().all(|record| policy.is_far(&record.place)) || !is_settled(ranges) {
            return;
        }
        let lost = self.registry().all().filter(|record| record.is_lost && !policy.is_far(&record.place));
        let new = with_sites_exchanged(policy, &Vec::from_iter(lost.map(|record| &record.place[..])))
            .unwrap_or_else(|| Policy { far_place: String::new(), is_preparing_switch: false, ..policy.clone() });
        tracing::warn!("{} is now the main site, because no other node is left", policy.far_place);
        store_policy(now, &new, ranges);
    }

    /// The nodes of the second site; none if the policy has no such site.
    pub(super) fn far_nodes(&self, ranges: &impl Store) -> Option<Vec<NodeId>> {
        let policy = ranges.descriptors().policy.as_ref().filter(|policy| !policy.far_place.is_empty())?;
        Some(
            self.registry().members().filter(|record| policy.is_far(&record.place)).map(|record| record.id()).collect(),
        )
    }
}

/// Writes the policy, and records that in the audit log.
pub(super) fn store_policy(now: Now, policy: &Policy, ranges: &mut impl Store) {
    ranges.write_system(now, metadata::put(system::policy_key(), policy));
    tracing::info!(target: "audit", event = "placement changed", what = format!("{policy:?}"));
}
