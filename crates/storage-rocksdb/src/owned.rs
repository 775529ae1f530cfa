//! A snapshot and a table writer that own the database they borrow from, so that they can move to another thread.

#![allow(unsafe_code)]

use std::mem;
use std::path::Path;
use std::sync::Arc;

use rocksdb::{DB, Options, SnapshotWithThreadMode, SstFileWriter};

use crate::database::Database;
use crate::options::for_table_writers;

type Snapshot<'a> = SnapshotWithThreadMode<'a, DB>;

/// A snapshot that keeps its database open.
pub(crate) struct OwnedSnapshot {
    /// Borrows from `database`. Fields are dropped in declaration order, so the snapshot is released before the database can close.
    snapshot: Snapshot<'static>,
    database: Arc<Database>,
}

impl OwnedSnapshot {
    pub(crate) fn new(database: Arc<Database>) -> OwnedSnapshot {
        let snapshot = database.db.snapshot();
        // SAFETY: only the lifetime changes. The reference in the snapshot is to the `DB` inside the `Arc`'s allocation,
        // which does not move, is never borrowed mutably, and lives until `database` is dropped, after the snapshot. The
        // 'static snapshot never leaves this struct: `snapshot()` gives it out with the lifetime of the borrow of `self`.
        let snapshot = unsafe { mem::transmute::<Snapshot<'_>, Snapshot<'static>>(snapshot) };
        OwnedSnapshot { snapshot, database }
    }

    pub(crate) fn snapshot(&self) -> &Snapshot<'_> {
        &self.snapshot
    }

    pub(crate) fn database(&self) -> &Database {
        &self.database
    }
}

/// A writer of one table file. It uses the options of a database that it keeps open.
pub(crate) struct OwnedTableWriter {
    /// Borrows `_options`, which refer to `_database`. Fields are dropped in declaration order, so the writer is dropped first.
    writer: SstFileWriter<'static>,
    _options: Arc<Options>,
    _database: Arc<Database>,
}

impl OwnedTableWriter {
    pub(crate) fn open(database: Arc<Database>, path: &Path) -> Result<OwnedTableWriter, rocksdb::Error> {
        let options = Arc::new(for_table_writers(&database.options));
        let writer = SstFileWriter::create(&options);
        writer.open(path)?;
        // SAFETY: only the lifetime changes. The options are inside the `Arc`'s allocation, which does not move, are never
        // borrowed mutably, and live until `_options` is dropped, after the writer. The 'static writer never leaves this
        // struct.
        let writer = unsafe { mem::transmute::<SstFileWriter<'_>, SstFileWriter<'static>>(writer) };
        Ok(OwnedTableWriter { writer, _options: options, _database: database })
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), rocksdb::Error> {
        self.writer.put(key, value)
    }

    pub(crate) fn delete(&mut self, key: &[u8]) -> Result<(), rocksdb::Error> {
        self.writer.delete(key)
    }

    pub(crate) fn delete_range(&mut self, start: &[u8], end: &[u8]) -> Result<(), rocksdb::Error> {
        self.writer.delete_range(start, end)
    }

    /// Bytes written to the file so far.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.writer.file_size()
    }

    /// Completes, syncs and closes the file.
    pub(crate) fn finish(&mut self) -> Result<(), rocksdb::Error> {
        self.writer.finish()
    }
}
