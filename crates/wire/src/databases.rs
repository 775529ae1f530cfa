//! What nodes count for each database: the [`DatabaseReport`] that they tell each other, and the [`DatabaseOverview`] that operators see.

use std::iter::Sum;

use dstore_rpc::service::MessageMethod;

use crate::indexes::IndexOverview;

/// Every node sends it to all others once a second.
pub const DATABASE_REPORT: MessageMethod<DatabaseReport> = MessageMethod::new(31, "database_report");

/// The body of [`DATABASE_REPORT`]. It replaces the sender's last one.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DatabaseReport {
    /// The sender's counters by database, without empty ones at the end.
    #[prost(message, repeated, tag = "1")]
    pub counts: Vec<DatabaseCounts>,
    /// The size of every database, if the sender leads the only range and measures it. With several ranges, their reports have the sizes.
    #[prost(uint64, repeated, tag = "2")]
    pub bytes: Vec<u64>,
    /// The indexes in the ranges that the sender leads.
    #[prost(message, repeated, tag = "3")]
    pub indexes: Vec<IndexOverview>,
}

/// The counters of a database, since a node's start or its last CONFIG RESETSTAT.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct DatabaseCounts {
    /// Keys that a read has found.
    #[prost(uint64, tag = "1")]
    pub hits: u64,
    /// Keys that a read has not found.
    #[prost(uint64, tag = "2")]
    pub misses: u64,
    /// Keys evicted.
    #[prost(uint64, tag = "3")]
    pub evicted: u64,
    /// The evicted keys that had been read within the last minute, after their last write.
    #[prost(uint64, tag = "4")]
    pub evicted_in_use: u64,
    /// Keys removed after they expired.
    #[prost(uint64, tag = "5")]
    pub expired: u64,
}

impl Sum for DatabaseCounts {
    fn sum<I: Iterator<Item = DatabaseCounts>>(all: I) -> DatabaseCounts {
        // The numbers come from peers, so they may be anything.
        all.fold(DatabaseCounts::default(), |sum, more| DatabaseCounts {
            hits: sum.hits.saturating_add(more.hits),
            misses: sum.misses.saturating_add(more.misses),
            evicted: sum.evicted.saturating_add(more.evicted),
            evicted_in_use: sum.evicted_in_use.saturating_add(more.evicted_in_use),
            expired: sum.expired.saturating_add(more.expired),
        })
    }
}

/// A database in the whole cluster, as one node knows it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DatabaseOverview {
    /// Its number.
    #[prost(uint32, tag = "1")]
    pub db: u32,
    /// Its keys.
    #[prost(uint64, tag = "2")]
    pub keys: u64,
    /// Its keys with an expiry.
    #[prost(uint64, tag = "3")]
    pub expiring_keys: u64,
    /// Its size as `maxmemory` counts it. A cluster with one range measures that only while it has a limit.
    #[prost(uint64, optional, tag = "4")]
    pub bytes: Option<u64>,
    /// The quota that bounds it.
    #[prost(message, required, tag = "5")]
    pub quota: QuotaOverview,
    /// Whether that is `maxmemory`, which it shares with other databases.
    #[prost(bool, tag = "6")]
    pub is_shared: bool,
    /// The sums over all members.
    #[prost(message, required, tag = "7")]
    pub counts: DatabaseCounts,
    /// This node's part of these sums.
    #[prost(message, required, tag = "8")]
    pub own_counts: DatabaseCounts,
    /// Whether any node has evicted one of its keys in use within the last minute.
    #[prost(bool, tag = "9")]
    pub evicts_keys_in_use: bool,
}

/// A limit, and how much of it is used.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QuotaOverview {
    /// The size of its databases together, if it is measured.
    #[prost(uint64, optional, tag = "1")]
    pub bytes: Option<u64>,
    /// 0 for no limit.
    #[prost(uint64, tag = "2")]
    pub bytes_max: u64,
    /// The name of its eviction policy.
    #[prost(string, tag = "3")]
    pub policy: String,
    /// Whether the limit is reached and the policy has no key to evict, so that writes which add data are refused.
    #[prost(bool, tag = "4")]
    pub is_full: bool,
}
