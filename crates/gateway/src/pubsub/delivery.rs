//! The way of a message to its subscribers. A turn of the loop does a bounded part of that work.
//!
//! ```text
//!  PUBLISH, when it need not wait ───────────────────────┐
//!  a range, another node ──> Queue ──> when its turn comes ┴─> each subscriber: at once, or held until its slice of the Fanout
//! ```
//!
//! A PUBLISH waits in its session while the receivers are behind, so a publisher slows down to the pace of the nodes. It never waits for a
//! subscriber that does not read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_kv::Limits;
use dstore_raft::{NodeId, Time};
use dstore_resp::{ProtocolVersion, Reply, glob_matches};
use dstore_wire::Outgoing;
use dstore_wire::SessionId;
use dstore_wire::channels::{Cause, HEARD, Heard, Published};

use super::fanout::Fanout;
use super::queue::Queued;
use super::topic::{Topic, TopicKind, matching, patterns};
use super::{PubSub, Subscriber};
use crate::output::Outbox;
use crate::session::{Session, Sessions};

/// A subscriber with more unread bytes than this is disconnected.
const UNREAD_BYTES_MAX: usize = 32 << 20;
/// After this many steps of matching patterns with channels, the next message waits for another turn. So a client with
/// expensive patterns does not delay the others.
const STEPS_A_TURN: u64 = 10_000_000;
/// A PUBLISH waits while this node's own messages take more of the queue than this.
const OWN_QUEUED_BYTES_MAX: usize = 1 << 20;

impl Subscriber {
    /// Begins to count its unread bytes anew in each turn, as long as it reads.
    fn note_turn(&mut self, session: &Session, out: &Outbox) {
        if std::mem::replace(&mut self.turn, out.turn()) != out.turn() && !session.client.is_slow {
            self.unread_bytes = 0;
        }
    }

    /// Sends a message behind the reply to the session's item with this number, and behind earlier messages.
    fn send(&mut self, (item, message): (u64, Bytes), session: &Session, fanout: &mut Fanout, out: &mut Outbox) {
        if self.held.is_empty() && item <= session.last_answered {
            if fanout.has_room() {
                return self.push(message, session, fanout, out);
            }
            fanout.add_lagging(session.id());
        }
        self.held_bytes += message.len();
        self.held.push_back((item, message));
    }

    fn push(&mut self, message: Bytes, session: &Session, fanout: &mut Fanout, out: &mut Outbox) {
        self.unread_bytes += message.len();
        fanout.spend(message.len());
        session.push(Reply::Encoded(message), out);
    }
}

impl PubSub {
    /// Whether a PUBLISH to this channel must wait for a later turn.
    pub(crate) fn must_wait(&self, now: Time, channel: &Topic) -> bool {
        let is_behind_here = || !self.fanout.has_room() || self.queue.own_bytes() > OWN_QUEUED_BYTES_MAX;
        self.steps > STEPS_A_TURN
            || (is_behind_here() && self.receivers(channel) > 0)
            || self.has_lagging_subscriber(channel)
            || self.linked().any(|peer| peer.is_behind(now) && peer.receivers(channel) > 0)
    }

    fn has_lagging_subscriber(&self, channel: &Topic) -> bool {
        self.fanout.has_lagging() && self.subscribers_of(channel).any(|(_, id, _)| self.fanout.lags(id))
    }

    /// Sends a client's message, behind the earlier ones of this node. Returns the number of receivers on all nodes.
    pub(crate) fn publish(&mut self, channel: Topic, payload: Bytes, sessions: &Sessions, out: &mut Outbox) -> u64 {
        let message = Queued { from: None, channel, payload, cause: None };
        // A PUBLISH in a MULTI has not waited for room.
        if !self.has_deferred() && self.fanout.has_room() {
            return self.send(&message, sessions, out);
        }
        self.steps += self.steps_to_match(&message.channel);
        let receivers = self.receivers(&message.channel);
        if receivers > 0 {
            self.enqueue_own(message);
        } else {
            self.forward(&message);
        }
        receivers
    }

