//! Replicas for unit tests.

use std::sync::Arc;

use dstore_cache::{Cached, WriteBufferLimits};
use dstore_raft::{NodeId, Time};
use dstore_range::NodeResources;
use dstore_rpc::{ClusterId, Identity, Incarnation};
use dstore_storage::{MemoryEngine, MemoryLog};
use dstore_wire::{NodeLimits, Now, ReplyBudget};

use crate::ranges::{Ranges, Resources};

/// Node 1 has the first ranges, without any data.
pub(crate) fn empty_replicas() -> Ranges<MemoryEngine> {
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
        pool: NodeResources::new(&limits, ReplyBudget::new(&limits)),
        limits,
        seed: 1,
    };
    Ranges::open(Now { mono: Time::default(), wall_us: 0 }, resources, &[], &[]).unwrap()
}
