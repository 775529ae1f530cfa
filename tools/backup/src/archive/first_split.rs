//! Joins the archive of an unsplit cluster to the sequence of several ranges that follows its first split. Stores keep such
//! archives for good, so this reader outlives level 20.
//!
//! ```text
//! DIR/log/CLUSTER/RANGE/split     the continuation: a manifest without chunks, with the log positions right after the split
//! ```
//!
//! The log of the only range ends before the entry that splits, and that entry writes nothing that a backup has. So a backup with all of
//! that log leads to the state of the continuation, and a replay goes on from there as from a backup of several ranges.
//!
//! Stores keep such archives for good, so this reader outlives feature level 20.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_range::Entry;

use super::file::range_log_directory;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::store::{Store, directory_name_set};

const CONTINUATION_FILE: &str = "split";
const CONTINUATION_BYTES_MAX: u64 = 64 << 10;

fn continuation_path(directory: &str) -> String {
    format!("{directory}/{CONTINUATION_FILE}")
}

/// The directory of the log after a backup of an unsplit cluster; none for another backup.
fn unsplit_log_directory(backup: &Manifest) -> Option<String> {
    let range = backup.ranges.first().filter(|_| !backup.uses_restore_points())?;
    Some(range_log_directory(&backup.cluster, range.range))
}

/// The file that joins a backup of an unsplit cluster to the archive after its first split; none for another backup.
pub(crate) fn continuation_file(backup: &Manifest) -> Option<String> {
    unsplit_log_directory(backup).map(|directory| continuation_path(&directory))
}

/// The index of the last entry before the split.
pub(crate) fn last_unsplit_index(continuation: &Manifest) -> u64 {
    continuation.ranges.first().map_or(0, |range| range.index.saturating_sub(1))
}

impl Store {
    /// The manifest from which a replay of `backup` goes on with restore points. There is one if the backup is of an unsplit cluster, whose
    /// archive reaches the first split without a gap, and if that split is no later than `until_ms`.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or is damaged.
    pub fn continuation(&self, backup: &Manifest, until_ms: u64) -> Result<Option<Manifest>, StoreError> {
        let Some(directory) = unsplit_log_directory(backup) else { return Ok(None) };
        let next = match self.read_continuation(&directory) {
            // The times before the split do not need the file.
            Err(StoreError::Damaged { .. } | StoreError::Cold { .. })
                if self.archive_end(backup)?.is_some_and(|end| end.at_ms >= until_ms) =>
            {
                None
            }
            next => next?,
        };
        let Some(next) = next.filter(|next| next.snapshot_time_ms() <= until_ms) else { return Ok(None) };
        let end = self.archive_end(backup)?.unwrap_or_else(|| backup.restore_point());
        Ok(end.indexes.into_values().eq([last_unsplit_index(&next)]).then_some(next))
    }

