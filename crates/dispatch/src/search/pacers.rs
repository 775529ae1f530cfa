//! [`SnapshotRateLimiters`]: limit how often the searches of all nodes block an index's writers to take a cross-range snapshot. The
//! limiters affect only latency, never results.
//!
//! Taking such a snapshot locks the index's keys, so constant searches could starve writers. A limiter therefore admits all waiting
//! snapshots at once, and measures how long they hold their locks. It then leaves the index to the writers for a multiple of that time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_raft::Time;
use dstore_transaction::messages::{Pause, Subject};

/// After search snapshots have blocked writers, the next snapshots wait this many times as long as the writers did. Writers are thus
/// blocked at most a quarter of the time.
const COOLDOWN_FACTOR: u32 = 3;

/// The maximum number of active rate limiters, and of snapshot requests that wait at each limiter. A request beyond either limit is
/// admitted without waiting.
const RATE_LIMITERS_MAX: usize = 1024;
const WAITING_SNAPSHOTS_MAX: usize = 1024;

#[derive(Default)]
struct SnapshotRateLimiter {
    waiting: Vec<Subject>,
    pausing: Vec<Subject>,
    opened_at: Time,
    opens_at: Time,
}

/// Limits how often searches block writers in order to take a snapshot across ranges. An index's rate limiter is found by a checksum of the
/// index's first key.
pub(crate) struct SnapshotRateLimiters {
    shut: BTreeMap<u32, SnapshotRateLimiter>,
    admitted: VecDeque<Subject>,
    /// How long a rate limiter waits to hear that a search snapshot no longer blocks writers, since that message may be lost. It is also
    /// the longest cooldown between two snapshots.
    patience: Duration,
}

impl SnapshotRateLimiters {
    pub(crate) fn new(election_timeout: Duration) -> SnapshotRateLimiters {
        SnapshotRateLimiters { shut: BTreeMap::new(), admitted: VecDeque::new(), patience: election_timeout / 2 }
    }

    pub(crate) fn handle_writer_pause(&mut self, now: Time, Pause { subject, pacer, has_ended }: Pause) {
        if !has_ended && self.shut.len() < RATE_LIMITERS_MAX {
            self.shut.entry(pacer).or_default();
        }
        match self.shut.get_mut(&pacer) {
            Some(pacer) if has_ended => {
                pacer.waiting.retain(|other| *other != subject);
                if pacer.pausing.extract_if(.., |other| *other == subject).count() > 0 && pacer.pausing.is_empty() {
                    pacer.opens_at = now + self.patience.min(now.since(pacer.opened_at) * COOLDOWN_FACTOR);
                }
            }
            Some(pacer) if pacer.waiting.len() < WAITING_SNAPSHOTS_MAX => pacer.waiting.push(subject),
            _ => self.admitted.extend((!has_ended).then_some(subject)),
        }
        self.handle_timeout(now);
    }

    /// Lets the waiting snapshot requests proceed at each rate limiter whose pause between snapshots has ended.
    #[inline]
    pub(crate) fn handle_timeout(&mut self, now: Time) {
        if self.shut.is_empty() {
            return;
        }
        self.shut.retain(|_, pacer| now < pacer.opens_at || !pacer.waiting.is_empty());
        for pacer in self.shut.values_mut().filter(|pacer| pacer.opens_at <= now) {
            let pausing = std::mem::take(&mut pacer.waiting);
            self.admitted.extend(&pausing);
            *pacer =
                SnapshotRateLimiter { waiting: Vec::new(), pausing, opened_at: now, opens_at: now + self.patience };
        }
    }

    /// The next time at which a rate limiter may let a snapshot start. Call [`SnapshotRateLimiters::handle_timeout`] then.
    #[inline]
    pub(crate) fn deadline(&self) -> Time {
        self.shut.values().map(|pacer| pacer.opens_at).min().unwrap_or(Time::FAR_FUTURE)
    }

    #[inline]
    pub(crate) fn has_admitted_snapshot(&self) -> bool {
        !self.admitted.is_empty()
    }

    /// Takes the next transaction that a rate limiter has allowed to block writers and take a snapshot for searches.
    #[inline]
    pub(crate) fn poll_admitted_snapshot(&mut self) -> Option<Subject> {
        self.admitted.pop_front()
    }
}
