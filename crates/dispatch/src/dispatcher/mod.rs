//! [`Dispatcher`]: owns the components of this crate, and passes events between them. `transport.rs` connects them with the leaders.

mod host;
mod peer_buffers;
mod spool_transport;
mod transport;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_range::NodeResources;
use dstore_rpc::Identity;
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::messages::{Answer, Id};
use dstore_transaction::{Member, Overdue};
use dstore_wire::traffic::Traffic;
use dstore_wire::{Batch, NodeLimits, Request, SessionId, SessionLane};

pub use self::host::{Event, LocalRanges, Output};
use self::peer_buffers::PeerBuffers;
pub use self::spool_transport::SpoolTransport;
use crate::cache::{RangeCache, Route};
use crate::commit::Coordinator;
use crate::evaluate::{Evaluations, FetchServer};
use crate::search::pacers::SnapshotRateLimiters;
use crate::send::{FORWARDED_ARGUMENTS_MAX, Sender, Target};
use crate::status::{OpenTransaction, TransactionCounts};

/// Routes the commands of a node's sessions to their ranges, and runs those that need several ranges as transactions.
///
/// # Errors
///
/// A `NodeError` from any method means that the engine has failed: the node must stop.
pub struct Dispatcher {
    /// Queues each session's commands and routes them to their ranges. It also owns the range cache.
    pub sender: Sender,
    /// Reads the temporary files of large cursors.
    pub spools: SpoolTransport,
    coordinator: Coordinator,
    evaluations: Evaluations,
    pages: FetchServer,
    pacers: SnapshotRateLimiters,
    peer_buffers: PeerBuffers,
    me: Identity,
    /// The range leaders' answers to this node's transaction messages. The dispatcher holds them back until the node has applied the Raft
    /// log entries that arrived with them.
    answers: VecDeque<Answer>,
    /// The responses to remote reads that are not sent yet.
    unsent: VecDeque<Page>,
    /// The requests with very many arguments. The last reference to each is here, so that another thread frees it.
    large_requests: Vec<Arc<Batch>>,
}

impl Dispatcher {
    /// Creates a node's dispatcher, which initially routes all keys to range `first`. The caller must pass a different random `seed` each
    /// time the node starts.
    pub fn new(me: Identity, first: RangeId, limits: &NodeLimits, pool: &NodeResources, seed: u64) -> Dispatcher {
        let last_id = Id { node: me.node, incarnation: me.incarnation, number: 0 };
        Dispatcher {
            sender: Sender::new(me.node, me.incarnation, limits, RangeCache::new(first), pool.replies.clone()),
            spools: SpoolTransport::new(me.node, pool.spools.clone()),
            coordinator: Coordinator::new(last_id, limits),
            evaluations: Evaluations::new(last_id, limits, pool.clone(), seed),
            pages: FetchServer::new(pool.clone(), limits),
            pacers: SnapshotRateLimiters::new(limits.election_timeout),
            peer_buffers: PeerBuffers::default(),
            me,
            answers: VecDeque::new(),
            unsent: VecDeque::new(),
            large_requests: Vec::new(),
        }
    }

    /// Sends a sub-batch (a connection's next commands for one target) to a remote range leader or to the transaction coordinator. If the
    /// target is a range on this node, returns the request for the caller to deliver.
    #[inline]
    pub fn send_sub_batch(&mut self, now: Time, lane: SessionLane) -> Option<(RangeId, Request)> {
        match self.sender.route_sub_batch(now, lane)? {
            (Target::Range(range), request) => Some((range, request)),
            (Target::Coordinator, request) => {
                if request.batch.items[0].work.has_more_arguments_than(FORWARDED_ARGUMENTS_MAX)
                    && !self.large_requests.iter().any(|batch| Arc::ptr_eq(batch, &request.batch))
                {
                    self.large_requests.push(request.batch.clone());
                }
                self.evaluations.advance_clock(self.sender.highest_commit_timestamp());
                self.coordinator.handle_request(now, self.sender.ranges_mut(), request);
                None
            }
        }
    }

    /// Queues a request that was forwarded to `home`, a range that this node leads.
    pub fn handle_forwarded_request(&mut self, now: Time, home: RangeId, forwarded: Member) {
        self.coordinator.handle_forwarded_request(now, self.sender.ranges_mut(), home, forwarded);
    }

    /// Advances the hybrid logical clock, so that later transactions get versions above `stamp`, even if the local replicas lag.
    pub fn advance_clock(&mut self, stamp: u64) {
        self.evaluations.advance_clock(stamp);
    }

