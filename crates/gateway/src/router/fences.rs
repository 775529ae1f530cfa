//! Keeps the messages of one connection in order, although they take two paths.
//!
//! ```text
//!  PUBLISH                                            gateway ─────────────> the subscriber's node
//!  a script, a keyspace event, a MULTI that writes    gateway ──> leader ──> the subscriber's node
//! ```
//!
//! Each path keeps its order. Before a connection changes the path, it waits at a *fence*: until the other nodes have acknowledged
//! what was sent on the old one. A MULTI cannot wait in its middle, so the leader sends all its messages if it may send one.
//! The leader also sends those of a MULTI that writes, since only it knows the order of the writes of all connections.
//!
//! With several ranges, each leader is a path of its own, and a transaction's messages leave from this node. A part that may send messages
//! is held at a fence if another node has executed the last such part.

use std::time::Duration;

use dstore_kv::Events;
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Group};
use dstore_wire::channels::{FENCE, FENCE_OPEN, Fence};
use dstore_wire::{SessionId, Work, planted, publishes};

use super::Router;
use super::queue::{Part, Place};
use crate::env::Env;
use crate::output::Outbox;
use crate::pubsub::{ACK_TIMEOUT, PubSub};
use crate::session::{Blocked, Multi, Session, Sessions};

/// The paths on which a connection's messages may still travel.
#[derive(Debug, Default)]
pub(super) struct MessagePaths {
    /// What it has done since its last fence.
    published: bool,
    read: bool,
    wrote: bool,
    /// A script, or a MULTI whose messages the leader sends.
    published_by_leader: bool,
    /// The number of that fence, and how many nodes have not opened it.
    fence: u64,
    senders: usize,
    /// With several ranges: the node that has executed its last part with messages.
    last_sender: Option<u64>,
    /// The number of the fence that its part is held at, and the time at which it goes on anyway.
    part_fence: Option<(u64, Time)>,
}

impl MessagePaths {
    pub(super) fn note_work(&mut self, work: &Work) {
        if work.writes() {
            self.wrote = true;
            self.published_by_leader |= has_own_messages(work);
        } else {
            self.read = true;
        }
    }
}

/// The fences behind this node's messages.
#[derive(Debug, Default)]
pub(super) struct Fences {
    closed: Vec<ClosedFence>,
    last_number: u64,
    /// As of this turn: whether there are several ranges and a subscriber; and if so, the keyspace events that are on.
    stand_between_parts: bool,
    events: Events,
}

impl Fences {
    #[inline]
    pub(super) fn stand_between_parts(&self) -> bool {
        self.stand_between_parts
    }

    pub(super) fn has_events(&self) -> bool {
        self.events.is_any()
    }

    fn may_publish(&self, part: &Part) -> bool {
        self.events.has_misses()
            || part
                .batch
                .items
                .iter()
                .any(|item| item.work.writes() && (self.has_events() || has_own_messages(&item.work)))
    }
}

#[derive(Debug)]
struct ClosedFence {
    /// The node whose session waits; it may be this one.
    node: u64,
    fence: Fence,
    /// What each node must acknowledge; unknown while earlier messages are not sent yet.
    offsets: Option<Vec<(u64, u64)>>,
    /// It opens anyway at this time.
    until: Time,
}

/// Whether work that writes may send other messages than keyspace events.
fn has_own_messages(work: &Work) -> bool {
    work.commands().iter().any(|command| command.spec.group == Group::Scripting || publishes(command.spec))
}

/// Whether a command changes the subscriptions of its connection.
fn changes_subscriptions(spec: &CommandSpec) -> bool {
    spec.flags.has(CommandFlags::PUBSUB.with(CommandFlags::NOSCRIPT))
}

fn events(env: Env<'_>) -> Events {
    env.node.shared().events
}

/// Whether the leader may send messages when it runs a command that writes.
fn leader_may_publish(env: Env<'_>, spec: &CommandSpec) -> bool {
    spec.writes() && (spec.group == Group::Scripting || events(env).is_any())
}

