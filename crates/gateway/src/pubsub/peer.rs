//! [`Peer`]: the subscriptions of another node, and the messages on their way to it.
//!
//! If a message may not have reached that node, it is told the channel, and disconnects the subscribers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_wire::channels::{
    ACK_TIMEOUT, Cause, HEARD, Heard, PUBLISHED, Publication, Published, WANTS, Wanted, Wants,
};

use super::topic::{Topic, TopicKind, matching};
use crate::output::Outbox;

/// Maximum number of channels in a [`Channels`], and maximum length of their names.
const CHANNELS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1 << 10;
/// After so many checks with a connection, a node that has not sent its subscriptions again has no new ones.
const CHECKS_FOR_TOPICS: u8 = 3;
/// Maximum bytes in flight to another node. More is dropped, since consensus messages would wait behind it.
const FLYING_BYTES_MAX: u64 = 16 << 20;
/// Above this many bytes in flight, a PUBLISH waits for the node's acknowledgements.
const BEHIND_BYTES: u64 = 2 << 20;
/// Maximum size of a message to another node; a single larger publication is allowed.
const PUBLISHED_BYTES: u64 = 1 << 20;
/// Maximum number of subscriptions in a message to another node.
const TOPICS_A_MESSAGE: usize = 10_000;
/// Messages to another node that are not acknowledged for this long were dropped on the way.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// A bounded set of channels.
#[derive(Debug, Default)]
struct Channels {
    known: BTreeSet<Topic>,
    /// Whether any other channel may belong to it.
    has_others: bool,
}