    /// Starts transactions for the queued client requests, which run in batches. Returns false if there is no batch to start.
    #[inline]
    pub fn begin_batches(&mut self, now: Time) -> bool {
        self.coordinator.begin_batches(now, self.sender.ranges_mut())
    }

    /// Starts recovery of a transaction that has stayed unfinished for too long in a range that this node leads. `is_orphan` means that the
    /// process which coordinated the transaction is permanently gone.
    pub fn recover_transaction(&mut self, now: Time, overdue: Overdue, is_orphan: bool) {
        self.coordinator.recover_transaction(now, self.sender.ranges_mut(), overdue, is_orphan);
    }

    /// Records that a client has half-closed its connection.
    pub fn handle_client_half_close(&mut self, id: SessionId) {
        self.coordinator.handle_client_half_close(id.first_lane().id());
    }

    /// Returns this node's cache of each range's key span and leader.
    #[inline]
    pub fn ranges(&self) -> &RangeCache {
        self.sender.ranges()
    }

    /// Updates where this node sends a range's commands, and resends the commands in flight to a previous leader. Returns the previous
    /// route.
    pub fn set_route(&mut self, now: Time, range: RangeId, route: Route) -> Route {
        let before = self.sender.set_route(now, range, route);
        if before.leader != route.leader {
            self.coordinator.record_leader_change_waits(now, self.sender.ranges_mut(), range);
        }
        before
    }

    /// Sets the span and applied timestamp that transactions assume for a range. `applied` is `None` for a *remote* range, of which this
    /// node has no usable replica.
    pub fn set_range_read_state(&mut self, now: Time, range: RangeId, span: &Range<Bytes>, applied: Option<Stamp>) {
        let cache = self.sender.ranges_mut();
        let state = cache.read_state_or_default(range);
        let has_applied = std::mem::replace(&mut state.applied, applied) != applied;
        if state.span != *span {
            state.span = span.clone();
            self.coordinator.handle_split_or_merge(now, cache, range);
        }
        if has_applied {
            self.coordinator.handle_entries_applied(now, cache);
        }
    }

    /// Forgets the key span and applied timestamp that transactions assume for a range. Call it when this node has no replica of the range
    /// and does not know which keys the range owns.
    pub fn forget_range(&mut self, now: Time, range: RangeId) {
        let cache = self.sender.ranges_mut();
        if cache.remove_read_state(range) {
            self.coordinator.handle_split_or_merge(now, cache, range);
        }
    }

    /// Tells the transaction coordinator whether this node can reach a majority of the nodes.
    pub fn set_hears_majority(&mut self, hears_majority: bool) {
        self.coordinator.set_hears_majority(hears_majority);
    }

    /// Runs the retries and transaction timers that are due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.coordinator.handle_timeout(now, self.sender.ranges_mut());
        self.sender.handle_timeout(now);
        self.pacers.handle_timeout(now);
    }

    /// Returns how long the node may wait before it must call [`Dispatcher::handle_timeout`] or [`Dispatcher::poll`].
    pub fn poll_timeout(&self, now: Time) -> Duration {
        if !self.spools.is_idle() {
            return Duration::ZERO;
        }
        self.coordinator
            .deadline()
            .min(self.sender.next_retry_or_fetch_at(now))
            .min(self.pacers.deadline())
            .since(now)
            .min(self.evaluations.poll_timeout(now))
            .min(self.pages.poll_timeout())
    }

    /// The commands of the long-running transactions that are executing now.
    pub fn background_batches(&self) -> impl Iterator<Item = &Batch> {
        self.evaluations.background_batches()
    }

    /// The transactions whose clients wait at this node.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.coordinator.open_transactions(self.ranges())
    }

    /// Whether Pub/Sub messages wait for the decision on a transaction that this node coordinates.
    pub fn holds_messages(&self) -> bool {
        self.coordinator.holds_messages()
    }

    /// Returns statistics about the transactions that this node has coordinated.
    pub fn transaction_counts(&self) -> TransactionCounts {
        self.coordinator.transaction_counts()
    }

    /// Returns and resets the counts of commands that accessed more than one range.
    pub fn take_cross_range_counts(&mut self) -> Traffic {
        self.coordinator.take_cross_range_counts()
    }

    /// Injects a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn inject_bug(&mut self, bug: dstore_wire::Planted) {
        self.sender.planted = Some(bug);
        self.coordinator.inject_bug(bug);
    }
}
