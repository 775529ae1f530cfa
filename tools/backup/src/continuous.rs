//! [`archive_continuously`]: keeps a log archive going. `dstore backup --follow` and the node with the lease both run it.
//!
//! It resumes the existing archive if the nodes still have the log. Whenever the archive cannot continue, it takes a new backup and begins
//! another archive from there.

mod level_20;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::bail;
use dstore_storage::date::time;

use crate::archive_reporter::BackupTask;
use crate::error::StoreError;
use crate::files::{AccessMode, now_ms};
use crate::follow::{ArchiveResumePosition, ArchiverOutcome, run_log_archiver};
use crate::gaps::Gaps;
use crate::location::StoreLocation;
use crate::manifest::Manifest;
use crate::retention::Retention;
use crate::store::Store;
use crate::take::{BackupProgress, CompletedBackup, SourceCluster, take_backup};

/// The pause before a failed backup is taken again, or the store is opened again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The status shows this until the new backup is stored. It returns if each backup takes longer than the nodes keep their logs.
const LOG_DISCARDED: &str = "the log was discarded before it was archived, so a new backup is taken. If this repeats, raise archive_log_bytes_max";

/// Archives the cluster's log in `place` until `should_stop` is set. Returns the time up to which every write is archived, in Unix
/// milliseconds. After each new backup, `retention` removes old ones.
///
/// # Errors
///
/// The store cannot be used, the user may not read the log, the work was cancelled, the last writes could not be archived, or the
/// cluster's time was reset.
pub fn archive_continuously(
    place: &StoreLocation,
    cluster: &SourceCluster<'_>,
    retention: &Retention,
    should_stop: &AtomicBool,
    show: &mut dyn FnMut(&BackupProgress<'_>),
) -> anyhow::Result<u64> {
    let mut archiver = ContinuousArchiver { place, cluster, retention, should_stop, show, has_archived: false };
    let mut ended = archiver.resume_or_begin();
    let mut has_passed_split = false;
    loop {
        match ended.as_ref().err().and_then(anyhow::Error::downcast_ref) {
            Some(error @ StoreError::Vanished { .. }) => {
                archiver.report_loss(error)?;
                ended = archiver.begin_new_archive();
                continue;
            }
            Some(error @ StoreError::TimeWasReset) => {
                cluster.reporter.set_failure(BackupTask::Archive, Some(&error.to_string()));
                // Nothing watches the place from now on.
                cluster.reporter.set_earliest_ms(0);
                cluster.reporter.report_now();
            }
            _ => {}
        }
        let outcome = ended?;
        let is_lost = outcome == ArchiverOutcome::Lost;
        let why = match outcome {
            ArchiverOutcome::Stopped { covered_ms } => {
                cluster.reporter.report_now();
                return Ok(covered_ms);
            }
            ArchiverOutcome::Incomplete { covered_ms } => {
                bail!("stopped without the last writes: those after {} UTC may not be archived", time(covered_ms))
            }
            ArchiverOutcome::Lost => "the cluster does not have the next part of its log any more",
            ArchiverOutcome::Diverged => "a range was recovered or set back, and its log may not continue the archive",
            ArchiverOutcome::Split(split) if !has_passed_split => {
                has_passed_split = true;
                ended = archiver.pass_first_split(&split);
                continue;
            }
            ArchiverOutcome::Split(_) => "the archive cannot be continued across the cluster's first split",
        };
        archiver.note(&format!("{why}: a new backup follows"));
        if is_lost {
            cluster.reporter.set_failure(BackupTask::Gap, Some(LOG_DISCARDED));
        }
        archiver.has_archived = true;
        ended = archiver.begin_new_archive();
    }
}

struct ContinuousArchiver<'a> {
    place: &'a StoreLocation,
    cluster: &'a SourceCluster<'a>,
    retention: &'a Retention,
    should_stop: &'a AtomicBool,
    show: &'a mut dyn FnMut(&BackupProgress<'_>),
    /// Whether this run has used the store. Until then, an I/O error suggests a misconfiguration, and is not retried.
    has_archived: bool,
}

