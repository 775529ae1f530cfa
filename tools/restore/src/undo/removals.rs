//! [`RemovalTracker`]: finds the elements that applications have removed after the mistake, so that a merge does not bring them back.
//!
//! It replays the log from the undo's target time on, into an *overlay* on the old state, and compares each key's records before and after
//! each entry. A removal is the application's, and not part of the mistake, if
//!
//! - the key's old value had been deleted or replaced as a whole before, so that the element was written after that;
//! - it happened after `--keep-after`; or
//! - it acknowledged a pending entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{ChangedRecords, RecordsBefore, each_removed_element};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::{Generation, Stamp, chunk, key, local};
use dstore_storage::{Direction, Reader, WriteOp};
use dstore_transfer::ValueType;

use super::marks::Mark;
use super::old_state::KeyspaceAtCutoff;
use crate::debug::recover::write_batch_with_retries;

/// The first byte of a record in the overlay. A deleted record must hide the old one, so it is stored too.
const DELETED: u8 = 0;
const WRITTEN: u8 = 1;

/// What consecutive operations of one log entry do to one key.
#[derive(Default)]
struct KeyWrite<'a> {
    records: ChangedRecords<'a>,
    /// Whether one of them deletes the head, even if a later one writes it again.
    deletes_head: bool,
}

/// Follows the selected collections through the log, and marks their removed elements in the old state.
pub(super) struct RemovalTracker<'a> {
    state: &'a KeyspaceAtCutoff,
    keep_after: Stamp,
    /// The spans in which the old state no longer shows through the overlay: flushed ones, and everything after a gap in the archive.
    hidden: BTreeSet<[Bytes; 2]>,
    /// The large writes that are being moved into place, by their progress records: when each began, and its operations so far.
    moves: BTreeMap<Bytes, (Stamp, Vec<WriteOp>)>,
}

/// The records of one key, as of the entries that were applied so far.
struct KeyBefore<'a> {
    tracker: &'a RemovalTracker<'a>,
    data_key: &'a [u8],
}

impl RecordsBefore for KeyBefore<'_> {
    type Error = anyhow::Error;

    fn read(&self, sub: &[u8]) -> anyhow::Result<Option<Bytes>> {
        self.tracker.read(self.data_key, sub)
    }

    fn list(&self, subs: Range<&[u8]>) -> anyhow::Result<Vec<Vec<u8>>> {
        let mut found = Vec::new();
        for head in [self.data_key, &Mark::Overlay.key(&[self.data_key])] {
            let [start, end] = [subs.start, subs.end].map(|sub| [head, sub].concat());
            let mut cursor = self.tracker.state.engine.scan(&start..&end, Direction::Forward)?;
            while let Some((key, _)) = cursor.entry() {
                let sub = &key[head.len()..];
                // A deleted record of a consumer must not stand for an entry that another consumer holds by now.
                if self.read(sub)?.is_some() {
                    found.push(sub.to_vec());
                }
                cursor.advance()?;
            }
        }
        Ok(found)
    }
}

fn decode_head(record: Option<&Bytes>) -> anyhow::Result<Option<Head>> {
    Ok(record.map(|record| Head::decode(record)).transpose()?)
}

