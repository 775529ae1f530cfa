//! [`ArchiveResumePosition`] lets a restarted archiver continue the existing archive, without taking a new backup.
//!
//! The resume position comes only from the archive's files. The nodes may have truncated their logs beyond it, which
//! shows only when the entries are requested.

use std::sync::atomic::AtomicBool;

use dstore_resp_client::RETRY_INTERVAL;

use super::points::MultiRangeArchiverState;
use super::{ArchiverControl, ArchiverOutcome, ArchiverState, CatchUpState, run_archiver_from_state};
use crate::archive::ArchiveWriter;
use crate::follow_ranges::MultiRangeArchiver;
use crate::gaps::Gaps;
use crate::location::StoreLocation;
use crate::manifest::Manifest;
use crate::store::Store;
use crate::take::{BACKUP_STALL_TIMEOUT, BackupProgress, BackupSession, SourceCluster};

/// If backups were taken after the log archive ends, the archiver tries to resume from at most this many of the newest. The nodes are
/// unlikely to still have the log entries that follow older backups.
const RESUME_BACKUP_CANDIDATES_MAX: usize = 3;

/// The position at which a restarted archiver continues the archive of a backup.
pub(crate) struct ArchiveResumePosition {
    backup: Manifest,
    tail: ArchiverState,
    /// The periods that will still be missing from the archive after the archiver has resumed successfully. `None` if they could not be
    /// determined.
    gaps: Option<Gaps>,
}

impl ArchiveResumePosition {
    /// Returns the names of the backups from which the archiver should try to resume, in the order to try them. The cluster's newest backup
    /// that has a log archive comes first, followed by the last few backups taken after it.
    ///
    /// # Errors
    ///
    /// The store cannot be read, the user is refused, or no node answers for a minute.
    pub(crate) fn candidate_backup_names(
        store: &Store,
        cluster: &SourceCluster<'_>,
        show: &mut dyn FnMut(&BackupProgress<'_>),
    ) -> anyhow::Result<Vec<String>> {
        let (_, id, _) = BackupSession::new(cluster, show).retry(BACKUP_STALL_TIMEOUT, BackupSession::connect)?;
        let mut names = Vec::new();
        for found in store.backups_of_cluster(&id)?.rev() {
            let (name, backup) = found?;
            let is_archived = backup.begins_archive || store.archive_end(&backup)?.is_some();
            if is_archived || names.len() < RESUME_BACKUP_CANDIDATES_MAX {
                names.insert(0, name);
            }
            if is_archived {
                break;
            }
        }
        Ok(names)
    }

    /// Finds the end of the log archive that follows the backup `name`. Set `is_last` if there is no later backup to resume from. Only then
    /// does the archiver carry on with the other ranges when one range's log is lost during an outage.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    pub(crate) fn find_for_backup(
        store: &Store,
        cluster: &SourceCluster<'_>,
        name: &str,
        is_last: bool,
    ) -> anyhow::Result<ArchiveResumePosition> {
        let backup = store.read_manifest(name)?;
        // Ignore errors: damage to older archive files must not stop new archiving.
        let mut gaps = store.find_archive_gaps(backup.cluster_id()).ok();
        if let Some(Gaps { permanent, trailing, .. }) = &mut gaps {
            permanent.extend(trailing.drain(..).filter(|gap| *gap.backup <= *name));
        }
        let make_room = |archive: &ArchiveWriter| {
            while archive.upload_status().backlog_bytes > cluster.upload_backlog_bytes_max
                && cluster.check_not_cancelled().is_ok()
            {
                std::thread::sleep(RETRY_INTERVAL);
            }
        };
        let next = store.continuation(&backup, u64::MAX)?;
        let start = next.as_ref().unwrap_or(&backup);
        let tail = ArchiverState::resume(store, start, || {
            Ok(MultiRangeArchiverState::resume(MultiRangeArchiver::resume(store, start, make_room)?, !is_last))
        })?;
        Ok(ArchiveResumePosition { backup, tail, gaps })
    }

    /// Resumes archiving the Raft log, and runs until `should_stop` is set. Passes [`BackupProgress::Resumed`] to `show` once it has caught
    /// up with the cluster.
    ///
    /// # Errors
    ///
    /// A directory cannot be written, or the user may not read the log.
    pub(crate) fn resume_archiving(
        self,
        (place, cluster): (&StoreLocation, &SourceCluster<'_>),
        should_stop: &AtomicBool,
        show: &mut dyn FnMut(&BackupProgress<'_>),
    ) -> anyhow::Result<ArchiverOutcome> {
        if let Some(points) = self.tail.points()
            && let Some(behind) = points.logs.progress_of_lagging_ranges()
        {
            show(&BackupProgress::Behind(behind));
        }
        // Set the position at once, since the nodes may not be keeping their logs for this archive yet.
        if let Some(position) = self.tail.complete_position() {
            cluster.reporter.set_position(&position);
        }
        let control = ArchiverControl::new(
            (place, cluster),
            (&self.backup, self.gaps.as_ref()),
            &self.tail,
            should_stop,
            CatchUpState::Reading,
        )?;
        cluster.reporter.report_now();
        run_archiver_from_state(BackupSession::new(cluster, show), self.tail, &self.backup, control)
    }
}
