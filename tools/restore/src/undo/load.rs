//! [`Loader`]: fills the scratch engine with the keys of a scope as they were at one moment.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use bytes::Bytes;
use dstore_backup::{Effects, Manifest, Replayed, Store};
use dstore_node::{LEVEL, decode_level};
use dstore_storage::date::time;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::library::catalog::{DICTIONARY_SPAN, SPAN};
use dstore_storage::layout::{key, local};
use dstore_storage::{RangeId, Reader, WriteOp};
use dstore_storage_rocksdb::RocksEngine;
use indicatif::HumanBytes;

use super::scope::Scope;
use crate::debug::recover::write;
use crate::progress::Line;
use crate::restore::{Failure, Moment, show_replayed};

/// Records of a backup are written together up to this size.
const BATCH_BYTES: usize = 1 << 20;

/// See the [module](self).
pub(super) struct Loader<'a> {
    store: &'a Store,
    /// The keys of the scope, and the definitions of indexes.
    spans: Vec<Range<Bytes>>,
    is_stopped: &'a AtomicBool,
    line: Line,
    /// The number of log entries that were read.
    pub(super) entries: u64,
}

/// Refuses data that this version cannot read.
fn check_level(key: &[u8], value: &[u8]) -> Result<(), Failure> {
    let level = if local::is_level(key) { decode_level(value) } else { 0 };
    if level > LEVEL { Err(Failure::Level(level)) } else { Ok(()) }
}

/// Whether an operation is about a member of a value that its key does not have. No read sees that, unless a transaction adopts the value.
fn may_be_staged(engine: &RocksEngine, op: &WriteOp) -> anyhow::Result<bool> {
    let Some(record) = op.key().filter(|key| key::is_users(key) && key::is_head(key) == Ok(false)) else {
        return Ok(false);
    };
    let name = key::head(record)?;
    let head = engine.get(name)?.map(|stored| Head::decode(&stored)).transpose()?;
    Ok(head.and_then(|head| head.sub_records()).is_none_or(|current| !record.starts_with(&current.prefix(name))))
}

impl<'a> Loader<'a> {
    pub(super) fn new(store: &'a Store, scope: &Scope, is_stopped: &'a AtomicBool) -> Loader<'a> {
        let mut spans = Vec::from_iter(scope.databases.clone().map(|db| scope.span(db)));
        if scope.databases.contains(&0) {
            spans.extend(
                [SPAN, DICTIONARY_SPAN]
                    .map(|span| Bytes::copy_from_slice(&span.start)..Bytes::copy_from_slice(&span.end)),
            );
        }
        Loader { store, spans, is_stopped, line: Line::new(), entries: 0 }
    }

    /// Writes the records of a backup. Returns the bytes that were read for them.
    pub(super) fn add_backup(&mut self, backup: &Manifest, engine: &RocksEngine) -> anyhow::Result<u64> {
        let mut spans = self.spans.clone();
        // Of several ranges, the last one is the small one with the library.
        let level = backup.ranges.last().map(|last| local::level_key(RangeId(last.range)));
        spans.extend(level.map(|key| key.clone()..[&key[..], &[0]].concat().into()));
        let (mut batch, mut batch_bytes, mut found_bytes, mut read_bytes) = (Vec::new(), 0, 0, 0);
        for range in &backup.ranges {
            read_bytes += self.store.read_spans(range, &spans, |key, value| {
                ensure!(!self.is_stopped.load(Ordering::Relaxed), "interrupted");
                check_level(key, value)?;
                batch.push(WriteOp::Put { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
                batch_bytes += key.len() + value.len();
                if batch_bytes >= BATCH_BYTES {
                    write(engine, &std::mem::take(&mut batch))?;
                    found_bytes += std::mem::take(&mut batch_bytes) as u64;
                    self.line.show(|_| format!("reading the backup: {} so far", HumanBytes(found_bytes)));
                }
                Ok(())
            })?;
        }
        write(engine, &batch)?;
        Ok(read_bytes)
    }

    /// Keeps only the effects on the scope.
    fn narrow(&mut self, mut effects: Effects) -> anyhow::Result<Effects> {
        ensure!(!self.is_stopped.load(Ordering::Relaxed), "interrupted");
        self.entries += 1;
        show_replayed(&mut self.line, effects.stamp);
        for op in &effects.earlier {
            if let WriteOp::Put { key, value } = op {
                check_level(key, value)?;
            }
        }
        let is_wanted = |op: &WriteOp| match op {
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => self.spans.iter().any(|span| span.contains(key)),
            WriteOp::DeleteRange { start, end } => self.spans.iter().any(|span| span.start < *end && *start < span.end),
        };
        effects.earlier.retain(is_wanted);
        effects.later.retain(is_wanted);
        Ok(effects)
    }

    /// Writes what the archive has between a backup and a moment.
    pub(super) fn replay(
        &mut self,
        backup: &Manifest,
        moment: Moment,
        engine: &RocksEngine,
    ) -> anyhow::Result<Replayed> {
        let replayed = self.store.replay_around(backup, moment.end, |effects| {
            let Effects { earlier, later, .. } = self.narrow(effects)?;
            if !earlier.is_empty() {
                write(engine, &earlier)?;
            }
            for op in later {
                if may_be_staged(engine, &op)? {
                    write(engine, &[op])?;
                }
            }
            anyhow::Ok(())
        })?;
        // Files may have been removed since the log was checked.
        ensure!(
            replayed.end_ms >= moment.ms(),
            "{moment} UTC is not archived: the log ends at {} UTC",
            time(replayed.end_ms)
        );
        Ok(replayed)
    }
}
