//! [`BlockFile`]: the scratch file of one evaluation, with blocks of new records.
//!
//! Writing never fails. If the disk has no room, the blocks stay in memory: a RENAME must work then too.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dstore_kv::ViewError;
use dstore_transaction::messages::WireChange;
use dstore_wire::Charge;
use prost::Message as _;

use crate::pool::NodePool;
use crate::scratch::{BlockAddress, ScratchBlocks};

/// The memory of a block's handle and first key in an index.
const INDEX_ENTRY_BYTES: usize = 160;

/// The temporary file to which one evaluation spills blocks of records. Clones share the file.
#[derive(Clone)]
pub(super) struct BlockFile(Arc<Mutex<State>>);

struct State {
    pool: NodePool,
    file: ScratchBlocks,
    /// The memory used by the caller's buffer and by the block index.
    memory_bytes: usize,
    /// Charges `memory_bytes` to the reply memory budget, from the first write on.
    charge: Option<Charge>,
}

/// Where a block is.
#[derive(Clone)]
pub(super) enum BlockPlace {
    File(BlockAddress),
    Memory(Bytes),
}

#[derive(prost::Message)]
struct StoredBlock {
    #[prost(message, repeated, tag = "1")]
    records: Vec<WireChange>,
}

impl BlockFile {
    pub(super) fn new(pool: NodePool, buffer_bytes: usize) -> BlockFile {
        let state = State { pool, file: ScratchBlocks::default(), memory_bytes: buffer_bytes, charge: None };
        BlockFile(Arc::new(Mutex::new(state)))
    }

    pub(super) fn write(&self, records: Vec<WireChange>) -> BlockPlace {
        let (stored, state) = (StoredBlock { records }.encode_to_vec(), &mut *self.lock());
        let place = match state.append(&stored) {
            Some(address) => BlockPlace::File(address),
            None => BlockPlace::Memory(state.pool.replies.charged(stored.into())),
        };
        state.memory_bytes += INDEX_ENTRY_BYTES;
        drop(state.charge.take());
        state.charge = Some(state.pool.replies.charge(state.memory_bytes));
        place
    }

    pub(super) fn read(&self, place: &BlockPlace) -> Result<Vec<WireChange>, ViewError> {
        let decode = |stored: Bytes| Some(StoredBlock::decode(stored).ok()?.records);
        match place {
            BlockPlace::Memory(stored) => Ok(decode(stored.clone()).expect("the block was encoded here")),
            BlockPlace::File(address) => self.lock().file.read(*address, decode),
        }
    }

    /// One job at a time uses the file, so this never waits.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Writes a block to the file. None if this write or an earlier one has failed.
    fn append(&mut self, stored: &[u8]) -> Option<BlockAddress> {
        if self.file.has_failed() {
            return None;
        }
        let written = self.file.write(stored, &*self.pool.scratch);
        if let Err(error) = &written {
            tracing::warn!("a large new value stays in memory, because its temporary file cannot be written: {error}");
        }
        written.ok()
    }
}
