//! [`Sessions`]: all sessions of a node, the order in which their work starts, and the timers of blocked ones.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::User;
use dstore_kv::PausedKeys;
use dstore_raft::{NodeId, Time};
use dstore_wire::{Now, SessionId};

use super::pauses::Pauses;
use super::{Blocked, Client, ClientAddress, Session};
use crate::output::Outbox;

/// Bytes of replies per session and turn; then other sessions are served first.
const BURST_BYTES_MAX: usize = 1 << 20;
/// Bytes of replies to all sessions per turn: slow readers are only detected at the end of a turn. May be exceeded by
/// one reply of maximum size.
const TURN_REPLY_BYTES_MAX: usize = 16 << 20;

/// A session's place in the queues and timers of [`Sessions`].
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// Whether it is in `ready` or `next_turn`.
    is_queued: bool,
    /// Bytes of replies sent in turn `burst_turn` of the loop.
    burst_bytes: usize,
    burst_turn: u64,
    /// Its entry in `timers`.
    wakes_at: Option<Time>,
}

impl Schedule {
    pub(super) fn count_reply(&mut self, turn: u64, bytes: usize) {
        if self.burst_turn != turn {
            (self.burst_turn, self.burst_bytes) = (turn, 0);
        }
        self.burst_bytes += bytes;
    }
}

/// The sessions of a node; lookup by id in constant time.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    slots: slab::Slab<Session>,
    /// How many of `slots` are internal sessions, which do not count as clients.
    internal_count: usize,
    last_client: u64,
    /// Sessions with work to send.
    ready: VecDeque<SessionId>,
    /// Sessions with work that have used up their share of this turn.
    next_turn: Vec<SessionId>,
    timers: BTreeSet<(Time, SessionId)>,
    pub(crate) pauses: Pauses,
    /// Whether the node is being removed from its cluster: new sessions are closed.
    is_draining: bool,
}

impl Sessions {
    /// Creates the table for a node. Client ids begin with twenty bits of the node's id, so they are unique in the
    /// cluster. They stay below 2^53, the limit of exact integers in JavaScript.
    pub(crate) fn of_node(node: NodeId) -> Sessions {
        Sessions { last_client: node.0 >> 44 << 32, ..Sessions::default() }
    }

    /// Whether a CLIENT ID may be one of this node.
    pub(crate) fn is_of_node(client: i64, node: NodeId) -> bool {
        client.cast_unsigned() >> 32 == node.0 >> 44
    }

    pub(crate) fn open(&mut self, now: Now, address: ClientAddress, user: &Arc<User>, out: &mut Outbox) -> SessionId {
        let is_draining = self.is_draining;
        let session = self.insert(now, address, user);
        if is_draining {
            session.hang_up(out);
        }
        session.id
    }

    /// Opens a session for a thread of the node itself. Only a lookup by its id finds it.
    pub(crate) fn open_internal(&mut self, now: Now, user: &Arc<User>) -> SessionId {
        self.internal_count += 1;
        let session = self.insert(now, ClientAddress::of_socket("internal"), user);
        session.client.is_internal = true;
        session.id
    }

    fn insert(&mut self, now: Now, address: ClientAddress, user: &Arc<User>) -> &mut Session {
        self.last_client += 1;
        let entry = self.slots.vacant_entry();
        let slot = u32::try_from(entry.key()).expect("connections are bounded far below 2^32");
        let client = Client { address, connected_us: now.wall_us, active_us: now.wall_us, ..Client::default() };
        entry.insert(Session::new(SessionId::new(slot, self.last_client), client, user))
    }

    pub(crate) fn remove(&mut self, id: SessionId) {
        self.unblock(id);
        if self.get(id).is_some() {
            self.internal_count -= usize::from(self.slots.remove(id.slot()).client.is_internal);
        }
    }

    /// Hangs up on the sessions that connect from now on.
    pub(crate) fn drain(&mut self) {
        self.is_draining = true;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }

    #[inline]
    pub(crate) fn get(&self, id: SessionId) -> Option<&Session> {
        self.slots.get(id.slot()).filter(|session| session.id == id)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.slots.get_mut(id.slot()).filter(|session| session.id == id)
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.internal_count
    }

