//! States of a node, for tests of the controller's decisions.

use std::sync::Arc;

use dstore_cache::{Cached, WriteBufferLimits};
use dstore_raft::{Configuration, EntryId, NodeId, PeerStatus, ProgressState, Role, Status, Time};
use dstore_range::NodePool;
use dstore_rpc::{ClusterId, Identity, Incarnation};
use dstore_storage::{LogIndex, MemoryEngine, MemoryLog, Term};
use dstore_wire::{NodeLimits, Now, ReplyBudget};

use crate::ranges::{Ranges, Resources};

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

/// Node 1 has the first ranges, without any data.
pub(super) fn empty_replicas() -> Ranges<MemoryEngine> {
    let limits = NodeLimits::default();
    let resources = Resources {
        identity: Identity { cluster: ClusterId(1), node: NodeId(1), incarnation: Incarnation(1) },
        engine: Cached::new(
            MemoryEngine::new(),
            1 << 20,
            WriteBufferLimits { records: 0, bytes: 0, written_bytes: 0 },
            1,
        ),
        log: Arc::new(MemoryLog::new()),
        pool: NodePool::new(&limits, ReplyBudget::new(&limits)),
        limits,
        seed: 1,
    };
    Ranges::open(Now { mono: NOW, wall_us: 0 }, resources, &[], &[]).unwrap()
}
