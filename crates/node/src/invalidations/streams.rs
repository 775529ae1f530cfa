//! [`Streams`]: the changed keys that reach this node, and whether its clients may have missed any.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_rpc::{Identity, Incarnation, NodeId};
use dstore_storage::{LogIndex, RangeId, Term};
use dstore_wire::placement::{ChangedEntry, ChangedKey, Invalidation, SUBSCRIPTION, Subscription};
use dstore_wire::{AppliedChanges, AppliedEntry, Origin, Touched};

use super::partial::PartialTransactions;
use crate::output::{Outbox, Output};

/// A stream without a message for so long is broken.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// The streams go on for so long after the last client has stopped caching. New streams take a round trip until they are whole, and a split
/// in that time would cost a client that reconnects its new cache.
const LINGER: Duration = Duration::from_secs(5);

/// So many entries are remembered. Clients hear a second time of one whose copy comes later than that.
const PASSED_MAX: usize = 8192;

/// The leader of a remote range and its term, if known.
pub(crate) type Reporter = Option<(NodeId, Term)>;

type Entry = (RangeId, LogIndex);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// Whether clients of this node cache keys, or did shortly before.
    is_wanted: bool,
    /// In the second case, when the last one stopped.
    unused_since: Option<Time>,
    /// When the subscriptions began, and the peers at their last renewal.
    subscribed: Option<(Time, Vec<NodeId>)>,
    all: BTreeMap<NodeId, Stream>,
    /// The ranges without a local replica.
    sources: BTreeMap<RangeId, Reporter>,
    /// Whether some stream has not been whole since the clients last dropped their caches.
    is_in_doubt: bool,
    /// Whether they have kept their caches over a change of ways, so that they depend on all streams.
    depends_on_all: bool,
    /// The entries that the clients have heard of, also in their order. Both a leader and a local replica report each.
    passed: (BTreeSet<Entry>, VecDeque<Entry>),
    partial: PartialTransactions,
}

#[derive(Debug, Default)]
struct Stream {
    /// The peer's start, and the number of its last message.
    incarnation: Incarnation,
    number: u64,
    /// When that came, if the peer sends all its changes.
    whole_at: Option<Time>,
}

impl Stream {
    fn is_whole(&self, now: Time) -> bool {
        self.whole_at.is_some_and(|at| now.since(at) <= SILENCE_MAX)
    }
}

impl Streams {
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// A client begins to cache keys, or the last one has stopped.
    pub(crate) fn set_wanted(&mut self, now: Time, is_wanted: bool) {
        self.is_wanted |= is_wanted;
        if std::mem::replace(&mut self.unused_since, (!is_wanted).then_some(now)).is_some() {
            // No client has a cache, so earlier gaps do not matter.
            self.drop_caches(now);
        }
    }

    /// Begins this node's subscriptions if they are needed now; and renews running ones, if that `is_due`.
    pub(crate) fn subscribe(&mut self, now: Time, peers: Vec<NodeId>, is_due: bool, out: &mut Outbox) {
        let began_at = self.subscribed.take().map(|(at, _)| at);
        self.is_wanted &= self.unused_since.is_none_or(|since| now.since(since) < LINGER);
        if !self.is_wanted {
            return;
        } else if began_at.is_none() {
            (self.is_in_doubt, self.depends_on_all) = (false, false);
            self.all.values_mut().for_each(|stream| stream.whole_at = None);
        }
        if is_due || began_at.is_none() {
            let body = SUBSCRIPTION.encode(&Subscription { renews: began_at.is_some(), wants_all: true });
            out.extend(peers.iter().map(|&to| Output::Send { to, method: SUBSCRIPTION.number, body: body.clone() }));
        }
        self.subscribed = Some((began_at.unwrap_or(now), peers));
    }

    /// Sets where a range's changes come from; none if it is local or gone. True if the clients must drop their caches.
    pub(crate) fn set_source(&mut self, now: Time, range: RangeId, source: Option<Reporter>) -> bool {
        let before = match source {
            Some(source) => self.sources.insert(range, source),
            None => self.sources.remove(&range),
        };
        self.is_in_doubt |= source.flatten().is_some_and(|(leader, _)| !self.all.contains_key(&leader));
        before != source && self.change_way(now)
    }

    /// The changes of a range stop coming the way they came. True if the clients must drop their caches.
    pub(crate) fn change_way(&mut self, now: Time) -> bool {
        if !self.is_wanted {
            return false;
        } else if self.is_in_doubt || !self.are_whole(now) {
            return self.drop_caches(now);
        }
        mark!(CachesKept);
        self.depends_on_all = true;
        false
    }

    fn are_whole(&self, now: Time) -> bool {
        let is_whole = |peer| self.all.get(peer).is_some_and(|stream| stream.is_whole(now));
        self.subscribed.as_ref().is_some_and(|(_, peers)| peers.iter().all(is_whole))
    }

