//! States of a node, for tests of the controller's decisions.

use dstore_raft::{Configuration, EntryId, NodeId, PeerStatus, ProgressState, Role, Status, Time};
use dstore_storage::{LogIndex, Term};

pub(super) const NOW: Time = Time::from_millis(60_000);

/// Node 1 leads. All members have the whole log, and all but the `silent` ones have just answered.
pub(super) fn leader_of(voters: &[u64], learners: &[u64], silent: &[u64]) -> Status {
    let (term, index) = (Term(1), LogIndex(10));
    let peer = |id: &u64| PeerStatus {
        id: NodeId(*id),
        is_voter: voters.contains(id),
        state: ProgressState::Replicate,
        matched: index,
        next: index.next(),
        inflight_appends: 0,
        heard_at: if silent.contains(id) { Time::default() } else { NOW },
    };
    Status {
        id: NodeId(1),
        role: Role::Leader,
        term,
        vote: None,
        leader: Some(NodeId(1)),
        base: EntryId::default(),
        last: EntryId { term, index },
        durable: index,
        commit: index,
        applied: index,
        configuration: Configuration::new(voters.iter().copied().map(NodeId), learners.iter().copied().map(NodeId)),
        lease_until: None,
        transferring_to: None,
        uncommitted_bytes: 0,
        peers: voters.iter().chain(learners).filter(|id| **id != 1).map(peer).collect(),
    }
}
