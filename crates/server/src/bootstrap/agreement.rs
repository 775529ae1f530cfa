//! The decisions of a founder after each answer from the others: no sockets, no disk, no clock.

use dstore_config::PeerAddress;
use dstore_config::identity::{Founder, Plan, node_text};
use dstore_rpc::{ClusterId, NodeId};

/// How far the founders agree on a plan, as one of them sees it.
#[derive(Debug)]
pub struct Agreement {
    peers: Vec<PeerAddress>,
    /// The index of this node in `peers`.
    own: usize,
    node: NodeId,
    /// The plan on disk. Never changes once it is set.
    plan: Option<Plan>,
    /// The last known state of each peer; this node's own entry is unused.
    seen: Vec<Seen>,
}

/// The state of a peer.
#[derive(Clone, Debug, PartialEq)]
enum Seen {
    /// Unreachable, or not part of this bootstrap yet; with the reason for people.
    Away(String),
    /// Reachable with this id; had no plan when last asked.
    New(NodeId),
    /// Has our plan on its disk, permanently.
    Holds,
}

/// The answer of a peer, or the reason why there is none.
#[derive(Clone, Debug, PartialEq)]
pub enum Heard {
    /// A founder answered.
    Founder {
        /// Its id, proved with the secret and stored on its disk.
        node: NodeId,
        /// The `--peers` that it was started with.
        peers: Vec<String>,
        /// The plan on its disk, if any.
        plan: Option<Plan>,
    },
    /// A member of a cluster answered.
    Member {
        /// Its cluster.
        cluster: ClusterId,
        /// Its founders, if it reported them.
        founders: Vec<Founder>,
    },
    /// There was no usable answer; with the reason for people.
    Away(String),
}

/// The next step.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Continue to poll.
    Wait,
    /// Store this plan on disk, then call [`Agreement::handle_written`].
    Write(Plan),
    /// All founders have this plan: the node is a member.
    Bootstrap(Plan),
}

/// Why the cluster cannot be bootstrapped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// A cluster already exists, and one of its members had this node's address.
    #[error(
        "{own} was node {node} of cluster {cluster}, says its member {peer}, but this data directory is new: the disk of that node \
         seems lost; a lost node has to be removed from its cluster, and a new one joined in its place"
    )]
    Lost {
        /// The member that reported it.
        peer: PeerAddress,
        /// Its cluster.
        cluster: ClusterId,
        /// This node's address.
        own: PeerAddress,
        /// The member that had the address.
        node: String,
    },
    /// A cluster already exists, and this node never belonged to it.
    #[error(
        "peer {peer} is a member of cluster {cluster} already, and this data directory is new: a cluster is founded by new nodes \
         only, and has to be asked to take another one in"
    )]
    Taken {
        /// The member that reported it.
        peer: PeerAddress,
        /// Its cluster.
        cluster: ClusterId,
    },
    /// The peer belongs to another cluster than the one being bootstrapped.
    #[error("peer {peer} is a member of cluster {theirs}, but this node is already joining cluster {ours}")]
    Foreign {
        /// The peer.
        peer: PeerAddress,
        /// Its cluster.
        theirs: ClusterId,
        /// The cluster of our plan.
        ours: ClusterId,
    },
    /// A node's disk was lost or replaced between the plan and the bootstrap.
    #[error(
        "{at} stands in the plan of the new cluster as node {planned}, but it is node {found}: its data directory was lost while \
         the cluster was founded; nothing is stored yet, so remove the data directories of all its nodes and begin anew"
    )]
    Replaced {
        /// The node's address.
        at: PeerAddress,
        /// Its id in the plan.
        planned: String,
        /// Its current id.
        found: String,
    },
    /// There are two plans, from two interrupted bootstraps.
    #[error(
        "peer {peer} has another plan for the new cluster than this node; nothing is stored yet, so remove the data directories \
         of all its nodes and begin anew"
    )]
    OtherPlan {
        /// The peer with the other plan.
        peer: PeerAddress,
    },
}

impl Agreement {
    /// Creates the state for node `node` at index `own` of `peers`, with the plan on its disk, if any.
    pub fn new(peers: Vec<PeerAddress>, own: usize, node: NodeId, plan: Option<Plan>) -> Agreement {
        let seen = vec![Seen::Away("not asked yet".to_owned()); peers.len()];
        Agreement { peers, own, node, plan, seen }
    }

    /// The plan on disk, if any.
    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// The first step, before any peer is asked. Does something only if there are no other peers.
    pub fn begin(&mut self, cluster: ClusterId) -> Step {
        self.step(cluster)
    }

    /// Handles a peer's answer. `cluster` is a new random id, in case a plan must be made.
    ///
    /// # Errors
    ///
    /// See [`BootstrapError`]: this cluster can never be bootstrapped.
    pub fn handle(&mut self, place: usize, heard: Heard, cluster: ClusterId) -> Result<Step, BootstrapError> {
        assert_ne!(place, self.own, "nobody asks itself");
        match heard {
            Heard::Away(why) => self.note_away(place, why),
            Heard::Member { cluster, founders } => self.heard_member(place, cluster, &founders)?,
            Heard::Founder { peers, .. }
                if !self.peers.iter().map(PeerAddress::to_string).eq(peers.iter().cloned()) =>
            {
                self.note_away(place, format!("was given other peers: {}", peers.join(",")));
            }
            Heard::Founder { node, plan, .. } => {
                if let Some(plan) = self.heard_founder(place, node, plan)? {
                    return Ok(Step::Write(plan));
                }
            }
        }
        Ok(self.step(cluster))
    }

