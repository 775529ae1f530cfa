//! [`MultiRangeRestore`]: restores the backup and the archived logs of a cluster with several ranges.
//!
//! The old cluster's ranges (the *source* ranges) split and merge as their logs are replayed. The new cluster's ranges (the *targets*) are
//! fixed: either one range for all keys, or the ranges assigned to this node. User keys and receipts are copied unchanged. Records whose keys
//! contain a range id, such as key counts and the expiry index, are rewritten for the targets.
//!
//! During a split or merge, two source ranges may hold an expiry record for the same key. Only writes by the range that owns the key are
//! replayed, so deleting the other copy does not remove the restored record.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use dstore_backup::{Manifest, RangeBackup, Store, try_map_in_parallel};
use dstore_kv::{Change, View, ViewError, Visitor};
use dstore_node::offline::NewRange;
use dstore_node::{Entry, LEVEL_MAX, LocalDescriptor, SplitMergePhase, USER_RANGE, decode_level};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key, local, receipt, tag};
use dstore_storage::snapshot::Spans;
use dstore_storage::{Direction, Engine, EngineError, RangeId, Reader, WriteOp};
use dstore_storage_rocksdb::RocksEngine;

use super::{RestoreError, byte_progress_callback};
use crate::debug::recover::write_batch_with_retries;
use crate::progress::ProgressLine;

/// Maximum expiry index records in one write batch.
const EXPIRY_RECORDS_PER_BATCH_MAX: usize = 1024;

/// The number of a range's keys in a database.
pub(super) fn key_count(engine: &RocksEngine, range: RangeId, db: u8) -> Result<u64, EngineError> {
    Ok(engine.get(&local::count_key(range, db))?.and_then(|count| local::decode_count(&count)).unwrap_or(0))
}

/// Writes the old cluster's ranges into the new cluster's ranges, and tracks the old ranges' spans and key counts during log replay.
pub(super) struct MultiRangeRestore<'a> {
    engine: &'a RocksEngine,
    targets: TargetRanges,
    ranges: BTreeMap<RangeId, SourceRange>,
    /// The encoded value of the highest feature level (cluster format version) found in any range.
    level: Option<Bytes>,
    last: Stamp,
}

/// The new cluster's ranges to restore into: maps each start key to the range's id and end key.
struct TargetRanges(BTreeMap<Bytes, (RangeId, Bytes)>);

impl TargetRanges {
    fn range_of_key(&self, data_key: &[u8]) -> Option<RangeId> {
        let (_, (range, end)) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(data_key))).next_back()?;
        (*end > data_key).then_some(*range)
    }

    /// Converts a put or delete in a backed-up range's expiry index to the same write in the new cluster's expiry index. Returns `None` if
    /// the expiring key lies outside `owned`, the backed-up range's key span, or is not being restored to this node.
    fn translate_expiry_index_write(&self, owned: &Range<Bytes>, key: &[u8], value: Option<Bytes>) -> Option<WriteOp> {
        let (_, data_key) = local::decode_expiry(key).filter(|(_, key)| owned.start <= *key && *key < owned.end)?;
        let key = local::moved_to(self.range_of_key(data_key)?, key);
        Some(value.map_or(WriteOp::Delete { key: key.clone() }, |value| WriteOp::Put { key, value }))
    }
}

/// A range of the old cluster.
struct SourceRange {
    span: Range<Bytes>,
    /// The range's key count in each database.
    keys: BTreeMap<u8, u64>,
}

/// Lets `dstore_kv::settle` apply a transaction's writes during a restore. That function reads only the range's key counts, so this view
/// holds nothing else.
impl View for SourceRange {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let db = local::range_of(key).and_then(|range| database_of_count_key(range, key));
        Ok(db.and_then(|db| self.keys.get(&db)).map(|keys| local::encode_count(*keys)))
    }

    fn scan(&self, _: Range<&[u8]>, _: Direction, _: &mut Visitor<'_>) -> Result<(), ViewError> {
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        Ok(self.keys.get(&db).copied().unwrap_or(0))
    }
}

