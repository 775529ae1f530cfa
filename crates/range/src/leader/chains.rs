//! Chains of blocked moves: a transaction serves a BLMOVE, and so fills a key that a client of another range waits for.
//!
//! That client is served only after the Finish. The client that has pushed the element must not see it on its way, so it waits for
//! the Finish, and the leader answers that only when the next client has had its turn. A repeated Finish is answered at once.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_transaction::messages::{Part, Subject};

use crate::concurrency::ConcurrencyManager;

/// The coordinator has long repeated its Finish by then.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A Finish that is not answered yet.
struct ChainLink {
    sender: (NodeId, Subject),
    /// The data keys that it has filled for blocked clients.
    keys: Vec<Bytes>,
    since: Time,
}

/// The answers to Finish that wait for the next client of a chain.
#[derive(Default)]
pub(super) struct Chains {
    links: Vec<ChainLink>,
}

impl Chains {
    /// Holds the answer to a Finish back while these keys are locked.
    pub(super) fn push(&mut self, now: Time, sender: (NodeId, Subject), keys: Vec<Bytes>) {
        self.links.push(ChainLink { sender, keys, since: now });
    }

    /// The senders that get their answers now.
    pub(super) fn take_ended(&mut self, now: Time, concurrency: &ConcurrencyManager) -> Vec<(NodeId, Subject)> {
        let has_ended = |link: &mut ChainLink| {
            now.since(link.since) >= WAIT_MAX || !link.keys.iter().any(|key| concurrency.is_locked(key))
        };
        self.links.extract_if(.., has_ended).map(|link| link.sender).collect()
    }
}

/// The keys at which a part continues a chain.
pub(super) fn chained_keys(part: &Part, concurrency: &ConcurrencyManager) -> Vec<Bytes> {
    // A home has served its own clients.
    if !part.has_woken || !part.guests.is_empty() || concurrency.blocked().is_empty() {
        return Vec::new();
    }
    let filled = part.changes.iter().filter(|change| change.record.is_some()).map(|change| &change.key);
    // A client that has its turn already may be waiting for this one.
    filled.filter(|key| concurrency.would_wake(key) && !part.served.contains(key)).cloned().collect()
}
