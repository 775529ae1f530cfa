//! Chains of blocked moves: a transaction serves a BLMOVE, and so fills a key that a client of another range waits for.
//!
//! The second client is served only after the transaction's Finish. The client that pushed the element must not see it in an
//! intermediate list, so it waits for the answer to the Finish. The leader delays that answer until the second client has had its
//! turn. A repeated Finish is answered at once.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_transaction::messages::{Part, Subject};

use crate::concurrency::ConcurrencyManager;

/// The longest delay of an answer to Finish. The coordinator has long since retried its Finish by then.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A Finish that is not answered yet.
struct ChainLink {
    sender: (NodeId, Subject),
    /// The data keys that the transaction has filled and that blocked clients wait for.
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

    /// Removes and returns the senders whose Finish can be answered now: its keys are unlocked, or `WAIT_MAX` has passed.
    pub(super) fn take_ended(&mut self, now: Time, concurrency: &ConcurrencyManager) -> Vec<(NodeId, Subject)> {
        let has_ended = |link: &mut ChainLink| {
            now.since(link.since) >= WAIT_MAX || !link.keys.iter().any(|key| concurrency.is_locked(key))
        };
        self.links.extract_if(.., has_ended).map(|link| link.sender).collect()
    }
}

/// The keys at which a transaction that has served a blocked client wakes another one in this range.
pub(super) fn chained_keys(part: &Part, concurrency: &ConcurrencyManager) -> Vec<Bytes> {
    // A part with forwarded requests is in their home range, whose blocked clients the transaction has already served.
    if !part.has_woken || !part.forwarded_requests.is_empty() || concurrency.blocked().is_empty() {
        return Vec::new();
    }
    let filled = part.changes.iter().filter(|change| change.record.is_some()).map(|change| &change.key);
    // Skip keys with a client that is already woken: that client may be waiting for this transaction.
    filled.filter(|key| concurrency.would_wake(key) && !part.served.contains(key)).cloned().collect()
}
