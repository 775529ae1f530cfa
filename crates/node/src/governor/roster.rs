//! The cluster's nodes and their addresses: see [`Roster`](crate::roster::Roster).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Configuration;
use dstore_range::{Applied, LEVEL, SYSTEM_RANGE};
use dstore_rpc::{Identity, NodeId, Status};
use dstore_storage::layout::{local, system};
use dstore_storage::{Direction, Engine, Log, RangeId, Reader};
use dstore_wire::messages::{GREET, Greeted, NodeRecord};
use dstore_wire::{Now, planted};
use prost::Message as _;

use super::Governor;
use crate::NodeError;
use crate::node::Node;
use crate::output::{Output, token_of};
use crate::roster::{Announced, Member, Roster};
use crate::whereabouts::logged_records;

/// A leader greets a member that was silent for longer.
const SILENT_AFTER: Duration = Duration::from_secs(2);

impl<E: Engine> Node<E> {
    /// Sets the addresses that clients are told, once the listeners are open.
    pub fn announce(&mut self, announced: Announced) {
        self.gateway.set_tls_listener(announced.tls.as_ref().map(|(listener, _)| *listener));
        self.governor.roster.announced = announced;
    }

    /// Whether this node knows the key of another: from then on, nobody else can speak in that node's name.
    pub fn knows_key(&self, node: NodeId) -> bool {
        self.governor.knows_key(node)
    }
}

impl<E: Engine> Governor<E> {
    /// All node records in this node's copy of the system range.
    pub(crate) fn node_records(engine: &impl Reader) -> Result<Vec<NodeRecord>, NodeError> {
        let span = system::nodes_span();
        let mut cursor = engine.scan(&span.start..&span.end, Direction::Forward)?;
        let mut records = Vec::new();
        while let Some((_, value)) = cursor.entry() {
            // Skips a record in a newer version's format.
            records.extend(NodeRecord::decode(value).ok());
            cursor.advance()?;
        }
        Ok(records)
    }

    /// The same records, updated with later entries of the log.
    pub(crate) fn first_records(engine: &impl Reader, log: &dyn Log) -> Result<Vec<NodeRecord>, NodeError> {
        let applied = Applied::decode(engine.get(&Applied::key(SYSTEM_RANGE))?.as_deref())?;
        let mut records = Self::node_records(engine)?;
        records.extend(logged_records(log, SYSTEM_RANGE, applied.position.index)?);
        Ok(records)
    }

    /// The roster that a node starts with.
    pub(crate) fn first_roster(
        engine: &impl Engine,
        log: &dyn Log,
        pass: Bytes,
        (founders, contacts): (Vec<Member>, Vec<Member>),
    ) -> Result<Roster, NodeError> {
        let pass = Self::first_pass(engine, pass, !contacts.is_empty())?;
        let members: Vec<Member> = founders.into_iter().chain(contacts).collect();
        let mut roster = Roster::new(Self::first_records(engine, log)?, &members);
        roster.pass = pass;
        Ok(roster)
    }

    /// This node's current record.
    pub(crate) fn own_record(&self) -> NodeRecord {
        NodeRecord {
            node: self.identity.node.0,
            incarnation: self.identity.incarnation.0,
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
            announced: self.roster.announced.address.clone(),
            announced_tls: self.roster.announced.tls.as_ref().map(|(_, address)| address.clone()).unwrap_or_default(),
            version: self.version.to_owned(),
            level: LEVEL,
            key: Bytes::copy_from_slice(&self.key.0),
            ..NodeRecord::default()
        }
    }

    /// Tells the driver the key of a node, as the system range has it.
    pub(crate) fn tell_key(&mut self, record: &NodeRecord) {
        let node = NodeId(record.node);
        if let Some(key) = record.public_key().filter(|_| node != self.identity.node)
            && self.roster.keys.insert(record.node, key) != Some(key)
            && !planted!(self, TrustAnyKey)
        {
            self.outputs.push_back(Output::Key { node, key });
        }
    }

    /// Whether the driver was told a node's key.
    pub(crate) fn knows_key(&self, node: NodeId) -> bool {
        self.roster.keys.contains_key(&node.0)
    }

