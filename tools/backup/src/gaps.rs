//! [`Gaps`] finds the periods between a cluster's backups that the log archive does not cover.
//!
//! Gaps are inferred rather than recorded: there is one wherever the archived log of earlier backups does not reach the next backup. So
//! this also works for archives written by older releases.

use crate::error::StoreError;
use crate::files::now_ms;
use crate::manifest::Manifest;
use crate::point::RestorePoint;
use crate::store::Store;
use crate::timeline::Period;

/// A period whose writes are missing from the log archive. The data cannot be restored or rolled back to a time within this period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// From the last restorable time before the gap to the first restorable time after it.
    pub period: Period,
    /// The name of the first backup after the unarchived period.
    pub backup: String,
}

/// The gaps in the archive of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Gaps {
    /// When the backup store was checked for gaps, in milliseconds since the Unix epoch.
    pub checked_ms: u64,
    /// The time of the cluster's oldest backup that is not standalone. The archive begins there. `None` without such a backup.
    pub earliest_ms: Option<u64>,
    /// Whether the backup store has any log archive for the cluster. The time before archiving first began does not count as a gap.
    pub has_archive: bool,
    /// The gaps in the middle of the archive, oldest first. Archiving continued from a later backup, so these gaps will never be filled.
    pub permanent: Vec<Gap>,
    /// The gaps between the end of the log archive and the backups taken since. `--follow` fills them if the nodes still have the log.
    pub trailing: Vec<Gap>,
}

/// Whether the log archive that follows the backup `first` reaches far enough to cover every write in the backup `later`. `end` is the
/// position at which that archive ends.
fn archive_reaches_backup((first, end): &(Manifest, RestorePoint), later: &Manifest) -> bool {
    let state = later.restore_point();
    (&first.cluster, first.format) == (&later.cluster, later.format)
        && !state.diverges_from(end)
        && (later.snapshot_time_ms() <= end.at_ms || state.is_at_or_before(&end.indexes))
}

impl Store {
    /// Reads the manifest of the cluster's newest backup that is not damaged.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn newest_backup(&self, cluster_id: &str) -> Result<Option<Manifest>, StoreError> {
        Ok(self.backups_of_cluster(cluster_id)?.next_back().transpose()?.map(|(_, backup)| backup))
    }

    /// Finds the gaps in the archive of the cluster with this id.
    ///
    /// # Errors
    ///
    /// The archive cannot be read.
    pub fn find_archive_gaps(&self, cluster_id: &str) -> Result<Gaps, StoreError> {
        let mut gaps = Gaps { checked_ms: now_ms(), ..Gaps::default() };
        let (mut archive, mut restorable_ms) = (None, 0);
        let standalone = self.standalone_backup_names()?;
        for found in self.backups_of_cluster(cluster_id)? {
            let (name, backup) = found?;
            if standalone.contains(&name) {
                continue;
            }
            let (state_ms, mut is_archived) = (backup.snapshot_time_ms(), backup.begins_archive);
            gaps.earliest_ms.get_or_insert(state_ms);
            if archive.as_ref().is_none_or(|archive| !archive_reaches_backup(archive, &backup)) {
                let end = self.archive_end(&backup)?;
                // A running archiver may have passed this backup since the earlier archive was read. That would look like a gap.
                if let Some(earlier) = archive.take().filter(|_| end.is_some())
                    && let Some(reached) = self.archive_end(&earlier.0)?
                    && archive_reaches_backup(&(earlier.0, reached), &backup)
                {
                    restorable_ms = restorable_ms.max(state_ms);
                }
                if gaps.has_archive && restorable_ms < backup.earlier_archive_end_ms() {
                    gaps.trailing
                        .push(Gap { period: Period { from_ms: restorable_ms, to_ms: state_ms }, backup: name });
                }
                is_archived |= end.is_some();
                let (end, backup) = match self.continuation(&backup, u64::MAX)? {
                    Some(next) => (self.archive_end(&next)?, next),
                    None => (end, backup),
                };
                let end = end.unwrap_or_else(|| backup.restore_point());
                restorable_ms = restorable_ms.max(end.at_ms);
                archive = Some((backup, end));
            }
            restorable_ms = restorable_ms.max(state_ms);
            if is_archived {
                gaps.has_archive = true;
                gaps.permanent.append(&mut gaps.trailing);
            }
        }
        Ok(gaps)
    }
}
