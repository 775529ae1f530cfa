//! [`BlockedRequests`]: blocking commands on keys of several ranges, which were forwarded to this node because it leads their home range.
//!
//! Each command is a transaction that is registered as a blocked client in all these ranges, so any of their leaders can wake it. But that takes
//! several commits, so the leaders redirect writes of these keys here. The batch that pushes to a key then serves the blocked client too. It
//! *borrows* the client's transaction, which gets no input until the batch's outcome is known.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_storage::RangeId;
use dstore_transaction::messages::TransactionName;
use dstore_transaction::{Member, Waiter, Waiters, awaited_keys};
use dstore_wire::{Command, LaneId, Origin};

use super::Coordinator;
use super::clients::{ActiveTransaction, BatchClient};
use super::queue::QueueId;
use crate::cache::RangeCache;

/// With this many clients blocked on each of its keys, a new blocking command will get no element soon.
const LONG_QUEUE: usize = 8;

/// How long a blocking command behind a long queue waits for other requests that could share its batch.
const PATIENCE: Duration = Duration::from_millis(20);

/// The transactions of forwarded blocking commands, indexed by key and by connection.
#[derive(Debug, Default)]
pub(super) struct BlockedRequests {
    /// For each home range and data key: the arrival time and the transaction of each blocked command.
    by_key: BTreeMap<RangeId, BTreeMap<Bytes, BTreeSet<(Time, TransactionName)>>>,
    /// The name of the latest transaction of each lane.
    by_lane: BTreeMap<(NodeId, LaneId), TransactionName>,
    /// The transactions that are suspended while a batch commits their pops, keyed by that batch.
    borrowed: BTreeMap<TransactionName, Vec<(TransactionName, ActiveTransaction)>>,
}

impl BlockedRequests {
    fn add(&mut self, name: TransactionName, transaction: &ActiveTransaction) {
        let Some((home, Member { request, .. })) = transaction.forwarded() else { return };
        self.by_lane.insert((request.origin.node, request.origin.lane), name);
        for key in request.batch.commands().flat_map(awaited_keys) {
            self.by_key.entry(home).or_default().entry(key).or_default().insert((request.batch.items[0].arrived, name));
        }
    }

    pub(super) fn remove(&mut self, name: TransactionName, transaction: &ActiveTransaction) {
        let Some((home, Member { request, .. })) = transaction.forwarded() else { return };
        let lane = (request.origin.node, request.origin.lane);
        if self.by_lane.get(&lane) == Some(&name) {
            self.by_lane.remove(&lane);
        }
        let Some(queues) = self.by_key.get_mut(&home) else { return };
        for key in request.batch.commands().flat_map(awaited_keys) {
            if queues
                .get_mut(&key)
                .is_some_and(|queue| queue.remove(&(request.batch.items[0].arrived, name)) && queue.is_empty())
            {
                queues.remove(&key);
            }
        }
        if queues.is_empty() {
            self.by_key.remove(&home);
        }
    }

    /// How long a new blocking command may wait for its first batch.
    pub(super) fn patience(&self, home: RangeId, command: &Command) -> Duration {
        let waiting = |key: &Bytes| self.by_key.get(&home).and_then(|keys| keys.get(key)).map_or(0, BTreeSet::len);
        if awaited_keys(command).iter().map(waiting).min() >= Some(LONG_QUEUE) { PATIENCE } else { Duration::ZERO }
    }

    /// The transaction of the blocking command that was forwarded for this node and lane.
    pub(super) fn name_of(&self, node: NodeId, lane: LaneId) -> Option<TransactionName> {
        self.by_lane.get(&(node, lane)).copied()
    }
}

impl Coordinator {
    /// Whether any command that was forwarded to this home range is blocked here.
    pub(crate) fn has_blocked_forwarded(&self, home: RangeId) -> bool {
        self.blocked.by_key.contains_key(&home)
    }

