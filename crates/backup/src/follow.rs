//! [`follow`]: archives the log of a running cluster.
//!
//! Twice a second, the program asks the leader for the newest stamp, and a node for the log up to there. Then everything is archived that was
//! acknowledged before. Where a node fails, another one goes on: committed entries are the same everywhere.
//!
//! With several ranges it asks for a [`Point`](crate::Point) instead, and [archives](Logs) all logs up to there, and then the point.
//!
//! While a bucket fails, entries wait in memory. When that is full, they wait in the cluster's log.

mod points;
mod resumption;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dstore_import::Client;
use dstore_resp::Reply;
use dstore_storage::snapshot::Records;

use self::points::Points;
pub use self::resumption::Resumption;
use crate::archive::{Archive, Sequence};
use crate::dialogue::{RETRY_INTERVAL, has_code, number};
use crate::files::lock;
use crate::follow_ranges::Logs;
use crate::log_source::{DIVERGED, GONE, LogEnd, check_not_recovered, entries, is_answer};
use crate::manifest::Manifest;
use crate::place::Place;
use crate::reporter::Reporter;
use crate::take::{CATCH_UP_WITHIN, Cluster, Progress, SHARDED, Taker};

/// Pause between two looks at the log. So much may be lost if the whole cluster is.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// After the request to stop, new attempts begin for so long. That is enough for an election.
const LAST_ATTEMPTS_FOR: Duration = Duration::from_secs(5);
/// While nothing is written, the archive notes this once in such a time.
const IDLE_FRAME_MS: u64 = 10_000;
/// No more of the log is read while so much waits for the bucket.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// After the request to stop, the bucket has so long for each file, and so many rounds of its own retries.
const LAST_UPLOAD_WITHIN: Duration = Duration::from_secs(60);
const LAST_UPLOAD_ROUNDS: u64 = 5;

/// How archiving the log has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Followed {
    /// It was stopped, and everything that was acknowledged before is archived.
    Stopped {
        /// When it looked at the log for the last time, in milliseconds since the Unix epoch.
        covered_ms: u64,
    },
    /// It was stopped, and the last attempts failed.
    Incomplete {
        /// Everything is archived that was acknowledged until this time, in milliseconds since the Unix epoch.
        covered_ms: u64,
    },
    /// The cluster does not have the next entries any more: another backup is needed.
    Lost,
    /// A range was recovered, and may lack what the archive has: another backup is needed.
    Diverged,
    /// The cluster's only range was split: another backup is needed.
    Sharded,
    /// A [`Resumption`] has caught up with all ranges: the backup that had to wait can be taken.
    OutageOver,
}

/// A [`Resumption`] has archived a complete point.
#[derive(Debug, thiserror::Error)]
#[error("all ranges serve again")]
struct OutageOver;

/// The program is stopped while the backlog is full and the bucket fails.
#[derive(Debug, thiserror::Error)]
#[error("the log cannot be stored")]
struct Stuck;

/// The node is not of the backup's cluster.
#[derive(Debug, thiserror::Error)]
#[error("it belongs to another cluster")]
struct Stranger;

/// Archives what is written after a backup, until `is_over` is set.
///
/// While no node answers or the bucket fails, it waits.
///
/// # Errors
///
/// A directory cannot be written, or the user may not read the log.
pub fn follow(
    place: &Place,
    cluster: &Cluster<'_>,
    backup: &Manifest,
    is_over: &AtomicBool,
    show: &mut dyn FnMut(&Progress<'_>),
) -> anyhow::Result<Followed> {
    let files = place.open(false)?;
    let tail = if backup.has_points() {
        Tail::Ranges(Box::new(Points::new(Logs::new(Sequence::begin(files, backup)?, backup.point()))))
    } else {
        let range = backup.ranges.first().context("the backup has no range")?;
        let archive = Archive::new(files, &backup.cluster, range.range, range.index);
        Tail::Range(Log { range: range.range, term: range.term, stamp: range.stamp, archive })
    };
    follow_from(Taker::new(cluster, show), tail, backup, is_over)
}

fn follow_from(
    mut taker: Taker<'_>,
    mut tail: Tail,
    backup: &Manifest,
    is_over: &AtomicBool,
) -> anyhow::Result<Followed> {
    let mut watch = Watch { is_over, shown_failure: None, reporter: Reporter::new(taker.cluster, backup) };
    // The nodes that lack the entries behind this end of the archive.
    let (mut stopped_at, mut lacking) = (None, BTreeSet::new());
    let followed = taker.persist(Duration::MAX, |taker| {
        // After a failure, which may be the end of the cluster.
        tail.archive().flush();
        if is_over.load(Ordering::Relaxed) && stopped_at.get_or_insert_with(Instant::now).elapsed() >= LAST_ATTEMPTS_FOR
        {
            return Ok(None);
        }
        let (node, followed) = taker.attempt(&mut tail, backup.cluster_id(), &mut watch)?;
        let end = tail.archive().last();
        lacking.retain(|(_, behind)| *behind == end);
        match followed {
            Ok(covered_ms) => Ok(Some(Followed::Stopped { covered_ms })),
            Err(error) if error.is::<Stuck>() => Ok(None),
            Err(error) if error.is::<OutageOver>() => Ok(Some(Followed::OutageOver)),
            Err(error) if has_code(&error, SHARDED) => Ok(Some(Followed::Sharded)),
            Err(error) if error.is::<Stranger>() => Ok(Some(Followed::Lost)),
            Err(error) if has_code(&error, DIVERGED) => Ok(Some(Followed::Diverged)),
            // A node that got a snapshot lacks entries that the others have.
            Err(error) if has_code(&error, GONE) && !lacking.insert((node.clone(), end)) => Ok(Some(Followed::Lost)),
            Err(error) => taker.blame(&node, Err(error)),
        }
    });
    // What was read is stored, also after an error.
    let archive = tail.archive();
    archive.flush();
    let is_stored = taker.wait_for_uploads(archive, 0, &mut watch).is_ok();
    let incomplete = Followed::Incomplete { covered_ms: archive.stored().covered_ms.max(backup.began_ms) };
    Ok(followed?.filter(|_| is_stored).unwrap_or(incomplete))
}

/// The end of the archive.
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

/// The archived log of a cluster's only range.
struct Log {
    range: u64,
    /// The term of the backup.
    term: u64,
    /// The last stamp of the last archived entry with effects.
    stamp: u64,
    archive: Archive,
}

/// What the program and its user know of each other.
struct Watch<'a> {
    is_over: &'a AtomicBool,
    /// The failure of the bucket that was shown last.
    shown_failure: Option<String>,
    reporter: Reporter<'a>,
}

