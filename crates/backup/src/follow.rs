//! [`follow`]: archives the log of a running cluster.
//!
//! Twice a second, the program asks the leader for the newest stamp, and a node for the log up to there. Then everything is archived that was
//! acknowledged before. Where a node fails, another one goes on: committed entries are the same everywhere.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_import::Client;
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_storage::snapshot::Records;

use crate::archive::Archive;
use crate::manifest::{Manifest, RangeBackup};
use crate::place::Place;
use crate::take::{CATCH_UP_WITHIN, Cluster, Progress, RETRY_INTERVAL, Taker, number};

/// Pause between two looks at the log. So much may be lost if the whole cluster is.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// After the request to stop, new attempts begin for so long. That is enough for an election.
const LAST_ATTEMPTS_FOR: Duration = Duration::from_secs(5);
/// While nothing is written, the archive notes this once in such a time.
const IDLE_FRAME_MS: u64 = 10_000;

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
/// While no node answers, it waits.
///
/// # Errors
///
/// The archive cannot be written, or the user may not read the log.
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
        last: range.index,
        stamp: range.stamp,
        covered_ms: 0,
        archive: Archive::new(files.clone(), &backup.cluster, range.range),
    };
    let mut tails: Vec<Tail> = backup.ranges.iter().map(tail).collect();
    let mut stopped_at = None;
    let followed = taker.persist(Duration::MAX, |taker| {
        // After a failure, which may be the end of the cluster.
        tails.iter_mut().try_for_each(|tail| tail.archive.store())?;
        if is_over.load(Ordering::Relaxed) && stopped_at.get_or_insert_with(Instant::now).elapsed() >= LAST_ATTEMPTS_FOR
        {
            let covered_ms = tails.iter().map(|tail| tail.covered_ms).min().unwrap_or(0);
            return Ok(Followed::Incomplete { covered_ms: covered_ms.max(backup.began_ms) });
        }
        let (node, id, mut client) = taker.connect()?;
        if id != backup.cluster {
            return Ok(Followed::Lost);
        }
        let followed = taker.follow_at(&mut client, &mut tails, is_over);
        taker.blame(&node, followed)
    })?;
    tails.iter_mut().try_for_each(|tail| tail.archive.store())?;
    Ok(followed)
}

/// The end of the archived log of a range.
struct Tail {
    range: RangeId,
    /// The last archived entry.
    last: u64,
    /// Its last stamp, or that of the last entry with effects.
    stamp: u64,
    /// Until when everything is archived.
    covered_ms: u64,
    archive: Archive,
}

impl Taker<'_> {
    /// Archives the log from one node.
    fn follow_at(&mut self, client: &mut Client, tails: &mut [Tail], is_over: &AtomicBool) -> anyhow::Result<Followed> {
        loop {
            // What was acknowledged before the program was stopped is still archived.
            let ends = is_over.load(Ordering::Relaxed);
            // What is acknowledged by now is in the log up to the stamp that is asked for afterwards.
            let now_ms = time(client)?;
            let stamp = client.call_text(&["KV.STAMP"])?.parse()?;
            for tail in &mut *tails {
                if !tail.catch_up(client, now_ms, stamp)? {
                    return Ok(Followed::Lost);
                }
                if ends || now_ms >= tail.covered_ms + IDLE_FRAME_MS {
                    tail.note_covered(now_ms)?;
                }
            }
            self.progressed = Instant::now();
            if tails.iter().all(|tail| tail.archive.is_stored()) {
                (self.show)(&Progress::Following(now_ms));
            }
            if ends {
                return Ok(Followed::Stopped { covered_ms: now_ms });
            }
            std::thread::sleep(FOLLOW_INTERVAL);
        }
    }
}

impl Tail {
    /// Archives everything up to a stamp. False if the node does not have the next entries any more.
    fn catch_up(&mut self, client: &mut Client, now_ms: u64, stamp: u64) -> anyhow::Result<bool> {
        let until = Instant::now() + CATCH_UP_WITHIN;
        while self.stamp < stamp {
            match client.call(&["KV.BACKUP", "LOG", &self.range.0.to_string(), &self.last.to_string()]) {
                Ok(Reply::Bulk(entries)) => self.archive(&entries, now_ms, stamp)?,
                Ok(Reply::Null) if Instant::now() < until => std::thread::sleep(RETRY_INTERVAL),
                Ok(Reply::Null) => bail!("it does not have all data yet"),
                Ok(other) => bail!("log entries are described by {other:?}"),
                Err(error) if error.to_string().starts_with("GONE") => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Notes in the archive that it has everything until a time, so that this time can be restored.
    fn note_covered(&mut self, now_ms: u64) -> anyhow::Result<()> {
        self.archive.append(self.last, now_ms, &[])?;
        self.covered_ms = now_ms;
        Ok(())
    }

    fn archive(&mut self, entries: &[u8], now_ms: u64, stamp: u64) -> anyhow::Result<()> {
        let before = self.last;
        for (index, payload) in Records::parse(entries).map_err(anyhow::Error::msg)? {
            let index = index.try_into().map(u64::from_be_bytes)?;
            if index != self.last + 1 {
                bail!("it sent entry {index} behind entry {}", self.last);
            }
            self.last = index;
            // A payload is a version (u8), and the entry's first and last stamp (u64, little-endian).
            if let Some(last_stamp) = payload.get(9..17) {
                self.stamp = u64::from_le_bytes(last_stamp.try_into()?);
            }
        }
        if self.stamp >= stamp {
            self.covered_ms = now_ms;
        }
        Ok(self.archive.append(before, self.covered_ms, entries)?)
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