impl<'a> MultiRangeRestore<'a> {
    /// Prepares to restore all keys into a single range. `engine` must be empty.
    pub(super) fn new(engine: &'a RocksEngine) -> MultiRangeRestore<'a> {
        let targets = TargetRanges([(Bytes::new(), (USER_RANGE, Bytes::from_static(&[u8::MAX])))].into());
        MultiRangeRestore { engine, targets, ranges: BTreeMap::new(), level: None, last: Stamp::ZERO }
    }

    /// Restores only these ranges of the backup.
    pub(super) fn for_ranges(engine: &'a RocksEngine, ranges: &[NewRange]) -> MultiRangeRestore<'a> {
        let targets = ranges.iter().map(|new| (new.shape.span.start.clone(), (new.range, new.shape.span.end.clone())));
        MultiRangeRestore { targets: TargetRanges(targets.collect()), ..MultiRangeRestore::new(engine) }
    }

    /// Copies a backup's records into the storage engine, several ranges in parallel.
    pub(super) fn restore_range_snapshots(
        &mut self,
        store: &Store,
        backup: &Manifest,
        line: &mut ProgressLine,
    ) -> Result<(), RestoreError> {
        backup.check_covers_all_keys().map_err(RestoreError::Damaged)?;
        let mut wanted = Vec::new();
        for stored in &backup.ranges {
            let span = stored.data_span().map_err(RestoreError::Damaged)?;
            wanted.extend(self.targets.range_of_key(&span.start).map(|_| stored));
            self.ranges.insert(RangeId(stored.range), SourceRange { span, keys: BTreeMap::new() });
            self.last = self.last.max(Stamp::from_u64(stored.stamp));
        }
        let (added, mut show) =
            (AtomicU64::new(0), byte_progress_callback(line, wanted.iter().map(|stored| stored.bytes).sum()));
        let records = try_map_in_parallel(
            &wanted,
            |(): &mut (), stored, has_failed| self.restore_range_snapshot(store, stored, (&added, has_failed)),
            || show(added.swap(0, Ordering::Relaxed)),
        )?;
        for (stored, records) in wanted.into_iter().zip(records) {
            for (key, value) in records {
                self.apply_range_local_write(RangeId(stored.range), &key, Some(value))?;
            }
        }
        Ok(())
    }

    /// Takes over from the restore of an unsplit cluster, which has filled the engine up to this continuation.
    pub(super) fn begin_at_first_split(&mut self, continuation: &Manifest) -> Result<(), RestoreError> {
        for stored in &continuation.ranges {
            let span = stored.data_span().map_err(RestoreError::Damaged)?;
            self.ranges.insert(RangeId(stored.range), SourceRange { span, keys: BTreeMap::new() });
        }
        self.last = Stamp::from_u64(continuation.last_stamp());
        // `finish` writes these records anew.
        let mut taken = Vec::new();
        for key in (0..=u8::MAX).map(|db| local::count_key(USER_RANGE, db)).chain([local::level_key(USER_RANGE)]) {
            if let Some(value) = self.engine.get(&key)? {
                self.apply_range_local_write(USER_RANGE, &key, Some(value))?;
                taken.push(WriteOp::Delete { key });
            }
        }
        Ok(write_batch_with_retries(self.engine, &taken)?)
    }

    /// Restores one range's keys and expiry index, and adds the bytes read to the progress counter `added`. Returns the records that hold
    /// the range's key counts and the cluster's format version.
    fn restore_range_snapshot(
        &self,
        store: &Store,
        stored: &RangeBackup,
        (added, has_failed): (&AtomicU64, &AtomicBool),
    ) -> Result<BTreeMap<Bytes, Bytes>, RestoreError> {
        let (range, span) = (RangeId(stored.range), stored.data_span().map_err(RestoreError::Damaged)?);
        let receipts = key::is_users(&span.start).then(|| receipt::span(&span.start..&span.end));
        let spans = Spans::new([span.clone()].into_iter().chain(receipts).collect())
            .map_err(|error| RestoreError::Damaged(error.to_string()))?;
        let (mut stage, mut batch, mut records) = (self.engine.stage(&spans)?, Vec::new(), BTreeMap::new());
        store.read_range_records::<RestoreError>(stored, |key, value| {
            added.fetch_add((key.len() + value.len()) as u64, Ordering::Relaxed);
            if has_failed.load(Ordering::Relaxed) {
                return Err(RestoreError::Cancelled);
            } else if local::range_of(key).is_none() {
                stage.put(key, value)?;
            } else if local::decode_expiry(key).is_some() {
                // Accept expiry records under any range id: a backup taken during a split or merge can hold records of both ranges.
                batch.extend(self.targets.translate_expiry_index_write(
                    &span,
                    key,
                    Some(Bytes::copy_from_slice(value)),
                ));
            } else if *key == local::level_key(range) || database_of_count_key(range, key).is_some() {
                records.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            }
            if batch.len() == EXPIRY_RECORDS_PER_BATCH_MAX {
                write_batch_with_retries(self.engine, &std::mem::take(&mut batch))?;
            }
            Ok(())
        })?;
        stage.commit(&[])?;
        write_batch_with_retries(self.engine, &batch)?;
        Ok(records)
    }

    /// Applies a range's next log entry to the restored data. Writes to the old cluster's own state, such as its membership, are skipped.
    pub(super) fn apply_log_entry(&mut self, range: RangeId, entry: Entry) -> Result<(), RestoreError> {
        let (shape, mut batch) = (entry.ops.last().and_then(LocalDescriptor::from_write_op), Vec::new());
        for op in entry.ops {
            let (WriteOp::Put { key, .. } | WriteOp::Delete { key } | WriteOp::DeleteRange { start: key, .. }) = &op;
            match &op {
                _ if self.source_range_mut(range)?.span.contains(&key.slice_ref(receipt::routing_key(key))) => {
                    // Always keep a `DeleteRange`: it may start outside the restored keys and still cover some.
                    if op.key().is_none_or(|key| self.targets.range_of_key(receipt::routing_key(key)).is_some()) {
                        batch.push(op);
                    }
                }
                _ if local::range_of(key) != Some(range) => {}
                WriteOp::Put { value, .. } => {
                    batch.extend(self.apply_range_local_write(range, key, Some(value.clone()))?)
                }
                WriteOp::Delete { .. } => batch.extend(self.apply_range_local_write(range, key, None)?),
                WriteOp::DeleteRange { .. } if *key == local::expiry_span(range).start => {
                    write_batch_with_retries(self.engine, &std::mem::take(&mut batch))?;
                    self.clear_expiry_index(range)?;
                }
                WriteOp::DeleteRange { .. } if *key == local::count_span(range).start => {
                    self.source_range_mut(range)?.keys.clear()
                }
                WriteOp::DeleteRange { .. } => {}
            }
        }
        if let Some(shape) = shape {
            self.apply_split_or_merge(range, shape)?;
        }
        self.last = self.last.max(entry.last_stamp);
        Ok(write_batch_with_retries(self.engine, &batch)?)
    }

    /// Applies one write of a committed transaction whose commit is missing from this range's archived log. It is idempotent, because log
    /// replay may have applied the write already. `staged_at` is set if the transaction wrote parts of large values before its commit; it
    /// is the timestamp under which these parts are scheduled for garbage collection.
    pub(super) fn roll_forward_write(
        &mut self,
        range: RangeId,
        mut change: Change,
        staged_at: Option<Stamp>,
    ) -> Result<(), RestoreError> {
        let (stamp, span, mut ops) = (self.last, self.source_range_mut(range)?.span.clone(), Vec::new());
        match &mut change {
            Change::Emptied { db } => {
                let emptied = db.map_or_else(key::user_span, key::db_span);
                let (start, end) = (span.start.max(emptied.start.into()), span.end.min(emptied.end.into()));
                self.source_range_mut(range)?.keys.retain(|counted, _| db.is_some_and(|db| db != *counted));
                ops.extend((start < end).then_some(WriteOp::DeleteRange { start, end }));
                return self.apply_log_entry(range, Entry { stamp, last_stamp: stamp, ops });
            }
            Change::Key { key, record, was } => {
                *was = self.engine.get(key)?.and_then(|stored| Head::decode(&stored).ok());
                let generation = record.as_ref().and_then(|record| Head::decode(record).ok()?.sub_records());
                // A large value stored ahead of its commit is scheduled for garbage collection. Cancel that, or the new cluster would
                // delete the value.
                if let Some((generation, at)) = generation.zip(staged_at) {
                    ops.push(WriteOp::Delete { key: local::expiry_key(range, at.ms(), &generation.prefix(key)) });
                }
            }
            Change::Sub { .. } => {}
        }
        dstore_kv::settle(
            [change],
            &dstore_kv::Owner { range, span },
            stamp,
            &*self.source_range_mut(range)?,
            &mut ops,
        )
        .map_err(|error| RestoreError::Damaged(error.to_string()))?;
        self.apply_log_entry(range, Entry { stamp, last_stamp: stamp, ops })
    }

    /// The key span of a range of the old cluster.
    pub(super) fn span_of(&self, range: RangeId) -> Option<Range<Bytes>> {
        self.ranges.get(&range).map(|owner| owner.span.clone())
    }

    /// Removes every key that the backed-up range `range` owns from the new cluster's expiry indexes.
    fn clear_expiry_index(&mut self, range: RangeId) -> Result<(), RestoreError> {
        let (owned, mut batch) = (self.source_range_mut(range)?.span.clone(), Vec::new());
        for (_, (target, _)) in
            self.targets.0.iter().filter(|(start, (_, end))| **start < owned.end && owned.start < *end)
        {
            let index = local::key_expiry_span(*target);
            let mut cursor = self.engine.scan(&index.start..&index.end, Direction::Forward)?;
            while let Some((key, _)) = cursor.entry() {
                batch.extend(self.targets.translate_expiry_index_write(&owned, key, None));
                if batch.len() == EXPIRY_RECORDS_PER_BATCH_MAX {
                    write_batch_with_retries(self.engine, &std::mem::take(&mut batch))?;
                }
                cursor.advance()?;
            }
        }
        Ok(write_batch_with_retries(self.engine, &batch)?)
    }

    fn source_range_mut(&mut self, range: RangeId) -> Result<&mut SourceRange, RestoreError> {
        self.ranges.get_mut(&range).ok_or_else(|| RestoreError::Damaged(format!("it has no range {range}")))
    }

    /// Replays a put or delete of a range's own bookkeeping: a key count, the cluster's format version, or a record in the expiry index.
    /// For the expiry index, returns the equivalent write in the new cluster, which the caller must apply.
    fn apply_range_local_write(
        &mut self,
        range: RangeId,
        key: &[u8],
        value: Option<Bytes>,
    ) -> Result<Option<WriteOp>, RestoreError> {
        if local::decode_expiry(key).is_some() {
            let owned = self.source_range_mut(range)?.span.clone();
            return Ok(self.targets.translate_expiry_index_write(&owned, key, value));
        } else if let Some(db) = database_of_count_key(range, key) {
            self.source_range_mut(range)?
                .keys
                .insert(db, value.and_then(|count| local::decode_count(&count)).unwrap_or(0));
        } else if let Some(level) = value.filter(|_| local::is_level(key)) {
            if decode_level(&level) > LEVEL_MAX {
                return Err(RestoreError::Level(decode_level(&level)));
            }
            self.level = self.level.take().into_iter().chain([level]).max_by_key(|level| decode_level(level));
        }
        Ok(None)
    }

    /// Replays a split or merge, by updating which keys each backed-up range owns. The key counts of `range` need no change: earlier writes
    /// in the same log entry have updated them.
    fn apply_split_or_merge(&mut self, range: RangeId, shape: LocalDescriptor) -> Result<(), RestoreError> {
        match (&shape.phase, shape.split_child()) {
            (Some(SplitMergePhase::Divided(divided)), Some((child, LocalDescriptor { span, .. }))) => {
                self.ranges
                    .insert(child, SourceRange { span, keys: (0..=u8::MAX).zip(divided.keys.clone()).collect() });
            }
            (Some(SplitMergePhase::Absorbed(absorbed)), _) => drop(self.ranges.remove(&RangeId(absorbed.range))),
            _ => {}
        }
        self.source_range_mut(range)?.span = shape.span;
        Ok(())
    }

    /// Returns the newest timestamp in the restored data. Fails if the backed-up cluster's ranges no longer cover the whole key space after
    /// log replay.
    pub(super) fn checked_newest_timestamp(&self) -> Result<Stamp, RestoreError> {
        let ends: BTreeMap<_, _> = self.ranges.values().map(|owner| (&owner.span.start, &owner.span.end)).collect();
        let (first, end) = (Bytes::from_static(&[tag::USER]), Bytes::from_static(&[tag::USER + 1]));
        // The spans of all ranges except the metadata range must be contiguous.
        let bounds: Vec<_> = std::iter::successors(Some(&first), |end| ends.get(end).copied()).collect();
        if bounds.len() != self.ranges.len() || bounds.last() != Some(&&end) {
            return Err(RestoreError::Damaged("its ranges do not cover all keys".to_owned()));
        }
        Ok(self.last)
    }

    /// The feature level of the restored data. If it is old, the restored node migrates at its first start.
    pub(super) fn feature_level(&self) -> u32 {
        self.level.as_deref().map_or(0, decode_level)
    }

    /// Completes a restore into a single range. Writes each database's key count, summed over the old ranges, and the feature level
    /// (cluster format version).
    pub(super) fn finish(self) -> Result<(), RestoreError> {
        let mut counts = BTreeMap::<u8, u64>::new();
        for (db, keys) in self.ranges.values().flat_map(|owner| &owner.keys).filter(|(_, keys)| **keys > 0) {
            counts.entry(*db).and_modify(|sum| *sum = sum.saturating_add(*keys)).or_insert(*keys);
        }
        let counts = counts.into_iter().map(|(db, keys)| (local::count_key(USER_RANGE, db), local::encode_count(keys)));
        let records = counts.chain(self.level.map(|level| (local::level_key(USER_RANGE), level)));
        write_batch_with_retries(
            self.engine,
            &records.map(|(key, value)| WriteOp::Put { key, value }).collect::<Vec<_>>(),
        )?;
        Ok(())
    }
}

/// The database number, if `key` is one of the range's key count records.
fn database_of_count_key(range: RangeId, key: &[u8]) -> Option<u8> {
    key.last().copied().filter(|db| *key == local::count_key(range, *db))
}

#[cfg(test)]
mod tests {
    use dstore_node::{AbsorbedRange, FreezePoint, SplitChildState};
    use dstore_storage_rocksdb::RocksOptions;

    use super::*;

    const CHILD: RangeId = RangeId(4);

    fn put(range: RangeId, name: &str) -> WriteOp {
        WriteOp::Put { key: local::expiry_key(range, 5, &key::encode(0, name.as_bytes())), value: Bytes::new() }
    }

    fn delete(range: RangeId, name: &str) -> WriteOp {
        WriteOp::Delete { key: local::expiry_key(range, 5, &key::encode(0, name.as_bytes())) }
    }

    fn count(range: RangeId, keys: u64) -> WriteOp {
        WriteOp::Put { key: local::count_key(range, 0), value: local::encode_count(keys) }
    }

    /// Applies a log entry, and returns the concatenated key names in the restored expiry index.
    fn after(merged: &mut MultiRangeRestore<'_>, range: RangeId, ops: Vec<WriteOp>) -> String {
        merged.apply_log_entry(range, Entry { stamp: Stamp::ZERO, last_stamp: Stamp::ZERO, ops }).unwrap();
        let (start, end, mut names) = ([tag::RANGE_LOCAL], [tag::RANGE_LOCAL + 1], String::new());
        let mut cursor = merged.engine.scan(&start..&end, Direction::Forward).unwrap();
        while let Some((key, _)) = cursor.entry() {
            assert_eq!(local::range_of(key), Some(USER_RANGE));
            names += &String::from_utf8_lossy(&key::decode(local::decode_expiry(key).unwrap().1).unwrap().key);
            cursor.advance().unwrap();
        }
        names
    }

    #[test]
    fn only_the_owner_of_a_key_changes_its_place_in_the_index() {
        let scratch = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(&scratch.path().join("data"), &RocksOptions::default()).unwrap();
        let [start, cut, end] = [vec![tag::USER], key::encode_prefix(0, b"h"), vec![tag::USER + 1]].map(Bytes::from);
        let mut merged = MultiRangeRestore::new(&engine);
        for (range, span) in [(USER_RANGE, start.clone()..end.clone()), (RangeId(2), dstore_node::metadata_span())] {
            merged.ranges.insert(range, SourceRange { span, keys: BTreeMap::new() });
        }
        let shape = |end: &Bytes, phase| WriteOp::Put {
            key: local::span_key(USER_RANGE),
            value: LocalDescriptor { span: start.clone()..end.clone(), generation: 4, phase: Some(phase) }.encode(),
        };
        let divided =
            SplitChildState { child: CHILD.0, end: end.clone(), keys: vec![2], bytes: Vec::new(), expiring: None };
        let absorbed = AbsorbedRange { range: CHILD.0, seal: FreezePoint { index: 9, term: 2 } };
        let index = local::expiry_span(USER_RANGE);
        let flush = WriteOp::DeleteRange { start: index.start.into(), end: index.end.into() };
        let (one, other) = (USER_RANGE, CHILD);
        for (range, ops, names) in [
            (one, vec![put(one, "a"), put(one, "i"), put(one, "j"), count(one, 3)], "aij"),
            (one, vec![put(other, "i"), put(other, "x"), delete(other, "j")], "aij"),
            (one, vec![count(one, 1), shape(&cut, SplitMergePhase::Divided(divided))], "aij"),
            (one, vec![delete(one, "i"), delete(one, "j")], "aij"),
            (other, vec![delete(other, "j"), put(other, "k"), count(other, 3)], "aik"),
            (one, vec![put(one, "b"), flush, put(one, "c")], "cik"),
            (one, vec![count(one, 4), shape(&end, SplitMergePhase::Absorbed(absorbed))], "cik"),
            (one, vec![put(one, "i"), delete(other, "i"), delete(one, "k")], "ci"),
        ] {
            assert_eq!(after(&mut merged, range, ops), names);
        }
        merged.checked_newest_timestamp().unwrap();
        merged.finish().unwrap();
        assert_eq!(key_count(&engine, USER_RANGE, 0).unwrap(), 4);
    }

    #[test]
    fn a_prepared_change_keeps_counts_and_index_right_even_if_it_was_written_before() {
        let scratch = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(&scratch.path().join("data"), &RocksOptions::default()).unwrap();
        let [start, cut, end] = [vec![tag::USER], key::encode_prefix(0, b"h"), vec![tag::USER + 1]].map(Bytes::from);
        let mut merged = MultiRangeRestore::new(&engine);
        for (range, span) in [(USER_RANGE, start..cut.clone()), (CHILD, cut..end)] {
            merged.ranges.insert(range, SourceRange { span, keys: BTreeMap::new() });
        }
        let name = |name: &str| Bytes::copy_from_slice(&key::encode(0, name.as_bytes()));
        let set = |key, head: Head| Change::Key { key: name(key), record: Some(head.encode(b"")), was: None };
        let staged = Head { generation: Some(7), ..Head::of(dstore_storage::layout::head::Kind::Set, 7, None) };
        let orphan = local::expiry_key(CHILD, 3, &staged.sub_records().unwrap().prefix(&name("s")));
        assert_eq!(after(&mut merged, CHILD, vec![WriteOp::Put { key: orphan, value: Bytes::new() }]), "s");
        for (range, change, indexed) in [
            (CHILD, set("s", staged), ""),
            (CHILD, set("i", Head::string(1, Some(5))), "i"),
            (CHILD, set("i", Head::string(1, Some(5))), "i"),
            (CHILD, set("i", Head::string(2, None)), ""),
            (USER_RANGE, set("a", Head::string(1, None)), ""),
            (USER_RANGE, Change::Emptied { db: Some(0) }, ""),
        ] {
            merged.roll_forward_write(range, change, Some(Stamp::from_ms(3))).unwrap();
            assert_eq!(after(&mut merged, range, Vec::new()), indexed);
        }
        merged.finish().unwrap();
        assert_eq!(["a", "i", "s"].map(|key| engine.get(&name(key)).unwrap().is_some()), [false, true, true]);
        assert_eq!(key_count(&engine, USER_RANGE, 0).unwrap(), 2);
    }
}
