//! The drivers of a [`Transaction`], also called its *clients*, with one type for each kind of request. A driver handles the transaction's
//! [`Event`]s, picks the next step, and sends the replies.
//!
//! [`UnbatchedClient`] has the default reaction to each event. The other drivers of a single request, such as a blocking command or a
//! search, handle only the events that they treat differently, and delegate the rest to it.

mod batch;
mod blocking;
mod feed;
mod search;
mod shared_snapshot;
mod single;
mod waits;

pub(super) use self::batch::{BatchClient, BatchFailure, BatchMember};
use std::sync::Arc;
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::Member;
use dstore_transaction::messages::TransactionName;
use dstore_wire::{Batch, Done, Request};

use self::blocking::BlockingClient;
use self::feed::FeedClient;
use self::search::{SearchClient, may_run_search_command};
pub(super) use self::shared_snapshot::SnapshotClient;
use self::single::UnbatchedClient;
use super::commits::Commits;
use super::context::Context;
use super::locking::{BatchLocks, TransactionLocks};
use super::queue::QueueId;
use super::transaction::{Event, Transaction};
use crate::cache::RangeCache;
use crate::evaluation::{SharedSnapshot, is_restore_point_request};
use crate::status::OpenTransaction;

#[derive(Debug)]
enum TransactionDriver {
    Single(UnbatchedClient),
    Batch(BatchClient),
    Blocking(BlockingClient),
    Feed(FeedClient),
    Search(SearchClient),
    SharedSnapshot(SnapshotClient),
    /// `KV.BACKUP POINT`, which finds a consistent log position in every range. It counts as a read of all keys.
    Point(UnbatchedClient),
}

/// A running transaction, together with the logic for the kind of request that it serves.
#[derive(Debug)]
pub(super) struct ActiveTransaction {
    pub(super) transaction: Transaction,
    client: TransactionDriver,
    /// When this transaction last recorded its waiting time in the latency breakdowns of its requests. `FAR_FUTURE` until the transaction
    /// starts.
    noted_until: Time,
    /// Whether a participant's leader has changed while votes are outstanding. The new leader answers only when it is
    /// asked again.
    has_lost_leader: bool,
}

impl ActiveTransaction {
    fn new(transaction: Transaction, client: TransactionDriver) -> ActiveTransaction {
        ActiveTransaction { transaction, client, noted_until: Time::FAR_FUTURE, has_lost_leader: false }
    }

    /// Creates the transaction for a local client's request that is not batched with other requests.
    pub(super) fn for_unbatched_request(member: BatchMember) -> ActiveTransaction {
        let name = TransactionName::Lane(member.inner.request.origin.lane);
        ActiveTransaction::for_request(name, member, |single, timeout| match &single.request.batch.items[0].work {
            work if crate::evaluation::feed_cursor(work).is_some() => {
                TransactionDriver::Feed(FeedClient::new(BlockingClient::new(single, timeout)))
            }
            _ if timeout.is_some() => TransactionDriver::Blocking(BlockingClient::new(single, timeout)),
            _ if is_restore_point_request(&single.request.batch) => TransactionDriver::Point(single),
            work if may_run_search_command(work) => TransactionDriver::Search(SearchClient::new(single)),
            _ => TransactionDriver::Single(single),
        })
    }

    /// The transaction for a forwarded blocking command whose first, batched attempt found no data.
    pub(super) fn for_blocked_command(
        name: TransactionName,
        home: RangeId,
        member: BatchMember,
        nothing: Done,
    ) -> ActiveTransaction {
        let forwarded = member.inner.ticket.map(|ticket| (home, ticket));
        ActiveTransaction::for_request(name, member, |single, timeout| {
            TransactionDriver::Blocking(
                BlockingClient::new(single, timeout).continue_from_batch_attempt(forwarded, nothing),
            )
        })
    }

    /// Creates the transaction for one request. `client` builds its `TransactionDriver`, and is given the command's timeout if it is a
    /// blocking command.
    fn for_request(
        name: TransactionName,
        member: BatchMember,
        client: impl FnOnce(UnbatchedClient, Option<Duration>) -> TransactionDriver,
    ) -> ActiveTransaction {
        let BatchMember { inner: Member { request, .. }, deadline, is_long, .. } = member;
        let timeout = request
            .batch
            .waiting_command()
            .and_then(|it| dstore_kv::Wait::of(it.spec, &it.args))
            .map(|wait| wait.timeout);
        let transaction = Transaction::new(
            request.batch.clone(),
            TransactionLocks::new(name),
            deadline + timeout.unwrap_or_default(),
        );
        ActiveTransaction::new(transaction, client(UnbatchedClient { request, is_long }, timeout))
    }