    /// The plan is stored on disk.
    pub fn handle_written(&mut self, plan: Plan) -> Step {
        let cluster = plan.cluster;
        assert!(self.plan.is_none(), "a plan never changes");
        assert_eq!(plan.place_of(self.node), Some(self.own), "a plan names this node in its place");
        self.plan = Some(plan);
        self.step(cluster)
    }

    /// Describes what is still missing; `None` if nothing is.
    pub fn missing(&self) -> Option<String> {
        let others = || (0..self.peers.len()).filter(|place| *place != self.own);
        let why = |place: usize| match &self.seen[place] {
            Seen::Away(why) => Some(format!("{} {why}", self.peers[place])),
            Seen::New(_) if self.plan.is_some() => Some(format!("{} has not taken the plan yet", self.peers[place])),
            Seen::New(_) | Seen::Holds => None,
        };
        let missing: Vec<String> = others().filter_map(why).collect();
        if missing.is_empty() {
            return None;
        }
        Some(format!("waiting for {} of {} peers: {}", missing.len(), self.peers.len() - 1, missing.join("; ")))
    }

    /// Marks a peer as unreachable, but keeps what it has permanently stored.
    fn note_away(&mut self, place: usize, why: String) {
        if self.seen[place] != Seen::Holds {
            self.seen[place] = Seen::Away(why);
        }
    }

    fn heard_member(&mut self, place: usize, theirs: ClusterId, founders: &[Founder]) -> Result<(), BootstrapError> {
        let peer = self.peers[place].clone();
        match &self.plan {
            Some(plan) if plan.cluster == theirs => {
                // A member has seen that all founders have the plan.
                self.seen.fill(Seen::Holds);
                Ok(())
            }
            Some(plan) => Err(BootstrapError::Foreign { peer, theirs, ours: plan.cluster }),
            None => {
                let own = self.peers[self.own].clone();
                let lost = founders.iter().find(|founder| founder.address == own.to_string());
                Err(match lost {
                    Some(lost) => BootstrapError::Lost { peer, cluster: theirs, own, node: node_text(lost.node) },
                    None => BootstrapError::Taken { peer, cluster: theirs },
                })
            }
        }
    }

    /// Handles a founder's answer. Returns the plan to copy from it, if any.
    fn heard_founder(
        &mut self,
        place: usize,
        node: NodeId,
        plan: Option<Plan>,
    ) -> Result<Option<Plan>, BootstrapError> {
        match (&self.plan, plan) {
            (None, None) => self.seen[place] = Seen::New(node),
            (Some(ours), None) => {
                check_place(ours, &self.peers, place, node)?;
                self.seen[place] = Seen::New(node);
            }
            (Some(ours), Some(theirs)) => {
                if *ours != theirs {
                    return Err(BootstrapError::OtherPlan { peer: self.peers[place].clone() });
                }
                self.seen[place] = Seen::Holds;
            }
            (None, Some(theirs)) => {
                let addresses = theirs.founders.iter().map(|founder| founder.address.clone());
                if !self.peers.iter().map(PeerAddress::to_string).eq(addresses) || theirs.twice().is_some() {
                    return Err(BootstrapError::OtherPlan { peer: self.peers[place].clone() });
                }
                check_place(&theirs, &self.peers, self.own, self.node)?;
                self.seen[place] = Seen::Holds;
                return Ok(Some(theirs));
            }
        }
        Ok(None)
    }

    fn step(&mut self, cluster: ClusterId) -> Step {
        let mut others = (0..self.peers.len()).filter(|place| *place != self.own);
        match &self.plan {
            Some(plan) if others.all(|place| self.seen[place] == Seen::Holds) => Step::Bootstrap(plan.clone()),
            Some(_) => Step::Wait,
            None if self.own == 0 => self.draw(cluster).map_or(Step::Wait, Step::Write),
            None => Step::Wait,
        }
    }

    /// Creates the plan; only the first founder does, once all others are reachable.
    fn draw(&mut self, cluster: ClusterId) -> Option<Plan> {
        let node = |place: usize| match &self.seen[place] {
            _ if place == self.own => Some(self.node),
            Seen::New(node) => Some(*node),
            Seen::Away(_) | Seen::Holds => None,
        };
        let founder = |place: usize| Some(Founder { node: node(place)?, address: self.peers[place].to_string() });
        let founders = (0..self.peers.len()).map(founder).collect::<Option<Vec<_>>>()?;
        let plan = Plan { cluster, founders };
        if let Some(twice) = plan.twice() {
            let places = plan.founders.iter().enumerate().filter(|(_, founder)| founder.node == twice);
            for (place, _) in places.filter(|(place, _)| *place != self.own) {
                self.seen[place] = Seen::Away("is the same node as another of the peers".to_owned());
            }
            return None;
        }
        Some(plan)
    }
}

/// Checks that the node at `place` has the id from the plan.
fn check_place(plan: &Plan, peers: &[PeerAddress], place: usize, node: NodeId) -> Result<(), BootstrapError> {
    let planned = plan.founders.get(place).map(|founder| founder.node);
    if planned == Some(node) {
        return Ok(());
    }
    let planned = planned.map_or_else(|| "none".to_owned(), node_text);
    Err(BootstrapError::Replaced { at: peers[place].clone(), planned, found: node_text(node) })
}

#[cfg(test)]
mod tests;
