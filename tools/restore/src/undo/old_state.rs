//! [`KeyspaceAtCutoff`]: the keys as they were at the time to which an undo reverts them. They are kept in a temporary RocksDB, since they
//! may not fit into memory. Once the undo writes, the values never change; it only adds markers for the keys that it must leave alone.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::Context as _;
use bytes::Bytes;
use dstore_backup::ClientChange;
use dstore_resp::Reply;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::library::catalog;
use dstore_storage::layout::{Stamp, key};
use dstore_storage::{Direction, Reader, WriteOp};
use dstore_storage_rocksdb::RocksEngine;
use dstore_transfer::ValueType;
use dstore_transfer::command::Key;
use dstore_transfer::merge::{LaterChanges, UndoSource};
use dstore_transfer::old_value::{BackedUpKeyMetadata, BackupReader, CollectionExtras, ElementSink};

use super::marks::Mark;
use super::scope::UndoKeyFilter;
use crate::debug::recover::write_batch_with_retries;
use crate::offline_reader::OfflineReader;
use crate::restore::{OfflineView, TimestampCutoff, with_read_context};

/// Spans of storage keys, each as its start and its end.
#[derive(Default)]
struct SpanSet(Mutex<BTreeSet<[Vec<u8>; 2]>>);

impl SpanSet {
    fn insert(&self, start: &[u8], end: &[u8]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert([start, end].map(<[u8]>::to_vec));
    }

    fn contains(&self, key: &[u8]) -> bool {
        let spans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        spans.iter().any(|[start, end]| (&start[..]..&end[..]).contains(&key))
    }
}

/// The earlier values that `dstore undo` writes back to the cluster. Also records which keys the undo must leave alone, because clients
/// have recently changed them.
pub(super) struct KeyspaceAtCutoff {
    pub(super) engine: RocksEngine,
    pub(super) moment: TimestampCutoff,
    /// The time at which the undo started. Reads of old values use it as the current time, and so omit the hash fields that have expired
    /// since the undo's target time.
    now: Stamp,
    /// Whether the backup is of the running cluster, so that key versions can be compared.
    is_same_cluster: bool,
    /// The key spans that FLUSHDB or FLUSHALL has emptied after `--keep-after`. The undo must not restore keys in these spans, not even
    /// those that were missing at the flush.
    flushed: SpanSet,
    /// Those that were emptied between the target time and `--keep-after`.
    flushed_in_mistake: SpanSet,
    /// Whether all changes between the target time and `--keep-after` are recorded.
    is_mistake_known: AtomicBool,
    /// Those that were emptied at any time after the target time. Only a merge records them.
    flushed_since_cutoff: SpanSet,
    /// A bit for each kind of [`Mark`] that was ever set. Most undos set none, and need not look them up for each key.
    mark_kinds: AtomicU8,
}

impl KeyspaceAtCutoff {
    pub(super) fn new(
        engine: RocksEngine,
        moment: TimestampCutoff,
        now: Stamp,
        is_same_cluster: bool,
    ) -> KeyspaceAtCutoff {
        KeyspaceAtCutoff {
            engine,
            moment,
            now,
            is_same_cluster,
            flushed: SpanSet::default(),
            flushed_in_mistake: SpanSet::default(),
            is_mistake_known: AtomicBool::new(false),
            flushed_since_cutoff: SpanSet::default(),
            mark_kinds: AtomicU8::new(0),
        }
    }

    pub(super) fn set_mark(&self, mark: Mark, parts: &[&[u8]]) -> anyhow::Result<()> {
        self.mark_kinds.fetch_or(1 << mark as u8, Ordering::SeqCst);
        Ok(write_batch_with_retries(&self.engine, &[WriteOp::Put { key: mark.key(parts), value: Bytes::new() }])?)
    }

    fn has_mark(&self, mark: Mark, parts: &[&[u8]]) -> anyhow::Result<bool> {
        let may_exist = self.mark_kinds.load(Ordering::SeqCst) & (1 << mark as u8) != 0;
        Ok(may_exist && self.engine.get(&mark.key(parts))?.is_some())
    }

    /// Protects a client's change after `--keep-after` from being reverted by the undo. Only deletions, flushes, and writes to streams and
    /// definitions need protection, because the undo detects other writes by the key's higher version.
    pub(super) fn record_change_to_preserve(&self, change: ClientChange<'_>) -> anyhow::Result<()> {
        let has_groups = |record: Bytes| Head::decode(&record).is_ok_and(|head| ValueType::of(head.kind).has_groups);
        match change {
            ClientChange::Deleted(key) => self.set_mark(Mark::Deleted, &[key])?,
            ClientChange::Written(key) => {
                if !key::is_users(key) || self.engine.get(key)?.is_some_and(has_groups) {
                    self.set_mark(Mark::Written, &[key])?;
                }
            }
            ClientChange::Flushed(span) => {
                self.flushed.insert(span.start, span.end);
                // A range that had no keys logs nothing of a flush, so each part stands for its whole databases.
                if let Some(databases) = key::databases_in(span.start, span.end) {
                    self.flushed.insert(&key::db_span(*databases.start()).start, &key::db_span(*databases.end()).end);
                }
            }
        }
        Ok(())
    }

