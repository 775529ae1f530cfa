//! Waits for a running archiver. A user who acts right after a mistake would otherwise be told that nothing has happened, or that the time
//! is not archived.

use std::time::{Duration, Instant, SystemTime};

use dstore_backup::{Manifest, Store};
use dstore_storage::date::time;

use crate::progress::ProgressLine;

/// Even an idle archive is more recent than this, as long as it is written.
pub(crate) const STALE_ARCHIVE_MS: u64 = 30_000;
/// The pause between two looks at the archive, in a directory and in a bucket.
const DIRECTORY_POLL_INTERVAL: Duration = Duration::from_millis(200);
const BUCKET_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// This machine's time, in milliseconds since the Unix epoch.
pub(crate) fn local_time_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// Waits until the archive after `backup` reaches `until_ms`, unless nothing writes it. `now_ms` is the cluster's time.
pub(crate) fn wait_for_time(store: &Store, backup: &Manifest, until_ms: u64, now_ms: u64) -> anyhow::Result<()> {
    wait_for_archive_end(store, until_ms, now_ms, || {
        Ok(store.archived_until_ms(std::slice::from_ref(backup))?[0].max(backup.snapshot_time_ms()))
    })
}

/// Like [`wait_for_time`], for the archive after the cluster's last backup before `until_ms`, if there is one.
pub(crate) fn wait_for_cluster_time(store: &Store, cluster: &str, until_ms: u64, now_ms: u64) -> anyhow::Result<()> {
    for name in store.list_backup_names()?.iter().rev() {
        let backup = store.read_manifest(name)?;
        if backup.cluster_id() == cluster && backup.snapshot_time_ms() <= until_ms {
            return wait_for_time(store, &backup, until_ms, now_ms);
        }
    }
    Ok(())
}

/// Calls `read_end_ms` until the archive's end reaches `until_ms`, or until it is clear that nothing writes the archive.
pub(crate) fn wait_for_archive_end(
    store: &Store,
    until_ms: u64,
    now_ms: u64,
    mut read_end_ms: impl FnMut() -> anyhow::Result<u64>,
) -> anyhow::Result<()> {
    let (began, mut line) = (Instant::now(), ProgressLine::new());
    loop {
        let (end_ms, waited_ms) = (read_end_ms()?, began.elapsed().as_millis() as u64);
        let lag_ms = now_ms.saturating_sub(end_ms).saturating_add(waited_ms);
        if end_ms >= until_ms || lag_ms > STALE_ARCHIVE_MS {
            return Ok(());
        }
        line.show(|_| format!("waiting for the archive to reach {} UTC", time(until_ms)));
        std::thread::sleep(if store.location().is_bucket() { BUCKET_POLL_INTERVAL } else { DIRECTORY_POLL_INTERVAL });
    }
}
