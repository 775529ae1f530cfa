//! [`KeyCounts`] tracks how many keys each range has, because the log entry of a FLUSHDB or FLUSHALL omits the number of removed keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_range::{Entry, LocalDescriptor, SplitMergePhase};
use dstore_storage::layout::{key, local};
use dstore_storage::{RangeId, WriteOp};

use super::walk::{ArchiveItem, replay_after_backup};
use crate::error::StoreError;
use crate::manifest::{Manifest, RangeBackup};
use crate::store::Store;

/// The number of keys in each range and database, as of the last archived log entry that was read.
#[derive(Default)]
pub(super) struct KeyCounts {
    /// The ranges whose key counts have not been loaded from the backup yet. A range's counts are loaded when first needed.
    unread: BTreeMap<RangeId, RangeBackup>,
    counts: BTreeMap<RangeId, BTreeMap<u8, u64>>,
}

impl KeyCounts {
    pub(super) fn new(backup: &Manifest) -> KeyCounts {
        let unread = backup.ranges.iter().map(|stored| (RangeId(stored.range), stored.clone())).collect();
        KeyCounts { unread, counts: BTreeMap::new() }
    }

    /// The number of keys of a range in one database, or in all.
    fn load_key_count(&mut self, store: &Store, range: RangeId, db: Option<u8>) -> Result<u64, StoreError> {
        let counts = self.counts.entry(range).or_default();
        if let Some(stored) = self.unread.remove(&range) {
            let span = local::count_span(range);
            store.read_spans::<StoreError>(
                &stored,
                &[Bytes::from(span.start)..Bytes::from(span.end)],
                |key, value| {
                    if let Some((db, count)) = key.last().zip(local::decode_count(value)) {
                        counts.entry(*db).or_insert(count);
                    }
                    Ok(())
                },
            )?;
        }
        let wanted = counts.iter().filter(|(counted, _)| db.is_none_or(|db| db == **counted));
        Ok(wanted.fold(0, |sum, (_, count)| count.saturating_add(sum)))
    }

    /// The number of keys in `counted`, or in all databases, that a flush removes in the next log entry of `range`. `flushed` is its
    /// database, or none for FLUSHALL. The number may be too low if the entry has writes before a FLUSHDB.
    pub(super) fn count_flushed_keys(
        &mut self,
        store: &Store,
        (range, entry): (RangeId, &Entry),
        flushed: Option<u8>,
        counted: Option<u8>,
    ) -> Result<u64, StoreError> {
        let is_in = |key: &[u8], db: Option<u8>| key::is_users(key) && db.is_none_or(|db| key.get(1) == Some(&db));
        let is_flush = |op: &WriteOp| matches!(op, WriteOp::DeleteRange { start, .. } if is_in(start, flushed));
        let earlier = &entry.ops[..entry.ops.iter().position(is_flush).unwrap_or(0)];
        // A FLUSHDB resets its database's count in place. So an earlier operation on that count has the value from after the flush.
        if flushed.is_none() {
            self.apply_ops(range, earlier);
        }
        let is_counted = |key: &[u8]| is_in(key, counted) && key::is_head(key).unwrap_or(false);
        let written = earlier.iter().filter(|op| matches!(op, WriteOp::Put { key, .. } if is_counted(key))).count();
        Ok(self.load_key_count(store, range, counted)?.max(written as u64))
    }

    fn apply_ops(&mut self, range: RangeId, ops: &[WriteOp]) {
        let (counts, prefix) = (self.counts.entry(range).or_default(), local::count_span(range).start);
        for op in ops {
            match (op, op.key().and_then(|key| key.strip_prefix(&prefix[..]))) {
                (WriteOp::Put { value, .. }, Some(&[db])) => {
                    _ = counts.insert(db, local::decode_count(value).unwrap_or(0))
                }
                (WriteOp::Delete { .. }, Some(&[db])) => _ = counts.insert(db, 0),
                (WriteOp::DeleteRange { start, .. }, _) if *start == prefix => {
                    counts.clear();
                    self.unread.remove(&range);
                }
                _ => {}
            }
        }
    }

    /// Updates the key counts of `range` from its next log entry.
    pub(super) fn apply_entry(&mut self, range: RangeId, entry: &Entry) {
        self.apply_ops(range, &entry.ops);
        match entry.ops.last().and_then(LocalDescriptor::from_write_op).and_then(|shape| shape.phase) {
            Some(SplitMergePhase::Divided(divided)) => {
                self.counts.insert(RangeId(divided.child), (0..=u8::MAX).zip(divided.keys).collect());
            }
            Some(SplitMergePhase::Absorbed(absorbed)) => {
                self.counts.remove(&RangeId(absorbed.range));
                self.unread.remove(&RangeId(absorbed.range));
            }
            Some(SplitMergePhase::Dividing(_) | SplitMergePhase::Sharded(()) | SplitMergePhase::Sealed(_)) | None => {}
        }
    }
}

impl Store {
    /// Reads the archive after `backup` up to `until_ms`, or to its end or first gap. Returns the time that was reached, and the number of
    /// keys then.
    ///
    /// # Errors
    ///
    /// The backup or its archive cannot be read.
    pub fn count_keys_after_replay(&self, backup: &Manifest, until_ms: u64) -> anyhow::Result<(u64, u64)> {
        let mut counts = KeyCounts::new(backup);
        let next = self.continuation(backup, until_ms)?;
        let reached_ms = replay_after_backup(self, (backup, next.as_ref()), until_ms, &mut |item| {
            if let ArchiveItem::Entry(range, stamped) = item {
                counts.apply_entry(range, &stamped.entry);
            }
            Ok(())
        })?;
        let mut keys = 0;
        for range in BTreeSet::from_iter(counts.unread.keys().chain(counts.counts.keys()).copied()) {
            keys += counts.load_key_count(self, range, None)?;
        }
        Ok((reached_ms.min(until_ms).max(backup.snapshot_time_ms()), keys))
    }
}