    /// Takes in the changes to the system range since the last call.
    pub(crate) fn refresh_roster(&mut self) -> Result<(), NodeError> {
        let applied = self.ranges.get(SYSTEM_RANGE).map(|here| here.applied().position.index);
        if self.roster.read_at != applied {
            for record in Self::node_records(&self.engine)? {
                self.roster.note(&record);
                self.tell_key(&record);
            }
            if let Some(pass) = self.engine.get(&system::pass_key())? {
                self.roster.pass = pass;
            }
            self.refresh_level()?;
            self.refresh_invitations()?;
            self.refresh_descriptors()?;
            self.roster.read_at = applied;
            self.tell_peers();
        }
        Ok(())
    }

    /// Tells the driver which peers were added, moved or removed.
    pub(crate) fn tell_peers(&mut self) {
        let me = self.identity.node.0;
        if self.roster.is_removed(me) {
            self.begin_to_leave();
        }
        self.was_removed |= self.has_left();
        let ranges = || self.ranges.iter();
        let members = ranges().flat_map(|here| here.members().members());
        let leaders = ranges().filter_map(|here| here.leader().map(|(leader, _)| leader));
        let mut needed: BTreeSet<u64> = members.chain(leaders).map(|node| node.0).collect();
        if ranges().any(|here| !here.members().is_member(dstore_raft::NodeId(me))) {
            // This copy predates this node's membership, so it does not tell which nodes the range needs.
            needed.extend(self.roster.all().map(|record| record.node));
        }
        for (node, address) in self.roster.changes(me, &needed) {
            self.outputs.push_back(Output::Peer { node: NodeId(node), address });
        }
    }

    /// Whether this node was removed and every range has let it go, as their leaders report. Until then it must keep
    /// running: its vote may be needed to commit its own removal.
    fn has_left(&self) -> bool {
        let mut ranges = self.ranges.ids().into_iter().chain(self.described.iter().copied());
        let told = ranges.all(|range| self.left.contains(&range));
        told || (planted!(self, LeaveAtOnce) && self.roster.is_removed(self.identity.node.0))
    }

    /// Whether a removed node has left a range for good: the range has recorded the removal, so no leader adds the node
    /// again, and its members do not include the node. Both are applied, hence committed. So this stays true, and any
    /// copy of the range may report it, however old.
    fn has_let_go(&self, range: RangeId, node: u64) -> Result<bool, NodeError> {
        let planted = planted!(self, LetGoUnwritten) && self.roster.is_removed(node);
        if !planted && self.engine.get(&local::removed_key(range, node))?.is_none() {
            return Ok(false);
        }
        let stored = self.engine.get(&local::members_key(range))?;
        let members = stored.and_then(|stored| Configuration::decode(&stored).ok());
        if planted && members.is_none() {
            return Ok(true);
        }
        Ok(!members.ok_or(NodeError::Members { range })?.is_member(dstore_raft::NodeId(node)))
    }

    /// Whether a removed node has left a range for good. If another node leads the range, this asks the leader; a later
    /// call sees the answer.
    pub(crate) fn is_gone(&mut self, range: RangeId, node: u64) -> Result<bool, NodeError> {
        if self.gone.contains(&(node, range)) || (node == self.identity.node.0 && self.left.contains(&range)) {
            return Ok(true);
        }
        if self.has_let_go(range, node)? {
            self.gone.insert((node, range));
            return Ok(true);
        }
        let Some(record) = self.roster.get(node).filter(|record| record.is_removed()).cloned() else {
            return Ok(false);
        };
        match self.ranges.get(range).and_then(|here| here.leader()) {
            Some((leader, _)) if leader.0 == self.identity.node.0 => {}
            Some((leader, _)) => self.greet_about(leader, &record),
            // This node may have left the range itself and no longer hear of its leader.
            None => {
                let peers: Vec<u64> = self.roster.told.keys().copied().collect();
                peers.into_iter().for_each(|peer| self.greet_about(NodeId(peer), &record));
            }
        }
        Ok(false)
    }

    /// Begins this node's removal. Clients are disconnected while it can still answer them: after it has left the
    /// ranges it no longer knows their leaders.
    fn begin_to_leave(&mut self) {
        if !std::mem::replace(&mut self.is_leaving, true) {
            tracing::warn!("this node is being removed from its cluster and accepts no more clients");
        }
    }