impl<'a> RemovalTracker<'a> {
    pub(super) fn new(state: &'a KeyspaceAtCutoff, keep_after: Stamp) -> RemovalTracker<'a> {
        RemovalTracker { state, keep_after, hidden: BTreeSet::new(), moves: BTreeMap::new() }
    }

    /// Forgets all records, because the log that follows does not continue them.
    pub(super) fn forget_records(&mut self) -> anyhow::Result<()> {
        std::mem::take(&mut self.moves).into_values().try_for_each(|(stamp, ops)| self.apply_ops(stamp, &ops))?;
        let span = key::user_span();
        self.hide(span.start.into(), span.end.into())
    }

    fn hide(&mut self, start: Bytes, end: Bytes) -> anyhow::Result<()> {
        let removal = WriteOp::DeleteRange { start: Mark::Overlay.key(&[&start]), end: Mark::Overlay.key(&[&end]) };
        self.hidden.insert([start, end]);
        Ok(write_batch_with_retries(&self.state.engine, &[removal])?)
    }

    /// Takes in the next log entry of a range. The entries of a large write count as one, since a removal shows only in all its records.
    pub(super) fn apply_entry(&mut self, stamp: Stamp, ops: &[WriteOp]) -> anyhow::Result<()> {
        for op in ops {
            match op {
                WriteOp::Put { key, .. } if let Some((_, moved)) = self.moves.get_mut(key) => {
                    moved.extend(ops.iter().filter(|op| op.key().is_some_and(|key| key::is_users(key))).cloned());
                    return Ok(());
                }
                WriteOp::Put { key, .. } if local::decode_progress(key).is_some() => {
                    self.moves.insert(key.clone(), (stamp, Vec::new()));
                }
                WriteOp::Delete { key } if let Some((began, moved)) = self.moves.remove(key) => {
                    self.apply_ops(began, &moved)?;
                }
                WriteOp::Put { .. } | WriteOp::Delete { .. } | WriteOp::DeleteRange { .. } => {}
            }
        }
        self.apply_ops(stamp, ops)
    }

    fn apply_ops(&mut self, stamp: Stamp, ops: &[WriteOp]) -> anyhow::Result<()> {
        let mut writes = BTreeMap::<&[u8], KeyWrite<'_>>::new();
        for op in ops {
            let (record_key, record) = match op {
                WriteOp::Put { key, value } if key::is_users(key) => (key, Some(value.clone())),
                WriteOp::Delete { key } if key::is_users(key) => (key, None),
                WriteOp::DeleteRange { start, end } if key::is_users(start) => {
                    std::mem::take(&mut writes)
                        .into_iter()
                        .try_for_each(|(key, it)| self.apply_write(stamp, key, it))?;
                    self.state.record_flush_since_cutoff(start, end);
                    self.hide(start.clone(), end.clone())?;
                    continue;
                }
                _ => continue,
            };
            let (data_key, sub) = record_key.split_at(key::head(record_key)?.len());
            let write = writes.entry(data_key).or_default();
            write.deletes_head |= sub.is_empty() && record.is_none();
            write.records.insert(sub, record);
        }
        writes.into_iter().try_for_each(|(data_key, write)| self.apply_write(stamp, data_key, write))
    }

    /// Reads a record as of the entries that were applied so far.
    fn read(&self, data_key: &[u8], sub: &[u8]) -> anyhow::Result<Option<Bytes>> {
        match self.state.engine.get(&Mark::Overlay.key(&[data_key, sub]))? {
            Some(stored) => Ok(stored.starts_with(&[WRITTEN]).then(|| stored.slice(1..))),
            None if self.hidden.iter().any(|[start, end]| (&start[..]..&end[..]).contains(&data_key)) => Ok(None),
            None => Ok(self.state.engine.get(&[data_key, sub].concat())?),
        }
    }

    fn apply_write(&self, stamp: Stamp, data_key: &[u8], write: KeyWrite<'_>) -> anyhow::Result<()> {
        let old = decode_head(self.state.engine.get(data_key)?.as_ref())?;
        let Some(kind) = old.map(|head| head.kind).filter(|kind| ValueType::of(*kind).is_mergeable()) else {
            return Ok(());
        };
        let overlay = Vec::from_iter(write.records.iter().map(|(sub, record)| WriteOp::Put {
            key: Mark::Overlay.key(&[data_key, sub]),
            value: record.as_ref().map_or(vec![DELETED], |record| [&[WRITTEN], &record[..]].concat()).into(),
        }));
        if let Some(before) = decode_head(self.read(data_key, b"")?.as_ref())?.filter(|head| head.kind == kind) {
            self.mark_removals(stamp, data_key, before, write)?;
        }
        Ok(write_batch_with_retries(&self.state.engine, &overlay)?)
    }

    fn mark_removals(&self, stamp: Stamp, data_key: &[u8], before: Head, write: KeyWrite<'_>) -> anyhow::Result<()> {
        let after = write.records.get(&b""[..]).map_or(Ok(Some(before)), |record| decode_head(record.as_ref()))?;
        let is_applications = stamp >= self.keep_after || self.state.is_replaced(data_key)?;
        // A hash leaves its chunk, and so its generation, when a part of it changes.
        let chunk = before.generation.filter(|_| before.chunked.is_some()).map(|it| chunk::chunk_key(b"", it, 0));
        let keeps_records =
            |after: &Head| chunk.is_some() || before.generation.is_none_or(|it| after.generation == Some(it));
        let Some(after) =
            after.filter(|after| after.kind == before.kind && keeps_records(after) && !write.deletes_head)
        else {
            if after.is_some() && stamp >= self.keep_after {
                self.state.set_mark(Mark::Deleted, &[data_key])?;
            } else if is_applications && !ValueType::of(before.kind).outlives_its_elements {
                self.mark_only_member(data_key, before.kind, chunk.as_deref())?;
            }
            return self.state.set_mark(Mark::Replaced, &[data_key]);
        };
        // Only the readers of groups acknowledge.
        if !is_applications && !ValueType::of(before.kind).has_groups {
            return Ok(());
        }
        // The sweep deletes the records of earlier values.
        let is_current = |sub: &[u8]| Generation::decode(sub).is_none_or(|(own, _)| Some(own) == after.sub_records());
        let mut records: ChangedRecords<'_> = write.records;
        records.retain(|sub, _| is_current(sub));
        records.extend(chunk.as_deref().filter(|sub| !is_current(sub)).map(|sub| (sub, None)));
        each_removed_element(before.kind, &records, &KeyBefore { tracker: self, data_key }, &mut |removal| {
            if is_applications || removal.is_acknowledgement {
                self.state.mark_removed(data_key, &removal.element.to_bytes())?;
            }
            Ok(())
        })
    }

    /// Marks the member of a deleted collection, if it had only one. The log does not tell the removal of a last member from a DEL. A
    /// collection with more members is taken to be deleted as a whole, which may be part of the mistake.
    fn mark_only_member(&self, data_key: &[u8], kind: Kind, chunk: Option<&[u8]>) -> anyhow::Result<()> {
        let (deletion, mut members) = (ChangedRecords::from([(chunk.unwrap_or_default(), None)]), Vec::new());
        each_removed_element(kind, &deletion, &KeyBefore { tracker: self, data_key }, &mut |removal| {
            members.push(removal.element.to_bytes());
            Ok(())
        })?;
        if let [only] = &members[..] { self.state.mark_removed(data_key, only) } else { Ok(()) }
    }
}
