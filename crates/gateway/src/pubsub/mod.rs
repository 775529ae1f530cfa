//! Pub/sub across all nodes: SUBSCRIBE, PUBLISH and related commands.
//!
//! ```text
//!  SUBSCRIBE c at A ──WANTS──> B ──HEARD──> A: the client is told       PUBLISH c at B ──> those who listen at B
//!                                                                                      └─PUBLISHED──> A, for those there
//! ```
//!
//! Messages are not stored. Every node knows the subscriptions on the other nodes, so a message is sent only to nodes
//! with subscribers, and its sender learns at once how many clients receive it on all nodes.
//!
//! Invariants:
//!
//! 1. After a client's subscription is confirmed, it receives every later message, from any node. So it is confirmed
//!    only when every connected node knows of it, or after [`ACK_TIMEOUT`] if a node is stalled.
//! 2. A message is published after the sender's earlier commands on the same connection are done: its receivers see their effects.
//! 3. Messages of one sender arrive in order (see `fences.rs`) and at most once. A subscriber that may have missed one is
//!    disconnected: if it does not read, or too many messages wait (see `delivery.rs`); if the sending node knows of a loss (see `peer.rs`); and if a node fails that
//!    may have had keyspace events or messages of scripts (see `outages.rs`). A PUBLISH in a MULTI outlasts its leader (see `copies.rs`).
//! 4. The messages that are sent with writes to one range leave its leader in the order of the log, and keep that order.
//! 5. A subscriber gets the messages of its own command behind that command's reply, as in Redis. Later messages wait behind them.

mod copies;
mod delivery;
mod fanout;
mod level_20;
mod outages;
mod peer;
mod queue;
mod topic;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dstore_dispatch::RangeCache;
use dstore_kv::{Limits, Subscribed, Subscribers};
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion, Reply, glob_matches, help};
use dstore_rpc::Identity;
use dstore_wire::channels::{Heard, Wanted, Wants};
use dstore_wire::{PerSession, SessionId};

use self::copies::Copies;
use self::fanout::Fanout;
use self::outages::Outages;
use self::peer::Peer;
use self::queue::Queue;
use self::topic::matching;
pub(crate) use self::topic::{Topic, TopicKind};
use crate::output::Outbox;
use crate::reply::OrError;
use crate::session::Session;

/// The pattern `*`.
static ALL_CHANNELS: Topic = Topic { kind: TopicKind::Pattern, name: Bytes::from_static(b"*") };

/// The subscriptions of a session.
#[derive(Debug, Default)]
struct Subscriber {
    topics: BTreeSet<Topic>,
    /// Confirmed subscriptions, by their kind.
    confirmed: [usize; 3],
    /// Memory of the topics.
    bytes: usize,
    /// Bytes sent in this turn, or while the client was not reading.
    unread_bytes: usize,
    /// The turn of the last message.
    turn: u64,
    /// Encoded messages that wait, in order. Each has the number of the session's item whose reply must be sent first, or 0.
    held: VecDeque<(u64, Bytes)>,
    held_bytes: usize,
}

impl Subscriber {
    /// The reply for one name of a command that subscribes or unsubscribes. Shard channels are counted separately.
    fn confirmation(&self, command: CommandId, name: Reply) -> Reply {
        let [channels, patterns, shards] = self.confirmed;
        let count = if TopicKind::of(command) == TopicKind::Shard { shards } else { channels + patterns };
        Reply::Push(vec![Reply::bulk_static(CommandSpec::of(command).full_name), name, Reply::Integer(count as i64)])
    }
}

/// A subscription that is confirmed when all nodes know `version`.
#[derive(Debug)]
struct Unconfirmed {
    command: CommandId,
    topics: Vec<Topic>,
    version: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct PubSub {
    /// This node and its start.
    me: (u64, u64),
    subscribers: PerSession<Subscriber>,
    /// The same by topic, and whether each subscription is confirmed.
    topics: BTreeMap<Topic, BTreeMap<SessionId, bool>>,
    /// Incremented with every change of `topics`.
    version: u64,
    /// The version of this node's users, which its messages carry.
    users_version: u64,
    /// Topics with changes that were not sent to other nodes yet.
    changed: BTreeSet<Topic>,
    /// Whether other nodes must get changes or messages at the end of the turn.
    needs_flush: bool,
    unconfirmed: BTreeMap<SessionId, Unconfirmed>,
    peers: BTreeMap<NodeId, Peer>,
    /// The sums of `topics` and the topics of linked peers, for scripts.
    totals: Subscribers,
    /// Steps of pattern matching in this turn.
    steps: u64,
    fanout: Fanout,
    /// Messages that wait for a later turn, because this one has compared or sent enough.
    queue: Queue,
    copies: Copies,
    outages: Outages,
    /// Subscribers that have missed a message. They get no later one, and must be disconnected.
    dropped: BTreeSet<SessionId>,
    /// Subscribers whose pattern `*` is meant for a Sentinel. It is not in `topics`, so it brings them no message of a client.
    sentinel_listeners: BTreeSet<SessionId>,
}

impl PubSub {
    pub(crate) fn new(me: Identity, slice_bytes: usize) -> PubSub {
        PubSub { me: (me.node.0, me.incarnation.0), fanout: Fanout::new(slice_bytes), ..PubSub::default() }
    }

