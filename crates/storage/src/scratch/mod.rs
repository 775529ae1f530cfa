//! The one way to spill to disk, for nodes and tools: files without names, so that a crash leaves nothing behind.
//!
//! [`ScratchBlocks`] is such a file, whose blocks are read by address. [`ScratchQueue`] builds a queue of bytes on it. Both get their files
//! from a [`ScratchStorage`]. In a node, only background jobs use these files; the event loop never does.

mod disk;
mod queue;

use std::{fmt, io};

use bytes::Bytes;
use crc32c::crc32c;

pub use self::disk::{DiskScratch, SPARE_BYTES};
pub use self::queue::ScratchQueue;

/// Creates files that vanish when they are dropped, or when the process ends.
pub trait ScratchStorage: fmt::Debug + Send + Sync {
    /// Creates an empty file.
    ///
    /// # Errors
    ///
    /// The disk has failed, or is full.
    fn create(&self) -> io::Result<Box<dyn ScratchFile>>;

    /// The space that is left for further bytes.
    fn free_bytes(&self) -> u64;
}

/// An append-only temporary file.
pub trait ScratchFile: Send {
    /// Adds bytes at the end.
    ///
    /// # Errors
    ///
    /// The disk has failed, or is nearly full.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Fills `bytes` from this offset.
    ///
    /// # Errors
    ///
    /// The disk has failed, or the file is shorter.
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

/// A temporary file of blocks with checksums. The first write creates the file.
#[derive(Default)]
pub struct ScratchBlocks {
    file: Option<Box<dyn ScratchFile>>,
    bytes: u64,
    /// Set after a failed write, which may have left a partial block. No further block may be written then.
    has_failed: bool,
}

impl fmt::Debug for ScratchBlocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScratchBlocks").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

/// The place of a block in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockAddress {
    offset: u64,
    bytes: u32,
    checksum: u32,
}

impl ScratchBlocks {
    /// The size of the file.
    pub fn file_bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a write has failed, so that the file takes no further block.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Appends a block to the temporary file, and returns its address. The first call creates the file.
    ///
    /// # Errors
    ///
    /// The file cannot be created or written, now or at an earlier call. The earlier blocks can still be read.
    pub fn write(&mut self, block: &[u8], scratch: &dyn ScratchStorage) -> io::Result<BlockAddress> {
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(io::Error::other("an earlier write has failed"));
        }
        let bytes = u32::try_from(block.len()).map_err(io::Error::other)?;
        let address = BlockAddress { offset: self.bytes, bytes, checksum: crc32c(block) };
        match &mut self.file {
            Some(file) => file.append(block)?,
            none => none.insert(scratch.create()?).append(block)?,
        }
        self.bytes += u64::from(bytes);
        self.has_failed = false;
        Ok(address)
    }

    /// Reads and decodes a block of this file.
    ///
    /// # Errors
    ///
    /// The disk has failed, or the block is damaged.
    pub fn read<T>(&self, address: BlockAddress, decode: impl FnOnce(Bytes) -> Option<T>) -> io::Result<T> {
        let mut block = vec![0; address.bytes as usize];
        if let Some(file) = &self.file {
            file.read(address.offset, &mut block)?;
        }
        let intact = (crc32c(&block) == address.checksum).then(|| block.into());
        intact.and_then(decode).ok_or_else(|| io::Error::other("a temporary file is damaged"))
    }
}

/// Files in memory, for tests and the simulator.
#[derive(Clone, Copy, Debug)]
pub struct MemoryScratch {
    /// A file cannot grow beyond this size.
    pub file_bytes_max: usize,
}

struct MemoryFile {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl ScratchStorage for MemoryScratch {
    fn free_bytes(&self) -> u64 {
        self.file_bytes_max as u64
    }

    fn create(&self) -> io::Result<Box<dyn ScratchFile>> {
        Ok(Box::new(MemoryFile { bytes: Vec::new(), bytes_max: self.file_bytes_max }))
    }
}

impl ScratchFile for MemoryFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.bytes.len() + bytes.len() > self.bytes_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        io::Read::read_exact(&mut self.bytes.get(offset as usize..).unwrap_or_default(), bytes)
    }
}
