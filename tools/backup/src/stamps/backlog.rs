//! [`Backlog`]: the log entries of each range that wait for their effective timestamp.
//!
//! An archiver that catches up stores long runs of one range before the next. So the entries beyond a limit wait in a temporary file.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use dstore_range::Entry;

use crate::encryption::Cipher;

/// A queue of entries for each range.
pub(super) struct Backlog {
    queues: BTreeMap<u64, VecDeque<Queued>>,
    /// The bytes that further entries may take in memory.
    memory_bytes_left: usize,
    spill: Option<SpillFile>,
}

enum Queued {
    /// Encoded again, since a decoded entry would keep its whole frame of the archive in memory.
    InMemory(Bytes),
    Spilled {
        offset: u64,
        bytes: usize,
    },
}

/// A file without a name. It is encrypted, since the archive may be.
struct SpillFile {
    file: File,
    cipher: Cipher,
    bytes: u64,
    /// The number of entries that were not read yet.
    entries: usize,
}

impl Backlog {
    pub(super) fn new(memory_bytes_max: usize) -> Backlog {
        Backlog { queues: BTreeMap::new(), memory_bytes_left: memory_bytes_max, spill: None }
    }

    pub(super) fn push(&mut self, range: u64, entry: &Entry) -> io::Result<()> {
        let payload = entry.encode();
        let queued = if let Some(left) = self.memory_bytes_left.checked_sub(payload.len()) {
            self.memory_bytes_left = left;
            Queued::InMemory(payload)
        } else {
            let spill = match self.spill.take() {
                Some(spill) => spill,
                None => SpillFile::create()?,
            };
            self.spill.insert(spill).append(&payload)?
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
            Some(Queued::Spilled { offset, bytes }) => {
                let payload = self.spill.as_mut().expect("it has this entry").read(offset, bytes)?;
                self.spill.take_if(|spill| spill.entries == 0);
                payload
            }
        };
        Entry::decode(&payload).map(Some).map_err(io::Error::other)
    }
}

impl SpillFile {
    fn create() -> io::Result<SpillFile> {
        Ok(SpillFile { file: tempfile::tempfile()?, cipher: Cipher::ephemeral()?, bytes: 0, entries: 0 })
    }

    fn append(&mut self, payload: &[u8]) -> io::Result<Queued> {
        let (offset, mut message) = (self.bytes, Vec::new());
        self.cipher.encrypt(&offset.to_le_bytes(), payload, &mut message)?;
        self.file.write_all_at(&message, offset)?;
        self.bytes += message.len() as u64;
        self.entries += 1;
        Ok(Queued::Spilled { offset, bytes: message.len() })
    }

    fn read(&mut self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        let mut message = vec![0; bytes];
        self.file.read_exact_at(&mut message, offset)?;
        self.entries -= 1;
        let payload = self.cipher.decrypt(&offset.to_le_bytes(), &mut message);
        payload.map(Bytes::copy_from_slice).ok_or_else(|| io::Error::other("a temporary file is damaged"))
    }
}
