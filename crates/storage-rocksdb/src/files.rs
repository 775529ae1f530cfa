//! [`DataFile`]: the table and blob files that the manifest names; and compactions of chosen tables.

#![allow(unsafe_code)] // the Rust binding lacks both

use std::ffi::{CStr, c_char, c_void};
use std::ops::Range;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dstore_storage::EngineError;
use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB};

/// A table or blob file. Of a blob file, only number and size are set.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub(crate) struct DataFile {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pub(crate) sequence_min: u64,
    pub(crate) sequence_max: u64,
    /// This count and the next two are set only by [`tables`]. Each includes the next.
    pub(crate) entries: u64,
    pub(crate) tombstones: u64,
    pub(crate) range_tombstones: u64,
    pub(crate) level: i32,
    pub(crate) is_blob: bool,
}

impl DataFile {
    pub(crate) fn name(&self) -> String {
        format!("{:06}.{}", self.number, if self.is_blob { "blob" } else { "sst" })
    }
}

// In `files.cc`.
unsafe extern "C" {
    fn dstore_list_files(
        db: *mut ffi::rocksdb_t,
        family: *mut ffi::rocksdb_column_family_handle_t,
        counts: bool,
        list: *mut c_void,
        push: unsafe extern "C" fn(*mut c_void, &DataFile),
    ) -> *mut c_char;
    fn dstore_compact_tables(
        db: *mut ffi::rocksdb_t,
        family: *mut ffi::rocksdb_column_family_handle_t,
        numbers: *const u64,
        count: usize,
        level: i32,
        file_bytes: u64,
        fits: &mut bool,
    ) -> *mut c_char;
    fn dstore_compact_span(
        db: *mut ffi::rocksdb_t,
        family: *mut ffi::rocksdb_column_family_handle_t,
        start: *const u8,
        start_bytes: usize,
        end: *const u8,
        end_bytes: usize,
        blobs_moved: f64,
        is_cancelled: &AtomicBool,
    ) -> *mut c_char;
}

/// All files. Reads none of them.
pub(crate) fn all(db: &DB, family: &ColumnFamily) -> Result<Vec<DataFile>, EngineError> {
    list(db, family, false)
}

/// The tables by level, in level 0 the newest first. May read a block of each.
pub(crate) fn tables(db: &DB, family: &ColumnFamily) -> Result<Vec<DataFile>, EngineError> {
    Ok(list(db, family, true)?.into_iter().filter(|file| !file.is_blob).collect())
}

fn list(db: &DB, family: &ColumnFamily, counts: bool) -> Result<Vec<DataFile>, EngineError> {
    unsafe extern "C" fn push(list: *mut c_void, file: &DataFile) {
        // SAFETY: `list` is the vector below, which nothing else uses during the call.
        unsafe { (*list.cast::<Vec<DataFile>>()).push(*file) }
    }
    let mut files: Vec<DataFile> = Vec::new();
    // SAFETY: the handles are valid while they are borrowed, and no pointer is kept.
    unsafe { check(dstore_list_files(db.as_raw_ptr(), family.inner(), counts, (&raw mut files).cast(), push))? };
    Ok(files)
}

/// Compacts `tables`, and the older ones that they overlap down to `level`, into files of `file_bytes` there. False if the guard
/// has aborted it. Does nothing if another compaction has taken one of them.
pub(crate) fn compact(
    db: &DB,
    family: &ColumnFamily,
    tables: &[DataFile],
    level: i32,
    file_bytes: u64,
) -> Result<bool, EngineError> {
    let numbers: Vec<u64> = tables.iter().map(|table| table.number).collect();
    let (first, count, mut fits) = (numbers.as_ptr(), numbers.len(), false);
    // SAFETY: the handles are valid while they are borrowed, and no pointer is kept.
    unsafe {
        check(dstore_compact_tables(db.as_raw_ptr(), family.inner(), first, count, level, file_bytes, &mut fits))?
    };
    Ok(fits)
}

/// Compacts a span, or all keys, down to the last level. Moves live values out of the share `blobs_moved` of the blob files, oldest
/// first. Ends early, without an error, if it is cancelled or the guard aborts it.
pub(crate) fn compact_span(
    db: &DB,
    family: &ColumnFamily,
    span: Option<&Range<Bytes>>,
    blobs_moved: f64,
    is_cancelled: &AtomicBool,
) -> Result<(), EngineError> {
    let Range { start, end } = span.cloned().unwrap_or_default();
    // SAFETY: the handles, the keys and the flag are valid during the call, and no pointer is kept.
    unsafe {
        let (db, family) = (db.as_raw_ptr(), family.inner());
        check(dstore_compact_span(
            db,
            family,
            start.as_ptr(),
            start.len(),
            end.as_ptr(),
            end.len(),
            blobs_moved,
            is_cancelled,
        ))
    }
}

/// # Safety
/// `error` is null, or a string from `malloc` that is not used again.
unsafe fn check(error: *mut c_char) -> Result<(), EngineError> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: see above.
    let text = unsafe { CStr::from_ptr(error) }.to_string_lossy().into_owned();
    // SAFETY: see above.
    unsafe { ffi::rocksdb_free(error.cast()) };
    Err(if text.starts_with("Corruption") { EngineError::Corrupt(text) } else { EngineError::Io(text) })
}
