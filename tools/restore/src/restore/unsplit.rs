//! [`SingleRangeRestore`]: restores the backup and the log of an unsplit cluster. Stores keep these for good, so this reader outlives
//! feature level 20.

use std::ops::ControlFlow;

use anyhow::ensure;
use bytes::Bytes;
use dstore_backup::{Manifest, RangeBackup, Store, StoreError};
use dstore_node::{Entry, LEVEL_MAX, decode_level};
use dstore_storage::date::time;
use dstore_storage::layout::{Stamp, local};
use dstore_storage::snapshot::Spans;
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_storage_rocksdb::RocksEngine;

use super::{LogReplayExtent, RestoreError, byte_progress_callback, show_replay_progress};
use crate::debug::recover::write_batch_with_retries;
use crate::progress::ProgressLine;

/// Checks that the log after a backup reaches `until_ms`. `resumes` ends the error message.
pub(super) fn check_log_archived_until(
    store: &Store,
    manifest: &Manifest,
    until_ms: u64,
    resumes: &str,
) -> anyhow::Result<()> {
    for range in &manifest.ranges {
        let mut is_passed = false;
        let read = store.read_log::<RestoreError>((manifest, range), until_ms, |payload| {
            is_passed =
                !payload.is_empty() && Entry::decode(&Bytes::copy_from_slice(payload))?.last_stamp.ms() > until_ms;
            Ok(if is_passed { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });
        let (covered_ms, cause) = match read {
            Ok(covered_ms) => (covered_ms, String::new()),
            Err(RestoreError::Backup(gap @ StoreError::NotArchived { covered_ms, .. })) => {
                (covered_ms, format!(" ({gap})"))
            }
            Err(error) => return Err(error.into()),
        };
        ensure!(
            is_passed || covered_ms >= until_ms,
            "{} UTC is not archived: the log ends at {} UTC{cause}{resumes}",
            time(until_ms),
            time(covered_ms.max(Stamp::from_u64(range.stamp).ms()))
        );
    }
    Ok(())
}

/// The state of a restore from the backup of an unsplit cluster.
pub(super) struct SingleRangeRestore<'a> {
    store: &'a Store,
    backup: (&'a Manifest, &'a RangeBackup),
    engine: &'a RocksEngine,
    spans: Spans,
    level_key: Bytes,
    /// The newest write timestamp in the restored data.
    pub(super) last: Stamp,
    pub(super) state_ms: u64,
}

impl<'a> SingleRangeRestore<'a> {
    /// Prepares to restore a range into an engine without data.
    pub(super) fn new(
        store: &'a Store,
        backup: (&'a Manifest, &'a RangeBackup),
        engine: &'a RocksEngine,
    ) -> anyhow::Result<SingleRangeRestore<'a>> {
        let range = RangeId(backup.1.range);
        let spans = backup.1.spans().map_err(|why| anyhow::anyhow!("the backup of range {range} is damaged: {why}"))?;
        let (level_key, last) = (local::level_key(range), Stamp::from_u64(backup.1.stamp));
        Ok(SingleRangeRestore { store, backup, engine, spans, level_key, last, state_ms: backup.0.snapshot_time_ms() })
    }

    /// Restores the backup, and replays the archived log. Returns the number of replayed entries.
    pub(super) fn run(&mut self, replay: &LogReplayExtent, line: &mut ProgressLine) -> anyhow::Result<u64> {
        self.copy_backup_records_to_engine(&mut byte_progress_callback(line, self.backup.1.bytes))?;
        let &LogReplayExtent::ToTime(until_ms) = replay else { return Ok(0) };
        let entries = self.replay(until_ms, &mut |at| show_replay_progress(line, at))?;
        // Recheck the log's end: files may have been deleted since planning.
        ensure!(
            until_ms == u64::MAX || self.state_ms == until_ms,
            "{} UTC is not archived: the log ends at {} UTC",
            time(until_ms),
            time(self.state_ms)
        );
        Ok(entries)
    }

    /// Restores the backup, and replays the log up to its continuation. Returns the number of replayed entries.
    pub(super) fn run_until_split(
        &self,
        continuation: &Manifest,
        line: &mut ProgressLine,
    ) -> Result<u64, RestoreError> {
        self.copy_backup_records_to_engine(&mut byte_progress_callback(line, self.backup.1.bytes))?;
        let mut entries = 0;
        self.store.read_log_until_split((self.backup.0, continuation), |entry| {
            entries += 1;
            show_replay_progress(line, entry.stamp);
            self.apply_log_writes(entry.ops)
        })?;
        Ok(entries)
    }

    /// Fails if the record is a feature level (cluster format version) that this release does not support.
    fn check_feature_level(&self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let level = if *key == *self.level_key { decode_level(value) } else { 0 };
        if level > LEVEL_MAX { Err(RestoreError::Level(level)) } else { Ok(()) }
    }

    /// Copies the backup's records into the engine. Calls `show` with the size of each record.
    fn copy_backup_records_to_engine(
        &self,
        show: &mut dyn FnMut(u64) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        let mut stage = self.engine.stage(&self.spans)?;
        self.store.read_range_records::<RestoreError>(self.backup.1, |key, value| {
            self.check_feature_level(key, value)?;
            stage.put(key, value)?;
            show((key.len() + value.len()) as u64)
        })?;
        Ok(stage.commit(&[])?)
    }

    /// Applies a log entry's writes to the restored data. Skips writes to keys that backups do not cover, since those keys hold the old
    /// cluster's internal state.
    fn apply_log_writes(&self, mut ops: Vec<WriteOp>) -> Result<(), RestoreError> {
        ops.retain(|op| match op {
            WriteOp::Put { key, .. } | WriteOp::Delete { key } | WriteOp::DeleteRange { start: key, .. } => {
                self.spans.contain(key)
            }
        });
        for op in &ops {
            if let WriteOp::Put { key, value } = op {
                self.check_feature_level(key, value)?;
            }
        }
        Ok(write_batch_with_retries(self.engine, &ops)?)
    }

    /// Applies the archived Raft log entries up to the time `until_ms` to the restored data, and returns how many it applied.
    fn replay(&mut self, until_ms: u64, show: &mut dyn FnMut(Stamp)) -> Result<u64, RestoreError> {
        let (mut entries, mut last, mut seen_ms) = (0, self.last, self.state_ms);
        let covered_ms = self.store.read_log::<RestoreError>(self.backup, until_ms, |payload| {
            if payload.is_empty() {
                return Ok(ControlFlow::Continue(()));
            }
            let Entry { stamp, last_stamp, ops } = Entry::decode(&Bytes::copy_from_slice(payload))?;
            seen_ms = seen_ms.max(last_stamp.ms());
            // Omit the whole entry if its last write is after the target time: by that time, none of its writes had been acknowledged.
            if last_stamp.ms() > until_ms {
                return Ok(ControlFlow::Break(()));
            }
            self.apply_log_writes(ops)?;
            (entries, last) = (entries + 1, last_stamp);
            show(stamp);
            Ok(ControlFlow::Continue(()))
        })?;
        (self.last, self.state_ms) = (last, covered_ms.max(seen_ms).min(until_ms));
        Ok(entries)
    }
}
