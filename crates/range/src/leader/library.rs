//! A range that was down catches up with the changes of the library that have left it out.

use dstore_storage::layout::local;
use dstore_storage::{Engine, WriteOp};

use super::proposals::Proposals;
use crate::context::Context;
use crate::error::NodeError;
use crate::format::spans::METADATA_RANGE;

/// Logs the version of this node's library, if that is higher.
pub(super) fn follow_library(
    proposals: &mut Proposals,
    context: &mut Context<'_, impl Engine>,
) -> Result<(), NodeError> {
    let Some(own) = proposals.ownership().filter(|it| !it.shape().is_sealed()) else {
        return Ok(());
    };
    context.executor.load_library(context.executor.pool().latest_library(), context.replica)?;
    // The metadata range gets a version together with its records, from the Finish.
    let lacks_records = context.replica.id() == METADATA_RANGE && own.is_library_changing();
    if own.library_version() < context.executor.library_version() && !lacks_records {
        let (key, value) =
            (local::library_version_key(context.replica.id()), local::encode_count(context.executor.library_version()));
        proposals.make_room_for_cleanup(context.replica);
        proposals.put(context.now, WriteOp::Put { key, value }, context.replica);
    }
    Ok(())
}
