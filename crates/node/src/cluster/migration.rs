//! The migration of a cluster from below [`LEVEL_MIN`], the oldest feature level at which this program serves.
//!
//! ```text
//!  the node fences its directory ──> a leader of the system range replays its log ──> it raises the level ──> clients are served
//! ```
//!
//! This program reads every older record, so the migration rewrites none. It waits for no absent node, because the operator has stopped
//! all older programs; one that runs all the same is ignored. Each step is durable by itself, so a crash only repeats the last one.
//!
//! The server's `migration` module decides whether a node may start, and the gateway's holds the requests of clients back.

use dstore_raft::Body;
use dstore_range::{LEVEL_MIN, decode_level, level_write_op};
use dstore_rpc::Identity;
use dstore_storage::layout::system;
use dstore_storage::{Log, RangeId, Reader, WriteOp};
use dstore_wire::Now;
use dstore_wire::upgrade::UpgradeRecord;

use super::membership::Registry;
use super::store::Store;
use super::upgrade::{logged_level, store};
use crate::{NodeError, SYSTEM_RANGE, metadata};

/// Raises the cluster to [`LEVEL_MIN`] if it is below. This node has just begun to serve the system range.
pub(super) fn raise_level(now: Now, ranges: &mut impl Store) -> Result<(), NodeError> {
    let level = logged_level(ranges)?;
    if level >= LEVEL_MIN || !ranges.serves(SYSTEM_RANGE) {
        return Ok(());
    }
    tracing::info!("migrating the cluster from feature level {level} to {LEVEL_MIN}");
    // An operator's delay was meant for the level that is reached now. It must not finalize the next upgrade.
    store(now, UpgradeRecord::default(), ranges);
    ranges.write_system(now, level_write_op(system::level_key(), LEVEL_MIN));
    Ok(())
}

/// Whether this start of a peer runs a program below [`LEVEL_MIN`]. Its messages are ignored, so it can neither vote nor lead.
#[inline]
pub(crate) fn is_too_old(peer: Identity, registry: &Registry) -> bool {
    registry.get(peer.node).is_some_and(|record| record.level < LEVEL_MIN && record.incarnation == peer.incarnation.0)
}

/// Whether a node ignores this Raft message during a migration, because it could make the node lead another range than the system range.
/// As a leader it would write the forms of [`LEVEL_MIN`] while its peers' directories are still open to older programs.
pub(crate) fn must_wait(range: RangeId, body: &Body) -> bool {
    range != SYSTEM_RANGE
        && matches!(body, Body::PreVoteReply { .. } | Body::VoteReply { .. } | Body::TimeoutNow { .. })
}

/// The last level in the unapplied entries of the system range, if they write one.
pub(crate) fn unapplied_level(data: &dyn Reader, log: &dyn Log) -> Result<Option<u32>, NodeError> {
    let (mut level, level_key) = (None, system::level_key());
    metadata::visit_logged(log, SYSTEM_RANGE, metadata::applied(data, SYSTEM_RANGE)?.position.index, |_, entry| {
        for op in &entry.ops {
            match op {
                WriteOp::Put { key, value } if *key == level_key => level = Some(decode_level(value)),
                // A cluster at level 0 has descriptors, but no level.
                WriteOp::Put { key, .. } if system::decode_descriptor(key).is_some() => level = level.or(Some(0)),
                _ => {}
            }
        }
    })?;
    Ok(level)
}
