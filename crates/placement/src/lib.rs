//! The planner: a pure function from the state of a [`Cluster`] to its next [`Step`]s.
//!
//! It remembers nothing between two calls, so any node can take over. It counts each replica where it is assigned, so it never plans
//! a move twice. Every optional step must gain more than noise can undo: a balanced cluster yields no step.
//!
//! All nodes get equal shares, whatever their disks and processors. `docs/internals/planner.md` has the rules and their reasons.

mod balance;
mod leaders;
mod level_20;
mod members;
mod only_range;
mod places;
mod reshape;
mod room;
mod round;
mod state;
mod switch;

use std::collections::BTreeMap;

use dstore_ids::NodeId;
pub use members::move_ms_max;
pub use reshape::CROSSING_MIN;
pub use round::MERGE_PIN_MS;
use round::Round;
pub use state::{Cluster, NodeState, RangeState, Step};
pub use switch::{SwitchStep, switch_site, with_sites_exchanged};

/// The next steps, the most urgent first. No range has more than one.
pub fn plan(cluster: &Cluster) -> Vec<Step> {
    let mut round = Round::new(cluster);
    let is_steady = round.is_steady();
    members::plan_core(&mut round, is_steady);
    if round.core() == 1 {
        only_range::plan(&mut round);
    } else {
        members::plan_ranges(&mut round, is_steady);
    }
    if cluster.policy.is_paused {
        return round.finish();
    }
    reshape::split_by_size(&mut round);
    leaders::plan(&mut round);
    balance::relieve_full_nodes(&mut round);
    if round.is_steady() {
        reshape::merge(&mut round);
        let too_large = balance::spread_bytes(&mut round);
        reshape::split_for_balance(&mut round, &too_large);
        balance::spread_heat(&mut round);
        reshape::split_by_load(&mut round);
        reshape::prepare_merge(&mut round);
    }
    leaders::plan_first_range(&mut round);
    round.finish()
}

/// What a node holds once all moves have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// The size of its replicas.
    pub bytes: u64,
    /// Its equal part of all replicas, among the near nodes or the far ones. Zero if it is dead or leaving.
    pub share_bytes: u64,
}

/// The holding of each node, by id.
pub fn holdings(cluster: &Cluster) -> BTreeMap<NodeId, Holding> {
    let round = Round::new(cluster);
    let common_bytes = level_20::bytes_on_every_node(cluster);
    let shares = round::ROLES.map(|role| round.mean(role, |node| node.bytes) + common_bytes);
    let holding = |node: &round::Node| Holding {
        bytes: node.bytes + common_bytes,
        share_bytes: if node.stays() { shares[node.role] } else { 0 },
    };
    round.nodes().iter().take(cluster.nodes.len()).map(|node| (node.id, holding(node))).collect()
}
