//! [`RoundWaiters`]: the answers to coordinators, and the requests of the node, that wait for a round of heartbeats to confirm this leader.
//!
//! Each waiter has asked Raft for a read with its token. All reads of a turn share one round.

use std::collections::BTreeMap;

use dstore_raft::NodeId;
use dstore_transaction::messages::{Answer, Verdict};

use crate::job::Token;
use crate::output::Output;

#[derive(Debug)]
pub(crate) enum RoundWaiter {
    /// The answer to a transaction step that only reads, and the node of its coordinator.
    Answer(NodeId, Box<Answer>),
    /// A request of the node, with its ticket.
    Node(u64),
}

/// The waiters of one range, by the id of their Raft read.
#[derive(Debug, Default)]
pub(crate) struct RoundWaiters(BTreeMap<Token, RoundWaiter>);

impl RoundWaiters {
    pub(crate) fn insert(&mut self, token: Token, waiter: RoundWaiter) {
        self.0.insert(token, waiter);
    }

    /// Raft has released the read with this token, or dropped it. Returns the output for its waiter, if that is one of these.
    pub(crate) fn finish(&mut self, token: Token, is_confirmed: bool) -> Option<Output> {
        Some(match self.0.remove(&token)? {
            RoundWaiter::Answer(to, answer) if is_confirmed => Output::Answer(to, answer),
            RoundWaiter::Answer(to, answer) => {
                Output::Answer(to, Box::new(Answer::new(answer.subject, Verdict::NotLeader(()))))
            }
            RoundWaiter::Node(ticket) => Output::RoundEnded { ticket, is_confirmed },
        })
    }

    /// The outputs for all waiters, when the replica closes.
    pub(crate) fn drop_all(&mut self) -> Vec<Output> {
        let tokens = Vec::from_iter(self.0.keys().copied());
        tokens.into_iter().filter_map(|token| self.finish(token, false)).collect()
    }
}
