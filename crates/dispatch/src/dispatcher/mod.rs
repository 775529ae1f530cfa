//! [`Dispatcher`]: owns the parts of this crate, and passes events between them. `transport.rs` connects them with the leaders.

mod host;
mod peer_buffers;
mod transport;

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_range::NodePool;
use dstore_rpc::Identity;
use dstore_storage::RangeId;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::messages::{Answer, Id};
use dstore_transaction::{Member, Overdue};
use dstore_wire::traffic::Traffic;
use dstore_wire::{Batch, NodeLimits, Request, SessionId, SessionLane};

pub use self::host::{Event, LocalRanges, Output};
use self::peer_buffers::Links;
use crate::cache::{RangeCache, Route};
use crate::commit::Coordinator;
use crate::evaluate::{Evaluations, Pages};
use crate::search::pacers::Pacers;
use crate::send::{Sender, Target};
use crate::status::{OpenTransaction, TransactionCounts};

/// Takes the work of a node's sessions to the ranges, and runs the work that needs several ranges as transactions.
///
/// # Errors
///
/// A `NodeError` from any method means that the engine has failed: the node must stop.
pub struct Dispatcher {
    /// The queues of the sessions, and the range cache.
    pub sender: Sender,
    coordinator: Coordinator,
    evaluations: Evaluations,
    pages: Pages,
    pacers: Pacers,
    links: Links,
    me: Identity,
    /// Answers from leaders. They are buffered until the log entries that arrived with them are applied.
    answers: VecDeque<Answer>,
    /// Answers to fetches, to be sent.
    unsent: VecDeque<Page>,
}

impl Dispatcher {
    /// Creates the dispatcher for one start of a node. Until it learns better, range `first` has all keys. The seed must differ at every start.
    pub fn new(me: Identity, first: RangeId, limits: &NodeLimits, pool: &NodePool, seed: u64) -> Dispatcher {
        let last_id = Id { node: me.node, incarnation: me.incarnation, number: 0 };
        Dispatcher {
            sender: Sender::new(me.node, me.incarnation, limits, RangeCache::new(first), pool.replies.clone()),
            coordinator: Coordinator::new(last_id, limits),
            evaluations: Evaluations::new(last_id, limits, pool.clone(), seed),
            pages: Pages::new(pool.clone(), limits),
            pacers: Pacers::new(limits.election_timeout),
            links: Links::default(),
            me,
            answers: VecDeque::new(),
            unsent: VecDeque::new(),
        }
    }

    /// Sends a lane's sub-batch to its leader, or gives it to the coordinator. Returns it if a range on this node must execute it.
    #[inline]
    pub fn send(&mut self, now: Time, lane: SessionLane) -> Option<(RangeId, Request)> {
        match self.sender.route(now, lane)? {
            (Target::Range(range), request) => Some((range, request)),
            (Target::Coordinator, request) => {
                self.evaluations.pass_stamp(self.sender.stamp());
                self.coordinator.handle_request(now, self.sender.ranges_mut(), request);
                None
            }
        }
    }

    /// Queues a request that was forwarded to `home`, a range that this node leads.
    pub fn handle_forwarded(&mut self, now: Time, home: RangeId, forwarded: Member) {
        self.coordinator.handle_forwarded(now, self.sender.ranges_mut(), home, forwarded);
    }

    /// Later transactions get versions above this stamp, which this node's replicas may not have reached.
    pub fn pass_stamp(&mut self, stamp: u64) {
        self.evaluations.pass_stamp(stamp);
    }

    /// Begins the batches of the queued requests; false if there are none. `has_homes`: whether all nodes support forwarding to home ranges.
    #[inline]
    pub fn begin_batches(&mut self, now: Time, has_homes: bool) -> bool {
        self.coordinator.begin_batches(now, self.sender.ranges_mut(), has_homes)
    }

    /// Recovers a transaction whose record is overdue in a range that this node leads. `is_orphan` if its coordinator's process is gone for good.
    pub fn recover(&mut self, now: Time, overdue: Overdue, is_orphan: bool) {
        self.coordinator.recover(now, self.sender.ranges_mut(), overdue, is_orphan);
    }

    /// A client has closed its sending side.
    pub fn note_end_of_input(&mut self, id: SessionId) {
        self.coordinator.note_end_of_input(id.first_lane().id());
    }

    /// The range cache.
    #[inline]
    pub fn ranges(&self) -> &RangeCache {
        self.sender.ranges()
    }

    /// Sets the route to a range, and resends the sub-batches that went to an earlier leader. Returns the previous route.
    pub fn set_route(&mut self, now: Time, range: RangeId, route: Route) -> Route {
        let before = self.sender.set_route(now, range, route);
        if before.leader != route.leader {
            self.coordinator.note_leader_change(now, self.sender.ranges_mut(), range);
        }
        before
    }

    /// Sets the span and applied stamp that transactions assume for a range. Without a stamp the range is *remote*: this node has no usable replica.
    pub fn set_state(&mut self, now: Time, range: RangeId, span: &Range<Bytes>, applied: Option<Stamp>) {
        let cache = self.sender.ranges_mut();
        let state = cache.state_or_default(range);
        let has_applied = std::mem::replace(&mut state.applied, applied) != applied;
        if state.span != *span {
            state.span = span.clone();
            self.coordinator.handle_reshaped(now, cache, range);
        }
        if has_applied {
            self.coordinator.handle_applied(now, cache);
        }
    }

    /// Forgets a range of which this node no longer has a replica or a span.
    pub fn forget(&mut self, now: Time, range: RangeId) {
        let cache = self.sender.ranges_mut();
        if cache.forget(range) {
            self.coordinator.handle_reshaped(now, cache, range);
        }
    }

    /// Sets whether all nodes have feature level 11, and whether this node hears from more than half of them.
    pub fn set_cluster(&mut self, has_isolation: bool, hears_majority: bool) {
        self.coordinator.set_cluster(has_isolation, hears_majority);
    }

    /// Runs the retries and the steps of transactions that are due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.coordinator.handle_timeout(now, self.sender.ranges_mut());
        self.sender.handle_timeout(now);
        self.pacers.handle_timeout(now);
    }

    /// Time until [`Dispatcher::handle_timeout`] or [`Dispatcher::poll`] has work.
    pub fn poll_timeout(&self, now: Time) -> Duration {
        self.coordinator
            .deadline()
            .min(self.sender.next_due(now))
            .min(self.pacers.deadline())
            .since(now)
            .min(self.evaluations.poll_timeout(now))
            .min(self.pages.poll_timeout())
    }

    /// The work of the long transactions that are being evaluated.
    pub fn long_work(&self) -> impl Iterator<Item = &Batch> {
        self.evaluations.long_work()
    }

    /// The transactions whose clients wait at this node.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.coordinator.open(self.ranges())
    }

    /// The counters of transactions.
    pub fn counts(&self) -> TransactionCounts {
        self.coordinator.counts()
    }

    /// The commands that have needed several ranges since the last call.
    pub fn take_crossings(&mut self) -> Traffic {
        self.coordinator.take_crossings()
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub fn plant(&mut self, bug: dstore_wire::Planted) {
        self.sender.planted = Some(bug);
        self.coordinator.plant(bug);
    }
}
