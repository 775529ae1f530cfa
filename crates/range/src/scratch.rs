//! [`Scratch`]: files for data that does not fit into memory. Only jobs use them, never the loop.

use std::{fmt, io};

/// Creates files that vanish when they are dropped, or when the process ends.
pub trait Scratch: fmt::Debug + Send + Sync {
    /// An empty file.
    ///
    /// # Errors
    ///
    /// The disk has failed, or is full.
    fn create(&self) -> io::Result<Box<dyn ScratchFile>>;
}

/// One of these files.
pub trait ScratchFile: Send {
    /// Adds bytes at the end.
    ///
    /// # Errors
    ///
    /// The disk has failed, or the node needs its remaining space.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Fills `bytes` from this offset.
    ///
    /// # Errors
    ///
    /// The disk has failed, or the file is shorter.
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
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

impl Scratch for MemoryScratch {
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
