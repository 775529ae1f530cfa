//! [`RocksEngine`]: the implementation of the engine traits.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dstore_storage::snapshot::{Spans, Stage};
use dstore_storage::{Caching, Cursor, Direction, Engine, EngineError, EngineStats, Reader, WriteOp};
use rocksdb::properties;
use rocksdb::{DB, ReadOptions, ReadTier, SnapshotWithThreadMode, WriteBatch};

use crate::cursor::{EmptyCursor, RocksCursor, scan_options};
use crate::database::{Database, data, found};
use crate::error::{classify, classify_read};
use crate::frozen::RocksFrozen;
use crate::stage::RocksStage;
use crate::{nonblocking, throttle};

/// What RocksDB's batches add to each operation at most: a tag, and the lengths of key and value.
const OP_OVERHEAD_BYTES: usize = 11;

/// An [`Engine`] on RocksDB. See the [crate](crate) for its invariants.
pub struct RocksEngine {
    database: Arc<Database>,
}

impl std::fmt::Debug for RocksEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Database { path, failed, .. } = &*self.database;
        f.debug_struct("RocksEngine").field("path", path).field("failed", failed).finish_non_exhaustive()
    }
}

impl RocksEngine {
    pub(crate) fn over(database: Database) -> RocksEngine {
        RocksEngine { database: Arc::new(database) }
    }

    pub(crate) fn database(&self) -> &Database {
        &self.database
    }

    /// Checks that no sync has failed, without blocking. Writes and flushes check this too; an idle node polls it.
    ///
    /// # Errors
    /// [`EngineError::Io`], which names the file. The engine has failed.
    pub fn check_syncs(&self) -> Result<(), EngineError> {
        self.database.check_syncs()
    }

    fn cursor<'a>(
        &'a self,
        options: ReadOptions,
        range: &Range<&[u8]>,
        direction: Direction,
    ) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        let options = scan_options(options, range);
        RocksCursor::start(self.database.db.raw_iterator_cf_opt(self.database.data(), options), direction)
    }
}

impl Reader for RocksEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.database.db.get_pinned_cf(self.database.data(), key).map(found).map_err(|error| classify(&error))
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        if range.start >= range.end {
            return Ok(Box::new(EmptyCursor));
        }
        self.cursor(ReadOptions::default(), &range, direction)
    }

    fn try_get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let Database { db, pace, nonblocking_reads, cached_reads, .. } = &*self.database;
        let get =
            |options| db.get_pinned_cf_opt(data(db), key, options).map(found).map_err(|error| classify_read(&error));
        pace.read(|| get(nonblocking_reads)).unwrap_or_else(|| pace.read_resting(|| get(cached_reads)))
    }

    fn try_get_if_likely(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if self.database.pace.are_lookups_futile() { Err(EngineError::WouldBlock) } else { self.try_get(key) }
    }

    fn try_scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        if range.start >= range.end {
            return Ok(Box::new(EmptyCursor));
        }
        let mut options = nonblocking::options();
        if self.database.pace.is_resting() {
            options.set_read_tier(ReadTier::BlockCache);
        }
        self.cursor(options, &range, direction)
    }
}

impl Engine for RocksEngine {
    fn write(&self, ops: &[WriteOp]) -> Result<(), EngineError> {
        self.database.check()?;
        let bytes = ops.iter().map(|op| OP_OVERHEAD_BYTES + op.bytes_len()).sum();
        let mut batch = WriteBatch::with_capacity_bytes(bytes);
        let data = self.database.data();
        let mut removed = Vec::new();
        for op in ops {
            match op {
                WriteOp::Put { key, value } => batch.put_cf(data, key, value),
                WriteOp::Delete { key } => batch.delete_cf(data, key),
                WriteOp::DeleteRange { start, end } if start < end => {
                    batch.delete_range_cf(data, start, end);
                    removed.push(&start[..]..&end[..]);
                }
                WriteOp::DeleteRange { .. } => {}
            }
        }
        self.database.db.write_opt(batch, &self.database.writes).map_err(|error| {
            let error = self.database.stick(classify(&error));
            if matches!(error, EngineError::Busy(_)) {
                self.database.busy_total.fetch_add(1, Ordering::Relaxed);
            }
            error
        })?;
        self.database.ranges_removed.fetch_add(removed.len() as u64, Ordering::Relaxed);
        for span in removed {
            self.database.removals.add(span, self.database.db.latest_sequence_number());
        }
        self.database.removals.survey.note_written(bytes);
        let mut deletions = self.database.removals.deletions();
        for op in ops {
            if let WriteOp::Delete { key } = op {
                deletions.note(key);
            }
        }
        Ok(())
    }

