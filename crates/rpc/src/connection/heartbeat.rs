//! Heartbeats: after an interval without a byte from the peer, or to it, a ping is sent; after a further timeout without
//! a byte from the peer, the connection is closed.
//!
//! A connection that is busy in both directions carries no heartbeats. While a large message arrives slowly, the receiver's
//! pings show the sender that it is alive: the sender's own pings wait behind the message. Because a ping must go
//! unanswered before the connection is closed, a pause of this process (stopped, swapped out) closes no connection by
//! itself, unless a ping is under way when it begins.

use std::time::{Duration, Instant};

use crate::config::Timeouts;

/// What the heartbeat requires now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beat {
    /// Nothing.
    Nothing,
    /// Send a ping with this id.
    Ping(u64),
    /// The peer has been silent for this long.
    Silent(Duration),
}

#[derive(Debug)]
pub(super) struct Heartbeat {
    received_at: Instant,
    sent_at: Instant,
    pinged_at: Option<Instant>,
    /// Id of the latest ping.
    id: u64,
    round_trip: Option<Duration>,
}

impl Heartbeat {
    pub(super) fn new(now: Instant) -> Heartbeat {
        Heartbeat { received_at: now, sent_at: now, pinged_at: None, id: 0, round_trip: None }
    }

    /// Records that bytes came from the peer.
    pub(super) fn received(&mut self, now: Instant) {
        self.received_at = now;
    }

    /// Records that bytes went to the peer.
    pub(super) fn sent(&mut self, now: Instant) {
        self.sent_at = now;
    }

    /// Handles the answer to ping `id`. Returns false if that ping was never sent.
    pub(super) fn pong(&mut self, now: Instant, id: u64) -> bool {
        if id == self.id
            && let Some(pinged_at) = self.pinged_at.take()
        {
            self.round_trip = Some(now.saturating_duration_since(pinged_at));
        }
        (1..=self.id).contains(&id)
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    pub(super) fn next_deadline(&self, timeouts: &Timeouts) -> Instant {
        match self.unanswered() {
            Some(pinged_at) => pinged_at + timeouts.heartbeat_timeout,
            None => self.received_at.min(self.sent_at) + timeouts.heartbeat_interval,
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant, timeouts: &Timeouts) -> Beat {
        if now < self.next_deadline(timeouts) {
            return Beat::Nothing;
        }
        if self.unanswered().is_some() {
            return Beat::Silent(now.saturating_duration_since(self.received_at));
        }
        // A ping counts as sent although it may have to wait. So they do not gather while the transport accepts nothing.
        (self.pinged_at, self.sent_at) = (Some(now), now);
        self.id += 1;
        Beat::Ping(self.id)
    }

    /// When the latest ping was sent, if nothing has arrived since.
    fn unanswered(&self) -> Option<Instant> {
        self.pinged_at.filter(|pinged_at| *pinged_at > self.received_at)
    }
}
