//! A range that was down catches up with the changes of the library that have left it out.

use dstore_storage::layout::local;
use dstore_storage::{Engine, WriteOp};
use dstore_wire::Now;

use super::Leader;
use crate::error::NodeError;
use crate::executor::Executor;
use crate::replica::Replica;

impl Leader {
    /// Logs the version of this node's library, if that is higher. Had the range taken part in that change, it would have its prepared part.
    pub(super) fn follow_library(
        &mut self,
        now: Now,
        replica: &mut Replica<impl Engine>,
        executor: &mut Executor,
    ) -> Result<(), NodeError> {
        let Some(own) = self.proposals.ownership().filter(|it| !it.shape().is_sealed() && !it.is_library_locked())
        else {
            return Ok(());
        };
        executor.load_library(executor.pool().latest_library(), replica)?;
        if own.library_version() < executor.library_version() {
            let (key, value) =
                (local::library_version_key(replica.id()), local::encode_count(executor.library_version()));
            self.proposals.make_room_for_cleanup(replica);
            self.proposals.put(now, WriteOp::Put { key, value }, replica);
        }
        Ok(())
    }
}
