//! [`Recorder`]: the requests and answers of all clients as one history.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::Jobs;
use super::sightings::Sightings;
use crate::checker::{History, MicroOp, Outcome, Token, Transaction};
use crate::network::StreamId;
use crate::time::Moment;

/// The index of a transaction in the history.
pub(super) type TransactionId = usize;

/// The growing history.
#[derive(Debug, Default)]
pub struct Recorder {
    /// When each message was published, by the name of its connection and its number.
    pub(super) published: BTreeMap<(u64, u64), Moment>,
    history: History,
    /// The actions of workers.
    pub jobs: Jobs,
    /// The writes and observations of watchers.
    pub sightings: Sightings,
    pub(crate) availability: crate::availability::Availability,
    pub(super) polls: super::poller::Polls,
    pub(super) revocations: super::warden::Revocations,
    pub(super) contest: super::contender::Contest,
    pub(crate) retries: super::retrier::Retries,
    pub(crate) archive: super::archiver::Archive,
    pub(crate) dates: super::timer::Dates,
    /// The highest acknowledged value of the searchers' counter. None if clients may clear its database.
    pub(crate) ticks: Option<i64>,
    pub(crate) list_searches: super::seeker::ListSearches,
    /// The stream of each connection.
    pub(crate) streams: BTreeMap<u64, StreamId>,
    tokens: Token,
    connections: u64,
    /// Answers that the store must never give.
    problems: Vec<String>,
}

impl Recorder {
    /// The history so far.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// A disk was full: commands may have been refused because of that.
    pub fn note_full_disk(&mut self) {
        self.history.disks_were_full = true;
    }

    /// Nodes have refused commands on these streams. A client that did not wait for the answers has not heard which, and the
    /// commands behind a refused one may still run.
    pub(crate) fn note_refusals(&mut self, streams: &BTreeSet<StreamId>) {
        for transaction in self.history.transactions.iter_mut().filter(|one| one.outcome == Outcome::Unknown) {
            transaction.is_conditional |=
                self.streams.get(&transaction.connection).is_some_and(|stream| streams.contains(stream));
        }
    }

    /// Sets the maximum clock error: then deadlines are checked.
    pub fn note_clock_error(&mut self, ms: u64) {
        self.history.clock_error_ms = Some(ms);
    }

    /// Answers that the store must never give.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// Numbers of committed transactions, refused ones, and those with an unknown outcome.
    pub fn counts(&self) -> (usize, usize, usize) {
        let count = |outcome| self.history.transactions.iter().filter(|one| one.outcome == outcome).count();
        (count(Outcome::Committed), count(Outcome::NotExecuted), count(Outcome::Unknown))
    }

    /// Number of operations in all transactions.
    pub fn operations(&self) -> usize {
        self.history.transactions.iter().map(|one| one.ops.len()).sum()
    }

    pub(super) fn token(&mut self) -> Token {
        self.tokens += 1;
        self.tokens
    }

    pub(super) fn connection(&mut self) -> u64 {
        self.connections += 1;
        self.connections
    }

    pub(super) fn problem(&mut self, connection: u64, text: impl std::fmt::Display) {
        self.problems.push(format!("connection {connection}: {text}"));
    }

    /// A command was sent. Its outcome is unknown until the reply arrives.
    pub(super) fn invoke(&mut self, now: Moment, connection: u64, node: u64, ops: Vec<MicroOp>) -> TransactionId {
        self.history.transactions.push(Transaction {
            connection,
            node,
            invoked: now,
            completed: None,
            outcome: Outcome::Unknown,
            ops,
            is_conditional: false,
        });
        self.history.transactions.len() - 1
    }

    /// It may do nothing, since a key is watched.
    pub(super) fn note_conditional(&mut self, id: TransactionId) {
        self.history.transactions[id].is_conditional = true;
    }

    /// It took effect, with these results.
    pub(super) fn commit(&mut self, now: Moment, id: TransactionId, ops: Vec<MicroOp>) {
        let transaction = &mut self.history.transactions[id];
        (transaction.completed, transaction.outcome, transaction.ops) = (Some(now), Outcome::Committed, ops);
    }

    /// It was refused and will never take effect.
    pub(super) fn refuse(&mut self, now: Moment, id: TransactionId) {
        let transaction = &mut self.history.transactions[id];
        (transaction.completed, transaction.outcome) = (Some(now), Outcome::NotExecuted);
    }

    pub(super) fn transaction(&self, id: TransactionId) -> &Transaction {
        &self.history.transactions[id]
    }
}
