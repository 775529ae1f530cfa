//! [`SpillFileHandle`]: a temporary file for the remote records that a long-running transaction has fetched but cannot keep in memory.
//!
//! Each [`RecordLayer`] is written like an SSTable, in blocks of adjacent keys. Only the block index stays in memory, and takes a few
//! percent of the records' size.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use bytes::Bytes;
use crc32c::crc32c;
use dstore_kv::{Direction, ViewError};
use dstore_storage::scratch::{BlockAddress, ScratchBlocks, ScratchStorage};

use super::layer::RecordLayer;

/// The target size of a block in the spill file. Reading one record decodes its whole block.
const BLOCK_BYTES: u64 = 8 << 10;

/// The cache of decoded blocks is emptied at this size.
const BLOCK_CACHE_BYTES_MAX: u64 = 4 << 20;

/// The size limit of the spill file: more than any write or script may read.
const FILE_BYTES_MAX: u64 = 16 << 30;

/// The size limit of the in-memory block index: enough for some 40 million small records, which is more than any write
/// or script may read.
const BLOCK_INDEX_BYTES_MAX: usize = 128 << 20;

/// A handle to an evaluation's temporary file and its block cache. Clones share the file.
#[derive(Clone, Default)]
pub(super) struct SpillFileHandle(Arc<Mutex<SpillFile>>);

#[derive(Default)]
struct SpillFile {
    file: ScratchBlocks,
    index_bytes: usize,
    cache: BTreeMap<BlockAddress, Arc<RecordLayer>>,
    cache_bytes: u64,
}

/// A sorted run of fetched records in the spill file, with its block index.
#[derive(Debug)]
pub(super) struct SpilledLayer {
    spill: SpillFileHandle,
    /// The smallest span that contains all completely fetched spans.
    bounding_span: Range<Vec<u8>>,
    /// The blocks, in the order of their keys.
    blocks: Vec<BlockHandle>,
    /// The bytes of memory that `blocks` occupies.
    index_bytes: usize,
}

#[derive(Debug)]
struct BlockHandle {
    start: Bytes,
    address: BlockAddress,
    has_spans: bool,
    /// A fingerprint of each key in the block. Like a Bloom filter, the fingerprints let a lookup skip a block that lacks the key. That
    /// case is common, because the sorted runs produced by single-key reads overlap.
    fingerprints: Box<[u16]>,
}

impl SpillFileHandle {
    pub(super) fn write(&self, layer: RecordLayer, scratch: &dyn ScratchStorage) -> io::Result<SpilledLayer> {
        let spill = &mut *self.lock();
        let bounding_span = layer
            .bounding_span()
            .map(|bounding_span| bounding_span.start.to_vec()..bounding_span.end.to_vec())
            .unwrap_or_default();
        let (mut blocks, index_bytes_before) = (Vec::new(), spill.index_bytes);
        for (start, block) in layer.into_blocks(BLOCK_BYTES) {
            let fingerprints: Box<[u16]> = block.keys().map(|key| fingerprint(key)).collect();
            let (has_spans, stored) = (block.bounding_span().is_some(), block.encode());
            spill.index_bytes += size_of::<BlockHandle>() + start.len() + size_of_val(&*fingerprints);
            if spill.file.file_bytes() + stored.len() as u64 > FILE_BYTES_MAX
                || spill.index_bytes > BLOCK_INDEX_BYTES_MAX
            {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            blocks.push(BlockHandle { start, address: spill.file.write(&stored, scratch)?, has_spans, fingerprints });
        }
        blocks.reverse();
        blocks.shrink_to_fit();
        Ok(SpilledLayer {
            spill: self.clone(),
            bounding_span,
            blocks,
            index_bytes: spill.index_bytes - index_bytes_before,
        })
    }

    fn read(&self, block: &BlockHandle) -> Result<Arc<RecordLayer>, ViewError> {
        let spill = &mut *self.lock();
        if let Some(layer) = spill.cache.get(&block.address) {
            return Ok(layer.clone());
        } else if spill.cache_bytes >= BLOCK_CACHE_BYTES_MAX {
            (spill.cache, spill.cache_bytes) = Default::default();
        }
        let layer =
            spill.file.read(block.address, RecordLayer::decode).map_err(|error| ViewError::Unreadable(error.into()))?;
        spill.cache_bytes += layer.bytes();
        Ok(spill.cache.entry(block.address).or_insert(Arc::new(layer)).clone())
    }

    /// Locks the spill file. This never blocks, because only one job uses the file at a time.
    fn lock(&self) -> MutexGuard<'_, SpillFile> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for SpillFileHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spill").finish_non_exhaustive()
    }
}

impl SpilledLayer {
    pub(super) fn index_bytes(&self) -> usize {
        self.index_bytes
    }

    /// Looks up a record in this on-disk layer. Returns `None` if the layer knows nothing about the key, and `Some(None)` if the key is
    /// known to be absent.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, ViewError> {
        match self.block_at(key, Direction::Forward) {
            Some(block)
                if self.may_have_fetched_span_at(block, key) || block.fingerprints.contains(&fingerprint(key)) =>
            {
                Ok(self.spill.read(block)?.get(key))
            }
            _ => Ok(None),
        }
    }

    /// Returns the block from which a scan continues at `key`. Returns `None` unless the scan continues in a span whose records are all in
    /// this layer.
    pub(super) fn block_to_scan(
        &self,
        key: &[u8],
        direction: Direction,
    ) -> Result<Option<Arc<RecordLayer>>, ViewError> {
        let block = self.block_at(key, direction).filter(|block| self.may_have_fetched_span_at(block, key));
        block.map(|block| self.spill.read(block)).transpose()
    }

    fn block_at(&self, key: &[u8], direction: Direction) -> Option<&BlockHandle> {
        let is_before =
            |block: &BlockHandle| block.start < key || (block.start == key && direction == Direction::Forward);
        self.blocks[..self.blocks.partition_point(is_before)].last()
    }

    fn may_have_fetched_span_at(&self, block: &BlockHandle, key: &[u8]) -> bool {
        block.has_spans && (&self.bounding_span.start[..]..=&self.bounding_span.end[..]).contains(&key)
    }
}

fn fingerprint(key: &[u8]) -> u16 {
    crc32c(key) as u16
}
