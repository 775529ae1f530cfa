//! What the web console needs of a node: its measurements and events, a session, and the range of a key.

use dstore_gateway::{Attempt, LogIn, TurnedAway, Viewer, Visitor};
use dstore_rpc::NodeId;
use dstore_storage::layout::key;
use dstore_storage::{Engine, RangeId};
use dstore_wire::events::ClusterEvents;
use dstore_wire::{Now, SessionId};

use super::Node;
use crate::NodeError;

/// Where a key belongs, as far as this node knows.
#[derive(Clone, Debug)]
pub struct KeyLocation {
    /// The range of the key.
    pub range: RangeId,
    /// The leader of that range.
    pub leader: Option<NodeId>,
    /// The name at which the next range begins, if that is in the same database.
    pub end: Option<Vec<u8>>,
}

impl<E: Engine> Node<E> {
    /// Takes this second's measurements, and shares them with the peers.
    pub(super) fn tick_console(&mut self, now: Now) -> Result<(), NodeError> {
        let sample = self.gateway.tick(at!(self, now));
        let observed = self.observer.observe(now, &self.cluster, &self.ranges)?;
        let peers = self.cluster.registry().peers();
        self.history.tick(now, sample, observed, &peers, &mut self.outputs);
        self.sync_times.tick(now.mono, &self.process.host().log());
        self.ranges.set_sync_time(self.sync_times.least().unwrap_or_default());
        self.processor_use.tick(now.mono, self.process.host().usage());
        Ok(())
    }

    /// What has happened to the cluster, as far as this node has seen or heard.
    pub fn cluster_events(&self) -> &ClusterEvents {
        self.history.events()
    }

    /// Has a leader confirm the users at the end of this turn. Returns the number of that question.
    pub fn want_users_confirmed(&mut self) -> u64 {
        self.gateway.want_users_confirmed()
    }

    /// Whether this node has every change of users that was acknowledged before the question; none while the answer may still come.
    pub fn are_users_confirmed(&self, now: Now, question: u64) -> Option<bool> {
        self.gateway.are_users_confirmed(now, question)
    }

    /// Checks a password for the web console.
    pub fn log_in(&mut self, now: Now, attempt: &Attempt) -> LogIn {
        self.gateway.log_in(now, attempt)
    }

    /// A user of the web console as it is now.
    pub fn viewer(&self, name: &[u8]) -> Option<Viewer> {
        self.gateway.viewer(name)
    }

    /// Opens a session for the web console. [`Node::disconnect`] ends it.
    pub fn connect_console(&mut self, now: Now, visitor: Visitor) -> Result<(SessionId, Viewer), TurnedAway> {
        let opened = self.gateway.connect_console(at!(self, now), visitor);
        self.drain_gateway(now);
        opened
    }

    /// Where a key belongs. It need not exist.
    pub fn locate(&self, db: u8, name: &[u8]) -> KeyLocation {
        let ranges = self.gateway.dispatcher.ranges();
        let range = ranges.target_range_for_key(&key::encode_buf(db, name));
        let bound = ranges.span(range).map(|span| key::named_like(&span.end));
        let end = bound.as_ref().and_then(|bound| key::decode(bound).ok());
        let end = end.filter(|end| end.db == db && end.key[..] > *name).map(|end| end.key);
        KeyLocation { range, leader: ranges.leader(range), end }
    }
}
