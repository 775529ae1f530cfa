//! [`RocksView`]: read-only access to the data of a stopped node.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::{Cursor, Direction, EngineError, Reader};
use rocksdb::{DB, ReadOptions};

use crate::cursor::{EmptyCursor, RocksCursor, scan_options};
use crate::database::{BLOB_FILES, DATA, data, disk_bytes, found, property};
use crate::error::{classify, io_error};
use crate::guard::Guard;
use crate::options::{RocksOptions, rocksdb_options};
use crate::{files, manifest, place};

/// An error names at most so many damaged files.
const NAMED_MAX: usize = 8;

/// A database that no process has open, opened read-only: nothing on disk is changed. Clones refer to the same database.
///
/// It shows the persisted data: what a node would find after a power loss, before it replays its log.
#[derive(Clone)]
pub struct RocksView {
    db: Arc<DB>,
    /// Last, so that it is dropped after `db`.
    _guard: Arc<Guard>,
}

impl std::fmt::Debug for RocksView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksView").field("path", &self.db.path()).finish()
    }
}

impl RocksView {
    /// Opens the database at `path`.
    ///
    /// # Errors
    /// [`EngineError::UnknownFormat`] if there is no database or it is not a DSTORE database; [`EngineError::Corrupt`]
    /// and [`EngineError::Io`] as documented there.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<RocksView, EngineError> {
        if place::inspect(path)? == place::Found::Nothing {
            let detail = "there is nothing".to_owned();
            return Err(EngineError::UnknownFormat { path: path.to_owned(), detail });
        }
        RocksView::open_up_to(path, options, None)
    }

    /// Opens the state that the first `manifest_bytes` of the manifest describe, or all of it.
    pub(crate) fn open_up_to(
        path: &Path,
        options: &RocksOptions,
        manifest_bytes: Option<u64>,
    ) -> Result<RocksView, EngineError> {
        let manifest = manifest::current(path)?;
        let (mut options, _cache) = rocksdb_options(options)?;
        // SAFETY: the guard is dropped after `db`, here and in every clone of the struct.
        #[allow(unsafe_code)]
        let guard = unsafe { Guard::attach(&mut options) };
        guard.end_manifest_at(manifest_bytes.unwrap_or(0));
        let families = [("default", options.clone()), (DATA, options.clone())];
        let with_name = |detail: String| format!("cannot open the data of {}: {detail}", manifest.display());
        let db =
            DB::open_cf_with_opts_for_read_only(&options, path, families, false).map_err(|error| {
                match classify(&error) {
                    EngineError::Corrupt(detail) => EngineError::Corrupt(with_name(detail)),
                    EngineError::Io(detail) => EngineError::Io(with_name(detail)),
                    other => other,
                }
            })?;
        check_files(&db, path, &manifest)?;
        Ok(RocksView { db: Arc::new(db), _guard: Arc::new(guard) })
    }

    /// Number of table and blob files, and their total size in bytes.
    #[must_use]
    pub fn files(&self) -> (u64, u64) {
        let tables = self.db.live_files().map_or(0, |files| files.len() as u64);
        let (tables_bytes, blobs_bytes) = disk_bytes(&self.db);
        (tables + property(&self.db, BLOB_FILES), tables_bytes + blobs_bytes)
    }
}

/// Checks that each file of the manifest exists and has its size. RocksDB itself looks at 16 tables, and at no blob file.
fn check_files(db: &DB, path: &Path, manifest: &Path) -> Result<(), EngineError> {
    let (files, mut damaged) = (files::all(db, data(db))?, Vec::new());
    for file in &files {
        let path = path.join(file.name());
        match std::fs::metadata(&path).map(|found| found.len()) {
            Ok(bytes) if bytes == file.bytes => {}
            Ok(bytes) => damaged.push(format!("{} has {bytes} bytes instead of {}", path.display(), file.bytes)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                damaged.push(format!("{} is missing", path.display()))
            }
            Err(error) => return Err(io_error("look at", &path, &error)),
        }
    }
    if damaged.is_empty() {
        return Ok(());
    }
    let (count, all, named) = (damaged.len(), files.len(), damaged[..damaged.len().min(NAMED_MAX)].join("; "));
    Err(EngineError::Corrupt(format!("{named} ({count} of the {all} files that {} names)", manifest.display())))
}

impl Reader for RocksView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.db.get_pinned_cf(data(&self.db), key).map(found).map_err(|error| classify(&error))
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        if range.start >= range.end {
            return Ok(Box::new(EmptyCursor));
        }
        let options = scan_options(ReadOptions::default(), &range);
        RocksCursor::start(self.db.raw_iterator_cf_opt(data(&self.db), options), direction)
    }
}
