//! [`ScratchQueue`]: a queue of bytes that keeps only its two ends in memory.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use bytes::Bytes;

use super::{BlockAddress, ScratchBlocks, ScratchStorage};

/// The size of a block. A queue has at most two blocks in memory.
const BLOCK_BYTES: usize = 256 << 10;
/// A file gets no further block at this size. Its space is freed once all its blocks are read.
const FILE_BYTES_MAX: u64 = 64 << 20;

type SharedFile = Arc<Mutex<ScratchBlocks>>;

/// Bytes that are read in the order in which they were written. A read of an empty queue returns 0.
///
/// A clone shares the files, so it is cheap, and can read the same bytes again.
#[derive(Clone)]
pub struct ScratchQueue {
    storage: Arc<dyn ScratchStorage>,
    /// The unread rest of the block that is being read.
    head: Bytes,
    blocks: VecDeque<(SharedFile, BlockAddress)>,
    /// The newest bytes, which are in no block yet.
    tail: Vec<u8>,
}

fn lock(file: &SharedFile) -> MutexGuard<'_, ScratchBlocks> {
    file.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ScratchQueue {
    /// Creates an empty queue.
    ///
    /// # Errors
    ///
    /// `storage` cannot create files. A short queue needs none, but its user should learn of that before it has done any work.
    pub fn new(storage: Arc<dyn ScratchStorage>) -> io::Result<ScratchQueue> {
        storage.create()?;
        Ok(ScratchQueue { storage, head: Bytes::new(), blocks: VecDeque::new(), tail: Vec::new() })
    }

    /// The number of bytes that were written and not read yet.
    pub fn unread_bytes(&self) -> u64 {
        (self.head.len() + self.tail.len()) as u64 + self.blocks.len() as u64 * BLOCK_BYTES as u64
    }

    fn spill_tail(&mut self) -> io::Result<()> {
        let last = self.blocks.back().map(|(file, _)| file);
        let file = last.filter(|file| lock(file).file_bytes() < FILE_BYTES_MAX).cloned().unwrap_or_default();
        let address = lock(&file).write(&self.tail, &*self.storage)?;
        self.blocks.push_back((file, address));
        self.tail.clear();
        Ok(())
    }
}

impl io::Write for ScratchQueue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.tail.len() == BLOCK_BYTES {
            self.spill_tail()?;
        }
        let count = bytes.len().min(BLOCK_BYTES - self.tail.len());
        self.tail.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl io::Read for ScratchQueue {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.head.is_empty() {
            self.head = match self.blocks.front() {
                Some((file, address)) => lock(file).read(*address, Some)?,
                None => std::mem::take(&mut self.tail).into(),
            };
            self.blocks.pop_front();
        }
        let count = buffer.len().min(self.head.len());
        buffer[..count].copy_from_slice(&self.head.split_to(count));
        Ok(count)
    }
}

impl fmt::Debug for ScratchQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScratchQueue").field("unread_bytes", &self.unread_bytes()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;
    use crate::scratch::MemoryScratch;

    fn queue(file_bytes_max: u64) -> ScratchQueue {
        ScratchQueue::new(Arc::new(MemoryScratch { file_bytes_max: file_bytes_max as usize })).unwrap()
    }

    #[test]
    fn bytes_come_in_order_also_for_a_clone_and_a_file_goes_once_it_is_read() {
        let (mut queue, piece) = (queue(FILE_BYTES_MAX), Vec::from_iter((0..1_000_003_u32).map(|at| at as u8)));
        let pieces = FILE_BYTES_MAX / piece.len() as u64 + 3;
        for _ in 0..pieces {
            queue.write_all(&piece).unwrap();
        }
        let (first_file, mut read) = (Arc::downgrade(&queue.blocks[0].0), vec![0; piece.len()]);
        for mut reader in [queue.clone(), queue] {
            assert!(first_file.upgrade().is_some());
            for left in (1..=pieces).rev() {
                assert_eq!(reader.unread_bytes(), left * piece.len() as u64);
                reader.read_exact(&mut read).unwrap();
                assert!(read == piece);
            }
            assert_eq!(reader.read(&mut read).unwrap(), 0);
        }
        assert!(first_file.upgrade().is_none());
    }

    #[test]
    fn a_reader_that_keeps_up_needs_no_disk_and_a_full_disk_is_an_error() {
        let (mut queue, mut piece) = (queue(0), vec![7; BLOCK_BYTES]);
        for _ in 0..3 {
            queue.write_all(&piece).and_then(|()| queue.read_exact(&mut piece)).unwrap();
        }
        queue.write_all(&piece).unwrap();
        assert_eq!(queue.write_all(b"a").unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
