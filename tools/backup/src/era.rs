//! The eras of timestamps, as backups see them. Each `dstore cluster reset-time` begins a new [era](Stamp::era).
//!
//! A place has the backups of only one era of each cluster. Backups are named, chosen and removed by their times, and those from before a
//! reset may have a date in the future.

use dstore_storage::layout::Stamp;

use crate::error::StoreError;
use crate::store::Store;

/// The timestamp with the time and counter of `stamp` in the era of `other`. Timestamps of different eras compare by their eras alone.
pub fn in_era_of(stamp: Stamp, other: Stamp) -> Stamp {
    if stamp.era() == other.era() {
        return stamp;
    }
    Stamp::from_u64(other.with_ms(stamp.ms()).as_u64() + stamp.counter())
}

impl Store {
    /// Whether the cluster's time was reset between its newest backup here and its timestamp `stamp`.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn has_ended_at_reset(&self, cluster_id: &str, stamp: Stamp) -> Result<bool, StoreError> {
        Ok(self.newest_backup(cluster_id)?.is_some_and(|backup| backup.era() < stamp.era()))
    }

    /// Fails unless a backup of the cluster with the timestamp `stamp` may be added.
    pub(crate) fn check_same_era(&self, cluster_id: &str, stamp: Stamp) -> Result<(), StoreError> {
        if self.has_ended_at_reset(cluster_id, stamp)? { Err(StoreError::TimeWasReset) } else { Ok(()) }
    }
}
