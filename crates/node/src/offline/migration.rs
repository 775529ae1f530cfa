//! What a stopped node's data and log say about a migration: the cluster's feature level, and whether the node is its only member.

use dstore_storage::{Log, Reader};

use super::recovery::RecoveryError;
use super::state::{Content, RangeState};
use super::survey::follow;
use crate::cluster::level::stored_level;
use crate::cluster::migration::unapplied_level;
use crate::{NodeError, SYSTEM_RANGE};

/// The cluster's feature level at the end of the log. None if the node has not stored any state of its cluster.
///
/// # Errors
///
/// The data or the log cannot be read.
pub fn last_level(data: &dyn Reader, log: &dyn Log) -> Result<Option<u32>, NodeError> {
    Ok(stored_level(data)?.max(unapplied_level(data, log)?))
}

/// The number of the cluster's members at the end of the log. None if the node has not stored them.
///
/// # Errors
///
/// The data or the log cannot be read.
pub fn last_member_count(data: &dyn Reader, log: &dyn Log) -> Result<Option<usize>, RecoveryError> {
    let RangeState { applied, mut members } = RangeState::read(data, SYSTEM_RANGE)?;
    if let Some(status) = log.status(SYSTEM_RANGE) {
        follow(log, SYSTEM_RANGE, applied.position.index.max(status.begin.index)..status.last.index, |_, content| {
            if let Content::Configuration(changed) = content {
                members = Some(changed);
            }
            Ok(())
        })?;
    }
    Ok(members.map(|members| members.members().len()))
}
