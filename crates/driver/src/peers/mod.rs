//! [`Peers`]: the connections to other nodes, what they may ask for, and what their refusals say about this node.

mod presence;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dstore_net::{Address, Application, Target};
use dstore_node::ADMINISTER;
use dstore_rpc::driver::{LinkEvent, Rpc};
use dstore_rpc::service::{Incoming, Origin};
use dstore_rpc::{Admission, ChannelState, CloseCode, CloseReason, Identity, Lane, NodeId, Refusal};

use self::presence::Presence;
use crate::shutdown::Fatal;

/// A node that peers take for a copy believes them after this time. It is longer than peers need to notice the death of
/// this node's previous process, which may be the one that they still see.
const DUPLICATE_AFTER: Duration = Duration::from_secs(10);

/// Refusals further apart than this are unrelated: a refused node retries sooner.
const REPORT_GAP: Duration = Duration::from_secs(5);

/// Formats a node id for files, commands and people: 16 hexadecimal digits.
pub fn node_text(node: NodeId) -> String {
    format!("{:016x}", node.0)
}

/// The peers of the node that runs in the application `A`.
pub(crate) struct Peers<A: Application> {
    identity: Identity,
    rpc: Rpc<A>,
    admission: PeerAdmission,
    presence: Presence,
    /// Peers that belong to another cluster.
    foreign: BTreeSet<NodeId>,
    duplicate: DuplicateDetector,
}

impl<A: Application> Peers<A> {
    pub(crate) fn new(identity: Identity, rpc: Rpc<A>, admission: PeerAdmission) -> Peers<A> {
        let (presence, foreign, duplicate) = Default::default();
        Peers { identity, rpc, admission, presence, foreign, duplicate }
    }

    /// This node, as its peers know it.
    pub(crate) fn identity(&self) -> Identity {
        self.identity
    }

    pub(crate) fn rpc(&mut self) -> &mut Rpc<A> {
        &mut self.rpc
    }

    /// Nodes that this one has a message connection to.
    pub(crate) fn connected(&self) -> BTreeSet<NodeId> {
        let is_up = |node: &NodeId| {
            let state = self.rpc.peer_state(*node).map(|state| state.messages);
            matches!(state, Some(ChannelState::Up(_)))
        };
        self.rpc.peers().filter(is_up).collect()
    }

    /// Sets a peer's address, given as text and parsed. Without an address, removes the peer.
    pub(crate) fn set_address(&mut self, now: Instant, node: NodeId, address: Option<(&str, Result<Target, String>)>) {
        match address {
            None => {
                self.presence.forget(node);
                self.rpc.remove_peer(now, node);
            }
            Some((address, Ok(target))) => {
                self.presence.expect(now, node, address);
                self.rpc.set_peer(now, node, target);
                self.rpc.connect(now, node);
            }
            Some((_, Err(why))) => tracing::warn!("no connection with node {}: {why}", node_text(node)),
        }
        self.admission.resize(self.rpc.peers().count() + 1);
    }

    /// The sender of `incoming`, unless it may not send this. A guest may only ask to join.
    pub(crate) fn admit(&mut self, origin: &Origin, incoming: &Incoming) -> Option<Identity> {
        if origin.is_guest && !asks_to_join(incoming) {
            return None;
        }
        if let Some(line) = self.presence.heard(origin.node) {
            tracing::info!("{line}");
        }
        Some(Identity { node: origin.node, incarnation: origin.incarnation, ..self.identity })
    }

