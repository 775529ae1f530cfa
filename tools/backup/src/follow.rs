//! [`run_log_archiver`] continuously archives the Raft log of a running cluster, for point-in-time recovery.
//!
//! Twice a second, the archiver asks for a [`RestorePoint`]: one log index per range, which together form a consistent snapshot with every
//! write that was acknowledged before the request. [`MultiRangeArchiver`] copies each log up to its index, and then records the restore
//! point. If its node fails, the archiver switches to another: committed entries are the same everywhere.
//!
//! For an unsplit cluster, [`level_20`] instead copies the only log up to the leader's newest timestamp.
//!
//! While uploads fail, entries queue in memory. When that backlog is full, reading pauses, and further entries wait in the cluster's log.
//! The nodes keep that log, because the archiver reports each restore point that is durably stored.

mod level_20;
mod missing_log;
mod pending;
mod points;
mod resumption;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dstore_resp_client::{RETRY_INTERVAL, has_error_code};

use self::level_20::ArchiverState;
pub(crate) use self::level_20::FirstSplit;
use self::missing_log::MissingLog;
use self::pending::PendingPositions;
use self::points::MultiRangeArchiverState;
pub(crate) use self::resumption::ArchiveResumePosition;
use crate::archive::{ArchiveWriter, MultiRangeArchiveWriter, continuation_file};
use crate::archive_reporter::BackupTask;
use crate::error::StoreError;
use crate::files::lock;
use crate::follow_ranges::MultiRangeArchiver;
use crate::gaps::Gaps;
use crate::location::StoreLocation;
use crate::log_source::{LOG_DIVERGED_ERROR_CODE, LOG_GONE_ERROR_CODE, is_error_reply};
use crate::manifest::Manifest;
use crate::point::RestorePoint;
use crate::reporter::BackupStatusReporter;
use crate::take::{BackupProgress, BackupSession, SourceCluster};
use crate::watch::PlaceWatch;

/// Pause between two polls of the log. The writes of this interval may be lost if the whole cluster is lost.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After a stop request, failed attempts are still retried for this time, which is enough for an election.
const SHUTDOWN_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// While the cluster is idle, an empty batch of entries is archived at this interval, to record that the archive is still up to date.
const IDLE_HEARTBEAT_INTERVAL_MS: u64 = 10_000;
/// After a stop request, the archiver abandons its remaining uploads if none succeeds within this time. It also abandons them after
/// `SHUTDOWN_UPLOAD_FAILURES_MAX` failed rounds of retries.
const SHUTDOWN_UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);
const SHUTDOWN_UPLOAD_FAILURES_MAX: u64 = 5;

/// How archiving the log has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ArchiverOutcome {
    /// The archiver stopped on request, and has stored every write that the cluster acknowledged before that request.
    Stopped {
        /// When the log was last polled, in milliseconds since the Unix epoch.
        covered_ms: u64,
    },
    /// The archiver was asked to stop, and failed to archive the latest writes before it stopped.
    Incomplete {
        /// The archive has every write that was acknowledged until this time, in milliseconds since the Unix epoch.
        covered_ms: u64,
    },
    /// The nodes no longer have the next log entries, or belong to another cluster. Archiving can continue only from a new backup.
    Lost,
    /// A range went through disaster recovery, and may have discarded log entries that are already archived. Archiving can continue only
    /// from a new backup.
    Diverged,
    /// The archive of an unsplit cluster has reached the first split, and is stored up to there. It goes on with restore points.
    Split(FirstSplit),
}

/// The error when the archiver is told to stop, but cannot upload its backlog to the bucket.
#[derive(Debug, thiserror::Error)]
#[error("the log cannot be stored")]
struct UploadStalled;

/// The node belongs to a different cluster than the backup.
#[derive(Debug, thiserror::Error)]
#[error("it belongs to another cluster")]
struct WrongCluster;

