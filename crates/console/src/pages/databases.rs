//! The console's table of databases.

use dstore_node::{DatabaseCounts, DatabaseOverview};
use serde::Serialize;

/// A database, or the cluster as a whole.
#[derive(Default, Serialize)]
pub(super) struct Row {
    /// None for the cluster.
    db: Option<u32>,
    keys: u64,
    /// None while sizes are not measured.
    bytes: Option<u64>,
    /// None for the cluster.
    quota: Option<Quota>,
    hits: u64,
    misses: u64,
    evicted: u64,
    evicted_in_use: u64,
    expired: u64,
}

#[derive(Serialize)]
struct Quota {
    /// 0 for no limit.
    bytes_max: u64,
    /// The size of all databases that it bounds.
    bytes: Option<u64>,
    policy: String,
    is_shared: bool,
}

/// A row for each database, and a last one for the cluster. No rows if no database is used.
pub(super) fn rows(databases: &[DatabaseOverview]) -> Vec<Row> {
    let counted = |DatabaseCounts { hits, misses, evicted, evicted_in_use, expired }| Row {
        hits,
        misses,
        evicted,
        evicted_in_use,
        expired,
        ..Row::default()
    };
    let row = |DatabaseOverview { db, keys, bytes, quota, is_shared, counts, .. }: DatabaseOverview| {
        let quota = Quota { bytes_max: quota.bytes_max, bytes: quota.bytes, policy: quota.policy, is_shared };
        Row { db: Some(db), keys, bytes, quota: Some(quota), ..counted(counts) }
    };
    let cluster = (!databases.is_empty()).then(|| Row {
        keys: databases.iter().map(|it| it.keys).fold(0, u64::saturating_add),
        bytes: databases.iter().filter_map(|it| it.bytes).reduce(u64::saturating_add),
        ..counted(databases.iter().map(|it| it.counts).sum())
    });
    databases.iter().cloned().map(row).chain(cluster).collect()
}