    /// Creates a transaction that makes one attempt to run `members` as a batch. `members` must not be empty.
    pub(super) fn for_batch(
        now: Time,
        name: TransactionName,
        members: Vec<BatchMember>,
        queue: Option<QueueId>,
        locks: BatchLocks,
    ) -> ActiveTransaction {
        let deadline = members.iter().map(|member| member.deadline).max().unwrap_or(now);
        let transaction = Transaction::new(
            members[0].inner.request.batch.clone(),
            TransactionLocks::for_batch(name, locks),
            deadline,
        );
        ActiveTransaction::new(transaction, TransactionDriver::Batch(BatchClient::new(now, members, queue)))
    }

    /// Creates the transaction that takes one consistent snapshot of several ranges, for searches to share. `work` holds the commands of
    /// the first search that waits for the snapshot.
    pub(super) fn for_shared_snapshot(
        name: TransactionName,
        snapshot: Arc<SharedSnapshot>,
        work: Arc<Batch>,
        deadline: Time,
    ) -> ActiveTransaction {
        let transaction = Transaction::new(work, TransactionLocks::new(name), deadline);
        ActiveTransaction::new(transaction, TransactionDriver::SharedSnapshot(SnapshotClient::new(snapshot)))
    }

    pub(super) fn snapshot_client(&self) -> Option<&SnapshotClient> {
        if let TransactionDriver::SharedSnapshot(snapshot) = &self.client { Some(snapshot) } else { None }
    }

    /// Resumes a search that waits for a snapshot of several ranges, after taking that snapshot has succeeded or failed.
    pub(super) fn handle_shared_snapshot(&mut self, ended: &SnapshotClient, context: &mut Context<'_>) {
        if let TransactionDriver::Search(search) = &mut self.client {
            search.handle_shared_snapshot(ended, &mut self.transaction, context);
        }
    }

    /// Passes each of the transaction's events to the handler for its kind of request, until no event is left.
    pub(super) fn handle_events(&mut self, context: &mut Context<'_>) {
        let transaction = &mut self.transaction;
        while let Some(event) = transaction.poll_event() {
            match &mut self.client {
                // A local replica lags, so fail `KV.BACKUP POINT`: each retry would lock all keys again, and the backup tool can ask
                // another node.
                TransactionDriver::Point(_) if matches!(event, Event::Lagged) => {
                    transaction.fail("TRYAGAIN this node does not have all data yet")
                }
                TransactionDriver::Single(client) | TransactionDriver::Point(client) => {
                    client.handle(event, transaction, context)
                }
                TransactionDriver::Batch(client) => client.handle(event, transaction, context),
                TransactionDriver::Blocking(client) => client.handle(event, transaction, context),
                TransactionDriver::Feed(client) => client.handle(event, transaction, context),
                TransactionDriver::Search(client) => client.handle(event, transaction, context),
                TransactionDriver::SharedSnapshot(client) => client.handle(event, transaction, context),
            }
        }
    }

    /// When [`ActiveTransaction::handle_timeout`] is due.
    pub(super) fn next_timeout_at(&self) -> Time {
        match &self.client {
            TransactionDriver::Blocking(blocking) | TransactionDriver::Feed(FeedClient { blocking, .. })
                if self.transaction.is_idle() && !self.is_catching_up() =>
            {
                blocking.next_renewal_or_timeout(self.transaction.timer)
            }
            _ => self.transaction.timer,
        }
    }

    pub(super) fn handle_timeout(&mut self, context: &mut Context<'_>) {
        match &mut self.client {
            // Break up a slow batch: all its requests may be waiting for a range that only one of them needs.
            TransactionDriver::Batch(batch) if !self.transaction.is_voting() && batch.is_slow(context) => {
                batch.abort_attempt(BatchFailure::RunUnbatched, &mut self.transaction, context)
            }
            _ => self.transaction.handle_timeout(context),
        }
    }

    /// Whether the transaction or its driver waits for a local replica to apply more entries.
    pub(super) fn is_catching_up(&self) -> bool {
        self.transaction.awaits_local_replica()
            || matches!(&self.client, TransactionDriver::Feed(feed) if feed.is_catching_up(&self.transaction))
    }

