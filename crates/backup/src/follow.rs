//! [`follow`]: archives the log of a running cluster.
//!
//! Twice a second, the program asks the leader for the newest stamp, and a node for the log up to there. Then everything is archived that was
//! acknowledged before. Where a node fails, another one goes on: committed entries are the same everywhere.
//!
//! With several ranges it asks for a [`Point`] instead, archives each log up to there, and then the point.
//!
//! While a bucket fails, entries wait in memory. When that is full, they wait in the cluster's log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use dstore_import::Client;
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_storage::snapshot::Records;

use crate::archive::Archive;
use crate::manifest::{Manifest, RangeBackup};
use crate::place::Place;
use crate::point::Point;
use crate::take::{CATCH_UP_WITHIN, Cluster, Progress, RETRY_INTERVAL, Taker, number, point};

/// Pause between two looks at the log. So much may be lost if the whole cluster is.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// Writers may wait while a point is taken. The pause behind it is at least so many times as long, up to a limit.
const POINT_PAUSE_FACTOR: u32 = 10;
const POINT_PAUSE_MAX: Duration = Duration::from_secs(2);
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
}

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
    let mut taker = Taker::new(cluster, show);
    let tail = |range: &RangeBackup| Tail {
        range: RangeId(range.range),
        stamp: range.stamp,
        archive: Archive::new(files.clone(), &backup.cluster, range.range, range.index),
        shown_failure: None,
    };
    let mut tails: Vec<Tail> = backup.ranges.iter().map(tail).collect();
    if backup.has_points() {
        let archive = Archive::of_points(files.clone(), &backup.cluster, backup.last_write_ms());
        tails.push(Tail { range: RangeId(0), stamp: 0, archive, shown_failure: None });
    }
    let incomplete = |tails: &[Tail]| Followed::Incomplete { covered_ms: stored_ms(tails).max(backup.began_ms) };
    let mut stopped_at = None;
    let followed = taker.persist(Duration::MAX, |taker| {
        // After a failure, which may be the end of the cluster.
        tails.iter_mut().for_each(|tail| tail.archive.flush());
        if is_over.load(Ordering::Relaxed) && stopped_at.get_or_insert_with(Instant::now).elapsed() >= LAST_ATTEMPTS_FOR
        {
            return Ok(None);
        }
        let (node, id, mut client) = taker.connect()?;
        if id != backup.cluster {
            return Ok(Some(Followed::Lost));
        }
        let followed = if backup.has_points() {
            taker.follow_points_at(&mut client, &mut tails, is_over)
        } else {
            taker.follow_at(&mut client, &mut tails, is_over)
        };
        taker.blame(&node, followed)
    });
    // What was read is stored, also after an error.
    tails.iter_mut().for_each(|tail| tail.archive.flush());
    let is_stored = taker.wait_for_uploads(&mut tails, 0, is_over);
    Ok(followed?.filter(|_| is_stored).unwrap_or_else(|| incomplete(&tails)))
}

/// Everything is stored that was acknowledged until this time.
fn stored_ms(tails: &[Tail]) -> u64 {
    tails.iter().map(|tail| tail.archive.stored().covered_ms).min().unwrap_or(0)
}

/// The end of the archived log of a range. With several ranges, one more behind theirs has the points; its range and stamp are 0.
struct Tail {
    range: RangeId,
    /// The last stamp of the last archived entry with effects.
    stamp: u64,
    archive: Archive,
    /// The failure of the bucket that was shown last.
    shown_failure: Option<String>,
}