    /// SUBSCRIBE, PSUBSCRIBE, SSUBSCRIBE. [`PubSub::confirm`] returns the replies.
    pub(crate) fn subscribe(
        &mut self,
        id: SessionId,
        command: CommandId,
        names: &[Bytes],
        limits: &Limits,
    ) -> OrError<()> {
        names.iter().try_for_each(|name| Topic::check_name(name, limits))?;
        let topics: Vec<Topic> = names.iter().map(|name| Topic::copied(TopicKind::of(command), name)).collect();
        for topic in &topics {
            let subscriber = self.subscribers.get_or_default(id);
            if subscriber.topics.insert(topic.clone()) {
                subscriber.bytes += topic.memory_bytes();
                self.topics.entry(topic.clone()).or_default().insert(id, false);
                self.note_change(topic);
            }
        }
        self.unconfirmed.insert(id, Unconfirmed { command, topics, version: self.version });
        Ok(())
    }

    /// PSUBSCRIBE * as at a Sentinel, for a session without subscriptions. Returns the reply.
    pub(crate) fn subscribe_to_sentinel(&mut self, id: SessionId) -> Reply {
        self.sentinel_listeners.insert(id);
        let subscriber = self.subscribers.get_or_default(id);
        subscriber.topics.insert(ALL_CHANNELS.clone());
        subscriber.bytes += ALL_CHANNELS.memory_bytes();
        subscriber.confirmed[TopicKind::Pattern as usize] += 1;
        subscriber.confirmation(CommandId::PSubscribe, Reply::Bulk(ALL_CHANNELS.name.clone()))
    }

    /// Those subscriptions, in the form of [`PubSub::subscribers_of`].
    pub(crate) fn sentinel_listeners(&self) -> impl Iterator<Item = (&Topic, SessionId, bool)> {
        self.sentinel_listeners.iter().map(|id| (&ALL_CHANNELS, *id, true))
    }

    /// Confirms a session's subscription: it gets messages from here on.
    pub(crate) fn confirm(&mut self, id: SessionId) -> Vec<Reply> {
        let Some(Unconfirmed { command, topics, .. }) = self.unconfirmed.remove(&id) else { return Vec::new() };
        let (subscriber, mut replies) = (self.subscribers.get_or_default(id), Vec::new());
        for topic in topics {
            let is_confirmed = self.topics.get_mut(&topic).and_then(|clients| clients.get_mut(&id));
            let was_confirmed = is_confirmed.map(|is_confirmed| std::mem::replace(is_confirmed, true));
            subscriber.confirmed[topic.kind as usize] += usize::from(was_confirmed == Some(false));
            replies.push(subscriber.confirmation(command, Reply::Bulk(topic.name)));
        }
        replies
    }

    /// UNSUBSCRIBE, PUNSUBSCRIBE, SUNSUBSCRIBE: without names, all subscriptions.
    pub(crate) fn unsubscribe(&mut self, id: SessionId, command: CommandId, names: &[Bytes]) -> Vec<Reply> {
        let (kind, mut replies) = (TopicKind::of(command), Vec::new());
        let topics: Vec<Topic> = match names {
            [] => self.topics_of(id).filter(|topic| topic.kind == kind).cloned().collect(),
            _ => names.iter().map(|name| Topic { kind, name: name.clone() }).collect(),
        };
        if topics.is_empty() {
            replies.push(self.subscribers.get_or_default(id).confirmation(command, Reply::Null));
        }
        for topic in topics {
            let subscriber = self.subscribers.get_or_default(id);
            if subscriber.topics.remove(&topic) {
                subscriber.bytes -= topic.memory_bytes();
                subscriber.confirmed[kind as usize] -= 1;
                self.leave(&topic, id);
            }
            replies.push(self.subscribers.get_or_default(id).confirmation(command, Reply::Bulk(topic.name)));
        }
        replies
    }

