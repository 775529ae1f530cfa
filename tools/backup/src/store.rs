//! [`Store`]: a directory or an S3 bucket with backups. A backup consists of *chunks*, which are content-addressed files of key-value
//! records that backups share, and a *manifest* that lists them.
//!
//! ```text
//! DIR/FORMAT              "dstore backup 1", or the mark of an encrypted store: see [`crate::format_file`]
//! DIR/LOCK                locked by each process that uses the directory; exclusively while backups are removed
//! DIR/claims/...          the same in a bucket: a file for each process
//! DIR/backups/NAME        a manifest
//! DIR/standalone/NAME     a file for each backup whose archive may be removed: see [`crate::remove`]
//! DIR/chunks/ab/ab01...   records, compressed by Zstandard; the name is the SHA-256 of the uncompressed bytes
//! DIR/log/...             what was written after the backups: see [`crate::archive`]
//! DIR/ends/...            where that archive ends
//! ```
//!
//! Chunks and manifests are written atomically, so an interrupted backup leaves only complete chunks, which the next backup reuses.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};

use crate::chunk::{CHUNKS_DIR, ChunkId};
use crate::compression::{COMPRESSED_FILE_BYTES_MAX, check_file_size_limit, compress, decompress};
use crate::encryption::BLOCK_OVERHEAD_BYTES;
use crate::error::{StoreError, io_error_context};
use crate::files::{AccessMode, FileContent, LOG_DIR, NoLock, RESTORE_POINTS_DIR, StorageBackend, StoreLock, lock};
use crate::format_file::{check_format, has_format_size};
use crate::location::StoreLocation;
use crate::manifest::Manifest;
use crate::read_ahead::READ_AHEAD_BYTES_MAX;

pub(crate) const MANIFESTS_DIR: &str = "backups";
/// Maximum size of a manifest: about four million chunks.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;

/// An open directory or bucket with backups. It can be used from several threads.
#[derive(Debug)]
pub struct Store {
    place: StoreLocation,
    files: Arc<dyn StorageBackend>,
    /// The same files without encryption.
    raw_files: Arc<dyn StorageBackend>,
    claim: Mutex<Box<dyn StoreLock>>,
}

impl Store {
    /// Opens a store, and locks it for `purpose`. With `AccessMode::Adds`, an empty directory or bucket becomes a new store.
    ///
    /// # Errors
    ///
    /// The location is not a backup store, cannot be read, has another key or none, or another process holds a conflicting lock.
    pub fn open(place: &StoreLocation, purpose: AccessMode) -> Result<Store, StoreError> {
        Store::open_or_create(place, purpose, purpose == AccessMode::Adds)
    }

    /// Opens a store, and locks it for `purpose`. With `creates`, an empty directory or bucket becomes a new store.
    pub(crate) fn open_or_create(
        place: &StoreLocation,
        purpose: AccessMode,
        creates: bool,
    ) -> Result<Store, StoreError> {
        let store = Store::of_backend(place, place.open_raw(creates)?);
        store.check_format(creates)?;
        *lock(&store.claim) = store.raw_files.acquire_lock(purpose)?;
        Ok(store)
    }

    /// Opens a place without a lock, and without checking that it is a store.
    pub(crate) fn open_unchecked(place: &StoreLocation) -> Result<Store, StoreError> {
        Ok(Store::of_backend(place, place.open_raw(false)?))
    }

    fn of_backend(place: &StoreLocation, raw_files: Arc<dyn StorageBackend>) -> Store {
        let files = place.encrypt(raw_files.clone());
        Store { place: place.clone(), files, raw_files, claim: Mutex::new(Box::new(NoLock)) }
    }

    /// Whether `place` has a backup. That needs no key, and writes nothing.
    ///
    /// # Errors
    ///
    /// The place cannot be read. A directory that does not exist is no error.
    pub fn has_backups(place: &StoreLocation) -> Result<bool, StoreError> {
        if place.as_directory().is_some_and(|path| matches!(path.try_exists(), Ok(false))) {
            return Ok(false);
        }
        Ok(!Store::open_unchecked(place)?.list_backup_names()?.is_empty())
    }

    /// Checks the store's format and key. If `FORMAT` is in cold storage, its size and a manifest that decrypts stand in for it.
    fn check_format(&self, creates: bool) -> Result<(), StoreError> {
        let key = self.place.key();
        let cold = match check_format(&*self.raw_files, key, creates) {
            Err(cold @ StoreError::Cold { .. }) => cold,
            checked => return checked,
        };
        let fits = has_format_size(&*self.raw_files, key)?
            && (key.is_none() || self.list_backup_names()?.iter().rev().any(|name| self.read_manifest(name).is_ok()));
        if fits { Ok(()) } else { Err(cold) }
    }