    /// Takes in a change before `--keep-after`. It may slightly precede the target time, because the ranges' clocks differ.
    pub(super) fn record_change_in_mistake(&self, stamp: Stamp, change: ClientChange<'_>) -> anyhow::Result<()> {
        match change {
            ClientChange::Written(key) | ClientChange::Deleted(key) if self.engine.get(key)?.is_none() => {}
            ClientChange::Written(_) if stamp < self.moment.end => {}
            ClientChange::Written(key) => self.set_mark(Mark::WrittenInMistake, &[key])?,
            ClientChange::Deleted(key) => self.set_mark(Mark::DeletedInMistake, &[key])?,
            ClientChange::Flushed(span) => self.flushed_in_mistake.insert(span.start, span.end),
        }
        Ok(())
    }

    /// Notes that the archive has delivered all changes between the target time and `--keep-after`.
    pub(super) fn set_mistake_known(&self) {
        self.is_mistake_known.store(true, Ordering::Relaxed);
    }

    fn was_deleted_in_mistake(&self, data_key: &[u8]) -> anyhow::Result<bool> {
        Ok(self.flushed_in_mistake.contains(data_key) || self.has_mark(Mark::DeletedInMistake, &[data_key])?)
    }

    /// Whether a key is known to have had its old value until `--keep-after`, so that the mistake has taken nothing from it.
    pub(super) fn is_unharmed(&self, db: u8, name: &[u8], old: &BackedUpKeyMetadata) -> anyhow::Result<bool> {
        let data_key = key::encode(db, name);
        // A stream can lose a group without a write to its key.
        Ok(self.is_mistake_known.load(Ordering::Relaxed)
            && !ValueType::of(old.kind).has_groups
            && !self.was_deleted_in_mistake(&data_key)?
            && !self.has_mark(Mark::WrittenInMistake, &[&data_key])?)
    }

    /// Whether a client has deleted this key or definition after `--keep-after`, or has flushed its database.
    pub(super) fn has_deletion_to_preserve(&self, data_key: &[u8]) -> anyhow::Result<bool> {
        // A flush of database 0 also drops the indexes.
        let is_flushed_index = catalog::name(data_key).is_some() && self.flushed.contains(&key::encode(0, b""));
        Ok(is_flushed_index || self.flushed.contains(data_key) || self.has_mark(Mark::Deleted, &[data_key])?)
    }

    /// Whether the undo must not overwrite this key or definition, because the archived log shows that a client has recently changed it.
    pub(super) fn has_change_to_preserve(&self, data_key: &[u8]) -> anyhow::Result<bool> {
        Ok(self.has_deletion_to_preserve(data_key)? || self.has_mark(Mark::Written, &[data_key])?)
    }

    pub(super) fn record_flush_since_cutoff(&self, start: &[u8], end: &[u8]) {
        self.flushed_since_cutoff.insert(start, end);
    }

    /// Whether a key's old value is known to have been deleted or replaced as a whole.
    pub(super) fn is_replaced(&self, data_key: &[u8]) -> anyhow::Result<bool> {
        Ok(self.flushed_since_cutoff.contains(data_key) || self.has_mark(Mark::Replaced, &[data_key])?)
    }

    /// Keeps a merge from adding the element with this encoded id.
    pub(super) fn mark_removed(&self, data_key: &[u8], element: &[u8]) -> anyhow::Result<()> {
        self.set_mark(Mark::Removed, &[data_key, element])?;
        self.set_mark(Mark::Removed, &[data_key])
    }

    fn was_unexpired_at_cutoff(&self, head: &Head) -> bool {
        head.expires_at_ms.is_none_or(|ms| ms > self.moment.physical_ms())
    }

    /// Whether a key existed, unexpired, at the undo's target time.
    pub(super) fn key_existed(&self, db: u8, name: &[u8]) -> anyhow::Result<bool> {
        let head = self.engine.get(&key::encode(db, name))?.map(|record| Head::decode(&record)).transpose()?;
        Ok(head.is_some_and(|head| self.was_unexpired_at_cutoff(&head)))
    }

