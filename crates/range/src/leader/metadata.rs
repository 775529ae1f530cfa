//! Lets a range catch up with the changes of cluster metadata (scripts, functions, users and settings) made while the range was down.

use dstore_storage::layout::local;
use dstore_storage::{Engine, WriteOp};

use super::proposals::Proposals;
use crate::context::Context;
use crate::error::NodeError;
use crate::format::spans::METADATA_RANGE;

/// Brings the range up to date with changes of the cluster metadata (scripts, functions, users and settings). If this node knows a newer
/// metadata version than the range has stored, the leader logs the newer version.
pub(super) fn catch_up_metadata(
    proposals: &mut Proposals,
    context: &mut Context<'_, impl Engine>,
) -> Result<(), NodeError> {
    let Some(own) = proposals.ownership().filter(|it| !it.descriptor().is_frozen_for_merge()) else {
        return Ok(());
    };
    context.executor.load_metadata(context.executor.node_resources().latest_metadata_version(), context.replica)?;
    // Skip the range that stores the metadata if a change is in progress: its version must be written together with the changed records.
    let lacks_records = context.replica.id() == METADATA_RANGE && own.is_metadata_changing();
    if own.metadata_version() < context.executor.metadata_version() && !lacks_records {
        let (key, value) = (
            local::library_version_key(context.replica.id()),
            local::encode_count(context.executor.metadata_version()),
        );
        proposals.propose_entry_if_half_full(context.replica);
        proposals.append_internal_op(context.now, WriteOp::Put { key, value }, context.replica);
    }
    Ok(())
}
