//! [`BlockFile`]: the temporary file to which a background command spills the records of the large values that it creates.
//!
//! Writing never fails. If the disk is full, the blocks stay in memory, because RENAME must still work on a full disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_kv::ViewError;
use dstore_storage::scratch::{BlockAddress, ScratchBlocks};
use dstore_transaction::messages::WireChange;
use dstore_wire::Charge;
use prost::Message as _;

use crate::pool::NodeResources;

/// Estimated memory per block in the in-memory block index: the block's location and its separator key.
const INDEX_ENTRY_BYTES: usize = 160;

/// The temporary file to which a background command spills blocks of records. Clones share the file.
#[derive(Clone)]
pub(super) struct BlockFile(Arc<Mutex<BlockFileState>>);

struct BlockFileState {
    pool: NodeResources,
    file: ScratchBlocks,
    /// The memory used by the caller's buffer and by the block index.
    memory_bytes: usize,
    /// Accounts for `memory_bytes` in the node's memory budget for replies. `None` until the first block is written.
    charge: Option<Charge>,
}

/// The location of a block: in the temporary file, or in memory if the file could not be written.
#[derive(Clone)]
pub(super) enum BlockLocation {
    File(BlockAddress),
    Memory(Bytes),
}

#[derive(prost::Message)]
struct StoredBlock {
    #[prost(message, repeated, tag = "1")]
    records: Vec<WireChange>,
}

impl BlockFile {
    pub(super) fn new(pool: NodeResources, buffer_bytes: usize) -> BlockFile {
        let state = BlockFileState { pool, file: ScratchBlocks::default(), memory_bytes: buffer_bytes, charge: None };
        BlockFile(Arc::new(Mutex::new(state)))
    }

    pub(super) fn write(&self, records: Vec<WireChange>) -> BlockLocation {
        let (encoded, state) = (StoredBlock { records }.encode_to_vec(), &mut *self.lock());
        let location = match state.append(&encoded) {
            Some(address) => BlockLocation::File(address),
            None => BlockLocation::Memory(state.pool.replies.charged(encoded.into())),
        };
        state.memory_bytes += INDEX_ENTRY_BYTES;
        drop(state.charge.take());
        state.charge = Some(state.pool.replies.charge(state.memory_bytes));
        location
    }

    pub(super) fn read(&self, location: &BlockLocation) -> Result<Vec<WireChange>, ViewError> {
        let decode = |encoded: Bytes| Some(StoredBlock::decode(encoded).ok()?.records);
        match location {
            BlockLocation::Memory(encoded) => Ok(decode(encoded.clone()).expect("the block was encoded here")),
            BlockLocation::File(address) => {
                self.lock().file.read(*address, decode).map_err(|error| ViewError::Unreadable(error.into()))
            }
        }
    }

    /// Locks the shared state. The mutex is never contended, because only one job at a time uses the file.
    fn lock(&self) -> MutexGuard<'_, BlockFileState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BlockFileState {
    /// Writes a block to the temporary file, and returns its address. Returns `None` if this write or an earlier one has failed.
    fn append(&mut self, encoded: &[u8]) -> Option<BlockAddress> {
        if self.file.has_failed() {
            return None;
        }
        let written = self.file.write(encoded, &*self.pool.scratch);
        if let Err(error) = &written {
            tracing::warn!("a large new value stays in memory, because its temporary file cannot be written: {error}");
        }
        written.ok()
    }
}
