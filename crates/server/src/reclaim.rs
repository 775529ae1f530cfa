//! Frees disk space used by deleted data while the disk is nearly full.
//!
//! A node that refuses growth logs so little that nothing would be flushed, cut or compacted any more, and deletes
//! would never free any space. So while space is low, the data is flushed every few seconds, which also allows the log
//! to be cut, and compacted as far as that fits. RocksDB's own compactions are held while they are unlikely to fit, and for a
//! while after one was aborted: see `dstore_storage_rocksdb`.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dstore_config::space::measure;
use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_node::{NodeError, Space};
use dstore_storage::Engine;
use dstore_storage_rocksdb::{Limits, Reclaimed, RocksEngine};

use crate::removed::RemovedSpans;
use crate::workers::SharedEngine;

/// Minimum time between attempts: each flush creates a file, which should be worth it.
const INTERVAL: Duration = Duration::from_secs(5);
/// Attempts that free nothing may use this fraction of the time (a fifth).
const SHARE: u32 = 5;
/// While attempts are blocked, their interval doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// After an automatic compaction was aborted, all are held for this long.
const HELD_AFTER_ABORT: Duration = Duration::from_secs(60);

/// Frees disk space, one attempt at a time, each on its own thread.
pub struct Reclaimer {
    engine: SharedEngine,
    /// The directory with the engine's files.
    path: PathBuf,
    mailbox: Mailbox<Mail>,
    schedule: Arc<Mutex<Schedule>>,
    /// Those in effect; none before the first measurement.
    limits: Option<Limits>,
    aborted_at: Option<Instant>,
    was_flush_waiting: bool,
    /// [`RocksEngine::ranges_removed`] at the last attempt.
    ranges_flushed: u64,
    removed: RemovedSpans,
}

/// What decides whether an attempt succeeds.
#[derive(Clone, Copy, Debug)]
struct Conditions {
    level: Space,
    free_bytes: u64,
    oldest_view: Option<u64>,
    ranges_removed: u64,
}

impl Conditions {
    fn may_be_better_than(self, before: Conditions) -> bool {
        self.free_bytes > before.free_bytes + before.free_bytes / 4
            || (before.oldest_view.is_some() && self.oldest_view != before.oldest_view)
            || self.ranges_removed != before.ranges_removed
            // With ample space, an attempt may not have flushed.
            || (before.level == Space::Ample && self.level != Space::Ample)
    }
}

/// When the next attempt is due.
#[derive(Debug, Default)]
struct Schedule {
    /// Whether a thread is running, or has found the engine failed.
    busy: bool,
    not_before: Option<Instant>,
    /// The conditions of the last attempt, if it was blocked, and until when they are not tried again.
    blocked: Option<(Conditions, Instant)>,
    backoff: Duration,
}

impl Schedule {
    fn is_due(&self, now: Instant, conditions: Conditions) -> bool {
        self.not_before.is_none_or(|time| now >= time)
            && self.blocked.is_none_or(|(before, until)| now >= until || conditions.may_be_better_than(before))
    }

    fn note_attempt(&mut self, now: Instant, took: Duration, conditions: Conditions, reclaimed: Reclaimed) {
        let is_blocked = matches!(reclaimed, Reclaimed::NoRoom | Reclaimed::Held);
        let wasted = if matches!(reclaimed, Reclaimed::Bytes(_)) { Duration::ZERO } else { took };
        self.not_before = Some(now + (wasted * SHARE).clamp(INTERVAL, BACKOFF_MAX));
        self.backoff = if is_blocked { (2 * self.backoff).clamp(INTERVAL, BACKOFF_MAX) } else { Duration::ZERO };
        self.blocked = is_blocked.then_some((conditions, now + self.backoff));
    }
}

impl Reclaimer {
    /// Creates it for the engine with files at `path`.
    pub fn new(engine: SharedEngine, path: PathBuf, mailbox: Mailbox<Mail>) -> Reclaimer {
        let schedule = Arc::default();
        Reclaimer {
            removed: RemovedSpans::new(engine.clone(), mailbox.clone()),
            engine,
            path,
            mailbox,
            schedule,
            limits: None,
            aborted_at: None,
            was_flush_waiting: false,
            ranges_flushed: 0,
        }
    }

