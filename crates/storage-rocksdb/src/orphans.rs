//! Removes the blob files that a flush or compaction was writing when the database was last closed, or its process ended.
//!
//! RocksDB deletes other files that its manifest does not name, but keeps a blob file without a footer for ever.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use dstore_storage::EngineError;

use crate::error::io_error;
use crate::files::DataFile;

/// The blob files from before a database was opened. Later ones have other names, and may belong to running compactions.
pub(crate) struct OldBlobFiles(BTreeSet<OsString>);

impl OldBlobFiles {
    pub(crate) fn list(directory: &Path) -> Result<OldBlobFiles, EngineError> {
        let names: io::Result<BTreeSet<_>> =
            fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
        let mut names = names.map_err(|error| io_error("list", directory, &error))?;
        names.retain(|name| {
            name.to_str().and_then(|name| name.strip_suffix(".blob")).is_some_and(|stem| stem.parse::<u64>().is_ok())
        });
        Ok(OldBlobFiles(names))
    }

    /// `live` are the files of the database, which is open now and has no readers yet.
    pub(crate) fn remove_orphans(mut self, directory: &Path, live: &[DataFile]) -> Result<(), EngineError> {
        for file in live {
            self.0.remove(&OsString::from(file.name()));
        }
        for path in self.0.iter().map(|name| directory.join(name)) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(io_error("remove", &path, &error)),
                _ => {}
            }
        }
        Ok(())
    }
}
