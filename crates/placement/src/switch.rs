//! [`switch_site`]: the next step of a switch, in which the main site and the far site exchange their roles.
//!
//! A switch only changes the policy, twice; the planner makes the moves. First the far site gets a copy for each future voter, which may
//! take hours and changes no quorum. Then `far_place` names the old site, and the votes move without any copying. So the ranges are led
//! from both sites only briefly. Each step follows from the state of the cluster, so an interrupted switch can be asked for again.

use dstore_ids::NodeId;
use dstore_wire::placement::Policy;

use crate::members::WITHDRAW_AFTER_MS;
use crate::round::{FREE_BYTES_MIN, SILENT_MS_MAX};
use crate::state::{Cluster, NodeState, RangeState};

/// The votes begin to move only while the far site lags less than this.
const LAG_MS_MAX: u64 = 2000;

/// What a switch needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwitchStep {
    /// Store this policy.
    Store(Box<Policy>),
    /// The planner is at work. The text tells an operator how far it is.
    Wait(String),
    /// The site has the voters and the leader of every range, and the other site has the far copies.
    Done,
}

/// The next step towards making the nodes with the label `site` the main site.
///
/// # Errors
///
/// Why the switch cannot succeed, in words for an operator.
pub fn switch_site(cluster: &Cluster, site: &str) -> Result<SwitchStep, String> {
    let (switch, policy) = (Switch::new(cluster, site), &cluster.policy);
    let all_far = |nodes: &Nodes<'_>| nodes.iter().all(|(_, node)| policy.is_far(&node.place));
    let none_far = |nodes: &Nodes<'_>| !nodes.iter().any(|(_, node)| policy.is_far(&node.place));
    if switch.inside.is_empty() {
        Err(format!("no node is in {site}: `dstore cluster status` shows the places"))
    } else if policy.far_place.is_empty() {
        Err(format!("the cluster has no second site: declare it with `dstore cluster placement --far-place {site}`"))
    } else if all_far(&switch.inside) && none_far(&switch.outside) {
        switch.prepare()
    } else if none_far(&switch.inside) && all_far(&switch.outside) {
        switch.complete()
    } else {
        Err(format!(
            "{site} is neither the second site, which is {}, nor the label of all other nodes",
            policy.far_place
        ))
    }
}

/// The policy under which the far site is the main one. `main` has the places of the main site's nodes.
///
/// None unless these share a label with the name of `far_place`, as `site=a` has the name of `site=b`.
pub fn with_sites_exchanged(policy: &Policy, main: &[&[String]]) -> Option<Policy> {
    let name = |label: &str| label.split_once('=').map(|(name, _)| name.to_owned());
    let label = main.first()?.iter().find(|label| name(label) == name(&policy.far_place))?;
    let leader_place = if policy.leader_place == *label { &policy.far_place } else { &policy.leader_place };
    main.iter().all(|place| place.contains(label)).then(|| Policy {
        far_place: label.clone(),
        leader_place: leader_place.clone(),
        is_preparing_switch: false,
        ..policy.clone()
    })
}

type Nodes<'a> = Vec<(NodeId, &'a NodeState)>;

/// A cluster, seen from the site that is to be the main one.
struct Switch<'a> {
    cluster: &'a Cluster,
    site: &'a str,
    /// The nodes in that site and all others, without those that are being removed.
    inside: Nodes<'a>,
    outside: Nodes<'a>,
}