/// Whether the leader sends the messages of a transaction.
pub(crate) fn leader_publishes_for(env: Env<'_>, multi: &Multi) -> bool {
    // The gateway changes subscriptions after the leader has answered. A PUBLISH behind such a change must see it.
    let goes_with_writes = || {
        multi.any(publishes)
            && multi.any(|spec| spec.is_evaluated() && spec.writes())
            && !multi.any(changes_subscriptions)
    };
    env.node.orders_messages() && (multi.any(|spec| leader_may_publish(env, spec)) || goes_with_writes())
}

impl Router {
    /// Finds out whether the parts of this turn need fences.
    #[inline]
    pub(crate) fn note_listeners(&mut self, env: Env<'_>, pubsub: &PubSub) {
        self.fences.stand_between_parts =
            self.map.ranges().len() > 1 && !pubsub.is_unused() && !planted!(self, SkipFences);
        self.fences.events = if self.fences.stand_between_parts { events(env) } else { Events::default() };
    }

    /// A session's part was executed.
    pub(super) fn note_sender(&mut self, id: SessionId) {
        let Some(part) = self.part(id).filter(|part| self.fences.may_publish(part)) else { return };
        let sender = match part.place {
            Place::Sent { leader, .. } => leader,
            Place::Kept(answer) => answer.node,
            Place::Here | Place::Held => self.node,
        };
        let paths = &mut self.queues.get_or_default(id).paths;
        (paths.last_sender, paths.part_fence) = (Some(sender), None);
    }

    /// The node that may still have messages of a session's parts. One that leads nothing any more may be down, and is not waited for.
    fn last_sender(&self, paths: &MessagePaths) -> Option<u64> {
        paths
            .last_sender
            .filter(|node| *node == self.node || self.map.leaders().any(|(_, (leader, _))| leader == *node))
    }

    /// Holds a session's part if its messages could overtake earlier ones.
    pub(super) fn holds_at_fence(&mut self, now: Time, id: SessionId, out: &mut Outbox) -> bool {
        let Some(queue) = self.queues.get(id) else { return false };
        let part = queue.part().filter(|part| part.place == Place::Held && self.fences.may_publish(part));
        let next = part.and_then(|part| self.map.route(part.range).leader);
        let Some(last) = self.last_sender(&queue.paths).filter(|last| next.is_some_and(|(next, _)| next != *last))
        else {
            return false;
        };
        let delay = match queue.paths.part_fence {
            Some((_, until)) if until <= now => return false,
            Some(_) => Duration::ZERO,
            None => {
                let number = self.ask_for_fence(now, id, &[last], out);
                self.queues.get_or_default(id).paths.part_fence = Some((number, now + ACK_TIMEOUT));
                ACK_TIMEOUT
            }
        };
        let part = self.queues.get_or_default(id).part_mut().expect("it is held");
        part.deadline = part.deadline + delay;
        self.retries.hold(id, part);
        true
    }

    /// The gateway sends a message for a session.
    pub(crate) fn note_publish(&mut self, id: SessionId) {
        self.queues.get_or_default(id).paths.published = true;
    }