impl Taker<'_> {
    /// Archives from the best node, over a spare connection if there is one. Returns the node, and how that has ended.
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

    /// Archives the log from one node, until the program is stopped. Returns the time that is covered.
    fn follow_at(&mut self, client: &mut Client, log: &mut Log, watch: &mut Watch<'_>) -> anyhow::Result<u64> {
        loop {
            // What was acknowledged before the program was stopped is still archived.
            let (ends, asked) = (watch.is_over.load(Ordering::Relaxed), Instant::now());
            // What is acknowledged by now is in the log up to the stamp that is asked for afterwards.
            let now_ms = time(client)?;
            let stamp = client.call_text(&["KV.STAMP"])?.parse()?;
            if log.stamp >= stamp {
                // A log that a recovery has shortened looks idle.
                check_not_recovered(client, log.range, log.term)?;
            }
            loop {
                self.wait_for_uploads(&log.archive, BACKLOG_BYTES_MAX, watch)?;
                if log.stamp >= stamp {
                    break;
                }
                let end = LogEnd { range: log.range, index: log.archive.last(), term: log.term };
                let piece = match self.cluster.spool.entries(end).filter(|(last, _)| last.term == log.term) {
                    Some((_, saved)) => check_not_recovered(client, log.range, log.term).map(|()| saved)?,
                    None => entries(client, "LOG", end, CATCH_UP_WITHIN)?.1,
                };
                log.add(&piece, (stamp, now_ms))?;
            }
            self.cluster.spool.end_round(asked.elapsed());
            let archive = &mut log.archive;
            let (is_due, idle_ms) = (archive.is_due(), now_ms.saturating_sub(archive.covered_ms()));
            // A frame without entries says that this time can be restored.
            if idle_ms > 0 && (ends || is_due || idle_ms >= IDLE_FRAME_MS) {
                archive.append(archive.last(), now_ms, &[])?;
            }
            if is_due {
                archive.flush();
            }
            self.progressed = Instant::now();
            if ends {
                return Ok(now_ms);
            }
            std::thread::sleep(FOLLOW_INTERVAL);
        }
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
            if stored.covered_ms > 0 {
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

impl Log {
    /// Archives the next entries. They cover the time `now_ms` if they reach the stamp `newest`.
    fn add(&mut self, entries: &[u8], (newest, now_ms): (u64, u64)) -> anyhow::Result<()> {
        let (mut last, mut stamp) = (self.archive.last(), self.stamp);
        for (index, payload) in Records::parse(entries).map_err(anyhow::Error::msg)? {
            let index = index.try_into().map(u64::from_be_bytes)?;
            if index != last + 1 {
                bail!("it sent entry {index} behind entry {last}");
            }
            last = index;
            // A payload is a version (u8), and the entry's first and last stamp (u64, little-endian).
            if let Some(last_stamp) = payload.get(9..17) {
                stamp = u64::from_le_bytes(last_stamp.try_into()?);
            }
        }
        let covered_ms = if stamp >= newest { now_ms } else { self.archive.covered_ms() };
        self.archive.append(last, covered_ms, entries)?;
        self.stamp = stamp;
        Ok(())
    }
}

/// A node's date in milliseconds.
fn time(client: &mut Client) -> anyhow::Result<u64> {
    let Reply::Array(parts) = client.call(&["TIME"])? else { bail!("the time is no list") };
    match &parts[..] {
        [seconds, micros] => Ok(number(seconds)? * 1000 + number(micros)? / 1000),
        other => bail!("the time is described by {other:?}"),
    }
}
