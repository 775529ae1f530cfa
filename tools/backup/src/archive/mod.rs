//! The archived log: the Raft entries written after a backup, kept for point-in-time recovery.
//!
//! ```text
//! DIR/log/CLUSTER/RANGE/INDEX-WRITER             the entries after INDEX, in frames
//! DIR/log/CLUSTER/RANGE/INDEX-WRITER-LAST-TIME   the same up to LAST: everything that was acknowledged until TIME, in ms
//! DIR/log/CLUSTER/RANGE/split                    where that log ends, and `points` goes on (`first_split.rs`)
//! DIR/points/CLUSTER/...                         with several ranges, in place of these: all logs in one sequence (`points.rs`)
//! DIR/ends/CLUSTER/...                           how far each writer has come (`ends.rs`)
//! ```
//!
//! A file consists of *frames*: compressed, checksummed batches of entries. WRITER is a random id of the archiving process. Each of a
//! writer's files begins where its previous file ended. Other writers may archive the same entries at the same time.
//!
//! A local directory uses the first form of name, because its files grow. Each frame is synced before the next is appended, so a crash can
//! tear only the last frame. S3 objects cannot grow, so a bucket gets a new file of the second form every few seconds. Readers accept both
//! forms everywhere. So do older releases, which parse everything after INDEX as the writer.

mod ends;
mod file;
mod first_split;
mod frame;
mod points;
mod read;
mod upload;
mod write;

