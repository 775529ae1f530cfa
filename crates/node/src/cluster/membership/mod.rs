//! [`Membership`]: which nodes belong to the cluster, where they are, and which of them have left.
//!
//! The system range has a record of each node. A node *announces* its record to that range's leader until its own copy has it. So no
//! answer is needed, and a lost announcement costs a second. Nodes also *greet* each other, which works without a leader: the answer
//! has all records, and the ranges that a removed node has left.

mod admission;
mod registry;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_range::SYSTEM_RANGE;
use dstore_rpc::{Identity, NodeId, Status};
use dstore_storage::layout::{local, system};
use dstore_storage::{Engine, Log, RangeId};
use dstore_wire::messages::{ANNOUNCE, GREET, Greeted, NodeRecord};
use dstore_wire::{Now, planted};
use prost::Message as _;

use self::admission::Pass;
pub(crate) use self::admission::admits;
pub use self::registry::{Announced, Member};
pub(crate) use self::registry::{Registry, reachable};
use super::SILENT_AFTER;
use crate::cluster::store::Store;
use crate::output::{Caller, Outbox, Output};
use crate::{NodeError, metadata};

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Membership {
    registry: Registry,
    pass: Pass,
    /// This node was removed. It disconnects its clients while it can still answer them: later it no longer knows the leaders.
    is_leaving: bool,
    /// The ranges that this node has left, as its peers report.
    left: BTreeSet<RangeId>,
    /// This node has left all ranges. Until then it must keep running: its vote may be needed to commit its own removal.
    has_left_all: bool,
    is_removal_reported: bool,
    /// Removed nodes, with the ranges that they have left.
    departed: BTreeSet<(NodeId, RangeId)>,
    /// GREET calls in flight, and the node each is about: this one, or a removed one.
    greetings: BTreeMap<u64, NodeId>,
    last_call: u64,
    last_greeted: NodeId,
}