    /// Returns a peer and whether messages reach it, if the event tells. Fails if this node must stop.
    pub(crate) fn handle_link(&mut self, now: Instant, event: &LinkEvent) -> Result<Option<(NodeId, bool)>, Fatal> {
        match event {
            LinkEvent::Up { peer, dialed: true } if peer.lane == Lane::Messages => {
                if let Some(line) = self.presence.up(peer.identity.node) {
                    tracing::info!("{line}");
                }
                Ok(Some((peer.identity.node, true)))
            }
            LinkEvent::Down { node: Some(node), lane, dialed: true, reason, .. } if *lane != Some(Lane::Bulk) => {
                if let Some(line) = self.presence.down(now, *node, reason) {
                    tracing::warn!("{line}");
                }
                self.check_refusal(now, *node, reason)?;
                Ok(Some((*node, false)))
            }
            LinkEvent::Down { dialed: false, reason: CloseReason::Refused(why), address, .. } => {
                self.log_non_member(why, address.as_ref());
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// A node stops if, before it has met any peer, all of them refuse it as a member of another cluster: its data
    /// directory is in the wrong place. It also stops if it runs on a copy of another node's directory.
    fn check_refusal(&mut self, now: Instant, peer: NodeId, reason: &CloseReason) -> Result<(), Fatal> {
        if matches!(reason, CloseReason::Peer { code: CloseCode::Copy, .. }) && self.duplicate.report(now) {
            return Err(Fatal::Duplicate { node: node_text(self.identity.node) });
        }
        // Nodes that are still forming a cluster use id 0.
        if let CloseReason::Refused(Refusal::Cluster { theirs, ours }) = reason
            && theirs.0 != 0
            && !self.presence.met_anybody()
        {
            self.foreign.insert(peer);
            if self.rpc.peers().all(|peer| self.foreign.contains(&peer)) {
                return Err(Fatal::Foreign { ours: *ours, theirs: *theirs });
            }
        }
        Ok(())
    }

    /// Logs a refused connection. Operators and joining nodes have no cluster yet; they connect to be refused and learn the cluster's id that way.
    fn log_non_member(&mut self, why: &Refusal, address: Option<&Address>) {
        let asks = matches!(why, Refusal::Cluster { theirs, .. } if theirs.0 == 0);
        let host = match address {
            Some(Address::Tcp(address)) => address.ip().to_string(),
            _ => "an unknown address".to_owned(),
        };
        if !asks && let Some(line) = self.presence.refused(&host, &why.to_string()) {
            tracing::warn!("{line}");
        }
    }
}

/// The peer that has refused a connection, because it knows another process of this node.
pub(crate) fn takes_us_for_a_copy(event: &LinkEvent) -> Option<NodeId> {
    match event {
        LinkEvent::Down { node, dialed: true, reason: CloseReason::Peer { code: CloseCode::Copy, .. }, .. } => *node,
        _ => None,
    }
}

fn asks_to_join(incoming: &Incoming) -> bool {
    let Incoming::Request { method, body, .. } = incoming else { return false };
    *method == ADMINISTER.number && ADMINISTER.decode_request(body.clone()).is_ok_and(|asked| asked.is_of_guest())
}

/// Limits for requests from all peers together, in proportion to their number.
pub struct PeerAdmission {
    shared: Admission,
    requests_each: usize,
    bytes_each: usize,
}

impl PeerAdmission {
    /// Creates limits of `requests_each` and `bytes_each` per peer, starting with one peer.
    pub fn new(requests_each: usize, bytes_each: usize) -> PeerAdmission {
        PeerAdmission { shared: Admission::new(requests_each, bytes_each), requests_each, bytes_each }
    }

    /// The shared limits, for new connections.
    pub fn shared(&self) -> Admission {
        self.shared.clone()
    }

    fn resize(&self, peers: usize) {
        self.shared.resize(peers * self.requests_each, peers * self.bytes_each);
    }
}

/// Peers report that another process runs as this node: time of the first and the last report.
#[derive(Debug, Default)]
struct DuplicateDetector(Option<(Instant, Instant)>);

impl DuplicateDetector {
    /// Records such a report. True if they have continued for too long.
    fn report(&mut self, now: Instant) -> bool {
        let since = self.0.filter(|(_, last)| now.duration_since(*last) < REPORT_GAP).map_or(now, |(since, _)| since);
        self.0 = Some((since, now));
        now.duration_since(since) >= DUPLICATE_AFTER
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_just_restarted_waits_until_its_peers_have_noticed() {
        let (mut duplicate, begun) = (DuplicateDetector::default(), Instant::now());
        let at = |seconds| begun + Duration::from_secs(seconds);
        assert!([0, 2, 4].into_iter().all(|second| !duplicate.report(at(second))));
        // Much later it restarts in the same way.
        assert!([60, 62, 66, 69].into_iter().all(|second| !duplicate.report(at(second))));
        assert!(duplicate.report(at(70)));
    }
}