    /// Removes the subscriptions of a client that is gone or has sent RESET.
    pub(crate) fn remove(&mut self, id: SessionId) {
        self.unconfirmed.remove(&id);
        self.outages.remove(id);
        self.subscribers.remove(id).unwrap_or_default().topics.iter().for_each(|topic| self.leave(topic, id));
    }

    fn leave(&mut self, topic: &Topic, id: SessionId) {
        if *topic == ALL_CHANNELS && self.sentinel_listeners.remove(&id) {
            return;
        }
        if self.topics.get_mut(topic).is_some_and(|clients| clients.remove(&id).is_some() && clients.is_empty()) {
            self.topics.remove(topic);
        }
        self.note_change(topic);
    }

    fn note_change(&mut self, topic: &Topic) {
        (self.version, self.needs_flush) = (self.version + 1, true);
        self.changed.insert(topic.clone());
        self.recount(topic);
    }

    fn recount(&self, topic: &Topic) {
        let kind = match topic.kind {
            TopicKind::Channel => Subscribed::Channel,
            TopicKind::Pattern => Subscribed::Pattern,
            TopicKind::Shard => Subscribed::Shard,
        };
        let elsewhere = self.linked().filter_map(|peer| peer.topics().get(topic).copied());
        self.totals.set(kind, &topic.name, elsewhere.fold(self.clients_here(topic), u64::saturating_add));
    }

    fn topics_at(&self, node: NodeId) -> Vec<Topic> {
        self.peers.get(&node).into_iter().flat_map(|peer| peer.topics().keys().cloned()).collect()
    }

    pub(crate) fn set_users_version(&mut self, version: u64) {
        self.users_version = version;
    }

    pub(crate) fn totals(&self) -> &Subscribers {
        &self.totals
    }

    /// Messages for a node were dropped before they left this one.
    pub(crate) fn handle_unsent(&mut self, node: NodeId) {
        self.peer(node).lose_unknown();
        self.needs_flush = true;
    }

    /// This node stops: sends its last messages, and says so if there are no others.
    pub(crate) fn finish(&mut self, out: &mut Outbox) {
        if !self.has_deferred() {
            self.peers
                .values_mut()
                .filter(|peer| peer.is_linked())
                .for_each(|peer| peer.finish(self.users_version, out));
        }
    }

    /// See [`Outages::review`].
    pub(crate) fn review_outages(&mut self, ranges: &RangeCache) -> bool {
        self.outages.review(ranges)
    }

    /// Whether subscribers have outlived a node that sends the messages of writes.
    pub(crate) fn has_exposed(&self) -> bool {
        self.outages.has_exposed()
    }

    /// Drops those of them that could have got such a message. A script can publish to any channel.
    pub(crate) fn drop_exposed(&mut self, has_events: bool, has_scripts: bool) {
        let subscribers = &self.subscribers;
        self.dropped.extend(self.outages.take_exposed(|id| {
            let matches_events = |it: &Subscriber| it.topics.iter().any(Topic::may_match_events);
            subscribers.get(id).is_none_or(|it| has_scripts || (has_events && matches_events(it)))
        }));
    }

    /// The subscribers that get messages from other nodes.
    fn remote_subscribers(&self) -> BTreeSet<SessionId> {
        let topics = self.topics.iter().filter(|(topic, _)| !topic.is_served_locally());
        topics.flat_map(|(_, clients)| clients.keys().copied()).collect()
    }

    /// The next subscriber to disconnect. So it learns that it has missed messages, and subscribes again.
    pub(crate) fn pop_dropped(&mut self) -> Option<SessionId> {
        self.dropped.pop_first()
    }

    /// Sends changed subscriptions and pending messages to other nodes. Returns the sessions whose subscription all know.
    pub(crate) fn end_turn(&mut self, now: Time, out: &mut Outbox) -> Vec<SessionId> {
        self.steps = 0;
        if !std::mem::take(&mut self.needs_flush) && self.unconfirmed.is_empty() {
            return Vec::new();
        }
        let changed = std::mem::take(&mut self.changed);
        let changes: Vec<Wanted> = changed.iter().map(|topic| topic.wanted_by(self.clients_here(topic))).collect();
        for peer in self.peers.values_mut().filter(|peer| peer.is_linked()) {
            if !changes.is_empty() {
                peer.send_topics(now, self.version, false, &changes, out);
            }
            peer.note_if_caught_up(now);
            peer.flush(self.users_version, out);
        }
        let known = self.unconfirmed.iter().filter(|(_, new)| self.linked().all(|peer| peer.knows(new.version)));
        known.map(|(id, _)| *id).collect()
    }

