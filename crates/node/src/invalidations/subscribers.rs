//! [`Subscribers`]: the peers that this node sends changed keys to.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_rpc::{Identity, Incarnation, NodeId};
use dstore_storage::{Position, RangeId};
use dstore_wire::placement::{ChangedEntry, ChangedKey, INVALIDATION, Invalidation, Subscription, Writers};
use dstore_wire::{AppliedChanges, AppliedEntry, Origin, Touched};

use crate::output::{Outbox, Output};

/// A subscription that is not renewed ends after this time.
const SUBSCRIBED_FOR: Duration = Duration::from_secs(10);

/// The changed keys of a message take at most so much. An entry with more is left out, and the stream says that it has a gap.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Subscribers {
    all: BTreeMap<NodeId, Subscriber>,
    /// When this node last began to lead a range.
    took_office_at: Time,
    /// Whether changes are sent. They are not while this node has bare routes, at feature level 20.
    sends_changes: bool,
}

#[derive(Debug, Default)]
struct Subscriber {
    incarnation: Incarnation,
    sent: u64,
    /// None once the subscription has ended. The numbers go on with the next one.
    until: Option<Time>,
}

impl Subscriber {
    fn post(&mut self, to: NodeId, sends_changes: bool, message: Invalidation, out: &mut Outbox) {
        self.sent += 1;
        let is_whole = sends_changes && self.until.is_some();
        let body = INVALIDATION.encode(&Invalidation { number: self.sent, is_whole, ..message });
        out.push_back(Output::Send { to, method: INVALIDATION.number, body });
    }
}

impl Subscribers {
    /// Whether there are any.
    pub(crate) fn need_changes(&self) -> bool {
        self.all.values().any(|subscriber| subscriber.until.is_some())
    }

    /// From now on, this node sends all changes of the ranges that it leads.
    pub(crate) fn begin_sending(&mut self) {
        self.sends_changes = true;
    }

    /// This node begins to lead a range.
    pub(crate) fn note_office(&mut self, now: Time) {
        self.took_office_at = now;
    }

    pub(crate) fn handle_subscription(&mut self, now: Time, from: Identity, wanted: Subscription, out: &mut Outbox) {
        let (subscriber, incarnation) = (self.all.entry(from.node).or_default(), from.incarnation);
        if subscriber.incarnation < incarnation {
            *subscriber = Subscriber { incarnation, ..Subscriber::default() };
        }
        let was_subscribed = subscriber.until.replace(now + SUBSCRIBED_FOR).is_some();
        if wanted.renews && !was_subscribed {
            subscriber.post(from.node, self.sends_changes, Invalidation { all: true, ..Invalidation::default() }, out);
        } else if !wanted.renews {
            let settled_us = Some(now.since(self.took_office_at).as_micros() as u64);
            subscriber.post(from.node, self.sends_changes, Invalidation { settled_us, ..Invalidation::default() }, out);
        }
    }

    /// Once a second: lets subscribers see whether they have missed a message, or are dropped.
    pub(crate) fn tick(&mut self, now: Time, out: &mut Outbox) {
        for (node, subscriber) in self.all.iter_mut().filter(|(_, it)| it.until.is_some()) {
            let all = subscriber.until.take_if(|until| *until <= now).is_some();
            subscriber.post(*node, self.sends_changes, Invalidation { all, ..Invalidation::default() }, out);
        }
    }

    /// Passes on the changes of a range that is led here, or was when they were committed.
    pub(crate) fn publish(&mut self, range: RangeId, changes: &AppliedChanges, out: &mut Outbox) {
        for (node, subscriber) in self.all.iter_mut().filter(|(_, it)| it.until.is_some()) {
            for message in messages(*node, range, changes) {
                subscriber.post(*node, self.sends_changes, message, out);
            }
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
        for (node, subscriber) in self.all.iter_mut().filter(|(_, it)| it.until.is_some()) {
            let own = all.iter().filter(|(_, writer)| writer.node == *node);
            if (1..=MESSAGE_BYTES_MAX).contains(&own.clone().map(|(key, _)| bytes_of(key)).sum()) {
                let keys = own.map(|(key, writer)| changed_key(*node, key, Some(*writer))).collect();
                let writers = Some(Writers { range: range.0, term: entry.term.0, index: entry.index.0, keys });
                subscriber.post(*node, self.sends_changes, Invalidation { writers, ..Invalidation::default() }, out);
            }
        }
    }

    /// Tells all subscribers of a flush that has found nothing to delete.
    pub(crate) fn publish_flush(&mut self, out: &mut Outbox) {
        for (node, subscriber) in self.all.iter_mut().filter(|(_, it)| it.until.is_some()) {
            subscriber.post(*node, self.sends_changes, Invalidation { is_flush: true, ..Invalidation::default() }, out);
        }
    }
}

/// The messages with these changes for one node.
fn messages(to: NodeId, range: RangeId, changes: &AppliedChanges) -> Vec<Invalidation> {
    let empty = || Invalidation { range: range.0, ..Invalidation::default() };
    let (mut all, mut message, mut bytes, mut has_gap) = (Vec::new(), empty(), 0, changes.has_gap);
    for AppliedEntry { index, touched: Touched { keys, all: is_flush }, finished } in &changes.entries {
        let ids = finished.iter().map(|part| &part.transaction);
        let size: usize = keys.iter().map(|(key, _)| key).chain(ids).map(bytes_of).sum();
        if size > MESSAGE_BYTES_MAX {
            has_gap = true;
            continue;
        } else if bytes + size > MESSAGE_BYTES_MAX {
            all.push(std::mem::replace(&mut message, empty()));
            bytes = 0;
        }
        (bytes, message.all) = (bytes + size, message.all || *is_flush);
        message.keys.extend(keys.iter().map(|(key, writer)| changed_key(to, key, *writer)));
        message.entries.push(ChangedEntry {
            index: index.0,
            keys: keys.len() as u32,
            is_flush: *is_flush,
            finished: finished.clone(),
        });
    }
    all.extend((!message.entries.is_empty()).then_some(message));
    all.extend(has_gap.then(|| Invalidation { all: true, ..empty() }));
    all
}

fn bytes_of(key: &Bytes) -> usize {
    key.len() + 16
}

/// A node hears only of its own connections.
fn changed_key(to: NodeId, key: &Bytes, writer: Option<Origin>) -> ChangedKey {
    let writer = writer.filter(|writer| writer.node == to).map(|it| vec![it.incarnation.0, it.lane.encode()]);
    ChangedKey { key: key.clone(), writer: writer.unwrap_or_default() }
}
