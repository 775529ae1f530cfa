//! [`Points`]: when the archive of several ranges gets a complete point, and when a partial one.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dstore_import::Client;

use super::{BACKLOG_BYTES_MAX, FOLLOW_INTERVAL, IDLE_FRAME_MS, Stranger, Watch, time};
use crate::archive::Archive;
use crate::dialogue::is_final;
use crate::follow_ranges::Logs;
use crate::log_source::{DIVERGED, GONE, LogEnd, NodeLogs, NotYet, check_not_rewritten, is_answer, tip};
use crate::point::Point;
use crate::standby::Standby;
use crate::take::{CATCH_UP_WITHIN, Progress, Taker, point};

/// Taking a point may block writers. So the pause after a point is this multiple of its duration, up to `POINT_PAUSE_MAX`.
const POINT_PAUSE_FACTOR: u32 = 10;
const POINT_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Partial points begin when complete points have failed for this time. That is enough for an election, or for a change to another node.
const GRACE: Duration = Duration::from_secs(2);
/// While a range has no leader, a complete point is tried at this interval. After a failure the archiver changes to another node, which may reach
/// more ranges.
const POINT_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Losing and recovering a range takes at least this time. Between complete points that are closer, idle logs need no divergence check.
const RECOVERY_TIME_MIN: Duration = Duration::from_secs(3);
/// Interval at which the program looks for new nodes.
const LOOK_INTERVAL: Duration = Duration::from_secs(30);
/// Tolerated clock skew: a point may have entries from a leader whose clock is this far ahead.
const CLOCK_SKEW_MS: u64 = 100;

/// The state of a multi-range archiver. It is kept across reconnections.
pub(super) struct Points {
    pub(super) logs: Logs,
    pub(super) standby: Standby,
    /// When the current series of failed requests for a complete point began.
    failing_since: Option<Instant>,
    /// No complete point is requested before this time.
    retry_at: Instant,
    /// The last point of the resumed archive, with the ranges whose logs are not yet checked against it.
    unconfirmed: Option<Point>,
    /// Whether the archive can go on from a later backup instead. Cleared at the first complete point.
    has_fallback: bool,
}

impl Points {
    pub(super) fn new(logs: Logs) -> Points {
        let (standby, retry_at) = (Standby::default(), Instant::now());
        Points { logs, standby, failing_since: None, retry_at, unconfirmed: None, has_fallback: false }
    }

    /// Goes on with the logs of an earlier run.
    pub(super) fn resume(logs: Logs, has_fallback: bool) -> Points {
        Points { unconfirmed: Some(logs.last_point().clone()), has_fallback, ..Points::new(logs) }
    }

    /// Checks once for each range, as soon as it has a leader, that its log matches the end of the resumed archive.
    fn confirm(&mut self, client: &mut Client) -> anyhow::Result<()> {
        let Some(Point { at_ms, indexes, .. }) = &mut self.unconfirmed else { return Ok(()) };
        for (range, index) in indexes.clone() {
            let end = LogEnd { range, index, term: 0 };
            let tip = tip(client, end)?;
            if !tip.is_led {
                continue;
            }
            match check_not_rewritten(client, "ENTRIES", (end, 0..=at_ms.saturating_add(CLOCK_SKEW_MS)), Duration::ZERO)
            {
                Err(error) if error.is::<NotYet>() && tip.index < index => {
                    bail!("{DIVERGED} range {range} is shorter than its archive")
                }
                checked => checked?,
            }
            indexes.remove(&range);
        }
        Ok(())
    }

    /// Notes a failed request for a complete point. True if the failures have lasted for `GRACE`, so that partial points take over.
    fn fail(&mut self, asked: Instant) -> bool {
        let is_lasting = self.failing_since.get_or_insert(asked).elapsed() >= GRACE;
        if is_lasting {
            self.retry_at = Instant::now() + POINT_RETRY_INTERVAL;
        }
        is_lasting
    }

    /// Whether to archive a point of this time: the logs have grown, an upload is due, or `IDLE_FRAME_MS` has passed.
    fn is_due(&self, at_ms: u64) -> bool {
        let archive = &self.logs.sequence.archive;
        archive.is_due() || self.logs.has_grown() || at_ms >= archive.covered_ms() + IDLE_FRAME_MS
    }
}

