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
//!    only when every connected node knows of it, or after [`HEARD_AFTER`] if a node is stalled.
//! 2. A message is published after the sender's earlier commands on the same connection are done: its receivers see their effects. ([`Rest::Turn`])
//! 3. Messages of one sender arrive [in order](crate::message_order) and at most once. They are lost if the connection between two nodes breaks, or if a
//!    node receives more than it can take; then the subscribers there are disconnected as soon as it is reached again. So are clients that do not
//!    read, at [`UNREAD_BYTES_MAX`]. Messages that a leader sends are not logged: they are lost if it steps down before their entry is applied.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::Message;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, ProtocolVersion, Reply, glob_matches, help};
use dstore_rpc::Identity;
use dstore_wire::channels::{FENCE, FENCE_OPEN, HEARD, Heard, PUBLISHED, Publication, Published, WANTS, Wanted, Wants};
use dstore_wire::{Now, SessionId};
use prost::Message as _;

use super::state::Gateway;
use crate::at::At;
use crate::output::Output;
use crate::rest::Rest;
use crate::session::Session;
use crate::topics::{DEFERRED_MAX, Kind, Listening, Peer, Topic, as_sent, is_about_listening, matching};

/// Maximum time to wait until all nodes know of a subscription; also the time before unacknowledged subscriptions are resent.
pub(super) const HEARD_AFTER: Duration = Duration::from_secs(1);
/// Messages to another node that are not acknowledged for this long were dropped on the way.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// A subscriber with more unread bytes than this is disconnected.
const UNREAD_BYTES_MAX: usize = 32 << 20;
/// After this many steps of matching patterns with channels, the next message waits for another turn. So a client with
/// expensive patterns does not delay the others.
const STEPS_A_TURN: u64 = 10_000_000;
/// The delay until that turn.
const NEXT_TURN: Duration = Duration::from_millis(1);

impl Gateway {
    /// SUBSCRIBE, PSUBSCRIBE, SSUBSCRIBE: confirmed when the other nodes know.
    pub(super) fn subscribe(
        &mut self,
        at: At<'_>,
        id: SessionId,
        command: CommandId,
        names: &[Bytes],
    ) -> Option<Reply> {
        let kind = Kind::of(command);
        if let Some(refusal) = names.iter().find_map(|name| self.refuses_name(name)) {
            return Some(refusal);
        }
        let session = self.sessions.get_mut(id)?;
        let channels = &mut self.channels;
        let topics = names.iter().map(|name| Topic { kind, name: Bytes::copy_from_slice(name) }).collect::<Vec<_>>();
        for topic in &topics {
            if session.listening.topics.insert(topic.clone()) {
                session.listening.bytes += topic.name.len() + 2 * size_of::<Topic>();
                channels.listeners.entry(topic.clone()).or_default().insert(id, false);
                channels.change(topic);
            }
        }
        channels.waiting.insert(id);
        let until = at.now.mono + HEARD_AFTER;
        self.begin_rest(id, Rest::Subscribe { command, topics, version: self.channels.version, until }, until);
        None
    }

    /// Refuses long patterns: matching costs up to the length of the pattern plus the length of the name.
    fn refuses_name(&self, name: &Bytes) -> Option<Reply> {
        let bytes_max = self.limits.commands.pattern_bytes_max;
        (name.len() > bytes_max)
            .then(|| Reply::error(format!("ERR the name of a channel is longer than {bytes_max} bytes")))
    }

    /// Confirms a client's subscription if all nodes know of it.
    pub(super) fn subscribed(&mut self, at: At<'_>, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let Some(Rest::Subscribe { version, until, .. }) = &session.rest else { return };
        if *until > at.now.mono && !self.channels.is_heard(*version) {
            return;
        }
        let Some(Rest::Subscribe { command, topics, .. }) = session.rest.take() else { return };
        self.channels.waiting.remove(&id);
        for topic in topics {
            let told = self.channels.listeners.get_mut(&topic).and_then(|clients| clients.get_mut(&id));
            if told.is_some_and(|told| !std::mem::replace(told, true)) {
                session.listening.told[topic.kind as usize] += 1;
            }
            let word = Reply::bulk_static(CommandSpec::of(command).full_name);
            let reply = Reply::Push(vec![word, Reply::Bulk(topic.name), session.listening.count(topic.kind)]);
            self.outputs.push_back(Output::Reply { session: id, reply, version: session.resp });
        }
        self.after_outcomes(at, id)
    }

