//! The archiver's loop for a cluster with several ranges.
//!
//! The loop copies the Raft logs, and records *restore points*: one log index per range, at which a restore may stop. A *complete* restore
//! point is a consistent snapshot, and needs a leader in every range. During an outage the loop writes *partial* ones, in which some ranges
//! may lag, so that the healthy ranges are still archived.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_resp_client::Client;

use super::{ArchiverControl, IDLE_HEARTBEAT_INTERVAL_MS, LOG_POLL_INTERVAL, WrongCluster};
use crate::archive::ArchiveWriter;
use crate::connection::{NODE_CATCH_UP_TIMEOUT, error_with_code, is_permanent_error, node_time_ms};
use crate::follow_ranges::MultiRangeArchiver;
use crate::log_source::{
    ArchivedLogEnd, LOG_DIVERGED_ERROR_CODE, LOG_GONE_ERROR_CODE, NodeLogSource, NotYetApplied,
    check_log_not_rewritten, fetch_commit_position, is_error_reply,
};
use crate::point::RestorePoint;
use crate::standby::SpareConnections;
use crate::take::{BackupProgress, BackupSession, request_restore_point};

/// Asking the cluster for a restore point may block writers. To limit that cost, the archiver then pauses for this multiple of the
/// request's duration, up to `RESTORE_POINT_INTERVAL_MAX`.
const PAUSE_TO_REQUEST_TIME_RATIO: u32 = 10;
const RESTORE_POINT_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// If the cluster cannot give consistent log positions for all ranges for this long, the archiver writes partial restore points, in which
/// some ranges may lag. The delay allows for an election, or for a switch to another node.
const PARTIAL_RESTORE_POINT_DELAY: Duration = Duration::from_secs(2);
/// While some range has no leader, the archiver requests a complete restore point (consistent log positions of all ranges) at this
/// interval. After a failed request it switches to another node, which may reach more ranges.
const RESTORE_POINT_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest time in which a range can fail and go through disaster recovery. If all ranges were available more recently than this, the
/// archiver need not check whether a recovery has truncated a log that looks idle.
const DISASTER_RECOVERY_TIME_MIN: Duration = Duration::from_secs(3);
/// Interval at which the archiver looks for new nodes.
const NODE_DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
/// Tolerated clock skew: a restore point may have entries from a leader whose clock is this far ahead.
const TOLERATED_CLOCK_SKEW_MS: u64 = 100;

/// The state of a multi-range archiver. It is kept across reconnections.
pub(super) struct MultiRangeArchiverState {
    pub(super) logs: MultiRangeArchiver,
    pub(super) standby: SpareConnections,
    /// Since when the archiver's requests for consistent log positions of all ranges have been failing.
    failing_since: Option<Instant>,
    /// The earliest time at which the archiver asks again for consistent log positions of all ranges.
    retry_at: Instant,
    /// The last archived log position of each range that the archiver has not checked since it resumed. It must confirm that each range's
    /// log still matches the archive at that position.
    unconfirmed: Option<RestorePoint>,
    /// Whether the archiver can try a later backup if it fails to continue the current backup's archive. The flag is cleared once all
    /// ranges have been archived up to a consistent restore point.
    has_fallback: bool,
}

impl MultiRangeArchiverState {
    pub(super) fn new(logs: MultiRangeArchiver) -> MultiRangeArchiverState {
        let (standby, retry_at) = (SpareConnections::default(), Instant::now());
        MultiRangeArchiverState { logs, standby, failing_since: None, retry_at, unconfirmed: None, has_fallback: false }
    }

    /// Creates the state for resuming the archive of an earlier archiver process.
    pub(super) fn resume(logs: MultiRangeArchiver, has_fallback: bool) -> MultiRangeArchiverState {
        MultiRangeArchiverState {
            unconfirmed: Some(logs.last_restore_point().clone()),
            has_fallback,
            ..MultiRangeArchiverState::new(logs)
        }
    }

