//! [`BlockedRequests`]: tracks blocking commands, such as BLPOP, whose keys lie in several ranges. Each was forwarded to this node because
//! it leads one of those ranges, the command's *home* range.
//!
//! Each command has a transaction that waits in all its ranges, so any of their leaders can wake it. But a push followed by a separate pop
//! takes several commits. So the leaders redirect writes of the awaited keys to this node, where one batched transaction does both the push
//! and the pop. Until that batch's outcome is known, the blocked command's own transaction is suspended, so that it cannot pop too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_storage::RangeId;
use dstore_transaction::messages::TransactionName;
use dstore_transaction::{Member, Waiter, Waiters, awaited_keys};
use dstore_wire::{LaneId, Origin};

use super::Coordinator;
use super::clients::{ActiveTransaction, BatchClient};
use super::queue::QueueId;
use crate::cache::RangeCache;

/// The blocking commands, such as BLPOP, that were forwarded to this node. Finds their transactions by key or by client connection.
#[derive(Debug, Default)]
pub(super) struct BlockedRequests {
    /// The blocked commands in arrival order, indexed by the range that they were forwarded to, and then by the key that they wait for.
    by_key: BTreeMap<RangeId, BTreeMap<Bytes, BTreeSet<(Time, TransactionName)>>>,
    /// The latest transaction of each client connection, keyed by the client's node and the connection's `LaneId` on that node.
    by_lane: BTreeMap<(NodeId, LaneId), TransactionName>,
    /// The transactions of blocked clients for which a batch has popped an element, keyed by that batch. They are suspended while the batch
    /// commits.
    suspended: BTreeMap<TransactionName, Vec<(TransactionName, ActiveTransaction)>>,
}

impl BlockedRequests {
    fn add(&mut self, name: TransactionName, transaction: &ActiveTransaction) {
        let Some((home, Member { request, .. })) = transaction.forwarded_request() else { return };
        self.by_lane.insert((request.origin.node, request.origin.lane), name);
        for key in request.batch.commands().flat_map(awaited_keys) {
            self.by_key.entry(home).or_default().entry(key).or_default().insert((request.batch.items[0].arrived, name));
        }
    }

    pub(super) fn remove(&mut self, name: TransactionName, transaction: &ActiveTransaction) {
        let Some((home, Member { request, .. })) = transaction.forwarded_request() else { return };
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

    /// The transaction of the blocking command that this client connection has forwarded.
    pub(super) fn transaction_for_connection(&self, node: NodeId, lane: LaneId) -> Option<TransactionName> {
        self.by_lane.get(&(node, lane)).copied()
    }
}

impl Coordinator {
    /// Whether any command that was forwarded to the range `home` is blocked here.
    pub(crate) fn has_blocked_forwarded_request(&self, home: RangeId) -> bool {
        self.blocked.by_key.contains_key(&home)
    }

    /// Returns the clients that are blocked on `data_key` and whose commands were forwarded to the range `home`, in arrival order.
    pub(crate) fn waiters(&self, home: RangeId, data_key: &[u8]) -> Option<Waiters> {
        // Skip a woken client that is already popping its element, so that one transaction can still serve all the clients queued behind
        // it. Otherwise the leader would have to wake them one by one.
        let is_queued = |name: &TransactionName| {
            !self.transactions.get(name).is_some_and(ActiveTransaction::is_popping_after_wakeup)
        };
        let queue = self.blocked.by_key.get(&home)?.get(data_key)?.iter().map(|(_, name)| *name).filter(is_queued);
        Some(Waiters::of(queue.map(|name| self.waiter(home, name))))
    }

    /// The blocked client of transaction `name`, if it was forwarded to `home` and a batch may serve it now.
    pub(crate) fn waiter(&self, home: RangeId, name: TransactionName) -> Option<Waiter> {
        let (own, member) =
            self.transactions.get(&name).filter(|it| it.may_be_served_by_batch())?.forwarded_request()?;
        (own == home).then_some(Waiter { member, transaction: Some(name) })
    }

    /// Cancels the forwarded blocking commands that may no longer commit. Each needs permission from the leader that it was forwarded to,
    /// and `is_valid` says whether that permission still holds.
    pub(crate) fn cancel_revoked_requests(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        mut is_valid: impl FnMut(RangeId, &Member) -> bool,
    ) {
        let forwarded_requests =
            self.transactions.iter().filter_map(|(name, transaction)| Some((*name, transaction.forwarded_request()?)));
        for name in Vec::from_iter(
            forwarded_requests.filter(|(_, (home, forwarded))| !is_valid(*home, forwarded)).map(|(name, _)| name),
        ) {
            self.drive_transaction(now, ranges, name, ActiveTransaction::cancel_forwarded_request);
        }
    }

    /// Ends the forwarded blocking command of connection `origin`, because the leader has revoked the permission to commit it.
    #[inline]
    pub(crate) fn cancel_forwarded_request(&mut self, now: Time, ranges: &mut RangeCache, origin: Origin) {
        let is_from_client = |name: &TransactionName| {
            self.transactions
                .get(name)
                .and_then(ActiveTransaction::forwarded_request)
                .is_some_and(|(_, it)| it.request.origin == origin)
        };
        if let Some(name) = self.blocked.transaction_for_connection(origin.node, origin.lane).filter(is_from_client) {
            self.drive_transaction(now, ranges, name, ActiveTransaction::cancel_forwarded_request);
        }
    }

    /// Suspends the transactions of the blocked clients for which `batch` has popped elements, until the batch's outcome is known. The
    /// caller must have checked that these clients are still blocked.
    pub(super) fn suspend_served_waiters(&mut self, batch: TransactionName, woken: &[Waiter]) {
        for name in woken.iter().filter_map(|woken| woken.transaction) {
            if let Some(transaction) = self.transactions.remove(&name) {
                mark!(GuestServedInBatch);
                self.timers.remove(&(transaction.next_timeout_at(), name));
                self.blocked.suspended.entry(batch).or_default().push((name, transaction));
            }
        }
    }

    /// Updates the blocked clients after a batched transaction has ended. The clients that it popped elements for are finished if it
    /// committed; otherwise they wait again or are cancelled. Blocking commands that ran in the batch and found no data begin to wait.
    pub(super) fn resolve_blocked_after_batch(
        &mut self,
        now: Time,
        ranges: &mut RangeCache,
        batch: TransactionName,
        client: &mut BatchClient,
    ) {
        for (name, transaction) in self.blocked.suspended.remove(&batch).unwrap_or_default() {
            let event = match transaction.forwarded_request() {
                _ if client.woken.is_empty() => ActiveTransaction::end,
                Some((_, forwarded)) if client.has_revoked_ticket(&forwarded) => {
                    ActiveTransaction::cancel_forwarded_request
                }
                _ => ActiveTransaction::resume_wait,
            };
            self.transactions.insert(name, transaction);
            self.drive_transaction(now, ranges, name, event);
        }
        let Some(home) = client.queue.and_then(QueueId::contended_range) else { return };
        for (member, nothing) in client.blocked.drain(..) {
            // If this request was resent, its earlier copy can no longer commit, so cancel that copy.
            self.cancel_forwarded_request(now, ranges, member.inner.request.origin);
            let name = self.batches.next_transaction_name();
            let transaction = ActiveTransaction::for_blocked_command(name, home, member, nothing);
            self.blocked.add(name, &transaction);
            self.transactions.insert(name, transaction);
            self.drive_transaction(now, ranges, name, ActiveTransaction::begin_wait);
        }
    }
}