    fn snapshot(&self) -> Box<dyn Reader + Send + Sync + '_> {
        Box::new(RocksSnapshot { db: &self.database.db, snapshot: self.database.db.snapshot() })
    }

    fn freeze(&self, caching: Caching) -> Box<dyn Reader + Send + Sync> {
        Box::new(RocksFrozen::new(Arc::clone(&self.database), caching))
    }

    fn stage(&self, spans: &Spans) -> Result<Box<dyn Stage>, EngineError> {
        Ok(Box::new(RocksStage::new(&self.database, spans)?))
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.database.check_background()?;
        self.database
            .db
            .get_pinned_cf_opt(self.database.data(), key, &self.database.persisted_reads)
            .map(found)
            .map_err(|error| classify(&error))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.database.flush()
    }

    fn stats(&self) -> EngineStats {
        let _sticks = self.database.check_background();
        let cache_bytes = self.database.cache.get_usage() as u64;
        let unflushed_bytes = self.database.property(properties::CUR_SIZE_ALL_MEM_TABLES);
        let (tables_bytes, blobs_bytes) = self.database.disk_bytes();
        EngineStats {
            keys_estimate: self.database.property(properties::ESTIMATE_NUM_KEYS),
            disk_bytes: tables_bytes + blobs_bytes,
            unflushed_bytes,
            // Memtables are charged to the cache; only table readers are extra.
            memory_bytes: cache_bytes + self.database.property(properties::ESTIMATE_TABLE_READERS_MEM),
            cache_bytes: cache_bytes.saturating_sub(unflushed_bytes),
            compaction_pending_bytes: self.database.property(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            stalled: self.database.property(properties::IS_WRITE_STOPPED) > 0
                || self.database.property(properties::ACTUAL_DELAYED_WRITE_RATE) > 0,
            busy_total: self.database.busy_total.load(Ordering::Relaxed),
            background_errors: self.database.background_errors(),
            free_bytes: self.database.free_bytes(),
        }
    }

    /// Lends at most a third of the cache, and at most half of the room beside the memtables. Index and filter blocks need the rest.
    fn lend_memory(&self, bytes: usize) -> usize {
        let (whole, memtables) =
            (self.database.cache_bytes, self.database.property(properties::CUR_SIZE_ALL_MEM_TABLES));
        let lent = bytes.min(whole / 3).min(whole.saturating_sub(memtables as usize) / 2);
        self.database.cache.clone().set_capacity(whole - lent);
        lent
    }

    fn write_rate_max(&self) -> Option<u64> {
        let tables = self.database.property(c"rocksdb.num-files-at-level0");
        let rate =
            throttle::write_rate_max(tables, self.database.property(properties::ESTIMATE_PENDING_COMPACTION_BYTES));
        rate.filter(|_| !self.database.holds_compactions.load(Ordering::Relaxed))
    }
}

struct RocksSnapshot<'a> {
    db: &'a DB,
    snapshot: SnapshotWithThreadMode<'a, DB>,
}

