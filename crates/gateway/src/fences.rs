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
//! With several ranges, each leader is a path of its own, and a transaction's messages leave from this node. The dispatcher holds
//! a sub-batch at a fence of its own if it changes between those.

use dstore_dispatch::Sender;
use dstore_kv::Events;
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Group};
use dstore_wire::channels::{ACK_TIMEOUT, FENCE_OPEN, Fence};
use dstore_wire::{LaneId, SessionLane, planted, publishes};

use crate::env::Env;
use crate::output::Outbox;
use crate::pubsub::PubSub;
use crate::session::{Blocked, Multi, Session, Sessions};

/// The fences behind this node's messages.
#[derive(Debug, Default)]
pub(crate) struct Fences {
    closed: Vec<ClosedFence>,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

#[derive(Debug)]
struct ClosedFence {
    /// The node whose session waits, if that is another.
    peer: Option<NodeId>,
    fence: Fence,
    /// What each node must acknowledge; unknown while earlier messages are not sent yet.
    offsets: Option<Vec<(NodeId, u64)>>,
    /// It opens anyway at this time.
    until: Time,
}

/// Whether a command changes the subscriptions of its connection.
pub(crate) fn changes_subscriptions(spec: &CommandSpec) -> bool {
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
            && (multi.once().is_some() || multi.any(|spec| spec.is_evaluated() && spec.writes()))
            && !multi.any(changes_subscriptions)
    };
    multi.any(|spec| leader_may_publish(env, spec)) || goes_with_writes()
}

/// A node has opened a fence. A session that waits at it goes on if that node was the last.
pub(crate) fn fence_opened(now: Time, fence: &Fence, sender: &mut Sender, sessions: &mut Sessions) {
    let lane = SessionLane::new(fence.slot, LaneId::decode(fence.connection));
    sender.resume_after_fence(lane, fence.number);
    let Some(session) = sessions.get_mut(lane.session()).filter(|session| session.paths.fence == fence.number) else {
        return;
    };
    session.paths.senders = session.paths.senders.saturating_sub(1);
    if session.paths.senders == 0 {
        sessions.wake_soon(now, lane.session(), Blocked::Fence);
    }
}

impl Fences {
    /// The keyspace events that are on; none if nobody listens.
    #[inline]
    pub(crate) fn listened_events(&self, env: Env<'_>, pubsub: &PubSub) -> Option<Events> {
        (!pubsub.is_unused()).then(|| events(env))
    }

    /// Adds a fence behind this node's messages so far, for a session of a peer or of this node.
    pub(crate) fn add(&mut self, now: Time, peer: Option<NodeId>, fence: Fence) {
        self.closed.push(ClosedFence { peer, fence, offsets: None, until: now + ACK_TIMEOUT });
    }

    /// Opens the fences whose messages are acknowledged.
    pub(crate) fn open(
        &mut self,
        now: Time,
        pubsub: &PubSub,
        sender: &mut Sender,
        sessions: &mut Sessions,
        out: &mut Outbox,
    ) {
        while let Some(fence) = sender.poll_local_fence() {
            self.add(now, None, fence);
        }
        if self.closed.is_empty() {
            return;
        }
        for mut closed in std::mem::take(&mut self.closed) {
            closed.offsets = closed.offsets.or_else(|| pubsub.sent_offsets());
            if closed.until > now && !closed.offsets.as_ref().is_some_and(|offsets| pubsub.has_delivered(offsets)) {
                self.closed.push(closed);
            } else if let Some(peer) = closed.peer {
                out.send(peer, FENCE_OPEN.number, &closed.fence);
            } else {
                fence_opened(now, &closed.fence, sender, sessions);
            }
        }
    }

    /// The nodes whose messages must have arrived before a session runs this command, if any.
    #[inline]
    pub(crate) fn fence_before(
        &self,
        env: Env<'_>,
        session: &Session,
        spec: &CommandSpec,
        pubsub: &PubSub,
        sender: &Sender,
    ) -> Option<Vec<NodeId>> {
        let paths = &session.paths;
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
        let me = sender.origin(session.id().first_lane()).node;
        let is_one_path = sender.ranges().leaders().all(|(_, leader)| leader == me) && !pubsub.has_deferred();
        let had_events = (paths.wrote && events(env).is_any()) || (paths.read && has_misses);
        let leaders_have_sent = paths.published_by_leader || had_events;
        let senders = || sender.pending_publisher_nodes(env.now.mono, session.id());
        if planted!(self, SkipFences) {
            None
        } else if by_leader {
            // A fence makes the connection forget all earlier paths.
            let others = || senders().into_iter().filter(|node| leaders_have_sent && *node != me);
            (paths.published && !is_one_path).then(|| others().chain([me]).collect())
        } else {
            // The connection's last messages may have left from a node that has handed its ranges over since.
            let senders = ((by_gateway || awaits_own) && leaders_have_sent).then(senders);
            senders.filter(|nodes| !is_one_path || nodes.iter().any(|node| *node != me))
        }
    }
}
