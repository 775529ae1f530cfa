//! [`Context`]: the timeouts, outputs and commit state that all transactions of a coordinator share.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::Time;
use dstore_transaction::messages::Id;

use super::commits::Commits;
use super::cross_range_counts::CrossRangeCounts;
use super::outbox::{Outbox, Output};
use crate::cache::RangeCache;
use crate::search::shared_snapshots::SharedSnapshots;
use crate::status::TransactionCounts;

/// The state that all transactions of a coordinator share.
#[derive(Debug, Default)]
pub(super) struct CoordinatorState {
    pub(super) request_timeout: Duration,
    /// If a leader hears nothing about a transaction for this long, it releases the transaction's locks, or begins recovery if the
    /// transaction is prepared.
    pub(super) election_timeout: Duration,
    pub(super) entry_bytes_max: usize,
    pub(super) last_id: Id,
    pub(super) outputs: VecDeque<Output>,
    pub(super) commits: Commits,
    pub(super) counts: TransactionCounts,
    pub(super) crossings: CrossRangeCounts,
    pub(super) shared_snapshots: SharedSnapshots,
    /// Until when batches read the keys of blind writes, because a leader could not.
    pub(super) reads_all_until: Time,
}

/// The coordinator's shared state, the range cache and the current time, borrowed while a transaction handles one event.
pub(super) struct Context<'a> {
    pub(super) now: Time,
    pub(super) request_timeout: Duration,
    pub(super) election_timeout: Duration,
    /// The interval at which unanswered messages are resent and locks are renewed.
    pub(super) interval: Duration,
    pub(super) entry_bytes_max: usize,
    pub(super) outbox: Outbox<'a>,
    pub(super) commits: &'a mut Commits,
    pub(super) counts: &'a mut TransactionCounts,
    pub(super) crossings: &'a mut CrossRangeCounts,
    pub(super) shared_snapshots: &'a mut SharedSnapshots,
    pub(super) reads_all_until: &'a mut Time,
}

impl Context<'_> {
    /// The time that the timeouts of batches and commits get in addition while votes are slow. It is usually zero.
    pub(super) fn timeout_extension(&self) -> Duration {
        self.commits.vote_latency.timeout_extension(self.now, self.interval, self.election_timeout)
    }

    /// Whether votes take so long that timeouts are extended.
    pub(super) fn are_votes_slow(&self) -> bool {
        !self.timeout_extension().is_zero()
    }
}

impl CoordinatorState {
    /// The interval at which unanswered messages are resent and locks are renewed.
    pub(super) fn retry_interval(&self) -> Duration {
        self.election_timeout / 4
    }

    pub(super) fn outbox<'a>(&'a mut self, ranges: &'a mut RangeCache) -> Outbox<'a> {
        Outbox { ranges, last_id: &mut self.last_id, outputs: &mut self.outputs }
    }

    pub(super) fn context<'a>(&'a mut self, now: Time, ranges: &'a mut RangeCache) -> Context<'a> {
        Context {
            now,
            request_timeout: self.request_timeout,
            election_timeout: self.election_timeout,
            interval: self.retry_interval(),
            entry_bytes_max: self.entry_bytes_max,
            outbox: Outbox { ranges, last_id: &mut self.last_id, outputs: &mut self.outputs },
            commits: &mut self.commits,
            counts: &mut self.counts,
            crossings: &mut self.crossings,
            shared_snapshots: &mut self.shared_snapshots,
            reads_all_until: &mut self.reads_all_until,
        }
    }
}