    /// Tells a peer this node's record and asks for the others.
    pub(crate) fn greet(&mut self, peer: NodeId) {
        self.greet_about(peer, &self.own_record());
    }

    /// Sends a peer this node's record, or the record of a removed node.
    fn greet_about(&mut self, peer: NodeId, record: &NodeRecord) {
        self.last_token += 1;
        let token = self.last_token;
        self.greeting.insert(token, record.node);
        let body = GREET.encode(&NodeRecord { proof: self.proof_for(peer), ..record.clone() });
        let timeout = self.limits.request_timeout;
        let token = token_of(token, true);
        self.outputs.push_back(Output::Call { to: peer, token, method: GREET.number, body, timeout });
    }

    /// Greets peers that may help. A node without a leader may have been removed, or its peers may not know its
    /// address. A removed node asks all peers whether every range has let it go.
    pub(crate) fn greet_somebody(&mut self, now: Now) {
        if self.is_leaving {
            let peers: Vec<u64> = self.roster.told.keys().copied().collect();
            peers.into_iter().for_each(|peer| self.greet(NodeId(peer)));
            return;
        }
        // A member that does not answer its leader may not know the leader's address.
        let led = self.ranges.iter().filter(|here| here.serving().is_some());
        let silent =
            led.flat_map(|here| here.status().peers).filter(|peer| now.mono.since(peer.heard_at) > SILENT_AFTER);
        let silent: BTreeSet<u64> = silent.map(|peer| peer.id.0).collect();
        silent.into_iter().for_each(|peer| self.greet(NodeId(peer)));
        if self.ranges.get(SYSTEM_RANGE).is_some_and(|here| here.leader().is_some()) {
            return;
        }
        if let Some(peer) = self.roster.peer_after(self.last_greeted) {
            self.last_greeted = peer;
            self.greet(NodeId(peer));
        }
    }

    /// Whether a range has a node as a member, also by entries that are not applied yet. After a crash the data may
    /// predate the change that added the node, and that change may need its vote.
    pub(crate) fn is_counted_on(&self, node: u64) -> bool {
        let id = dstore_raft::NodeId(node);
        self.ranges.iter().any(|here| here.members().is_member(id))
    }

    /// Handles a peer's greeting: its own record, or a question about a removed node. A peer that is unknown here may have joined
    /// while this node was away and may even lead it. If its proof is valid, its messages are accepted and it learns this node's
    /// address. Records from other nodes are ignored. The result also says whether the peer's messages are accepted.
    pub(crate) fn greeted_by(
        &mut self,
        now: Now,
        from: Identity,
        mut record: NodeRecord,
    ) -> Result<(Greeted, bool), NodeError> {
        let proof = std::mem::take(&mut record.proof);
        let is_heard = record.is_own(from) && self.is_member(from.node, &proof);
        if is_heard {
            self.roster.note(&record);
            self.note_node(now, &record)?;
            self.tell_peers();
        }
        let mut left = Vec::new();
        for range in self.ranges.ids() {
            if self.has_let_go(range, record.node)? {
                left.push(range.0);
            }
        }
        Ok((Greeted { left, nodes: self.roster.all().cloned().collect() }, is_heard))
    }

    /// A greeting was answered or has failed.
    pub(crate) fn handle_greeted(&mut self, token: u64, result: Result<Bytes, Status>) {
        if let Some(about) = self.greeting.remove(&token)
            && let Ok(greeted) = GREET.decode_reply(result)
        {
            self.greeted(about, &greeted);
        }
    }

    /// Takes in a peer's answer: its node records, and the ranges that the node in question has left.
    fn greeted(&mut self, about: u64, greeted: &Greeted) {
        greeted.nodes.iter().filter(|record| record.is_sound()).for_each(|record| self.roster.note(record));
        let left = greeted.left.iter().map(|range| RangeId(*range));
        if about == self.identity.node.0 {
            self.left.extend(left);
        } else {
            self.gone.extend(left.map(|range| (about, range)));
        }
        self.tell_peers();
    }
}
