//! Keeps the Pub/Sub messages of a session's sub-batches in order, although each leader publishes its own.
//!
//! A sub-batch that may publish waits at a *fence* if another node has executed the last such sub-batch. That node's gateway opens the fence once its
//! peers have acknowledged its earlier messages.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_kv::Events;
use dstore_raft::{NodeId, Time};
use dstore_wire::channels::{ACK_TIMEOUT, FENCE, Fence};
use dstore_wire::{SessionId, SessionLane, Work};

use super::Sender;
use super::queue::{Place, SubBatch};
use super::router::Target;

/// The node whose Pub/Sub messages for a lane may still be in flight.
#[derive(Debug, Default)]
pub(super) struct LastSender {
    /// The node that has executed the lane's last sub-batch with messages.
    node: Option<NodeId>,
    /// The number of the fence that the lane's current sub-batch waits at, and the deadline of that wait.
    fence: Option<(u64, Time)>,
}

/// The node-wide state of the fences that order Pub/Sub messages.
#[derive(Debug, Default)]
pub(super) struct Fences {
    /// Whether sub-batches need fences in this turn.
    pub(super) are_needed: bool,
    /// The keyspace events that are on, if fences are needed.
    pub(super) events: Events,
    last_number: u64,
    /// The new fences that this node's own gateway must open.
    local: VecDeque<Fence>,
}

impl Fences {
    fn may_publish(&self, sub_batch: &SubBatch) -> bool {
        let publishes = |work: &Work| work.writes() && (self.events.is_any() || work.has_own_messages());
        self.events.has_misses() || sub_batch.batch.items.iter().any(|item| publishes(&item.work))
    }
}

impl Sender {
    /// Sets the keyspace events that are on in this turn; none if the cluster has no subscriber.
    #[inline]
    pub fn set_listeners(&mut self, events: Option<Events>) {
        let events = events.filter(|_| self.ranges().ids().len() > 1);
        self.fences.are_needed = events.is_some();
        self.fences.events = events.unwrap_or_default();
    }

    /// Records which node has executed a lane's sub-batch, if the sub-batch may have published messages.
    pub(super) fn note_sender(&mut self, id: SessionLane) {
        let Some(sub_batch) = self.sub_batch(id).filter(|sub_batch| self.fences.may_publish(sub_batch)) else { return };
        let node = match sub_batch.place {
            Place::Sent { leader, .. } => leader,
            Place::Kept(answer) => NodeId(answer.node),
            Place::Here | Place::Held => self.node,
        };
        self.queues.get_or_default(id).last_sender = LastSender { node: Some(node), fence: None };
    }

    /// The node that may still have messages of a lane's sub-batches. A node that leads nothing any more may be down, and is not waited for.
    fn last_sender(&self, id: SessionLane) -> Option<NodeId> {
        self.queues
            .get(id)?
            .last_sender
            .node
            .filter(|node| *node == self.node || self.ranges().leaders().any(|(_, leader)| leader == *node))
    }

    /// The nodes whose messages must arrive before the gateway publishes for a session.
    pub fn publishers(&self, id: SessionId) -> Vec<NodeId> {
        match self.ranges().ids() {
            [only] => Vec::from_iter(self.ranges().leader(*only)),
            _ => vec![self.last_sender(id.first_lane()).unwrap_or(self.node)],
        }
    }

    /// Holds a lane's sub-batch if its messages could overtake earlier ones.
    pub(super) fn holds_at_fence(&mut self, now: Time, id: SessionLane) -> bool {
        let sub_batch =
            self.sub_batch(id).filter(|sub_batch| sub_batch.place == Place::Held && self.fences.may_publish(sub_batch));
        let next = sub_batch.and_then(|sub_batch| match sub_batch.target {
            Target::Range(range) => self.ranges().leader(range),
            Target::Coordinator => Some(self.node),
        });
        let Some(last) = self.last_sender(id).filter(|last| next.is_some_and(|next| next != *last)) else {
            return false;
        };
        let delay = match self.queues.get_or_default(id).last_sender.fence {
            Some((_, until)) if until <= now => return false,
            Some(_) => Duration::ZERO,
            None => {
                let number = self.ask_for_fence(id, &[last]);
                self.queues.get_or_default(id).last_sender.fence = Some((number, now + ACK_TIMEOUT));
                ACK_TIMEOUT
            }
        };
        let sub_batch = self.queues.get_or_default(id).sub_batch_mut().expect("it is held");
        sub_batch.deadline = sub_batch.deadline + delay;
        self.retries.hold(id, sub_batch);
        true
    }

    /// Asks these nodes for a fence at which a whole session waits. Returns its number.
    pub fn fence_session(&mut self, id: SessionId, nodes: &[NodeId]) -> u64 {
        self.queues.own.get_or_default(id).last_sender = LastSender::default();
        self.ask_for_fence(id.first_lane(), nodes)
    }

    fn ask_for_fence(&mut self, id: SessionLane, nodes: &[NodeId]) -> u64 {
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

    /// The next fence that this node's own gateway must open.
    #[inline]
    pub fn poll_local_fence(&mut self) -> Option<Fence> {
        self.fences.local.pop_front()
    }

    /// Resumes the sub-batch that waits at a fence which a node has just opened.
    pub fn fence_opened(&mut self, id: SessionLane, number: u64) {
        if let Some(queue) = self.queues.get_mut(id)
            && queue.last_sender.fence.is_some_and(|(own, _)| own == number)
        {
            queue.last_sender = LastSender::default();
            self.retries.due.push_back(id);
        }
    }
}
