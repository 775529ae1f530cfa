//! [`Channels`]: the subscriptions on this node and on others. See `gateway/channels.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dstore_kv::Message;
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, ProtocolVersion, Reply, encode, glob_matches};
use dstore_rpc::NodeId;
use dstore_wire::channels::{PUBLISHED, Publication, Published, WANTS, Wanted, Wants};
use dstore_wire::{Now, SessionId};
use prost::Message as _;

use crate::message_order::Fences;
use crate::output::Output;

/// Maximum number of channels of which another node's clients have missed messages.
const LOST_MAX: usize = 1000;
/// Maximum bytes in flight to another node. More is dropped, since consensus messages would wait behind it.
const FLYING_BYTES_MAX: u64 = 16 << 20;
/// Maximum size of a message to another node; a single larger publication is allowed.
const PUBLISHED_BYTES: u64 = 1 << 20;
/// Maximum number of messages that wait for another turn. More are dropped.
pub(crate) const DEFERRED_MAX: usize = 100_000;
/// Maximum number of subscriptions in a message to another node.
const TOPICS_A_MESSAGE: usize = 10_000;

/// The kinds of subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A shard channel. These have their own namespace. In Redis they stay within a shard; here they reach all nodes.
    Shard,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Topic {
    pub(crate) kind: Kind,
    pub(crate) name: Bytes,
}

/// The subscriptions of a session.
#[derive(Debug, Default)]
pub(crate) struct Listening {
    pub(crate) topics: BTreeSet<Topic>,
    /// Confirmed subscriptions: channels, patterns and shard channels.
    pub(crate) told: [usize; 3],
    /// Memory of their names.
    pub(crate) bytes: usize,
    /// Bytes sent in this turn, or while the client was not reading.
    pub(crate) unread_bytes: usize,
    /// The turn of the last message.
    pub(crate) turn: u64,
}

/// All subscriptions. See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// Subscribers on this node, and whether their subscription is confirmed.
    pub(crate) listeners: BTreeMap<Topic, BTreeMap<SessionId, bool>>,
    /// Incremented with every change of `listeners`.
    pub(crate) version: u64,
    /// Whether other nodes must get updates or messages at the end of the turn.
    pub(crate) has_news: bool,
    /// Topics with changes that were not sent to other nodes yet.
    pub(crate) changed: BTreeSet<Topic>,
    pub(crate) peers: BTreeMap<u64, Peer>,
    /// Clients whose subscription is confirmed once all nodes know of it.
    pub(crate) waiting: BTreeSet<SessionId>,
    /// Steps of pattern matching in this turn.
    pub(crate) steps: u64,
    /// Messages of scripts and keyspace notifications that wait for the next turn, because this one has compared enough.
    pub(crate) deferred: VecDeque<Message>,
    pub(crate) fences: Fences,
}

/// The state for another node.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// Whether there is a connection to it.
    pub(crate) is_linked: bool,
    /// The number of the last update sent, its time, and the version that it has acknowledged.
    pub(crate) number: u64,
    pub(crate) told_at: Time,
    pub(crate) heard: u64,
    /// Messages to send at the end of the turn, and the bytes that it has not acknowledged.
    pub(crate) pending: Vec<Publication>,
    pub(crate) flying_bytes: u64,
    /// Bytes of all messages that were sent to it. `flying_bytes <= sent_bytes`.
    pub(crate) sent_bytes: u64,
    /// When there were none, or fewer than before, for the last time.
    pub(crate) caught_up_at: Time,
    /// Channels of which its clients have missed messages. They are told when it is reached again.
    pub(crate) lost: BTreeSet<Topic>,
    /// Its subscriptions, the start that they are from, and the number of its last update.
    pub(crate) wants: BTreeMap<Topic, u64>,
    pub(crate) incarnation: u64,
    pub(crate) last_number: u64,
    /// How often users were changed, as of those that it obeys.
    pub(crate) user_changes: u64,
}

impl Kind {
    pub(crate) fn of(id: CommandId) -> Kind {
        match id {
            CommandId::PSubscribe | CommandId::PUnsubscribe => Kind::Pattern,
            CommandId::SSubscribe | CommandId::SUnsubscribe | CommandId::SPublish => Kind::Shard,
            _ => Kind::Channel,
        }
    }

    pub(crate) fn from_wire(number: u32) -> Option<Kind> {
        [Kind::Channel, Kind::Pattern, Kind::Shard].get(usize::try_from(number).ok()?).copied()
    }
}

