//! [`Chunker`]: content-defined chunking of a range's records, so that backups share their unchanged chunks.
//!
//! With fixed-size chunks, one inserted record would shift all later boundaries. Here a record's size and the hash of its key decide
//! whether a chunk ends after it. So a change normally affects only its own chunk, and the next backup finds the others already stored. The
//! average size is [`AVERAGE_CHUNK_BYTES`].

use std::hash::Hasher;
use std::sync::{Arc, Mutex};

use dstore_storage::snapshot::{Records, Stage};
use dstore_storage::{EngineError, WriteOp};
use siphasher::sip::SipHasher13;

use crate::chunk::ChunkId;
use crate::encryption::BackupKey;
use crate::error::StoreError;
use crate::files::lock;
use crate::manifest::encode_chunk_first_key;
use crate::store::Store;

/// The target average size of a backup chunk. Larger chunks would rarely stay unchanged between backups under scattered writes, and smaller
/// ones would make too many files.
const AVERAGE_CHUNK_BYTES: u64 = 1 << 20;
/// The chunker ends a chunk at this size even if it has found no content-defined boundary. This affects about one chunk in 3,000.
const CHUNK_BYTES_MAX: usize = 8 << 20;

/// The counters of a range's download, and the chunks that its `Chunker` has stored so far.
#[derive(Debug, Default)]
pub(crate) struct ChunkProgress {
    pub(crate) chunks: Vec<ChunkId>,
    /// The first key of each chunk, for the manifest.
    pub(crate) starts: Vec<String>,
    /// Bytes read, uncompressed.
    pub(crate) read_bytes: u64,
    /// Bytes written to the store.
    pub(crate) written_bytes: u64,
    /// The number of user keys read so far. `keys_total` is the expected total, taken from the key counters stored in the range.
    pub(crate) keys: u64,
    pub(crate) keys_total: u64,
    /// Whether a receipt of KV.ONCE was read.
    pub(crate) has_receipts: bool,
    /// Why a chunk could not be stored.
    pub(crate) failure: Option<StoreError>,
}

/// A chunker: splits the records of one range into chunks, and writes them to the store.
pub(crate) struct Chunker {
    store: Arc<Store>,
    /// The initial state of the hash that places the boundaries.
    hasher: SipHasher13,
    /// The encoded key-value records of the chunk that is being filled.
    records: Vec<u8>,
    progress: Arc<Mutex<ChunkProgress>>,
}

/// Whether the chunk should end after a record with this key and size. The key's hash decides, so that a boundary has the probability
/// `bytes / AVERAGE_CHUNK_BYTES`.
fn is_chunk_boundary(mut hasher: SipHasher13, key: &[u8], bytes: usize) -> bool {
    hasher.write(key);
    hasher.finish() < (u64::MAX / AVERAGE_CHUNK_BYTES).saturating_mul(bytes as u64)
}

impl Chunker {
    pub(crate) fn new(store: Arc<Store>, progress: Arc<Mutex<ChunkProgress>>) -> Chunker {
        let hasher = SipHasher13::new_with_key(&store.location().key().map_or([0; 16], BackupKey::chunk_boundary_key));
        Chunker { store, hasher, records: Vec::new(), progress }
    }

    fn store_chunk(&mut self) -> Result<(), EngineError> {
        if self.records.is_empty() {
            return Ok(());
        }
        let stored = self.store.put_chunk(&self.records);
        self.records.clear();
        let mut progress = lock(&self.progress);
        match stored {
            Ok((id, written_bytes)) => {
                progress.chunks.push(id);
                progress.written_bytes += written_bytes;
                Ok(())
            }
            Err(error) => {
                let text = error.to_string();
                progress.failure = Some(error);
                Err(EngineError::Io(text))
            }
        }
    }
}

impl Stage for Chunker {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        let before = self.records.len();
        if before == 0 {
            lock(&self.progress).starts.push(encode_chunk_first_key(key));
        }
        Records::push(&mut self.records, key, value);
        if self.records.len() >= CHUNK_BYTES_MAX || is_chunk_boundary(self.hasher, key, self.records.len() - before) {
            return self.store_chunk();
        }
        Ok(())
    }

    fn commit(mut self: Box<Self>, _: &[WriteOp]) -> Result<(), EngineError> {
        self.store_chunk()
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::key;

    use super::*;
    use crate::files::AccessMode;
    use crate::location::StoreLocation;

    /// Stores these records, and returns the chunks and the bytes written.
    fn chunk_records(store: &Arc<Store>, records: impl Iterator<Item = (u32, u8)>) -> (Vec<ChunkId>, u64) {
        let progress = Arc::new(Mutex::new(ChunkProgress::default()));
        let mut chunker = Chunker::new(store.clone(), progress.clone());
        for (number, byte) in records {
            chunker.put(&key::encode(0, &number.to_be_bytes()), &[byte; 1000]).unwrap();
        }
        Box::new(chunker).commit(&[]).unwrap();
        let progress = lock(&progress);
        (progress.chunks.clone(), progress.written_bytes)
    }

    #[test]
    fn a_change_is_stored_with_few_of_its_neighbours() {
        let scratch = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(&StoreLocation::directory(scratch.path()), AccessMode::Adds).unwrap());
        let records = 0..20_000_u32;
        let (first, written) = chunk_records(&store, records.clone().map(|number| (number, 0)));
        assert!((10..40).contains(&first.len()), "{} chunks of 20 MB", first.len());
        assert!(written > 0);
        assert_eq!(chunk_records(&store, records.clone().map(|number| (number, 0))), (first.clone(), 0));
        // One record changes, one is removed, one is added.
        let changed = records.filter(|number| *number != 3).map(|number| (number, u8::from(number == 11_000)));
        let (second, _) = chunk_records(&store, changed.chain([(30_000, 0)]));
        let new = second.iter().filter(|id| !first.contains(id)).count();
        assert!((2..=3).contains(&new), "{new} new chunks of {}", second.len());
    }
}