impl Membership {
    /// The membership at a start. See [`NodeParts`](crate::NodeParts) for the arguments.
    pub(crate) fn open(
        own: NodeRecord,
        founders: &[Member],
        contacts: &[Member],
        pass: Bytes,
        engine: &impl Engine,
        log: &dyn Log,
        out: &mut Outbox,
    ) -> Result<Membership, NodeError> {
        let pass = Pass::open(engine, pass, !contacts.is_empty())?;
        let mut records = metadata::nodes(engine)?;
        records.extend(metadata::logged_nodes(log, metadata::applied(engine, SYSTEM_RANGE)?.position.index)?);
        let mut registry = Registry::new(own, &records, &[founders, contacts].concat());
        out.extend(records.iter().filter_map(|record| pin_key(&mut registry, record)));
        Ok(Membership { registry, pass, ..Membership::default() })
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Sets addresses in this node's record. They are announced within a second.
    pub(crate) fn change_own_record(&mut self, change: impl FnOnce(&mut NodeRecord)) {
        self.registry.change_own(change);
    }

    pub(super) fn pass(&self) -> Bytes {
        self.pass.0.clone()
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// True once: when this node has left all ranges, and must stop.
    pub(crate) fn poll_removed(&mut self) -> bool {
        self.has_left_all && !std::mem::replace(&mut self.is_removal_reported, true)
    }

    /// Reads the nodes and the pass from this node's copy of the system range.
    pub(super) fn refresh(&mut self, ranges: &impl Store, out: &mut Outbox) -> Result<(), NodeError> {
        for record in metadata::nodes(ranges.data())? {
            self.registry.update(&record);
            out.extend(pin_key(&mut self.registry, &record));
        }
        if let Some(pass) = ranges.data().get(&system::pass_key())? {
            self.pass = Pass(pass);
        }
        Ok(())
    }

    /// Tells the driver which peers were added, moved or removed, and notices this node's own removal.
    pub(super) fn sync_peers(&mut self, ranges: &impl Store, out: &mut Outbox) {
        if self.registry.is_removed(ranges.me()) && !std::mem::replace(&mut self.is_leaving, true) {
            tracing::warn!("this node is being removed from its cluster and accepts no more clients");
        }
        let has_left = |range: RangeId| self.left.contains(&range) || ranges.is_stalled_without(range, ranges.me());
        self.has_left_all |= ranges.known().all(has_left) || self.registry.is_lost(ranges.me());
        let mut needed = ranges.nodes();
        if ranges.statuses().any(|replica| ranges.is_everywhere(replica.id) && !replica.members.is_member(ranges.me()))
        {
            // This copy predates this node's membership, so it does not tell which nodes the range needs.
            needed.extend(self.registry.all().map(NodeRecord::id));
        }
        let changes = self.registry.peer_changes(&needed).into_iter();
        out.extend(changes.map(|(node, address)| Output::Peer { node, address }));
    }

    /// Ignores these nodes from now on. Greetings spread that, also while the system range has no leader.
    pub(super) fn declare_lost(
        &mut self,
        now: Now,
        lost: impl Iterator<Item = NodeId>,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        for node in lost {
            if let Some(known) = self.registry.get(node).filter(|known| !known.is_lost).cloned() {
                tracing::warn!("{} is declared lost: its messages are ignored from now on", self.registry.name(node));
                self.registry.update(&NodeRecord { removed_at_ms: now.wall_ms().max(1), is_lost: true, ..known });
            }
        }
        self.sync_peers(ranges, out);
        self.store_lost(now, ranges)
    }

    /// Writes the records of the nodes that were declared lost, if this node leads the system range.
    pub(super) fn store_lost(&self, now: Now, ranges: &mut impl Store) -> Result<(), NodeError> {
        for record in self.registry.all().filter(|record| record.is_lost) {
            if !ranges.serves(SYSTEM_RANGE) {
                break;
            }
            let key = system::node_key(record.node);
            if metadata::decode(ranges.read_system(&key)?).is_none_or(|logged: NodeRecord| !logged.is_lost) {
                ranges.write_system(now, metadata::put(key, record));
            }
        }
        Ok(())
    }

    /// Whether this node's copy of the system range has its current record.
    pub(crate) fn is_recorded(&self, ranges: &impl Store) -> Result<bool, NodeError> {
        let own = self.registry.own();
        Ok(ranges.data().get(&system::node_key(own.node))?.is_some_and(|stored| stored == own.encode_to_vec()))
    }

    /// Announces this node's record, unless the system range has it.
    pub(super) fn announce(&self, now: Now, ranges: &mut impl Store, out: &mut Outbox) -> Result<(), NodeError> {
        let own = self.registry.own();
        if own.client_address.is_empty() || self.is_recorded(ranges)? {
            return Ok(());
        }
        match ranges.leader(SYSTEM_RANGE) {
            Some(leader) if leader == ranges.me() => self.record_node(now, own, ranges)?,
            Some(to) => out.push_back(Output::Send { to, method: ANNOUNCE.number, body: own.encode_to_vec().into() }),
            None => {}
        }
        Ok(())
    }

    /// Writes a member's record, if this node leads the system range. A record from an earlier start never replaces a later one, and a
    /// member's key never changes.
    pub(crate) fn record_node(&self, now: Now, record: &NodeRecord, ranges: &mut impl Store) -> Result<(), NodeError> {
        // Unapplied entries count: after a crash the data may predate the change that added the node, which may need its vote.
        let in_a_range = ranges.statuses().any(|replica| replica.members.is_member(record.id()));
        if !ranges.serves(SYSTEM_RANGE) {
            return Ok(());
        }
        let key = system::node_key(record.node);
        let known: Option<NodeRecord> = metadata::decode(ranges.read_system(&key)?);
        let mut record = record.clone();
        if let Some(known) = known.as_ref().filter(|known| !known.key.is_empty()) {
            record.key.clone_from(&known.key);
        }
        let changes_program = known.as_ref().is_some_and(|known| known.level != record.level);
        let is_newer =
            |known: NodeRecord| known != record && known.incarnation <= record.incarnation && !known.is_removed();
        if known.map_or(in_a_range && !self.registry.is_removed(record.id()), is_newer) {
            if changes_program {
                super::upgrade::handle_program_change(now, ranges)?;
            }
            ranges.write_system(now, metadata::put(key, &record));
        }
        Ok(())
    }

    /// Whether a removed node has left a range for good: the range has recorded the removal, so no leader adds the node
    /// again, and its members do not include the node. Both are applied, hence committed. So this stays true, and any
    /// copy of the range may report it, however old.
    fn is_removal_applied(&self, node: NodeId, range: RangeId, ranges: &impl Store) -> Result<bool, NodeError> {
        if ranges.data().get(&local::removed_key(range, node.0))?.is_none() {
            return Ok(false);
        }
        let members = metadata::members(ranges.data(), range)?.ok_or(NodeError::Members { range })?;
        Ok(!members.is_member(node))
    }

    /// How many of the ranges `among` a removed node has yet to leave for good. This asks their leaders; a later call sees the answers.
    pub(super) fn ranges_to_leave(
        &mut self,
        node: NodeId,
        among: impl IntoIterator<Item = RangeId>,
        ranges: &impl Store,
        out: &mut Outbox,
    ) -> Result<usize, NodeError> {
        if self.registry.is_lost(node) {
            return Ok(0);
        }
        let (mut count, mut asked) = (0, BTreeSet::new());
        for range in among {
            let is_known =
                self.departed.contains(&(node, range)) || (node == ranges.me() && self.left.contains(&range));
            if is_known || self.is_removal_applied(node, range, ranges)? {
                self.departed.insert((node, range));
                continue;
            }
            count += 1;
            // This node may have left the range itself and no longer know its leader.
            asked.extend(ranges.leader(range).map_or_else(|| self.registry.peers(), |leader| vec![leader]));
        }
        asked.remove(&ranges.me());
        if let Some(record) = self.registry.get(node).filter(|record| record.is_removed()).cloned() {
            out.extend(asked.into_iter().map(|peer| self.greet_about(peer, record.clone(), ranges)));
        }
        Ok(count)
    }

    /// The call that gives a peer this node's record and asks for the others.
    pub(super) fn greet(&mut self, peer: NodeId, ranges: &impl Store) -> Output {
        self.greet_about(peer, self.registry.own().clone(), ranges)
    }

    fn greet_about(&mut self, to: NodeId, record: NodeRecord, ranges: &impl Store) -> Output {
        self.last_call += 1;
        self.greetings.insert(self.last_call, record.id());
        let body = GREET.encode(&NodeRecord { proof: self.pass.proof(ranges.me(), to), ..record });
        let (token, timeout) = (Caller::Membership(self.last_call).token(), ranges.limits().request_timeout);
        Output::Call { to, token, method: GREET.number, body, timeout }
    }

    /// Greets peers that may help. A node without a leader may have been removed, or its peers may not know its
    /// address. A removed node asks all peers whether every range has let it go.
    pub(super) fn probe_peers(&mut self, now: Now, ranges: &impl Store, out: &mut Outbox) {
        let peers = self.registry.peers();
        if self.is_leaving {
            return out.extend(peers.into_iter().map(|peer| self.greet(peer, ranges)));
        }
        // A member that does not answer its leader may not know the leader's address.
        let served = ranges.served().into_iter().filter_map(|range| ranges.raft_status(range));
        let followers = served.flat_map(|status| status.peers);
        let silent = followers.filter(|peer| now.mono.since(peer.heard_at) > SILENT_AFTER).map(|peer| peer.id);
        out.extend(BTreeSet::from_iter(silent).into_iter().map(|peer| self.greet(peer, ranges)));
        let next = peers.iter().find(|peer| **peer > self.last_greeted).or(peers.first());
        if let Some(&peer) = next.filter(|_| ranges.leader(SYSTEM_RANGE).is_none()) {
            self.last_greeted = peer;
            out.push_back(self.greet(peer, ranges));
        }
    }

    /// Handles a peer's greeting: its own record, or a question about a removed node. A peer that is unknown here may have joined
    /// while this node was away and may even lead it. If its proof is valid, its messages are accepted and it learns this node's
    /// address. Records from other nodes are ignored. The result also says whether the peer's messages are accepted.
    pub(crate) fn handle_greeting(
        &mut self,
        now: Now,
        from: Identity,
        mut record: NodeRecord,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(Greeted, bool), NodeError> {
        let proof = std::mem::take(&mut record.proof);
        let is_admitted = record.is_own(from)
            && !self.registry.is_lost(from.node)
            && (admission::is_known(from.node, &self.registry, ranges)
                || self.pass.verify(from.node, ranges.me(), &proof)
                || planted!(ranges.bug(), BelieveGreetings));
        if is_admitted {
            self.registry.update(&record);
            self.record_node(now, &record, ranges)?;
            self.sync_peers(ranges, out);
        }
        let mut left = Vec::new();
        for range in ranges.statuses().filter(|replica| !replica.is_receiving_snapshot).map(|replica| replica.id) {
            left.extend(self.is_removal_applied(record.id(), range, ranges)?.then_some(range.0));
        }
        let (nodes, horizon) = (self.registry.all().cloned().collect(), ranges.descriptors().horizon());
        let children = ranges.descriptors().open_plans().map(|plan| plan.right);
        Ok((
            Greeted { left, nodes, horizon, ranges: ranges.known().map(|range| range.0).chain(children).collect() },
            is_admitted,
        ))
    }

    /// Takes in the answer to a greeting: the peer's node records, and the ranges that the node in question has left.
    pub(crate) fn handle_reply(
        &mut self,
        call: u64,
        result: Result<Bytes, Status>,
        ranges: &impl Store,
        out: &mut Outbox,
    ) {
        let (Some(about), Ok(greeted)) = (self.greetings.remove(&call), GREET.decode_reply(result)) else { return };
        greeted.nodes.iter().filter(|record| record.is_sound()).for_each(|record| self.registry.update(record));
        // A node that has left a range never sees it absorb its neighbour.
        let is_gone = |range: &u64| *range < greeted.horizon && !greeted.ranges.contains(range);
        let left = ranges.known().map(|range| range.0).filter(is_gone).chain(greeted.left.iter().copied()).map(RangeId);
        if about == ranges.me() {
            self.left.extend(left);
        } else {
            self.departed.extend(left.map(|range| (about, range)));
        }
        self.sync_peers(ranges, out);
    }
}

fn pin_key(registry: &mut Registry, record: &NodeRecord) -> Option<Output> {
    registry.pin_key(record).map(|key| Output::Key { node: record.id(), key })
}