impl Topic {
    /// The channel of a message.
    pub(crate) fn of(message: Publication) -> Topic {
        Topic { kind: if message.is_shard { Kind::Shard } else { Kind::Channel }, name: message.channel }
    }
}

impl Listening {
    /// Whether the client has any subscription.
    pub(crate) fn is_any(&self) -> bool {
        self.told.iter().any(|count| *count > 0)
    }

    /// The count in each confirmation; shard channels are counted separately.
    pub(crate) fn count(&self, kind: Kind) -> Reply {
        let [channels, patterns, shards] = self.told;
        let count = if kind == Kind::Shard { shards } else { channels + patterns };
        Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }
}

impl Channels {
    /// Whether no node has a subscriber.
    pub(crate) fn is_unused(&self) -> bool {
        self.listeners.is_empty() && self.peers.values().all(|peer| peer.wants.is_empty())
    }

    /// The number of clients on all nodes that receive a message.
    pub(crate) fn receivers(&self, exact: &Topic) -> u64 {
        let here = self.listeners.get_key_value(exact).into_iter().chain(matching(&self.listeners, exact));
        let here = here.flat_map(|(_, clients)| clients.values()).filter(|is_confirmed| **is_confirmed).count();
        here as u64 + self.peers.values().filter(|peer| peer.is_linked).map(|peer| peer.listeners(exact)).sum::<u64>()
    }

    /// Whether every connected node knows this version.
    pub(crate) fn is_heard(&self, version: u64) -> bool {
        self.peers.values().all(|peer| !peer.is_linked || peer.heard >= version)
    }

    pub(crate) fn change(&mut self, topic: &Topic) {
        self.version += 1;
        self.has_news = true;
        self.changed.insert(topic.clone());
    }

    pub(crate) fn remove(&mut self, topic: &Topic, id: SessionId) {
        if let Some(clients) = self.listeners.get_mut(topic) {
            clients.remove(&id);
            if clients.is_empty() {
                self.listeners.remove(topic);
            }
            self.change(topic);
        }
    }

    pub(crate) fn wanted(&self, topic: &Topic) -> Wanted {
        let clients = self.listeners.get(topic).map_or(0, BTreeMap::len) as u64;
        Wanted { kind: topic.kind as u32, name: topic.name.clone(), clients }
    }

    /// All topics of a kind with their number of subscribers on all nodes.
    pub(crate) fn all(&self, kind: Kind) -> BTreeMap<&Bytes, u64> {
        let mut all = BTreeMap::new();
        let here = self.listeners.iter().map(|(topic, clients)| (topic, clients.len() as u64));
        let elsewhere = self.peers.values().filter(|peer| peer.is_linked).flat_map(|peer| &peer.wants);
        for (topic, clients) in here.chain(elsewhere.map(|(topic, clients)| (topic, *clients))) {
            if topic.kind == kind {
                *all.entry(&topic.name).or_default() += clients;
            }
        }
        all
    }

    pub(crate) fn clients_of(&self, topic: &Topic) -> u64 {
        let linked = self.peers.values().filter(|peer| peer.is_linked);
        let elsewhere: u64 = linked.filter_map(|peer| peer.wants.get(topic)).sum();
        self.listeners.get(topic).map_or(0, BTreeMap::len) as u64 + elsewhere
    }

    /// Total length of all patterns.
    pub(crate) fn pattern_bytes(&self) -> u64 {
        let linked = self.peers.values().filter(|peer| peer.is_linked);
        let elsewhere = linked.flat_map(|peer| patterns(&peer.wants).map(|(topic, _)| topic));
        let all = patterns(&self.listeners).map(|(topic, _)| topic).chain(elsewhere);
        all.map(|topic| topic.name.len() as u64).sum()
    }

    /// Number of channels, patterns and shard channels with subscribers on this node.
    pub(crate) fn counts(&self) -> [usize; 3] {
        let mut counts = [0; 3];
        self.listeners.keys().for_each(|topic| counts[topic.kind as usize] += 1);
        counts
    }
}

