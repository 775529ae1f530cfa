//! Returns the space of removed spans, such as a replica that has moved away, while the disk is not full yet.
//!
//! RocksDB compacts when writes come, so an idle node would keep that space. The engine notes each removed span, and compacts it
//! once no frozen view sees its records. That shows which long values are dead. Blob files mix all spans, so their live values are
//! then moved, oldest files first, if that frees enough.
//!
//! The same is done for spans in which many keys were deleted one by one (`deletions`). That also makes scans fast again.
//!
//! These notes are in memory, and count no bytes. A survey (`garbage`) finds the spans that they miss: a few long values that were
//! deleted or overwritten, and all that was removed before a restart.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use dstore_storage::layout::key;
use dstore_storage::{Direction, Engine, EngineError};
use rocksdb::{ReadOptions, properties};

use crate::cursor::{RocksCursor, scan_options};
use crate::database::{BLOB_FILES, BLOB_GARBAGE, Database};
use crate::deletions::{self, DELETED_MIN};
use crate::engine::RocksEngine;
use crate::files;
use crate::samples::RecordSample;

/// Less is not worth a compaction, which also rewrites the tables at both ends of the span.
const WORTH_BYTES: u64 = 1 << 20;
/// Long values are moved if that rewrites at most so many bytes for each one that it frees.
const REWRITTEN_PER_FREED: u64 = 8;
/// Bytes of blob files that one step empties, unless the tables are larger: each step rewrites those too.
const STEP_BYTES: u64 = 256 << 20;
/// Scans pass the records of a removed span one by one while they are in the memtable. So many are worth a flush.
const FLUSHED_ENTRIES_MIN: u64 = 1_024;

/// A span is dense if it has at most so many live keys for each deleted one,
const LIVE_PER_DELETED: u64 = 3;
/// where a live value counts as one more key for so many bytes. That bounds what the count reads.
const BYTES_PER_LIVE: u64 = 64 << 10;
/// Even a short span costs a few tables on each level. It needs one deleted key for so many bytes of all tables,
const TABLE_BYTES_PER_DELETED: u64 = 64 << 10;
/// but never more than this.
const DELETED_ENOUGH: u64 = 8_192;

/// The garbage that a survey finds must be one in so many of the bytes that its compaction reads.
const READ_PER_GARBAGE: u64 = 4;
/// A compaction of any span may read about so much of the upper levels, whose tables cover all keys.
const UPPER_LEVELS_BYTES: u64 = 256 << 20;

impl RocksEngine {
    /// Call it about once a second. When many keys or bytes were deleted and that has calmed down, their spans count as removed.
    pub fn watch_deletions(&self, now: Instant) {
        let database = self.database();
        database.removals.deletions().tick(now);
        database.removals.survey.tick(now, || {
            let (tables, blobs) = database.disk_bytes();
            (database.db.latest_sequence_number(), tables + blobs)
        });
    }

    /// Whether [`RocksEngine::compact_removed`] has something to do.
    pub fn has_removed_spans(&self) -> bool {
        self.database().removals.has_work(self.oldest_view().unwrap_or(u64::MAX))
    }

    /// Ends a running [`RocksEngine::compact_removed`] early, and all later ones.
    pub fn stop_compacting_removed(&self) {
        self.database().removals.cancellation().store(true, Ordering::Release);
    }

    /// Does one step to return the space of removed spans. Returns by how many bytes the data has shrunk. Blocks on the disk.
    ///
    /// # Errors
    /// As [`Engine::flush`].
    pub fn compact_removed(&self) -> Result<u64, EngineError> {
        let (database, before) = (self.database(), self.stats().disk_bytes);
        database.check()?;
        for span in database.removals.take(self.oldest_view().unwrap_or(u64::MAX)) {
            if database.is_worth_compacting(&span) {
                database.compact_away(&span)?;
            } else if key::is_users(&span.start)
                && database.property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE) >= FLUSHED_ENTRIES_MIN
            {
                database.flush()?;
            }
        }
        if !database.removals.has_dense() {
            database.find_dense_spans()?;
        }
        if !database.removals.has_dense() {
            database.find_garbage()?;
        }
        if let Some(span) = database.removals.take_dense(self.oldest_view().unwrap_or(u64::MAX)) {
            database.compact_away(&span)?;
        }
        database.empty_oldest_blob_files()?;
        Ok(before.saturating_sub(self.stats().disk_bytes))
    }
}

impl Database {
    fn find_dense_spans(&self) -> Result<(), EngineError> {
        let mut samples = self.removals.deletions().take_due();
        let sequence = self.db.latest_sequence_number();
        let deleted_min = (self.disk_bytes().0 / TABLE_BYTES_PER_DELETED).clamp(DELETED_MIN, DELETED_ENOUGH);
        let spans = deletions::take_dense(&mut samples, deleted_min, |span, deleted| self.is_dense(span, deleted))?;
        self.removals.deletions().add(samples);
        self.queue_dense(spans, sequence);
        Ok(())
    }

