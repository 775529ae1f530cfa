//! [`Spools`]: the temporary files with the rows of large cursors that this node has evaluated.
//!
//! Background evaluations write the files. The gateway that has a cursor renews its file's lease. So the file of a discarded evaluation,
//! or of a lost gateway, expires by itself.
//!
//! The files of one user may take as much space as stays free. So a user leaves half of the space that it has found to all others.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use dstore_kv::RowSpool;
use dstore_rpc::Identity;
use dstore_storage::scratch::{BlockAddress, ScratchBlocks, ScratchStorage};
use dstore_wire::spool::{SPOOL_BLOCK_BYTES, SPOOL_BYTES_MAX, SpoolHandle};
use prost::Message as _;

/// A spool expires after this many ticks, of a second each, without renewal.
const LEASE_TICKS: u32 = 60;
/// The first lease is shorter, since the result of an evaluation is often discarded.
const FIRST_LEASE_TICKS: u32 = 20;

/// The finished spools of a node. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Spools(Arc<Mutex<SpoolTable>>);

#[derive(Debug, Default)]
struct SpoolTable {
    last: SpoolHandle,
    /// Each spool, with the remaining ticks of its lease.
    all: BTreeMap<SpoolHandle, (Arc<Spool>, u32)>,
    /// A counter for each user with files. Each block holds a reference to it.
    users: BTreeMap<Option<Bytes>, Weak<()>>,
}

/// One finished file. Reading or dropping it may wait for the disk.
pub struct Spool {
    file: Mutex<ScratchBlocks>,
    blocks: Vec<(BlockAddress, Arc<()>)>,
}

struct SpoolWriter {
    spools: Spools,
    scratch: Arc<dyn ScratchStorage>,
    threshold_bytes: usize,
    file: ScratchBlocks,
    blocks: Vec<(BlockAddress, Arc<()>)>,
    user_blocks: Arc<()>,
    /// The bytes that do not fill a block yet.
    buffer: Vec<u8>,
}

impl Spools {
    /// Creates the empty table of a node.
    pub fn new(me: Identity) -> Spools {
        let last = SpoolHandle { node: me.node.0, incarnation: me.incarnation.0, ..SpoolHandle::default() };
        Spools(Arc::new(Mutex::new(SpoolTable { last, ..SpoolTable::default() })))
    }

    /// Begins a spool. All users that may do everything count as one, which is `None`.
    pub(crate) fn new_writer(
        &self,
        user: Option<&[u8]>,
        scratch: Arc<dyn ScratchStorage>,
        threshold_bytes: usize,
    ) -> Box<dyn RowSpool> {
        let mut table = self.lock();
        let counter = table.users.entry(user.map(Bytes::copy_from_slice)).or_default();
        let user_blocks = counter.upgrade().unwrap_or_default();
        *counter = Arc::downgrade(&user_blocks);
        let (file, blocks, buffer) = Default::default();
        Box::new(SpoolWriter { spools: self.clone(), scratch, threshold_bytes, file, blocks, user_blocks, buffer })
    }

    /// Renews the lease of a spool, and returns the spool.
    pub fn renew(&self, handle: &SpoolHandle) -> Option<Arc<Spool>> {
        let mut table = self.lock();
        let (spool, ticks) = table.all.get_mut(handle)?;
        *ticks = LEASE_TICKS;
        Some(spool.clone())
    }

    /// Removes and returns a spool.
    pub fn remove(&self, handle: &SpoolHandle) -> Option<Arc<Spool>> {
        self.lock().all.remove(handle).map(|(spool, _)| spool)
    }

    /// Shortens all leases by a tick. Removes and returns the spools that have expired.
    pub fn tick(&self) -> Vec<Arc<Spool>> {
        let mut table = self.lock();
        table.users.retain(|_, counter| counter.strong_count() > 0);
        for (_, ticks) in table.all.values_mut() {
            *ticks -= 1;
        }
        table.all.extract_if(.., |_, (_, ticks)| *ticks == 0).map(|(_, (spool, _))| spool).collect()
    }

    fn lock(&self) -> MutexGuard<'_, SpoolTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Spool {
    /// Reads a block. Returns `None` if there is no such block, or the disk fails.
    pub fn read(&self, block: u64) -> Option<Bytes> {
        let address = self.blocks.get(block as usize)?.0;
        let read = self.file.lock().unwrap_or_else(PoisonError::into_inner).read(address, Some);
        read.inspect_err(|error| tracing::warn!("the temporary file of a cursor cannot be read: {error}")).ok()
    }
}

impl fmt::Debug for Spool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spool").finish_non_exhaustive()
    }
}

impl SpoolWriter {
    /// Writes the first `bytes` of the buffer. Returns false if there is no room.
    fn flush(&mut self, bytes: usize) -> bool {
        for block in self.buffer[..bytes].chunks(SPOOL_BLOCK_BYTES) {
            if (Arc::strong_count(&self.user_blocks) * SPOOL_BLOCK_BYTES) as u64 > self.scratch.free_bytes() {
                return false;
            }
            match self.file.write(block, &*self.scratch) {
                Ok(address) => self.blocks.push((address, self.user_blocks.clone())),
                Err(error) => {
                    tracing::warn!("the temporary file of a cursor cannot be written: {error}");
                    return false;
                }
            }
        }
        self.buffer.drain(..bytes);
        self.file.file_bytes() <= SPOOL_BYTES_MAX as u64
    }
}

impl RowSpool for SpoolWriter {
    fn threshold_bytes(&self) -> usize {
        self.threshold_bytes
    }

    fn append(&mut self, encoded: &[u8]) -> bool {
        self.buffer.extend_from_slice(encoded);
        // The first rows are written at once, so that a full disk shows while the caller still has them.
        let kept = if self.blocks.is_empty() { 0 } else { self.buffer.len() % SPOOL_BLOCK_BYTES };
        self.flush(self.buffer.len() - kept)
    }

    fn finish(mut self: Box<Self>, rows: u64) -> Option<Bytes> {
        if !self.flush(self.buffer.len()) {
            return None;
        }
        let SpoolWriter { spools, file, blocks, .. } = *self;
        let table = &mut *spools.lock();
        table.last = SpoolHandle { number: table.last.number + 1, rows, bytes: file.file_bytes(), ..table.last };
        table.all.insert(table.last, (Arc::new(Spool { file: file.into(), blocks }), FIRST_LEASE_TICKS));
        Some(table.last.encode_to_vec().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dstore_storage::scratch::MemoryScratch;

    #[test]
    fn a_user_has_a_share_of_the_disk_until_its_leases_expire() {
        let (spools, block) = (Spools::default(), vec![0; SPOOL_BLOCK_BYTES]);
        let write = |user: &str| {
            let scratch = Arc::new(MemoryScratch { file_bytes_max: 2 * SPOOL_BLOCK_BYTES });
            let mut writer = spools.new_writer(Some(user.as_bytes()), scratch, 0);
            writer.append(&block).then(|| SpoolHandle::decode(writer.finish(1).unwrap()).unwrap())
        };
        let [Some(kept), Some(_), None, Some(_)] = ["ann", "ann", "ann", "bob"].map(write) else {
            panic!("wrong shares")
        };
        assert!(spools.renew(&kept).is_some());
        assert_eq!((0..FIRST_LEASE_TICKS).flat_map(|_| spools.tick()).count(), 2);
        assert!(write("ann").is_some() && spools.renew(&kept).is_some());
    }
}