    /// Confirms the waiting subscriptions that all nodes know of.
    fn tell_listeners(&mut self, at: At<'_>) {
        for id in self.channels.waiting.iter().copied().collect::<Vec<_>>() {
            self.subscribed(at, id);
        }
    }

    /// UNSUBSCRIBE, PUNSUBSCRIBE, SUNSUBSCRIBE: without names, all subscriptions.
    pub(super) fn unsubscribe(&mut self, id: SessionId, command: CommandId, names: &[Bytes]) {
        let kind = Kind::of(command);
        let Some(session) = self.sessions.get_mut(id) else { return };
        let mut names: Vec<Option<Bytes>> = names.iter().cloned().map(Some).collect();
        if names.is_empty() {
            let all = session.listening.topics.iter().filter(|topic| topic.kind == kind);
            names.extend(all.map(|topic| Some(topic.name.clone())));
        }
        if names.is_empty() {
            names.push(None);
        }
        let word = Reply::bulk_static(CommandSpec::of(command).full_name);
        for name in names {
            let topic = name.clone().map(|name| Topic { kind, name });
            if let Some(topic) = topic.filter(|topic| session.listening.topics.remove(topic)) {
                session.listening.bytes -= topic.name.len() + 2 * size_of::<Topic>();
                session.listening.told[kind as usize] -= 1;
                self.channels.remove(&topic, id);
            }
            let name = name.map_or(Reply::Null, Reply::Bulk);
            let reply = Reply::Push(vec![word.clone(), name, session.listening.count(kind)]);
            self.outputs.push_back(Output::Reply { session: id, reply, version: session.resp });
        }
    }

    /// Removes the subscriptions of a client that is gone or has sent RESET.
    pub(super) fn stop_listening(&mut self, id: SessionId, listening: Listening) {
        let channels = &mut self.channels;
        channels.waiting.remove(&id);
        listening.topics.iter().for_each(|topic| channels.remove(topic, id));
    }

    /// Whether a pub/sub request must wait: until all earlier requests of its connection are answered, or, if pattern
    /// matching takes long, for the next turn of the loop. The session then holds the request and rests.
    pub(super) fn waits_its_turn(
        &mut self,
        at: At<'_>,
        id: SessionId,
        command: &CommandSpec,
        args: &mut Vec<Bytes>,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(id) else { return false };
        if !command.flags.has(CommandFlags::PUBSUB) || session.multi.is_some() {
            return false;
        }
        let is_busy = command.id == CommandId::Publish && self.channels.steps > STEPS_A_TURN;
        let waits = is_busy || !session.slots.is_empty();
        if waits {
            session.hold_first(std::mem::take(args));
            self.begin_rest(id, Rest::Turn, at.now.mono + NEXT_TURN);
        }
        waits
    }

    /// A range publishes a message, of a script or about a key: the changes that belong to it are committed.
    pub(super) fn publish_of_range(&mut self, message: Message) {
        let deferred = &mut self.channels.deferred;
        if self.channels.steps <= STEPS_A_TURN && deferred.is_empty() {
            return self.publish_one(&message);
        }
        if deferred.len() < DEFERRED_MAX {
            deferred.push_back(message);
        } else {
            tracing::debug!("a message is dropped: comparing the patterns of subscribers takes too long");
        }
    }

    /// Publishes what the last turn has left.
    pub(super) fn publish_deferred(&mut self) {
        while self.channels.steps <= STEPS_A_TURN
            && let Some(message) = self.channels.deferred.pop_front()
        {
            self.publish_one(&message);
        }
    }

    fn publish_one(&mut self, message: &Message) {
        let command = if message.is_shard { CommandId::SPublish } else { CommandId::Publish };
        self.publish(command, &message.channel, &message.payload);
    }

