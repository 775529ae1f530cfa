//! The level of a cluster: which record formats every node can read.
//!
//! A node stops when it reads a record format that its build does not know. So a new format is written only after every
//! node has reported that it can read it. Then the leader of the system range raises the cluster's level. The level
//! never falls; a node with an older build can no longer join or start.
//!
//! Each range also stores a level, which its leader writes before it uses a new format. So a later leader with an old
//! copy of the system range still accepts what the range already holds.
//!
//! `docs/internals/node.md` lists the levels.

use dstore_range::{LEVEL, SYSTEM_RANGE, decode_level, encode_level};
use dstore_storage::Reader;
use dstore_storage::layout::system;
use dstore_wire::Now;
use dstore_wire::messages::NodeRecord;

use crate::cluster::store::Store;
use crate::{NodeError, metadata};

/// Reads the cluster's level from a copy of the system range. A cluster founded by this node starts at the level of its first leader.
///
/// # Errors
///
/// [`NodeError::Level`] if this build does not support the level.
pub(super) fn read(data: &dyn Reader, is_founder: bool) -> Result<u32, NodeError> {
    let level = match data.get(&system::level_key())? {
        Some(stored) => decode_level(&stored),
        // Without descriptors, the system range never had a leader.
        None if is_founder && metadata::scan(data, system::descriptors_span(), 1, |_, _| Some(()))?.is_empty() => LEVEL,
        None => 0,
    };
    if level > LEVEL { Err(NodeError::Level { level }) } else { Ok(level) }
}

/// Raises the cluster's level to what all nodes support, if this node leads the system range.
pub(super) fn raise(now: Now, current: u32, records: &[NodeRecord], ranges: &mut impl Store) {
    let members = records.iter().filter(|record| !record.is_removed());
    let level = members.map(|record| record.level.min(LEVEL)).min().unwrap_or(0);
    if level > current && ranges.serves(SYSTEM_RANGE) {
        mark!(LevelRaised);
        tracing::info!("all nodes support feature level {level}: it is in use from now on");
        ranges.write_system(now, encode_level(system::level_key(), level));
    }
}
