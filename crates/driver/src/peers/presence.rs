//! [`Presence`]: which peers are connected. Logs one line per change, however many connection attempts there are.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use dstore_rpc::{CloseReason, NodeId};

use super::node_text;

/// Time for a peer to connect for the first time before its absence is logged: it may still be starting.
const FIRST_REPORT: Duration = Duration::from_secs(3);

/// Number of refused connections to remember, so that a repeated attempt is not logged again.
const REFUSALS_MAX: usize = 64;

/// The connection state of all peers.
#[derive(Default)]
pub(super) struct Presence {
    /// Whether any peer has ever connected.
    met_anybody: bool,
    peers: BTreeMap<NodeId, Peer>,
    /// Whether any peer is [`State::Unconfirmed`].
    has_unconfirmed: bool,
    /// The last refused hosts, with the reasons.
    refusals: VecDeque<(String, String)>,
}

struct Peer {
    address: String,
    /// When it became a peer.
    since: Instant,
    state: State,
}

enum State {
    /// Not connected yet.
    Expected,
    Up,
    /// Disconnected, and logged with this reason.
    Down(String),
    /// Connected again after it had refused this node, for this reason. It may do so once more: the end that dials is the first to consider the
    /// connection established.
    Unconfirmed(String),
}

/// How the reason begins when a peer refuses this node.
const REFUSED: &str = "closed by the peer, refused";

impl Peer {
    fn is_back(&self, node: NodeId) -> String {
        format!("node {} ({}) is back", node_text(node), self.address)
    }
}

impl Presence {
    /// Sets the address at which a peer is expected.
    pub(super) fn expect(&mut self, now: Instant, node: NodeId, address: &str) {
        let new = || Peer { address: String::new(), since: now, state: State::Expected };
        let peer = self.peers.entry(node).or_insert_with(new);
        address.clone_into(&mut peer.address);
    }

    /// Removes a peer: the end of its connection is not logged as a loss.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// Whether any peer is or was connected.
    pub(super) fn met_anybody(&self) -> bool {
        self.met_anybody
    }

    /// A connection to a peer is up. Returns the line to log, if any.
    pub(super) fn up(&mut self, node: NodeId) -> Option<String> {
        self.met_anybody = true;
        let peer = self.peers.get_mut(&node)?;
        match std::mem::replace(&mut peer.state, State::Up) {
            State::Down(why) | State::Unconfirmed(why) if why.starts_with(REFUSED) => {
                (peer.state, self.has_unconfirmed) = (State::Unconfirmed(why), true);
                None
            }
            State::Down(_) | State::Unconfirmed(_) => Some(peer.is_back(node)),
            State::Expected | State::Up => None,
        }
    }

    /// A peer has sent something, so it accepts this node. Returns the line to log, if any.
    pub(super) fn heard(&mut self, node: NodeId) -> Option<String> {
        if !self.has_unconfirmed {
            return None;
        }
        let peer = self.peers.get_mut(&node).filter(|peer| matches!(peer.state, State::Unconfirmed(_)))?;
        peer.state = State::Up;
        let line = peer.is_back(node);
        self.has_unconfirmed = self.peers.values().any(|peer| matches!(peer.state, State::Unconfirmed(_)));
        Some(line)
    }

    /// A connection to a peer has ended or failed. Returns the line to log, if any.
    pub(super) fn down(&mut self, now: Instant, node: NodeId, reason: &CloseReason) -> Option<String> {
        let peer = self.peers.get_mut(&node)?;
        let text = reason.to_string();
        let why = text.strip_prefix("connection lost: ").unwrap_or(&text);
        let who = format!("node {} ({})", node_text(node), peer.address);
        let line = match &peer.state {
            // This node closed it.
            _ if matches!(reason, CloseReason::Local(_)) => return None,
            State::Up => format!("lost {who}: {why}"),
            State::Down(before) | State::Unconfirmed(before) if before == why || !reason.is_incompatible() => {
                peer.state = State::Down(before.clone());
                return None;
            }
            State::Expected if !reason.is_incompatible() && now < peer.since + FIRST_REPORT => return None,
            State::Expected | State::Down(_) | State::Unconfirmed(_) => format!("no connection with {who}: {why}"),
        };
        peer.state = State::Down(why.to_owned());
        Some(line)
    }