    /// Visits the selected keys of database `db` that existed at the undo's target time, in key order.
    pub(super) fn for_each_key(
        &self,
        scope: &UndoKeyFilter,
        db: u8,
        mut visit: impl FnMut(Bytes, BackedUpKeyMetadata) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let span = scope.storage_key_span(db);
        let mut cursor = self.engine.scan(&span.start..&span.end, Direction::Forward)?;
        while let Some((data_key, record)) = cursor.entry() {
            if key::is_head(data_key)? {
                let (name, head) = (key::decode(data_key)?.key, Head::decode(record)?);
                if scope.selects_key(&name) && self.was_unexpired_at_cutoff(&head) {
                    let mut old = self.read_key_metadata(data_key, &head)?;
                    old.bytes += record.len() as u64;
                    if head.members_expire_from_ms.is_some_and(|ms| ms <= self.now.ms())
                        && self.have_all_fields_expired(db, &name)?
                    {
                        old.deadline_ms = Some(0);
                    }
                    visit(name.into(), old)?;
                }
            }
            cursor.advance()?;
        }
        Ok(())
    }

    /// Takes the deadlines from the selected keys that have expired between the undo's target time and its start.
    pub(super) fn remove_passed_deadlines(&self, scope: &UndoKeyFilter) -> anyhow::Result<()> {
        let has_passed = |head: &Head| {
            self.was_unexpired_at_cutoff(head) && head.expires_at_ms.is_some_and(|ms| ms <= self.now.ms())
        };
        for db in scope.databases.iter().copied() {
            self.for_each_key(scope, db, |name, _| {
                let key = key::encode(db, &name);
                let record = self.engine.get(&key)?.context("an old key is missing")?;
                let head = Head::decode(&record)?;
                if has_passed(&head) {
                    let value = Head { expires_at_ms: None, ..head }.encode(&head.value(&record));
                    write_batch_with_retries(&self.engine, &[WriteOp::Put { key, value }])?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Whether all fields of a hash have expired.
    fn have_all_fields_expired(&self, db: u8, name: &[u8]) -> anyhow::Result<bool> {
        let mut is_empty = true;
        with_read_context(&OfflineView(&self.engine), db, self.now, |view, context| {
            dstore_kv::each_element(name, view, context, &mut |_| {
                is_empty = false;
                ControlFlow::Break(())
            })
        })?;
        Ok(is_empty)
    }

    fn read_key_metadata(&self, data_key: &[u8], head: &Head) -> anyhow::Result<BackedUpKeyMetadata> {
        let mut bytes = data_key.len() as u64;
        if let Some(chunked) = head.chunked {
            bytes += chunked.len;
        } else if let Some(members) = head.sub_records().map(|generation| generation.span(data_key)) {
            let mut cursor = self.engine.scan(&members.start..&members.end, Direction::Forward)?;
            while let Some((key, value)) = cursor.entry() {
                bytes += (key.len() + value.len()) as u64;
                cursor.advance()?;
            }
        }
        Ok(BackedUpKeyMetadata {
            kind: head.kind,
            // Consumer group changes do not raise a stream's version.
            version: (self.is_same_cluster && !ValueType::of(head.kind).has_groups).then_some(head.version),
            deadline_ms: head.expires_at_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX)),
            bytes,
            is_protected: self.has_change_to_preserve(data_key)?,
        })
    }
}

fn storage_key(key: &Key) -> anyhow::Result<Bytes> {
    Ok(key::encode(key.database.try_into()?, &key.name))
}

impl UndoSource for KeyspaceAtCutoff {
    fn cutoff_ms(&self) -> u64 {
        self.moment.physical_ms()
    }

    fn now_ms(&self) -> u64 {
        self.now.ms()
    }

    fn later_changes(&self, key: &Key) -> anyhow::Result<LaterChanges> {
        let data_key = storage_key(key)?;
        Ok(LaterChanges {
            is_replaced: self.is_replaced(&data_key)?,
            is_deleted: self.has_deletion_to_preserve(&data_key)?,
            has_removals: self.has_mark(Mark::Removed, &[&data_key])?,
        })
    }

    fn was_removed(&self, key: &Key, element: &[u8]) -> anyhow::Result<bool> {
        self.has_mark(Mark::Removed, &[&storage_key(key)?, element])
    }
}

impl BackupReader for KeyspaceAtCutoff {
    fn call(&self, database: u64, args: &[Bytes]) -> anyhow::Result<Reply> {
        OfflineReader { view: OfflineView(&self.engine), at: self.now }.call(database, args)
    }

    fn each_element(&self, database: u64, name: &[u8], sink: &mut ElementSink<'_>) -> anyhow::Result<CollectionExtras> {
        OfflineReader { view: OfflineView(&self.engine), at: self.now }.each_element(database, name, sink)
    }
}
