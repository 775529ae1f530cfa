//! [`Proxy`]: the loop's state of a client that an I/O thread serves.
//!
//! The thread decodes requests ahead. They wait in the inbox whenever the loop would not read them from a socket of its own.

use std::collections::VecDeque;

use dstore_net::ConnectionId;
use dstore_node::{ClientAddress, Permit, SessionId};

use super::messages::{Ack, Input, WINDOW_BYTES};

/// See the [module](self).
#[derive(Default)]
pub(super) struct Proxy {
    pub(super) thread: usize,
    /// The connection that holds its place among the clients; none if the loop has dropped the client.
    pub(super) stub: Option<ConnectionId>,
    /// Until its session is opened.
    pub(super) address: ClientAddress,
    pub(super) session: Option<SessionId>,
    /// The core has paused it; too many writes are in flight.
    pub(super) is_paused: bool,
    pub(super) is_throttled: bool,
    /// Whether it is in the queue of clients with input, and in the list of those that get an ack.
    pub(super) is_queued: bool,
    pub(super) is_ack_due: bool,
    /// The client has closed its sending side, and the core does not know yet.
    pub(super) has_ended: bool,
    /// Its thread has paused it, and resumes it with the next ack.
    pub(super) awaits_ack: bool,
    was_authenticated: bool,
    inbox: VecDeque<Input>,
    /// The weight of all requests that have arrived, that the core has taken, and that the thread knows to be taken.
    received: u64,
    taken: u64,
    acked: u64,
    /// The weight of replies that are not known to be encoded.
    unencoded: usize,
    is_stalled: bool,
}

impl Proxy {
    pub(super) fn new(thread: usize, stub: ConnectionId, address: ClientAddress) -> Proxy {
        Proxy { thread, stub: Some(stub), address, ..Proxy::default() }
    }

    pub(super) fn push(&mut self, input: Input) {
        self.received += input.weight();
        self.has_ended |= matches!(input, Input::End);
        self.inbox.push_back(input);
    }

    pub(super) fn has_input(&self) -> bool {
        !(self.inbox.is_empty() || self.is_paused || self.is_throttled || self.is_stalled)
    }

    pub(super) fn pop(&mut self, quota_left: impl FnOnce(SessionId) -> Option<usize>) -> Option<(SessionId, Input)> {
        let (session, mut input) = (self.session.filter(|_| self.has_input())?, self.inbox.pop_front()?);
        if let Some(rest) = quota_left(session).and_then(|count| input.split_off(count.max(1))) {
            self.inbox.push_front(rest);
        }
        self.taken += input.weight();
        Some((session, input))
    }

    pub(super) fn inbox_bytes(&self) -> usize {
        (self.received - self.taken) as usize + self.inbox.capacity() * size_of::<Input>()
    }

    /// Whether the thread may be waiting for an ack. Otherwise it gets one with the next reply.
    pub(super) fn needs_ack(&self) -> bool {
        !self.was_authenticated
            || self.taken - self.acked >= WINDOW_BYTES / 2
            || (self.awaits_ack && self.inbox.is_empty())
    }

    /// True the first time that it is authenticated.
    pub(super) fn admit(&mut self, is_authenticated: impl FnOnce() -> bool) -> bool {
        let is_new = !self.was_authenticated && is_authenticated();
        self.was_authenticated |= is_new;
        is_new
    }

    /// None while a stranger's request waits: it may be the password that lifts the limits for the next.
    pub(super) fn ack(&mut self, permit: Option<Permit>) -> Option<Ack> {
        (self.was_authenticated || !self.is_paused).then(|| {
            self.acked = self.taken;
            self.awaits_ack &= !self.inbox.is_empty();
            Ack { taken: self.taken, is_authenticated: self.was_authenticated, permit }
        })
    }

    /// Counts a reply on its way. True if the client is stalled.
    pub(super) fn add_reply(&mut self, weight: usize, high_bytes: usize) -> bool {
        self.unencoded += weight;
        self.is_stalled |= self.unencoded > high_bytes;
        self.is_stalled
    }

    /// Takes in the thread's report. Returns whether the client is stalled, if that has changed.
    pub(super) fn note_output(&mut self, encoded: usize, is_high: bool, high_bytes: usize) -> Option<bool> {
        self.unencoded -= encoded;
        let is_stalled = is_high || self.unencoded > high_bytes;
        (std::mem::replace(&mut self.is_stalled, is_stalled) != is_stalled).then_some(is_stalled)
    }
}
