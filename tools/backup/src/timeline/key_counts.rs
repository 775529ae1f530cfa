//! [`KeyCounts`] tracks how many keys each range has, because the log entry of a FLUSHDB or FLUSHALL omits the number of removed keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_range::{Entry, LocalDescriptor, SplitMergePhase};
use dstore_storage::layout::{key, local};
use dstore_storage::{RangeId, WriteOp};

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
    pub(super) fn load_key_count(&mut self, store: &Store, range: RangeId, db: Option<u8>) -> Result<u64, StoreError> {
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

    /// Counts the writes that precede the first flush in the next log entry of `range`, since that flush removes them too.
    pub(super) fn apply_until_flush(&mut self, range: RangeId, entry: &Entry) {
        let is_flush = |op: &WriteOp| matches!(op, WriteOp::DeleteRange { start, .. } if key::is_users(start));
        self.apply_ops(range, &entry.ops[..entry.ops.iter().position(is_flush).unwrap_or(0)]);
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
            Some(SplitMergePhase::Absorbed(absorbed)) => _ = self.counts.remove(&RangeId(absorbed.range)),
            Some(SplitMergePhase::Dividing(_) | SplitMergePhase::Sharded(()) | SplitMergePhase::Sealed(_)) | None => {}
        }
    }
}