/// Continuously archives the writes made after `backup`, until `should_stop` is set. `gaps` lists the periods already missing from the
/// archive, for the status reports to the cluster.
///
/// While no node is reachable or the bucket fails, the archiver keeps retrying.
///
/// # Errors
///
/// A directory cannot be written, the place has lost files, or the user may not read the log.
pub(crate) fn run_log_archiver(
    place: &StoreLocation,
    cluster: &SourceCluster<'_>,
    (backup, gaps): (&Manifest, Option<&Gaps>),
    should_stop: &AtomicBool,
    show: &mut dyn FnMut(&BackupProgress<'_>),
) -> anyhow::Result<ArchiverOutcome> {
    let files = place.open(false)?;
    let tail = ArchiverState::begin(files, backup, |files| {
        let writer = MultiRangeArchiveWriter::begin(files, backup)?;
        Ok(MultiRangeArchiverState::new(MultiRangeArchiver::new(writer, backup.restore_point(), backup.era())))
    })?;
    let control = ArchiverControl::new((place, cluster), (backup, gaps), &tail, should_stop, CatchUpState::Done)?;
    run_archiver_from_state(BackupSession::new(cluster, show), tail, backup, control)
}

fn run_archiver_from_state(
    mut session: BackupSession<'_>,
    mut tail: ArchiverState,
    backup: &Manifest,
    mut control: ArchiverControl<'_>,
) -> anyhow::Result<ArchiverOutcome> {
    let (mut stopped_at, mut missing) = (None, MissingLog::default());
    let followed = session.retry(Duration::MAX, |session| {
        // Upload the buffered entries before a retry: the failure may mean that the cluster is lost.
        tail.archive_writer().flush();
        if control.should_stop.load(Ordering::Relaxed)
            && stopped_at.get_or_insert_with(Instant::now).elapsed() >= SHUTDOWN_RETRY_TIMEOUT
        {
            return Ok(None);
        }
        let (node, followed) = session
            .run_archiver_on_best_node(&mut tail, backup.cluster_id(), &mut control)
            .inspect_err(|_| missing.pause())?;
        match followed {
            Ok(covered_ms) => Ok(Some(ArchiverOutcome::Stopped { covered_ms })),
            Err(error) if error.is::<UploadStalled>() => Ok(None),
            Err(error) if let Some(outcome) = tail.outcome_of_refusal(&error) => Ok(Some(outcome)),
            Err(error) if error.is::<WrongCluster>() => Ok(Some(ArchiverOutcome::Lost)),
            Err(error) if has_error_code(&error, LOG_DIVERGED_ERROR_CODE) => Ok(Some(ArchiverOutcome::Diverged)),
            // Try other nodes: one that installed a Raft snapshot lacks older entries.
            Err(error) if has_error_code(&error, LOG_GONE_ERROR_CODE) => {
                session.deprioritize_node(&node);
                if missing.is_lost(Instant::now(), &node, &error, session.cluster.missing_log_timeout) {
                    return Ok(Some(ArchiverOutcome::Lost));
                }
                session.count_if_node_failed(&node, Err(error))
            }
            Err(error) => {
                missing.note_failure(&node);
                session.count_if_node_failed(&node, Err(error))
            }
        }
    });
    // Store the entries that were read, also after an error.
    let archive = tail.archive_writer();
    archive.flush();
    let is_stored = session.wait_for_uploads(archive, 0, &mut control).is_ok();
    let incomplete =
        ArchiverOutcome::Incomplete { covered_ms: archive.upload_status().covered_ms.max(backup.began_ms) };
    Ok(followed?.filter(|_| is_stored).unwrap_or(incomplete))
}

/// The progress of a resumed archiver in catching up with the cluster's log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUpState {
    Reading,
    /// The archiver has read the log up to this time, in Unix milliseconds, and waits for those entries to be uploaded.
    Storing(u64),
    Done,
}

/// The archiver's stop flag, and the state of its progress reports.
struct ArchiverControl<'a> {
    should_stop: &'a AtomicBool,
    /// The last upload error that was shown to the user. It is kept so that the same error is not shown repeatedly.
    shown_failure: Option<String>,
    reporter: BackupStatusReporter<'a>,
    catch_up: CatchUpState,
    pending: PendingPositions,
    place: &'a StoreLocation,
    watch: PlaceWatch,
}

impl<'a> ArchiverControl<'a> {
    fn new(
        (place, cluster): (&'a StoreLocation, &'a SourceCluster<'a>),
        (backup, gaps): (&'a Manifest, Option<&'a Gaps>),
        tail: &ArchiverState,
        should_stop: &'a AtomicBool,
        catch_up: CatchUpState,
    ) -> anyhow::Result<ArchiverControl<'a>> {
        cluster.reporter.set_earliest_ms(gaps.and_then(|gaps| gaps.earliest_ms).unwrap_or(backup.snapshot_time_ms()));
        let reporter = BackupStatusReporter::new(cluster, backup, gaps);
        let continuation = continuation_file(backup).filter(|_| tail.points().is_some());
        let watch = PlaceWatch::start(place, backup.cluster_id(), continuation, cluster.reporter.clone())?;
        let pending = PendingPositions::default();
        Ok(ArchiverControl { should_stop, shown_failure: None, reporter, catch_up, pending, place, watch })
    }

    /// Fails with [`StoreError::Vanished`] once the place has lost files that the archive needs.
    fn check_place(&self) -> Result<(), StoreError> {
        let path = |name| std::path::Path::new(&self.place.to_string()).join(name);
        self.watch.lost_file().map_or(Ok(()), |name| Err(StoreError::Vanished { path: path(name) }))
    }

