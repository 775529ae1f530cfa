//! [`RemovedKeyCounts`]: how many evicted and expired keys the leaders on a node have removed.

use dstore_kv::{EvictedKey, PerDatabase};
use dstore_storage::WriteOp;
use dstore_storage::layout::key;

/// The numbers of expired and evicted keys in each database, since the node started or its statistics were reset.
#[derive(Clone, Debug, Default)]
pub struct RemovedKeyCounts {
    /// Keys removed after they expired.
    pub expired: PerDatabase,
    /// The number of keys that were evicted to keep their database within its size limit.
    pub evicted: PerDatabase,
    /// Evicted keys that had been read within the last minute, after their last write.
    pub evicted_in_use: PerDatabase,
}

impl RemovedKeyCounts {
    pub(crate) fn count_evicted(&mut self, keys: &[EvictedKey]) {
        for key in keys {
            self.evicted[key.db] += 1;
            self.evicted_in_use[key.db] += u64::from(key.was_in_use);
        }
    }
}

/// Counts the keys that an expiry sweep deletes, by database.
pub(crate) fn count_expired_keys(effects: &[WriteOp]) -> PerDatabase {
    let mut expired = PerDatabase::default();
    for op in effects {
        if let WriteOp::Delete { key } = op
            && key::is_users(key)
            && key::is_head(key) == Ok(true)
        {
            expired[key[1]] += 1;
        }
    }
    expired
}
