//! [`RollbackGuard`]: finds disks that went back in time, such as a restored snapshot or a cloned machine.
//!
//! Raft assumes that a node remembers its votes and the entries that it has acknowledged. A node on an old copy of its disk does not,
//! and can help to elect a leader that lacks committed entries. The disk itself shows nothing wrong, so only peers can tell:
//!
//! 1. Each Raft message carries the durable offset of its sender's log. The receiver stores the highest, with the sender's start.
//! 2. Each node stores the offset at which each of its starts began, like the timeline history of PostgreSQL.
//! 3. On each new connection a node sends its starts, and the peer answers with the point that it has seen. Both check that the
//!    starts [pass through](has_passed) that point. If they do not, the peer ignores the node, and the node stops.
//! 4. After a start, a node takes no part in consensus until each peer has answered or was silent for two seconds. Otherwise it could
//!    form a majority with a peer that knows nothing, just before it hears from the one that knows better.
//! 5. If the [host](Host::copy_mark) knows that the directory is a copy, silence is not enough: the node waits until every peer has
//!    answered, or until the operator vouches for the copy.
//!
//! A snapshot of a whole disk does not look like a copy. If it starts while every peer that knew better is down, it is not found out in time.

mod history;
mod probation;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_rpc::{Identity, NodeId, Status};
use dstore_storage::{Log, RangeId};
use dstore_wire::rollback::{DiskPoint, Starts, TESTIFY, Testimony};

pub use self::history::{History, has_passed, next_incarnation, start_count};
use self::probation::Probation;
use self::witness::Witness;
use super::membership::Registry;
use crate::cluster::store::Store;
use crate::host::Host;
use crate::output::{Caller, Outbox, Output, RolledBack};

/// A copy says this often what it waits for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct RollbackGuard {
    starts: Vec<DiskPoint>,
    pub(crate) witness: Witness,
    probation: Option<Probation>,
    /// The calls in flight, and the peer of each.
    calls: BTreeMap<u64, NodeId>,
    last_call: u64,
    /// The peers whose call has failed. They ignore this node's Raft messages until one succeeds.
    unanswered: BTreeSet<NodeId>,
    /// While the directory is marked as a copy: when the node says next what it waits for.
    next_copy_reminder: Option<Time>,
}

/// Whether a node has ever voted or followed a leader, according to its log.
pub(crate) fn has_taken_part(log: &dyn Log) -> bool {
    log.ranges().into_iter().filter_map(|range| log.status(range)).any(|status| status.hard_state.term.0 > 0)
}

impl RollbackGuard {
    /// The guard at a start. The first start of a new member needs no probation, which would delay a new cluster's first election.
    pub(crate) fn new(now: Time, history: History, is_restart: bool, registry: &Registry) -> RollbackGuard {
        let peers = registry.members().filter(|peer| peer.node != registry.own().node && !peer.peer_address.is_empty());
        let peers = BTreeSet::from_iter(peers.map(|peer| NodeId(peer.node)));
        RollbackGuard {
            starts: history.starts,
            witness: Witness::new(history.witnessed),
            probation: (is_restart && !peers.is_empty()).then(|| Probation::new(now, peers)),
            ..RollbackGuard::default()
        }
    }

    /// Makes a node on a copied directory wait for every other member, however long that is silent. Any of them may have led a range
    /// since the copy was made. The registry alone may lack members that are only in the log yet.
    pub(crate) fn distrust_copy(&mut self, now: Time, registry: &Registry, ranges: &impl Store) {
        let members = registry.members().map(|record| record.id()).chain(ranges.nodes());
        let peers = BTreeSet::from_iter(members.filter(|node| *node != ranges.me() && !registry.is_removed(*node)));
        self.probation = (!peers.is_empty()).then(|| Probation::of_copy(peers));
        self.next_copy_reminder = Some(now);
    }

    /// Whether the node waits for its peers because its directory is a copy.
    pub(crate) fn is_unconfirmed_copy(&self) -> bool {
        self.next_copy_reminder.is_some() && self.is_on_probation()
    }

    /// Removes the mark of a copy when all peers have vouched for it, and stops waiting when the operator has. Once a second.
    pub(crate) fn follow_copy_mark(&mut self, now: Time, host: &dyn Host, registry: &Registry) {
        let Some(next_reminder) = self.next_copy_reminder else { return };
        let Some(probation) = &mut self.probation else {
            host.remove_copy_mark();
            self.next_copy_reminder = None;
            return;
        };
        let Some(mark) = host.copy_mark() else {
            tracing::warn!("the operator has vouched for this copy of a data directory");
            probation.accept_silence(now);
            self.next_copy_reminder = None;
            return;
        };
        if now >= next_reminder {
            let awaited = Vec::from_iter(probation.awaited().map(|peer| registry.name(peer))).join(", ");
            tracing::warn!(
                "this data directory is a copy, and may lack writes that the node has acknowledged. The node neither votes nor leads until \
                 these nodes have answered: {awaited}. Start them. If they are lost or were removed from the cluster, delete {mark}. \
                 That may lose writes if the original has run since it was copied"
            );
            self.next_copy_reminder = Some(now + REMINDER_INTERVAL);
        }
    }