    /// Ends the transaction without replying to its client.
    pub(super) fn end(&mut self, context: &mut Context<'_>) {
        self.transaction.end(context);
    }

    pub(super) fn batch(&self) -> Option<&BatchClient> {
        if let TransactionDriver::Batch(batch) = &self.client { Some(batch) } else { None }
    }

    pub(super) fn batch_client_mut(&mut self) -> Option<&mut BatchClient> {
        if let TransactionDriver::Batch(batch) = &mut self.client { Some(batch) } else { None }
    }

    pub(super) fn into_batch_client(self) -> Option<BatchClient> {
        if let TransactionDriver::Batch(batch) = self.client { Some(batch) } else { None }
    }

    /// If this transaction runs a blocking command that a range's leader has passed on to the coordinator, returns that range and the
    /// request.
    pub(super) fn forwarded_request(&self) -> Option<(RangeId, Member)> {
        if let TransactionDriver::Blocking(blocking) = &self.client { blocking.forwarded_request() } else { None }
    }

    fn was_woken(&self) -> bool {
        matches!(&self.client, TransactionDriver::Blocking(blocking) if blocking.was_woken())
    }

    /// Whether a batched transaction may pop an element on behalf of this blocked client. This is allowed if the client is still waiting,
    /// or if it was woken but is not yet executing its command again.
    pub(super) fn may_be_served_by_batch(&self) -> bool {
        self.transaction.is_idle() || (self.was_woken() && self.transaction.is_between_attempts())
    }

    /// Whether a leader has woken this blocked client, and the client's attempt to pop the element is in progress.
    pub(super) fn is_popping_after_wakeup(&self) -> bool {
        self.was_woken() && !self.may_be_served_by_batch()
    }

    /// Registers a blocking command in the leaders' wait queues, after it ran in a batch and found no data. The leaders check the command's
    /// keys again, because data may have arrived since then.
    pub(super) fn begin_wait(&mut self, context: &mut Context<'_>) {
        if let TransactionDriver::Blocking(blocking) = &mut self.client {
            self.transaction.timer = context.now + context.interval;
            blocking.rejoin_wait_queues(&mut self.transaction, context);
        }
    }

    /// Resumes a blocked client after the batch that tried to pop an element for it has failed. The client renews its entries in the
    /// leaders' wait queues, because it may have missed a wake-up while suspended.
    pub(super) fn resume_wait(&mut self, context: &mut Context<'_>) {
        blocking::renew_wait_queue_entries(&mut self.transaction, context);
    }

    /// Refuses a forwarded command after the leader has revoked its permission to commit. Does nothing if the Prepare messages are already
    /// sent, because that leader's vote then decides the outcome.
    pub(super) fn cancel_forwarded_request(&mut self, context: &mut Context<'_>) {
        if let TransactionDriver::Blocking(blocking) = &self.client
            && !self.transaction.is_voting()
        {
            blocking.cancel_forwarded_request(&mut self.transaction, context);
        }
    }

    /// Handles CLIENT UNBLOCK: makes this transaction's blocking command stop waiting for data.
    pub(super) fn unblock(&mut self, with_error: bool, context: &Context<'_>) {
        if let TransactionDriver::Blocking(blocking) | TransactionDriver::Feed(FeedClient { blocking, .. }) =
            &mut self.client
        {
            blocking.unblock(context.now, with_error);
            self.transaction.cap_deadline(context);
        }
    }

    /// Calls `add` with each unanswered request and its status.
    pub(super) fn for_each_open_request(
        &self,
        ranges: &RangeCache,
        commits: &Commits,
        add: &mut impl FnMut(&Request, OpenTransaction),
    ) {
        let mut status = self.transaction.status(ranges, commits);
        if self.is_catching_up() {
            status.phase = "catching-up";
        }
        match &self.client {
            TransactionDriver::Single(single) | TransactionDriver::Point(single) => add(&single.request, status),
            TransactionDriver::Search(search) => {
                let phase = if self.transaction.is_idle() { "queued" } else { status.phase };
                add(&search.single.request, OpenTransaction { phase, ..status })
            }
            TransactionDriver::SharedSnapshot(_) => {}
            TransactionDriver::Blocking(blocking) | TransactionDriver::Feed(FeedClient { blocking, .. }) => {
                add(&blocking.single.request, status)
            }
            TransactionDriver::Batch(batch) => {
                for member in batch.members.iter().chain(&batch.postponed) {
                    add(&member.inner.request, OpenTransaction { conflicts: member.refusals, ..status });
                }
            }
        }
    }
}
