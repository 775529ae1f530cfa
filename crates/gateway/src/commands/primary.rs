//! [`Primary`]: which node clients are told as the primary.
//!
//! When the primary changes, some libraries close their connections and send unanswered writes again. So the primary does not follow the
//! leaders. It stays until it [hands over](super::handover), or until the first range's leader no longer hears it and takes its place.
//!
//! Nodes gossip the latest [`Appointment`], and store nothing. They may disagree during a fault, which is safe: every node accepts every command.
//!
//! Times are counted in checks of the gateway, so that a node does not take its own pause for the silence of another.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::NodeId;
use dstore_wire::Now;
use dstore_wire::channels::{APPOINTMENT, Appointment};

use crate::env::ClusterNode;
use crate::output::Outbox;

/// Interval between the gateway's checks of request deadlines and of the cluster's topology.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The primary repeats the appointment at this interval, as its heartbeat.
const HEARTBEAT_CHECKS: u64 = 4;
/// The other nodes repeat it at this interval, in case a message was lost.
const GOSSIP_CHECKS: u64 = 20;
/// A lost primary is replaced after this time. Meanwhile a broken connection can return, and clients can read their last replies.
const GRACE_CHECKS: u64 = 4;

/// What a connected node has told.
#[derive(Clone, Copy, Debug)]
enum Peer {
    /// Nothing, since it connected at this check.
    Silent(u64),
    Told(Appointment),
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Primary {
    me: u64,
    appointed: Option<Appointment>,
    peers: BTreeMap<u64, Peer>,
    /// Number of checks so far.
    checks: u64,
    /// The check from which on the primary counts as lost, unless it is heard before.
    lost_at: u64,
    silent_checks_max: u64,
    /// Whether a member runs a release that sends no appointments. It names the first range's leader, so this node does too.
    follows_leader: bool,
}

impl Primary {
    pub(crate) fn new(me: NodeId, election_timeout: Duration) -> Primary {
        Primary {
            me: me.0,
            appointed: None,
            peers: BTreeMap::new(),
            checks: 0,
            lost_at: 0,
            silent_checks_max: HEARTBEAT_CHECKS + (election_timeout.as_millis() / CHECK_INTERVAL.as_millis()) as u64,
            follows_leader: false,
        }
    }