impl Taker<'_> {
    /// Archives all logs from one node of a cluster, until the program is stopped. Returns the time that is covered.
    pub(super) fn follow_points_at(
        &mut self,
        (client, cluster): (&mut Client, &str),
        points: &mut Points,
        watch: &mut Watch<'_>,
    ) -> anyhow::Result<u64> {
        let (mut look_at, mut confirmed_at) = (Instant::now(), None::<Instant>);
        loop {
            if Instant::now() >= look_at {
                let look = (self.cluster.look)(&client.call_text(&["INFO", "all"])?)?;
                ensure!(look.cluster == cluster, Stranger);
                self.cluster.seen.replace(look.nodes.clone());
                points.standby.keep(&self.cluster.target, look.nodes);
                look_at = Instant::now() + LOOK_INTERVAL;
            }
            let (ends, asked) = (watch.is_over.load(Ordering::Relaxed), Instant::now());
            if asked < points.retry_at {
                let is_led = self.archive_tips(client, points, watch)?;
                ensure!(is_led, "it reaches the leader of no range");
                std::thread::sleep(FOLLOW_INTERVAL);
                ensure!(!ends || Instant::now() >= points.retry_at, "some ranges have no leader");
                continue;
            }
            let point = match point(client) {
                Ok((point, _)) => point,
                Err(error) => {
                    if points.fail(asked) && is_answer(&error) && !is_final(&error) {
                        self.archive_tips(client, points, watch)?;
                    }
                    return Err(error);
                }
            };
            points.failing_since = None;
            let pause = (asked.elapsed() * POINT_PAUSE_FACTOR).clamp(FOLLOW_INTERVAL, POINT_PAUSE_MAX);
            let after_pause = confirmed_at.replace(asked).is_none_or(|at| at.elapsed() >= RECOVERY_TIME_MIN);
            points.confirm(client)?;
            self.archive_point(client, (&point, after_pause || ends), points, watch)?;
            // The ranges that are still unconfirmed were merged away.
            points.unconfirmed = None;
            points.has_fallback = false;
            watch.end_round(&mut points.logs.sequence.archive);
            self.cluster.spool.end_round(asked.elapsed());
            if ends {
                return Ok(points.logs.sequence.archive.covered_ms());
            }
            std::thread::sleep(pause);
        }
    }

    /// Archives a complete point. If `is_forced`, it does so even if all logs are idle, and checks the idle logs for divergence.
    fn archive_point(
        &mut self,
        client: &mut Client,
        (point, is_forced): (&Point, bool),
        points: &mut Points,
        watch: &mut Watch<'_>,
    ) -> anyhow::Result<()> {
        let spool = &self.cluster.spool;
        let saved = &|end| spool.entries(end);
        let make_room = &mut |archive: &Archive| Ok(self.wait_for_uploads(archive, BACKLOG_BYTES_MAX, watch)?);
        points.logs.reach(point, is_forced, &mut NodeLogs { client, saved, patience: CATCH_UP_WITHIN, make_room })?;
        let was_partial = points.logs.behind().is_some();
        if is_forced || was_partial || points.is_due(point.at_ms) {
            points.logs.add_point(point.at_ms)?;
        }
        if was_partial {
            (self.show)(&Progress::CaughtUp);
        }
        self.store(&mut points.logs.sequence.archive, watch)
    }

    /// Archives a partial point. False if the node reaches no leader at all.
    fn archive_tips(
        &mut self,
        client: &mut Client,
        points: &mut Points,
        watch: &mut Watch<'_>,
    ) -> anyhow::Result<bool> {
        points.confirm(client)?;
        let now_ms = time(client)?;
        let spool = &self.cluster.spool;
        let saved = &|end| spool.entries(end);
        let make_room = &mut |archive: &Archive| Ok(self.wait_for_uploads(archive, BACKLOG_BYTES_MAX, watch)?);
        let lag = points.logs.reach_tips(&mut NodeLogs { client, saved, patience: Duration::ZERO, make_room })?;
        if lag.as_ref().is_none_or(|lag| lag.has_all_leaders()) {
            points.retry_at = Instant::now();
        }
        let Some(lag) = lag else { return Ok(false) };
        ensure!(!points.has_fallback || !lag.is_broken(), "{GONE} the log of a range does not continue the archive");
        let (is_news, is_first) = (points.logs.is_news(&lag), points.logs.behind().is_none());
        if is_news || points.is_due(now_ms) {
            points.logs.add_partial_point(now_ms, &lag)?;
        }
        if let Some(behind) = points.logs.behind().filter(|behind| is_first || (is_news && !behind.is_empty())) {
            (self.show)(&Progress::Behind(behind));
        }
        self.store(&mut points.logs.sequence.archive, watch).map(|()| true)
    }

    fn store(&mut self, archive: &mut Archive, watch: &mut Watch<'_>) -> anyhow::Result<()> {
        if archive.is_due() {
            archive.flush();
        }
        self.wait_for_uploads(archive, BACKLOG_BYTES_MAX, watch)?;
        self.progressed = Instant::now();
        Ok(())
    }
}
