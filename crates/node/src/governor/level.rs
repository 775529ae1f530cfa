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
use dstore_storage::layout::system;
use dstore_storage::{Direction, Engine, RangeId, Reader, WriteOp};
use dstore_wire::Now;
use dstore_wire::messages::NodeRecord;

use super::Governor;
use crate::NodeError;

/// Reads the cluster's level from a copy of the system range. A cluster founded by this node starts at the level of its first leader.
///
/// # Errors
///
/// [`NodeError::Level`] if this build does not support the level.
fn read(engine: &impl Reader, founds: bool) -> Result<u32, NodeError> {
    let level = match engine.get(&system::level_key())? {
        Some(stored) => decode_level(&stored),
        None if founds && is_new(engine)? => LEVEL,
        None => 0,
    };
    if level > LEVEL { Err(NodeError::Level { level }) } else { Ok(level) }
}

/// Whether the system range never had a leader: the first leader writes the descriptors of the other ranges.
fn is_new(engine: &impl Reader) -> Result<bool, NodeError> {
    let span = system::descriptors_span();
    Ok(engine.scan(&span.start..&span.end, Direction::Forward)?.entry().is_none())
}

/// The level record that the first leader of a new cluster writes.
pub(super) fn founding() -> WriteOp {
    encode_level(system::level_key(), LEVEL)
}

impl<E: Engine> Governor<E> {
    /// Reads the level from this node's copy of the system range.
    pub(super) fn refresh_level(&mut self) -> Result<(), NodeError> {
        self.level = read(&self.engine, self.first_founder.is_some())?;
        Ok(())
    }

    /// Raises a range that this node leads to the cluster's level.
    pub(super) fn follow_level(&mut self, now: Now, range: RangeId) -> Result<(), NodeError> {
        let level = self.level;
        self.ranges.get_mut(range).map_or(Ok(()), |here| here.follow_level(now, level))
    }

    /// Raises the cluster's level to what all nodes support, if this node leads the system range.
    pub(super) fn raise_level(&mut self, now: Now, records: &[NodeRecord]) {
        let members = records.iter().filter(|record| !record.is_removed());
        let level = members.map(|record| record.level.min(LEVEL)).min().unwrap_or(0);
        let system = self.ranges.get_mut(SYSTEM_RANGE).filter(|here| here.serving().is_some());
        if let Some(here) = system.filter(|_| level > self.level) {
            mark!(LevelRaised);
            tracing::info!("all nodes support feature level {level}: it is in use from now on");
            here.put(now, encode_level(system::level_key(), level));
        }
    }
}
