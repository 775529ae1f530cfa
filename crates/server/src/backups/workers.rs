//! [`BackupWorkers`]: the threads that run while this node holds the lease: the log archiver, and the schedule of backups.
//!
//! They and all threads that they start have low priority. A failure or a panic ends only them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use anyhow::anyhow;
use dstore_backup::{
    ArchiveReporter, BackupProgress, BackupTask, ClusterMembers, Retention, SourceCluster, archive_continuously,
};
use dstore_client::info::NodeInfo;
use dstore_config::YIELDING;
use dstore_storage::date::time;

use super::BackupJob;
use super::schedule::Schedule;

/// A peer that restarts cannot hand out its log. The archiver waits this long for it before it accepts a gap.
const MISSING_LOG_TIMEOUT: Duration = Duration::from_secs(30);

/// What the workers share with each other, and with the thread that renews the lease.
pub(super) struct WorkerState {
    pub(super) should_stop: Arc<AtomicBool>,
    /// Whether the archiver reads the log, as opposed to taking a backup or looking for the archive's end.
    pub(super) is_archiving: AtomicBool,
    /// Whether the archive has just passed the cluster's first split. The schedule clears it.
    pub(super) has_passed_split: AtomicBool,
    /// The time of the latest BGSAVE in Unix milliseconds, or 0.
    pub(super) request_ms: AtomicU64,
    pub(super) reporter: ArchiveReporter,
}

impl WorkerState {
    /// Describes this node as the source of a backup that ends when the workers stop.
    pub(super) fn source_cluster(&self, job: &BackupJob) -> SourceCluster<'static> {
        let mut cluster = SourceCluster::new(job.node.clone(), &parse_cluster_id, job.config.bytes_per_second);
        // The cluster outvotes a wrong date of this machine, which could otherwise remove all backups.
        cluster.is_own_node = true;
        cluster.is_cancelled = self.should_stop.clone();
        cluster
    }
}

/// See the [module](self).
pub(super) struct BackupWorkers {
    pub(super) state: Arc<WorkerState>,
    /// Returns the archiver's failure, if it has ended without a request to stop.
    archiver: JoinHandle<Option<String>>,
    schedule: JoinHandle<()>,
}

impl BackupWorkers {
    /// Starts the threads. `request_ms` is the time of the latest BGSAVE.
    pub(super) fn start(job: &Arc<BackupJob>, request_ms: u64) -> std::io::Result<BackupWorkers> {
        let state = Arc::new(WorkerState {
            should_stop: Arc::default(),
            is_archiving: AtomicBool::new(false),
            has_passed_split: AtomicBool::new(false),
            request_ms: AtomicU64::new(request_ms),
            reporter: ArchiveReporter::start(job.node.clone(), &job.place)?,
        });
        let schedule = spawn("schedule", job, &state, |job, state| Schedule::new(job, state).run())?;
        let archiver = spawn("archiver", job, &state, run_archiver)
            .inspect_err(|_| state.should_stop.store(true, Ordering::Relaxed))?;
        Ok(BackupWorkers { state, archiver, schedule })
    }

    /// Tells the archiver to copy the last writes and to end, and abandons any backup.
    pub(super) fn stop(&self) {
        self.state.should_stop.store(true, Ordering::Relaxed);
    }

    /// Stops the workers because another node takes over.
    pub(super) fn hand_over(&self) {
        self.state.reporter.mute();
        self.stop();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.state.should_stop.load(Ordering::Relaxed)
    }

    pub(super) fn has_archiver_ended(&self) -> bool {
        self.archiver.is_finished()
    }

    pub(super) fn have_ended(&self) -> bool {
        self.archiver.is_finished() && self.schedule.is_finished()
    }

    /// Waits for the archiver, and returns the failure that has ended it.
    pub(super) fn into_failure(self) -> Option<String> {
        self.archiver.join().ok().flatten()
    }
}

fn spawn<T: Send + 'static>(
    name: &str,
    job: &Arc<BackupJob>,
    state: &Arc<WorkerState>,
    work: fn(&BackupJob, &WorkerState) -> T,
) -> std::io::Result<JoinHandle<T>> {
    let (job, state) = (job.clone(), state.clone());
    Builder::new().name(name.to_owned()).spawn(move || {
        // If that is refused, the work is done at the usual priority.
        let _ = rustix::process::nice(YIELDING);
        work(&job, &state)
    })
}