    /// Fails if this process's lease on the backup store has expired. Without the lease, another process may have removed files that this
    /// process needs.
    pub(crate) fn check_lock(&self) -> Result<(), StoreError> {
        let is_held = lock(&self.claim).is_held();
        if is_held { Ok(()) } else { Err(StoreError::LeaseExpired { path: self.files.display_path("") }) }
    }

    /// Whether a file exists outside cold storage. Reads only its beginning.
    pub(crate) fn is_readable(&self, name: &str) -> Result<bool, StoreError> {
        match self.raw_files.read(name, 0) {
            Err(error) if error.is_too_large() => Ok(true),
            Err(StoreError::Cold { .. }) => Ok(false),
            read => Ok(read?.is_some()),
        }
    }

    /// The ids of the clusters that have an archive here, according to the names of the directories.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn archived_cluster_ids(&self) -> Result<BTreeSet<String>, StoreError> {
        Ok(&self.clusters_in(LOG_DIR)? | &self.clusters_in(RESTORE_POINTS_DIR)?)
    }

    /// The location of the store.
    pub fn location(&self) -> &StoreLocation {
        &self.place
    }

    pub(crate) fn backend(&self) -> &dyn StorageBackend {
        &*self.files
    }

    pub(crate) fn damaged_file_error(&self, name: &str, why: impl Into<String>) -> StoreError {
        StoreError::Damaged { path: self.files.display_path(name), why: why.into() }
    }

    /// The names of all backups, oldest first.
    ///
    /// # Errors
    ///
    /// The directory of manifests cannot be listed.
    pub fn list_backup_names(&self) -> Result<Vec<String>, StoreError> {
        let names = self.files.list(MANIFESTS_DIR)?.into_iter().map(|backup| backup.file_name().to_owned());
        // File managers leave files such as `.DS_Store`.
        Ok(names.filter(|name| !name.starts_with('.')).collect())
    }

    /// Reads the manifest of the backup `name`.
    ///
    /// # Errors
    ///
    /// The backup does not exist, or its manifest is damaged.
    pub fn read_manifest(&self, name: &str) -> Result<Manifest, StoreError> {
        let file = manifest_path(name);
        // A name with a slash could escape to another directory.
        let text = if name.contains('/') { None } else { self.read_manifest_bytes(&file)? };
        let text =
            text.ok_or_else(|| StoreError::NoBackup { name: name.to_owned(), path: self.files.display_path("") })?;
        Manifest::decode(&text).map_err(|why| self.damaged_file_error(&file, why))
    }

    /// The backups of one cluster with their names, oldest first, except those whose manifest is damaged or cold. Manifests are read lazily.
    pub(crate) fn backups_of_cluster(
        &self,
        cluster_id: &str,
    ) -> Result<impl DoubleEndedIterator<Item = Result<(String, Manifest), StoreError>>, StoreError> {
        Ok(self.list_backup_names()?.into_iter().filter_map(move |name| match self.read_manifest(&name) {
            Ok(backup) => (backup.cluster_id() == cluster_id).then_some(Ok((name, backup))),
            Err(StoreError::Damaged { .. } | StoreError::Cold { .. } | StoreError::NoBackup { .. }) => None,
            Err(error) => Some(Err(error)),
        }))
    }

    /// Reads a backup's manifest file, which may have up to `MANIFEST_BYTES_MAX` bytes. The first attempt accepts only
    /// `READ_AHEAD_BYTES_MAX`. A larger file is read again, with its size from the directory listing as the limit.
    fn read_manifest_bytes(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match self.files.read(name, READ_AHEAD_BYTES_MAX) {
            Err(error) if error.is_too_large() => {
                let listed =
                    self.files.list(MANIFESTS_DIR)?.into_iter().find(|listed| listed.name == name).ok_or(error)?;
                self.files.read(name, listed.bytes.min(MANIFEST_BYTES_MAX))
            }
            content => content,
        }
    }

    /// The content of a file that must exist.
    pub(crate) fn read_file(&self, name: &str, bytes_max: u64) -> Result<FileContent, StoreError> {
        let missing = || {
            io_error_context("read", &self.files.display_path(name))(io::Error::new(
                ErrorKind::NotFound,
                "No such file",
            ))
        };
        self.files.read_with_stored_size(name, bytes_max)?.ok_or_else(missing)
    }

    /// Commits a backup by writing its manifest. Its chunks must be stored already.
    ///
    /// # Errors
    ///
    /// The manifest cannot be written, or a chunk is missing.
    pub fn commit_backup(&self, name: &str, manifest: &Manifest) -> Result<(), StoreError> {
        // A claim may lapse during a long backup. That is harmless if all chunks are found under a new one.
        if self.check_lock().is_err() {
            self.files.sync(&BTreeSet::new())?;
            *lock(&self.claim) = self.raw_files.acquire_lock(AccessMode::Adds)?;
        }
        // Sync all chunk directories: another process may have written some chunks without syncing them.
        let mut of_chunks = directory_name_set(manifest.chunks().map(|id| format!("{CHUNKS_DIR}/{}", id.directory())));
        if !of_chunks.is_empty() {
            of_chunks.insert(CHUNKS_DIR.to_owned());
        }
        self.files.sync(&of_chunks)?;
        // Check each chunk: an S3 lifecycle rule may have removed it, or the service may have lost it.
        for id in manifest.chunks() {
            // Some S3 services list new objects late, so try to read an unlisted chunk before failing.
            if !self.files.has(&id.file_path())? {
                self.get_chunk(id)?;
            }
        }
        let (file, mut text) = (manifest_path(name), manifest.encode());
        if text.len() as u64 > MANIFEST_BYTES_MAX {
            // Shrink the manifest to fit by omitting each chunk's first key, which is only an optimization.
            let mut short = manifest.clone();
            for range in &mut short.ranges {
                range.starts.clear();
            }
            text = short.encode();
        }
        check_file_size_limit(text.len() as u64, MANIFEST_BYTES_MAX)
            .map_err(io_error_context("write", &self.files.display_path(&file)))?;
        self.check_lock()?;
        // Two processes with different keys may both have found the place empty. Only the one whose `FORMAT` stayed may commit.
        self.check_format(false)?;
        self.files.write(&file, text)?;
        self.files.sync(&directory_name_set([MANIFESTS_DIR, ""]))?;
        self.check_lock()?;
        self.read_manifest(name).map(drop)
    }

    /// Compresses and stores a chunk, unless the store already has it. Returns the chunk's id and the number of bytes written.
    ///
    /// # Errors
    ///
    /// The chunk cannot be written, or an earlier background write has failed.
    pub fn put_chunk(&self, records: &[u8]) -> Result<(ChunkId, u64), StoreError> {
        let id = ChunkId::with_key(self.place.key(), records);
        let name = id.file_path();
        if self.files.has(&name)? {
            return Ok((id, 0));
        }
        let compressed = compress(records).map_err(io_error_context("write", &self.files.display_path(&name)))?;
        let bytes = compressed.len() as u64 + self.place.key().map_or(0, |_| BLOCK_OVERHEAD_BYTES);
        self.files.write(&name, compressed)?;
        Ok((id, bytes))
    }

    /// Reads and decompresses the records of a chunk, and verifies their hash.
    ///
    /// # Errors
    ///
    /// The chunk is missing or damaged, or cannot be read.
    pub fn get_chunk(&self, id: &ChunkId) -> Result<Vec<u8>, StoreError> {
        self.get_chunk_with_limit(id, COMPRESSED_FILE_BYTES_MAX)
    }

    /// Reads, decompresses and verifies a chunk. Fails if the file or the decompressed records exceed `bytes_max`.
    pub(crate) fn get_chunk_with_limit(&self, id: &ChunkId, bytes_max: u64) -> Result<Vec<u8>, StoreError> {
        let name = id.file_path();
        match decompress(&self.read_file(&name, bytes_max)?.bytes, bytes_max) {
            Ok(records) if ChunkId::with_key(self.place.key(), &records) == *id => Ok(records),
            Ok(_) => Err(self.damaged_file_error(&name, "its content does not match its name")),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                Err(io_error_context("read", &self.files.display_path(&name))(error))
            }
            Err(error) => Err(self.damaged_file_error(&name, error.to_string())),
        }
    }
}

