//! [`Schedule`]: takes a backup every `backup_every` and after BGSAVE, and removes the old ones.
//!
//! The newest backup in the store decides when the next is due, so the schedule survives restarts and changes of the lease.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context;
use dstore_backup::{
    AccessMode, BackupStatusReporter, BackupTask, Manifest, Retention, SourceCluster, Store, StoreError,
    find_gaps_to_report, store_backup,
};
use dstore_client::backups::LEFTOVERS_PREFIX;
use dstore_config::Period;

use super::BackupJob;
use super::workers::{WorkerState, catch_panic, log_progress};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node whose clock differs by more from the others goes by theirs.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);
/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// See the [module](self).
pub(super) struct Schedule<'a> {
    job: &'a BackupJob,
    state: &'a WorkerState,
    cluster: SourceCluster<'static>,
    /// When to look at the store again.
    due: Instant,
    /// The time of the last BGSAVE that a backup has satisfied. `None` until the store was read.
    served_request_ms: Option<u64>,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(job: &'a BackupJob, state: &'a WorkerState) -> Schedule<'a> {
        Schedule { job, state, cluster: state.source_cluster(job), due: Instant::now(), served_request_ms: None }
    }

    /// Runs until the workers are told to stop.
    pub(super) fn run(mut self) {
        let (mut seen_request_ms, mut last_failure) = (0, None);
        while !self.state.should_stop.load(Ordering::Relaxed) {
            let request_ms = self.state.request_ms.load(Ordering::Relaxed);
            if self.state.has_passed_split.swap(false, Ordering::Relaxed) {
                self.due = Instant::now();
            }
            let is_due = Instant::now() >= self.due || request_ms != seen_request_ms;
            // An archiver that is not reading the log is about to take a backup of its own.
            if !is_due || !self.state.is_archiving.load(Ordering::Relaxed) {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            seen_request_ms = request_ms;
            let failure = catch_panic(|| self.back_up_if_due(request_ms)).err().map(|error| format!("{error:#}"));
            if self.state.should_stop.load(Ordering::Relaxed) {
                return;
            }
            if let Some(why) = &failure {
                self.due = Instant::now() + RETRY_INTERVAL;
                if failure != last_failure {
                    tracing::warn!("backups: {why}: trying again");
                }
            }
            self.state.reporter.set_failure(BackupTask::Schedule, failure.as_deref());
            last_failure = failure;
        }
    }

    /// Takes a backup if the newest is too old, or older than the BGSAVE at `request_ms`. Then removes old backups, and tells the cluster.
    fn back_up_if_due(&mut self, request_ms: u64) -> anyhow::Result<()> {
        let (place, interval_ms) = (&self.job.place, self.job.config.interval.as_millis() as u64);
        // BGSAVE counts as finished only by a backup with a later time, and the node that took it may be a little ahead.
        let ahead_ms = request_ms.saturating_sub(self.cluster.now_ms()?);
        std::thread::sleep(Duration::from_millis(ahead_ms).min(CLOCK_SKEW_MAX));
        let newest = self.newest_backup()?;
        let newest_ms = newest.as_ref().map_or(0, |backup| backup.began_ms);
        // The request's time is from another node's clock. So it is compared with a backup's time only once, when the lease is new.
        let served_ms = *self.served_request_ms.get_or_insert(if request_ms < newest_ms { request_ms } else { 0 });
        let is_recent = self.cluster.now_ms()?.abs_diff(newest_ms) < interval_ms;
        let backup = match newest {
            Some(backup) if is_recent && served_ms == request_ms => backup,
            _ => store_backup(place, &self.cluster, &mut log_progress).context("the backup has failed")?.1.manifest,
        };
        self.served_request_ms = Some(request_ms);
        let age_ms = self.cluster.now_ms()?.saturating_sub(backup.began_ms);
        self.due = Instant::now() + Duration::from_millis(interval_ms.saturating_sub(age_ms));
        let pruned = self.prune(&backup);
        let gaps = find_gaps_to_report(place, &backup, &mut log_progress);
        if let Some(earliest_ms) = gaps.as_ref().and_then(|gaps| gaps.earliest_ms) {
            self.state.reporter.set_earliest_ms(earliest_ms);
        }
        let reporter = BackupStatusReporter::new(&self.cluster, &backup, gaps.as_ref());
        reporter.report_backup().context("the cluster was not told of the last backup")?;
        pruned.context("old backups were not removed")
    }

    /// The newest backup, unless the archive has passed the first split since. Release 0.2.0 would restore that one only up to the split.
    fn newest_backup(&self) -> Result<Option<Manifest>, StoreError> {
        let store = Store::open(&self.job.place, AccessMode::Reads)?;
        let newest = store.newest_backup(&self.job.cluster_id)?;
        Ok(newest.filter(|backup| matches!(store.continuation(backup, u64::MAX), Ok(None))))
    }

    fn prune(&mut self, newest: &Manifest) -> Result<(), StoreError> {
        let retention = Retention {
            keep: None,
            keep_for: Some(Period(self.job.config.keep_for.as_millis() as u64)),
            cluster_id: Some(self.job.cluster_id.clone()),
        };
        match retention.prune_backups(&self.job.place, newest.snapshot_time_ms(), false) {
            Ok(removal) => {
                removal.show(&mut log_progress);
                self.state
                    .reporter
                    .set_leftovers(removal.describe_leftovers().map(|why| format!("{LEFTOVERS_PREFIX}{why}")));
            }
            // A restore or an undo may be reading the store. That is no failure.
            Err(StoreError::InUse { .. }) => self.due = self.due.min(Instant::now() + RETRY_INTERVAL),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