    fn refuses_message(&self, channel: &Bytes, payload: &Bytes) -> Option<Reply> {
        let bytes_max = self.limits.commands.value_bytes_max;
        let too_long = || Reply::error(format!("ERR the message is longer than {bytes_max} bytes"));
        self.refuses_name(channel).or_else(|| (payload.len() > bytes_max).then(too_long))
    }

    /// The reply to a PUBLISH whose message the leader sends, or its refusal.
    pub(super) fn count_receivers(&self, command: CommandId, args: &[Bytes]) -> Result<Reply, Reply> {
        if let Some(refusal) = self.refuses_message(&args[1], &args[2]) {
            return Err(refusal);
        }
        let exact = Topic { kind: Kind::of(command), name: args[1].clone() };
        Ok(Reply::Integer(self.channels.receivers(&exact).cast_signed()))
    }

    /// PUBLISH, SPUBLISH: returns the number of receivers on all nodes.
    pub(super) fn publish(&mut self, command: CommandId, channel: &Bytes, payload: &Bytes) -> Reply {
        if let Some(refusal) = self.refuses_message(channel, payload) {
            return refusal;
        }
        let exact = Topic { kind: Kind::of(command), name: channel.clone() };
        let mut clients = self.deliver(&exact, payload);
        if exact.kind == Kind::Channel {
            let pattern_bytes = self.channels.pattern_bytes();
            self.channels.steps += pattern_bytes * channel.len() as u64;
        }
        let is_shard = exact.kind == Kind::Shard;
        for peer in self.channels.peers.values_mut() {
            let there = peer.listeners(&exact);
            if there == 0 {
                continue;
            }
            let message = Publication { is_shard, channel: channel.clone(), payload: payload.clone() };
            if peer.is_linked {
                clients += there;
                self.channels.has_news = true;
                peer.pending.push(message);
            } else {
                peer.lose(message);
            }
        }
        Reply::Integer(clients.cast_signed())
    }

    /// Sends a message to this node's subscribers.
    fn deliver(&mut self, exact: &Topic, payload: &Bytes) -> u64 {
        let listeners = &self.channels.listeners;
        let (mut delivered, mut too_slow) = (0, BTreeSet::new());
        for (topic, clients) in listeners.get_key_value(exact).into_iter().chain(matching(listeners, exact)) {
            let mut encoded = [None, None];
            for id in clients.iter().filter(|(_, told)| **told).map(|(id, _)| *id) {
                let Some(session) = self.sessions.get_mut(id).filter(|session| !session.closing) else { continue };
                let (version, listening) = (session.resp, &mut session.listening);
                if !session.stalled && listening.turn != self.turn {
                    listening.unread_bytes = 0;
                }
                listening.turn = self.turn;
                // One message may be as large as a value. Clients with many patterns get it many times.
                if listening.unread_bytes > 0 && listening.unread_bytes + payload.len() > UNREAD_BYTES_MAX {
                    too_slow.insert(id);
                    continue;
                }
                let bytes: &Bytes = encoded[usize::from(version == ProtocolVersion::Resp3)]
                    .get_or_insert_with(|| as_sent(topic, &exact.name, payload, version));
                listening.unread_bytes += bytes.len();
                delivered += 1;
                let reply = Reply::Encoded(bytes.clone());
                self.outputs.push_back(Output::Reply { session: id, reply, version });
            }
        }
        for id in too_slow {
            let address = self.sessions.get(id).map(|session| session.address.remote.clone()).unwrap_or_default();
            tracing::warn!("closed client {address}: it does not read its messages");
            self.close_at_once(id);
        }
        delivered
    }

    /// Disconnects the subscribers of a channel whose messages were lost while this node was cut off. So they learn of it, and subscribe again.
    fn close_who_missed(&mut self, exact: &Topic) {
        let listeners = &self.channels.listeners;
        let topics = listeners.get_key_value(exact).into_iter().chain(matching(listeners, exact));
        let clients: BTreeSet<SessionId> = topics.flat_map(|(_, clients)| clients.keys().copied()).collect();
        if !clients.is_empty() {
            tracing::warn!(
                "closed {} subscribers: this node was cut off, and they have missed messages",
                clients.len()
            );
        }
        clients.into_iter().for_each(|id| self.close_at_once(id));
    }

