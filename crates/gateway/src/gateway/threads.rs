//! The gateway's side of the reads on I/O threads: see [`crate::permits`].

use dstore_wire::{Now, SessionId};

use super::Gateway;
use crate::env::Traffic;
use crate::permits::{Permit, ThreadGate};

/// A read on an I/O thread is not timed. If the slow log wants commands as short as this, reads go to the loop.
const THREAD_READ_US_MAX: i64 = 100;

impl Gateway {
    /// Creates the gateway's end for another I/O thread.
    pub fn add_thread(&mut self) -> ThreadGate {
        self.permits.add_thread()
    }

    /// Voids the permits if they are outdated. With I/O threads, this must come between any input and its outputs.
    pub fn review_permits(&mut self, now: Now) {
        let logs_all = (0..THREAD_READ_US_MAX).contains(&self.settings.config().slow_log_slower_us);
        let is_watched = !self.monitors.is_empty() || self.hot_keys.is_active();
        let sees_all = logs_all || is_watched || self.sessions.pauses.hold_reads(now.mono);
        self.permits.set_users(self.auth.version_for_threads(now.mono).filter(|_| !sees_all));
    }

    /// A permit for the simple reads that follow a session's requests so far.
    pub fn permit(&self, id: SessionId) -> Option<Permit> {
        let listens = self.tracking.is_on(id) || self.pubsub.is_subscriber(id);
        self.permits.issue(self.sessions.get(id).filter(|_| !listens)?)
    }

    /// Tells whether an I/O thread lags behind its replies. Messages for subscribers wait meanwhile.
    pub fn set_threads_lag(&mut self, lag: bool) {
        self.pubsub.set_paused(lag);
    }

    /// Counts bytes of the clients that the loop serves itself.
    pub fn count_traffic(&mut self, traffic: Traffic) {
        self.stats.count_traffic(traffic);
    }

    /// Brings the statistics, and what CLIENT LIST shows, up to date.
    pub(super) fn collect_from_threads(&mut self) {
        self.permits.collect(&mut self.stats, &mut self.sessions, self.settings.config().latency_tracking);
    }
}
