//! [`BlockFile`]: the scratch file of one evaluation, with blocks of new records.
//!
//! Writing never fails. If the disk has no room, the blocks stay in memory: a RENAME must work then too.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use crc32c::crc32c;
use dstore_kv::ViewError;
use dstore_transaction::messages::WireChange;
use dstore_wire::Charge;
use prost::Message as _;

use crate::pool::NodePool;
use crate::scratch::ScratchFile;

/// The memory of a block's handle and first key in an index.
const INDEX_ENTRY_BYTES: usize = 160;

/// See the [module](self). Clones share the file.
#[derive(Clone)]
pub(super) struct BlockFile(Arc<Mutex<State>>);

struct State {
    pool: NodePool,
    /// None until the first write.
    file: Option<Box<dyn ScratchFile>>,
    /// The length of the file. None after a failed write, which may have left a part of its block.
    end: Option<u64>,
    /// The memory of its user's buffer and of the index.
    memory_bytes: usize,
    /// Counts that memory from the first write on.
    charge: Option<Charge>,
}

/// Where a block is.
#[derive(Clone)]
pub(super) enum BlockPlace {
    File { offset: u64, bytes: usize, checksum: u32 },
    Memory(Bytes),
}

#[derive(prost::Message)]
struct StoredBlock {
    #[prost(message, repeated, tag = "1")]
    records: Vec<WireChange>,
}

impl BlockFile {
    pub(super) fn new(pool: NodePool, buffer_bytes: usize) -> BlockFile {
        let state = State { pool, file: None, end: Some(0), memory_bytes: buffer_bytes, charge: None };
        BlockFile(Arc::new(Mutex::new(state)))
    }

    pub(super) fn write(&self, records: Vec<WireChange>) -> BlockPlace {
        let (stored, state) = (StoredBlock { records }.encode_to_vec(), &mut *self.lock());
        let place = match state.end.take().filter(|_| state.append(&stored)) {
            Some(offset) => {
                state.end = Some(offset + stored.len() as u64);
                BlockPlace::File { offset, bytes: stored.len(), checksum: crc32c(&stored) }
            }
            None => BlockPlace::Memory(state.pool.replies.charged(stored.into())),
        };
        state.memory_bytes += INDEX_ENTRY_BYTES;
        drop(state.charge.take());
        state.charge = Some(state.pool.replies.charge(state.memory_bytes));
        place
    }

    pub(super) fn read(&self, place: &BlockPlace) -> Result<Vec<WireChange>, ViewError> {
        let stored = match place {
            BlockPlace::Memory(stored) => Some(stored.clone()),
            &BlockPlace::File { offset, bytes, checksum } => {
                let (state, mut stored) = (self.lock(), vec![0; bytes]);
                let file = state.file.as_ref().expect("the block was written");
                file.read(offset, &mut stored).map_err(|error| ViewError::Unreadable(error.into()))?;
                (crc32c(&stored) == checksum).then(|| stored.into())
            }
        };
        let block = stored.and_then(|stored| StoredBlock::decode(stored).ok());
        Ok(block.ok_or_else(|| ViewError::Unreadable("a scratch file is damaged".into()))?.records)
    }

    /// One job at a time uses the file, so this never waits.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// False if the write has failed.
    fn append(&mut self, stored: &[u8]) -> bool {
        let written = match &mut self.file {
            Some(file) => file.append(stored),
            none => self.pool.scratch.create().and_then(|file| none.insert(file).append(stored)),
        };
        if let Err(error) = &written {
            tracing::warn!("a large new value stays in memory, because its temporary file cannot be written: {error}");
        }
        written.is_ok()
    }
}
