//! [`Topic`]: a channel or a pattern that clients subscribe to.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_kv::Limits;
use dstore_resp::{CommandId, ProtocolVersion, Reply, encode, glob_matches};
use dstore_wire::channels::{Cause, Publication, Wanted};

use crate::reply::{OrError, fail};

/// The kinds of subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKind {
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A shard channel. These have their own namespace. In Redis they stay within a shard; here they reach all nodes.
    Shard,
}

impl TopicKind {
    pub(crate) fn of(id: CommandId) -> TopicKind {
        match id {
            CommandId::PSubscribe | CommandId::PUnsubscribe => TopicKind::Pattern,
            CommandId::SSubscribe | CommandId::SUnsubscribe | CommandId::SPublish => TopicKind::Shard,
            _ => TopicKind::Channel,
        }
    }

    pub(crate) fn from_wire(number: u32) -> Option<TopicKind> {
        [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard].get(usize::try_from(number).ok()?).copied()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Topic {
    pub(crate) kind: TopicKind,
    pub(crate) name: Bytes,
}

impl Topic {
    /// Copies the name, so that it does not keep a whole request or message in memory.
    pub(crate) fn copied(kind: TopicKind, name: &[u8]) -> Topic {
        Topic { kind, name: Bytes::copy_from_slice(name) }
    }

    /// The channel of a message.
    pub(super) fn of(message: &Publication) -> Topic {
        Topic {
            kind: if message.is_shard { TopicKind::Shard } else { TopicKind::Channel },
            name: message.channel.clone(),
        }
    }

    /// The channel of a message that a range sends.
    pub(crate) fn channel_of(message: &dstore_kv::Message) -> Topic {
        Topic {
            kind: if message.is_shard { TopicKind::Shard } else { TopicKind::Channel },
            name: message.channel.clone(),
        }
    }

    /// Whether this subscription is for the events of a Sentinel or for invalidations, which the subscriber's own node sends.
    pub(super) fn is_served_locally(&self) -> bool {
        let names = ["+switch-", "+sdown", "-sdown", "+slave", "__redis__:invalidate"];
        names.iter().any(|start| self.name.starts_with(start.as_bytes()))
    }

    /// Whether this subscription may match the channel of a keyspace event.
    pub(super) fn may_match_events(&self) -> bool {
        ["__key", "__subkey"].map(str::as_bytes).iter().any(|start| match self.kind {
            TopicKind::Channel => self.name.starts_with(start),
            TopicKind::Pattern => {
                let literal = self.name.iter().take_while(|byte| !b"*?[\\".contains(byte));
                literal.zip(*start).all(|(own, wanted)| own == wanted)
            }
            TopicKind::Shard => false,
        })
    }

    /// The channel of a PUBLISH or SPUBLISH, if the message is within the limits.
    pub(crate) fn to_publish(command: CommandId, name: &Bytes, payload: &[u8], limits: &Limits) -> OrError<Topic> {
        Topic::check_name(name, limits)?;
        if payload.len() > limits.message_bytes_max() {
            return fail(format!("ERR the message is longer than {} bytes", limits.message_bytes_max()));
        }
        Ok(Topic { kind: TopicKind::of(command), name: name.clone() })
    }

    /// Refuses long names: matching costs up to the length of the pattern plus the length of the name.
    pub(crate) fn check_name(name: &[u8], limits: &Limits) -> OrError<()> {
        if name.len() > limits.pattern_bytes_max {
            return fail(format!("ERR the name of a channel is longer than {} bytes", limits.pattern_bytes_max));
        }
        Ok(())
    }

    pub(super) fn publication(&self, payload: Bytes, cause: Option<Cause>) -> Publication {
        Publication { is_shard: self.kind == TopicKind::Shard, channel: self.name.clone(), payload, cause }
    }

    pub(super) fn wanted_by(&self, clients: u64) -> Wanted {
        Wanted { kind: self.kind as u32, name: self.name.clone(), clients }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.name.len() + 2 * size_of::<Topic>()
    }

    /// Encodes a message for a client, depending on the subscription that matched.
    pub(crate) fn encode_message(&self, channel: &Bytes, payload: &Bytes, version: ProtocolVersion) -> Bytes {
        let mut items = match self.kind {
            TopicKind::Channel => vec![Reply::bulk_static("message")],
            TopicKind::Pattern => vec![Reply::bulk_static("pmessage"), Reply::Bulk(self.name.clone())],
            TopicKind::Shard => vec![Reply::bulk_static("smessage")],
        };
        items.extend([channel, payload].map(|part| Reply::Bulk(part.clone())));
        let mut out = Vec::new();
        encode(&Reply::Push(items), version, &mut out);
        out.into()
    }
}

pub(crate) fn patterns<V>(topics: &BTreeMap<Topic, V>) -> impl Iterator<Item = (&Topic, &V)> {
    let first = Topic { kind: TopicKind::Pattern, name: Bytes::new() };
    topics.range(first..).take_while(|(topic, _)| topic.kind == TopicKind::Pattern)
}

/// A channel itself, and the patterns that match it.
pub(crate) fn matching<'a, V>(
    topics: &'a BTreeMap<Topic, V>,
    channel: &'a Topic,
) -> impl Iterator<Item = (&'a Topic, &'a V)> {
    let matches = |topic: &Topic| channel.kind == TopicKind::Channel && glob_matches(&topic.name, &channel.name);
    topics.get_key_value(channel).into_iter().chain(patterns(topics).filter(move |(topic, _)| matches(topic)))
}
