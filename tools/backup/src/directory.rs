//! [`Directory`]: the storage backend for backups in a local file system.
//!
//! A whole file is written under a temporary name, synced and renamed, so readers never see part of it.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::compression::read_at_most;
use crate::error::{StoreError, io_error_context};
use crate::files::{AccessMode, DirEntry, LOCK_FILE, StorageBackend, StoreLock, now_ms, random_id, unix_ms};

/// The suffix of temporary files, which are renamed when they are complete.
const TEMP_SUFFIX: &str = ".new";

/// In a directory, the store lock is a file lock on the open `LOCK` file.
impl StoreLock for File {}

/// The file system implementation of `StorageBackend`.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
}

impl Directory {
    /// Opens a directory. With `creates`, makes it if it does not exist.
    pub(crate) fn open(path: &Path, creates: bool) -> Result<Directory, StoreError> {
        if creates {
            create_private_directory(path)?;
        }
        fs::read_dir(path).map_err(io_error_context("read", path))?;
        Ok(Directory { path: path.to_owned() })
    }
}

impl StorageBackend for Directory {
    fn display_path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.path.clone() } else { self.path.join(name) }
    }

    fn read(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.display_path(name);
        match File::open(&path).and_then(|file| read_at_most(file, bytes_max)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error_context("read", &path)(error)),
        }
    }

    fn has(&self, name: &str) -> Result<bool, StoreError> {
        Ok(self.display_path(name).metadata().is_ok_and(|file| file.len() > 0))
    }

    fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
        let path = self.display_path(name);
        create_private_directory(path.parent().unwrap_or(&self.path))?;
        let mut beside = path.as_os_str().to_owned();
        // Use a random name: another backup, even on another machine, may be writing the same chunk.
        beside.push(format!(".{:016x}{TEMP_SUFFIX}", random_id()));
        let beside = PathBuf::from(beside);
        let written = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside);
        let written = written.and_then(|mut file| file.write_all(&bytes).and_then(|()| file.sync_data()));
        let renamed = written.and_then(|()| fs::rename(&beside, &path));
        renamed.map_err(|error| {
            let _ = fs::remove_file(&beside); // listings skip a leftover temporary file
            io_error_context("write", &path)(error)
        })
    }

    fn sync(&self, directories: &BTreeSet<String>) -> Result<(), StoreError> {
        directories.iter().try_for_each(|directory| sync_directory(&self.display_path(directory)))
    }

    fn append(&self, name: &str, bytes: &[u8], _: &dyn Fn(String)) -> Result<(), StoreError> {
        let path = self.display_path(name);
        let directory = path.parent().unwrap_or(&self.path);
        let is_new = !path.exists();
        if is_new {
            create_private_directory(directory)?;
        }
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path);
        let added = file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_data()));
        added.map_err(io_error_context("write", &path))?;
        // The ancestor directories of a new file may be new too, so they are synced as well.
        if is_new { directory.ancestors().take(name.split('/').count()).try_for_each(sync_directory) } else { Ok(()) }
    }

    fn append_offset(&self, name: &str) -> Result<u64, StoreError> {
        let path = self.display_path(name);
        match path.metadata() {
            Ok(file) => Ok(file.len()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(io_error_context("write", &path)(error)),
        }
    }

    fn supports_append(&self) -> bool {
        true
    }

    fn list(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError> {
        let path = self.display_path(directory);
        let entries = match fs::read_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(io_error_context("read", &path))?,
        };
        let mut found = Vec::new();
        for entry in entries {
            let entry = entry.map_err(io_error_context("read", &path))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Another process may have removed the file by now.
            let Ok(metadata) = entry.metadata() else { continue };
            if !name.ends_with(TEMP_SUFFIX) {
                let name = if directory.is_empty() { name } else { format!("{directory}/{name}") };
                let changed_ms = metadata.modified().map_or_else(|_| now_ms(), unix_ms);
                found.push(DirEntry {
                    name,
                    bytes: metadata.len(),
                    is_directory: metadata.is_dir(),
                    is_cold: false,
                    changed_ms,
                });
            }
        }
        found.sort();
        Ok(found)
    }

    fn list_recursive(&self, directory: &str) -> Result<Vec<DirEntry>, StoreError> {
        let mut files = Vec::new();
        for listed in self.list(directory)? {
            if listed.is_directory {
                files.extend(self.list_recursive(&listed.name)?);
            } else {
                files.push(listed);
            }
        }
        Ok(files)
    }

    fn remove_temp_files(&self) -> Result<(), StoreError> {
        remove_temp_files(&self.path)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let path = self.display_path(name);
        fs::remove_file(&path).map_err(io_error_context("remove", &path))
    }

    fn acquire_lock(&self, purpose: AccessMode) -> Result<Box<dyn StoreLock>, StoreError> {
        let path = self.display_path(LOCK_FILE);
        let open = |writes: bool| {
            OpenOptions::new().read(true).write(writes).create(writes).truncate(false).mode(0o600).open(&path)
        };
        let file = match open(true) {
            // Open the lock file read-only, to allow restores from a read-only disk.
            Err(error) if purpose == AccessMode::Reads && error.kind() == ErrorKind::ReadOnlyFilesystem => open(false),
            opened => opened,
        };
        let file = file.map_err(io_error_context("write", &path))?;
        let locked = if purpose == AccessMode::Removes { file.try_lock() } else { file.try_lock_shared() };
        match locked {
            Ok(()) => Ok(Box::new(file)),
            Err(TryLockError::WouldBlock) => Err(StoreError::InUse { path: self.path.clone(), may_be_dead: false }),
            Err(TryLockError::Error(error)) => Err(io_error_context("write", &path)(error)),
        }
    }
}

fn remove_temp_files(directory: &Path) -> Result<(), StoreError> {
    for entry in fs::read_dir(directory).map_err(io_error_context("read", directory))? {
        let entry = entry.map_err(io_error_context("read", directory))?;
        let (path, kind) = (entry.path(), entry.file_type().map_err(io_error_context("read", directory))?);
        if kind.is_dir() {
            remove_temp_files(&path)?;
        } else if kind.is_file() && entry.file_name().to_string_lossy().ends_with(TEMP_SUFFIX) {
            fs::remove_file(&path).map_err(io_error_context("remove", &path))?;
        }
    }
    Ok(())
}

/// Creates a directory that only its owner can access, because a backup contains all data and the users' password hashes.
fn create_private_directory(path: &Path) -> Result<(), StoreError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io_error_context("write", path))
}

fn sync_directory(path: &Path) -> Result<(), StoreError> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(io_error_context("write", path))
}