    /// The sessions of all clients in arbitrary order, including those that are closing.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Session> {
        self.slots.iter().map(|(_, session)| session).filter(|session| !session.client.is_internal)
    }

    /// The same, to change them.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.slots.iter_mut().map(|(_, session)| session).filter(|session| !session.client.is_internal)
    }

    /// The session with this CLIENT ID.
    pub(crate) fn find(&self, client: i64) -> Option<&Session> {
        self.iter().find(|session| session.id.client().cast_signed() == client)
    }

    /// The ids of the sessions that meet a condition.
    pub(crate) fn select(&self, condition: impl Fn(&Session) -> bool) -> Vec<SessionId> {
        self.iter().filter(|session| condition(session)).map(Session::id).collect()
    }

    /// Queues a session with work for the end of this turn, or for the next if it has used up its share of this one.
    #[inline]
    pub(crate) fn schedule(&mut self, id: SessionId, turn: u64) {
        let Some(Session { schedule, client, .. }) = self.get_mut(id) else { return };
        if schedule.is_queued || client.is_slow {
            return;
        }
        schedule.is_queued = true;
        if schedule.burst_turn == turn && schedule.burst_bytes > BURST_BYTES_MAX {
            self.next_turn.push(id);
        } else {
            self.ready.push_back(id);
        }
    }

    pub(crate) fn begin_turn(&mut self) {
        self.ready.extend(self.next_turn.drain(..));
    }

    pub(crate) fn ready(&self) -> &VecDeque<SessionId> {
        &self.ready
    }

    /// The next session whose work may start in this turn.
    pub(crate) fn pop_ready(&mut self, turn_reply_bytes: usize) -> Option<&mut Session> {
        loop {
            let id = self.ready.pop_front()?;
            if turn_reply_bytes > TURN_REPLY_BYTES_MAX {
                self.next_turn.push(id);
            } else if let Some(session) = self.get_mut(id) {
                session.schedule.is_queued = false;
                if !session.client.is_slow {
                    return self.slots.get_mut(id.slot());
                }
            }
        }
    }

    /// Blocks a session. [`Sessions::pop_due`] returns it at `until`, unless it is unblocked before.
    pub(crate) fn block(&mut self, id: SessionId, reason: Blocked, until: Time) {
        self.unblock(id);
        let Some(session) = self.get_mut(id) else { return };
        (session.blocked, session.schedule.wakes_at) = (Some(reason), Some(until));
        self.timers.insert((until, id));
    }

    /// Blocks a session before a request, which is the first to start afterwards.
    pub(crate) fn defer(&mut self, id: SessionId, args: Vec<Bytes>, reason: Blocked, until: Time, out: &mut Outbox) {
        self.block(id, reason, until);
        if let Some(session) = self.get_mut(id) {
            session.hold(args, out);
            session.backlog.rotate_right(1);
        }
    }

    /// Unblocks a session, and returns why it was blocked.
    pub(crate) fn unblock(&mut self, id: SessionId) -> Option<Blocked> {
        let session = self.get_mut(id)?;
        let reason = session.blocked.take();
        if let Some(time) = session.schedule.wakes_at.take() {
            self.timers.remove(&(time, id));
        }
        reason
    }

    pub(crate) fn is_blocked_by(&self, id: SessionId, reason: &Blocked) -> bool {
        self.get(id).and_then(Session::blocked) == Some(reason)
    }

    /// Makes a session due now, if it is blocked for this reason.
    pub(crate) fn wake_soon(&mut self, now: Time, id: SessionId, reason: Blocked) {
        if self.is_blocked_by(id, &reason) {
            self.block(id, reason, now);
        }
    }

    /// Ends a session's WAIT early. False if it is in none.
    pub(crate) fn interrupt_wait(&mut self, now: Time, id: SessionId, with_error: bool) -> bool {
        let ends =
            |reason: &mut Blocked| if let Blocked::Wait(wait) = reason { wait.interrupt(with_error) } else { false };
        let Some(reason) = self.get_mut(id).and_then(|session| session.blocked.take_if(ends)) else { return false };
        self.block(id, reason, now);
        true
    }

    /// The next session whose timer has expired.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<SessionId> {
        self.timers.first().filter(|(time, _)| *time <= now)?;
        self.timers.pop_first().map(|(_, id)| id)
    }

    /// When a session needs the next turn.
    pub(crate) fn next_due(&self, now: Time) -> Time {
        if self.next_turn.is_empty() { self.timers.first().map_or(Time::FAR_FUTURE, |(time, _)| *time) } else { now }
    }

    /// Ends the pause of these keys, or all pauses. The sessions that another one holds will wait again.
    pub(crate) fn unpause(&mut self, now: Time, keys: Option<&PausedKeys>) {
        self.pauses.end(keys);
        for id in self.select(|session| session.blocked == Some(Blocked::Paused)) {
            self.block(id, Blocked::Paused, now);
        }
    }
}
