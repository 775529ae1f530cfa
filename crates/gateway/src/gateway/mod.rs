//! Serves the clients of a node: each file does one task of a [`Gateway`].
//!
//! `state` is the gateway itself. `dispatch` handles sessions and reply order; `multi` MULTI and WATCH; `route` finds the leaders;
//! `answers`, `clients` and `config` handle commands without data; `rest` holds paused connections; `channels` implements
//! pub/sub. Here are the events that concern them all: connections, turns, timers and routes.

mod answers;
mod audit;
mod backup;
mod channels;
mod clients;
mod config;
mod console;
mod deadlines;
mod dispatch;
mod everywhere;
mod fences;
mod fetch;
mod figures;
mod guesses;
mod hear;
mod latest;
mod monitor;
mod multi;
mod rest;
mod route;
mod state;
mod topology;
mod tracking;
mod users;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_storage::RangeId;
use dstore_wire::{CLAIM_INTERVAL, Now, SessionId};

pub use self::console::{Attempt, LogIn, Viewer};
pub use self::state::{Gateway, GatewayParts};
use crate::at::At;
use crate::facts::ClientAddress;
use crate::output::Output;
use crate::routes::Route;
use crate::session::Place;

impl Gateway {
    /// A client connected.
    pub fn connect(&mut self, now: Now, address: ClientAddress) -> SessionId {
        self.counts.connections += 1;
        let session = self.sessions.open(address, now.wall_us, self.accounts.default_user());
        if self.is_closing {
            self.hang_up(session);
        }
        session
    }

    /// A client disconnected. Its requests in flight are still executed.
    pub fn disconnect(&mut self, id: SessionId) {
        let Some(session) = self.sessions.close(id) else { return };
        self.is_urgent |= session.waits_in_line();
        if let Some(at) = session.wakes_at {
            self.wakes.remove(&(at, id));
        }
        let unsent: usize = session.unsent.iter().map(|unsent| unsent.item.work.bytes()).sum();
        self.waiting_bytes -= unsent;
        if let Some(outstanding) = session.outstanding {
            self.waiting_bytes -= outstanding.bytes;
            if outstanding.place == Place::Here {
                self.leave(outstanding.range, id);
            }
        }
        if session.recorded {
            self.closed.push(id.client());
        }
        self.stop_listening(id, session.listening);
        self.end_tracking(id);
    }

    /// The node is being removed: disconnects all clients, also those that connect later.
    pub fn send_away(&mut self) {
        if !std::mem::replace(&mut self.is_closing, true) {
            self.hang_up_all();
        }
    }

    /// Begins the end of a turn of the loop: collects the work of its sessions.
    pub fn begin_turn(&mut self, at: At<'_>) {
        self.turn += 1;
        self.turn_reply_bytes = 0;
        self.ready.extend(self.later.drain(..));
        self.bound_tracked_keys();
        self.publish_deferred();
        if std::mem::take(&mut self.is_urgent) {
            self.send_forgets();
        }
        self.give_up_doomed(at);
    }

    /// Finishes one round of a turn. True if there is more work in this turn.
    pub fn end_turn(&mut self, at: At<'_>) -> bool {
        self.take_users(at);
        self.start_fetches(at);
        self.tell_channels(at);
        self.open_fences(at.now);
        if !self.changing.is_empty() {
            self.tell_changers(at);
        }
        self.give_up_doomed(at);
        !self.ready.is_empty() || !self.retried.is_empty()
    }

    /// Runs everything that is due.
    pub fn handle_timeout(&mut self, at: At<'_>) {
        if at.now.mono >= self.next_retry && !self.held.is_empty() {
            self.retry_held(at.now);
        }
        if at.now.mono >= self.next_expiry {
            self.check_deadlines(at);
            self.publish_sentinel_events(at);
        }
        self.wake(at);
    }

    /// Housekeeping, once per second.
    pub fn keep_house(&mut self, now: Now) {
        self.history.note(now, &self.command_us);
        self.tell_channels_again(now);
        self.send_forgets();
    }

    /// Time until [`Gateway::handle_timeout`] has work.
    pub fn poll_timeout(&self, now: Now) -> Duration {
        if !self.later.is_empty() || !self.channels.deferred.is_empty() {
            return Duration::ZERO;
        }
        // The times themselves, not the intervals: these would begin again with every event, and never end on a busy node.
        let retry = if self.held.is_empty() { self.next_expiry } else { self.next_retry };
        let next = self.next_expiry.min(retry);
        let next = if self.fetches.waits_for_memory() { next.min(now.mono + CLAIM_INTERVAL) } else { next };
        self.next_wake(now).map_or(next, |wake| wake.min(next)).since(now.mono)
    }

    /// The next output to carry out.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The connection to a peer is up or down.
    pub fn handle_link(&mut self, now: Now, peer: u64, is_up: bool) {
        self.epoch += u64::from(is_up);
        self.channels_linked(now, peer, is_up);
    }

    /// Sets the ranges with user keys, each by its first data key.
    pub fn set_ranges(&mut self, spans: BTreeMap<Bytes, RangeId>) {
        self.routes.set_spans(spans);
    }

    /// Updates the route to a range.
    pub fn set_route(&mut self, now: Now, range: RangeId, route: Route) {
        let before = self.routes.set(range, route);
        if route.leader.is_none() && before.leader.is_some() {
            // Without a leader this node may miss changes, so invalidate all client-side caches.
            self.invalidate_all();
        }
        if route.leader != before.leader {
            self.reroute(now, range);
        } else if route.is_served_here && !before.is_served_here {
            self.retry_held(now);
        }
    }
}