    /// An incoming connection was refused. Returns the line to log, if any.
    pub(super) fn refused(&mut self, host: &str, why: &str) -> Option<String> {
        let refusal = (host.to_owned(), why.to_owned());
        if self.refusals.contains(&refusal) {
            return None;
        }
        self.refusals.push_back(refusal);
        if self.refusals.len() > REFUSALS_MAX {
            self.refusals.pop_front();
        }
        Some(format!("refused a peer at {host}: {why}"))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use dstore_rpc::CloseCode;

    use super::*;

    const NODE: NodeId = NodeId(0xab);

    fn lost(why: &str) -> CloseReason {
        CloseReason::Lost(why.to_owned())
    }

    fn presence() -> (Presence, Instant) {
        let (mut presence, now) = (Presence::default(), Instant::now());
        presence.expect(now, NODE, "10.0.0.2:7379");
        (presence, now)
    }

    #[test]
    fn a_peer_that_goes_and_comes_is_two_lines() {
        let (mut presence, now) = presence();
        assert_eq!(presence.down(now, NODE, &lost("refused")), None, "it is starting too");
        assert!(!presence.met_anybody());
        assert_eq!(presence.up(NODE), None);
        let line = presence.down(now, NODE, &lost("reset")).unwrap();
        assert_eq!(line, "lost node 00000000000000ab (10.0.0.2:7379): reset");
        assert!((0..9).all(|_| presence.down(now, NODE, &lost("refused")).is_none()));
        assert_eq!(presence.up(NODE).unwrap(), "node 00000000000000ab (10.0.0.2:7379) is back");
        assert!(presence.met_anybody());
    }

    #[test]
    fn one_that_never_comes_is_said_after_a_while_and_a_refusal_at_once() {
        let (mut presence, now) = presence();
        let late = now + FIRST_REPORT;
        let line = presence.down(late, NODE, &lost("refused")).unwrap();
        assert_eq!(line, "no connection with node 00000000000000ab (10.0.0.2:7379): refused");
        assert_eq!(presence.down(late, NODE, &lost("refused")), None);
        let refusal = CloseReason::Peer { code: CloseCode::Refused, message: "no".to_owned() };
        assert!(presence.down(late, NODE, &refusal).unwrap().ends_with("closed by the peer, refused: no"));
        assert_eq!(presence.down(late, NODE, &refusal), None);
    }

    #[test]
    fn a_peer_that_refuses_at_each_attempt_is_one_line() {
        let (mut presence, now) = presence();
        let refusal = CloseReason::Peer { code: CloseCode::Refused, message: "another key".to_owned() };
        let mut lines = Vec::new();
        for _ in 0..5 {
            lines.extend(presence.up(NODE));
            lines.extend(presence.down(now, NODE, &refusal));
        }
        lines.extend(presence.up(NODE));
        assert_eq!(lines, ["lost node 00000000000000ab (10.0.0.2:7379): closed by the peer, refused: another key"]);
        assert_eq!(presence.heard(NODE).unwrap(), "node 00000000000000ab (10.0.0.2:7379) is back");
        assert_eq!(presence.heard(NODE), None);
    }

    #[test]
    fn a_peer_that_we_have_sent_away_is_not_lost() {
        let (mut presence, now) = presence();
        presence.up(NODE);
        assert_eq!(presence.down(now, NODE, &CloseReason::Local("moved".to_owned())), None);
        presence.forget(NODE);
        assert_eq!(presence.down(now, NODE, &lost("reset")), None);
    }

    #[test]
    fn a_refused_host_is_named_once_for_each_reason() {
        let (mut presence, _) = presence();
        assert!(presence.refused("10.0.0.9", "no secret").is_some());
        assert!(presence.refused("10.0.0.9", "no secret").is_none());
        assert!(presence.refused("10.0.0.9", "another cluster").is_some());
        assert!(presence.refused("10.0.0.8", "no secret").is_some());
        (0..1000).for_each(|host| drop(presence.refused(&host.to_string(), "no secret")));
        assert!(presence.refusals.len() <= REFUSALS_MAX);
    }
}
