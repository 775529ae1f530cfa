//! Chains of blocked moves: a transaction serves a BLMOVE, and so fills a key that a client of another range waits for.
//!
//! That client is served only after the Finish. The client that has pushed the element must not see it on its way, so it waits for
//! the Finish, and the leader answers that only when the next client has had its turn. A repeated Finish is answered at once.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_storage::Engine;
use dstore_transaction::messages::{Part, Subject, Verdict};
use dstore_wire::Now;

use super::Leader;
use super::steps::Response;
use crate::replica::Replica;

/// The coordinator has long repeated its Finish by then.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A Finish that is not answered yet.
pub(super) struct ChainLink {
    sender: (NodeId, Subject),
    /// The data keys that it has filled for blocked clients.
    keys: Vec<Bytes>,
    since: Time,
}

impl Leader {
    /// The keys at which a part continues a chain.
    pub(super) fn chained_keys(&self, part: &Part) -> Vec<Bytes> {
        // A home has served its own clients.
        if !part.has_woken || !part.guests.is_empty() || self.blocked.is_empty() {
            return Vec::new();
        }
        let filled = part.changes.iter().filter(|change| change.record.is_some()).map(|change| &change.key);
        // A client that has its turn already may be waiting for this one.
        filled
            .filter(|key| !self.locks.has_turn(key))
            .filter(|key| self.blocked.next(key, None).is_some() && !part.served.contains(key))
            .cloned()
            .collect()
    }

    /// Holds the answer to a Finish back while these keys are locked.
    pub(super) fn await_chain(&mut self, now: Now, sender: (NodeId, Subject), keys: Vec<Bytes>) -> Response {
        self.chains.push(ChainLink { sender, keys, since: now.mono });
        Response::Nothing
    }

    /// Sends the answers whose keys are free.
    pub(super) fn end_chains(&mut self, now: Now, replica: &Replica<impl Engine>) {
        let has_ended = |link: &mut ChainLink| {
            now.mono.since(link.since) >= WAIT_MAX || !link.keys.iter().any(|key| self.locks.has(key))
        };
        for link in Vec::from_iter(self.chains.extract_if(.., has_ended)) {
            self.answer_after_commit(now, link.sender, Verdict::Finished(()), true, replica);
        }
    }
}
