//! [`RocksStage`]: a received snapshot, staged as table files beside the data and committed in one step.
//!
//! ```text
//!  data/staging/<n>/  1.sst   delete_range [span start .. k)    records below k
//!                     2.sst   delete_range [k .. span end)      the other records of the span
//!                     3.sst   delete_range of another span      its records
//!                     4.sst   the extra changes of the commit
//! ```
//!
//! All entries of an ingested file get one sequence number, and a range removal hides only older entries. So the removal in
//! each file deletes everything that its part of the span held before, and nothing of the file itself. The parts do not
//! overlap. The extra changes may overlap them; they are in the last file and so get the highest sequence number.
//!
//! # Why it is atomic and durable
//!
//! `IngestExternalFile` links each file into the data directory, syncs the file and the directory, and then writes and
//! syncs one manifest record that names all files. When the database is opened, the record is either complete or
//! absent. Linked files that are not in the manifest are removed then, and so is the staging directory. The ingestion
//! blocks writers from its check for overlapping memtables until the record is synced, so the files' sequence numbers lie
//! between the batches before and after it.
//!
//! The memtables are flushed *before* the ingestion, off the event loop and while writers run. So everything written
//! before the commit is durable when the snapshot is, and the ingestion need not flush while it blocks writers.
//!
//! # How many files
//!
//! If the old data reaches down to the base level, ingested files go to level 0, and RocksDB refuses writes when there
//! are too many files there. So the file size grows with the snapshot: [`FILES_EACH_SIZE`] files of each size, then
//! twice the size. A snapshot of 1 GiB has about 16 files, one of 16 GiB has 32.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dstore_storage::snapshot::{Spans, Stage};
use dstore_storage::{EngineError, WriteOp};
use rocksdb::IngestExternalFileOptions;

use crate::database::Database;
use crate::error::{classify, io_error};
use crate::guard::FailedSync;
use crate::owned::OwnedTableWriter;
use crate::staging::StagingDirectory;

/// Size of the first table files of a snapshot.
const FILE_BYTES_MIN: u64 = 32 << 20;
/// Number of files of one size before the size doubles.
const FILES_EACH_SIZE: usize = 4;
/// A table file is synced each time it has grown by this much, so that the log's syncs are not delayed by a large one.
const SYNC_BYTES: u64 = 4 << 20;
/// Free space is measured each time so many bytes of records have come.
const MEASURE_BYTES: u64 = 1 << 20;
/// Number of attempts to flush first and ingest without a flush. After that, the ingestion may flush while it blocks
/// writers. More than one attempt is needed only if a batch wrote to the spans meanwhile, which must not happen.
const QUIET_TRIES: usize = 3;

/// See the [module](self).
pub(crate) struct RocksStage {
    /// The table file being written. Dropped before its directory is removed.
    writer: Option<Table>,
    place: StagingDirectory,
    database: Arc<Database>,
    spans: Spans,
    /// Index of the span that the next record is expected in; all earlier spans are complete.
    span: usize,
    /// Complete table files, in the order in which they are ingested.
    files: Vec<PathBuf>,
    /// Bytes of records since free space was measured.
    unmeasured_bytes: u64,
}

impl RocksStage {
    pub(crate) fn new(database: &Arc<Database>, spans: &Spans) -> Result<RocksStage, EngineError> {
        database.check()?;
        let number = database.stages.fetch_add(1, Ordering::Relaxed);
        let place = StagingDirectory::create(&database.path, number)?;
        Ok(RocksStage {
            writer: None,
            place,
            database: Arc::clone(database),
            spans: spans.clone(),
            span: 0,
            files: Vec::new(),
            unmeasured_bytes: 0,
        })
    }

    /// Starts the file for the part of a span that begins at `start`.
    fn begin(&self, start: &[u8]) -> Result<Table, EngineError> {
        let path = self.place.file(self.files.len() + 1);
        Table::begin(&self.database, path, Bytes::copy_from_slice(start))
    }

    /// Completes the current file, whose part of the span ends at `end`.
    fn complete(&mut self, table: Table, end: &[u8]) -> Result<(), EngineError> {
        self.files.push(table.complete(end)?);
        Ok(())
    }

    /// Completes the spans before the one that contains `key`, or all of them if there is no key. A span without
    /// records gets a file too, for its range removal.
    fn complete_spans_before(&mut self, key: Option<&[u8]>) -> Result<(), EngineError> {
        while let Some(span) = self.spans.get(self.span).cloned() {
            if key.is_some_and(|key| key < span.end.as_ref()) {
                return Ok(());
            }
            let table = match self.writer.take() {
                Some(table) => table,
                None => self.begin(&span.start)?,
            };
            self.complete(table, &span.end)?;
            self.span += 1;
        }
        assert!(key.is_none(), "a record lies beyond the spans");
        Ok(())
    }

    /// Refuses a record that would use the disk's reserve.
    fn check_room(&mut self, record_bytes: usize) -> Result<(), EngineError> {
        self.unmeasured_bytes += record_bytes as u64;
        if self.unmeasured_bytes < MEASURE_BYTES || self.database.reserve_bytes == 0 {
            return Ok(());
        }
        let needed = self.database.reserve_bytes + std::mem::take(&mut self.unmeasured_bytes);
        match self.database.free_bytes().filter(|free| *free < needed) {
            Some(free) => {
                Err(EngineError::Full(format!("the snapshot does not fit: only {} MiB are left", free >> 20)))
            }
            None => Ok(()),
        }
    }

