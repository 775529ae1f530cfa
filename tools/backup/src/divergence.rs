//! Checks before a backup is stored that the cluster still has what the place holds of it. Otherwise its disks were set back, and a restore
//! of the new backup would replay entries of another history.

use dstore_resp_client::{Client, RETRY_INTERVAL, has_error_code};
use dstore_storage::layout::Stamp;

use crate::connection::NODE_CATCH_UP_TIMEOUT;
use crate::error::StoreError;
use crate::log_source::{
    ArchivedLogEnd, LOG_DIVERGED_ERROR_CODE, NotYetApplied, check_log_not_rewritten, fetch_commit_position,
    is_error_reply,
};
use crate::manifest::Manifest;
use crate::store::Store;

/// The number of consecutive checks that must find the cluster's log diverged from the archived log before the backup fails.
const DIVERGENCE_CHECK_ATTEMPTS: usize = 20;

/// Fails if the cluster lacks archived entries that are newer than `backup`. An unreadable archive passes the check.
pub(crate) fn check_archive_not_diverged(
    store: &Store,
    backup: &Manifest,
    connect: impl Fn() -> anyhow::Result<Client>,
) -> anyhow::Result<()> {
    // A log that ends before the previous backup does not reach that one's archive yet, but would later.
    let ahead = previous_backup(store, backup).filter(|previous| previous.is_ahead_of(backup));
    let furthest = ahead.as_ref().unwrap_or(backup);
    let (end, last_entry) = match &furthest.ranges[..] {
        [range] => {
            let archived = store.last_index_and_timestamp((furthest, range)).ok();
            let newer = archived.filter(|(_, stamp)| *stamp != backup.last_stamp());
            (None, newer.map(|(index, stamp)| (ArchivedLogEnd { range: range.range, index, term: 0 }, stamp)))
        }
        _ => (store.archive_end(furthest).ok().flatten().or_else(|| ahead.as_ref().map(Manifest::restore_point)), None),
    };
    if end.is_none() && last_entry.is_none() {
        return Ok(());
    }
    let client = &mut connect()?;
    // Check repeatedly: a running archiver may store an entry before the leader applies it, which looks like divergence.
    for _ in 0..DIVERGENCE_CHECK_ATTEMPTS {
        let mut agrees = true;
        if let Some((position, stamp)) = last_entry {
            agrees = backup.last_stamp() < stamp && has_entry(client, position, stamp)?;
        }
        for (&range, &index) in end.iter().flat_map(|end| &end.indexes) {
            let tip = fetch_commit_position(client, ArchivedLogEnd { range, index, term: 0 })?;
            agrees &= !tip.has_leader || tip.index >= index;
        }
        if agrees {
            return Ok(());
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Err(StoreError::OtherHistory { path: store.backend().display_path("") }.into())
}

/// The newest stored backup whose archive would also be that of `backup`.
fn previous_backup(store: &Store, backup: &Manifest) -> Option<Manifest> {
    let stored = store.backups_of_cluster(backup.cluster_id()).ok()?.rev().map_while(Result::ok);
    stored
        .map(|(_, stored)| stored)
        .find(|stored| stored.cluster == backup.cluster && stored.uses_restore_points() == backup.uses_restore_points())
}

/// Whether the cluster's only range has the archived entry that ends at `position`. Its timestamp alone would not tell, since any
/// write passes it. A node that does not show the entry, as after a compaction, counts as having it.
fn has_entry(client: &mut Client, position: ArchivedLogEnd, stamp: u64) -> anyhow::Result<bool> {
    if client.call_text(&["KV.STAMP"])?.parse::<u64>()? < stamp {
        return Ok(false);
    }
    let ms = Stamp::from_u64(stamp).ms();
    match check_log_not_rewritten(client, "LOG", (position, ms..=ms), NODE_CATCH_UP_TIMEOUT) {
        Err(error) if has_error_code(&error, LOG_DIVERGED_ERROR_CODE) => Ok(false),
        // The node may only lag, so the backup is tried again.
        Err(error) if error.is::<NotYetApplied>() || !is_error_reply(&error) => Err(error),
        _ => Ok(true),
    }
}
