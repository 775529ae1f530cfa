//! Waits for a running archiver. A user who acts right after a mistake would otherwise be told that nothing has happened, or that the time
//! is not archived.

use std::time::{Duration, Instant, SystemTime};

use dstore_backup::{Manifest, Store};
use dstore_storage::date::time;

use crate::progress::ProgressLine;

/// Even an idle archive is more recent than this, as long as it is written.
pub(crate) const STALE_ARCHIVE_MS: u64 = 30_000;
/// A write usually reaches a directory or a bucket within these times. An archive that shows nothing new by then is idle.
const DIRECTORY_DELAY: Duration = Duration::from_secs(3);
const BUCKET_DELAY: Duration = Duration::from_secs(15);
/// The pause between two looks at the archive is this part of its delay.
const POLLS_PER_DELAY: u32 = 15;

/// This machine's time, in milliseconds since the Unix epoch.
pub(crate) fn local_time_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

fn usual_delay(store: &Store) -> Duration {
    if store.location().is_bucket() { BUCKET_DELAY } else { DIRECTORY_DELAY }
}

/// Waits until the archive after `backup` reaches `until_ms`, unless nothing writes it. `now_ms` is the cluster's time.
pub(crate) fn wait_for_time(store: &Store, backup: &Manifest, until_ms: u64, now_ms: u64) -> anyhow::Result<()> {
    wait(store, backup, until_ms, now_ms, Duration::from_millis(STALE_ARCHIVE_MS))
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

/// Waits until the archive after `backup` has the writes up to `until_ms`. An idle archive confirms that only after seconds, so this waits
/// no longer than a write would take.
pub(crate) fn wait_for_writes(store: &Store, backup: &Manifest, until_ms: u64, now_ms: u64) -> anyhow::Result<()> {
    wait(store, backup, until_ms, now_ms, usual_delay(store))
}

fn wait(store: &Store, backup: &Manifest, until_ms: u64, now_ms: u64, timeout: Duration) -> anyhow::Result<()> {
    let (began, mut line) = (Instant::now(), ProgressLine::new());
    loop {
        let end_ms = store.archived_until_ms(std::slice::from_ref(backup))?[0];
        let lag_ms =
            (now_ms + began.elapsed().as_millis() as u64).saturating_sub(end_ms.max(backup.snapshot_time_ms()));
        if end_ms >= until_ms || lag_ms > STALE_ARCHIVE_MS || began.elapsed() > timeout {
            return Ok(());
        }
        line.show(|_| format!("waiting for the archive to reach {} UTC", time(until_ms)));
        std::thread::sleep(usual_delay(store) / POLLS_PER_DELAY);
    }
}