    /// Runs a survey if one is due, and queues the spans and blob files that have enough garbage.
    fn find_garbage(&self) -> Result<(), EngineError> {
        let Some(garbage) = self.removals.survey.run(&self.db, self.data(), self.removals.cancellation())? else {
            return Ok(());
        };
        let (tables, blobs) = self.disk_bytes();
        let (spans, bytes) = self.garbage_spans(&garbage.samples, tables);
        if bytes >= garbage.bytes_min.max(tables.min(UPPER_LEVELS_BYTES) / READ_PER_GARBAGE) {
            self.queue_dense(spans, self.db.latest_sequence_number());
        } else if self.property(BLOB_GARBAGE) >= garbage.bytes_min.max((tables + blobs) / READ_PER_GARBAGE) {
            // Earlier compactions have dropped the references to these values, so no sample shows them.
            self.removals.replace_blob_bytes(blobs);
        }
        Ok(())
    }

    /// Groups ordered samples of garbage into spans of up to a table's size. Returns those worth a compaction, and their garbage.
    fn garbage_spans(&self, mut samples: &[RecordSample], tables_bytes: u64) -> (Vec<Range<Bytes>>, u64) {
        let (mut spans, mut total) = (Vec::new(), 0);
        while let [first, others @ ..] = samples {
            let near = others.partition_point(|other| self.table_bytes(&first.key, &other.key) <= self.file_bytes);
            let bytes: u64 = samples[..=near].iter().map(|sample| sample.disk_bytes).sum();
            if bytes * READ_PER_GARBAGE >= self.file_bytes.min(tables_bytes) {
                spans.push(first.key.clone()..Bytes::from([&samples[near].key[..], &[0]].concat()));
                total += bytes;
            }
            samples = &others[near..];
        }
        (spans, total)
    }

    /// Queues ordered spans. They are compacted once no frozen view is older than `sequence`.
    fn queue_dense(&self, mut spans: Vec<Range<Bytes>>, sequence: u64) {
        // Spans that are close would rewrite the same table.
        spans.dedup_by(|next, joined| {
            let is_close = next.start <= joined.end || self.table_bytes(&joined.end, &next.start) < self.file_bytes;
            if is_close {
                joined.end = next.end.clone();
            }
            is_close
        });
        self.removals.set_dense(spans, sequence);
    }

    fn is_dense(&self, span: &Range<Bytes>, deleted: u64) -> Result<bool, EngineError> {
        if self.removals.cancellation().load(Ordering::Acquire) {
            return Ok(false);
        }
        let mut options = scan_options(ReadOptions::default(), &(&span.start[..]..&span.end[..]));
        options.fill_cache(false);
        let mut cursor = RocksCursor::start(self.db.raw_iterator_cf_opt(self.data(), options), Direction::Forward)?;
        let mut live = 0;
        while let Some((_, value)) = cursor.entry() {
            live += 1 + value.len() as u64 / BYTES_PER_LIVE;
            if live > deleted * LIVE_PER_DELETED {
                return Ok(false);
            }
            cursor.advance()?;
        }
        Ok(true)
    }

    fn table_bytes(&self, start: &[u8], end: &[u8]) -> u64 {
        self.db.get_approximate_sizes_cf(self.data(), &[rocksdb::Range::new(start, end)]).iter().sum()
    }

    /// Compacts a span, which shows the garbage in blob files.
    fn compact_away(&self, span: &Range<Bytes>) -> Result<(), EngineError> {
        self.compact_span(Some(span), 0.0)?;
        self.removals.replace_blob_bytes(self.disk_bytes().1);
        Ok(())
    }

    fn is_worth_compacting(&self, span: &Range<Bytes>) -> bool {
        // A few bytes of a table may refer to any amount of long values.
        self.table_bytes(&span.start, &span.end) >= WORTH_BYTES
            || (key::is_users(&span.start) && self.disk_bytes().1 >= WORTH_BYTES)
    }

    fn empty_oldest_blob_files(&self) -> Result<(), EngineError> {
        let left = self.removals.replace_blob_bytes(0);
        let ((tables, blobs), garbage) = (self.disk_bytes(), self.property(BLOB_GARBAGE));
        // Emptied files hold no garbage, so only the others count.
        let left = left.min(blobs);
        if left == 0 || garbage < WORTH_BYTES.max((tables + left).saturating_sub(garbage) / REWRITTEN_PER_FREED) {
            return Ok(());
        }
        let room = self.free_bytes().unwrap_or(u64::MAX).saturating_sub(self.reserve_bytes + tables) / 2;
        let step = STEP_BYTES.max(tables).min(left);
        if step > room {
            return Ok(());
        }
        // RocksDB counts files, and rounds down.
        let share = step as f64 / blobs as f64 + 1.0 / self.property(BLOB_FILES).max(1) as f64;
        self.compact_span(None, share.min(1.0))?;
        self.removals.replace_blob_bytes(left - step);
        Ok(())
    }

    fn compact_span(&self, span: Option<&Range<Bytes>>, blobs_moved: f64) -> Result<(), EngineError> {
        files::compact_span(&self.db, self.data(), span, blobs_moved, self.removals.cancellation())
            .map_err(|error| self.stick(error))
    }
}
