//! What monitoring asks of the loop: this node's [`DriverStatus`], and the [`ClusterOverview`] for its web console.
//!
//! ```text
//!  Mail::Overview ──> this node's overview ──OVERVIEW──> every connected peer ──all answered, or too late──> ClusterOverview
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_node::{ClusterEvent, NodeError, NodeStatus, Overview, PlacementOverview, Sample, Viewer};
use dstore_rpc::{Identity, NodeId, Status};

/// Time for the others to answer. The page says within two seconds that a node is silent, and it asks once a second.
pub(crate) const OVERVIEW_TIMEOUT: Duration = Duration::from_millis(700);

/// A closure that the loop calls with an answer; it must be fast.
pub type Callback<T> = Box<dyn FnOnce(T) + Send>;

/// The status of a node and its connections at one moment.
#[derive(Debug)]
pub struct DriverStatus {
    /// The node's identity.
    pub identity: Identity,
    /// Time since its start.
    pub uptime: Duration,
    /// The fatal error, if there is one.
    pub fatal: Option<String>,
    /// Clients closed since the start because all together used too much memory.
    pub clients_closed: u64,
    /// TLS handshakes of clients that failed since the start.
    pub handshakes_failed: u64,
    /// Nodes that it has a message connection to.
    pub connected: BTreeSet<NodeId>,
    /// The status of the core.
    pub core: Result<NodeStatus, NodeError>,
    /// Where the ranges of the cluster are; none until sharding is allowed.
    pub placement: Option<PlacementOverview>,
}

/// A request to ask all nodes.
pub struct OverviewRequest {
    /// Only samples that begin after this time are wanted, in seconds since 1970.
    pub after_s: u64,
    /// The users to look up.
    pub users: Vec<Bytes>,
    /// Called with the result.
    pub done: Callback<ClusterOverview>,
}

/// The answers of all nodes.
#[derive(Debug)]
pub struct ClusterOverview {
    /// This node.
    pub identity: Identity,
    /// The overview of each node that this one knows, or why there is none.
    pub nodes: BTreeMap<NodeId, Result<Overview, String>>,
    /// The wanted users as they are now; none if one does not exist.
    pub users: BTreeMap<Bytes, Option<Viewer>>,
    /// Whether `users` has every change that was acknowledged before the request.
    pub are_users_confirmed: bool,
    /// This node's copy of the samples of all nodes, also of those that have died.
    pub history: Vec<Arc<Sample>>,
    /// This node's copy of the cluster's events.
    pub events: Vec<Arc<ClusterEvent>>,
    /// This node's date, in seconds since 1970.
    pub now_s: u64,
}

/// Collects the overviews of all nodes, in one round of calls at a time.
#[derive(Default)]
pub(crate) struct OverviewCollector {
    round: u64,
    /// Peers that have not answered in this round.
    awaited: usize,
    open: Option<(ClusterOverview, Callback<ClusterOverview>)>,
}

impl OverviewCollector {
    /// Begins a round that adds the answers of `peers` nodes to `own`, and returns its number. An open round ends with what it has.
    pub(crate) fn begin(&mut self, mut own: ClusterOverview, peers: usize, done: Callback<ClusterOverview>) -> u64 {
        self.finish();
        let members = own.nodes.values().flatten().flat_map(|overview| &overview.members);
        for node in members.map(|member| NodeId(member.node)).collect::<Vec<_>>() {
            own.nodes.entry(node).or_insert_with(|| Err("no connection".to_owned()));
        }
        *self = OverviewCollector { round: self.round + 1, awaited: peers, open: Some((own, done)) };
        if peers == 0 {
            self.finish();
        }
        self.round
    }

    pub(crate) fn handle_answer(&mut self, round: u64, node: NodeId, answer: Result<Overview, Status>) {
        let Some((overview, _)) = self.open.as_mut().filter(|_| round == self.round) else { return };
        overview.nodes.insert(node, answer.map_err(|status| status.code.name().to_owned()));
        self.awaited -= 1;
        if self.awaited == 0 {
            self.finish();
        }
    }

    fn finish(&mut self) {
        if let Some((overview, done)) = self.open.take() {
            done(overview);
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_rpc::{ClusterId, Incarnation};

    use super::*;

    #[test]
    fn a_new_round_ends_the_open_one_and_ignores_its_late_answers() {
        let (mut collector, (sender, answered)) = (OverviewCollector::default(), std::sync::mpsc::channel());
        let identity = Identity { cluster: ClusterId(1), node: NodeId(1), incarnation: Incarnation(1) };
        let [old, new] = [sender.clone(), sender].map(|sender| {
            let own = ClusterOverview {
                identity,
                nodes: BTreeMap::new(),
                users: BTreeMap::new(),
                are_users_confirmed: true,
                history: Vec::new(),
                events: Vec::new(),
                now_s: 0,
            };
            collector.begin(own, 1, Box::new(move |all| sender.send(Vec::from_iter(all.nodes.into_keys())).unwrap()))
        });
        collector.handle_answer(old, NodeId(2), Ok(Overview::default()));
        collector.handle_answer(new, NodeId(3), Ok(Overview::default()));
        assert_eq!(Vec::from_iter(answered.try_iter()), [vec![], vec![NodeId(3)]]);
    }
}
