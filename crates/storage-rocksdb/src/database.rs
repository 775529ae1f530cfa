//! [`Database`]: the open database shared by the engine, its frozen views and its stages. It also keeps the engine failed after the first failure.

use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, OnceLock};

use bytes::Bytes;
use dstore_storage::EngineError;
use rocksdb::properties;
use rocksdb::{Cache, ColumnFamily, DB, DBPinnableSlice, FlushOptions, Options, ReadOptions, ReadTier, WriteOptions};

use crate::compression::Compression;
use crate::error::classify;
use crate::guard::Guard;
use crate::options::{RocksOptions, rocksdb_options};
use crate::orphans::OldBlobFiles;
use crate::pace::Pace;
use crate::removals::Removals;
use crate::trash::Trash;
use crate::{files, manifest, nonblocking, place, staging};

/// The column family that holds all data.
pub(crate) const DATA: &str = "data";

// The Rust binding has no names for these.
pub(crate) const BLOB_FILES: &CStr = c"rocksdb.num-blob-files";
const OLDEST_SNAPSHOT: &CStr = c"rocksdb.oldest-snapshot-sequence";
const LIVE_BLOB_FILES_SIZE: &CStr = c"rocksdb.live-blob-file-size";
pub(crate) const BLOB_GARBAGE: &CStr = c"rocksdb.live-blob-file-garbage-size";

/// An open database. It is closed when its last user is dropped.
pub(crate) struct Database {
    pub(crate) db: DB,
    pub(crate) cache: Cache,
    /// Its size while nothing is lent.
    pub(crate) cache_bytes: usize,
    pub(crate) trash: Trash,
    pub(crate) path: PathBuf,
    /// The options the database was opened with. Table files built for ingestion use the same.
    pub(crate) options: Options,
    pub(crate) writes: WriteOptions,
    pub(crate) persisted_reads: ReadOptions,
    /// Options for reads that use only RocksDB's own memory.
    pub(crate) cached_reads: ReadOptions,
    /// Options for reads that also use the kernel's cache of the files.
    pub(crate) nonblocking_reads: ReadOptions,
    /// Decides between the two for the loop.
    pub(crate) pace: Pace,
    /// The first failure. Set once; every later write and flush fails with it.
    pub(crate) failed: OnceLock<String>,
    pub(crate) busy_total: AtomicU64,
    /// Number of snapshots staged since the database was opened.
    pub(crate) stages: AtomicU64,
    /// Number of key ranges removed or replaced since then.
    pub(crate) ranges_removed: AtomicU64,
    pub(crate) removals: Removals,
    pub(crate) file_bytes: u64,
    pub(crate) compactions_max: u64,
    pub(crate) reserve_bytes: u64,
    /// Automatic compactions are held now, so slower writes would not let them catch up.
    pub(crate) holds_compactions: AtomicBool,
    /// Automatic compactions are held for good. Locked while their limits change.
    pub(crate) has_stopped_compacting: Mutex<bool>,
    /// Last, so that it is dropped after `db`, `trash` and `options`.
    pub(crate) guard: Guard,
}

impl Drop for Database {
    fn drop(&mut self) {
        // Closing waits for a running flush.
        self.guard.stop_waiting();
    }
}

impl Database {
    /// Opens a database that was checked. `torn_at` is where its manifest may be cut.
    pub(crate) fn open(path: &Path, options: &RocksOptions, torn_at: Option<u64>) -> Result<Database, EngineError> {
        if place::inspect(path)? == place::Found::Nothing {
            place::create(path, |making| {
                let (mut db_options, _cache) = rocksdb_options(options)?;
                db_options.create_if_missing(true);
                db_options.create_missing_column_families(true);
                open_db(&db_options, making).map(drop)
            })?;
        }
        let compression = options.compression.unwrap_or_else(|| Compression::of_directory(path));
        let (mut db_options, cache) =
            rocksdb_options(&RocksOptions { compression: Some(compression), ..options.clone() })?;
        // SAFETY: the guard is dropped after `db`, the trash and the options, here and in the struct. Table writers keep the struct alive.
        #[allow(unsafe_code)]
        let guard = unsafe { Guard::attach(&mut db_options) };
        // Declared again to be dropped before the guard: the options keep the trash alive.
        let mut db_options = db_options;
        let trash = Trash::attach(&mut db_options);
        guard.set_reserve(options.reserve_bytes);
        let old_blob_files = OldBlobFiles::list(path)?;
        // The first attempt shows that no other process has the lock and writes to the manifest.
        let db = match (open_db(&db_options, path), torn_at) {
            (Err(EngineError::Corrupt(_)), Some(whole)) => {
                manifest::cut(path, whole)?;
                open_db(&db_options, path)?
            }
            (other, _) => other?,
        };
        // The database is locked now, so no other process is staging anything here.
        staging::remove_leftovers(path)?;
        old_blob_files.remove_orphans(path, &files::all(&db, data(&db))?)?;
        let mut writes = WriteOptions::default();
        writes.disable_wal(true);
        writes.set_no_slowdown(true);
        let mut persisted_reads = ReadOptions::default();
        persisted_reads.set_read_tier(ReadTier::Persisted);
        let mut cached_reads = ReadOptions::default();
        cached_reads.set_read_tier(ReadTier::BlockCache);
        tracing::info!(path = %path.display(), memory_bytes = options.memory_bytes, ?compression, "data opened");
        Ok(Database {
            db,
            cache,
            cache_bytes: options.cache_bytes(),
            trash,
            path: path.to_owned(),
            options: db_options,
            writes,
            persisted_reads,
            cached_reads,
            nonblocking_reads: nonblocking::options(),
            pace: Pace::new(),
            failed: OnceLock::new(),
            busy_total: AtomicU64::new(0),
            stages: AtomicU64::new(0),
            ranges_removed: AtomicU64::new(0),
            removals: Removals::default(),
            file_bytes: options.file_bytes(),
            compactions_max: options.compactions_max(),
            reserve_bytes: options.reserve_bytes,
            holds_compactions: AtomicBool::new(options.reserve_bytes > 0),
            has_stopped_compacting: Mutex::new(false),
            guard,
        })
    }

