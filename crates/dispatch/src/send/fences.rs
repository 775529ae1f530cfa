//! Keeps a session's Pub/Sub messages in order, even when its commands run on different leaders that publish independently.
//!
//! If a session publishes through node A and then through node B, B's message could reach a subscriber first. So commands that may publish
//! wait at a barrier (a *fence*) before they go to B. Node A lifts the fence once its peers have acknowledged its earlier messages.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use dstore_kv::Events;
use dstore_raft::{NodeId, Time};
use dstore_wire::channels::{ACK_TIMEOUT, FENCE, Fence};
use dstore_wire::{SessionId, SessionLane, Work};

use super::Sender;
use super::queue::{SubBatch, SubBatchLocation};
use super::router::Target;

/// Remembers which node last published for a connection, so that the connection's next commands can wait until those Pub/Sub messages are
/// delivered.
#[derive(Debug, Default)]
pub(super) struct LastPublisher {
    /// The last node to execute a command of this connection that may have published a Pub/Sub message, and when it did.
    node: Option<(NodeId, Time)>,
    /// Set when the connection's next commands wait for its earlier Pub/Sub messages to be delivered. It holds the id and the deadline of
    /// that wait.
    fence: Option<(u64, Time)>,
}

/// The node-wide state of the barriers (fences) that keep each connection's Pub/Sub messages in order.
#[derive(Debug, Default)]
pub(super) struct PubSubFences {
    /// Whether Pub/Sub messages could arrive out of order without fences. True if the cluster has subscribers and several ranges.
    pub(super) are_needed: bool,
    /// The enabled kinds of keyspace notification. The set is empty unless the cluster has subscribers and several ranges.
    pub(super) events: Events,
    last_number: u64,
    /// Pending requests for this node to confirm that it has delivered its own earlier Pub/Sub messages.
    local: VecDeque<Fence>,
    /// The peers that this node has a connection to.
    linked: BTreeSet<NodeId>,
}

impl PubSubFences {
    fn may_publish(&self, sub_batch: &SubBatch) -> bool {
        let publishes = |work: &Work| work.writes() && (self.events.is_any() || work.has_own_messages());
        self.events.has_misses() || sub_batch.batch.items.iter().any(|item| publishes(&item.work))
    }
}

impl Sender {
    /// Sets the enabled keyspace notifications. `events` is `None` if the cluster has no subscriber.
    #[inline]
    pub fn set_keyspace_events(&mut self, events: Option<Events>) {
        // Even with one range of keys, a coordinator on any node may publish, as for the first EVAL of a script.
        let events = events.filter(|_| self.ranges().has_coordinators());
        self.fences.are_needed = events.is_some();
        self.fences.events = events.unwrap_or_default();
    }

    /// Notes that the connection to a peer is up or down.
    pub fn set_linked(&mut self, peer: NodeId, is_up: bool) {
        _ = if is_up { self.fences.linked.insert(peer) } else { self.fences.linked.remove(&peer) };
    }

    /// Records that this node has sent a session's PUBLISH. Whichever node leads by then, the session's next script must not overtake it.
    pub fn record_own_publication(&mut self, now: Time, id: SessionId) {
        if self.fences.are_needed {
            self.queues.own.get_or_default(id).last_publisher =
                LastPublisher { node: Some((self.node, now)), fence: None };
        }
    }

    /// Records which node executed a client's latest commands, if they may have published Pub/Sub messages. The client's later messages
    /// must not overtake those messages.
    pub(super) fn record_publisher_node(&mut self, now: Time, id: SessionLane) {
        let Some(sub_batch) = self.sub_batch(id).filter(|sub_batch| self.fences.may_publish(sub_batch)) else { return };
        let node = match sub_batch.place {
            SubBatchLocation::Sent { leader, .. } => leader,
            SubBatchLocation::Kept(answer) => NodeId(answer.node),
            SubBatchLocation::Here | SubBatchLocation::Held => self.node,
        };
        self.queues.get_or_default(id).last_publisher = LastPublisher { node: Some((node, now)), fence: None };
    }