impl Peer {
    /// Sends it topics; with `anew` they replace all earlier ones.
    pub(crate) fn tell(&mut self, now: Now, to: u64, (version, anew): (u64, bool), topics: &[Wanted]) -> Vec<Output> {
        self.told_at = now.mono;
        let anew = anew || self.number == 0;
        let mut parts: Vec<&[Wanted]> = topics.chunks(TOPICS_A_MESSAGE).collect();
        if parts.is_empty() {
            parts.push(&[]);
        }
        let last = parts.len() - 1;
        let messages = parts.into_iter().enumerate().map(|(at, part)| {
            self.number += 1;
            let version = if at == last { version } else { 0 };
            let wants = Wants { number: self.number, anew: anew && at == 0, version, topics: part.to_vec() };
            Output::Send { to: NodeId(to), method: WANTS.number, body: wants.encode_to_vec().into() }
        });
        messages.collect()
    }

    /// Sends the pending messages for its clients.
    pub(crate) fn give_messages(&mut self, to: u64) -> Vec<Output> {
        let (mut outputs, mut messages, mut bytes) = (Vec::new(), Vec::new(), 0);
        if self.flying_bytes == 0 && !self.lost.is_empty() {
            let lost = std::mem::take(&mut self.lost).into_iter().map(|topic| Publication {
                is_shard: topic.kind == Kind::Shard,
                channel: topic.name,
                payload: Bytes::new(),
            });
            let lost = Published { lost: lost.collect(), lost_for: self.incarnation, ..Published::default() };
            outputs.push(publish(to, &lost));
        }
        let mut pending = std::mem::take(&mut self.pending).into_iter().peekable();
        while let Some(message) = pending.next() {
            bytes += message.bytes();
            messages.push(message);
            if bytes < PUBLISHED_BYTES && pending.peek().is_some() {
                continue;
            }
            let (messages, bytes) = (std::mem::take(&mut messages), std::mem::take(&mut bytes));
            if self.flying_bytes > 0 && self.flying_bytes + bytes > FLYING_BYTES_MAX {
                tracing::debug!("{} messages of clients are dropped: node {to:016x} is too slow", messages.len());
                messages.into_iter().for_each(|message| self.lose(message));
                continue;
            }
            self.flying_bytes += bytes;
            self.sent_bytes += bytes;
            outputs.push(publish(to, &Published { messages, ..Published::default() }));
        }
        outputs
    }

    /// A message does not reach its clients.
    pub(crate) fn lose(&mut self, message: Publication) {
        if self.lost.len() < LOST_MAX {
            let topic = Topic::of(message);
            // Copy the name, so that it does not keep the whole message in memory.
            self.lost.insert(Topic { name: Bytes::copy_from_slice(&topic.name), ..topic });
        }
    }

    /// Number of its clients that receive messages of a channel.
    pub(crate) fn listeners(&self, exact: &Topic) -> u64 {
        let direct = self.wants.get(exact).copied().unwrap_or(0);
        let patterns = matching(&self.wants, exact).map(|(_, clients)| *clients);
        direct + patterns.sum::<u64>()
    }
}

fn publish(to: u64, published: &Published) -> Output {
    let body = published.encode_to_vec().into();
    Output::Send { to: NodeId(to), method: PUBLISHED.number, body }
}

pub(crate) fn patterns<V>(topics: &BTreeMap<Topic, V>) -> impl Iterator<Item = (&Topic, &V)> {
    let first = Topic { kind: Kind::Pattern, name: Bytes::new() };
    topics.range(first..).take_while(|(topic, _)| topic.kind == Kind::Pattern)
}

/// The patterns that match a channel.
pub(crate) fn matching<'a, V>(
    topics: &'a BTreeMap<Topic, V>,
    channel: &'a Topic,
) -> impl Iterator<Item = (&'a Topic, &'a V)> {
    patterns(topics).filter(|(topic, _)| channel.kind == Kind::Channel && glob_matches(&topic.name, &channel.name))
}

/// Encodes a message for a client, depending on the subscription that matched.
pub(crate) fn as_sent(topic: &Topic, channel: &Bytes, payload: &Bytes, version: ProtocolVersion) -> Bytes {
    let mut items = match topic.kind {
        Kind::Channel => vec![Reply::bulk_static("message")],
        Kind::Pattern => vec![Reply::bulk_static("pmessage"), Reply::Bulk(topic.name.clone())],
        Kind::Shard => vec![Reply::bulk_static("smessage")],
    };
    items.extend([channel, payload].map(|part| Reply::Bulk(part.clone())));
    let mut out = Vec::new();
    encode(&Reply::Push(items), version, &mut out);
    out.into()
}

/// Whether a command subscribes or unsubscribes.
pub(crate) fn is_about_listening(command: &CommandSpec) -> bool {
    command.flags.has(CommandFlags::PUBSUB.with(CommandFlags::NOSCRIPT))
}