    /// After the archiver restarts, checks that each range's Raft log still matches the end of the archive. Each range is checked once, as
    /// soon as it has a leader.
    fn verify_resume_position(&mut self, client: &mut Client) -> anyhow::Result<()> {
        let Some(RestorePoint { at_ms, indexes, .. }) = &mut self.unconfirmed else { return Ok(()) };
        for (range, index) in indexes.clone() {
            let end = ArchivedLogEnd { range, index, term: 0 };
            let tip = fetch_commit_position(client, end)?;
            if !tip.has_leader {
                continue;
            }
            match check_log_not_rewritten(
                client,
                "ENTRIES",
                (end, 0..=at_ms.saturating_add(TOLERATED_CLOCK_SKEW_MS)),
                Duration::ZERO,
            ) {
                Err(error) if error.is::<NotYetApplied>() && tip.index < index => {
                    bail!(error_with_code(
                        LOG_DIVERGED_ERROR_CODE,
                        format!("range {range} is shorter than its archive")
                    ))
                }
                checked => checked?,
            }
            indexes.remove(&range);
        }
        Ok(())
    }

    /// Records that a request for a complete restore point has failed. Returns true once such requests have been failing for
    /// `PARTIAL_RESTORE_POINT_DELAY`. The archiver then writes partial restore points, in which some ranges may lag.
    fn record_restore_point_failure(&mut self, asked: Instant) -> bool {
        let is_lasting = self.failing_since.get_or_insert(asked).elapsed() >= PARTIAL_RESTORE_POINT_DELAY;
        if is_lasting {
            self.retry_at = Instant::now() + RESTORE_POINT_RETRY_INTERVAL;
        }
        is_lasting
    }

    /// Whether the archiver should write a restore point for the time `at_ms`. It should if there are new log entries, if an upload is due,
    /// or if `IDLE_HEARTBEAT_INTERVAL_MS` has passed since the last restore point.
    fn is_restore_point_due(&self, at_ms: u64) -> bool {
        let archive = &self.logs.sequence.archive;
        archive.is_flush_due()
            || self.logs.needs_restore_point()
            || at_ms >= archive.appended_until_ms() + IDLE_HEARTBEAT_INTERVAL_MS
    }
}

