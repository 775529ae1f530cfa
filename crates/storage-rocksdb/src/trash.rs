//! [`Trash`]: spreads the deletion of files over time.
//!
//! A compaction ends by deleting hundreds of megabytes. A filesystem that is mounted with `discard` tells the disk at once, and syncs of the
//! log then wait until the disk has freed it all. So RocksDB's `SstFileManager` renames the files to `*.trash`, and cuts them down in small
//! steps, with pauses. What a stop or a failed deletion leaves is deleted at the next start.

#![allow(unsafe_code)] // the Rust binding lacks `SstFileManager`

use std::sync::{Mutex, PoisonError};

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};

/// Above what compactions write on one thread, and a fraction of what disks free.
const SLOW_BYTES_PER_SECOND: i64 = 256 << 20;
/// A sync waits for one step: up to a millisecond for each MiB was measured.
const STEP_BYTES: u64 = 4 << 20;
/// While the trash is more than this share of all files, further files are deleted at once.
const SHARE_MAX: f64 = 0.25;

unsafe extern "C" {
    /// In `trash.cc`. Never returns null.
    fn dstore_sst_file_manager_create(
        options: *const ffi::rocksdb_options_t,
        trash_share_max: f64,
        step_bytes: u64,
    ) -> *mut ffi::rocksdb_sst_file_manager_t;
}

/// See the [module](self). Files are deleted at once until [`Trash::empty_slowly`] is called.
pub(crate) struct Trash(Mutex<Manager>);

/// A counted reference to an `SstFileManager`.
struct Manager(*mut ffi::rocksdb_sst_file_manager_t);

// SAFETY: RocksDB itself uses and releases the manager on any thread.
unsafe impl Send for Manager {}

impl Trash {
    /// Gives a trash to the database that will be opened with these options. It uses their file system, so attach the guard first.
    pub(crate) fn attach(options: &mut Options) -> Trash {
        // SAFETY: the handle is valid, and is only read.
        let manager = Manager(unsafe { dstore_sst_file_manager_create(options.as_raw_ptr(), SHARE_MAX, STEP_BYTES) });
        // SAFETY: both handles are valid, and the options are borrowed exclusively. They keep a reference of their own.
        unsafe { ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager.0) };
        Trash(Mutex::new(manager))
    }

    /// Turns the pauses on or off. Without them, new files are deleted at once, and those that wait as fast as the steps go.
    pub(crate) fn empty_slowly(&self, slowly: bool) {
        let rate = if slowly { SLOW_BYTES_PER_SECOND } else { 0 };
        let manager = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // SAFETY: the handle is valid. The call may start RocksDB's thread for deletions; the lock keeps two callers from both doing so.
        unsafe { ffi::rocksdb_sst_file_manager_set_delete_rate_bytes_per_second(manager.0, rate) }
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        // SAFETY: the handle is not used again. The manager lives on while the database refers to it.
        unsafe { ffi::rocksdb_sst_file_manager_destroy(self.0) }
    }
}
