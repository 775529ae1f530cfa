//! Lets a range catch up with the changes of cluster metadata (scripts, functions, users and settings) made while the range was down.

use dstore_storage::layout::local;
use dstore_storage::{Engine, WriteOp};

use super::proposals::Proposals;
use crate::context::Context;
use crate::error::NodeError;
use crate::format::spans::METADATA_RANGE;

/// Raises the range's metadata version to this node's, through the log, if the range's version is lower.
pub(super) fn catch_up_metadata(
    proposals: &mut Proposals,
    context: &mut Context<'_, impl Engine>,
) -> Result<(), NodeError> {
    let Some(own) = proposals.ownership().filter(|it| !it.descriptor().is_frozen_for_merge()) else {
        return Ok(());
    };
    context.executor.load_metadata(context.executor.pool().latest_metadata_version(), context.replica)?;
    // The metadata range must not catch up during a metadata change: the commit writes its new version and the changed records together.
    let lacks_records = context.replica.id() == METADATA_RANGE && own.is_metadata_changing();
    if own.metadata_version() < context.executor.metadata_version() && !lacks_records {
        let (key, value) = (
            local::library_version_key(context.replica.id()),
            local::encode_count(context.executor.metadata_version()),
        );
        proposals.make_room_for_cleanup(context.replica);
        proposals.append_internal_op(context.now, WriteOp::Put { key, value }, context.replica);
    }
    Ok(())
}