    /// The primary among the cluster's `nodes`. None if it is lost; this node then stands in.
    pub(super) fn among<'a>(&self, nodes: &'a [ClusterNode]) -> Option<&'a ClusterNode> {
        let leader = nodes.iter().find(|it| it.leads && self.is_up(it.node));
        let Some(appointed) = self.appointed else { return leader };
        // If a leader is about to name a successor, a stand-in would make clients move twice.
        let is_named = self.checks < self.lost_at || (leader.is_some() && self.may_be_replaced_soon());
        nodes.iter().find(|it| it.node == appointed.node && is_named)
    }

    /// Whether this node expects to learn the primary in a moment: it has just started, or the primary was just removed from the cluster.
    pub(crate) fn is_pending(&self, nodes: &[ClusterNode]) -> bool {
        match self.appointed {
            None => nodes.len() > 1 && self.checks < GOSSIP_CHECKS,
            Some(appointed) => nodes.iter().all(|it| it.node != appointed.node) && self.may_be_replaced_soon(),
        }
    }

    fn may_be_replaced_soon(&self) -> bool {
        self.checks < self.lost_at + GOSSIP_CHECKS
    }

    pub(crate) fn is_here(&self) -> bool {
        self.appointed.is_some_and(|appointed| appointed.node == self.me)
    }

    fn is_up(&self, node: u64) -> bool {
        node == self.me || self.peers.contains_key(&node)
    }

    /// Whether no connected node is known to have an earlier appointment.
    pub(super) fn is_known_to_all(&self) -> bool {
        !self.peers.values().any(|peer| matches!(peer, Peer::Told(told) if Some(*told) < self.appointed))
    }

    /// The best other node to be the primary: the first range's leader, which need not forward that range's requests.
    pub(crate) fn successor<'a>(&self, nodes: &'a [ClusterNode]) -> Option<&'a ClusterNode> {
        let others =
            nodes.iter().filter(|it| it.node != self.me && self.is_up(it.node) && has_port(&it.client_address));
        others.max_by_key(|it| it.leads)
    }

    /// Makes a node the primary, and tells the others.
    pub(super) fn appoint(&mut self, now: Now, node: u64, out: &mut Outbox) {
        let epoch = now.wall_ms().max(self.appointed.unwrap_or_default().epoch.saturating_add(1));
        self.adopt(Appointment { epoch, node }, out);
    }

    fn adopt(&mut self, appointment: Appointment, out: &mut Outbox) {
        self.appointed = Some(appointment);
        self.note_alive();
        self.tell_peers(out);
    }

    fn note_alive(&mut self) {
        self.lost_at = self.checks + self.silent_checks_max;
    }

    fn tell_peers(&self, out: &mut Outbox) {
        for peer in self.peers.keys() {
            out.send(NodeId(*peer), APPOINTMENT.number, &self.appointed.unwrap_or_default());
        }
    }

    pub(crate) fn handle_link(&mut self, peer: NodeId, is_up: bool, out: &mut Outbox) {
        if is_up {
            self.peers.entry(peer.0).or_insert(Peer::Silent(self.checks));
            out.send(peer, APPOINTMENT.number, &self.appointed.unwrap_or_default());
        } else if self.peers.remove(&peer.0).is_some() && self.appointed.is_some_and(|it| it.node == peer.0) {
            self.lost_at = self.lost_at.min(self.checks);
        }
    }

    pub(crate) fn handle_appointment(&mut self, from: NodeId, told: Appointment, out: &mut Outbox) {
        self.peers.entry(from.0).and_modify(|peer| *peer = Peer::Told(told));
        if told > self.appointed.unwrap_or_default() && !self.follows_leader {
            self.adopt(told, out);
        } else if told.node == from.0 && self.appointed.is_some_and(|it| it.node == from.0) {
            self.note_alive();
        }
    }

    /// Replaces a lost primary, and repeats the appointment. Call it every [`CHECK_INTERVAL`].
    pub(crate) fn check(&mut self, now: Now, nodes: &[ClusterNode], is_cut_off: bool, out: &mut Outbox) {
        self.checks += 1;
        self.follows_leader = nodes.iter().any(
            |it| matches!(self.peers.get(&it.node), Some(Peer::Silent(since)) if self.checks > since + 2 * GOSSIP_CHECKS),
        );
        if self.is_here() && is_cut_off {
            // This ends the heartbeats. And a leader that has appointed itself in isolation must not win when it returns.
            self.appointed = None;
        } else if self.is_here() {
            self.note_alive();
        }
        if let Some(leader) = nodes.iter().find(|it| it.leads && self.is_up(it.node) && !is_cut_off) {
            let is_vacant = self.appointed.is_none() || self.checks >= self.lost_at + GRACE_CHECKS;
            if self.follows_leader {
                self.appointed =
                    Some(Appointment { epoch: self.appointed.map_or(1, |it| it.epoch), node: leader.node });
                self.note_alive();
            } else if is_vacant && leader.node == self.me {
                let other = self.successor(nodes).filter(|_| !has_port(&leader.client_address));
                self.appoint(now, other.unwrap_or(leader).node, out);
            }
        }
        if self.checks.is_multiple_of(if self.is_here() { HEARTBEAT_CHECKS } else { GOSSIP_CHECKS }) {
            self.tell_peers(out);
        }
    }
}

/// Whether the clients of other nodes can use this address. That of a node without a port is its Unix socket.
pub(super) fn has_port(address: &str) -> bool {
    let is_socket = address.starts_with("unix:") && address.contains('/');
    !address.is_empty() && !is_socket
}