    /// The connection to a node is up or down.
    pub(crate) fn handle_link(&mut self, now: Time, node: NodeId, is_up: bool, out: &mut Outbox) {
        if is_up {
            self.outages.set_finished(node, false);
        } else if self.peer(node).is_linked() {
            self.outages.begin(node, self.remote_subscribers().into_iter());
        }
        self.peer(node).set_linked(is_up);
        self.topics_at(node).iter().for_each(|topic| self.recount(topic));
        if is_up {
            self.needs_flush = true;
            self.send_all_topics(now, node, out);
        }
    }

    fn send_all_topics(&mut self, now: Time, node: NodeId, out: &mut Outbox) {
        if let version @ 1.. = self.version {
            let all: Vec<_> =
                self.topics.iter().map(|(topic, clients)| topic.wanted_by(clients.len() as u64)).collect();
            self.peer(node).send_topics(now, version, true, &all, out);
        }
    }

    /// Resends subscriptions to nodes that have not acknowledged them, and stops waiting for messages that were lost.
    pub(crate) fn tick(&mut self, now: Time, out: &mut Outbox) {
        self.copies.tick(now);
        let late = self.peers.iter_mut().filter_map(|(node, peer)| peer.check(now, self.version).then_some(*node));
        late.collect::<Vec<_>>().into_iter().for_each(|node| self.send_all_topics(now, node, out));
        let has_losses = self.linked().any(Peer::has_losses);
        self.needs_flush |= has_losses;
    }

    pub(crate) fn peer_started(&mut self, from: Identity) {
        let changed = self.topics_at(from.node);
        self.peers.entry(from.node).and_modify(|peer| peer.started(from.incarnation.0));
        changed.iter().for_each(|topic| self.recount(topic));
    }

    pub(crate) fn handle_wants(&mut self, from: Identity, wants: Wants, out: &mut Outbox) {
        let mut changed = if wants.anew { self.topics_at(from.node) } else { Vec::new() };
        let topic =
            |wanted: &Wanted| Some(Topic { kind: TopicKind::from_wire(wanted.kind)?, name: wanted.name.clone() });
        changed.extend(wants.topics.iter().filter_map(topic));
        self.peer(from.node).handle_wants(from.incarnation.0, wants, out);
        self.needs_flush |= self.peers[&from.node].has_losses();
        changed.iter().for_each(|topic| self.recount(topic));
    }

    pub(crate) fn handle_heard(&mut self, now: Time, node: NodeId, heard: &Heard) {
        self.peers.entry(node).and_modify(|peer| peer.acknowledge(now, heard.version.min(self.version), heard.bytes));
    }

    /// PUBSUB: covers all nodes.
    pub(crate) fn command(&self, command: CommandId, args: &[Bytes]) -> Reply {
        let all = |kind| -> BTreeSet<&Bytes> {
            let topics = self.topics.keys().chain(self.linked().flat_map(|peer| peer.topics().keys()));
            topics.filter(|topic| topic.kind == kind).map(|topic| &topic.name).collect()
        };
        let names = |kind| {
            let all = all(kind).into_iter();
            let kept = all.filter(|name| args.get(2).is_none_or(|pattern| glob_matches(pattern, name)));
            Reply::Array(kept.map(|name| Reply::Bulk(name.clone())).collect())
        };
        let numbers = |kind| {
            let pair = |name: &Bytes| {
                let topic = Topic { kind, name: name.clone() };
                let elsewhere: u64 = self.linked().filter_map(|peer| peer.topics().get(&topic)).sum();
                let clients = self.clients_here(&topic) + elsewhere;
                [Reply::Bulk(name.clone()), Reply::Integer(clients.cast_signed())]
            };
            Reply::Array(args[2..].iter().flat_map(pair).collect())
        };
        match command {
            CommandId::PubSubChannels | CommandId::PubSubShardChannels if args.len() > 3 => {
                let name = if command == CommandId::PubSubChannels { "channels" } else { "shardchannels" };
                Reply::error(format!("ERR wrong number of arguments for 'pubsub|{name}' command"))
            }
            CommandId::PubSubChannels => names(TopicKind::Channel),
            CommandId::PubSubShardChannels => names(TopicKind::Shard),
            CommandId::PubSubNumSub => numbers(TopicKind::Channel),
            CommandId::PubSubShardNumSub => numbers(TopicKind::Shard),
            CommandId::PubSubNumPat => Reply::Integer(all(TopicKind::Pattern).len() as i64),
            _ => help(CommandId::PubSub),
        }
    }

