//! [`Outages`]: finds the subscribers that may have missed messages of a node that has failed.
//!
//! Keyspace events and the messages of scripts are not logged. The leader or the coordinator of their write sends them after the commit,
//! and they are gone if it fails before that. So when this node loses its connection to such a node, it disconnects the subscribers that
//! could get such messages. A node that stops in order first says that it has sent everything.

use std::collections::{BTreeMap, BTreeSet};

use dstore_dispatch::RangeCache;
use dstore_raft::NodeId;
use dstore_wire::SessionId;

use super::level_20::Senders;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Outages {
    senders: Senders,
    /// The nodes that have sent their last message.
    finished: BTreeSet<NodeId>,
    /// The nodes that were lost since the last review, each with the subscribers of that time.
    new: BTreeMap<NodeId, Vec<SessionId>>,
    /// The same for the review before. A node's last message comes on another connection, so it gets that long to arrive.
    due: BTreeMap<NodeId, Vec<SessionId>>,
    /// Subscribers that have outlived a sender. They stay while the cluster has no events and no scripts for them. The write that stores
    /// the first script can arrive here long after the outage, so they are not forgotten.
    exposed: BTreeSet<SessionId>,
}

impl Outages {
    /// The connection to a node has ended while these clients were subscribed.
    pub(super) fn begin(&mut self, node: NodeId, subscribers: impl Iterator<Item = SessionId>) {
        self.new.entry(node).or_default().extend(subscribers);
    }

    /// Notes whether a node's latest message was marked as its last.
    pub(super) fn set_finished(&mut self, node: NodeId, is_finished: bool) {
        if is_finished {
            self.finished.insert(node);
        } else {
            self.finished.remove(&node);
        }
    }

    /// Judges the outages that are due. Returns whether further subscribers are [exposed](Outages::take_exposed).
    pub(super) fn review(&mut self, ranges: &RangeCache) -> bool {
        self.senders.note_leader(ranges);
        let before = self.exposed.len();
        for (node, subscribers) in std::mem::replace(&mut self.due, std::mem::take(&mut self.new)) {
            let (has_sent, has_finished) = (self.senders.take(node, ranges), self.finished.remove(&node));
            if has_sent && !has_finished {
                self.exposed.extend(subscribers);
            }
        }
        self.exposed.len() > before
    }

    pub(super) fn has_exposed(&self) -> bool {
        !self.exposed.is_empty()
    }

    /// Removes and returns those subscribers that have outlived a sender, and that could have got a message from it.
    pub(super) fn take_exposed(&mut self, could_receive: impl Fn(SessionId) -> bool) -> Vec<SessionId> {
        self.exposed.extract_if(.., |id| could_receive(*id)).collect()
    }

    /// Forgets a client that is gone.
    pub(super) fn remove(&mut self, id: SessionId) {
        self.exposed.remove(&id);
    }
}