    fn drop_caches(&mut self, now: Time) -> bool {
        (self.is_in_doubt, self.depends_on_all) = (!self.are_whole(now), false);
        true
    }

    /// A peer's stream may lack changes. True if the clients must drop their caches.
    fn note_gap(&mut self, now: Time, peer: NodeId) -> bool {
        self.is_in_doubt = true;
        let is_source = self.sources.values().flatten().any(|(leader, _)| *leader == peer);
        self.is_wanted && (self.depends_on_all || is_source) && self.drop_caches(now)
    }

    /// The connection to a peer is lost. True if the clients must drop their caches.
    pub(crate) fn lose(&mut self, now: Time, peer: NodeId) -> bool {
        self.all.get_mut(&peer).and_then(|stream| stream.whole_at.take()).is_some() && self.note_gap(now, peer)
    }

    /// The same for the peers that have fallen silent.
    pub(crate) fn lose_silent(&mut self, now: Time) -> bool {
        let silent = Vec::from_iter(self.all.iter().filter(|(_, it)| !it.is_whole(now)).map(|(peer, _)| *peer));
        silent.into_iter().filter(|peer| self.lose(now, *peer)).count() > 0
    }

    /// What the clients must hear of the entries that a replica of this node has applied.
    pub(crate) fn take_own(&mut self, now: Time, range: RangeId, changes: AppliedChanges) -> Touched {
        let mut touched = Touched::default();
        if self.is_wanted && (changes.are_led || !self.sources.contains_key(&range)) {
            // What a leader has skipped is in no stream.
            self.is_in_doubt |= changes.has_gap && changes.are_led;
            touched.all = changes.has_gap && self.change_way(now);
            changes.entries.into_iter().for_each(|entry| self.pass(now, range, entry, &mut touched));
        }
        touched
    }

    /// The same for a leader's message. `me` is this node.
    pub(crate) fn receive(&mut self, now: Time, me: NodeId, from: Identity, message: Invalidation) -> Touched {
        let has_gap = self.follow(now, from, &message);
        let mut touched = Touched { all: message.is_flush, ..Touched::default() };
        let mut keys = message.keys.into_iter().map(|key| with_writer(me, key));
        for ChangedEntry { index, keys: count, is_flush, finished } in message.entries {
            let changes = Touched { keys: keys.by_ref().take(count as usize).collect(), all: is_flush };
            let entry = AppliedEntry { index: LogIndex(index), touched: changes, finished };
            self.pass(now, RangeId(message.range), entry, &mut touched);
        }
        touched.all |= has_gap && self.note_gap(now, from.node);
        touched
    }

    /// Counts a message in its stream. True if changes may be missing before it.
    fn follow(&mut self, now: Time, from: Identity, message: &Invalidation) -> bool {
        let stream = self.all.entry(from.node).or_default();
        let last = if stream.incarnation == from.incarnation { stream.number } else { 0 };
        let is_missed = message.number != last.wrapping_add(1);
        if is_missed {
            mark!(InvalidationsMissed);
        }
        // A peer that took office between the subscription and its answer may have changed a key that was read at the leader before it.
        let waited = self.subscribed.as_ref().map(|(at, _)| now.since(*at));
        let is_settled = message.settled_us.zip(waited).is_some_and(|(us, waited)| Duration::from_micros(us) > waited);
        let goes_on = stream.whole_at.is_some() && stream.incarnation == from.incarnation;
        let has_restarted = stream.whole_at.is_some() && !goes_on;
        self.is_in_doubt |= !(goes_on || is_settled);
        *stream =
            Stream { incarnation: from.incarnation, number: message.number, whole_at: message.is_whole.then_some(now) };
        is_missed || has_restarted || (message.all && message.entries.is_empty())
    }

    /// Adds the changes of an entry, unless the clients have heard of it.
    fn pass(&mut self, now: Time, range: RangeId, entry: AppliedEntry, touched: &mut Touched) {
        let (known, order) = &mut self.passed;
        if known.insert((range, entry.index)) {
            order.push_back((range, entry.index));
            order.drain(..order.len().saturating_sub(PASSED_MAX)).for_each(|oldest| _ = known.remove(&oldest));
            self.partial.add(now, entry, touched);
        }
    }

    /// Forgets which entries the clients have heard of. A recovered range may use their indexes again.
    pub(crate) fn forget_passed(&mut self) {
        self.passed = Default::default();
    }

    /// The changes of transactions that have waited too long for the reports of their other ranges.
    pub(crate) fn take_overdue(&mut self, now: Time) -> Option<Touched> {
        self.partial.take_overdue(now)
    }
}

/// A key, and the connection of the node `me` that has changed it.
pub(crate) fn with_writer(me: NodeId, ChangedKey { key, writer }: ChangedKey) -> (Bytes, Option<Origin>) {
    match writer[..] {
        [incarnation, connection] => (key, Some(Origin::from_numbers(me.0, incarnation, connection))),
        _ => (key, None),
    }
}