    pub(crate) fn data(&self) -> &ColumnFamily {
        data(&self.db)
    }

    pub(crate) fn check(&self) -> Result<(), EngineError> {
        match self.failed.get() {
            Some(first) => Err(EngineError::Failed(first.clone())),
            None => self.check_syncs(),
        }
    }

    /// Fails the engine if a sync has failed, even one that RocksDB ignores.
    pub(crate) fn check_syncs(&self) -> Result<(), EngineError> {
        self.guard.failed_sync().get().map_or(Ok(()), |text| Err(self.stick(EngineError::Io(text.to_owned()))))
    }

    /// Records an error if it is the first failure, and returns it.
    pub(crate) fn stick(&self, error: EngineError) -> EngineError {
        if !matches!(error, EngineError::Busy(_)) && self.failed.set(error.to_string()).is_ok() {
            tracing::error!(path = %self.path.display(), %error, "data failed");
        }
        error
    }

    /// Bytes of live table files, and of blob files.
    pub(crate) fn disk_bytes(&self) -> (u64, u64) {
        disk_bytes(&self.db)
    }

    pub(crate) fn property(&self, name: &CStr) -> u64 {
        property(&self.db, name)
    }

    /// The sequence number of the oldest frozen view, if there is one.
    pub(crate) fn oldest_view(&self) -> Option<u64> {
        Some(self.property(OLDEST_SNAPSHOT)).filter(|sequence| *sequence > 0)
    }

    /// RocksDB counts all background errors under the default column family.
    pub(crate) fn background_errors(&self) -> u64 {
        self.db.property_int_value(properties::BACKGROUND_ERRORS).ok().flatten().unwrap_or(0)
    }

    /// Checks whether RocksDB has failed in the background. A background error counts even if RocksDB has recovered
    /// from it, which it does by itself when a full disk has space again.
    pub(crate) fn check_background(&self) -> Result<(), EngineError> {
        self.check_syncs()?;
        let errors = self.background_errors();
        if errors > 0 {
            return Err(
                self.stick(EngineError::Io(format!("{errors} failed flushes or compactions in the background")))
            );
        }
        Ok(())
    }

    pub(crate) fn flush(&self) -> Result<(), EngineError> {
        self.check()?;
        self.check_background()?;
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cf_opt(self.data(), &options).map_err(|error| match classify(&error) {
            // A flush is never refused for being busy, so whatever this error is, the data is not durable.
            EngineError::Busy(detail) => self.stick(EngineError::Io(detail)),
            other => self.stick(other),
        })?;
        self.check_background()
    }

    /// Free bytes on the filesystem; `None` if that cannot be determined.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let figures = rustix::fs::statvfs(&self.path).ok()?;
        Some(figures.f_bavail.saturating_mul(figures.f_frsize))
    }
}

fn open_db(options: &rocksdb::Options, path: &Path) -> Result<DB, EngineError> {
    DB::open_cf_with_opts(options, path, [("default", options.clone()), (DATA, options.clone())]).map_err(|error| {
        match classify(&error) {
            EngineError::Io(detail) if detail.contains("lock") => EngineError::Locked { path: path.to_owned(), detail },
            other => other,
        }
    })
}

/// Bytes of live table files, and of blob files.
pub(crate) fn disk_bytes(db: &DB) -> (u64, u64) {
    (property(db, properties::LIVE_SST_FILES_SIZE), property(db, LIVE_BLOB_FILES_SIZE))
}

/// A property that cannot be read is reported as 0.
pub(crate) fn property(db: &DB, name: &CStr) -> u64 {
    db.property_int_value_cf(data(db), name).ok().flatten().unwrap_or(0)
}

pub(crate) fn data(db: &DB) -> &ColumnFamily {
    db.cf_handle(DATA).expect("opening would have failed without the column family")
}

/// Copies a value out of the database.
pub(crate) fn found(value: Option<DBPinnableSlice<'_>>) -> Option<Bytes> {
    value.map(|value| Bytes::copy_from_slice(&value))
}