    /// Whether a stop is requested. The last round then begins in a later millisecond than the writes before the request, so that readers
    /// know the archive to have them.
    fn is_last_round(&self) -> bool {
        let is_last = self.should_stop.load(Ordering::Relaxed);
        if is_last {
            std::thread::sleep(Duration::from_millis(1));
        }
        is_last
    }

    /// Sleeps between two polling rounds, but wakes up for a stop request.
    fn pause(&self, length: Duration) {
        let until = Instant::now() + length;
        while let Some(left) = until.checked_duration_since(Instant::now())
            && !self.should_stop.load(Ordering::Relaxed)
        {
            std::thread::sleep(left.min(RETRY_INTERVAL));
        }
    }
}

impl BackupSession<'_> {
    /// Records that a polling round has reached the end of the cluster's log, and that the archive now ends at the log positions of `end`.
    /// The first time that a resumed archiver gets there, it starts uploading its buffered entries immediately.
    fn finish_polling_round(
        &self,
        archive: &mut ArchiveWriter,
        end: RestorePoint,
        control: &mut ArchiverControl<'_>,
    ) -> Result<(), StoreError> {
        control.check_place()?;
        control.pending.push(archive.appended_until_ms(), end);
        self.cluster.reporter.set_failure(BackupTask::Archive, None);
        if control.catch_up == CatchUpState::Reading {
            archive.flush();
            control.catch_up = CatchUpState::Storing(archive.appended_until_ms());
        }
        Ok(())
    }

    /// Waits until the upload backlog is within its limit.
    fn limit_upload_backlog(
        &mut self,
        archive: &ArchiveWriter,
        control: &mut ArchiverControl<'_>,
    ) -> Result<(), UploadStalled> {
        self.wait_for_uploads(archive, self.cluster.upload_backlog_bytes_max, control)
    }

    /// Runs the archiver against the node with the fewest failures, using an already open connection if possible. Returns the node's
    /// address and the run's result, which on success is the time up to which all writes are archived.
    fn run_archiver_on_best_node(
        &mut self,
        tail: &mut ArchiverState,
        cluster: &str,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<(String, anyhow::Result<u64>)> {
        if let Some(points) = tail.points_mut()
            && let Some((node, slot)) = points.standby.node_with_fewest_failures(&self.failures)
            && let spare = &mut *lock(&slot)
            && let Some(client) = spare
        {
            let followed = self.archive_logs_of_all_ranges((client, cluster), points, control);
            if followed.as_ref().is_err_and(|error| !is_error_reply(error)) {
                *spare = None;
            }
            return Ok((node, followed));
        }
        let (node, id, mut client) = self.connect()?;
        let followed = if id == cluster {
            self.archive_logs((&mut client, cluster), tail, control)
        } else {
            Err(WrongCluster.into())
        };
        Ok((node, followed))
    }

    /// Waits until at most `bytes_max` bytes remain to be uploaded. Meanwhile it reports upload errors and the time up to which the log is
    /// durably stored.
    fn wait_for_uploads(
        &mut self,
        archive: &ArchiveWriter,
        bytes_max: usize,
        control: &mut ArchiverControl<'_>,
    ) -> Result<(), UploadStalled> {
        // The backlog size, failure count and time as of the stop request or latest upload. Used to detect a stall at shutdown.
        let mut before = (usize::MAX, 0, Instant::now());
        loop {
            let stored = archive.upload_status();
            if let Some(why) = stored.failure.as_ref().filter(|_| stored.failure != control.shown_failure) {
                (self.show)(&BackupProgress::Failed(why));
            }
            self.cluster.reporter.set_failure(BackupTask::Store, stored.failure.as_deref());
            control.shown_failure = stored.failure;
            if let Some(name) = &stored.last_file {
                control.watch.set_last_file(name, stored.covered_ms);
            }
            if let Some(point) = control.pending.pop_durable(stored.covered_ms) {
                self.cluster.reporter.set_position(&point);
            }
            if matches!(control.catch_up, CatchUpState::Storing(ms) if ms <= stored.covered_ms) {
                control.catch_up = CatchUpState::Done;
                (self.show)(&BackupProgress::Resumed);
            }
            if stored.covered_ms > 0 && control.catch_up == CatchUpState::Done {
                control.reporter.report_archive_if_due(stored.covered_ms);
                (self.show)(&BackupProgress::Following(stored.covered_ms));
            }
            if stored.backlog_bytes <= bytes_max {
                return Ok(());
            }
            if stored.backlog_bytes < before.0 || !control.should_stop.load(Ordering::Relaxed) {
                before = (stored.backlog_bytes, stored.failures, Instant::now());
            } else if stored.failures >= before.1 + SHUTDOWN_UPLOAD_FAILURES_MAX
                || before.2.elapsed() >= SHUTDOWN_UPLOAD_TIMEOUT
            {
                return Err(UploadStalled);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
