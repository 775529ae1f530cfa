//! [`RecordSample`]: a few records of each table, chosen with a probability in proportion to their size, blobs included.
//!
//! They are drawn while the table is written, and stored as a property of it. A program that does not know the property ignores it.
//! Samples only guide compactions, so a failed read is no error here: the node stops when it needs the damaged data.

#![allow(unsafe_code)] // the Rust binding lacks table properties

use std::ffi::c_void;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB, Options};

/// A record of a table.
#[derive(Clone)]
pub(crate) struct RecordSample {
    pub(crate) key: Bytes,
    record_bytes: u64,
    /// The disk space of all records that this sample stands for.
    pub(crate) disk_bytes: u64,
}

// In `samples.cc`.
unsafe extern "C" {
    fn dstore_sample_tables(options: *mut ffi::rocksdb_options_t);
    fn dstore_read_samples(
        path: *const u8,
        path_bytes: usize,
        is_scan_cancelled: Option<&AtomicBool>,
        list: *mut c_void,
        push: unsafe extern "C" fn(*mut c_void, *const u8, usize, u64, u64),
    ) -> bool;
    fn dstore_record_bytes(
        db: *mut ffi::rocksdb_t,
        family: *mut ffi::rocksdb_column_family_handle_t,
        key: *const u8,
        key_bytes: usize,
        bytes: &mut u64,
    ) -> bool;
}

impl RecordSample {
    /// Whether the key was deleted since, or has lost half of its size. A value of about the same size does not count: such writes
    /// cause enough compactions by themselves.
    pub(crate) fn is_garbage(&self, db: &DB, family: &ColumnFamily) -> bool {
        let (key, mut bytes) = (&self.key, 0);
        // SAFETY: the handles and the key are valid during the call, and no pointer is kept.
        let is_read =
            unsafe { dstore_record_bytes(db.as_raw_ptr(), family.inner(), key.as_ptr(), key.len(), &mut bytes) };
        is_read && bytes <= self.record_bytes / 2
    }
}

/// Adds samples to all tables that are written with these options.
pub(crate) fn attach(options: &mut Options) {
    // SAFETY: the handle is valid, and is borrowed exclusively.
    unsafe { dstore_sample_tables(options.as_raw_ptr()) }
}

/// The samples in a table; the first few are a fair sample too. None if the table was written without them, or is gone.
pub(crate) fn stored(table: &Path) -> Option<Vec<RecordSample>> {
    read(table, None)
}

/// Draws the samples of a table that was written without them. Reads all of the table, but no blob file.
pub(crate) fn scan(table: &Path, is_cancelled: &AtomicBool) -> Vec<RecordSample> {
    read(table, Some(is_cancelled)).unwrap_or_default()
}

fn read(table: &Path, is_scan_cancelled: Option<&AtomicBool>) -> Option<Vec<RecordSample>> {
    unsafe extern "C" fn push(list: *mut c_void, key: *const u8, key_bytes: usize, record_bytes: u64, disk_bytes: u64) {
        // SAFETY: the key is valid during the call. `list` is the vector below, which nothing else uses meanwhile.
        unsafe {
            let key = Bytes::copy_from_slice(std::slice::from_raw_parts(key, key_bytes));
            (*list.cast::<Vec<RecordSample>>()).push(RecordSample { key, record_bytes, disk_bytes });
        }
    }
    let (path, mut samples) = (table.as_os_str().as_bytes(), Vec::<RecordSample>::new());
    // SAFETY: the path and the flag are valid during the call, and no pointer is kept.
    let is_read =
        unsafe { dstore_read_samples(path.as_ptr(), path.len(), is_scan_cancelled, (&raw mut samples).cast(), push) };
    is_read.then_some(samples)
}
