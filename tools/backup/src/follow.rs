//! [`follow`]: archives the log of a running cluster.
//!
//! Twice a second, the program asks the leader for the newest stamp, and a node for the log up to that stamp. Then the archive has every write that
//! was acknowledged before. If a node fails, another node takes over: committed entries are the same everywhere.
//!
//! With several ranges it asks for a [`Point`](crate::Point) instead, and [archives](Logs) all logs up to there, and then the point.
//!
//! While a bucket fails, entries are queued in memory. When that backlog is full, reading pauses, and they stay in the cluster's log.

mod only_range;
mod points;
mod resumption;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_import::Client;
use dstore_resp::Reply;

use self::only_range::Log;
use self::points::Points;
pub use self::resumption::Resumption;
use crate::archive::{Archive, Sequence};
use crate::dialogue::{RETRY_INTERVAL, has_code, number};
use crate::files::lock;
use crate::follow_ranges::Logs;
use crate::gaps::Gaps;
use crate::log_source::{DIVERGED, GONE, is_answer};
use crate::manifest::Manifest;
use crate::place::Place;
use crate::reporter::Reporter;
use crate::take::{Cluster, Progress, SHARDED, Taker};

/// Pause between two polls of the log. The writes of this interval may be lost if the whole cluster is lost.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// After a stop request, failed attempts are still retried for this time, which is enough for an election.
const LAST_ATTEMPTS_FOR: Duration = Duration::from_secs(5);
/// While the cluster is idle, a frame without entries advances the archive's covered time at this interval.
const IDLE_FRAME_MS: u64 = 10_000;
/// Reading the log pauses while the upload backlog exceeds this size.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// After a stop request, each remaining upload is given up after this time, or after `LAST_UPLOAD_ROUNDS` failed rounds of retries.
const LAST_UPLOAD_WITHIN: Duration = Duration::from_secs(60);
const LAST_UPLOAD_ROUNDS: u64 = 5;

/// How archiving the log has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Followed {
    /// The archiver was stopped, and has stored every write that was acknowledged before.
    Stopped {
        /// When the log was last polled, in milliseconds since the Unix epoch.
        covered_ms: u64,
    },
    /// The archiver was stopped, and its last attempts failed.
    Incomplete {
        /// The archive has every write that was acknowledged until this time, in milliseconds since the Unix epoch.
        covered_ms: u64,
    },
    /// The cluster does not have the next entries any more: another backup is needed.
    Lost,
    /// A range went through disaster recovery, and may lack archived entries: another backup is needed.
    Diverged,
    /// The cluster's only range was split: another backup is needed.
    Sharded,
}

/// The program is stopped while the backlog is full and the bucket fails.
#[derive(Debug, thiserror::Error)]
#[error("the log cannot be stored")]
struct Stuck;

/// The node belongs to a different cluster than the backup.
#[derive(Debug, thiserror::Error)]
#[error("it belongs to another cluster")]
struct Stranger;

/// Archives the writes after a backup, until `is_over` is set. Reports the archive's earlier `gaps` to the cluster.
///
/// While no node answers or the bucket fails, it waits.
///
/// # Errors
///
/// A directory cannot be written, or the user may not read the log.
pub fn follow(
    place: &Place,
    cluster: &Cluster<'_>,
    (backup, gaps): (&Manifest, Option<&Gaps>),
    is_over: &AtomicBool,
    show: &mut dyn FnMut(&Progress<'_>),
) -> anyhow::Result<Followed> {
    let files = place.open(false)?;
    let tail = if backup.has_points() {
        Tail::Ranges(Box::new(Points::new(Logs::new(Sequence::begin(files, backup)?, backup.point()))))
    } else {
        Tail::Range(Log::begin(files, backup)?)
    };
    let reporter = Reporter::new(cluster, backup, gaps);
    let watch = Watch { is_over, shown_failure: None, reporter, catch_up: CatchUp::Done };
    follow_from(Taker::new(cluster, show), tail, backup, watch)
}

fn follow_from(
    mut taker: Taker<'_>,
    mut tail: Tail,
    backup: &Manifest,
    mut watch: Watch<'_>,
) -> anyhow::Result<Followed> {
    // `lacking` holds the nodes that have answered `GONE`, each with the end of the archive at that time.
    let (mut stopped_at, mut lacking) = (None, BTreeSet::new());
    let followed = taker.persist(Duration::MAX, |taker| {
        // Upload the buffered frames before a retry: the failure may mean that the cluster is lost.
        tail.archive().flush();
        if watch.is_over.load(Ordering::Relaxed)
            && stopped_at.get_or_insert_with(Instant::now).elapsed() >= LAST_ATTEMPTS_FOR
        {
            return Ok(None);
        }
        let (node, followed) = taker.attempt(&mut tail, backup.cluster_id(), &mut watch)?;
        let end = tail.archive().last();
        lacking.retain(|(_, behind)| *behind == end);
        match followed {
            Ok(covered_ms) => Ok(Some(Followed::Stopped { covered_ms })),
            Err(error) if error.is::<Stuck>() => Ok(None),
            Err(error) if has_code(&error, SHARDED) => Ok(Some(Followed::Sharded)),
            Err(error) if error.is::<Stranger>() => Ok(Some(Followed::Lost)),
            Err(error) if has_code(&error, DIVERGED) => Ok(Some(Followed::Diverged)),
            // A node that got a snapshot lacks entries that the others have.
            Err(error) if has_code(&error, GONE) => {
                taker.try_last(&node);
                let is_new = lacking.insert((node.clone(), end));
                if is_new { taker.blame(&node, Err(error)) } else { Ok(Some(Followed::Lost)) }
            }
            Err(error) => taker.blame(&node, Err(error)),
        }
    });
    // Store the entries that were read, also after an error.
    let archive = tail.archive();
    archive.flush();
    let is_stored = taker.wait_for_uploads(archive, 0, &mut watch).is_ok();
    let incomplete = Followed::Incomplete { covered_ms: archive.stored().covered_ms.max(backup.began_ms) };
    Ok(followed?.filter(|_| is_stored).unwrap_or(incomplete))
}

/// The archiver's write position, for a single range or for several.
enum Tail {
    Range(Log),
    Ranges(Box<Points>),
}

impl Tail {
    fn archive(&mut self) -> &mut Archive {
        match self {
            Tail::Range(log) => &mut log.archive,
            Tail::Ranges(points) => &mut points.logs.sequence.archive,
        }
    }
}

/// How far a [`Resumption`] has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUp {
    Reading,
    /// The log is read up to this time, but not yet uploaded.
    Storing(u64),
    Done,
}

