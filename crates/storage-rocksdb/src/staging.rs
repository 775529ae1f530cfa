//! [`StagingDirectory`]: where the files of a snapshot are until it is committed.

use std::fs;
use std::path::{Path, PathBuf};

use dstore_storage::EngineError;

use crate::error::io_error;

/// Directory inside the database's directory in which snapshots are staged.
const STAGING: &str = "staging";

/// A directory of staged files. Dropping it removes the directory and its contents.
pub(crate) struct StagingDirectory(PathBuf);

impl StagingDirectory {
    /// Creates the directory of the snapshot with this number, inside the database's directory `data`.
    pub(crate) fn create(data: &Path, number: u64) -> Result<StagingDirectory, EngineError> {
        let place = StagingDirectory(data.join(STAGING).join(number.to_string()));
        fs::create_dir_all(&place.0).map_err(|error| io_error("create", &place.0, &error))?;
        Ok(place)
    }

    /// The path of a table file; they are numbered from 1.
    pub(crate) fn file(&self, number: usize) -> PathBuf {
        self.0.join(format!("{number}.sst"))
    }
}

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            // It only takes up space until the next open removes it.
            tracing::warn!(path = %self.0.display(), %error, "cannot remove a staged snapshot");
        }
    }
}

/// Removes staged snapshots that a crash left uncommitted.
pub(crate) fn remove_leftovers(data: &Path) -> Result<(), EngineError> {
    let staging = data.join(STAGING);
    let was_empty = fs::read_dir(&staging).is_ok_and(|mut entries| entries.next().is_none());
    match fs::remove_dir_all(&staging) {
        Ok(()) if was_empty => {}
        Ok(()) => {
            tracing::info!(path = %staging.display(), "removed a snapshot that was not installed before the last stop")
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(io_error("remove", &staging, &error)),
    }
    Ok(())
}