impl<'a> Switch<'a> {
    fn new(cluster: &'a Cluster, site: &'a str) -> Switch<'a> {
        let staying = cluster.nodes.iter().filter(|(_, node)| !node.is_leaving).map(|(id, node)| (*id, node));
        let (inside, outside) = staying.partition(|(_, node)| node.place.iter().any(|label| label == site));
        Switch { cluster, site, inside, outside }
    }

    fn ranges(&self) -> impl Iterator<Item = &'a RangeState> {
        self.cluster.ranges.iter().chain([&self.cluster.core])
    }

    /// The number of voters that each range gets in the site.
    fn voters(&self) -> usize {
        self.inside.len().min(self.cluster.policy.replicas as usize)
    }

    /// The site is the far one: it needs its copies, and then the roles change.
    fn prepare(&self) -> Result<SwitchStep, String> {
        let (site, policy) = (self.site, &self.cluster.policy);
        let main = Vec::from_iter(self.outside.iter().map(|(_, node)| &node.place[..]));
        let Some(exchanged) = with_sites_exchanged(policy, &main) else {
            let name = policy.far_place.split('=').next().unwrap_or_default();
            return Err(format!(
                "the nodes outside of {site} need one common label {name}=..., by which they become the second site: \
                 restart them with it in --place"
            ));
        };
        let (voters, voters_now) = (self.voters(), self.outside.len().min(policy.replicas as usize));
        if voters < voters_now {
            return Err(format!(
                "each range has {voters_now} voters, but {site} has nodes for only {voters}: let more nodes join there"
            ));
        }
        self.check_fitness(if policy.is_preparing_switch { WITHDRAW_AFTER_MS } else { SILENT_MS_MAX })?;
        self.check_room()?;

        let (all, copied) = (self.ranges().count(), self.ranges().filter(|range| range.far_copies >= voters).count());
        let lag_ms = self.ranges().map(|range| range.far_lag_ms).max().unwrap_or(0);
        Ok(if copied == all && lag_ms < LAG_MS_MAX {
            SwitchStep::Store(Box::new(exchanged))
        } else if !policy.is_preparing_switch {
            SwitchStep::Store(Box::new(Policy { is_preparing_switch: true, ..policy.clone() }))
        } else if copied < all {
            SwitchStep::Wait(format!("copying to {site}: {copied} of {all} ranges have a copy for each voter"))
        } else {
            SwitchStep::Wait(format!("waiting for {site}, which lags by {} s", lag_ms / 1000))
        })
    }

    /// The site is the main one by the policy: the votes follow.
    fn complete(&self) -> Result<SwitchStep, String> {
        let policy = &self.cluster.policy;
        if policy.is_preparing_switch {
            return Ok(SwitchStep::Store(Box::new(Policy { is_preparing_switch: false, ..policy.clone() })));
        }
        let (all, moved) = (self.ranges().count(), self.ranges().filter(|range| self.has_moved(range)).count());
        if moved == all {
            return Ok(SwitchStep::Done);
        }
        self.check_fitness(WITHDRAW_AFTER_MS)?;
        self.check_room()?;
        Ok(SwitchStep::Wait(format!("moving the votes to {}: {moved} of {all} ranges are there", self.site)))
    }

    /// Whether a range is led in the site, votes only there, and has the far copies that the other site can hold now.
    fn has_moved(&self, range: &RangeState) -> bool {
        let is_inside = |id: &u64| self.inside.iter().any(|(node, _)| node.0 == *id);
        let fit = self.outside.iter().filter(|(_, node)| node.silent_ms <= SILENT_MS_MAX && !node.is_full).count();
        range.leader.is_some_and(|leader| is_inside(&leader.0))
            && range.voters.len() >= self.voters()
            && range.voters.iter().chain(range.assignment.iter().flat_map(|it| &it.voters)).all(is_inside)
            && range.far_copies >= fit.min(self.cluster.policy.far_replicas as usize)
    }

    /// The planner must run, and may need any node of the site.
    fn check_fitness(&self, silent_ms_max: u64) -> Result<(), String> {
        if self.cluster.policy.is_paused {
            return Err("the planner is paused: run `dstore cluster placement --resume` first".to_owned());
        }
        for (id, node) in &self.inside {
            if node.silent_ms > silent_ms_max {
                return Err(format!("node {id:016x} in {} does not answer: bring it back, or remove it", self.site));
            } else if node.is_full {
                return Err(format!("the disk of node {id:016x} in {} is nearly full", self.site));
            }
        }
        Ok(())
    }

    /// The site's disks must take the copies that are missing. A node can take only those of ranges that it lacks.
    fn check_room(&self) -> Result<(), String> {
        let has = |range: &RangeState, id: NodeId| range.voters.contains(&id.0) || range.learners.contains(&id.0);
        let missing = |range: &RangeState| {
            self.voters().saturating_sub(self.inside.iter().filter(|(id, _)| has(range, *id)).count()) as u64
        };
        let short = Vec::from_iter(self.cluster.ranges.iter().filter(|range| missing(range) > 0));
        let room = |(id, node): &(NodeId, &NodeState)| {
            let lacking = short.iter().filter(|range| !has(range, *id)).map(|range| range.bytes);
            // A move needs twice the size of its range.
            let reserve = lacking.clone().max().unwrap_or(0) + FREE_BYTES_MIN;
            lacking.sum::<u64>().min(node.free_bytes.map_or(u64::MAX, |free| free.saturating_sub(reserve)))
        };
        let needed: u64 = short.iter().map(|range| missing(range) * range.bytes).sum();
        let room: u64 = self.inside.iter().map(room).sum();
        if room < needed {
            let (needed, room) = (needed.div_ceil(1 << 20), room >> 20);
            return Err(format!("{} needs {needed} MiB for more copies, but its disks can take {room} MiB", self.site));
        }
        Ok(())
    }
}
