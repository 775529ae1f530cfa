//! [`ChangeReader`] reads a growing archive, so that `dstore undo` learns which keys clients have changed since a timestamp.
//!
//! A change may be delivered twice. Periods that the archive lacks are reported as gaps. All timestamps are delivered in the era of the
//! reader's start, which may come from the backup of another cluster.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::layout::Stamp;
use dstore_storage::{RangeId, WriteOp};

use super::effects::{KeyEffect, KeyEffectDecoder, RemovalCause};
use super::walk::Period;
use crate::archive::last_unsplit_index;
use crate::era::in_era_of;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::store::Store;

/// A write or deletion by a client, as a `ChangeReader` finds it in the log archive. Keys are in the storage engine's encoding.
#[derive(Debug)]
pub enum ClientChange<'a> {
    /// A key, one of its members, or a metadata record was written.
    Written(&'a [u8]),
    /// A key or a metadata record was deleted.
    Deleted(&'a [u8]),
    /// A flush has deleted a span of keys.
    Flushed(Range<&'a [u8]>),
}

/// What a [`ChangeReader`] finds in the archive.
#[derive(Debug)]
pub enum TailItem<'a> {
    /// A change of one key or span, with its timestamp. That of a cross-range transaction may precede the reader's start.
    Change(Stamp, ClientChange<'a>),
    /// A whole log entry, with its last timestamp. Each comes once, and those of one key come in order.
    Entry(Stamp, &'a [WriteOp]),
    /// The archive lacks the entries between the previous item and the next.
    Gap,
}

type ChangeSink<'a> = dyn FnMut(TailItem<'_>) -> anyhow::Result<()> + 'a;

/// Follows a growing log archive, and reports the keys that clients have changed from a given timestamp on.
#[derive(Debug)]
pub struct ChangeReader {
    cluster: String,
    /// The timestamp from which the archive is read. `start <= changes_start`.
    start: Stamp,
    changes_start: Stamp,
    /// The timestamp of each range's last entry that was delivered whole; none if no entries are wanted.
    delivered: Option<BTreeMap<RangeId, Stamp>>,
    /// The name of the newest backup whose manifest was read.
    last_name: String,
    /// How far each range's archived log has been read. This is a copy of a backup's manifest, whose log positions advance with each read.
    position: Option<Manifest>,
    /// The time until which the archive was read, in milliseconds since the Unix epoch.
    pub end_ms: u64,
    /// The periods after the start timestamp that are not archived.
    pub gaps: Vec<Period>,
}

impl ChangeReader {
    /// Creates a reader for the changes of the cluster with id `cluster`, from the timestamp `start` on.
    pub fn new(cluster: &str, start: Stamp) -> ChangeReader {
        ChangeReader {
            cluster: cluster.to_owned(),
            start,
            changes_start: start,
            delivered: None,
            last_name: String::new(),
            position: None,
            end_ms: 0,
            gaps: Vec::new(),
        }
    }

    /// Makes it also deliver whole entries, from the earlier timestamp `start` on.
    #[must_use]
    pub fn with_entries_from(self, start: Stamp) -> ChangeReader {
        ChangeReader { start: start.min(self.start), delivered: Some(BTreeMap::new()), ..self }
    }

    /// Calls `take` with each change that was archived since the last call. Some changes may be delivered more than once.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or `take` has failed.
    pub fn read_new_changes(&mut self, store: &Store, take: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        for name in store.list_backup_names()? {
            if name <= self.last_name {
                continue;
            }
            let backup = match store.read_manifest(&name) {
                // Skip a damaged backup instead of failing: `dstore undo` may not need it.
                Err(StoreError::Damaged { .. }) => continue,
                backup => backup?,
            };
            self.last_name = name;
            if backup.cluster_id() != self.cluster {
                continue;
            } else if backup.snapshot_time_ms() >= self.start.ms() {
                self.read_changes_from_archive(store, take)?;
                let gap = Period { from_ms: self.end_ms.max(self.start.ms()), to_ms: backup.snapshot_time_ms() };
                if gap.from_ms < backup.earlier_archive_end_ms() {
                    self.gaps.push(gap);
                    take(TailItem::Gap)?;
                }
            }
            self.end_ms = self.end_ms.max(backup.snapshot_time_ms());
            self.position = Some(backup);
        }
        self.read_changes_from_archive(store, take)
    }

    fn read_changes_from_archive(&mut self, store: &Store, take: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let Some(position) = &mut self.position else { return Ok(()) };
        let (start, changes_start, mut effects) = (self.start, self.changes_start, KeyEffectDecoder::default());
        let mut take = |range, entry: Entry| {
            let last_stamp = in_era_of(entry.last_stamp, start);
            if let Some(delivered) = self.delivered.as_mut().filter(|_| last_stamp >= start)
                && delivered.get(&range).is_none_or(|last| *last < entry.last_stamp)
            {
                delivered.insert(range, entry.last_stamp);
                take(TailItem::Entry(last_stamp, &entry.ops))?;
            }
            let effects = effects.decode_entry_effects(range, &entry)?;
            let is_wanted = |(stamp, _): &(Stamp, _)| last_stamp.max(*stamp) >= changes_start;
            let mut changes =
                effects.into_iter().map(|(stamp, effect)| (in_era_of(stamp, start), effect)).filter(is_wanted);
            changes.try_for_each(|(stamp, effect)| {
                client_change(effect).map_or(Ok(()), |it| take(TailItem::Change(stamp, it)))
            })
        };
        if !position.uses_restore_points()
            && let [range] = &position.ranges[..]
        {
            let mut entries = 0;
            let read = store.read_log((position, range), u64::MAX, |payload| {
                entries += 1;
                if !payload.is_empty() {
                    take(RangeId(range.range), Entry::decode(&Bytes::copy_from_slice(payload))?)?;
                }
                anyhow::Ok(ControlFlow::Continue(()))
            });
            position.ranges[0].index += entries;
            self.end_ms = self.end_ms.max(read.or_else(|error| match error.downcast_ref() {
                Some(&StoreError::NotArchived { covered_ms, .. }) => Ok(covered_ms),
                _ => Err(error),
            })?);
            // The archiver may have reached the split only after the log was read.
            let index = position.ranges[0].index;
            if let Some(next) = store.continuation(position, u64::MAX)?.filter(|it| last_unsplit_index(it) == index) {
                *position = next;
            }
        }
        if position.uses_restore_points() {
            if position.snapshot_time_ms() < start.ms() {
                store.plan_replay_until_gap(position, start.ms() - 1)?.advance_manifest_positions(position);
            }
            let route = store.plan_replay_until_gap(position, u64::MAX)?;
            store.replay((position, &route), take)?;
            route.advance_manifest_positions(position);
            self.end_ms = self.end_ms.max(position.snapshot_time_ms());
        }
        Ok(())
    }
}

/// The change that a client has made with this effect. Expirations and evictions are none.
fn client_change(effect: KeyEffect<'_>) -> Option<ClientChange<'_>> {
    match effect {
        KeyEffect::Written { key, .. }
        | KeyEffect::SubRecord { key, is_removed: false, .. }
        | KeyEffect::Metadata { key, is_removed: false } => Some(ClientChange::Written(key)),
        KeyEffect::Removed { key, cause: RemovalCause::Deleted } | KeyEffect::Metadata { key, is_removed: true } => {
            Some(ClientChange::Deleted(key))
        }
        KeyEffect::Flushed { span, .. } => Some(ClientChange::Flushed(span)),
        KeyEffect::Removed { .. } | KeyEffect::SubRecord { .. } => None,
    }
}
