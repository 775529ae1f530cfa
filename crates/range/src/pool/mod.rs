//! [`NodeResources`]: the budgets and tables that all ranges of a node share, so that a range costs little by itself.
//!
//! Only the event loop writes them, except for the key access statistics and the spools. Atomics and mutexes let other threads read them.

pub(crate) mod absent_keys;
pub(crate) mod creations;
pub(crate) mod data_size;
pub(crate) mod removals;
pub(crate) mod spools;

use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use dstore_kv::{ClusterReceipts, SegmentCache, StaleSeries, UseTable, WritableForms};
use dstore_rpc::Identity;
use dstore_storage::scratch::{MemoryScratch, ScratchStorage};
use dstore_transaction::messages::{Id, Part};
use dstore_wire::{NodeLimits, ReplyBudget};

use self::absent_keys::KeyChurn;
use self::data_size::ClusterSize;
use self::removals::RemovedKeyCounts;
use self::spools::Spools;
use crate::format::level::LEVEL_MIN;

/// One event loop iteration may read this many times `portion_bytes_max`, which is the byte limit for a single read on the event loop.
const LOOP_READ_BUDGET_FACTOR: u64 = 4;

/// The feature level that has deferred changes and logged locks.
const LARGE_WRITES_LEVEL: u32 = 21;

/// The number of slots in a [`KeyHashSlots`]. The table takes 512 KiB, and keeps collisions rare at 100,000 key creations per second.
const KEY_HASH_TABLE_SLOTS: usize = 1 << 16;

/// A handle to what the ranges of a node share. The node creates one, and gives each range a clone.
#[derive(Clone, Debug)]
pub struct NodeResources {
    /// The memory budget for replies. While the budget is exhausted, the event loop builds only small replies.
    pub replies: ReplyBudget,
    /// The total data size of the cluster, if the key space is split into ranges. The node keeps it up to date.
    pub size: Arc<ClusterSize>,
    /// The totals of the cluster's receipts of KV.ONCE. The node keeps them up to date.
    pub receipts: Arc<ClusterReceipts>,
    /// The time series that the node's gateway will remove from the index of labels.
    pub stale_series: Arc<StaleSeries>,
    /// Which stored forms commands may write. The node keeps it up to date.
    pub level: Arc<WritableForms>,
    /// When and how often keys were accessed, for eviction. The node grows the table.
    pub uses: Arc<UseTable>,
    /// The cache for search index segments, shared by the node's ranges. The node sets its capacity.
    pub segments: SegmentCache,
    removals: Arc<Mutex<RemovedKeyCounts>>,
    latest_metadata: Arc<AtomicU64>,
    unfinished_metadata: Arc<Mutex<UnappliedMetadataChange>>,
    /// Makes temporary files.
    pub scratch: Arc<dyn ScratchStorage>,
    /// The temporary files of large cursors.
    pub spools: Spools,
    /// The remaining work budget of this event loop iteration.
    pub turn: Arc<TurnBudget>,
    pub(crate) log_cache: Arc<LogCacheBudget>,
    pub(crate) key_turnover: Arc<KeyChurn>,
}

/// A change to the cluster metadata (scripts, functions, users and settings) whose transaction has committed, although this node's replica
/// of the metadata range has not applied the commit yet.
#[derive(Debug, Default)]
pub(crate) struct UnappliedMetadataChange {
    pub(crate) id: Id,
    pub(crate) part: Part,
}

impl UnappliedMetadataChange {
    /// Returns the metadata version that this change produces. The node uses this change only until its stored metadata reaches that
    /// version.
    pub(crate) fn version(&self) -> u64 {
        self.part.assumptions.stamp
    }
}

impl NodeResources {
    /// Creates the resources that a node's ranges share. `replies` is the memory budget for replies, which the node's client connections
    /// also use.
    pub fn new(limits: &NodeLimits, replies: ReplyBudget) -> NodeResources {
        let turn =
            TurnBudget { bytes_max: LOOP_READ_BUDGET_FACTOR * limits.portion_bytes_max, ..TurnBudget::default() };
        let log_cache = LogCacheBudget { bytes_max: limits.log_cache_bytes_max, shares: Arc::default() };
        NodeResources {
            replies,
            size: Arc::default(),
            receipts: Arc::default(),
            stale_series: Arc::default(),
            level: WritableForms::new(LEVEL_MIN).into(),
            turn: turn.into(),
            log_cache: log_cache.into(),
            uses: Arc::default(),
            segments: SegmentCache::new(limits.cache_bytes_max / 2),
            removals: Arc::default(),
            latest_metadata: Arc::default(),
            unfinished_metadata: Arc::default(),
            scratch: Arc::new(MemoryScratch { file_bytes_max: 0 }),
            spools: Spools::default(),
            key_turnover: Arc::default(),
        }
    }

    /// Sets where background commands create temporary files for the data that exceeds their memory limit.
    #[must_use]
    pub fn with_spill_files(self, me: Identity, scratch: Arc<dyn ScratchStorage>) -> NodeResources {
        NodeResources { scratch, spools: Spools::new(me), ..self }
    }