fn run_archiver(job: &BackupJob, state: &WorkerState) -> Option<String> {
    // There is no spool: it would only copy to the same disk what the nodes keep in their logs anyway.
    let mut cluster = state.source_cluster(job);
    cluster.reporter = state.reporter.clone();
    cluster.missing_log_timeout = MISSING_LOG_TIMEOUT;
    cluster.upload_backlog_bytes_max = job.upload_backlog_bytes_max;
    let mut show = |progress: &BackupProgress<'_>| {
        if matches!(
            progress,
            BackupProgress::ArchiverStarts | BackupProgress::ArchiverPauses | BackupProgress::ArchiverEnded
        ) {
            state.is_archiving.store(*progress == BackupProgress::ArchiverStarts, Ordering::Relaxed);
        } else if *progress == BackupProgress::PassedFirstSplit {
            state.has_passed_split.store(true, Ordering::Relaxed);
        }
        log_progress(progress);
    };
    // The schedule removes old backups.
    let ended = catch_panic(|| {
        archive_continuously(&job.place, &cluster, &Retention::default(), &state.should_stop, &mut show)
    });
    let was_asked = state.should_stop.swap(true, Ordering::Relaxed);
    match ended {
        Ok(covered_ms) => tracing::info!("backups: everything until {} UTC is archived", time(covered_ms)),
        Err(error) if was_asked => tracing::info!("backups: {error:#}; the next node with the lease goes on"),
        Err(error) => {
            let why = format!("{error:#}");
            state.reporter.set_failure(BackupTask::Store, Some(&why));
            state.reporter.report_now();
            return Some(why);
        }
    }
    None
}

/// Runs `work`, and turns its panic into an error.
pub(super) fn catch_panic<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(anyhow!("a thread has panicked: see the node's log")))
}

/// Finds the cluster's id in INFO. It names no other node, because this node relays what it does not have.
pub(crate) fn parse_cluster_id(info: &str) -> anyhow::Result<ClusterMembers> {
    Ok(ClusterMembers { cluster: NodeInfo::parse(info)?.cluster, nodes: Vec::new() })
}

/// Writes the steps that an operator may look for to the node's log.
pub(super) fn log_progress(progress: &BackupProgress<'_>) {
    match *progress {
        BackupProgress::Stored(name, taken) => {
            let (keys, bytes) = (taken.manifest.key_count(), taken.written_bytes);
            tracing::info!("backups: {name} is stored, with {keys} keys and {bytes} new bytes");
        }
        BackupProgress::Removed(names) => tracing::info!("backups: removed {}", names.join(", ")),
        BackupProgress::Resumed => tracing::info!("backups: archiving all writes"),
        BackupProgress::Behind(ranges) => {
            tracing::warn!("backups: the archive goes on, but the ranges {:?} are behind", ranges.keys());
        }
        BackupProgress::CaughtUp => tracing::info!("backups: all ranges have caught up"),
        BackupProgress::PassedFirstSplit => tracing::info!("backups: the archive goes on with all ranges"),
        BackupProgress::Note(text) => tracing::info!("backups: {text}"),
        BackupProgress::Warning(text) | BackupProgress::NoSpool(text) => tracing::warn!("backups: {text}"),
        BackupProgress::Gap(gap) => {
            let (from, to) = (time(gap.period.from_ms), time(gap.period.to_ms));
            tracing::warn!("backups: the archive has a gap from {from} until {to} UTC");
        }
        BackupProgress::FilesLost(text) => tracing::warn!("backups: {text}. A new backup follows"),
        BackupProgress::Failed(why) => tracing::warn!("backups: {why}: trying again"),
        BackupProgress::BackupStarts
        | BackupProgress::Reading { .. }
        | BackupProgress::ArchiverStarts
        | BackupProgress::Following(_)
        | BackupProgress::ArchiverPauses
        | BackupProgress::ArchiverEnded => {}
    }
}
