//! [`OldStateLoader`]: rebuilds the keys that an undo selects, as of its target time, in a temporary RocksDB. It reads only a backup
//! and the log archive, never the cluster.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use bytes::Bytes;
use dstore_backup::{Manifest, ReplayEndPosition, Store, WritesAroundCutoff};
use dstore_node::{LEVEL_MAX, decode_level};
use dstore_storage::date::time;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::library::catalog::{DICTIONARY_SPAN, SPAN};
use dstore_storage::layout::{key, local, tag};
use dstore_storage::{RangeId, Reader, WriteOp};
use dstore_storage_rocksdb::RocksEngine;
use indicatif::HumanBytes;

use super::scope::UndoKeyFilter;
use crate::debug::recover::write_batch_with_retries;
use crate::progress::ProgressLine;
use crate::restore::{RestoreError, TimestampCutoff, show_replay_progress};

/// The size of the write batches in which a backup's records are loaded.
const ENGINE_WRITE_BATCH_BYTES: usize = 1 << 20;

/// Loads the selected keys from a backup, and replays their archived writes up to the undo's target time.
pub(super) struct OldStateLoader<'a> {
    store: &'a Store,
    /// The storage key spans to load, in order and disjoint: the selected user keys, and the definitions.
    spans: Vec<Range<Bytes>>,
    is_stopped: &'a AtomicBool,
    line: ProgressLine,
    /// The number of log entries that were read.
    pub(super) entries: u64,
}

/// Fails if the record is a feature level (cluster format version) that this release does not support.
fn check_feature_level(key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
    let level = if local::is_level(key) { decode_level(value) } else { 0 };
    if level > LEVEL_MAX { Err(RestoreError::Level(level)) } else { Ok(()) }
}

/// Whether `op` writes collection members that are not part of the key's current value. A transaction may write such members ahead of its
/// commit; clients see them only if it commits.
fn may_write_uncommitted_member(engine: &RocksEngine, op: &WriteOp) -> anyhow::Result<bool> {
    let Some(record) = op.key().filter(|key| key::is_users(key) && key::is_head(key) == Ok(false)) else {
        return Ok(false);
    };
    let name = key::head(record)?;
    let head = engine.get(name)?.map(|stored| Head::decode(&stored)).transpose()?;
    Ok(head.and_then(|head| head.sub_records()).is_none_or(|current| !record.starts_with(&current.prefix(name))))
}

impl<'a> OldStateLoader<'a> {
    /// Without `needs_all_definitions`, it loads only those of search, and only for database 0.
    pub(super) fn new(
        store: &'a Store,
        scope: &UndoKeyFilter,
        needs_all_definitions: bool,
        is_stopped: &'a AtomicBool,
    ) -> OldStateLoader<'a> {
        let mut spans = Vec::from_iter(scope.databases.iter().copied().map(|db| scope.storage_key_span(db)));
        if needs_all_definitions {
            spans.push(Bytes::from_static(&[tag::LIBRARY])..Bytes::from_static(&[tag::LIBRARY + 1]));
        } else if scope.databases.contains(&0) {
            spans.extend(
                [SPAN, DICTIONARY_SPAN]
                    .map(|span| Bytes::copy_from_slice(&span.start)..Bytes::copy_from_slice(&span.end)),
            );
        }
        spans.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        OldStateLoader { store, spans, is_stopped, line: ProgressLine::new(), entries: 0 }
    }

    /// Copies the selected keys from a backup into `engine`. Returns the number of backup bytes read.
    pub(super) fn load_keys_from_backup(&mut self, backup: &Manifest, engine: &RocksEngine) -> anyhow::Result<u64> {
        let mut spans = self.spans.clone();
        // Read the cluster's format version from the last range. In a multi-range backup, that is the small metadata range.
        let level = backup.ranges.last().map(|last| local::level_key(RangeId(last.range)));
        spans.extend(level.map(|key| key.clone()..[&key[..], &[0]].concat().into()));
        let (mut batch, mut batch_bytes, mut found_bytes, mut read_bytes) = (Vec::new(), 0, 0, 0);
        for range in &backup.ranges {
            read_bytes += self.store.read_spans(range, &spans, |key, value| {
                ensure!(!self.is_stopped.load(Ordering::Relaxed), "interrupted");
                check_feature_level(key, value)?;
                batch.push(WriteOp::Put { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
                batch_bytes += key.len() + value.len();
                if batch_bytes >= ENGINE_WRITE_BATCH_BYTES {
                    write_batch_with_retries(engine, &std::mem::take(&mut batch))?;
                    found_bytes += std::mem::take(&mut batch_bytes) as u64;
                    self.line.show(|_| format!("reading the backup: {} so far", HumanBytes(found_bytes)));
                }
                Ok(())
            })?;
        }
        write_batch_with_retries(engine, &batch)?;
        Ok(read_bytes)
    }

    /// Drops a log entry's writes that lie outside the selected key spans.
    fn filter_writes_to_selected_keys(
        &mut self,
        mut effects: WritesAroundCutoff,
    ) -> anyhow::Result<WritesAroundCutoff> {
        ensure!(!self.is_stopped.load(Ordering::Relaxed), "interrupted");
        self.entries += 1;
        show_replay_progress(&mut self.line, effects.stamp);
        for op in &effects.earlier {
            if let WriteOp::Put { key, value } = op {
                check_feature_level(key, value)?;
            }
        }
        let first_ending_after = |key: &Bytes| self.spans.get(self.spans.partition_point(|span| span.end <= key));
        let is_wanted = |op: &WriteOp| match op {
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                first_ending_after(key).is_some_and(|span| span.start <= key)
            }
            WriteOp::DeleteRange { start, end } => first_ending_after(start).is_some_and(|span| span.start < end),
        };
        effects.earlier.retain(is_wanted);
        effects.later.retain(is_wanted);
        Ok(effects)
    }

    /// Replays the archived log into `engine`, from the backup up to the target time.
    pub(super) fn replay(
        &mut self,
        backup: &Manifest,
        moment: TimestampCutoff,
        engine: &RocksEngine,
    ) -> anyhow::Result<ReplayEndPosition> {
        let replayed = self.store.replay_writes_around_cutoff(backup, moment.end, |effects| {
            let WritesAroundCutoff { earlier, later, .. } = self.filter_writes_to_selected_keys(effects)?;
            if !earlier.is_empty() {
                write_batch_with_retries(engine, &earlier)?;
            }
            for op in later {
                if may_write_uncommitted_member(engine, &op)? {
                    write_batch_with_retries(engine, &[op])?;
                }
            }
            anyhow::Ok(())
        })?;
        // Recheck the log's end: files may have been deleted since planning.
        ensure!(
            replayed.end_ms >= moment.physical_ms(),
            "{moment} UTC is not archived: the log ends at {} UTC",
            time(replayed.end_ms)
        );
        Ok(replayed)
    }
}
