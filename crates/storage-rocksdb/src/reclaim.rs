//! Frees space on a disk that is nearly full.
//!
//! Removed data occupies the disk until it is compacted, and a compaction needs space for its output before it deletes
//! its input. The guard aborts a compaction that does not fit (`guard`). That wastes its work, so [`RocksEngine::limits`] holds
//! RocksDB's own compactions when they are unlikely to fit. [`RocksEngine::reclaim`] then runs those that free space (`purge`).
//!
//! Unless they are held, a flush waits for compactions when level 0 is full, even if each of them is aborted. So whoever sets the
//! limits must hold compactions before it waits for a flush, and before it ends.
//!
//! Long values are in blob files. A blob file is deleted when none of its values is alive. Before that, a compaction can only move
//! the live ones elsewhere, which needs space for them.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use dstore_storage::{Engine, EngineError};
use rocksdb::{BottommostLevelCompaction, CompactOptions, WaitForCompactOptions, properties};

use crate::database::{BLOB_FILES, BLOB_GARBAGE, Database};
use crate::engine::RocksEngine;
use crate::error::classify;
use crate::options::BLOBS_MOVED;
use crate::purge::Purge;

/// With less free space, no compaction starts.
const SPARE_BYTES: u64 = 4 << 20;
/// Freeing less than this is nothing to report.
const LITTLE_BYTES: u64 = 1 << 20;
/// Maximum time to wait for running compactions. After it, their tables are left out.
const RUNNING_WAIT_US: u64 = 30_000_000;

/// With so much free space, replaced files may stay for a while.
const PLENTY_BYTES: u64 = 4 << 30;
/// Number of tables in deeper levels that may be compacted together: one table, and those it overlaps in the next level.
const TABLES_TOGETHER: u64 = 12;

