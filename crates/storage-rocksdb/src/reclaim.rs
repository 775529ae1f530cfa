//! Frees space on a disk that is nearly full.
//!
//! Removed data occupies the disk until it is compacted, and a compaction needs space for its output before it deletes
//! its input. On a nearly full disk, a compaction that runs out of space would stop the node. So
//! [`RocksEngine::reclaim`] first determines how much data is still live, and compacts only if there is space for all
//! of it; and [`RocksEngine::limit_compactions`] prevents the compactions that RocksDB would start itself.
//!
//! Long values are in blob files. A blob file is deleted when none of its values is alive. Before that, a compaction can only move
//! the live ones elsewhere, which needs space for them.
//!
//! A table counts as dead if no key in its range is live. So this helps after large removals, but not where, say, every
//! second key is left; then only more disk space helps.

use dstore_storage::{Engine, EngineError};
use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile, ReadOptions};

use crate::database::{BLOB_FILES, BLOB_GARBAGE, DATA, Database};
use crate::engine::RocksEngine;
use crate::error::classify;
use crate::options::BLOBS_MOVED;

/// Disk space that a compaction leaves free.
const SPARE_BYTES: u64 = 4 << 20;
/// Freeing less than this is nothing to report.
const LITTLE_BYTES: u64 = 1 << 20;
/// Maximum number of removed records skipped while looking for a live one. Beyond it, the table counts as live.
const SKIPPED_MAX: u64 = 2_000_000;

/// Upper bound of what a single compaction writes with these options: four memtables in level 0 or, after snapshots and
/// bursts, up to 56, together with the level below; and 25 files in the levels below that.
const COMPACTION_BYTES_MAX: u64 = 4 << 30;
/// Number of tables in deeper levels that may be compacted together: one table, and those it overlaps in the next level.
const TABLES_TOGETHER: u64 = 12;
/// With this many tables in level 0, writes are close to being refused.
const LEVEL_0_TABLES: usize = 30;

/// Result of an attempt to free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaimed {
    /// There is nothing worth compacting.
    Nothing,
    /// A compaction would need more space than is free.
    NoRoom {
        /// Maximum bytes that it would write.
        needs: u64,
    },
    /// The number of bytes that were freed.
    Bytes(u64),
}

/// What the compactions may do that RocksDB starts itself.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limits {
    /// No automatic compactions.
    pub held: bool,
    /// Share of the blob files, oldest first, from which they move live values.
    pub moved: f64,
    /// There is space for the files that they have replaced, so these are deleted with pauses.
    pub deletes_slowly: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { held: false, moved: BLOBS_MOVED, deletes_slowly: false }
    }
}

/// The values in blob files.
struct Blobs {
    files: u64,
    /// Bytes of values that are known to be removed.
    garbage: u64,
    /// Bytes of all others.
    live: u64,
}

impl Blobs {
    /// The largest share of the files, up to `most`, whose live values fit into `free_bytes`. Files differ in size, so each counts
    /// twice.
    fn moved_within(&self, free_bytes: u64, most: f64) -> f64 {
        let mut share = most;
        while self.moves_any(share) && 2.0 * share * self.live as f64 > free_bytes as f64 {
            share /= 4.0;
        }
        share
    }

    /// Whether this share is at least one file. RocksDB rounds down.
    fn moves_any(&self, share: f64) -> bool {
        share * self.files as f64 >= 1.0
    }

    /// Whether there is enough garbage to be worth moving values.
    fn are_worth_moving(&self) -> bool {
        self.garbage > self.live / 8
    }
}

impl RocksEngine {
    /// Compacts removed data away, if the compaction fits into `free_bytes`. Flush first: data in memory is not
    /// considered. Blocks on the disk while all live data is read and written. `limits` are those in effect.
    ///
    /// # Errors
    /// As [`dstore_storage::Engine::flush`].
    pub fn reclaim(&self, free_bytes: u64, limits: Limits) -> Result<Reclaimed, EngineError> {
        let database = self.database();
        database.check()?;
        let tables = database.tables()?;
        let total: u64 = tables.iter().map(|table| table.size as u64).sum();
        let mut alive = 0;
        for table in &tables {
            if database.is_alive(table)? {
                alive += table.size as u64;
            }
        }
        let blobs = database.blobs();
        // Small tables refer to many long values. Only their compaction shows which of these are alive.
        let refer_to_most = total < (blobs.live + blobs.garbage) / 8;
        if alive == total && !refer_to_most && !blobs.are_worth_moving() {
            return Ok(Reclaimed::Nothing);
        }
        // Values that leave the tables for blob files are compressed less there.
        let needs = alive + alive / 2 + SPARE_BYTES;
        if needs > free_bytes {
            return Ok(Reclaimed::NoRoom { needs });
        }
        let before = self.stats().disk_bytes;
        self.compact(0.0, BottommostLevelCompaction::IfHaveCompactionFilter)?;
        let free_bytes = (free_bytes - needs + before).saturating_sub(self.stats().disk_bytes);
        let blobs = database.blobs();
        let moved = blobs.moved_within(free_bytes, 1.0);
        if blobs.are_worth_moving() && blobs.moves_any(moved) {
            self.compact(moved, BottommostLevelCompaction::Force)?;
        }
        self.limit_compactions(limits);
        Ok(match before.saturating_sub(self.stats().disk_bytes) {
            ..LITTLE_BYTES => Reclaimed::Nothing,
            bytes => Reclaimed::Bytes(bytes),
        })
    }

