//! Restores data of level 20 or below as an unsplit cluster, which release 0.2.0 can open. This file goes with level 20.

use dstore_node::USER_RANGE;
use dstore_node::offline::begin_restored;
use dstore_storage::EngineError;
use dstore_storage::layout::Stamp;
use dstore_storage_rocksdb::RocksEngine;

use crate::debug::recover::write_batch_with_retries;

const LEVEL: u32 = 20;

/// Makes the restored data the only range of `node`. Returns false, and does nothing, if the data has a later level.
pub(super) fn begin_only_range(
    engine: &RocksEngine,
    node: u64,
    (last, level): (Stamp, u32),
) -> Result<bool, EngineError> {
    if level > LEVEL {
        return Ok(false);
    }
    write_batch_with_retries(engine, &begin_restored(USER_RANGE, node, last))?;
    Ok(true)
}
