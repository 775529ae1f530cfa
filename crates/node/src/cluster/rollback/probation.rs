//! [`Probation`]: the time after a start in which a node waits for its peers to vouch for its disk.

use std::collections::{BTreeMap, BTreeSet};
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
    /// The peers that have not answered, each with the time until which it is waited for.
    awaited: BTreeMap<NodeId, Time>,
    /// The awaited peers that have called this node.
    callers: BTreeSet<NodeId>,
    /// The log writes that have become durable meanwhile. Without hearing of them, not even a sole voter commits anything.
    durable: Vec<(RangeId, u64)>,
}

impl Probation {
    pub(super) fn new(now: Time, awaited: BTreeSet<NodeId>) -> Probation {
        let awaited = awaited.into_iter().map(|peer| (peer, now + SILENCE_MAX)).collect();
        Probation { awaited, callers: BTreeSet::new(), durable: Vec::new() }
    }

    /// The probation of a copied directory, which no silence ends.
    pub(super) fn of_copy(awaited: BTreeSet<NodeId>) -> Probation {
        let awaited = awaited.into_iter().map(|peer| (peer, Time::FAR_FUTURE)).collect();
        Probation { awaited, callers: BTreeSet::new(), durable: Vec::new() }
    }

    /// Makes the probation of a copy an ordinary one.
    pub(super) fn accept_silence(&mut self, now: Time) {
        self.awaited.values_mut().for_each(|until| *until = now + SILENCE_MAX);
    }

    pub(super) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.awaited.keys().copied()
    }

    /// Peers can be dialed only from now on.
    pub(super) fn begin_silence(&mut self, now: Time) {
        self.awaited.values_mut().for_each(|until| *until = (*until).max(now + SILENCE_MAX));
    }

    pub(super) fn note_answer(&mut self, peer: NodeId) {
        self.awaited.remove(&peer);
    }

    pub(super) fn note_refusal(&mut self, now: Time, peer: NodeId) {
        self.wait_for(peer, now + REFUSAL_WAIT);
    }

    /// A peer has connected, and is about to tell its address. This node gets the time to dial that, once.
    pub(super) fn note_caller(&mut self, now: Time, peer: NodeId) {
        if self.awaited.contains_key(&peer) && self.callers.insert(peer) {
            self.wait_for(peer, now + SILENCE_MAX);
        }
    }

    /// The peer is connected, so it is waited for until its call ends.
    pub(super) fn note_call(&mut self, peer: NodeId, deadline: Time) {
        self.wait_for(peer, deadline);
    }

    fn wait_for(&mut self, peer: NodeId, time: Time) {
        self.awaited.entry(peer).and_modify(|until| *until = time.max(*until));
    }

    pub(super) fn withhold(&mut self, range: RangeId, ticket: u64) {
        self.durable.push((range, ticket));
    }

    pub(super) fn deadline(&self) -> Time {
        self.awaited.values().copied().max().unwrap_or_default()
    }

    pub(super) fn is_over(&self, now: Time) -> bool {
        now >= self.deadline()
    }

    pub(super) fn into_durable(self) -> Vec<(RangeId, u64)> {
        self.durable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_has_answered_does_not_prolong_the_wait_for_a_dead_one() {
        let (start, living, dead) = (Time::default(), NodeId(2), NodeId(3));
        let mut probation = Probation::new(start, [living, dead].into());
        probation.note_call(living, start + 3 * SILENCE_MAX);
        assert!(!probation.is_over(start + SILENCE_MAX));
        probation.note_answer(living);
        assert!(!probation.is_over(start) && probation.is_over(start + SILENCE_MAX));
    }
}