pub use self::ends::{ArchiveEndCheck, ArchiveLoss};
pub(crate) use self::first_split::{continuation_file, last_unsplit_index};
pub(crate) use self::points::MultiRangeArchiveWriter;
pub use self::points::ReplayPlan;
pub(crate) use self::write::ArchiveWriter;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::ControlFlow;
    use std::path::Path;
    use std::sync::Arc;
    use std::time::{Duration, SystemTime};

    use dstore_storage::snapshot::Records;

    use super::file::{LOG_DIR, LogFileEnd};
    use super::*;
    use crate::error::StoreError;
    use crate::files::{AccessMode, StorageBackend};
    use crate::location::StoreLocation;
    use crate::manifest::{FORMAT_SINGLE_RANGE, Manifest, RangeBackup};
    use crate::store::Store;

    fn open(path: &Path) -> (Store, Arc<dyn StorageBackend>) {
        let place = StoreLocation::directory(path);
        (Store::open(&place, AccessMode::Adds).unwrap(), place.open(false).unwrap())
    }

    fn entries(indexes: std::ops::Range<u64>) -> Vec<u8> {
        let mut entries = Vec::new();
        indexes
            .for_each(|index| Records::push(&mut entries, &index.to_be_bytes(), format!("entry {index}").as_bytes()));
        entries
    }

    fn backup(index: u64) -> Manifest {
        let range = RangeBackup { range: 1, index, ..RangeBackup::default() };
        Manifest {
            format: FORMAT_SINGLE_RANGE,
            began_ms: 0,
            cluster: "c".to_owned(),
            ranges: vec![range],
            ..Manifest::default()
        }
    }

    /// Reads the archive after `index`. Returns the covered time and the indexes of the entries.
    fn read(store: &Store, index: u64) -> Result<(u64, Vec<String>), StoreError> {
        let manifest = backup(index);
        let mut found = Vec::new();
        let covered = store.read_log((&manifest, &manifest.ranges[0]), u64::MAX, |payload| {
            found.push(String::from_utf8_lossy(&payload[6..]).into_owned());
            Ok::<_, StoreError>(ControlFlow::Continue(()))
        })?;
        Ok((covered, found))
    }

    #[test]
    fn what_follows_a_backup_is_read_whoever_has_archived_it() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        assert_eq!(read(&store, 3).unwrap(), (0, vec![]));
        let mut archive = ArchiveWriter::new(files.clone(), "c", 1, 3);
        archive.append(5, 100, &entries(4..6)).unwrap();
        archive.append(7, 200, &entries(6..8)).unwrap();
        // A second writer starts at a later index, and both writers continue.
        let mut other = ArchiveWriter::new(files.clone(), "c", 1, 5);
        other.append(9, 300, &entries(6..10)).unwrap();
        archive.append(8, 250, &entries(8..9)).unwrap();
        assert_eq!(read(&store, 3).unwrap(), (300, (4..10).map(|index| index.to_string()).collect()));
        assert_eq!(read(&store, 8).unwrap(), (300, vec!["9".to_owned()]));
        assert_eq!(read(&store, 9).unwrap(), (300, vec![]));
        // A third writer stops early. The second writer's later entries are still found, although its file begins earlier.
        let mut early = ArchiveWriter::new(files.clone(), "c", 1, 7);
        early.append(8, 300, &entries(8..9)).unwrap();
        assert_eq!(read(&store, 7).unwrap().1, ["8", "9"]);
        assert!(
            matches!(read(&store, 1), Err(StoreError::NotArchived { last: 1, after: 3, .. })),
            "the entries 2 and 3 are missing"
        );
    }

    #[test]
    fn an_interruption_costs_the_last_frame_only() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        let mut archive = ArchiveWriter::new(files.clone(), "c", 1, 0);
        archive.append(2, 100, &entries(1..3)).unwrap();
        let file = files.list_recursive(LOG_DIR).unwrap().remove(0);
        let (path, bytes) = (files.display_path(&file.name), file.bytes as usize);
        archive.append(4, 200, &entries(3..5)).unwrap();
        let whole = fs::read(&path).unwrap();
        for length in bytes..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert_eq!(read(&store, 0).unwrap(), (100, vec!["1".to_owned(), "2".to_owned()]), "{length} bytes");
        }
        ArchiveWriter::new(files.clone(), "c", 1, 2).append(3, 300, &entries(3..4)).unwrap();
        assert_eq!(read(&store, 0).unwrap().1.len(), 3);
    }

    #[test]
    fn damage_before_the_last_frame_is_no_interruption() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        let mut archive = ArchiveWriter::new(files.clone(), "c", 1, 0);
        archive.append(2, 100, &entries(1..3)).unwrap();
        let file = files.list_recursive(LOG_DIR).unwrap().remove(0);
        archive.append(4, 200, &entries(3..5)).unwrap();
        let path = files.display_path(&file.name);
        let whole = fs::read(&path).unwrap();
        for at in 0..file.bytes as usize {
            let mut content = whole.clone();
            content[at] ^= 1;
            fs::write(&path, &content).unwrap();
            assert!(matches!(read(&store, 0), Err(StoreError::Damaged { .. })), "byte {at}");
            assert!(matches!(store.verify_logs(&[]), Err(StoreError::Damaged { .. })), "byte {at}");
        }
    }

    /// Writes an immutable log file, named as in a bucket. Returns its name.
    fn upload(files: &dyn StorageBackend, writer: u64, (after, last, covered_ms): (u64, u64, u64)) -> String {
        let name = file::log_file_name("log/c/1", after, writer, Some(LogFileEnd { last, covered_ms }));
        files.write(&name, frame::encode(covered_ms, &entries(after + 1..last + 1)).unwrap()).unwrap();
        name
    }

    #[test]
    fn a_lost_or_shortened_file_is_damage_but_a_gap_between_runs_is_not() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        let names = [(0, 2, 100), (2, 4, 200), (4, 6, 300)].map(|file| upload(&*files, 1, file));
        upload(&*files, 2, (8, 9, 500));
        let backups = [backup(0), backup(8), backup(20)];
        assert_eq!(store.archived_until_ms(&backups).unwrap(), [300, 500, 0]);
        assert_eq!(store.verify_logs(&backups).unwrap(), 4);
        assert!(matches!(store.verify_logs(&backups[..1]), Err(StoreError::NotArchived { last: 6, .. })));
        files.write(&names[1], Vec::new()).unwrap();
        assert!(matches!(read(&store, 0), Err(StoreError::Damaged { .. })));
        files.remove(&names[1]).unwrap();
        assert_eq!(store.archived_until_ms(&backups).unwrap(), [100, 500, 0]);
        assert!(matches!(store.verify_logs(&backups), Err(StoreError::NotArchived { last: 2, .. })));
    }

    #[test]
    fn files_of_idle_times_are_removed_but_no_restorable_time() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        for file in [(0, 2, 100), (2, 2, 200), (2, 3, 300), (3, 3, 400), (3, 3, 500)] {
            upload(&*files, 1, file);
        }
        store.prune_log(&[backup(2)]).unwrap();
        assert_eq!(files.list_recursive(LOG_DIR).unwrap().len(), 2);
        assert_eq!(read(&store, 2).unwrap(), (500, vec!["3".to_owned()]));
        store.prune_log(&[backup(3)]).unwrap();
        assert_eq!(read(&store, 3).unwrap(), (500, vec![]));
    }

    #[test]
    fn only_what_no_backup_needs_is_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        for (cluster, after) in [("c", 0), ("c", 2), ("c", 4), ("lost", 0), ("lost", 2)] {
            ArchiveWriter::new(files.clone(), cluster, 1, after)
                .append(after + 2, after, &entries(after + 1..after + 3))
                .unwrap();
        }
        let backups = [backup(3), backup(5)];
        store.prune_log(&backups).unwrap();
        assert_eq!(files.list_recursive(LOG_DIR).unwrap().len(), 5, "all may still grow");
        for file in files.list_recursive(LOG_DIR).unwrap() {
            let file = fs::File::options().append(true).open(files.display_path(&file.name)).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
        }
        store.prune_log(&backups).unwrap();
        assert_eq!(files.list_recursive(LOG_DIR).unwrap().len(), 2);
        assert_eq!(read(&store, 3).unwrap().1, ["4", "5", "6"]);
        assert!(read(&store, 1).is_err());
    }
}
