//! [`Witness`]: how far this node has seen each peer's log, and which starts of peers contradict that.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_rpc::{Identity, Incarnation};
use dstore_wire::rollback::{DiskPoint, Witnessed};

use super::history::has_passed;

/// The shortest time between two writes of the table. Under load it changes with every entry.
const STORE_INTERVAL: Duration = Duration::from_millis(10);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Witness {
    /// A peer's point moves to another start only if that start [has passed](has_passed) through it.
    witnessed: Witnessed,
    /// For each peer, its last start that had. Its point moves only with a Raft message: a clone that another node finds out at once
    /// must leave no trace that speaks against the original.
    examined: BTreeMap<NodeId, Incarnation>,
    /// For each peer, its last start that had not.
    refuted: BTreeMap<NodeId, Incarnation>,
    is_stored: bool,
    next_store: Time,
}

impl Witness {
    pub(super) fn new(witnessed: Witnessed) -> Witness {
        Witness { witnessed, is_stored: true, ..Witness::default() }
    }

    pub(super) fn seen(&self, node: NodeId) -> Option<DiskPoint> {
        self.witnessed.get(&node.0).copied()
    }

    /// Compares the starts that a peer names with what was seen of it. False if they contradict that.
    pub(super) fn examine(&mut self, peer: Identity, starts: &[DiskPoint]) -> bool {
        let Some(&running) = starts.last().filter(|start| start.incarnation == peer.incarnation.0) else { return true };
        // Messages of the running start may have overtaken the call. So only the peer can tell whether that start has gone back.
        let is_sound = self.seen(peer.node).is_none_or(|seen| has_passed(starts, u64::MAX, seen));
        if is_sound {
            self.examined.insert(peer.node, Incarnation(running.incarnation));
        } else {
            self.refuted.insert(peer.node, Incarnation(running.incarnation));
        }
        is_sound
    }

    /// Whether this start of a peer runs on a disk that went back in time.
    #[inline]
    pub(crate) fn has_refuted(&self, peer: Identity) -> bool {
        self.refuted.get(&peer.node) == Some(&peer.incarnation)
    }

    /// Notes the offset in a peer's message. False if the message must be ignored, because its start has not been examined.
    ///
    /// Messages of earlier releases have the offset 0.
    #[inline]
    pub(crate) fn note_offset(&mut self, peer: Identity, log_offset: u64) -> bool {
        if log_offset == 0 {
            return true;
        }
        let is_examined = self.seen(peer.node).is_none_or(|seen| seen.incarnation == peer.incarnation.0)
            || self.examined.get(&peer.node) == Some(&peer.incarnation);
        if is_examined {
            self.advance(peer.node, DiskPoint { incarnation: peer.incarnation.0, log_offset });
        }
        is_examined
    }

    fn advance(&mut self, node: NodeId, point: DiskPoint) {
        let seen = self.witnessed.entry(node.0).or_default();
        if point > *seen {
            *seen = point;
            self.is_stored = false;
        }
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.witnessed.retain(|node, _| is_member(NodeId(*node)));
    }

    /// When the table is to be stored; none if it has not changed.
    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.is_stored).then_some(self.next_store)
    }

    /// The table, if it is to be stored now.
    #[inline]
    pub(crate) fn poll_store(&mut self, now: Time) -> Option<Witnessed> {
        self.deadline().filter(|deadline| now >= *deadline)?;
        (self.is_stored, self.next_store) = (true, now + STORE_INTERVAL);
        Some(self.witnessed.clone())
    }
}