impl ContinuousArchiver<'_> {
    fn resume_or_begin(&mut self) -> anyhow::Result<ArchiverOutcome> {
        self.resume().transpose().unwrap_or_else(|| self.begin_new_archive())
    }

    /// Resumes the archive of an existing backup, if the nodes still have the log entries that it needs next. Returns the reason why
    /// archiving ended, or `None` if no backup can be resumed.
    fn resume(&mut self) -> anyhow::Result<Option<ArchiverOutcome>> {
        let (cluster, mut outcome) = (self.cluster, None);
        let names =
            self.read_archive(|store, show| ArchiveResumePosition::candidate_backup_names(store, cluster, show))?;
        if names.as_ref().is_some_and(Vec::is_empty) {
            // The cluster may still show backups that were removed while nobody archived.
            cluster.reporter.set_earliest_ms(0);
        }
        let names = names.unwrap_or_default();
        for name in &names {
            let is_last = names.last() == Some(name);
            let Some(position) =
                self.read_archive(|store, _| ArchiveResumePosition::find_for_backup(store, cluster, name, is_last))?
            else {
                continue;
            };
            (self.show)(&BackupProgress::ArchiverStarts);
            self.note(&format!("continuing the archive of the backup {name}"));
            let mut has_resumed = false;
            let ended = position.resume_archiving((self.place, cluster), self.should_stop, &mut |progress| {
                has_resumed |= *progress == BackupProgress::Resumed;
                (self.show)(progress);
            })?;
            self.show_end(&ended);
            let needs_no_later_backup = !matches!(ended, ArchiverOutcome::Lost | ArchiverOutcome::Diverged);
            outcome = Some(ended);
            if has_resumed || needs_no_later_backup {
                break;
            }
        }
        Ok(outcome)
    }

    /// Runs `step` on the store, and returns `None` if the log archive is damaged. Transient errors are retried, because giving up would
    /// force a new backup and leave a gap in the archive.
    fn read_archive<T>(
        &mut self,
        mut step: impl FnMut(&Store, &mut dyn FnMut(&BackupProgress<'_>)) -> anyhow::Result<T>,
    ) -> anyhow::Result<Option<T>> {
        loop {
            self.cluster.check_not_cancelled()?;
            // Resuming shares no chunks, so it need not wait for the claim of a removal, whose process may be dead.
            let opened = Store::open_or_create(self.place, AccessMode::Reads, true);
            let is_open = opened.is_ok();
            let error = match opened.map_err(anyhow::Error::from).and_then(|store| step(&store, &mut *self.show)) {
                Ok(done) => return Ok(Some(done)),
                Err(error) => error,
            };
            if self.is_retryable(&error) {
                if self.should_stop.load(Ordering::Relaxed) {
                    return Err(error);
                }
                self.pause_after_failure(&error);
            } else if is_open && error.is::<StoreError>() {
                self.note(&format!("the archive cannot be continued: {error:#}"));
                return Ok(None);
            } else {
                return Err(error);
            }
        }
    }

    /// Takes a backup, and archives the log after it. Returns the reason why archiving ended.
    fn begin_new_archive(&mut self) -> anyhow::Result<ArchiverOutcome> {
        (self.show)(&BackupProgress::ArchiverEnded);
        let mut unconfirmed = None;
        let backup = loop {
            match finish_or_retake_backup(self.place, self.cluster, true, &mut unconfirmed, self.show) {
                Err(error) if !self.should_stop.load(Ordering::Relaxed) && self.is_retryable(&error) => {
                    self.pause_after_failure(&error);
                }
                taken => break taken?.1.manifest,
            }
        };
        // The status must not show the failure beside the backup that has ended it.
        self.cluster.reporter.set_failure(BackupTask::Gap, None);
        self.cluster.reporter.report_now();
        match self.retention.prune_backups(self.place, backup.snapshot_time_ms(), true) {
            Ok(removal) => removal.show(self.show),
            // Archiving continues despite the error. The next backup tries the removal again.
            Err(error) => self.note(&format!("old backups were not removed: {error}")),
        }
        let gaps = find_gaps_to_report(self.place, &backup, self.show);
        let name = format_backup_name(backup.began_ms);
        if let Some(gap) = gaps.iter().flat_map(|gaps| &gaps.permanent).find(|gap| gap.backup == name) {
            (self.show)(&BackupProgress::Gap(gap));
        }
        (self.show)(&BackupProgress::ArchiverStarts);
        (self.show)(&BackupProgress::Resumed);
        let outcome =
            run_log_archiver(self.place, self.cluster, (&backup, gaps.as_ref()), self.should_stop, self.show)?;
        self.show_end(&outcome);
        Ok(outcome)
    }

    fn show_end(&mut self, outcome: &ArchiverOutcome) {
        let goes_on = matches!(outcome, ArchiverOutcome::Split(_));
        (self.show)(if goes_on { &BackupProgress::ArchiverPauses } else { &BackupProgress::ArchiverEnded });
    }

    /// Tells the user and the cluster that the place has lost files.
    fn report_loss(&mut self, error: &StoreError) -> anyhow::Result<()> {
        (self.show)(&BackupProgress::ArchiverEnded);
        let what =
            format!("the place has lost files, and times before {} UTC may not be restorable: {error}", time(now_ms()));
        (self.show)(&BackupProgress::FilesLost(&what));
        self.cluster.reporter.set_loss(&what);
        self.cluster.reporter.report_now();
        self.has_archived = true;
        // Whoever deletes the files may not have finished.
        std::thread::sleep(RETRY_INTERVAL);
        self.cluster.check_not_cancelled()
    }

    fn is_retryable(&self, error: &anyhow::Error) -> bool {
        match error.downcast_ref() {
            Some(StoreError::Unavailable { .. } | StoreError::LeaseExpired { .. } | StoreError::InUse { .. }) => true,
            Some(StoreError::Io { .. }) => self.has_archived && self.place.is_bucket(),
            _ => false,
        }
    }

    fn pause_after_failure(&mut self, error: &anyhow::Error) {
        let why = format!("{error:#}");
        self.cluster.reporter.set_failure(BackupTask::Store, Some(&why));
        (self.show)(&BackupProgress::Failed(&why));
        std::thread::sleep(RETRY_INTERVAL);
    }

    fn note(&mut self, text: &str) {
        (self.show)(&BackupProgress::Note(text));
    }
}

/// Takes a backup, stores it in `place`, and returns it with its name.
///
/// # Errors
///
/// The store cannot be written, the cluster refuses or does not answer, or the work was cancelled.
pub fn store_backup(
    place: &StoreLocation,
    cluster: &SourceCluster<'_>,
    show: &mut dyn FnMut(&BackupProgress<'_>),
) -> anyhow::Result<(String, CompletedBackup)> {
    finish_or_retake_backup(place, cluster, false, &mut None, show)
}

/// Takes a new backup, unless the earlier attempt in `unconfirmed` can still be completed. That attempt got an error when it wrote its
/// manifest, but the manifest may have reached the store anyway.
fn finish_or_retake_backup(
    place: &StoreLocation,
    cluster: &SourceCluster<'_>,
    begins_archive: bool,
    unconfirmed: &mut Option<(String, CompletedBackup)>,
    show: &mut dyn FnMut(&BackupProgress<'_>),
) -> anyhow::Result<(String, CompletedBackup)> {
    let store = Arc::new(Store::open(place, AccessMode::Adds)?);
    if let Some((name, taken)) = unconfirmed
        && store.list_backup_names()?.contains(name)
    {
        match store.commit_backup(name, &taken.manifest) {
            Ok(()) => {
                show(&BackupProgress::Stored(name, taken));
                return Ok(unconfirmed.take().expect("it was just stored"));
            }
            Err(error @ StoreError::Unavailable { .. }) => return Err(error.into()),
            // The earlier attempt may lack data, so take a new backup.
            Err(_) => {}
        }
    }
    let began_ms = cluster.now_ms()?;
    show(&BackupProgress::BackupStarts);
    let mut taken = take_backup(&store, cluster, began_ms, show)?;
    let name = format_backup_name(taken.manifest.began_ms);
    taken.manifest.begins_archive = begins_archive;
    taken.manifest.has_end_records = store.begin_end_records(&taken.manifest)?;
    let added = store.commit_backup(&name, &taken.manifest);
    *unconfirmed = added.is_err().then(|| (name.clone(), taken.clone()));
    added?;
    show(&BackupProgress::Stored(&name, &taken));
    Ok((name, taken))
}

/// Formats a backup's start time in UTC as its name. Names sort by time, and are valid in every file system.
fn format_backup_name(began_ms: u64) -> String {
    time(began_ms).replace(' ', "T").replace(':', "-") + "Z"
}

/// Finds the gaps in the archive of the backup's cluster, for the cluster's metrics. Returns `None` if the check fails. Also returns `None`
/// if `place` has no archived logs, because they may be in another store.
pub fn find_gaps_to_report(
    place: &StoreLocation,
    backup: &Manifest,
    show: &mut dyn FnMut(&BackupProgress<'_>),
) -> Option<Gaps> {
    match Store::open(place, AccessMode::Reads).and_then(|store| store.find_archive_gaps(backup.cluster_id())) {
        Ok(gaps) => gaps.has_archive.then_some(gaps),
        Err(error) => {
            show(&BackupProgress::Warning(&format!("the archive was not checked for gaps: {error}")));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_named_by_its_time() {
        assert_eq!(format_backup_name(1_795_390_145_123), "2026-11-22T23-29-05.123Z");
    }
}