impl Channels {
    fn insert(&mut self, channel: &Topic) {
        if self.has_others || self.known.contains(channel) {
            return;
        }
        if self.known.len() < CHANNELS_MAX && channel.name.len() <= NAME_BYTES_MAX {
            self.known.insert(Topic::copied(channel.kind, &channel.name));
        } else {
            self.has_others = true;
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Peer {
    node: NodeId,
    /// Whether there is a connection to it.
    is_linked: bool,
    /// The number of the last update sent, its time, and the version that it has acknowledged.
    number: u64,
    sent_at: Time,
    known_version: u64,
    /// Messages to send at the end of the turn, and their bytes.
    pending: Vec<Publication>,
    pending_bytes: u64,
    /// The bytes that it has not acknowledged.
    flying_bytes: u64,
    /// Bytes of all messages that were sent to it. `flying_bytes <= sent_bytes`.
    sent_bytes: u64,
    /// When there were none, or fewer than before, for the last time.
    caught_up_at: Time,
    /// Channels of which its clients have missed messages. They are told when it is reached again.
    lost: Channels,
    /// Channels that had messages and no known subscriber since the connection broke. Its clients may have subscribed meanwhile.
    unheard: Channels,
    /// For how many more checks its subscriptions may be outdated because of that break.
    checks_in_doubt: u8,
    /// Whether it was told that this node has sent its last message.
    is_finished: bool,
    /// Its subscriptions, the start that they are from, and the number of its last update.
    topics: BTreeMap<Topic, u64>,
    incarnation: u64,
    last_number: u64,
}

impl Peer {
    pub(super) fn new(node: NodeId) -> Peer {
        Peer { node, ..Peer::default() }
    }

    pub(super) fn set_linked(&mut self, is_up: bool) {
        if self.is_linked && !is_up {
            self.lost.has_others |= self.flying_bytes > 0;
            self.checks_in_doubt = CHECKS_FOR_TOPICS;
        }
        (self.is_linked, self.flying_bytes, self.known_version) = (is_up, 0, 0);
        self.pending_bytes = 0;
        std::mem::take(&mut self.pending).iter().for_each(|message| self.lose(&Topic::of(message)));
    }

    /// Removes the subscriptions of its earlier starts.
    pub(super) fn started(&mut self, incarnation: u64) {
        if self.incarnation < incarnation {
            self.topics.clear();
            self.forget_losses();
            (self.incarnation, self.last_number) = (incarnation, 0);
        }
    }

    fn forget_losses(&mut self) {
        (self.lost, self.unheard, self.checks_in_doubt) = Default::default();
    }

    /// Sends it this node's topics; with `anew` they replace all earlier ones.
    pub(super) fn send_topics(&mut self, now: Time, version: u64, anew: bool, topics: &[Wanted], out: &mut Outbox) {
        let (anew, last) = (anew || self.number == 0, topics.len().saturating_sub(1) / TOPICS_A_MESSAGE);
        let mut chunks = topics.chunks(TOPICS_A_MESSAGE);
        for at in 0..=last {
            (self.number, self.sent_at) = (self.number + 1, now);
            let (version, topics) = (if at == last { version } else { 0 }, chunks.next().unwrap_or_default().to_vec());
            out.send(self.node, WANTS.number, &Wants { number: self.number, anew: anew && at == 0, version, topics });
        }
    }

    /// Takes in its topics.
    pub(super) fn handle_wants(&mut self, incarnation: u64, wants: Wants, out: &mut Outbox) {
        let follows = wants.anew || (self.incarnation == incarnation && wants.number == self.last_number + 1);
        if incarnation < self.incarnation || !follows {
            // A message in between was lost. The sender will resend all subscriptions.
            return;
        }
        if wants.anew {
            self.topics.clear();
        }
        if incarnation > self.incarnation {
            self.forget_losses();
        }
        (self.incarnation, self.last_number) = (incarnation, wants.number);
        for Wanted { kind, name, clients } in wants.topics {
            let Some(kind) = TopicKind::from_wire(kind) else { continue };
            let topic = Topic::copied(kind, &name);
            match clients {
                0 => self.topics.remove(&topic),
                _ => self.topics.insert(topic, clients),
            };
        }
        if wants.version > 0 {
            self.lose_unheard();
            out.send(self.node, HEARD.number, &Heard { version: wants.version, ..Heard::default() });
        }
    }

    /// Counts those messages as lost that had no subscriber when they were sent, but have one by its present topics.
    fn lose_unheard(&mut self) {
        let unheard = std::mem::take(&mut self.unheard);
        self.lost.has_others |= unheard.has_others && !self.topics.is_empty();
        for channel in unheard.known {
            if self.receivers(&channel) > 0 {
                self.lose(&channel);
            }
        }
        if self.is_linked {
            self.checks_in_doubt = 0;
        }
    }

    /// It knows this version of this node's topics, and has received so many more bytes of messages.
    pub(super) fn acknowledge(&mut self, now: Time, version: u64, bytes: u64) {
        self.known_version = self.known_version.max(version);
        if bytes > 0 {
            (self.flying_bytes, self.caught_up_at) = (self.flying_bytes.saturating_sub(bytes), now);
        }
    }

    /// Stops waiting for messages that were lost. True if its acknowledgement of `version` is overdue.
    pub(super) fn check(&mut self, now: Time, version: u64) -> bool {
        if self.flying_bytes == 0 || now.since(self.caught_up_at) >= LOST_AFTER {
            self.lost.has_others |= self.flying_bytes > 0;
            (self.flying_bytes, self.caught_up_at) = (0, now);
        }
        self.checks_in_doubt = self.checks_in_doubt.saturating_sub(self.is_linked.into());
        if self.checks_in_doubt == 0 {
            self.unheard = Channels::default();
        }
        self.is_linked && !self.knows(version) && now.since(self.sent_at) >= ACK_TIMEOUT
    }

    /// Queues a message if it has subscribers. Returns how many of them will receive it.
    pub(super) fn publish(&mut self, channel: &Topic, payload: &Bytes, cause: Option<Cause>) -> u64 {
        let receivers = self.receivers(channel);
        if receivers > 0 && !self.is_linked {
            self.lose(channel);
            return 0;
        } else if receivers == 0 && self.checks_in_doubt > 0 {
            self.unheard.insert(channel);
        }
        let cause = cause.filter(|cause| cause.node == self.node.0 || cause.place > 0);
        if receivers > 0 {
            let message = channel.publication(payload.clone(), cause);
            self.pending_bytes += message.bytes();
            self.pending.push(message);
        }
        receivers
    }

    /// Whether publishers should wait for it: it has many messages to deliver, and makes progress. Nobody waits for a node that is stalled.
    pub(super) fn is_behind(&self, now: Time) -> bool {
        let makes_progress = self.flying_bytes == 0 || now.since(self.caught_up_at) < ACK_TIMEOUT;
        self.flying_bytes + self.pending_bytes > BEHIND_BYTES && makes_progress
    }

    /// Must come before [`Peer::flush`], so that the time before its messages does not count as a stall.
    pub(super) fn note_if_caught_up(&mut self, now: Time) {
        if self.flying_bytes == 0 {
            self.caught_up_at = now;
        }
    }

    /// Sends the queued messages.
    pub(super) fn flush(&mut self, users_version: u64, out: &mut Outbox) {
        let (to, mut messages, mut bytes) = (self.node, Vec::new(), 0);
        if self.flying_bytes == 0 {
            self.send_losses(out);
        }
        self.pending_bytes = 0;
        let mut pending = std::mem::take(&mut self.pending).into_iter().peekable();
        while let Some(message) = pending.next() {
            bytes += message.bytes();
            messages.push(message);
            if bytes < PUBLISHED_BYTES && pending.peek().is_some() {
                continue;
            }
            let (messages, bytes) = (std::mem::take(&mut messages), std::mem::take(&mut bytes));
            if self.flying_bytes > 0 && self.flying_bytes + bytes > FLYING_BYTES_MAX {
                tracing::debug!("{} messages of clients are dropped: node {to:016} is too slow", messages.len());
                messages.iter().for_each(|message| self.lose(&Topic::of(message)));
                continue;
            }
            self.send_losses(out);
            self.is_finished = false;
            self.flying_bytes += bytes;
            self.sent_bytes += bytes;
            out.send(to, PUBLISHED.number, &Published { messages, users_version, ..Published::default() });
        }
    }

    fn send_losses(&mut self, out: &mut Outbox) {
        if self.has_losses() {
            let Channels { known, has_others: has_lost_others } = std::mem::take(&mut self.lost);
            let lost = known.iter().map(|topic| topic.publication(Bytes::new(), None)).collect();
            let losses = Published { lost, lost_for: self.incarnation, has_lost_others, ..Published::default() };
            out.send(self.node, PUBLISHED.number, &losses);
        }
    }

    /// Sends the queued messages and the losses. Then says that nothing follows, if it has subscribers.
    pub(super) fn finish(&mut self, users_version: u64, out: &mut Outbox) {
        self.flush(users_version, out);
        self.send_losses(out);
        if !self.topics.is_empty() && !std::mem::replace(&mut self.is_finished, true) {
            out.send(self.node, PUBLISHED.number, &Published { is_last: true, ..Published::default() });
        }
    }

    /// A message does not reach its clients.
    pub(super) fn lose(&mut self, channel: &Topic) {
        self.lost.insert(channel);
    }

    /// The same for messages of unknown channels.
    pub(super) fn lose_unknown(&mut self) {
        self.lost.has_others = true;
    }

    /// Whether it must be told of lost messages.
    pub(super) fn has_losses(&self) -> bool {
        self.lost.has_others || !self.lost.known.is_empty()
    }

    pub(super) fn is_linked(&self) -> bool {
        self.is_linked
    }

    pub(super) fn knows(&self, version: u64) -> bool {
        self.known_version >= version
    }

    /// Its topics, each with the number of subscribers.
    pub(super) fn topics(&self) -> &BTreeMap<Topic, u64> {
        &self.topics
    }

    pub(super) fn receivers(&self, channel: &Topic) -> u64 {
        matching(&self.topics, channel).map(|(_, clients)| clients).sum()
    }

    /// The bytes of all messages for it; none while some are queued.
    pub(super) fn sent_offset(&self) -> Option<u64> {
        self.pending.is_empty().then_some(self.sent_bytes)
    }

    pub(super) fn has_received(&self, offset: u64) -> bool {
        self.sent_bytes - self.flying_bytes >= offset
    }
}