/// Result of an attempt to free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaimed {
    /// There is nothing worth compacting.
    Nothing,
    /// A compaction would need more space than is free.
    NoRoom,
    /// A frozen view still sees the removed data.
    Held,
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
    /// Compacts removed data away, as far as that fits. `free_bytes` are free on the disk. Flush first: data in memory is not
    /// considered. Blocks on the disk. `limits` are those in effect.
    ///
    /// # Errors
    /// As [`dstore_storage::Engine::flush`].
    pub fn reclaim(&self, free_bytes: u64, limits: Limits) -> Result<Reclaimed, EngineError> {
        let database = self.database();
        database.check()?;
        let mut purge = Purge::plan(database)?;
        let (before, mut blobs_fit) = (self.stats().disk_bytes, true);
        if purge.has_work() || database.blobs().are_worth_moving() {
            if free_bytes < SPARE_BYTES {
                return Ok(Reclaimed::NoRoom);
            }
            self.hold_compactions(0.0);
            // Otherwise a disk with less than the reserve could never be emptied.
            database.guard.set_reserve(database.reserve_bytes.min(free_bytes / 2));
            purge.run().map_err(|error| database.stick(error))?;
            database.guard.take_aborted();
            blobs_fit = self.move_blobs((free_bytes + before).saturating_sub(self.stats().disk_bytes))?;
            database.guard.set_reserve(database.reserve_bytes);
            self.limit_compactions(limits);
        }
        Ok(match before.saturating_sub(self.stats().disk_bytes) {
            bytes @ LITTLE_BYTES.. => Reclaimed::Bytes(bytes),
            _ if purge.is_held() => Reclaimed::Held,
            _ if purge.lacks_room() || !blobs_fit => Reclaimed::NoRoom,
            _ => Reclaimed::Nothing,
        })
    }

    /// What the compactions may do that RocksDB starts itself, so that they are likely to fit into `free_bytes`. Holding them
    /// refuses no write: RocksDB then ignores the number of tables in level 0.
    ///
    /// # Errors
    /// If the levels could not be listed.
    pub fn limits(&self, free_bytes: u64) -> Result<Limits, EngineError> {
        let database = self.database();
        let room = free_bytes.saturating_sub(database.reserve_bytes.max(SPARE_BYTES));
        let largest = database.upper_levels_bytes()? + database.compactions_max * TABLES_TOGETHER * database.file_bytes;
        let held = room < largest.min(database.disk_bytes().0);
        let moved = database.blobs().moved_within(room, BLOBS_MOVED);
        Ok(Limits { held, moved, deletes_slowly: !held && free_bytes >= PLENTY_BYTES })
    }

    /// Whether an automatic compaction was aborted for lack of space since the last call. RocksDB may start it again at once,
    /// or only when limits are set.
    pub fn take_aborted(&self) -> bool {
        self.database().guard.take_aborted()
    }

    /// Whether a flush waits for free space.
    pub fn is_flush_waiting(&self) -> bool {
        self.database().guard.is_flush_waiting()
    }

    /// From now on, a flush without space fails instead of waiting. Call it before joining threads that flush.
    pub fn stop_waiting(&self) {
        self.database().guard.stop_waiting();
    }

    /// Holds automatic compactions, whatever limits are set later, so that no flush waits for them. Blocks on the disk.
    pub fn stop_compacting(&self) {
        *self.database().has_stopped_compacting.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.limit_compactions(Limits { held: true, moved: 0.0, deletes_slowly: false });
    }

    /// Whether a flush has failed because of [`RocksEngine::stop_waiting`].
    pub fn has_given_up_flush(&self) -> bool {
        self.database().guard.has_given_up()
    }

    /// A number that identifies the oldest frozen view, if there is one.
    pub fn oldest_view(&self) -> Option<u64> {
        self.database().oldest_view()
    }

    /// How many key ranges were removed or replaced since the engine was opened.
    pub fn ranges_removed(&self) -> u64 {
        self.database().ranges_removed.load(Ordering::Relaxed)
    }

    /// Sets what the compactions may do that RocksDB starts itself, until the engine is closed.
    pub fn limit_compactions(&self, limits: Limits) {
        let database = self.database();
        let has_stopped = database.has_stopped_compacting.lock().unwrap_or_else(PoisonError::into_inner);
        database.trash.empty_slowly(limits.deletes_slowly);
        let is_held = limits.held || *has_stopped;
        database.holds_compactions.store(is_held, Ordering::Relaxed);
        let (held, moved) = (is_held.to_string(), limits.moved.to_string());
        let options = [("disable_auto_compactions", &*held), ("blob_garbage_collection_age_cutoff", &moved)];
        // RocksDB first applies options, and then saves them in a file, which nothing reads. A full disk must not prevent this.
        // The guard reports a failed sync.
        if let Err(error) = database.db.set_options_cf(database.data(), &options) {
            tracing::debug!(%error, "the options of the data are not saved");
        }
    }

    /// Holds automatic compactions until other limits are set, and waits for those that run.
    fn hold_compactions(&self, moved: f64) {
        self.limit_compactions(Limits { held: true, moved, deletes_slowly: false });
        let mut options = WaitForCompactOptions::default();
        options.set_timeout(RUNNING_WAIT_US);
        // A failure other than the timeout is a background error, which the next flush reports.
        let _ = self.database().db.wait_for_compact(&options);
    }

    /// Moves the live values out of as many blob files as fit, if that is worth it. This rewrites all tables. False if nothing fits.
    fn move_blobs(&self, free_bytes: u64) -> Result<bool, EngineError> {
        let database = self.database();
        let blobs = database.blobs();
        if !blobs.are_worth_moving() {
            return Ok(true);
        }
        let moved = blobs.moved_within(free_bytes.saturating_sub(database.disk_bytes().0 + SPARE_BYTES), 1.0);
        if !blobs.moves_any(moved) {
            return Ok(false);
        }
        self.hold_compactions(moved);
        let mut options = CompactOptions::default();
        // Flushes continue at the same time.
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        database.db.compact_range_cf_opt(database.data(), None::<&[u8]>, None::<&[u8]>, &options);
        database.check_background()?;
        Ok(!database.guard.take_aborted())
    }
}

impl Database {
    fn blobs(&self) -> Blobs {
        let garbage = self.property(BLOB_GARBAGE);
        Blobs { files: self.property(BLOB_FILES), garbage, live: self.disk_bytes().1.saturating_sub(garbage) }
    }

    /// The size of level 0 and the next level with tables, which one compaction may take whole.
    fn upper_levels_bytes(&self) -> Result<u64, EngineError> {
        // A list of the tables would block flushes for longer.
        let text = self.db.property_value_cf(self.data(), properties::LEVELSTATS).map_err(|error| classify(&error))?;
        Ok(upper_levels_bytes(&text.unwrap_or_default()))
    }
}

/// Reads a table whose rows are level, number of files, and MiB.
fn upper_levels_bytes(table: &str) -> u64 {
    let row = |line: &str| {
        let mut numbers = line.split_whitespace().map_while(|word| word.parse::<u64>().ok());
        let (level, files, mebibytes) = (numbers.next()?, numbers.next()?, numbers.next()?);
        (level == 0 || files > 0).then_some(mebibytes << 20)
    };
    table.lines().filter_map(row).take(2).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_in_level_0_counts_whole_however_large_it_is() {
        let table = "Level Files Size(MB)\n------\n  0  32  16384\n  1  0  0\n  4  5  160\n  5  50  1600\n";
        assert_eq!(upper_levels_bytes(table), (16_384 + 160) << 20);
    }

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