    /// How many evicted and expired keys the leaders on this node have removed.
    pub fn removed_key_counts(&self) -> MutexGuard<'_, RemovedKeyCounts> {
        self.removals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the cluster's feature level allows deferred changes and logged locks.
    pub fn allows_large_writes(&self) -> bool {
        self.level.has(LARGE_WRITES_LEVEL)
    }

    /// The highest metadata version that any node has recently reported. No command runs with older metadata.
    pub fn latest_metadata_version(&self) -> u64 {
        self.latest_metadata.load(Relaxed)
    }

    /// Stores the highest metadata version that any node has recently reported.
    pub fn set_latest_metadata_version(&self, version: u64) {
        self.latest_metadata.store(version, Relaxed);
    }

    pub(crate) fn unapplied_metadata_change(&self) -> MutexGuard<'_, UnappliedMetadataChange> {
        self.unfinished_metadata.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews the budget for client work. Call it once in each event loop iteration, before
    /// [`Range::begin_loop_iteration`](crate::Range::begin_loop_iteration).
    pub fn reset_turn_budget(&self) {
        self.turn.read_bytes.store(0, Relaxed);
        self.turn.waking_bytes.store(0, Relaxed);
        self.turn.has_moved.store(false, Relaxed);
    }
}

/// Limits how much work one event loop iteration does for clients. The budget counts bytes read, not commands.
///
/// This keeps expensive or numerous requests from delaying Raft heartbeats and small requests. It also makes retries safe: a request cannot
/// stall one leader after another into losing its leadership.
#[derive(Debug, Default)]
pub struct TurnBudget {
    bytes_max: u64,
    read_bytes: AtomicU64,
    /// The part of `read_bytes` that was spent on waking blocked clients. Waking has a separate budget, so that high load does not change
    /// the order in which these clients are served.
    waking_bytes: AtomicU64,
    /// Whether a range has moved deferred changes into place. That has a budget of its own too, so that no load keeps their keys locked.
    has_moved: AtomicBool,
}

impl TurnBudget {
    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Relaxed)
    }

    #[inline]
    pub fn spend(&self, bytes: u64) {
        self.read_bytes.store(self.read_bytes() + bytes, Relaxed);
    }

    pub fn is_spent(&self) -> bool {
        self.read_bytes() >= self.bytes_max
    }

    /// Counts recent reads against the budget for waking blocked clients. `read_bytes_before` is the value of `read_bytes()` before those
    /// reads.
    pub(crate) fn charge_client_wakeups(&self, read_bytes_before: u64) {
        self.waking_bytes.fetch_add(self.read_bytes() - read_bytes_before, Relaxed);
    }

    /// Claims this turn's one move of deferred changes. False if another has it.
    pub(crate) fn try_move(&self) -> bool {
        !self.has_moved.swap(true, Relaxed)
    }

    pub(crate) fn is_wakeup_budget_spent(&self) -> bool {
        self.waking_bytes.load(Relaxed) >= self.bytes_max
    }
}

/// The memory limit for caching log entries that lagging followers still need. The leaders on a node share it equally.
#[derive(Debug)]
pub(crate) struct LogCacheBudget {
    bytes_max: usize,
    shares: Arc<()>,
}

impl LogCacheBudget {
    /// Registers a leader for an equal share of the log cache, until the returned handle is dropped.
    pub(crate) fn register_leader(&self) -> Arc<()> {
        self.shares.clone()
    }

    /// Returns how many range leaders on this node share the log cache, or 1 if there are none.
    pub(crate) fn share_count(&self) -> usize {
        (Arc::strong_count(&self.shares) - 1).max(1)
    }

    pub(crate) fn share_bytes(&self) -> u64 {
        (self.bytes_max / self.share_count()) as u64
    }
}

/// A fixed-size table of counter values, indexed by key hash. Colliding keys share a slot. The table is allocated on first use.
#[derive(Debug, Default)]
struct KeyHashSlots(OnceLock<Box<[AtomicU64]>>);

impl KeyHashSlots {
    fn slot(&self, data_key: &[u8]) -> &AtomicU64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(data_key);
        &self.0.get_or_init(|| (0..KEY_HASH_TABLE_SLOTS).map(|_| AtomicU64::new(0)).collect())
            [hasher.finish() as usize % KEY_HASH_TABLE_SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_spend_one_turn_and_divide_one_log_cache() {
        let limits = NodeLimits { log_cache_bytes_max: 100, ..NodeLimits::default() };
        let one = NodeResources::new(&limits, ReplyBudget::new(&limits));
        let other = one.clone();
        one.turn.spend(one.turn.bytes_max());
        assert!(other.turn.is_spent() && !other.turn.is_wakeup_budget_spent());
        one.reset_turn_budget();
        assert!(!other.turn.is_spent());

        let (_kept, ended) = (one.log_cache.register_leader(), other.log_cache.register_leader());
        assert_eq!(one.log_cache.share_bytes(), 50);
        drop(ended);
        assert_eq!(one.log_cache.share_bytes(), 100);
    }
}