    fn bytes_max(&self) -> u64 {
        FILE_BYTES_MIN << (self.files.len() / FILES_EACH_SIZE).min(10)
    }

    /// Writes the file with the extra changes.
    fn extra(&mut self, ops: &[WriteOp]) -> Result<(), EngineError> {
        let Changes { points, removals } = Changes::of(ops);
        if points.is_empty() && removals.is_empty() {
            return Ok(());
        }
        let mut table = self.begin(&[])?;
        for (start, end) in removals {
            table.writer.delete_range(start, end).map_err(|error| classify(&error))?;
        }
        for (key, value) in points {
            match value {
                Some(value) => table.writer.put(key, value),
                None => table.writer.delete(key),
            }
            .map_err(|error| classify(&error))?;
        }
        self.files.push(table.finish()?);
        Ok(())
    }

    fn ingest(&self, may_flush: bool) -> Result<(), rocksdb::Error> {
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        options.set_allow_blocking_flush(may_flush);
        let database = &self.database;
        database.db.ingest_external_file_cf_opts(database.data(), &options, self.files.clone())
    }

    /// Whether the ingestion was refused, without any change, because a memtable has keys in the spans.
    fn needs_flush(error: &rocksdb::Error) -> bool {
        error.kind() == rocksdb::ErrorKind::InvalidArgument && error.as_ref().contains("requires flush")
    }
}

impl Stage for RocksStage {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        self.check_room(key.len() + value.len())?;
        self.complete_spans_before(Some(key))?;
        let bytes_max = self.bytes_max();
        let mut table = match self.writer.take() {
            Some(table) if table.writer.file_bytes() < bytes_max => table,
            Some(full) => {
                self.complete(full, key)?;
                self.begin(key)?
            }
            None => {
                let span = self.spans.get(self.span).expect("a record lies in a span");
                self.begin(&span.start)?
            }
        };
        table.put(key, value, self.database.guard.failed_sync())?;
        self.writer = Some(table);
        Ok(())
    }

    fn commit(mut self: Box<Self>, ops: &[WriteOp]) -> Result<(), EngineError> {
        self.complete_spans_before(None)?;
        self.extra(ops)?;
        for attempt in 0.. {
            self.database.flush().map_err(failed)?;
            match self.ingest(attempt >= QUIET_TRIES) {
                Ok(()) => break,
                Err(error) if attempt < QUIET_TRIES && Self::needs_flush(&error) => {}
                Err(error) => {
                    // It is unknown how far the ingestion got.
                    let detail = format!("a snapshot could not be let in: {}", error.as_ref());
                    return Err(failed(self.database.stick(EngineError::Io(detail))));
                }
            }
        }
        self.database.ranges_removed.fetch_add(1, Ordering::Relaxed);
        self.database.check_background().map_err(failed)
    }
}

/// Converts an error of the engine itself, so that the caller can distinguish it from an error of the staged files.
fn failed(error: EngineError) -> EngineError {
    match error {
        EngineError::Failed(_) => error,
        other => EngineError::Failed(other.to_string()),
    }
}

/// A table file being written.
struct Table {
    writer: OwnedTableWriter,
    path: PathBuf,
    /// A second handle of the file, for syncing it.
    file: File,
    synced_bytes: u64,
    /// Start of the part of the span that the file covers.
    start: Bytes,
}

impl Table {
    fn begin(database: &Arc<Database>, path: PathBuf, start: Bytes) -> Result<Table, EngineError> {
        let writer = OwnedTableWriter::open(Arc::clone(database), &path).map_err(|error| classify(&error))?;
        let file = File::open(&path).map_err(|error| io_error("open", &path, &error))?;
        Ok(Table { writer, path, file, synced_bytes: 0, start })
    }

    fn put(&mut self, key: &[u8], value: &[u8], failed_sync: &FailedSync) -> Result<(), EngineError> {
        self.writer.put(key, value).map_err(|error| classify(&error))?;
        let bytes = self.writer.file_bytes();
        if bytes >= self.synced_bytes + SYNC_BYTES {
            self.file.sync_data().map_err(|error| {
                failed_sync.report(&format!("sync {}: {error}", self.path.display()));
                io_error("sync", &self.path, &error)
            })?;
            self.synced_bytes = bytes;
        }
        Ok(())
    }

    fn complete(mut self, end: &[u8]) -> Result<PathBuf, EngineError> {
        self.writer.delete_range(&self.start, end).map_err(|error| classify(&error))?;
        self.finish()
    }

    fn finish(mut self) -> Result<PathBuf, EngineError> {
        self.writer.finish().map_err(|error| classify(&error))?;
        Ok(self.path)
    }
}

/// The net effect of a list of changes, in the form that a table file can hold: range removals, and above them the last
/// change of each key.
#[derive(Default)]
struct Changes<'a> {
    points: BTreeMap<&'a [u8], Option<&'a [u8]>>,
    removals: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Changes<'a> {
    fn of(ops: &'a [WriteOp]) -> Changes<'a> {
        let mut changes = Changes::default();
        for op in ops {
            match op {
                WriteOp::Put { key, value } => {
                    changes.points.insert(key, Some(value));
                }
                WriteOp::Delete { key } => {
                    changes.points.insert(key, None);
                }
                WriteOp::DeleteRange { start, end } if start < end => {
                    changes.points.retain(|key, _| *key < start.as_ref() || *key >= end.as_ref());
                    changes.removals.push((start, end));
                }
                WriteOp::DeleteRange { .. } => {}
            }
        }
        changes
    }
}
