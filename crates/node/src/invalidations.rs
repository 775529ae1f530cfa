//! [`Invalidations`]: carries changed keys from leaders to nodes whose clients cache keys of ranges in which they do not vote.
//!
//! Such a node subscribes at all peers before it forwards a read, on the same connection. Each peer numbers its messages and sends at least one
//! a second. After a gap, and when a range's changes come from another leader or term, the clients must drop all that they cache.
//!
//! Nodes that vote subscribe too, for what the log does not tell: who has changed a key, and that an empty database was flushed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{ProgressState, Time};
use dstore_range::Range;
use dstore_rpc::{Identity, NodeId};
use dstore_storage::{Engine, Position, RangeId, Term};
use dstore_wire::placement::{ChangedKey, INVALIDATION, Invalidation, SUBSCRIPTION, Subscription, Writers};
use dstore_wire::{Origin, Touched, planted};

use crate::output::{Outbox, Output};

/// A subscription that is not renewed ends after this time.
const SUBSCRIBED_FOR: Duration = Duration::from_secs(10);

/// If the changed keys of one turn take more, the message invalidates everything instead.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// The leader of a remote range and its term, if known.
pub(crate) type Reporter = Option<(u64, Term)>;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Invalidations {
    /// Whether clients of this node cache keys.
    is_wanted: bool,
    is_subscribed: bool,
    /// The ranges without a local replica.
    sources: BTreeMap<RangeId, Reporter>,
    /// Each peer's start, and the number of its last message.
    received: BTreeMap<NodeId, (u64, u64)>,
    subscribers: BTreeMap<NodeId, Subscriber>,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

#[derive(Debug, Default)]
struct Subscriber {
    incarnation: u64,
    sent: u64,
    /// None once the subscription has ended. The numbers go on with the next one.
    until: Option<Time>,
}

impl Subscriber {
    fn send(&mut self, to: NodeId, keys: Vec<ChangedKey>, all: bool, out: &mut Outbox) {
        self.post(to, Invalidation { keys, all, ..Invalidation::default() }, out);
    }

    fn post(&mut self, to: NodeId, message: Invalidation, out: &mut Outbox) {
        self.sent += 1;
        let body = INVALIDATION.encode(&Invalidation { number: self.sent, ..message });
        out.push_back(Output::Send { to, method: INVALIDATION.number, body });
    }
}

impl Invalidations {
    /// Whether the replicas of this node must report their changed keys.
    pub(crate) fn needs_changes(&self) -> bool {
        self.is_wanted || self.subscribers.values().any(|subscriber| subscriber.until.is_some())
    }

    pub(crate) fn set_wanted(&mut self, is_wanted: bool) {
        self.is_wanted = is_wanted;
    }

    /// Sets where a range's changes come from; none if it is local or gone. True if that is new, and clients must drop their caches.
    pub(crate) fn set_source(&mut self, range: RangeId, source: Option<Reporter>) -> bool {
        let before = match source {
            Some(source) => self.sources.insert(range, source),
            None => self.sources.remove(&range),
        };
        self.is_wanted && before != source
    }

    /// Whether a range's changes come from its leader.
    pub(crate) fn is_remote(&self, range: RangeId) -> bool {
        self.sources.contains_key(&range)
    }

    /// Begins this node's subscriptions if they are needed now; and renews running ones, if that `is_due`.
    pub(crate) fn subscribe(&mut self, peers: Vec<NodeId>, is_due: bool, out: &mut Outbox) {
        let renews = std::mem::replace(&mut self.is_subscribed, self.is_wanted);
        if self.is_subscribed && (is_due || !renews) {
            let body = SUBSCRIPTION.encode(&Subscription { renews });
            out.extend(peers.into_iter().map(|to| Output::Send {
                to,
                method: SUBSCRIPTION.number,
                body: body.clone(),
            }));
        }
    }

    pub(crate) fn handle_subscription(&mut self, now: Time, from: Identity, wanted: Subscription, out: &mut Outbox) {
        let (subscriber, incarnation) = (self.subscribers.entry(from.node).or_default(), from.incarnation.0);
        if subscriber.incarnation < incarnation {
            *subscriber = Subscriber { incarnation, ..Subscriber::default() };
        }
        if subscriber.until.replace(now + SUBSCRIBED_FOR).is_none() && wanted.renews {
            subscriber.send(from.node, Vec::new(), true, out);
        }
    }

    /// Once a second: lets subscribers see whether they have missed a message, or are dropped.
    pub(crate) fn tick(&mut self, now: Time, out: &mut Outbox) {
        for (node, subscriber) in self.subscribers.iter_mut().filter(|(_, it)| it.until.is_some()) {
            let has_ended = subscriber.until.take_if(|until| *until <= now).is_some();
            subscriber.send(*node, Vec::new(), has_ended, out);
        }
    }

    /// Passes on the changes of a range that is led here.
    pub(crate) fn publish(&mut self, touched: &Touched, leader: &Range<impl Engine>, out: &mut Outbox) {
        if self.subscribers.is_empty() || planted!(self, NoRemoteInvalidations) {
            return;
        }
        // A voter that waits for a snapshot applies nothing.
        let peers = leader.status().peers;
        let applies = |node: &NodeId| {
            peers.iter().any(|it| it.id == *node && it.is_voter && it.state == ProgressState::Replicate)
        };
        for (node, subscriber) in self.subscribers.iter_mut().filter(|(node, it)| it.until.is_some() && !applies(node))
        {
            let all =
                touched.all || touched.keys.iter().map(|(key, _)| key.len() + 16).sum::<usize>() > MESSAGE_BYTES_MAX;
            let keys = touched.keys.iter().filter(|_| !all).map(|(key, writer)| {
                let writer =
                    writer.filter(|writer| writer.node == node.0).map(|it| vec![it.incarnation, it.connection]);
                ChangedKey { key: key.clone(), writer: writer.unwrap_or_default() }
            });
            subscriber.send(*node, keys.collect(), all, out);
        }
    }

    /// Tells each subscriber which keys its connections change in an entry.
    pub(crate) fn publish_writers(
        &mut self,
        range: RangeId,
        entry: Position,
        all: &[(Bytes, Origin)],
        out: &mut Outbox,
    ) {
        for (node, subscriber) in self.subscribers.iter_mut().filter(|(_, it)| it.until.is_some()) {
            let own = all.iter().filter(|(_, writer)| writer.node == node.0);
            if (1..=MESSAGE_BYTES_MAX).contains(&own.clone().map(|(key, _)| key.len() + 16).sum()) {
                let keys =
                    own.map(|(key, it)| ChangedKey { key: key.clone(), writer: vec![it.incarnation, it.connection] });
                let writers =
                    Writers { range: range.0, term: entry.term.0, index: entry.index.0, keys: keys.collect() };
                subscriber.post(*node, Invalidation { writers: Some(writers), ..Invalidation::default() }, out);
            }
        }
    }

    /// Tells all subscribers of a flush that has found nothing to delete.
    pub(crate) fn publish_flush(&mut self, out: &mut Outbox) {
        for (node, subscriber) in self.subscribers.iter_mut().filter(|(_, it)| it.until.is_some()) {
            subscriber.post(*node, Invalidation { is_flush: true, ..Invalidation::default() }, out);
        }
    }

    /// The changes in a leader's message, for the gateway of the node `me`.
    pub(crate) fn receive(
        &mut self,
        me: NodeId,
        from: Identity,
        Invalidation { number, keys, all, is_flush, .. }: Invalidation,
    ) -> Touched {
        let before = self.received.insert(from.node, (from.incarnation.0, number));
        let last = before.filter(|(start, _)| *start == from.incarnation.0).map_or(0, |(_, last)| last);
        let has_gap = number != last.wrapping_add(1) && !planted!(self, IgnoreInvalidationGap);
        if has_gap {
            mark!(InvalidationsMissed);
        }
        let all = (all || has_gap) && self.sources.values().flatten().any(|(leader, _)| *leader == from.node.0);
        Touched { keys: keys.into_iter().map(|key| with_writer(me, key)).collect(), all: all || is_flush }
    }
}

/// A key, and the connection of the node `me` that has changed it.
pub(crate) fn with_writer(me: NodeId, ChangedKey { key, writer }: ChangedKey) -> (Bytes, Option<Origin>) {
    match writer[..] {
        [incarnation, connection] => (key, Some(Origin { node: me.0, incarnation, connection })),
        _ => (key, None),
    }
}
