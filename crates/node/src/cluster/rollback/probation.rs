//! [`Probation`]: the time after a start in which a node waits for its peers to vouch for its disk.

use std::collections::BTreeSet;
use std::time::Duration;

use dstore_raft::Time;
use dstore_rpc::NodeId;
use dstore_storage::RangeId;

/// A peer that is not heard from for so long counts as down. A refused connection proves nothing, because the peer may have moved since
/// the disk was copied. Such a peer dials this node within this time, which is the longest backoff.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A peer that takes this process for a copy is waited for so much longer. The next attempt to connect comes sooner.
const REFUSAL_WAIT: Duration = Duration::from_secs(5);

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Probation {
    /// The peers that have not answered.
    awaited: BTreeSet<NodeId>,
    /// The awaited peers that have called this node.
    callers: BTreeSet<NodeId>,
    until: Time,
    /// The log writes that have become durable meanwhile. Without hearing of them, not even a sole voter commits anything.
    durable: Vec<(RangeId, u64)>,
}

impl Probation {
    pub(super) fn new(now: Time, awaited: BTreeSet<NodeId>) -> Probation {
        Probation { awaited, callers: BTreeSet::new(), until: now + SILENCE_MAX, durable: Vec::new() }
    }

    /// Peers can be dialed only from now on.
    pub(super) fn begin_silence(&mut self, now: Time) {
        self.wait_until(now + SILENCE_MAX);
    }

    pub(super) fn note_answer(&mut self, peer: NodeId) {
        self.awaited.remove(&peer);
    }

    pub(super) fn note_refusal(&mut self, now: Time, peer: NodeId) {
        if self.awaited.contains(&peer) {
            self.wait_until(now + REFUSAL_WAIT);
        }
    }

    /// A peer has connected, and is about to tell its address. This node gets the time to dial that, once.
    pub(super) fn note_caller(&mut self, now: Time, peer: NodeId) {
        if self.awaited.contains(&peer) && self.callers.insert(peer) {
            self.wait_until(now + SILENCE_MAX);
        }
    }

    /// The peer is connected, so it is waited for until its call ends.
    pub(super) fn note_call(&mut self, peer: NodeId, deadline: Time) {
        if self.awaited.contains(&peer) {
            self.wait_until(deadline);
        }
    }

    fn wait_until(&mut self, time: Time) {
        self.until = self.until.max(time);
    }

    pub(super) fn withhold(&mut self, range: RangeId, ticket: u64) {
        self.durable.push((range, ticket));
    }

    pub(super) fn deadline(&self) -> Time {
        self.until
    }

    pub(super) fn is_over(&self, now: Time) -> bool {
        self.awaited.is_empty() || now >= self.until
    }

    pub(super) fn into_durable(self) -> Vec<(RangeId, u64)> {
        self.durable
    }
}
