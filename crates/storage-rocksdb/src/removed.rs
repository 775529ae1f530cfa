//! Returns the space of removed spans, such as a replica that has moved away, while the disk is not full yet.
//!
//! RocksDB compacts when writes come, so an idle node would keep that space. The engine notes each removed span, and compacts it
//! once no frozen view sees its records. That shows which long values are dead. Blob files mix all spans, so their live values are
//! then moved, oldest files first, if that frees enough.
//!
//! The notes are in memory. After a restart, the space returns with RocksDB's own compactions, or when the disk fills up (`reclaim`).

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dstore_storage::layout::key;
use dstore_storage::{Engine, EngineError};

use crate::database::{BLOB_FILES, BLOB_GARBAGE, Database};
use crate::engine::RocksEngine;
use crate::files;

/// Less is not worth a compaction, which also rewrites the tables at both ends of the span.
const WORTH_BYTES: u64 = 1 << 20;
/// Long values are moved if that rewrites at most so many bytes for each one that it frees.
const REWRITTEN_PER_FREED: u64 = 8;
/// Bytes of blob files that one step empties, unless the tables are larger: each step rewrites those too.
const STEP_BYTES: u64 = 256 << 20;

impl RocksEngine {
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
                database.compact_span(Some(&span), 0.0)?;
                let (_, blob_bytes) = database.disk_bytes();
                database.removals.replace_blob_bytes(blob_bytes);
            }
        }
        database.empty_oldest_blob_files()?;
        Ok(before.saturating_sub(self.stats().disk_bytes))
    }
}

impl Database {
    fn is_worth_compacting(&self, span: &Range<Bytes>) -> bool {
        let sizes = self.db.get_approximate_sizes_cf(self.data(), &[rocksdb::Range::new(&span.start, &span.end)]);
        // A few bytes of a table may refer to any amount of long values.
        sizes.iter().sum::<u64>() >= WORTH_BYTES || (key::is_users(&span.start) && self.disk_bytes().1 >= WORTH_BYTES)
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