/// The archiver's stop flag, and the state of its progress reports.
struct Watch<'a> {
    is_over: &'a AtomicBool,
    /// The failure of the bucket that was shown last.
    shown_failure: Option<String>,
    reporter: Reporter<'a>,
    catch_up: CatchUp,
}

impl Watch<'_> {
    /// Called when a polling round has caught up with the cluster. After a resumption, the first such round is uploaded at once.
    fn end_round(&mut self, archive: &mut Archive) {
        if self.catch_up == CatchUp::Reading {
            archive.flush();
            self.catch_up = CatchUp::Storing(archive.covered_ms());
        }
    }
}

impl Taker<'_> {
    /// Archives from the best node, over a spare connection if there is one. Returns the node, and the covered time or the error.
    fn attempt(
        &mut self,
        tail: &mut Tail,
        cluster: &str,
        watch: &mut Watch<'_>,
    ) -> anyhow::Result<(String, anyhow::Result<u64>)> {
        if let Tail::Ranges(points) = tail
            && let Some((node, slot)) = points.standby.best(&self.failures)
            && let spare = &mut *lock(&slot)
            && let Some(client) = spare
        {
            let followed = self.follow_points_at((client, cluster), points, watch);
            if followed.as_ref().is_err_and(|error| !is_answer(error)) {
                *spare = None;
            }
            return Ok((node, followed));
        }
        let (node, id, mut client) = self.connect()?;
        let followed = match tail {
            _ if id != cluster => Err(Stranger.into()),
            Tail::Range(log) => self.follow_at(&mut client, log, watch),
            Tail::Ranges(points) => self.follow_points_at((&mut client, cluster), points, watch),
        };
        Ok((node, followed))
    }

    /// Shows how far the log is stored, and waits until the backlog is at most `bytes_max`.
    fn wait_for_uploads(&mut self, archive: &Archive, bytes_max: usize, watch: &mut Watch<'_>) -> Result<(), Stuck> {
        // Backlog, failures and time at the request to stop, or at the last upload since.
        let mut before = (usize::MAX, 0, Instant::now());
        loop {
            let stored = archive.stored();
            if let Some(why) = stored.failure.as_ref().filter(|_| stored.failure != watch.shown_failure) {
                (self.show)(&Progress::Failed(why));
            }
            watch.shown_failure = stored.failure;
            if matches!(watch.catch_up, CatchUp::Storing(ms) if ms <= stored.covered_ms) {
                watch.catch_up = CatchUp::Done;
                (self.show)(&Progress::Resumed);
            }
            if stored.covered_ms > 0 && watch.catch_up == CatchUp::Done {
                watch.reporter.note_archived(stored.covered_ms);
                (self.show)(&Progress::Following(stored.covered_ms));
            }
            if stored.backlog_bytes <= bytes_max {
                return Ok(());
            }
            if stored.backlog_bytes < before.0 || !watch.is_over.load(Ordering::Relaxed) {
                before = (stored.backlog_bytes, stored.failures, Instant::now());
            } else if stored.failures >= before.1 + LAST_UPLOAD_ROUNDS || before.2.elapsed() >= LAST_UPLOAD_WITHIN {
                return Err(Stuck);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

/// A node's clock, in milliseconds since the Unix epoch.
fn time(client: &mut Client) -> anyhow::Result<u64> {
    let Reply::Array(parts) = client.call(&["TIME"])? else { bail!("the time is no list") };
    match &parts[..] {
        [seconds, micros] => Ok(number(seconds)? * 1000 + number(micros)? / 1000),
        other => bail!("the time is described by {other:?}"),
    }
}
