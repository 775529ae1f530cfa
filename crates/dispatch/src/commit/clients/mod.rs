//! The *clients* of a [`Transaction`]: one driver for each kind of request. Each handles the [`Event`]s, picks the next step, and answers its
//! requests.
//!
//! [`SingleClient`] takes the usual step after each event. The clients for blocking commands, feeds, searches and backup points handle the events
//! that they treat differently, and pass the others on to it.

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
use self::search::{SearchClient, may_search};
pub(super) use self::shared_snapshot::SnapshotClient;
use self::single::SingleClient;
use super::commits::Commits;
use super::context::Context;
use super::locking::{BatchLocks, Locking};
use super::queue::QueueId;
use super::transaction::{Event, Transaction};
use crate::cache::RangeCache;
use crate::evaluation::{SharedSnapshot, is_backup_point};
use crate::status::OpenTransaction;

#[derive(Debug)]
enum Client {
    Single(SingleClient),
    Batch(BatchClient),
    Blocking(BlockingClient),
    Feed(FeedClient),
    Search(SearchClient),
    SharedSnapshot(SnapshotClient),
    /// `KV.BACKUP POINT`, a read of all keys.
    Point(SingleClient),
}

/// A transaction's state machine, with the request-specific driver that handles its events.
#[derive(Debug)]
pub(super) struct ActiveTransaction {
    pub(super) transaction: Transaction,
    client: Client,
    /// The requests' latency breakdowns are recorded up to this time. `FAR_FUTURE` before the first input.
    noted_until: Time,
    /// Whether a participant's leader has changed while votes are outstanding. The new leader answers only when it is
    /// asked again.
    has_lost_leader: bool,
}

impl ActiveTransaction {
    fn new(transaction: Transaction, client: Client) -> ActiveTransaction {
        ActiveTransaction { transaction, client, noted_until: Time::FAR_FUTURE, has_lost_leader: false }
    }

    /// The transaction for a request of this node that runs alone.
    pub(super) fn alone(member: BatchMember) -> ActiveTransaction {
        let name = TransactionName::Lane(member.inner.request.origin.lane);
        ActiveTransaction::for_request(name, member, |single, timeout| match &single.request.batch.items[0].work {
            work if crate::evaluation::feed_cursor(work).is_some() => {
                Client::Feed(FeedClient::new(BlockingClient::new(single, timeout)))
            }
            _ if timeout.is_some() => Client::Blocking(BlockingClient::new(single, timeout)),
            _ if is_backup_point(&single.request.batch) => Client::Point(single),
            work if may_search(work) => Client::Search(SearchClient::new(single)),
            _ => Client::Single(single),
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
            Client::Blocking(BlockingClient::new(single, timeout).after_batch(forwarded, nothing))
        })
    }

    /// The transaction for one request. `client` builds its driver, and is passed the timeout of a blocking command.
    fn for_request(
        name: TransactionName,
        member: BatchMember,
        client: impl FnOnce(SingleClient, Option<Duration>) -> Client,
    ) -> ActiveTransaction {
        let BatchMember { inner: Member { request, .. }, deadline, is_long, .. } = member;
        let timeout = request
            .batch
            .waiting_command()
            .and_then(|it| dstore_kv::Wait::of(it.spec, &it.args))
            .map(|wait| wait.timeout);
        let transaction =
            Transaction::new(request.batch.clone(), Locking::new(name), deadline + timeout.unwrap_or_default());
        ActiveTransaction::new(transaction, client(SingleClient { request, is_long }, timeout))
    }

    /// The transaction for one attempt of these requests, of which there is at least one.
    pub(super) fn of_batch(
        now: Time,
        name: TransactionName,
        members: Vec<BatchMember>,
        queue: Option<QueueId>,
        locks: BatchLocks,
    ) -> ActiveTransaction {
        let deadline = members.iter().map(|member| member.deadline).max().unwrap_or(now);
        let transaction =
            Transaction::new(members[0].inner.request.batch.clone(), Locking::for_batch(name, locks), deadline);
        ActiveTransaction::new(transaction, Client::Batch(BatchClient::new(now, members, queue)))
    }

    /// The transaction that takes a shared snapshot. `work` is the request of the first search that waits for it.
    pub(super) fn of_shared_snapshot(
        name: TransactionName,
        snapshot: Arc<SharedSnapshot>,
        work: Arc<Batch>,
        deadline: Time,
    ) -> ActiveTransaction {
        let transaction = Transaction::new(work, Locking::new(name), deadline);
        ActiveTransaction::new(transaction, Client::SharedSnapshot(SnapshotClient::new(snapshot)))
    }

    pub(super) fn snapshot(&self) -> Option<&SnapshotClient> {
        if let Client::SharedSnapshot(snapshot) = &self.client { Some(snapshot) } else { None }
    }

    /// Tells a waiting search that the transaction of a shared snapshot has ended.
    pub(super) fn handle_shared_snapshot(&mut self, ended: &SnapshotClient, context: &mut Context<'_>) {
        if let Client::Search(search) = &mut self.client {
            search.handle_shared_snapshot(ended, &mut self.transaction, context);
        }
    }