    /// Reacts to the current level of free space, without blocking.
    pub fn note(&mut self, now: Instant, level: Space) {
        self.log_waiting_flush();
        // Compactions and deletions sync too, and an idle node has no write that would report their failure.
        if let Err(error) = self.engine.check_syncs() {
            return drop(self.mailbox.post(Mail::Flushed(Err(error.into()))));
        }
        if lock(&self.schedule).busy {
            return;
        }
        if self.engine.take_aborted() {
            tracing::warn!("a compaction was aborted, because it would have filled the disk");
            self.aborted_at = Some(now);
        }
        let free_bytes = measure(&self.path).map_or(0, |(_, free)| free);
        let (oldest_view, ranges_removed) = (self.engine.oldest_view(), self.engine.ranges_removed());
        let conditions = Conditions { level, free_bytes, oldest_view, ranges_removed };
        let limits = self.limits_for(now, level, free_bytes);
        let changed = self.limits != Some(limits);
        if level == Space::Ample && !limits.held {
            self.engine.watch_deletions(now);
            self.removed.maybe_compact(now);
        }
        let mut schedule = lock(&self.schedule);
        let due = (level != Space::Ample || limits.held) && schedule.is_due(now, conditions);
        if !(due || changed) {
            return;
        }
        let has_removals = due && std::mem::replace(&mut self.ranges_flushed, ranges_removed) != ranges_removed;
        let (engine, mailbox, shared) = (self.engine.clone(), self.mailbox.clone(), self.schedule.clone());
        let work = move || {
            if changed {
                engine.limit_compactions(limits);
            }
            match due.then(|| attempt(&engine, conditions, has_removals, limits, &mailbox)) {
                Some(Ok(reclaimed)) => lock(&shared).note_attempt(Instant::now(), now.elapsed(), conditions, reclaimed),
                Some(Err(error)) => return drop(mailbox.post(Mail::Flushed(Err(error)))),
                None => {}
            }
            lock(&shared).busy = false;
        };
        if std::thread::Builder::new().name("reclaim".to_owned()).spawn(work).is_ok() {
            schedule.busy = true;
            self.limits = Some(limits);
        }
    }

    fn limits_for(&self, now: Instant, level: Space, free_bytes: u64) -> Limits {
        // If the engine cannot tell, the next flush or compaction will show it.
        let mut limits = self.engine.limits(free_bytes).unwrap_or_default();
        limits.held |= level == Space::Critical || self.aborted_at.is_some_and(|at| now < at + HELD_AFTER_ABORT);
        // Limits are raised only with room to spare, or they would change all the time.
        let calm = || self.engine.limits(free_bytes / 4 * 3).unwrap_or_default();
        if let Some(before) = self.limits.filter(|before| before.moved < limits.moved) {
            limits.moved = calm().moved.max(before.moved);
        }
        if limits.deletes_slowly && self.limits.is_some_and(|before| !before.deletes_slowly) {
            limits.deletes_slowly = calm().deletes_slowly;
        }
        limits.deletes_slowly &= level == Space::Ample;
        limits
    }

    fn log_waiting_flush(&mut self) {
        let is_waiting = self.engine.is_flush_waiting();
        if is_waiting && !self.was_flush_waiting {
            tracing::error!("a flush of the data waits for space: delete other files on the disk, or enlarge it");
        }
        self.was_flush_waiting = is_waiting;
    }
}

fn lock(schedule: &Mutex<Schedule>) -> MutexGuard<'_, Schedule> {
    schedule.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Flushes, and compacts what fits. Mail is refused only by a loop that has ended.
fn attempt(
    engine: &RocksEngine,
    conditions: Conditions,
    has_removals: bool,
    limits: Limits,
    mailbox: &Mailbox<Mail>,
) -> Result<Reclaimed, NodeError> {
    // Limits do not change during an attempt, so its flush could wait for ever for compactions that do not fit.
    if !limits.held {
        engine.limit_compactions(Limits { held: true, ..limits });
    }
    if conditions.level != Space::Ample {
        let _ = mailbox.post(Mail::Flushed(Ok(dstore_driver::flush(engine)?)));
    } else if has_removals {
        // Not reported: the log is kept for a number of flushes, so absent members would lose their entries.
        engine.flush()?;
    }
    if !limits.held {
        engine.limit_compactions(limits);
    }
    let free_bytes = engine.stats().free_bytes.unwrap_or(conditions.free_bytes);
    let reclaimed = engine.reclaim(free_bytes, limits)?;
    match reclaimed {
        Reclaimed::Nothing => {}
        Reclaimed::Bytes(bytes) => tracing::info!("reclaimed {} MiB of removed data", bytes >> 20),
        Reclaimed::Held => drop(mailbox.post(Mail::SpaceHeld)),
        Reclaimed::NoRoom => {
            let free = free_bytes >> 20;
            tracing::warn!(
                "cannot reclaim the space of removed data: that needs more than the {free} MiB that are free"
            );
        }
    }
    Ok(reclaimed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_attempts_back_off_until_something_changes() {
        let blocked = Conditions { level: Space::Low, free_bytes: 1000, oldest_view: Some(7), ranges_removed: 0 };
        let (mut schedule, now) = (Schedule::default(), Instant::now());
        (0..10).for_each(|_| schedule.note_attempt(now, Duration::ZERO, blocked, Reclaimed::Held));
        assert!(!schedule.is_due(now + BACKOFF_MAX - INTERVAL, blocked) && schedule.is_due(now + BACKOFF_MAX, blocked));
        for better in [
            Conditions { free_bytes: 1300, ..blocked },
            Conditions { oldest_view: None, ..blocked },
            Conditions { ranges_removed: 1, ..blocked },
        ] {
            assert!(!schedule.is_due(now, better) && schedule.is_due(now + INTERVAL, better), "{better:?}");
        }
    }
}