    /// What the compactions may do that RocksDB starts itself, so that any of them fits into `free_bytes`, or must be risked
    /// because writes would otherwise be refused for good.
    ///
    /// # Errors
    /// If the tables could not be listed.
    pub fn limits(&self, free_bytes: u64) -> Result<Limits, EngineError> {
        let database = self.database();
        let moved = database.blobs().moved_within(free_bytes, BLOBS_MOVED);
        if free_bytes >= COMPACTION_BYTES_MAX.min(database.disk_bytes().0 + SPARE_BYTES) {
            return Ok(Limits { held: false, moved, deletes_slowly: free_bytes >= COMPACTION_BYTES_MAX });
        }
        let tables = database.tables()?;
        let largest = tables.iter().map(|table| table.size as u64).max().unwrap_or(0);
        let base = tables.iter().map(|table| table.level).filter(|level| *level > 0).min();
        let is_upper = |table: &&LiveFile| table.level == 0 || Some(table.level) == base;
        let upper: u64 = tables.iter().filter(is_upper).map(|table| table.size as u64).sum();
        let level_0 = tables.iter().filter(|table| table.level == 0).count();
        let may_compact = level_0 >= LEVEL_0_TABLES || free_bytes >= upper + TABLES_TOGETHER * largest + SPARE_BYTES;
        Ok(Limits { held: !may_compact, moved, deletes_slowly: false })
    }

    /// Sets what the compactions may do that RocksDB starts itself, until the engine is closed.
    pub fn limit_compactions(&self, limits: Limits) {
        let database = self.database();
        database.trash.empty_slowly(limits.deletes_slowly);
        let (held, moved) = (limits.held.to_string(), limits.moved.to_string());
        let options = [("disable_auto_compactions", &*held), ("blob_garbage_collection_age_cutoff", &moved)];
        // RocksDB first applies options, and then saves them in a file, which nothing reads. A full disk must not prevent this.
        if let Err(error) = database.db.set_options_cf(database.data(), &options) {
            tracing::debug!(%error, "the options of the data are not saved");
        }
    }

    /// Compacts all tables, and moves the live values out of this share of the blob files. Automatic compactions are held until
    /// other limits are set.
    fn compact(&self, moved: f64, bottommost: BottommostLevelCompaction) -> Result<(), EngineError> {
        self.limit_compactions(Limits { held: true, moved, deletes_slowly: false });
        let database = self.database();
        let mut options = CompactOptions::default();
        // Flushes continue at the same time.
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(bottommost);
        database.db.compact_range_cf_opt(database.data(), None::<&[u8]>, None::<&[u8]>, &options);
        database.check_background()
    }
}

impl Database {
    fn blobs(&self) -> Blobs {
        let garbage = self.property(BLOB_GARBAGE);
        Blobs { files: self.property(BLOB_FILES), garbage, live: self.disk_bytes().1.saturating_sub(garbage) }
    }

    fn tables(&self) -> Result<Vec<LiveFile>, EngineError> {
        let mut tables = self.db.live_files().map_err(|error| classify(&error))?;
        tables.retain(|table| table.column_family_name == DATA);
        Ok(tables)
    }

    /// Whether there is a live key in the range of a table.
    fn is_alive(&self, table: &LiveFile) -> Result<bool, EngineError> {
        let (Some(start), Some(end)) = (&table.start_key, &table.end_key) else { return Ok(true) };
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_max_skippable_internal_keys(SKIPPED_MAX);
        // An iterator at its upper bound is invalid, but the last key belongs to the table.
        let bound: Vec<u8> = end.iter().copied().chain([0]).collect();
        options.set_iterate_upper_bound(bound);
        let mut iterator = self.db.raw_iterator_cf_opt(self.data(), options);
        iterator.seek(start);
        if iterator.valid() {
            return Ok(true);
        }
        match iterator.status().map_err(|error| classify(&error)) {
            Ok(()) => Ok(false),
            Err(EngineError::Busy(_)) => Ok(true),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_many_blob_files_are_moved_as_fit() {
        let blobs = Blobs { files: 100, garbage: 0, live: 1_000 };
        let moved = [10_000, 500, 499, 124, 0].map(|free_bytes| blobs.moved_within(free_bytes, 0.25));
        assert_eq!(moved, [0.25, 0.25, 0.0625, 0.015_625, 0.003_906_25]);
        assert!(blobs.moves_any(moved[3]) && !blobs.moves_any(moved[4]));
        let few = Blobs { files: 3, ..blobs };
        assert_eq!(few.moved_within(0, 0.25), 0.25, "RocksDB moves none of them");
    }
}