    /// Passes the transaction's events to its driver, until both wait for input.
    pub(super) fn handle_events(&mut self, context: &mut Context<'_>) {
        let transaction = &mut self.transaction;
        while let Some(event) = transaction.poll_event() {
            match &mut self.client {
                // Fail instead of retrying: taking a consistent backup position locks all keys, and the backup can use
                // another node.
                Client::Point(_) if matches!(event, Event::Lagged) => {
                    transaction.fail("TRYAGAIN this node does not have all data yet")
                }
                Client::Single(client) | Client::Point(client) => client.handle(event, transaction, context),
                Client::Batch(client) => client.handle(event, transaction, context),
                Client::Blocking(client) => client.handle(event, transaction, context),
                Client::Feed(client) => client.handle(event, transaction, context),
                Client::Search(client) => client.handle(event, transaction, context),
                Client::SharedSnapshot(client) => client.handle(event, transaction, context),
            }
        }
    }

    /// When [`ActiveTransaction::handle_timeout`] is due.
    pub(super) fn timer(&self) -> Time {
        match &self.client {
            Client::Blocking(blocking) | Client::Feed(FeedClient { blocking, .. })
                if self.transaction.is_idle() && !self.is_catching_up() =>
            {
                blocking.wait_timer(self.transaction.timer)
            }
            _ => self.transaction.timer,
        }
    }

    pub(super) fn handle_timeout(&mut self, context: &mut Context<'_>) {
        match &mut self.client {
            // Break up a slow batch: all its requests may be waiting for a range that only one of them needs.
            Client::Batch(batch) if !self.transaction.is_voting() && batch.is_slow(context.now, context.interval) => {
                batch.give_up(BatchFailure::RunUnbatched, &mut self.transaction, context)
            }
            _ => self.transaction.handle_timeout(context),
        }
    }

    /// Whether the transaction or its client waits for a replica on this node.
    pub(super) fn is_catching_up(&self) -> bool {
        self.transaction.is_catching_up()
            || matches!(&self.client, Client::Feed(feed) if feed.is_catching_up(&self.transaction))
    }

    /// Ends the transaction without an answer.
    pub(super) fn end(&mut self, context: &mut Context<'_>) {
        self.transaction.end(context);
    }

    pub(super) fn batch(&self) -> Option<&BatchClient> {
        if let Client::Batch(batch) = &self.client { Some(batch) } else { None }
    }

    pub(super) fn batch_mut(&mut self) -> Option<&mut BatchClient> {
        if let Client::Batch(batch) = &mut self.client { Some(batch) } else { None }
    }

    pub(super) fn into_batch(self) -> Option<BatchClient> {
        if let Client::Batch(batch) = self.client { Some(batch) } else { None }
    }

    /// If this is a forwarded blocking command: the range that it went to, and the request.
    pub(super) fn forwarded(&self) -> Option<(RangeId, Member)> {
        if let Client::Blocking(blocking) = &self.client { blocking.forwarded() } else { None }
    }

    fn was_woken(&self) -> bool {
        matches!(&self.client, Client::Blocking(blocking) if blocking.was_woken())
    }

    /// Whether a batch may pop an element for this blocked client: the client is idle, or was woken and is between two attempts.
    pub(super) fn may_be_served(&self) -> bool {
        self.transaction.is_idle() || (self.was_woken() && self.transaction.is_between_attempts())
    }

    /// Whether a leader has woken this blocked client, and the client's attempt to pop the element is in progress.
    pub(super) fn is_popping(&self) -> bool {
        self.was_woken() && !self.may_be_served()
    }

    /// Registers a blocking command with the leaders after its batch. Its keys may have changed since, so the leaders check them again.
    pub(super) fn begin_wait(&mut self, context: &mut Context<'_>) {
        if let Client::Blocking(blocking) = &mut self.client {
            self.transaction.timer = context.now + context.interval;
            blocking.rejoin_wait_queues(&mut self.transaction, context);
        }
    }

    /// Resumes a blocked client after the batch that would have served it has failed. It may have missed wake-ups
    /// meanwhile, so it renews its waits.
    pub(super) fn resume_wait(&mut self, context: &mut Context<'_>) {
        blocking::renew(&mut self.transaction, context);
    }

    /// Refuses a forwarded command that the leader no longer permits to commit. If its Prepares are already sent, that
    /// leader's vote decides instead.
    pub(super) fn cancel_forwarded(&mut self, context: &mut Context<'_>) {
        if let Client::Blocking(blocking) = &self.client
            && !self.transaction.is_voting()
        {
            blocking.cancel_forwarded(&mut self.transaction, context);
        }
    }

    /// Ends the wait of a blocking command early: CLIENT UNBLOCK.
    pub(super) fn unblock(&mut self, with_error: bool, context: &Context<'_>) {
        if let Client::Blocking(blocking) | Client::Feed(FeedClient { blocking, .. }) = &mut self.client {
            blocking.unblock(context.now, with_error);
            self.transaction.cap_deadline(context);
        }
    }

    /// Calls `add` with each unanswered request and its status.
    pub(super) fn describe(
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
            Client::Single(single) | Client::Point(single) => add(&single.request, status),
            Client::Search(search) => {
                let phase = if self.transaction.is_idle() { "queued" } else { status.phase };
                add(&search.single.request, OpenTransaction { phase, ..status })
            }
            Client::SharedSnapshot(_) => {}
            Client::Blocking(blocking) | Client::Feed(FeedClient { blocking, .. }) => {
                add(&blocking.single.request, status)
            }
            Client::Batch(batch) => {
                for member in batch.members.iter().chain(&batch.postponed) {
                    add(&member.inner.request, OpenTransaction { conflicts: member.refusals, ..status });
                }
            }
        }
    }
}
