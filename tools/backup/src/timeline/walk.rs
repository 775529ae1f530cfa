//! Reads each archived log entry of a time period exactly once, even if the period spans several backups or gaps in the archive.

use std::ops::ControlFlow;

use anyhow::{Context, ensure};
use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::RangeId;
use dstore_storage::date::time;

use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::stamps::StampedEntry;
use crate::store::Store;

/// The archive is read this far past the end of the requested period, because a transaction with a timestamp in the period may log its
/// commit later.
const LATE_COMMIT_MARGIN_MS: u64 = 60_000;

/// A span of time in milliseconds since the Unix epoch, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The start of the period, inclusive, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// The end of the period, inclusive, in milliseconds since the Unix epoch.
    pub to_ms: u64,
}

impl Period {
    pub(super) fn contains(self, ms: u64) -> bool {
        (self.from_ms..=self.to_ms).contains(&ms)
    }
}

/// A backup, log entry or gap that `walk_archive` has found in the archive.
pub(super) enum ArchiveItem<'a> {
    /// A backup. The log entries that follow apply on top of its snapshot.
    Backup(&'a Manifest),
    Entry(RangeId, StampedEntry),
    /// The writes of this period are not archived.
    Gap(Period),
}

/// Calls `take` with each backup, log entry and archive gap of a cluster in `period`, and with some items just outside the period. Returns
/// the part of the period that the backups and their archived logs cover.
pub(super) fn walk_archive(
    store: &Store,
    cluster_id: &str,
    period: Period,
    take: &mut dyn FnMut(ArchiveItem<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<Period> {
    // Manifests are large, so only one is kept at a time.
    let (mut backups, standalone) = (Vec::new(), store.standalone_backup_names()?);
    for name in store.list_backup_names()?.into_iter().filter(|name| !standalone.contains(name)) {
        let backup = store.read_manifest(&name)?;
        if backup.cluster_id() == cluster_id {
            backups.push((backup.snapshot_time_ms(), backup.earlier_archive_end_ms(), name));
        }
    }
    backups.sort();
    let first = backups.partition_point(|(state_ms, ..)| *state_ms <= period.from_ms).saturating_sub(1);
    let from_ms = backups.get(first).context("there are no backups yet")?.0.max(period.from_ms);
    ensure!(from_ms <= period.to_ms, "there is no backup from before {} UTC", time(period.to_ms));
    // The archives that the last replay has read: two if it has crossed the first split.
    let (mut end_ms, mut archives) = (0, Vec::new());
    for (state_ms, earlier_end_ms, name) in &backups[first..] {
        let gap = Period { from_ms: end_ms, to_ms: *state_ms };
        if !archives.is_empty() && end_ms < period.to_ms.min(*earlier_end_ms) {
            take(ArchiveItem::Gap(gap))?;
        }
        if *state_ms > period.to_ms {
            return Ok(Period { from_ms, ..period });
        }
        let backup = store.read_manifest(name)?;
        if !archives.contains(&(backup.cluster.clone(), backup.format)) || *state_ms > end_ms {
            take(ArchiveItem::Backup(&backup))?;
            let until_ms = period.to_ms.saturating_add(LATE_COMMIT_MARGIN_MS);
            let next = store.continuation(&backup, until_ms)?;
            end_ms = replay_after_backup(store, (&backup, next.as_ref()), until_ms, take)?.max(*state_ms).max(end_ms);
            archives = [backup].into_iter().chain(next).map(|it| (it.cluster, it.format)).collect();
        }
    }
    ensure!(from_ms <= end_ms, "{} UTC is not archived: the log ends at {} UTC", time(from_ms), time(end_ms));
    Ok(Period { from_ms, to_ms: end_ms.min(period.to_ms) })
}

/// Calls `take` with the archived log entries that follow `backup`, up to `until_ms` or the first gap in the archive. Returns the time up
/// to which no entry is missing. `next` is the backup's [continuation](Store::continuation).
pub(super) fn replay_after_backup(
    store: &Store,
    (backup, next): (&Manifest, Option<&Manifest>),
    until_ms: u64,
    take: &mut dyn FnMut(ArchiveItem<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    if backup.uses_restore_points() {
        let route = store.plan_replay_beyond(backup, until_ms)?;
        store.replay_stamped((backup, &route), |range, entry| take(ArchiveItem::Entry(range, entry)))?;
        return Ok(route.last_complete_restore_point_ms().unwrap_or(0));
    }
    let range = backup.ranges.first().context("the backup has no range")?;
    if let Some(next) = next {
        store.read_log_until_split((backup, next), |entry| {
            take(ArchiveItem::Entry(RangeId(range.range), StampedEntry::of_single_range(entry)))
        })?;
        return Ok(replay_after_backup(store, (next, None), until_ms, take)?.max(next.snapshot_time_ms()));
    }
    let mut last_ms = 0;
    let read = store.read_log::<anyhow::Error>((backup, range), until_ms, |payload| {
        if !payload.is_empty() {
            let entry = Entry::decode(&Bytes::copy_from_slice(payload))?;
            last_ms = entry.last_stamp.ms();
            take(ArchiveItem::Entry(RangeId(range.range), StampedEntry::of_single_range(entry)))?;
        }
        Ok(ControlFlow::Continue(()))
    });
    let covered_ms = read.or_else(|error| match error.downcast_ref() {
        Some(StoreError::NotArchived { covered_ms, .. }) => Ok(*covered_ms),
        _ => Err(error),
    })?;
    Ok(covered_ms.max(last_ms))
}