    /// The forwarded commands that are blocked on a data key, if there are any.
    pub(crate) fn waiters(&self, home: RangeId, data_key: &[u8]) -> Option<Waiters> {
        // Skip a client that is taking an element offered by a leader. If it kept batches from serving the clients behind it,
        // the leader would have to offer their elements too, and so on.
        let is_queued = |name: &TransactionName| !self.transactions.get(name).is_some_and(ActiveTransaction::is_taking);
        let queue = self.blocked.by_key.get(&home)?.get(data_key)?.iter().map(|(_, name)| *name).filter(is_queued);
        Some(Waiters::of(queue.map(|name| self.waiter(home, name))))
    }

    /// The blocked client of transaction `name`, if it was forwarded to `home` and a batch may serve it now.
    pub(crate) fn waiter(&self, home: RangeId, name: TransactionName) -> Option<Waiter> {
        let (own, member) = self.transactions.get(&name).filter(|it| it.may_be_served())?.forwarded()?;
        (own == home).then_some(Waiter { member, transaction: Some(name) })
    }

    /// Ends the wait of each forwarded command whose ticket (the leader's permission to commit it) is no longer valid.
    pub(crate) fn check_tickets(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        mut is_valid: impl FnMut(RangeId, &Member) -> bool,
    ) {
        let forwarded_requests =
            self.transactions.iter().filter_map(|(name, transaction)| Some((*name, transaction.forwarded()?)));
        for name in Vec::from_iter(
            forwarded_requests.filter(|(_, (home, forwarded))| !is_valid(*home, forwarded)).map(|(name, _)| name),
        ) {
            self.with(now, ranges, name, ActiveTransaction::dismiss);
        }
    }

    /// Ends the wait of the command that `origin` has forwarded, because its commit ticket has just become invalid.
    #[inline]
    pub(crate) fn dismiss(&mut self, now: Time, ranges: &mut RangeCache, origin: Origin) {
        let is_its = |name: &TransactionName| {
            self.transactions
                .get(name)
                .and_then(ActiveTransaction::forwarded)
                .is_some_and(|(_, it)| it.request.origin == origin)
        };
        if let Some(name) = self.blocked.name_of(origin.node, origin.lane).filter(is_its) {
            self.with(now, ranges, name, ActiveTransaction::dismiss);
        }
    }

    /// Suspends the transactions of the blocked clients that a batch has served. The caller has checked that they still wait.
    pub(super) fn borrow(&mut self, batch: TransactionName, woken: &[Waiter]) {
        for name in woken.iter().filter_map(|woken| woken.transaction) {
            if let Some(transaction) = self.transactions.remove(&name) {
                mark!(GuestServedInBatch);
                self.timers.remove(&(transaction.timer(), name));
                self.blocked.borrowed.entry(batch).or_default().push((name, transaction));
            }
        }
    }

    /// After a batch, ends or resumes the transactions that it had suspended. Its blocking commands that found no data begin to wait.
    pub(super) fn settle_blocked(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        batch: TransactionName,
        client: &mut BatchClient,
    ) {
        for (name, transaction) in self.blocked.borrowed.remove(&batch).unwrap_or_default() {
            let event = match transaction.forwarded() {
                _ if client.woken.is_empty() => ActiveTransaction::end,
                Some((_, forwarded)) if client.has_dismissed(&forwarded) => ActiveTransaction::dismiss,
                _ => ActiveTransaction::resume_wait,
            };
            self.transactions.insert(name, transaction);
            self.with(now, ranges, name, event);
        }
        let Some(home) = client.queue.and_then(QueueId::home) else { return };
        for (member, nothing) in client.blocked.drain(..) {
            // An earlier copy of the request has lost its ticket.
            self.dismiss(now, ranges, member.inner.request.origin);
            let name = self.batches.next_name();
            let transaction = ActiveTransaction::of_blocked(name, home, member, nothing);
            self.blocked.add(name, &transaction);
            self.transactions.insert(name, transaction);
            self.with(now, ranges, name, ActiveTransaction::begin_wait);
        }
    }
}
