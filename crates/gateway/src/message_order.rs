//! Keeps the messages of one connection in order, although they take two paths.
//!
//! ```text
//!  PUBLISH                          gateway ─────────────> the subscriber's node
//!  a script, a keyspace event       gateway ──> leader ──> the subscriber's node
//! ```
//!
//! Each path keeps its order. Before a connection changes the path, it waits at a *fence*: until the other nodes have acknowledged
//! what was sent on the old one. A MULTI cannot wait in its middle, so the leader sends all its messages if it may send one.

use dstore_raft::Time;
use dstore_rpc::NodeId;
use dstore_wire::channels::Fence;
use dstore_wire::{SessionId, Work};

/// What a connection has done since its last fence.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unfenced {
    published: bool,
    wrote: bool,
    ran_script: bool,
}

impl Unfenced {
    pub(crate) fn note_publish(&mut self) {
        self.published = true;
    }

    pub(crate) fn note_work(&mut self, work: &Work) {
        if work.writes() {
            self.wrote = true;
            self.ran_script |= work.runs_script();
        }
    }

    /// Whether the gateway has sent messages for it.
    pub(crate) fn through_gateway(self) -> bool {
        self.published
    }

    /// Whether a leader may have sent messages for it.
    pub(crate) fn through_leader(self, has_events: impl FnOnce() -> bool) -> bool {
        self.ran_script || (self.wrote && has_events())
    }
}

/// Who waits at a fence.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// A session of this node, with the number of its fence.
    Session(SessionId, u64),
    /// The gateway of another node.
    Peer(NodeId, Fence),
}

/// The bytes of messages for each other node, counted from this node's start.
pub(crate) type Offsets = Vec<(u64, u64)>;

/// The fences behind this node's messages.
#[derive(Debug, Default)]
pub(crate) struct Fences {
    waiting: Vec<Waiting>,
    last_number: u64,
}

#[derive(Debug)]
struct Waiting {
    waiter: Waiter,
    /// What must be acknowledged; unknown while earlier messages are deferred.
    offsets: Option<Offsets>,
    until: Time,
}

impl Fences {
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds a fence behind all messages so far. At `until` it opens anyway.
    pub(crate) fn add(&mut self, waiter: Waiter, until: Time) {
        self.waiting.push(Waiting { waiter, offsets: None, until });
    }

    /// Removes the fences that have opened. `sent` is none while messages are deferred.
    pub(crate) fn take_open(
        &mut self,
        now: Time,
        sent: Option<&Offsets>,
        acknowledged: impl Fn(u64) -> u64,
    ) -> Vec<Waiter> {
        let is_open = |waiting: &mut Waiting| {
            waiting.offsets = waiting.offsets.take().or_else(|| sent.cloned());
            let has_arrived = |offsets: &Offsets| offsets.iter().all(|(node, offset)| acknowledged(*node) >= *offset);
            waiting.until <= now || waiting.offsets.as_ref().is_some_and(has_arrived)
        };
        self.waiting.extract_if(.., is_open).map(|waiting| waiting.waiter).collect()
    }
}