impl Reader for RocksSnapshot<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.snapshot.get_pinned_cf(data(self.db), key).map(found).map_err(|error| classify(&error))
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        if range.start >= range.end {
            return Ok(Box::new(EmptyCursor));
        }
        let options = scan_options(ReadOptions::default(), &range);
        RocksCursor::start(self.snapshot.raw_iterator_cf_opt(data(self.db), options), direction)
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::Resource::Nofile;
    use rustix::process::{Rlimit, getrlimit};

    use super::*;
    use crate::options::RocksOptions;

    fn put(number: u32) -> WriteOp {
        WriteOp::Put { key: Bytes::from(format!("key:{number:06}")), value: Bytes::from(vec![b'v'; 500]) }
    }

    #[test]
    fn during_a_rest_what_is_not_in_memory_is_refused_until_another_thread_has_read_it() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("data");
        {
            let engine = RocksEngine::open(&path, &RocksOptions::default()).expect("a new engine");
            engine.write(&(0..2_000).map(put).collect::<Vec<_>>()).expect("write");
            engine.flush().expect("flush");
        }
        let engine = Arc::new(RocksEngine::open(&path, &RocksOptions::default()).expect("the same again"));
        let (key, absent) = (&b"key:001000"[..], &b"key:001000x"[..]);
        engine.database.pace.rest_until(u64::MAX);
        assert!(matches!(engine.try_get(key), Err(EngineError::WouldBlock)));
        let begun = engine.try_scan(key..&b"key:001100"[..], Direction::Forward);
        assert!(matches!(begun.map(drop), Err(EngineError::WouldBlock)));

        // Data that was written and not flushed is in memory.
        engine.write(&[put(5_000)]).expect("write");
        assert!(engine.try_get(b"key:005000").expect("in the memtable").is_some());

        let other = engine.clone();
        let read = move || {
            for key in [key, absent] {
                other.get(key).expect("get");
            }
            let mut cursor = other.scan(key..&b"key:001100"[..], Direction::Forward).expect("scan");
            while cursor.entry().is_some() {
                cursor.advance().expect("advance");
            }
        };
        std::thread::spawn(read).join().expect("no panic");
        assert!(engine.try_get(key).expect("in the cache").is_some());
        assert_eq!(engine.try_get(absent).expect("in the cache"), None);
        let mut cursor = engine.try_scan(key..&b"key:001100"[..], Direction::Forward).expect("in the cache");
        let mut seen = 0;
        while cursor.entry().is_some() {
            seen += 1;
            cursor.advance().expect("in the cache");
        }
        assert_eq!(seen, 100);
    }

    /// Reads a key from each of 2,000 tables twice. The files lose their names in between, so they cannot be opened again.
    fn reads_again_without_opening(open_files_max: usize) -> bool {
        rustix::process::setrlimit(Nofile, Rlimit { current: getrlimit(Nofile).maximum, ..getrlimit(Nofile) })
            .expect("a limit");
        let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
        let (path, keys) = (scratch.path().join("data"), Vec::from_iter((0..2_000u32).map(u32::to_be_bytes)));
        // With a reserve, no compaction merges the tables.
        let options = RocksOptions { open_files_max, reserve_bytes: 1, ..RocksOptions::default() };
        let (engine, options) =
            (RocksEngine::open(&path, &options).expect("a new engine"), rocksdb::Options::default());
        let table_with = |key: &[u8; 4]| {
            let (mut writer, file) =
                (rocksdb::SstFileWriter::create(&options), scratch.path().join(format!("{key:?}")));
            writer.open(&file).and_then(|()| writer.put(key, key)).and_then(|()| writer.finish()).expect("a table");
            file
        };
        engine
            .database
            .db
            .ingest_external_file_cf(engine.database.data(), keys.iter().map(table_with).collect())
            .expect("ingest");
        assert_eq!(engine.database.db.live_files().expect("the tables").len(), keys.len());
        let reads_all = || keys.iter().all(|key| engine.get(key).is_ok_and(|found| found.as_deref() == Some(key)));
        assert!(reads_all());
        std::fs::rename(&path, scratch.path().join("gone")).expect("rename");
        reads_all()
    }

    #[test]
    fn no_file_is_opened_for_a_read_among_warm_tables() {
        assert!(reads_again_without_opening(4096), "a node with 512 MiB keeps so many tables open");
        assert!(!reads_again_without_opening(512));
    }

    #[test]
    fn lent_memory_leaves_the_cache_until_it_is_returned() {
        const MIB: usize = 1 << 20;
        let (scratch, options) = (
            tempfile::tempdir().expect("a directory"),
            RocksOptions { memory_bytes: 12 * MIB, ..RocksOptions::default() },
        );
        let engine = RocksEngine::open(&scratch.path().join("data"), &options).expect("a new engine");
        // One large memtable stands for several that wait for their flush. The size applies from the next one on.
        engine.database.db.set_options_cf(engine.database.data(), &[("write_buffer_size", "32M")]).expect("an option");
        engine.write(&[put(0)]).expect("write");
        engine.flush().expect("flush");
        let keys = Vec::from_iter((0..8_000u32).map(|number| Bytes::from(number.to_be_bytes().to_vec())));
        let put = |key: &Bytes| WriteOp::Put { key: key.clone(), value: vec![1; 2_000].into() };
        engine.write(&Vec::from_iter(keys.iter().map(put))).expect("write");
        assert_eq!(engine.lend_memory(MIB), 0, "the memtable takes all");
        engine.flush().expect("flush");
        for (asked, lent) in [(0, 0), (2, 2), (100, 4), (0, 0)] {
            assert_eq!(engine.lend_memory(asked * MIB), lent * MIB);
            assert!(keys.iter().all(|key| engine.get(key).expect("get").is_some()));
            assert_eq!(engine.database.cache.get_usage().div_ceil(MIB), 12 - lent);
        }
    }
}