    /// The nodes whose messages must have arrived before a session runs this command, if any.
    #[inline]
    pub(crate) fn fence_before(
        &self,
        env: Env<'_>,
        session: &Session,
        spec: &CommandSpec,
        pubsub: &PubSub,
    ) -> Option<Vec<u64>> {
        let paths = &self.queues.get(session.id())?.paths;
        // A subscriber gets its own messages before it unsubscribes, and before the reply to a PING with which it waits for them.
        let awaits_own =
            (spec.id == CommandId::Ping || changes_subscriptions(spec)) && pubsub.is_subscriber(session.id());
        if !(paths.published || publishes(spec) || spec.id == CommandId::Exec || awaits_own) || pubsub.is_unused() {
            return None;
        }
        let has_misses = events(env).has_misses();
        let (by_leader, by_gateway) = match session.transaction.multi() {
            None => (leader_may_publish(env, spec) || (has_misses && spec.is_evaluated()), publishes(spec)),
            Some(multi) if spec.id == CommandId::Exec => {
                (leader_publishes_for(env, multi) || (has_misses && !multi.any(publishes)), multi.any(publishes))
            }
            Some(_) => return None,
        };
        let leaders = || self.map.leaders().map(|(_, (leader, _))| leader);
        let is_one_path = leaders().all(|leader| leader == self.node) && !pubsub.has_deferred();
        if is_one_path || !env.node.orders_messages() || planted!(self, SkipFences) {
            None
        } else if by_leader {
            paths.published.then(|| vec![self.node])
        } else {
            let senders = || match self.map.ranges().len() {
                1 => leaders().collect(),
                _ => vec![self.last_sender(paths).unwrap_or(self.node)],
            };
            let had_events = (paths.wrote && events(env).is_any()) || (paths.read && has_misses);
            ((by_gateway || awaits_own) && (paths.published_by_leader || had_events)).then(senders)
        }
    }

    /// Asks these nodes for a fence behind their messages so far.
    pub(crate) fn request_fence(&mut self, now: Time, id: SessionId, senders: &[u64], out: &mut Outbox) {
        let number = self.ask_for_fence(now, id, senders, out);
        self.queues.get_or_default(id).paths =
            MessagePaths { fence: number, senders: senders.len(), ..MessagePaths::default() };
    }

    /// Returns the number of the new fence.
    fn ask_for_fence(&mut self, now: Time, id: SessionId, senders: &[u64], out: &mut Outbox) -> u64 {
        self.fences.last_number += 1;
        let number = self.fences.last_number;
        for &sender in senders {
            let fence = Fence { slot: id.slot() as u32, connection: id.client(), number };
            if sender == self.node {
                self.add_fence(now, sender, fence)
            } else {
                out.send(sender, FENCE.number, &fence)
            }
        }
        number
    }

    /// Adds a fence behind this node's messages so far, for a session of `node`.
    pub(crate) fn add_fence(&mut self, now: Time, node: u64, fence: Fence) {
        self.fences.closed.push(ClosedFence { node, fence, offsets: None, until: now + ACK_TIMEOUT });
    }

    /// Opens the fences whose messages are acknowledged.
    pub(crate) fn open_fences(&mut self, now: Time, pubsub: &PubSub, sessions: &mut Sessions, out: &mut Outbox) {
        if self.fences.closed.is_empty() {
            return;
        }
        for mut closed in std::mem::take(&mut self.fences.closed) {
            closed.offsets = closed.offsets.or_else(|| pubsub.sent_offsets());
            if closed.until > now && !closed.offsets.as_ref().is_some_and(|offsets| pubsub.has_delivered(offsets)) {
                self.fences.closed.push(closed);
            } else if closed.node == self.node {
                self.fence_opened(now, &closed.fence, sessions);
            } else {
                out.send(closed.node, FENCE_OPEN.number, &closed.fence);
            }
        }
    }

    /// A node has opened a session's fence. The session goes on if that node was the last.
    pub(crate) fn fence_opened(&mut self, now: Time, fence: &Fence, sessions: &mut Sessions) {
        let id = SessionId::new(fence.slot, fence.connection);
        if let Some(queue) = self.queues.get_mut(id)
            && queue.paths.part_fence.take_if(|(number, _)| *number == fence.number).is_some()
        {
            queue.paths.last_sender = None;
            return self.retries.due.push_back(id);
        }
        let Some(queue) = self.queues.get_mut(id).filter(|queue| queue.paths.fence == fence.number) else { return };
        queue.paths.senders = queue.paths.senders.saturating_sub(1);
        if queue.paths.senders == 0 {
            sessions.wake_soon(now, id, Blocked::Fence);
        }
    }
}