    /// The node that may still have undelivered Pub/Sub messages of this connection. A node that leads no range any more may be down. So it
    /// counts only while it is connected, and for [`ACK_TIMEOUT`] after its answer.
    fn last_publisher_node(&self, now: Time, id: SessionLane) -> Option<NodeId> {
        let (node, at) = self.queues.get(id)?.last_publisher.node?;
        let is_recent = now < at + ACK_TIMEOUT && self.fences.linked.contains(&node);
        (node == self.node || is_recent || self.ranges().leaders().any(|(_, leader)| leader == node)).then_some(node)
    }

    /// Returns the nodes that may still have undelivered Pub/Sub messages from this session. Those messages must arrive before this node
    /// publishes the session's next message.
    pub fn pending_publisher_nodes(&self, now: Time, id: SessionId) -> Vec<NodeId> {
        let last = || vec![self.last_publisher_node(now, id.first_lane()).unwrap_or(self.node)];
        self.ranges().common_publishers().unwrap_or_else(last)
    }

    /// Delays a client's next commands if their Pub/Sub messages could overtake the client's earlier messages. Returns true if the commands
    /// must wait.
    pub(super) fn hold_for_pubsub_order(&mut self, now: Time, id: SessionLane) -> bool {
        let sub_batch = self
            .sub_batch(id)
            .filter(|sub_batch| sub_batch.place == SubBatchLocation::Held && self.fences.may_publish(sub_batch));
        let next = sub_batch.and_then(|sub_batch| match sub_batch.target {
            Target::Range(range) => self.ranges().leader(range),
            Target::Coordinator => Some(self.node),
        });
        let Some(last) = self.last_publisher_node(now, id).filter(|last| next.is_some_and(|next| next != *last)) else {
            return false;
        };
        let delay = match self.queues.get_or_default(id).last_publisher.fence {
            Some((_, until)) if until <= now => return false,
            Some(_) => Duration::ZERO,
            None => {
                let number = self.request_pubsub_fence(id, &[last]);
                self.queues.get_or_default(id).last_publisher.fence = Some((number, now + ACK_TIMEOUT));
                ACK_TIMEOUT
            }
        };
        let sub_batch = self.queues.get_or_default(id).sub_batch_mut().expect("it is held");
        sub_batch.deadline = sub_batch.deadline + delay;
        self.retries.hold_for_retry(id, sub_batch);
        true
    }

    /// Asks each of `nodes` to confirm once it has delivered its earlier Pub/Sub messages. Returns a number that identifies this request,
    /// so that the session can wait for the confirmations.
    pub fn request_session_pubsub_fence(&mut self, id: SessionId, nodes: &[NodeId]) -> u64 {
        self.queues.own.get_or_default(id).last_publisher = LastPublisher::default();
        self.request_pubsub_fence(id.first_lane(), nodes)
    }

    fn request_pubsub_fence(&mut self, id: SessionLane, nodes: &[NodeId]) -> u64 {
        self.fences.last_number += 1;
        for &node in nodes {
            let fence = Fence {
                slot: id.session().slot() as u32,
                connection: id.id().encode(),
                number: self.fences.last_number,
            };
            if node == self.node {
                self.fences.local.push_back(fence)
            } else {
                self.out.send(node, FENCE.number, &fence)
            }
        }
        self.fences.last_number
    }

    /// Takes the next request for this node to confirm that it has delivered its earlier Pub/Sub messages.
    #[inline]
    pub fn poll_local_fence(&mut self) -> Option<Fence> {
        self.fences.local.pop_front()
    }

    /// Resumes a client's commands now that its earlier Pub/Sub messages are delivered. Does nothing unless `number` identifies the
    /// client's current wait.
    pub fn resume_after_fence(&mut self, id: SessionLane, number: u64) {
        if let Some(queue) = self.queues.get_mut(id)
            && queue.last_publisher.fence.is_some_and(|(own, _)| own == number)
        {
            queue.last_publisher = LastPublisher::default();
            self.retries.due.push_back(id);
        }
    }
}