    /// PUBSUB: covers all nodes.
    pub(super) fn pubsub(&self, command: CommandId, args: &[Bytes]) -> Reply {
        let channels = &self.channels;
        let names = |kind| {
            let all = channels.all(kind).into_keys();
            let kept = all.filter(|name| args.get(2).is_none_or(|pattern| glob_matches(pattern, name)));
            Reply::Array(kept.map(|name| Reply::Bulk(name.clone())).collect())
        };
        let numbers = |kind| {
            let pair = |name: &Bytes| {
                let clients = channels.clients_of(&Topic { kind, name: name.clone() });
                [Reply::Bulk(name.clone()), Reply::Integer(clients.cast_signed())]
            };
            Reply::Array(args[2..].iter().flat_map(pair).collect())
        };
        match command {
            CommandId::PubSubChannels | CommandId::PubSubShardChannels if args.len() > 3 => {
                let name = if command == CommandId::PubSubChannels { "channels" } else { "shardchannels" };
                Reply::error(format!("ERR wrong number of arguments for 'pubsub|{name}' command"))
            }
            CommandId::PubSubChannels => names(Kind::Channel),
            CommandId::PubSubShardChannels => names(Kind::Shard),
            CommandId::PubSubNumSub => numbers(Kind::Channel),
            CommandId::PubSubShardNumSub => numbers(Kind::Shard),
            CommandId::PubSubNumPat => Reply::Integer(channels.all(Kind::Pattern).len() as i64),
            _ => help(CommandId::PubSub),
        }
    }

    /// At the end of a turn: sends changed subscriptions and pending messages to other nodes.
    pub(super) fn tell_channels(&mut self, at: At<'_>) {
        let channels = &mut self.channels;
        channels.steps = 0;
        if !std::mem::take(&mut channels.has_news) && channels.waiting.is_empty() {
            return;
        }
        let changed = std::mem::take(&mut channels.changed);
        let (version, changes) = (channels.version, changed.iter().map(|topic| channels.wanted(topic)));
        let changes: Vec<Wanted> = changes.collect();
        for (id, peer) in channels.peers.iter_mut().filter(|(_, peer)| peer.is_linked) {
            if !changes.is_empty() {
                self.outputs.extend(peer.tell(at.now, *id, (version, false), &changes));
            }
            self.outputs.extend(peer.give_messages(*id));
        }
        if !self.channels.waiting.is_empty() {
            self.tell_listeners(at);
        }
    }

    /// The connection to a node is up or down.
    pub(super) fn channels_linked(&mut self, now: Now, node: u64, is_up: bool) {
        let channels = &mut self.channels;
        let peer = channels.peers.entry(node).or_default();
        (peer.is_linked, peer.flying_bytes, peer.heard, peer.user_changes) = (is_up, 0, 0, 0);
        std::mem::take(&mut peer.pending).into_iter().for_each(|message| peer.lose(message));
        if is_up {
            channels.has_news = true;
            self.tell_user_changes(node);
            self.tell_all_topics(now, node);
        }
    }

    /// Sends all subscriptions of this node's clients to another node.
    fn tell_all_topics(&mut self, now: Now, node: u64) {
        let channels = &mut self.channels;
        if channels.version == 0 {
            return;
        }
        let all: Vec<Wanted> = channels.listeners.keys().map(|topic| channels.wanted(topic)).collect();
        let version = channels.version;
        if let Some(peer) = channels.peers.get_mut(&node) {
            self.outputs.extend(peer.tell(now, node, (version, true), &all));
        }
    }

    /// Resends subscriptions to nodes that have not acknowledged them, and stops waiting for messages that were lost.
    pub(super) fn tell_channels_again(&mut self, now: Now) {
        for peer in self.channels.peers.values_mut() {
            if peer.flying_bytes == 0 || now.mono.since(peer.caught_up_at) >= LOST_AFTER {
                (peer.flying_bytes, peer.caught_up_at) = (0, now.mono);
            }
        }
        let channels = &self.channels;
        let is_late = |peer: &Peer| {
            peer.is_linked && peer.heard < channels.version && now.mono.since(peer.told_at) >= HEARD_AFTER
        };
        let late = channels.peers.iter().filter(|(_, peer)| is_late(peer)).map(|(node, _)| *node);
        late.collect::<Vec<_>>().into_iter().for_each(|node| self.tell_all_topics(now, node));
    }