    /// Passes the non-empty entries between a backup and its [continuation](Store::continuation) to `take`, in order.
    ///
    /// # Errors
    ///
    /// A file cannot be read, entries are missing, or `take` has failed.
    pub fn read_log_until_split<E: From<StoreError>>(
        &self,
        (backup, continuation): (&Manifest, &Manifest),
        mut take: impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let directory = unsplit_log_directory(backup).unwrap_or_default();
        let damaged = |why: String| E::from(self.damaged_file_error(&directory, why));
        let [range] = &backup.ranges[..] else { return Err(damaged("its backup does not have one range".to_owned())) };
        let mut last = range.index;
        self.read_log::<E>((backup, range), u64::MAX, |payload| {
            last += 1;
            if !payload.is_empty() {
                take(Entry::decode(&Bytes::copy_from_slice(payload)).map_err(|error| damaged(error.to_string()))?)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if last == last_unsplit_index(continuation) {
            Ok(())
        } else {
            Err(damaged(format!("it ends with entry {last}, and not at the cluster's first split")))
        }
    }

    /// These backups, with each continuation behind the last backup of its archive. A gap in that archive does not matter here: its checks
    /// report that, and nothing after it may be removed meanwhile.
    pub(super) fn with_continuations(&self, backups: &[Manifest]) -> Result<Vec<Manifest>, StoreError> {
        let (directories, mut all) = (Vec::from_iter(backups.iter().map(unsplit_log_directory)), Vec::new());
        for (at, backup) in backups.iter().enumerate() {
            all.push(backup.clone());
            if let Some(directory) = &directories[at]
                && !directories[at + 1..].contains(&directories[at])
            {
                all.extend(self.read_continuation(directory)?);
            }
        }
        Ok(all)
    }

    fn read_continuation(&self, directory: &str) -> Result<Option<Manifest>, StoreError> {
        let name = continuation_path(directory);
        let Some(text) = self.backend().read(&name, CONTINUATION_BYTES_MAX)? else { return Ok(None) };
        let next = Manifest::decode(&text).and_then(|next| next.check_covers_all_keys().map(|()| next));
        next.map(Some).map_err(|why| self.damaged_file_error(&name, why))
    }

    /// Stores the continuation of the archive that has this name. The entries before the split must be stored already, and the store must
    /// be open for [`AccessMode::Adds`](crate::AccessMode::Adds), since a removal that has not seen the continuation deletes what follows it.
    pub(crate) fn write_continuation(&self, archive: &str, mut next: Manifest) -> Result<(), StoreError> {
        let directory = range_log_directory(archive, next.ranges.first().map_or(0, |range| range.range));
        // Another archiver may have been first, and a bucket may refuse to replace an object.
        if self.read_continuation(&directory).is_ok_and(|known| known.is_some_and(|it| it.ranges == next.ranges)) {
            return Ok(());
        }
        next.has_end_records = self.begin_end_records(&next)?;
        self.backend().write(&continuation_path(&directory), next.encode())?;
        self.backend().sync(&directory_name_set([directory]))?;
        self.check_lock()
    }

    /// Removes the continuation of a log that no backup needs.
    pub(super) fn remove_continuation(&self, directory: &str) -> Result<(), StoreError> {
        for file in self.backend().list(directory)?.iter().filter(|file| file.file_name() == CONTINUATION_FILE) {
            self.check_lock()?;
            self.backend().remove(&file.name)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::Stamp;
    use dstore_storage::snapshot::Records;

    use super::*;
    use crate::archive::{ArchiveWriter, MultiRangeArchiveWriter};
    use crate::files::AccessMode;
    use crate::follow::FirstSplit;
    use crate::location::StoreLocation;
    use crate::manifest::{FORMAT_SINGLE_RANGE, RangeBackup};
    use crate::point::RestorePoint;

    fn backup(index: u64) -> Manifest {
        let ranges = vec![RangeBackup { range: 1, index, ..RangeBackup::default() }];
        Manifest { format: FORMAT_SINGLE_RANGE, cluster: "c".to_owned(), ranges, ..Manifest::default() }
    }

    #[test]
    fn a_backup_goes_on_across_the_split_only_if_its_log_reaches_it() {
        let scratch = tempfile::tempdir().unwrap();
        let place = StoreLocation::directory(scratch.path());
        let (store, files) = (Store::open(&place, AccessMode::Adds).unwrap(), place.open(false).unwrap());
        let mut entries = Vec::new();
        Records::push(&mut entries, &4_u64.to_be_bytes(), b"");
        ArchiveWriter::new(files.clone(), "c", 1, 3).append(4, 99, &entries).unwrap();
        let split = FirstSplit { archive: "c".to_owned(), range: 1, index: 5, term: 2, stamp: Stamp::from_ms(100) };
        store.write_continuation(&split.archive, split.continuation()).unwrap();
        let mut sequence = MultiRangeArchiveWriter::begin(files, &split.continuation()).unwrap();
        sequence.add_entry((2, 2), b"").unwrap();
        let indexes = [(1, 5), (2, 2)].into();
        sequence.add_restore_point(&RestorePoint { at_ms: 200, indexes, ..RestorePoint::default() }).unwrap();

        assert_eq!(store.archived_until_ms(&[2, 3, 4].map(backup)).unwrap(), [0, 200, 200]);
        assert_eq!(store.continuation(&backup(3), 99).unwrap(), None);
        let (backups, next) = ([backup(3)], store.continuation(&backup(3), 100).unwrap().unwrap());
        store.read_log_until_split::<StoreError>((&backups[0], &next), |_| Ok(())).unwrap();
        store.prune_log(&backups).unwrap();
        assert_eq!(store.verify_logs(&backups).unwrap(), 2);
        assert_eq!(store.check_archive_ends(&backups).unwrap().losses, []);
        assert_eq!(store.find_end_of_replay(&backups[0]).unwrap().0, 200);

        let file = scratch.path().join("log/c/1/split");
        let content = std::fs::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        assert_eq!(store.check_archive_ends(&backups).unwrap().losses.len(), 1, "a lost continuation is noticed");
        std::fs::write(&file, "damaged").unwrap();
        assert_eq!(store.continuation(&backups[0], 99).unwrap(), None, "an earlier time does not need it");
        assert!(matches!(store.continuation(&backups[0], 100), Err(StoreError::Damaged { .. })));
        std::fs::write(&file, content).unwrap();
        store.prune_log(&[]).unwrap();
        assert!(!file.exists());
    }
}
