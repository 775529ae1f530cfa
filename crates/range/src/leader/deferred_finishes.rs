//! Delays the acknowledgement of a commit message (Finish) when BLMOVEs form a chain. In such a chain, a transaction serves one blocked
//! BLMOVE, and the element that this BLMOVE pushes wakes a second blocked client in this range.
//!
//! The second client is served only after the commit. The client that pushed the element must not see the element in an intermediate list,
//! so its reply waits for the acknowledgement. The leader acknowledges only once the second client has been served. A repeated Finish is
//! answered at once.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_transaction::messages::{Part, Subject};

use crate::concurrency::ConcurrencyManager;

/// The longest delay of a commit's acknowledgement. The coordinator has long since resent its Finish message by then.
const ACK_DELAY_MAX: Duration = Duration::from_secs(1);

/// A commit message (Finish) whose acknowledgement is delayed.
struct DeferredCommitAck {
    sender: (NodeId, Subject),
    /// The keys that the transaction has pushed to and that blocked clients wait for.
    keys: Vec<Bytes>,
    since: Time,
}

/// The commit acknowledgements that wait until the clients woken by the commit are served.
#[derive(Default)]
pub(super) struct DeferredCommitAcks {
    links: Vec<DeferredCommitAck>,
}

impl DeferredCommitAcks {
    /// Delays the acknowledgement of a commit until `keys` are unlocked, or until `ACK_DELAY_MAX` has passed.
    pub(super) fn push(&mut self, now: Time, sender: (NodeId, Subject), keys: Vec<Bytes>) {
        self.links.push(DeferredCommitAck { sender, keys, since: now });
    }

    /// Removes and returns the commits that can be acknowledged now: their keys are unlocked, or `ACK_DELAY_MAX` has passed.
    pub(super) fn take_ready(&mut self, now: Time, concurrency: &ConcurrencyManager) -> Vec<(NodeId, Subject)> {
        let has_ended = |link: &mut DeferredCommitAck| {
            now.since(link.since) >= ACK_DELAY_MAX || !link.keys.iter().any(|key| concurrency.is_locked(key))
        };
        self.links.extract_if(.., has_ended).map(|link| link.sender).collect()
    }
}

/// Returns the keys through which a transaction continues a chain of wakeups. These are the keys that it pushes to and that further clients
/// are blocked on in this range. The list is empty unless the transaction has itself served a blocked client, such as a BLMOVE.
pub(super) fn chained_wakeup_keys(part: &Part, concurrency: &ConcurrencyManager) -> Vec<Bytes> {
    // If this range forwarded requests to the transaction, then the transaction has already served the clients blocked here.
    if !part.has_woken || !part.forwarded_requests.is_empty() || concurrency.blocked_clients().is_empty() {
        return Vec::new();
    }
    let filled = part.changes.iter().filter(|change| change.record.is_some()).map(|change| &change.key);
    // Skip a key if one of its blocked clients is already woken, because that client may be waiting for this transaction.
    filled.filter(|key| concurrency.would_wake(key) && !part.served.contains(key)).cloned().collect()
}