    /// Queues a message of a range, for [`PubSub::send_queued`].
    pub(crate) fn defer(&mut self, Outgoing { message, cause }: Outgoing, limits: &Limits) {
        let channel = Topic::channel_of(&message);
        // The channel of a keyspace event has the name of its key, and so may be longer than any other.
        if channel.name.len() > limits.pattern_bytes_max && self.steps_to_match(&channel) > STEPS_A_TURN {
            tracing::debug!("a message is lost: comparing the patterns of subscribers takes too long");
            self.lose(&channel);
        } else {
            self.enqueue_own(Queued { from: None, channel, payload: message.payload, cause });
        }
    }

    fn enqueue_own(&mut self, message: Queued) {
        if self.queue.is_full() {
            tracing::debug!("a message is lost: too many wait");
            self.lose(&message.channel);
        } else {
            self.queue.push(message);
        }
    }

    /// Takes another node's messages, and drops the subscribers of channels whose messages were lost.
    pub(crate) fn handle_published(
        &mut self,
        from: NodeId,
        published: Published,
        sessions: &Sessions,
        out: &mut Outbox,
    ) {
        self.outages.set_finished(from, published.is_last);
        let mut clients = BTreeSet::new();
        if published.lost_for == self.me.1 {
            if published.has_lost_others {
                clients = self.remote_subscribers();
            }
            for lost in &published.lost {
                clients.extend(self.subscribers_of(&Topic::of(lost)).map(|(_, id, _)| id));
            }
        }
        if self.queue.is_full() {
            let channels = BTreeSet::from_iter(published.messages.iter().map(Topic::of));
            clients.extend(channels.iter().flat_map(|channel| self.subscribers_of(channel)).map(|(_, id, _)| id));
            let bytes = published.messages.iter().map(|message| message.bytes()).sum();
            out.send(from, HEARD.number, &Heard { bytes, ..Heard::default() });
        } else {
            for message in published.messages {
                let channel = Topic::of(&message);
                self.queue.push(Queued { from: Some(from), channel, payload: message.payload, cause: message.cause });
            }
        }
        if let count @ 1.. = clients.len() {
            tracing::warn!("closed {count} subscribers: they may have missed messages of another node");
        }
        self.dropped.extend(clients);
        self.send_queued(sessions, out);
    }

    /// Begins a turn: goes on with the messages that earlier turns have left.
    #[inline]
    pub(crate) fn begin_turn(&mut self, sessions: &Sessions, out: &mut Outbox) {
        self.fanout.begin_slice();
        if !self.has_work() {
            return;
        }
        while let Some(id) = self.fanout.pop_lagging() {
            if let Some(session) = sessions.get(id).filter(|session| !session.is_closing()) {
                self.release(session, out);
            }
        }
        self.fanout.begin_slice();
        self.send_queued(sessions, out);
        self.fanout.begin_slice();
    }