/// The path of a backup's manifest in the store.
pub(crate) fn manifest_path(name: &str) -> String {
    format!("{MANIFESTS_DIR}/{name}")
}

pub(crate) fn directory_name_set(names: impl IntoIterator<Item = impl Into<String>>) -> BTreeSet<String> {
    names.into_iter().map(Into::into).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::encryption::BackupKey;
    use crate::format_file::FORMAT_FILE;

    fn open(path: &Path, purpose: AccessMode) -> Result<Store, StoreError> {
        Store::open(&StoreLocation::directory(path), purpose)
    }

    #[test]
    fn a_chunk_is_stored_once_and_read_as_it_was() {
        let scratch = tempfile::tempdir().unwrap();
        let store = open(scratch.path(), AccessMode::Adds).unwrap();
        let records = b"record ".repeat(1000);
        let (id, written) = store.put_chunk(&records).unwrap();
        assert!(written > 0 && written < 1000, "{written} bytes");
        assert_eq!(store.put_chunk(&records).unwrap(), (id, 0));
        assert_eq!(store.get_chunk(&id).unwrap(), records);
    }

    #[test]
    fn damage_is_named_with_its_file() {
        let scratch = tempfile::tempdir().unwrap();
        let store = open(scratch.path(), AccessMode::Adds).unwrap();
        let (id, _) = store.put_chunk(&b"record ".repeat(1000)).unwrap();
        let path = store.files.display_path(&id.file_path());
        let whole = fs::read(&path).unwrap();
        for damaged in [&whole[..whole.len() / 2], &[], b"no chunk", &[&whole[..20], b"x", &whole[21..]].concat()] {
            fs::write(&path, damaged).unwrap();
            let error = store.get_chunk(&id).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{} is damaged: ", path.display())), "{error}");
        }
        // Replace the file with a valid chunk of other records.
        let (other, _) = store.put_chunk(b"other").unwrap();
        fs::copy(store.files.display_path(&other.file_path()), &path).unwrap();
        assert!(store.get_chunk(&id).unwrap_err().to_string().ends_with("its content does not match its name"));
        fs::remove_file(&path).unwrap();
        let error = store.get_chunk(&id).unwrap_err().to_string();
        assert!(error.starts_with("cannot read") && error.contains("No such file"), "{error}");
    }

    #[test]
    fn encrypted_chunks_are_shared_but_their_names_depend_on_the_key() {
        let (scratch, records) = (tempfile::tempdir().unwrap(), b"record ".repeat(1000));
        let [store, other] = [1, 2].map(|byte| {
            let place = StoreLocation::directory(scratch.path().join(byte.to_string()));
            let key = BackupKey::derive(&[byte; 32], Path::new("key"));
            Store::open(&place.with_key(Some(key)), AccessMode::Adds).unwrap()
        });
        let (id, written) = store.put_chunk(&records).unwrap();
        let path = store.files.display_path(&id.file_path());
        assert_eq!(written, fs::metadata(&path).unwrap().len());
        assert_eq!((store.put_chunk(&records).unwrap(), store.get_chunk(&id).unwrap()), ((id, 0), records.clone()));
        assert!(id != ChunkId::from_records(&records) && id != other.put_chunk(&records).unwrap().0);
        // A manifest has no hash in its name, so only its encryption binds it to that name.
        store.commit_backup("1", &Manifest { format: 1, cluster: "c".to_owned(), ..Manifest::default() }).unwrap();
        fs::copy(store.files.display_path("backups/1"), store.files.display_path("backups/2")).unwrap();
        assert!(store.read_manifest("2").unwrap_err().to_string().contains("belongs to another file"));
        // Another process has made the same place with another key at the same time.
        fs::copy(other.files.display_path(FORMAT_FILE), store.files.display_path(FORMAT_FILE)).unwrap();
        assert!(matches!(store.commit_backup("3", &Manifest::default()), Err(StoreError::WrongKey { .. })));
    }

    #[test]
    fn other_directories_are_refused_and_left_alone() {
        let scratch = tempfile::tempdir().unwrap();
        let missing = open(&scratch.path().join("missing"), AccessMode::Reads).unwrap_err().to_string();
        assert!(missing.contains("No such file"), "{missing}");
        assert!(matches!(open(scratch.path(), AccessMode::Reads), Err(StoreError::NotAStore { .. })), "an empty one");
        fs::create_dir(scratch.path().join("lost+found")).unwrap();
        drop(open(scratch.path(), AccessMode::Adds).unwrap());
        let scratch = tempfile::tempdir().unwrap();
        fs::write(scratch.path().join("thesis.txt"), "years of work").unwrap();
        assert!(matches!(open(scratch.path(), AccessMode::Adds), Err(StoreError::NotAStore { .. })));
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 1);
        fs::write(scratch.path().join(FORMAT_FILE), "dstore backup 99\n").unwrap();
        let error = open(scratch.path(), AccessMode::Reads).unwrap_err().to_string();
        assert!(error.ends_with("this version of dstore does not know: dstore backup 99"), "{error}");
    }
}