    #[inline]
    pub(crate) fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    pub(crate) fn seen(&self, node: NodeId) -> Option<DiskPoint> {
        self.witness.seen(node)
    }

    /// The node has read its state. The time for that does not count as silence of its peers.
    pub(crate) fn note_opened(&mut self, now: Time) {
        if let Some(probation) = &mut self.probation {
            probation.begin_silence(now);
        }
    }

    /// Whether a range must not hear yet that its writes are durable. The guard then keeps the ticket until the probation ends.
    #[inline]
    pub(crate) fn withholds(&mut self, range: RangeId, ticket: u64) -> bool {
        let Some(probation) = &mut self.probation else { return false };
        probation.withhold(range, ticket);
        true
    }

    /// Ends the probation if nobody is left to wait for. Returns the withheld tickets then.
    #[inline]
    pub(crate) fn maybe_end_probation(&mut self, now: Time) -> Option<Vec<(RangeId, u64)>> {
        self.probation.take_if(|probation| probation.is_over(now)).map(Probation::into_durable)
    }

    /// When the guard needs a turn.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.probation.as_ref().map(Probation::deadline).into_iter().chain(self.witness.deadline()).min()
    }

    /// The call that asks a connected peer what it has seen of this node.
    pub(crate) fn ask(&mut self, now: Time, to: NodeId, ranges: &impl Store) -> Output {
        let timeout = ranges.limits().request_timeout;
        if let Some(probation) = self.probation.as_mut().filter(|_| !self.unanswered.contains(&to)) {
            probation.note_call(to, now + timeout);
        }
        self.unanswered.remove(&to);
        self.last_call += 1;
        self.calls.insert(self.last_call, to);
        let (token, body) = (Caller::Rollback(self.last_call).token(), Starts { starts: self.starts.clone() });
        Output::Call { to, token, method: TESTIFY.number, body: TESTIFY.encode(&body), timeout }
    }

    /// A peer has called, so it is up.
    pub(crate) fn note_caller(&mut self, now: Time, peer: NodeId) {
        if let Some(probation) = &mut self.probation {
            probation.note_caller(now, peer);
        }
    }

    /// A peer has refused a connection, because it knows another process of this node.
    pub(crate) fn handle_refusal(&mut self, now: Time, peer: NodeId) {
        if let Some(probation) = &mut self.probation {
            probation.note_refusal(now, peer);
        }
    }

    /// Repeats the calls that have failed, and forgets removed nodes. Once a second.
    pub(crate) fn tick(
        &mut self,
        now: Time,
        connected: &BTreeSet<NodeId>,
        registry: &Registry,
        ranges: &impl Store,
        out: &mut Outbox,
    ) {
        for peer in Vec::from_iter(self.unanswered.iter().copied().filter(|peer| connected.contains(peer))) {
            out.push_back(self.ask(now, peer, ranges));
        }
        self.witness.retain(|node| !registry.is_removed(node));
    }

    /// Answers a peer's call.
    pub(crate) fn testify(
        &mut self,
        from: Identity,
        Starts { starts }: &Starts,
        registry: &Registry,
        out: &mut Outbox,
    ) -> Testimony {
        let node = from.node;
        // A caller that is neither a member nor was ever seen gets no entry in the table.
        if registry.get(node).is_none() && self.witness.seen(node).is_none() {
            return Testimony::default();
        }
        let testimony = Testimony { seen: self.witness.seen(node), peer_address: registry.address(node).to_owned() };
        if !self.witness.has_refuted(from) && !self.witness.examine(from, starts) {
            mark!(RollbackRefuted);
            tracing::warn!("{} runs on a disk that went back in time: its messages are ignored", registry.name(node));
            out.push_back(Output::Refuted { node: from.node, incarnation: from.incarnation });
        }
        testimony
    }

    /// Takes in a peer's answer.
    pub(crate) fn handle_reply(
        &mut self,
        call: u64,
        result: Result<Bytes, Status>,
        registry: &Registry,
        ranges: &impl Store,
        out: &mut Outbox,
    ) {
        let Some(peer) = self.calls.remove(&call) else { return };
        let Ok(testimony) = TESTIFY.decode_reply(result) else {
            self.unanswered.insert(peer);
            return;
        };
        let log_offset = ranges.log().durable_offset();
        if testimony.seen.is_some_and(|seen| !has_passed(&self.starts, log_offset, seen)) {
            out.push_back(Output::RolledBack(Box::new(finding(peer, testimony, registry, ranges))));
        } else if let Some(probation) = &mut self.probation {
            probation.note_answer(peer);
        }
    }
}

fn finding(witness: NodeId, testimony: Testimony, registry: &Registry, ranges: &impl Store) -> RolledBack {
    let mut others = Vec::from_iter(registry.members().filter(|record| record.node != ranges.me().0));
    others.sort_by_key(|record| record.node != witness.0);
    let mut voted = ranges.statuses().filter(|replica| replica.members.is_voter(ranges.me()));
    RolledBack {
        witness: registry.name(witness),
        known_at: testimony.peer_address,
        peer_address: registry.own().peer_address.clone(),
        contacts: others.iter().map(|record| record.peer_address.clone()).collect(),
        needed_by: voted.find(|replica| replica.members.voters().len() < 3).map(|replica| replica.id),
    }
}
