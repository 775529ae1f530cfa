//! [`Backlog`]: the log entries of each range that wait for their effective timestamp.
//!
//! An archiver that catches up stores long runs of one range before the next. So the entries beyond a limit wait in a temporary file.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::scratch::{BlockAddress, DiskScratch};

use crate::encryption::EncryptedScratch;

/// A queue of entries for each range.
pub(super) struct Backlog {
    queues: BTreeMap<u64, VecDeque<Queued>>,
    /// The bytes that further entries may take in memory.
    memory_bytes_left: usize,
    /// The file exists only while entries wait in it.
    file: Option<EncryptedScratch>,
    spilled_entries: usize,
}

enum Queued {
    /// Encoded again, since a decoded entry would keep its whole frame of the archive in memory.
    InMemory(Bytes),
    Spilled(BlockAddress),
}

impl Backlog {
    pub(super) fn new(memory_bytes_max: usize) -> Backlog {
        Backlog { queues: BTreeMap::new(), memory_bytes_left: memory_bytes_max, file: None, spilled_entries: 0 }
    }

    pub(super) fn push(&mut self, range: u64, entry: &Entry) -> io::Result<()> {
        let payload = entry.encode();
        let queued = if let Some(left) = self.memory_bytes_left.checked_sub(payload.len()) {
            self.memory_bytes_left = left;
            Queued::InMemory(payload)
        } else {
            let create = || EncryptedScratch::new(Arc::new(DiskScratch::new(std::env::temp_dir(), 0)));
            let file = self.file.take().map_or_else(create, Ok)?;
            let address = self.file.insert(file).append(&payload, u64::MAX)?;
            self.spilled_entries += 1;
            Queued::Spilled(address)
        };
        self.queues.entry(range).or_default().push_back(queued);
        Ok(())
    }

    pub(super) fn pop(&mut self, range: u64) -> io::Result<Option<Entry>> {
        let payload = match self.queues.get_mut(&range).and_then(VecDeque::pop_front) {
            None => return Ok(None),
            Some(Queued::InMemory(payload)) => {
                self.memory_bytes_left += payload.len();
                payload
            }
            Some(Queued::Spilled(address)) => {
                let payload = self.file.as_ref().expect("it has this entry").read(address)?;
                self.spilled_entries -= 1;
                self.file.take_if(|_| self.spilled_entries == 0);
                payload
            }
        };
        Entry::decode(&payload).map(Some).map_err(io::Error::other)
    }
}
