//! Feature levels, which make rolling upgrades safe. See `docs/internals/node.md`.
//!
//! A node must not write records that older nodes cannot read. So the cluster and each range store a level, and a feature stays off until
//! its level is reached:
//!
//! ```text
//! level 1    hashes, lists, sets and sorted sets
//! level 2    streams, scripts and functions
//! level 3    users
//! level 4    deferred counting of sorted set members
//! level 5    SCAN cursors of 53 bits; the list of replicas that have failed a consistency check
//! level 6    several ranges: descriptors, split and merge plans, and transactions
//! level 7    ranges on a subset of the nodes: the placement policy, replica assignments, and tombstones of dropped replicas
//! level 8    the commands and options of Redis 8, and what they store
//! level 9    quotas for databases, counts of keys with an expiry, HOTKEYS, users that are limited to databases
//! level 10   forwarding of contended requests, with their deduplication records; scatter-gather reads;
//!            key prefixes that splits keep together; per-key ordering of a connection's commands
//! level 11   transactions that their coordinator can revoke; changes of the metadata and of ranges while a range is down
//! level 12   JSON documents; definitions of indexes
//! level 13   stored search indexes; suggestions and dictionaries
//! level 14   vector sets; FT.HYBRID; KV.SIZES; the records of evictions and of the last backup; copies of the console's history
//! level 15   data directories that record the level they need
//! level 16   short members of hashes, sets and sorted sets packed into shared records (pages)
//! level 17   sections of search indexes that store their definition and keep deadlines apart; new requests and settings of search
//! level 18   format 3 of the segments of search indexes; indexes of the attributes of vector sets; hashes in one chunk;
//!            the keys of GET and MGET across ranges in one list; the receipts of KV.ONCE; blocking pops within a batch
//! level 19   sketches: Bloom and cuckoo filters, count-min sketches, top-k and t-digest
//! level 20   arrays; time series; databases from 16 on; patches for the chunks of strings; pending bits of Bloom filters
//! level 21   eras of timestamps, by which the cluster's time is reset
//! ```

use bytes::Bytes;
use dstore_storage::layout::local;
use dstore_storage::{EngineError, RangeId, Reader, WriteOp};

/// The highest feature level that this build supports. Each level enables features that nodes of older builds cannot handle.
pub const LEVEL_MAX: u32 = 21;

/// The lowest feature level at which this build serves: that of release 0.2.0. A cluster below it migrates first.
pub const LEVEL_MIN: u32 = 20;

/// Once a cluster is upgraded to this feature level, PUBLISH works within MULTI. A client's Pub/Sub messages also stay in order when the
/// client's node publishes some and the range's leader publishes others.
pub const ORDERED_PUBSUB_LEVEL: u32 = 5;

/// Once a cluster is upgraded to this feature level, it stores a list of the replicas that have failed a consistency check.
pub(crate) const SUSPECT_REPLICAS_LEVEL: u32 = 5;

/// The feature level that lets a range have replicas on only a subset of the nodes. Sharding needs this level, and the operator must also
/// enable it.
pub const REPLICA_PLACEMENT_LEVEL: u32 = 7;

/// A cluster must be upgraded to this feature level before it can use the commands and options of Redis 8, and the record formats that they
/// need.
pub const REDIS_8_LEVEL: u32 = 8;

/// The feature level that adds per-database quotas, counts of keys with an expiry, HOTKEYS, and ACL users restricted to certain databases.
pub const QUOTAS_LEVEL: u32 = 9;

/// Once a cluster is upgraded to this feature level, it can run scatter-gather reads across ranges. Nodes can also forward cross-range
/// requests that compete for the same keys to a single leader.
pub const FORWARDED_REQUESTS_LEVEL: u32 = 10;

/// Once a cluster is upgraded to this feature level, a range that has lost its quorum no longer blocks metadata changes, or the
/// transactions, splits and merges of other ranges.
pub const RANGE_FAULT_ISOLATION_LEVEL: u32 = 11;

/// A cluster must be upgraded to this feature level before it can use the JSON and search commands.
pub const JSON_AND_SEARCH_LEVEL: u32 = 12;

/// A cluster must be upgraded to this feature level before it can store search indexes, autocomplete suggestions and spell-check
/// dictionaries.
pub(crate) const STORED_SEARCH_INDEXES_LEVEL: u32 = 13;

/// The feature level from which log entries mark which deletions are evictions, and the cluster stores the time of its last backup.
pub const BACKUP_RECORDS_LEVEL: u32 = 14;

/// Once a cluster is upgraded to this feature level, it stores the leases and positions of archives, and nodes keep their logs for them.
pub const ARCHIVE_RETENTION_LEVEL: u32 = 18;

/// Once a cluster is upgraded to this feature level, it replicates all nodes' metric samples for the web console.
pub const REPLICATED_METRICS_LEVEL: u32 = 14;

/// Once a cluster is upgraded to this feature level, its main site and its second site can exchange their roles.
pub const SITE_SWITCH_LEVEL: u32 = 18;

/// Once a cluster is upgraded to this feature level, scatter-gather reads send the keys of all their GETs and MGETs in one list.
pub const STRING_KEY_LISTS_LEVEL: u32 = 18;

/// The feature level from which a blocking pop is sent to a leader together with the other commands of its pipeline.
pub const PIPELINED_BLOCKING_POPS_LEVEL: u32 = 18;

/// A cluster must be upgraded to this feature level before it can use KV.ONCE.
pub(crate) const RECEIPTS_LEVEL: u32 = 18;

/// A cluster must be upgraded to this feature level before its time can be reset, which begins a new era of timestamps.
pub const TIME_RESET_LEVEL: u32 = 21;

/// The feature level in a range's applied state.
pub(crate) fn read_applied_level(range: RangeId, engine: &impl Reader) -> Result<u32, EngineError> {
    Ok(engine.get(&local::level_key(range))?.map_or(0, |stored| decode_level(&stored)))
}

/// Whether a range's applied state may have receipts of KV.ONCE. Its level is always logged before the first one.
///
/// # Errors
///
/// The level cannot be read.
pub fn may_have_receipts(range: RangeId, engine: &impl Reader) -> Result<bool, EngineError> {
    Ok(read_applied_level(range, engine)? >= RECEIPTS_LEVEL)
}

/// Returns the operation that stores the feature level `level` under `key`.
pub fn level_write_op(key: Bytes, level: u32) -> WriteOp {
    WriteOp::Put { key, value: Bytes::copy_from_slice(&level.to_be_bytes()) }
}

/// Decodes a stored feature level. A malformed value yields `u32::MAX`, which is above every supported level.
pub fn decode_level(stored: &[u8]) -> u32 {
    stored.try_into().map_or(u32::MAX, u32::from_be_bytes)
}
