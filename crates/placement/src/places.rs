//! [`Places`]: rates a set of nodes by the places that they share.

use crate::state::Cluster;

/// Narrower levels are ignored.
const LEVELS_MAX: usize = 5;
/// A pair that shares a level outweighs 2^10 pairs that share the next.
const LEVEL_BITS: usize = 10;
/// The penalty for a set without a node in the leaders' place. It outweighs all others.
const NO_LEADER: u64 = 1 << 60;

/// See the [module](self). Nodes are indexes in the order of their ids; those beyond are gone, and have no place.
pub(crate) struct Places {
    /// For each node and level: the first node in the same place.
    paths: Vec<Vec<usize>>,
    in_leader_place: Vec<bool>,
}

impl Places {
    pub(crate) fn new(cluster: &Cluster, count: usize) -> Places {
        let mut places = Places { paths: vec![Vec::new(); count], in_leader_place: vec![false; count] };
        let mut first = std::collections::BTreeMap::new();
        for (at, node) in cluster.nodes.values().enumerate() {
            let levels = 0..node.place.len().min(LEVELS_MAX);
            places.paths[at] = levels.map(|level| *first.entry(&node.place[..=level]).or_insert(at)).collect();
            places.in_leader_place[at] = node.place.contains(&cluster.policy.leader_place);
        }
        places
    }

    /// Names the widest place of a node.
    pub(crate) fn widest(&self, node: usize) -> Option<usize> {
        self.paths[node].first().copied()
    }

    pub(crate) fn in_leader_place(&self, node: usize) -> bool {
        self.in_leader_place[node]
    }

    /// Lower is better.
    pub(crate) fn penalty(&self, mut nodes: impl Iterator<Item = usize> + Clone) -> u64 {
        let mut penalty = if nodes.clone().any(|node| self.in_leader_place[node]) { 0 } else { NO_LEADER };
        while let Some(node) = nodes.next() {
            penalty += nodes.clone().map(|other| self.of_pair(node, other)).sum::<u64>();
        }
        penalty
    }

    /// The penalty of a set without one node and with another.
    pub(crate) fn penalty_after(&self, nodes: &[usize], from: Option<usize>, to: Option<usize>) -> u64 {
        self.penalty(nodes.iter().copied().filter(|node| Some(*node) != from).chain(to))
    }

    /// The lowest penalty that so many of these nodes can have.
    pub(crate) fn best(&self, nodes: &[usize], count: usize) -> u64 {
        let mut chosen = Vec::new();
        for _ in 0..count {
            let others = nodes.iter().copied().filter(|node| !chosen.contains(node));
            chosen.extend(others.min_by_key(|node| self.penalty_after(&chosen, None, Some(*node))));
        }
        self.penalty(chosen.into_iter())
    }

    fn of_pair(&self, a: usize, b: usize) -> u64 {
        let shared = self.paths[a].iter().zip(&self.paths[b]).take_while(|(a, b)| a == b).count();
        (1..=shared).map(|level| 1 << (LEVEL_BITS * (LEVELS_MAX - level))).sum()
    }
}