impl BackupSession<'_> {
    /// Archives the logs of all ranges through one node until a stop is requested. Returns the time up to which all
    /// writes are archived.
    pub(super) fn archive_logs_of_all_ranges(
        &mut self,
        (client, cluster): (&mut Client, &str),
        points: &mut MultiRangeArchiverState,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<u64> {
        let (mut look_at, mut confirmed_at) = (Instant::now(), None::<Instant>);
        loop {
            if Instant::now() >= look_at {
                let look = (self.cluster.look)(&client.call_text(&["INFO", "all"])?)?;
                ensure!(look.cluster == cluster, WrongCluster);
                self.cluster.set_members(&look);
                points.standby.set_nodes(&self.cluster.target, look.nodes);
                look_at = Instant::now() + NODE_DISCOVERY_INTERVAL;
            }
            let (ends, asked) = (control.is_last_round(), Instant::now());
            if asked < points.retry_at {
                let has_leader = self.archive_partial_restore_point(client, points, control)?;
                ensure!(has_leader, "it reaches the leader of no range");
                std::thread::sleep(LOG_POLL_INTERVAL);
                ensure!(!ends || Instant::now() >= points.retry_at, "some ranges have no leader");
                continue;
            }
            let point = match request_restore_point(client) {
                Ok((point, _)) => point,
                Err(error) => {
                    if points.record_restore_point_failure(asked)
                        && is_error_reply(&error)
                        && !is_permanent_error(&error)
                    {
                        self.archive_partial_restore_point(client, points, control)?;
                    }
                    return Err(error);
                }
            };
            points.failing_since = None;
            let pause =
                (asked.elapsed() * PAUSE_TO_REQUEST_TIME_RATIO).clamp(LOG_POLL_INTERVAL, RESTORE_POINT_INTERVAL_MAX);
            let after_pause = confirmed_at.replace(asked).is_none_or(|at| at.elapsed() >= DISASTER_RECOVERY_TIME_MIN);
            points.verify_resume_position(client)?;
            self.archive_restore_point(client, (&point, after_pause || ends), points, control)?;
            // Nothing is left to verify: any range that is still unchecked was merged into another.
            points.unconfirmed = None;
            points.has_fallback = false;
            let end = points.logs.last_restore_point().clone();
            self.finish_polling_round(&mut points.logs.sequence.archive, end, control)?;
            self.cluster.spool.discard_if_caught_up(asked.elapsed());
            if ends {
                return Ok(points.logs.sequence.archive.appended_until_ms());
            }
            control.pause(pause);
        }
    }

    /// Archives each range's log up to `point`, at which all ranges are consistent. With `is_forced`, it writes the restore point even if
    /// there are no new entries, and checks that idle logs still match the archive.
    fn archive_restore_point(
        &mut self,
        client: &mut Client,
        (point, is_forced): (&RestorePoint, bool),
        points: &mut MultiRangeArchiverState,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<()> {
        let spool = &self.cluster.spool;
        let saved = &|end| spool.read_entries_after(end);
        let make_room = &mut |archive: &ArchiveWriter| Ok(self.limit_upload_backlog(archive, control)?);
        points.logs.archive_to_restore_point(
            point,
            is_forced,
            &mut NodeLogSource { client, saved, timeout: NODE_CATCH_UP_TIMEOUT, make_room },
        )?;
        let was_partial = points.logs.progress_of_lagging_ranges().is_some();
        if is_forced || was_partial || points.is_restore_point_due(point.at_ms) {
            points.logs.add_complete_restore_point(point.at_ms)?;
        }
        if was_partial {
            (self.show)(&BackupProgress::CaughtUp);
        }
        self.flush_and_limit_upload_backlog(&mut points.logs.sequence.archive, control)
    }

    /// Archives each range's log up to its commit index, for use when the cluster cannot give consistent positions for all ranges. Returns
    /// false if the connected node reaches no range's leader.
    fn archive_partial_restore_point(
        &mut self,
        client: &mut Client,
        points: &mut MultiRangeArchiverState,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<bool> {
        points.verify_resume_position(client)?;
        let now_ms = node_time_ms(client)?;
        let spool = &self.cluster.spool;
        let saved = &|end| spool.read_entries_after(end);
        let make_room = &mut |archive: &ArchiveWriter| Ok(self.limit_upload_backlog(archive, control)?);
        let lag = points.logs.archive_all_committed(&mut NodeLogSource {
            client,
            saved,
            timeout: Duration::ZERO,
            make_room,
        })?;
        if lag.as_ref().is_none_or(|lag| lag.every_range_has_leader()) {
            points.retry_at = Instant::now();
        }
        let Some(lag) = lag else { return Ok(false) };
        ensure!(
            !points.has_fallback || !lag.has_truncated_or_diverged_log(),
            error_with_code(LOG_GONE_ERROR_CODE, "the log of a range does not continue the archive")
        );
        let (has_lag_changed, is_first) =
            (points.logs.have_lagging_ranges_changed(&lag), points.logs.progress_of_lagging_ranges().is_none());
        if has_lag_changed || points.is_restore_point_due(now_ms) {
            points.logs.add_partial_restore_point(now_ms, &lag)?;
        }
        if let Some(behind) = points
            .logs
            .progress_of_lagging_ranges()
            .filter(|behind| is_first || (has_lag_changed && !behind.is_empty()))
        {
            (self.show)(&BackupProgress::Behind(behind));
        }
        self.flush_and_limit_upload_backlog(&mut points.logs.sequence.archive, control).map(|()| true)
    }

    fn flush_and_limit_upload_backlog(
        &mut self,
        archive: &mut ArchiveWriter,
        control: &mut ArchiverControl<'_>,
    ) -> anyhow::Result<()> {
        if archive.is_flush_due() {
            archive.flush();
        }
        self.limit_upload_backlog(archive, control)?;
        self.progressed = Instant::now();
        Ok(())
    }
}
