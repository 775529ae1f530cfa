//! [`Retention`]: deletes old backups by their number and age. It runs only after a new backup is complete.

use std::collections::BTreeMap;

use dstore_config::Period;

use crate::error::StoreError;
use crate::files::AccessMode;
use crate::location::StoreLocation;
use crate::remove::Removal;
use crate::store::Store;

/// The minimum time between two backups taken by `--follow` for both to count towards `--keep` when it prunes. Some must count, or a store
/// that holds only such backups would never be pruned.
const DAY_MS: u64 = 24 * 3_600_000;

/// The rules for removing old backups. A backup stays if any of the given rules keeps it, and all stay without a rule.
#[derive(Clone, Debug, Default)]
pub struct Retention {
    /// Keeps this many of the newest backups; at least 1. Those that begin an archive do not count.
    pub keep: Option<u32>,
    /// Keeps the backups that are needed to go back by this time.
    pub keep_for: Option<Period>,
    /// Removes only the backups that the nodes of the cluster with this id took. Its other old backups stay, without their archive.
    pub cluster_id: Option<String>,
}

/// The fields of a readable backup's manifest that the retention rules use.
struct BackupRetentionInfo {
    /// The backup's index in the sorted list of backup names.
    at: usize,
    state_ms: u64,
    begins_archive: bool,
}

impl Retention {
    /// Whether any backup is ever removed.
    pub fn has_rules(&self) -> bool {
        self.keep.is_some() || self.keep_for.is_some()
    }

    /// Removes the backups that no rule keeps. `now_ms` is the time of the backup that was just taken, and `follows`
    /// says whether an archiver took it.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written, or another process uses it.
    pub fn prune_backups(&self, place: &StoreLocation, now_ms: u64, follows: bool) -> Result<Removal, StoreError> {
        if !self.has_rules() {
            return Ok(Removal::default());
        }
        let store = Store::open(place, AccessMode::Reads)?;
        let (names, mut backups) = (store.list_backup_names()?, Vec::new());
        // Clusters may share a store. For each cluster, keep the last backup before the retention period: log replay starts from that
        // backup.
        let mut bases = BTreeMap::new();
        let (mut exempt, mut by_hand) = (Vec::new(), Vec::new());
        for (at, name) in names.iter().enumerate() {
            match store.read_manifest(name) {
                Ok(backup) if self.cluster_id.as_ref().is_some_and(|own| own != backup.cluster_id()) => {
                    exempt.push(name)
                }
                Ok(backup) => {
                    let state_ms = backup.snapshot_time_ms();
                    if self.keep_for.is_some_and(|Period(ms)| state_ms <= now_ms.saturating_sub(ms)) {
                        bases.insert(backup.cluster_id().to_owned(), name);
                    } else if self.keep_for.is_some() {
                        // A wrong clock may have given it a name that sorts before older backups.
                        exempt.push(name);
                    }
                    by_hand.extend((self.cluster_id.is_some() && !backup.is_by_node).then_some(name));
                    backups.push(BackupRetentionInfo { at, state_ms, begins_archive: backup.begins_archive });
                }
                // A damaged backup may be of any cluster.
                Err(StoreError::Damaged { .. }) => exempt.extend(self.cluster_id.as_ref().map(|_| name)),
                // So may one in cold storage, and it may be its cluster's last before the period.
                Err(StoreError::Cold { .. }) => {
                    exempt.extend((self.cluster_id.is_some() || self.keep_for.is_some()).then_some(name));
                }
                Err(error) => return Err(error),
            }
        }
        let standalone = store.standalone_backup_names()?;
        drop(store);
        let old = &names[..self.oldest_kept_backup_index(&backups, now_ms, follows)];
        exempt.extend(bases.into_values());
        let old = old.iter().filter(|name| !exempt.contains(name)).cloned();
        let (mut kept, names): (Vec<_>, Vec<_>) = old.partition(|name| by_hand.contains(&name));
        kept.retain(|name| !standalone.contains(name));
        if names.is_empty() && kept.is_empty() {
            return Ok(Removal::default());
        }
        let store = Store::open(place, AccessMode::Removes)?;
        store.mark_standalone(&kept)?;
        store.remove_backups(&names)
    }

    /// The index of the oldest backup that the retention rules keep. All newer backups are kept too.
    fn oldest_kept_backup_index(&self, backups: &[BackupRetentionInfo], now_ms: u64, follows: bool) -> usize {
        let mut counted: Vec<&BackupRetentionInfo> = Vec::new();
        for backup in backups {
            let is_next_day = counted.last().is_none_or(|last| backup.state_ms.saturating_sub(last.state_ms) >= DAY_MS);
            if !backup.begins_archive || (follows && is_next_day) {
                counted.push(backup);
            }
        }
        let by_count = self.keep.map(|count| counted.into_iter().nth_back(count as usize - 1));
        // Restoring to the start of the `--keep-for` period needs the preceding backup.
        let by_age =
            self.keep_for.map(|Period(ms)| backups.iter().rfind(|it| it.state_ms <= now_ms.saturating_sub(ms)));
        by_count.into_iter().chain(by_age).map(|oldest| oldest.map_or(0, |backup| backup.at)).min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{Manifest, RangeBackup};

    #[test]
    fn a_cluster_can_leave_the_backups_of_others_alone() {
        let scratch = tempfile::tempdir().unwrap();
        let place = StoreLocation::directory(scratch.path());
        for (began_ms, cluster) in [(1, "other"), (2, "other"), (3, "own"), (4, "own"), (100, "own")] {
            let ranges = vec![RangeBackup { range: 1, index: 1, ..RangeBackup::default() }];
            let cluster = cluster.to_owned();
            let backup = Manifest { format: 1, began_ms, cluster, ranges, is_by_node: true, ..Manifest::default() };
            Store::open(&place, AccessMode::Adds).unwrap().commit_backup(&format!("{began_ms:03}"), &backup).unwrap();
        }
        // A recent backup whose name sorts first.
        let store = Store::open(&place, AccessMode::Adds).unwrap();
        store.commit_backup("000", &store.read_manifest("100").unwrap()).unwrap();
        drop(store);
        let all = Retention { keep_for: Some(Period(10)), ..Retention::default() };
        let own = Retention { cluster_id: Some("own".to_owned()), ..all.clone() };
        assert_eq!(own.prune_backups(&place, 100, false).unwrap().names, ["003"]);
        assert_eq!(all.prune_backups(&place, 100, false).unwrap().names, ["001"]);
    }

    #[test]
    fn the_backups_after_gaps_count_once_a_day_at_most() {
        let times = [0, 1, 2, DAY_MS, DAY_MS + 1, 2 * DAY_MS];
        let backups = Vec::from_iter((0..).zip(times).map(|(at, state_ms)| BackupRetentionInfo {
            at,
            state_ms,
            begins_archive: at > 0,
        }));
        let first_kept = |keep, ms: Option<u64>, follows| {
            Retention { keep, keep_for: ms.map(Period), cluster_id: None }.oldest_kept_backup_index(
                &backups,
                2 * DAY_MS,
                follows,
            )
        };
        assert_eq!(first_kept(Some(1), None, false), 0);
        assert_eq!([1, 2, 3, 4].map(|keep| first_kept(Some(keep), None, true)), [5, 3, 0, 0]);
        assert_eq!([0, 1, DAY_MS + 1, 9 * DAY_MS].map(|ms| first_kept(None, Some(ms), false)), [5, 4, 2, 0]);
        assert_eq!([1, 2].map(|keep| first_kept(Some(keep), Some(1), true)), [4, 3]);
    }
}
