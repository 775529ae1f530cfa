//! Makes a chain of BLMOVEs look atomic to the client whose push sets it off.
//!
//! Suppose that one client is blocked in `BLMOVE a b` and a second in `BLMOVE b c`. A client that pushes to `a` must not find its element
//! in `b` afterwards. But if a cross-range transaction moves the element to `b`, the second client is served only after the commit.
//!
//! So the leader of the range with `b` delays acknowledging the commit message (Finish) until it has served the second client, and the
//! reply to the push waits for that acknowledgement. A resent commit message is acknowledged at once.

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

/// Returns the keys on which serving one blocked client wakes further clients in this range. For example, a woken BLMOVE may push to a list
/// that a BLPOP waits for.
pub(super) fn keys_with_further_waiters(part: &Part, concurrency: &ConcurrencyManager) -> Vec<Bytes> {
    // If this range forwarded requests to the transaction, then the transaction has already served the clients blocked here.
    if !part.has_woken || !part.forwarded_requests.is_empty() || concurrency.blocked_clients().is_empty() {
        return Vec::new();
    }
    let filled = part.changes.iter().filter(|change| change.record.is_some()).map(|change| &change.key);
    // Skip a key if one of its blocked clients is already woken, because that client may be waiting for this transaction.
    filled.filter(|key| concurrency.would_wake_blocked_client(key) && !part.served.contains(key)).cloned().collect()
}
