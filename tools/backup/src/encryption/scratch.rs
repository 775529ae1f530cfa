//! [`EncryptedScratch`]: an append-only temporary file for log entries. The backups may be encrypted, and then no entry may reach a disk in
//! the clear. Decrypting also detects damage.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use super::cipher::Cipher;

/// A file of encrypted blocks. The caller keeps the span of each block.
#[derive(Debug)]
pub(crate) struct EncryptedScratch {
    file: File,
    cipher: Cipher,
    bytes: u64,
}

impl EncryptedScratch {
    pub(crate) fn new(file: File) -> io::Result<EncryptedScratch> {
        Ok(EncryptedScratch { file, cipher: Cipher::ephemeral()?, bytes: 0 })
    }

    /// Appends a block, and returns its span in the file. Fails if the file would exceed `file_bytes_max`.
    pub(crate) fn append(&mut self, block: &[u8], file_bytes_max: u64) -> io::Result<Range<u64>> {
        let mut message = Vec::new();
        self.cipher.encrypt(&self.bytes.to_le_bytes(), block, &mut message)?;
        let span = self.bytes..self.bytes + message.len() as u64;
        if span.end > file_bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.file.write_all_at(&message, span.start)?;
        self.bytes = span.end;
        Ok(span)
    }

    pub(crate) fn read(&self, span: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut message = vec![0; (span.end - span.start) as usize];
        self.file.read_exact_at(&mut message, span.start)?;
        let block = self.cipher.decrypt(&span.start.to_le_bytes(), &mut message);
        block.map(<[u8]>::to_vec).ok_or_else(|| io::Error::other("a temporary file is damaged"))
    }
}
