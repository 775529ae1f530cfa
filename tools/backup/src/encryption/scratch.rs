//! [`EncryptedScratch`]: [`ScratchBlocks`] for log entries. The backups may be encrypted, and then no entry may reach a disk in the clear.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::scratch::{BlockAddress, ScratchBlocks, ScratchStorage};

use super::cipher::Cipher;

/// A temporary file of encrypted blocks. The caller keeps the address of each block.
#[derive(Debug)]
pub(crate) struct EncryptedScratch {
    storage: Arc<dyn ScratchStorage>,
    file: ScratchBlocks,
    cipher: Cipher,
}

impl EncryptedScratch {
    pub(crate) fn new(storage: Arc<dyn ScratchStorage>) -> io::Result<EncryptedScratch> {
        Ok(EncryptedScratch { storage, file: ScratchBlocks::default(), cipher: Cipher::ephemeral()? })
    }

    /// Appends a block. Fails if the file would exceed `file_bytes_max`.
    pub(crate) fn append(&mut self, block: &[u8], file_bytes_max: u64) -> io::Result<BlockAddress> {
        let mut message = Vec::new();
        self.cipher.encrypt(&[], block, &mut message)?;
        if self.file.file_bytes() + message.len() as u64 > file_bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.file.write(&message, &*self.storage)
    }

    pub(crate) fn read(&self, address: BlockAddress) -> io::Result<Bytes> {
        self.file.read(address, |message| self.cipher.decrypt(&[], &mut Vec::from(message)).map(Bytes::copy_from_slice))
    }
}
