//! Feature levels, which make rolling upgrades safe. See `docs/internals/node.md`.
//!
//! A node must not write records that the last release cannot read. So the cluster stores a level, and a new format stays off until its
//! level is reached. Each range stores the level too, which tells what its backups need.
//!
//! ```text
//! level 20   all formats of release 0.2.0
//! level 21   eras of timestamps, by which the cluster's time is reset
//!            dead spans in lists and streams; sequences in the claim orders of groups
//!            deferred changes and logged locks, for large writes
//!            marks on the sweep's operations; receipts that an export has moved to another database
//! ```

use bytes::Bytes;
use dstore_storage::WriteOp;

/// The highest feature level that this build supports.
pub const LEVEL_MAX: u32 = 21;

/// The lowest feature level at which this build serves: that of the last release. A cluster below it migrates first.
pub const LEVEL_MIN: u32 = 20;

/// Returns the operation that stores the feature level `level` under `key`.
pub fn level_write_op(key: Bytes, level: u32) -> WriteOp {
    WriteOp::Put { key, value: Bytes::copy_from_slice(&level.to_be_bytes()) }
}

/// Decodes a stored feature level. A malformed value yields `u32::MAX`, which is above every supported level.
pub fn decode_level(stored: &[u8]) -> u32 {
    stored.try_into().map_or(u32::MAX, u32::from_be_bytes)
}