    fn peer(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_insert_with(|| Peer::new(node))
    }

    fn linked(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(|peer| peer.is_linked())
    }

    fn clients_here(&self, topic: &Topic) -> u64 {
        self.topics.get(topic).map_or(0, BTreeMap::len) as u64
    }

    /// The nodes that this one has a connection to.
    pub(crate) fn linked_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_linked()).map(|(node, _)| *node)
    }

    /// This node's subscriptions that match a channel, and whether each is confirmed.
    pub(crate) fn subscribers_of<'a>(
        &'a self,
        channel: &'a Topic,
    ) -> impl Iterator<Item = (&'a Topic, SessionId, bool)> {
        matching(&self.topics, channel)
            .flat_map(|(topic, all)| all.iter().map(move |(id, is_confirmed)| (topic, *id, *is_confirmed)))
    }

    /// The number of clients on all nodes that would receive a message.
    pub(crate) fn receivers(&self, channel: &Topic) -> u64 {
        let here = self.subscribers_of(channel).filter(|(.., is_confirmed)| *is_confirmed).count();
        here as u64 + self.linked().map(|peer| peer.receivers(channel)).sum::<u64>()
    }

    /// Each other node with the bytes of all messages sent to it; none while some are not sent yet.
    pub(crate) fn sent_offsets(&self) -> Option<Vec<(NodeId, u64)>> {
        let offsets = self.peers.iter().map(|(node, peer)| Some((*node, peer.sent_offset()?)));
        if self.has_deferred() { None } else { offsets.collect() }
    }

    /// Whether the nodes have acknowledged these offsets.
    pub(crate) fn has_delivered(&self, offsets: &[(NodeId, u64)]) -> bool {
        offsets.iter().all(|(node, offset)| self.peers.get(node).is_none_or(|peer| peer.has_received(*offset)))
    }

    /// Whether no node has a subscriber.
    pub(crate) fn is_unused(&self) -> bool {
        self.topics.is_empty() && self.peers.values().all(|peer| peer.topics().is_empty())
    }

    /// Whether messages of this node wait for a later turn.
    pub(crate) fn has_deferred(&self) -> bool {
        self.queue.own_bytes() > 0
    }

    /// Number of channels, patterns and shard channels with subscribers on this node.
    pub(crate) fn counts(&self) -> [usize; 3] {
        let mut counts = [0; 3];
        self.topics.keys().for_each(|topic| counts[topic.kind as usize] += 1);
        counts
    }

    /// The same for the confirmed subscriptions of one session.
    pub(crate) fn counts_of(&self, id: SessionId) -> [usize; 3] {
        self.subscribers.get(id).map_or([0; 3], |subscriber| subscriber.confirmed)
    }

    pub(crate) fn topics_of(&self, id: SessionId) -> impl Iterator<Item = &Topic> {
        self.subscribers.get(id).into_iter().flat_map(|subscriber| &subscriber.topics)
    }

    pub(crate) fn has_topic(&self, id: SessionId, topic: &Topic) -> bool {
        self.subscribers.get(id).is_some_and(|subscriber| subscriber.topics.contains(topic))
    }

    pub(crate) fn is_subscriber(&self, id: SessionId) -> bool {
        self.subscribers.get(id).is_some_and(|subscriber| subscriber.confirmed != [0; 3])
    }

    /// Whether it is a RESP2 client with subscriptions: it could not tell messages from replies.
    pub(crate) fn takes_only_messages(&self, session: &Session) -> bool {
        self.is_subscriber(session.id()) && session.client.resp == ProtocolVersion::Resp2
    }

    pub(crate) fn memory_bytes(&self, id: SessionId) -> usize {
        self.subscribers.get(id).map_or(0, |subscriber| subscriber.bytes + subscriber.held_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_waits_for_every_connected_node() {
        let (mut pubsub, out) = (PubSub::default(), &mut Outbox::default());
        let (now, id) = (Time::default(), SessionId::new(0, 1));
        [8, 9].into_iter().for_each(|node| pubsub.handle_link(now, NodeId(node), true, out));
        pubsub.subscribe(id, CommandId::Subscribe, &["news".into()], &Limits::default()).unwrap();
        pubsub.handle_heard(now, NodeId(8), &Heard { version: 1, ..Heard::default() });
        assert_eq!(pubsub.end_turn(now, out), []);
        pubsub.handle_link(now, NodeId(9), false, out);
        assert_eq!(pubsub.end_turn(now, out), [id]);
    }
}