impl Taker<'_> {
    /// Archives the log from one node. None if the program is stopped while the backlog is full and the bucket fails.
    fn follow_at(
        &mut self,
        client: &mut Client,
        tails: &mut [Tail],
        is_over: &AtomicBool,
    ) -> anyhow::Result<Option<Followed>> {
        loop {
            // What was acknowledged before the program was stopped is still archived.
            let ends = is_over.load(Ordering::Relaxed);
            // What is acknowledged by now is in the log up to the stamp that is asked for afterwards.
            let now_ms = time(client)?;
            let stamp = client.call_text(&["KV.STAMP"])?.parse()?;
            loop {
                if !self.wait_for_uploads(tails, BACKLOG_BYTES_MAX, is_over) {
                    return Ok(None);
                }
                let Some(tail) = tails.iter_mut().find(|tail| tail.stamp < stamp) else { break };
                let Some(entries) = tail.read(client, "LOG")? else { return Ok(Some(Followed::Lost)) };
                tail.archive(&entries, now_ms, |_, reached| reached >= stamp)?;
            }
            for Tail { archive, .. } in &mut *tails {
                let (is_due, idle_ms) = (archive.is_due(), now_ms.saturating_sub(archive.covered_ms()));
                // A frame without entries says that this time can be restored.
                if idle_ms > 0 && (ends || is_due || idle_ms >= IDLE_FRAME_MS) {
                    archive.append(archive.last(), now_ms, &[])?;
                }
                if is_due {
                    archive.flush();
                }
            }
            self.progressed = Instant::now();
            if ends {
                return Ok(Some(Followed::Stopped { covered_ms: now_ms }));
            }
            std::thread::sleep(FOLLOW_INTERVAL);
        }
    }

    /// The same for several ranges.
    fn follow_points_at(
        &mut self,
        client: &mut Client,
        tails: &mut [Tail],
        is_over: &AtomicBool,
    ) -> anyhow::Result<Option<Followed>> {
        let (ranges, mut previous) = (tails.len() - 1, Point::default());
        loop {
            let (ends, asked) = (is_over.load(Ordering::Relaxed), Instant::now());
            let (mut point, _) = point(client)?;
            let pause = (asked.elapsed() * POINT_PAUSE_FACTOR).clamp(FOLLOW_INTERVAL, POINT_PAUSE_MAX);
            if point.indexes.len() != ranges
                || tails[..ranges].iter().any(|tail| !point.indexes.contains_key(&tail.range.0))
            {
                return Ok(Some(Followed::Lost));
            }
            // The clocks of nodes differ.
            point.at_ms = point.at_ms.max(tails[ranges].archive.last() + 1);
            loop {
                if !self.wait_for_uploads(tails, BACKLOG_BYTES_MAX, is_over) {
                    return Ok(None);
                }
                let mut goals = tails[..ranges].iter_mut().map(|tail| (point.indexes[&tail.range.0], tail));
                let Some((index, tail)) = goals.find(|(index, tail)| tail.archive.last() < *index) else { break };
                let Some(entries) = tail.read(client, "ENTRIES")? else { return Ok(Some(Followed::Lost)) };
                tail.archive(&entries, point.at_ms, |last, _| last >= index)?;
            }
            let is_due = tails[ranges].archive.is_due();
            if ends || is_due || point.indexes != previous.indexes || point.at_ms >= previous.at_ms + IDLE_FRAME_MS {
                for tail in tails[..ranges].iter_mut().filter(|tail| tail.archive.covered_ms() < point.at_ms) {
                    tail.archive.append(tail.archive.last(), point.at_ms, &[])?;
                }
                tails[ranges].archive.append(point.at_ms, point.at_ms, &point.encode())?;
                previous = point;
            }
            if is_due {
                tails.iter_mut().for_each(|tail| tail.archive.flush());
            }
            self.progressed = Instant::now();
            if ends {
                return Ok(Some(Followed::Stopped { covered_ms: previous.at_ms }));
            }
            std::thread::sleep(pause);
        }
    }

    /// Shows how far the log is stored, and waits until the backlog is at most `bytes_max`. False if the program is stopped and the bucket fails.
    fn wait_for_uploads(&mut self, tails: &mut [Tail], bytes_max: usize, is_over: &AtomicBool) -> bool {
        // Backlog, failures and time at the request to stop, or at the last upload since.
        let mut before = (usize::MAX, 0, Instant::now());
        loop {
            let (mut backlog_bytes, mut failures) = (0, 0);
            for tail in &mut *tails {
                let stored = tail.archive.stored();
                if let Some(why) = stored.failure.as_ref().filter(|_| stored.failure != tail.shown_failure) {
                    (self.show)(&Progress::Failed(why));
                }
                tail.shown_failure = stored.failure;
                (backlog_bytes, failures) = (backlog_bytes + stored.backlog_bytes, failures + stored.failures);
            }
            if let covered_ms @ 1.. = stored_ms(tails) {
                (self.show)(&Progress::Following(covered_ms));
            }
            if backlog_bytes <= bytes_max {
                return true;
            }
            if backlog_bytes < before.0 || !is_over.load(Ordering::Relaxed) {
                before = (backlog_bytes, failures, Instant::now());
            } else if failures >= before.1 + LAST_UPLOAD_ROUNDS || before.2.elapsed() >= LAST_UPLOAD_WITHIN {
                return false;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

impl Tail {
    /// The next entries. None if the node does not have them any more.
    fn read(&self, client: &mut Client, subcommand: &str) -> anyhow::Result<Option<Bytes>> {
        let until = Instant::now() + CATCH_UP_WITHIN;
        loop {
            match client.call(&["KV.BACKUP", subcommand, &self.range.0.to_string(), &self.archive.last().to_string()]) {
                Ok(Reply::Bulk(entries)) => return Ok(Some(entries)),
                Ok(Reply::Null) if Instant::now() < until => std::thread::sleep(RETRY_INTERVAL),
                Ok(Reply::Null) => bail!("it does not have all data yet"),
                Ok(other) => bail!("log entries are described by {other:?}"),
                Err(error) if error.to_string().starts_with("GONE") => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Archives the next entries. They cover `now_ms` if their last index and stamp `suffice`.
    fn archive(&mut self, entries: &[u8], now_ms: u64, suffice: impl Fn(u64, u64) -> bool) -> anyhow::Result<()> {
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
        let covered_ms = if suffice(last, stamp) { now_ms } else { self.archive.covered_ms() };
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
