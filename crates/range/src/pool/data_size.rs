//! [`ClusterSize`]: the total data size of all ranges. A node's replicas use it to reject or delay writes when a size limit is exceeded.

use std::sync::{Mutex, MutexGuard, PoisonError};

use dstore_kv::{DatabaseSet, PerDatabase, Policy, Quota, Shared};

/// Writes wait for eviction once the data exceeds its size limit by 1/N of the limit, and by at least `TOLERATED_QUOTA_EXCESS_BYTES_MIN`.
/// Writes in flight add to the excess, which should stay below an eighth of the limit.
const TOLERATED_QUOTA_EXCESS_DIVISOR: u64 = 16;
const TOLERATED_QUOTA_EXCESS_BYTES_MIN: u64 = 64 << 10;

/// The size of a cluster's databases, and which of them have no keys left to evict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    /// The size of each database, as `maxmemory` counts it.
    pub bytes: PerDatabase,
    /// The databases in which eviction cannot free space, because no database under the same size limit (quota) has a key left to evict.
    pub exhausted: DatabaseSet,
}

impl DataSize {
    /// Updates the total after one range's size has changed from `old` to `new`.
    pub fn update_range_size(&mut self, old: &PerDatabase, new: &PerDatabase) {
        self.bytes.merge(old, u64::wrapping_sub);
        self.bytes.merge(new, u64::wrapping_add);
    }

    fn can_evict(&self, quota: &Quota) -> bool {
        quota.policy != Policy::NoEviction && !self.exhausted.overlaps(quota.databases)
    }

    /// The databases in which commands must not grow the data.
    pub(crate) fn full_databases(&self, shared: &Shared) -> DatabaseSet {
        let is_full = |quota: &Quota| !self.can_evict(quota) && quota.excess(&self.bytes, 0) > 0;
        shared.quotas().filter(is_full).map(|quota| quota.databases).collect()
    }

    /// The databases in which eviction does not keep up with the writes.
    pub(crate) fn throttled_databases(&self, shared: &Shared) -> DatabaseSet {
        let is_far_over = |quota: &Quota| {
            quota.excess(&self.bytes, 0)
                > (quota.bytes_max / TOLERATED_QUOTA_EXCESS_DIVISOR).max(TOLERATED_QUOTA_EXCESS_BYTES_MIN)
        };
        shared
            .quotas()
            .filter(|quota| self.can_evict(quota) && is_far_over(quota))
            .map(|quota| quota.databases)
            .collect()
    }
}

/// The total data size of all ranges, in a cluster whose key space is split into ranges.
#[derive(Debug, Default)]
pub struct ClusterSize(Mutex<SizeStatus>);

/// The cluster's data size, and the databases in which size limits restrict writes. Writes are rejected in the databases in `full`. They
/// are delayed in those in `outrun`, because eviction cannot keep up there.
#[derive(Debug, Default)]
struct SizeStatus {
    size: DataSize,
    full: DatabaseSet,
    outrun: DatabaseSet,
}

impl ClusterSize {
    /// Applies `change` to the cluster's data size, and compares the result with the size limits in `shared`. Returns true if writes are
    /// now rejected or delayed in different databases than before; the caller must then poll every range.
    pub fn update(&self, shared: &Shared, change: impl FnOnce(&mut DataSize)) -> bool {
        let mut status = self.lock();
        let before = (status.full, status.outrun);
        change(&mut status.size);
        (status.full, status.outrun) = if shared.has_limit() {
            (status.size.full_databases(shared), status.size.throttled_databases(shared))
        } else {
            Default::default()
        };
        before != (status.full, status.outrun)
    }

    /// Returns the size of the cluster's databases as of the last update.
    pub fn get(&self) -> DataSize {
        self.lock().size.clone()
    }

    /// The databases in which eviction does not keep up with the writes.
    pub fn throttled_databases(&self) -> DatabaseSet {
        self.lock().outrun
    }

    fn lock(&self) -> MutexGuard<'_, SizeStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
