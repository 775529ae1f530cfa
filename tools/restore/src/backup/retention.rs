//! [`Retention`]: deletes old backups according to `--keep` and `--keep-for`. It runs only after a new backup is complete.

use std::collections::BTreeMap;

use clap::Args;
use dstore_backup::{AccessMode, Store, StoreError, StoreLocation};
use dstore_config::Period;
use dstore_config::terminal::say;

/// The minimum time between two backups taken by `--follow` for both to count towards `--keep` when it prunes. Some must count, or a store
/// that holds only such backups would never be pruned.
const DAY_MS: u64 = 24 * 3_600_000;

/// A backup stays if any of the given rules keeps it.
#[derive(Args)]
pub(super) struct Retention {
    /// Afterwards, remove the backups before this many of the newest. Those that --follow has taken do not count
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,

    /// Afterwards, remove the backups that are not needed to go back by this time, such as 14d. With --keep, a backup stays if either keeps it
    #[arg(long, value_name = "TIME")]
    keep_for: Option<Period>,
}

/// The fields of a readable backup's manifest that the retention rules use.
struct BackupRetentionInfo {
    /// The backup's index in the sorted list of backup names.
    at: usize,
    state_ms: u64,
    begins_archive: bool,
}

impl Retention {
    /// Whether `--keep` or `--keep-for` is set.
    pub(super) fn has_rules(&self) -> bool {
        self.keep.is_some() || self.keep_for.is_some()
    }

    /// Removes the backups that no rule keeps. `now_ms` is the time of the backup that was just taken.
    pub(super) fn prune_backups(&self, place: &StoreLocation, now_ms: u64, follows: bool) -> anyhow::Result<()> {
        if !self.has_rules() {
            return Ok(());
        }
        let store = Store::open(place, AccessMode::Reads)?;
        let (names, mut backups) = (store.list_backup_names()?, Vec::new());
        // Clusters may share a store. For each cluster, keep the last backup before the retention period: log replay starts from that
        // backup.
        let mut bases = BTreeMap::new();
        for (at, name) in names.iter().enumerate() {
            match store.read_manifest(name) {
                Ok(backup) => {
                    let state_ms = backup.snapshot_time_ms();
                    if self.keep_for.is_some_and(|Period(ms)| state_ms <= now_ms.saturating_sub(ms)) {
                        bases.insert(backup.cluster_id().to_owned(), name);
                    }
                    backups.push(BackupRetentionInfo { at, state_ms, begins_archive: backup.begins_archive });
                }
                Err(StoreError::Damaged { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        drop(store);
        let old = &names[..self.oldest_kept_backup_index(&backups, now_ms, follows)];
        let names = Vec::from_iter(old.iter().filter(|name| bases.values().all(|base| base != name)).cloned());
        if !names.is_empty() {
            Store::open(place, AccessMode::Removes)?.remove_backups(&names)?;
            say(&format!("removed: {}\n", names.join(", ")));
        }
        Ok(())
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

    #[test]
    fn the_backups_after_gaps_count_once_a_day_at_most() {
        let times = [0, 1, 2, DAY_MS, DAY_MS + 1, 2 * DAY_MS];
        let backups = Vec::from_iter((0..).zip(times).map(|(at, state_ms)| BackupRetentionInfo {
            at,
            state_ms,
            begins_archive: at > 0,
        }));
        let first_kept = |keep, ms: Option<u64>, follows| {
            Retention { keep, keep_for: ms.map(Period) }.oldest_kept_backup_index(&backups, 2 * DAY_MS, follows)
        };
        assert_eq!(first_kept(Some(1), None, false), 0);
        assert_eq!([1, 2, 3, 4].map(|keep| first_kept(Some(keep), None, true)), [5, 3, 0, 0]);
        assert_eq!([0, 1, DAY_MS + 1, 9 * DAY_MS].map(|ms| first_kept(None, Some(ms), false)), [5, 4, 2, 0]);
        assert_eq!([1, 2].map(|keep| first_kept(Some(keep), Some(1), true)), [4, 3]);
    }
}