    /// A node has restarted: removes the subscriptions of its previous start.
    pub fn peer_started(&mut self, from: Identity) {
        if let Some(peer) = self.channels.peers.get_mut(&from.node.0)
            && peer.incarnation < from.incarnation.0
        {
            peer.wants.clear();
            peer.lost.clear();
            (peer.incarnation, peer.last_number) = (from.incarnation.0, 0);
        }
    }

    /// Handles a pub/sub message from another node. False if the message is about something else.
    pub fn handle_message(&mut self, now: Now, from: Identity, method: u32, body: &Bytes) -> bool {
        let (node, me) = (from.node.0, &mut self.channels);
        if method == WANTS.number {
            if let Ok(wants) = Wants::decode(body.clone()) {
                self.note_wants(from, wants);
            }
        } else if method == HEARD.number {
            if let (Ok(heard), Some(peer)) = (Heard::decode(body.clone()), me.peers.get_mut(&node)) {
                peer.heard = peer.heard.max(heard.version.min(me.version));
                if heard.bytes > 0 {
                    peer.flying_bytes = peer.flying_bytes.saturating_sub(heard.bytes);
                    peer.caught_up_at = now.mono;
                }
                peer.user_changes = peer.user_changes.max(heard.user_changes);
            }
        } else if method == PUBLISHED.number {
            if let Ok(published) = Published::decode(body.clone()) {
                if published.lost_for == self.identity.incarnation.0 {
                    published.lost.into_iter().for_each(|lost| self.close_who_missed(&Topic::of(lost)));
                }
                let bytes = published.messages.iter().map(Publication::bytes).sum();
                for message in published.messages {
                    let payload = message.payload.clone();
                    self.deliver(&Topic::of(message), &payload);
                }
                self.answer_channels(from, Heard { bytes, ..Heard::default() });
            }
        } else if method == FENCE.number || method == FENCE_OPEN.number {
            self.handle_fence(now, from.node, method, body);
        } else {
            return false;
        }
        true
    }

    fn note_wants(&mut self, from: Identity, wants: Wants) {
        let peer = self.channels.peers.entry(from.node.0).or_default();
        let follows = wants.anew || (peer.incarnation == from.incarnation.0 && wants.number == peer.last_number + 1);
        if from.incarnation.0 < peer.incarnation || !follows {
            // A message in between was lost. The sender will resend all subscriptions.
            return;
        }
        if wants.anew {
            peer.wants.clear();
        }
        (peer.incarnation, peer.last_number) = (from.incarnation.0, wants.number);
        for Wanted { kind, name, clients } in wants.topics {
            let Some(kind) = Kind::from_wire(kind) else { continue };
            // Copy the name, so that it does not keep the whole message in memory.
            let topic = Topic { kind, name: Bytes::copy_from_slice(&name) };
            if clients == 0 {
                peer.wants.remove(&topic)
            } else {
                peer.wants.insert(topic, clients)
            };
        }
        if wants.version > 0 {
            self.answer_channels(from, Heard { version: wants.version, ..Heard::default() });
        }
    }

    fn answer_channels(&mut self, to: Identity, heard: Heard) {
        let body = heard.encode_to_vec().into();
        self.outputs.push_back(Output::Send { to: to.node, method: HEARD.number, body });
    }
}

/// The error for a command that a client may not use while it has subscriptions in RESP2.
pub(super) fn refusal(session: &Session, command: &CommandSpec) -> Option<Reply> {
    let is_allowed =
        is_about_listening(command) || matches!(command.id, CommandId::Ping | CommandId::Quit | CommandId::Reset);
    (session.takes_messages_alone() && !is_allowed).then(|| {
        Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.full_name
        ))
    })
}