    /// Whether the next turn has messages to send.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        (self.fanout.has_lagging() || !self.queue.is_empty()) && !self.fanout.is_paused()
    }

    /// Stops sending to subscribers, or goes on.
    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.fanout.set_paused(is_paused);
    }

    /// Sends queued messages while this turn has time, and acknowledges those of other nodes.
    pub(crate) fn send_queued(&mut self, sessions: &Sessions, out: &mut Outbox) {
        let mut acknowledged = BTreeMap::<NodeId, u64>::new();
        while self.steps <= STEPS_A_TURN
            && self.fanout.has_room()
            && self.queue.front().is_some_and(|next| !self.has_lagging_subscriber(&next.channel))
            && let Some(message) = self.queue.pop()
        {
            self.send(&message, sessions, out);
            if let Some(from) = message.from {
                *acknowledged.entry(from).or_default() += (message.channel.name.len() + message.payload.len()) as u64;
            }
        }
        for (from, bytes) in acknowledged {
            out.send(from, HEARD.number, &Heard { bytes, ..Heard::default() });
        }
    }

    /// Sends a message to this node's subscribers, and one of this node to the other nodes too. Returns the number of receivers.
    fn send(&mut self, message: &Queued, sessions: &Sessions, out: &mut Outbox) -> u64 {
        self.steps += self.steps_to_match(&message.channel);
        let elsewhere = if message.from.is_none() { self.forward(message) } else { 0 };
        self.deliver(message, sessions, out) + elsewhere
    }

    /// Sends a message to the other nodes that have subscribers. Returns the number of those.
    fn forward(&mut self, Queued { channel, payload, cause, .. }: &Queued) -> u64 {
        let receivers: u64 = self.peers.values_mut().map(|peer| peer.publish(channel, payload, *cause)).sum();
        self.needs_flush |= receivers > 0;
        receivers
    }

    /// Sends a message to this node's subscribers.
    fn deliver(&mut self, message: &Queued, sessions: &Sessions, out: &mut Outbox) -> u64 {
        let Queued { channel, payload, cause, .. } = message;
        if self.topics.is_empty() || cause.is_some_and(|cause| !self.copies.admit(&cause)) {
            return 0;
        }
        let cause_here: Option<Cause> = cause.filter(|cause| (cause.node, cause.incarnation) == self.me);
        let mut delivered = 0;
        for (topic, clients) in matching(&self.topics, channel) {
            let mut encoded = [None, None];
            for (&id, _) in clients.iter().filter(|(_, is_confirmed)| **is_confirmed) {
                let session = sessions.get(id).filter(|session| !session.is_closing() && !self.dropped.contains(&id));
                let Some((session, subscriber)) = session.zip(self.subscribers.get_mut(id)) else { continue };
                subscriber.note_turn(session, out);
                // One message may be as large as a value. Clients with many patterns get it many times.
                let unread_bytes = subscriber.unread_bytes + subscriber.held_bytes;
                if unread_bytes > 0 && unread_bytes + payload.len() > UNREAD_BYTES_MAX {
                    tracing::warn!("closed client {}: it does not read its messages", session.client.address.remote);
                    self.dropped.insert(id);
                    continue;
                }
                let bytes: &Bytes = encoded[usize::from(session.client.resp == ProtocolVersion::Resp3)]
                    .get_or_insert_with(|| topic.encode_message(&channel.name, payload, session.client.resp));
                let own_item = cause_here.filter(|cause| cause.connection == id.client()).map_or(0, |cause| cause.item);
                subscriber.send((own_item, bytes.clone()), session, &mut self.fanout, out);
                delivered += 1;
            }
        }
        delivered
    }

    /// Whether messages wait for a reply to this session, or for a later turn.
    #[inline]
    pub(crate) fn holds_messages(&self, id: SessionId) -> bool {
        self.subscribers.get(id).is_some_and(|subscriber| !subscriber.held.is_empty())
    }

    /// Sends a session its held messages, as far as they wait for no reply.
    #[inline]
    pub(crate) fn release(&mut self, session: &Session, out: &mut Outbox) {
        let Some(subscriber) = self.subscribers.get_mut(session.id()) else { return };
        while let Some((_, message)) = subscriber.held.pop_front_if(|(item, _)| *item <= session.last_answered) {
            subscriber.held_bytes -= message.len();
            subscriber.note_turn(session, out);
            subscriber.push(message, session, &mut self.fanout, out);
        }
    }

    /// The most steps that the patterns of all nodes take for a channel.
    fn steps_to_match(&self, channel: &Topic) -> u64 {
        let elsewhere = self.linked().flat_map(|peer| patterns(peer.topics()));
        let all = patterns(&self.topics).map(|(topic, _)| topic).chain(elsewhere.map(|(topic, _)| topic));
        let name_bytes = if channel.kind == TopicKind::Channel { channel.name.len() } else { return 0 };
        all.map(|topic| (topic.name.len() * name_bytes) as u64).sum()
    }

    /// A message to this channel will not be published: drops its subscribers at all nodes. If this turn has no time to compare the
    /// patterns, all of them count as matching.
    pub(crate) fn lose(&mut self, channel: &Topic) {
        let steps = self.steps + self.steps_to_match(channel);
        let compares = steps <= STEPS_A_TURN;
        if compares {
            self.steps = steps;
        }
        let matches = |topic: &Topic| !compares || glob_matches(&topic.name, &channel.name);
        let by_pattern =
            patterns(&self.topics).filter(|(topic, _)| channel.kind == TopicKind::Channel && matches(topic));
        let clients = self.topics.get_key_value(channel).into_iter().chain(by_pattern);
        self.dropped.extend(clients.flat_map(|(_, clients)| clients.keys()));
        for peer in self.peers.values_mut().filter(|peer| !peer.topics().is_empty()) {
            if !compares || peer.receivers(channel) > 0 {
                peer.lose(channel);
                self.needs_flush = true;
            }
        }
    }
}
