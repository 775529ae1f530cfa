//! [`EncryptedBackend`] encrypts all that is written to another [`StorageBackend`], so no writer of a store can forget to.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::block::{BLOCK_OVERHEAD_BYTES, decrypt_file, encrypt_block};
use super::key::BackupKey;
use crate::error::{StoreError, io_error_context};
use crate::files::{AccessMode, DirEntry, FileContent, StorageBackend, StoreLock, is_appendable};

/// Stores each write and append as one encrypted block. Listings have the stored sizes.
#[derive(Debug)]
pub(crate) struct EncryptedBackend {
    inner: Arc<dyn StorageBackend>,
    key: BackupKey,
}

impl EncryptedBackend {
    pub(crate) fn new(inner: Arc<dyn StorageBackend>, key: BackupKey) -> EncryptedBackend {
        EncryptedBackend { inner, key }
    }

    fn encrypt(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<Vec<u8>, StoreError> {
        encrypt_block(self.key.cipher(), name, offset, bytes)
            .map_err(io_error_context("write", &self.display_path(name)))
    }
}

impl StorageBackend for EncryptedBackend {
    fn display_path(&self, name: &str) -> PathBuf {
        self.inner.display_path(name)
    }

    fn read(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.read_with_stored_size(name, bytes_max)?.map(|content| content.bytes))
    }

    fn read_with_stored_size(&self, name: &str, bytes_max: u64) -> Result<Option<FileContent>, StoreError> {
        let Some(stored) = self.inner.read(name, bytes_max.saturating_add(BLOCK_OVERHEAD_BYTES))? else {
            return Ok(None);
        };
        let stored_bytes = stored.len() as u64;
        match decrypt_file(self.key.cipher(), name, is_appendable(name), stored) {
            Ok(bytes) => Ok(Some(FileContent { bytes, stored_bytes })),
            Err(why) => Err(StoreError::Damaged { path: self.display_path(name), why }),
        }
    }

    fn has(&self, name: &str) -> Result<bool, StoreError> {
        self.inner.has(name)
    }

    fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
        self.inner.write(name, self.encrypt(name, 0, &bytes)?)
    }

    fn sync(&self, directories: &BTreeSet<String>) -> Result<(), StoreError> {
        self.inner.sync(directories)
    }

    fn append(&self, name: &str, bytes: &[u8], warn: &dyn Fn(String)) -> Result<(), StoreError> {
        self.inner.append(name, &self.encrypt(name, self.append_offset(name)?, bytes)?, warn)
    }

    fn append_offset(&self, name: &str) -> Result<u64, StoreError> {
        self.inner.append_offset(name)
    }

    fn supports_append(&self) -> bool {
        self.inner.supports_append()
    }

    fn list(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError> {
        self.inner.list(directory)
    }

    fn list_recursive(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError> {
        self.inner.list_recursive(directory)
    }

    fn remove_temp_files(&self) -> Result<(), StoreError> {
        self.inner.remove_temp_files()
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.inner.remove(name)
    }

    fn take_refused_removals(&self) -> Vec<(String, StoreError)> {
        self.inner.take_refused_removals()
    }

    fn acquire_lock(&self, purpose: AccessMode) -> Result<Box<dyn StoreLock>, StoreError> {
        self.inner.acquire_lock(purpose)
    }
}
