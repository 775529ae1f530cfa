//! [`Redirects`]: invalidations for a REDIRECT to a connection of another node. Behind a load balancer, the connections of one client end at
//! different nodes.
//!
//! One call to each node is in flight, so the invalidations keep their order. None is lost in silence: if two nodes lose each other, one closes
//! the connections that track, and the other invalidates all keys at the connections that listen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_rpc::Status;
use dstore_wire::SessionId;
use dstore_wire::channels::{CLIENTS, ClientsAsked, Redirected};

use crate::output::Outbox;
use crate::session::Invalidation;

/// If more invalidations wait for one node, its clients drop all keys instead.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// A node that takes longer counts as lost.
const DELIVERED_WITHIN: Duration = Duration::from_secs(10);

/// The invalidations on their way to one node.
#[derive(Debug, Default)]
struct Outgoing {
    /// The token of the call in flight, and the clients that it concerns.
    call: Option<(u64, BTreeSet<i64>)>,
    waiting: Vec<Redirected>,
    waiting_bytes: usize,
}

/// How a call has ended.
pub(super) enum Delivery {
    /// The node has passed the invalidations on, except to these clients, which are gone.
    Done { node: NodeId, gone: BTreeSet<i64> },
    /// They may be lost.
    Failed { node: NodeId },
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Redirects {
    me: NodeId,
    outgoing: BTreeMap<NodeId, Outgoing>,
    /// The connections of this node that others redirect to, by their CLIENT ID, with those nodes.
    listeners: BTreeMap<i64, (SessionId, BTreeSet<NodeId>)>,
}

impl Redirects {
    pub(super) fn of_node(me: NodeId) -> Redirects {
        Redirects { me, ..Redirects::default() }
    }

    /// Sends an invalidation to a client of another node.
    pub(super) fn send(&mut self, node: NodeId, client: i64, keys: Invalidation, out: &mut Outbox) {
        let outgoing = self.outgoing.entry(node).or_default();
        outgoing.waiting_bytes += keys.bytes_len();
        outgoing.waiting.push(match keys {
            Invalidation::Keys(keys) | Invalidation::Prefixed(_, keys) => Redirected { client, keys, all: false },
            Invalidation::All => Redirected { client, keys: Vec::new(), all: true },
        });
        if outgoing.waiting_bytes > WAITING_BYTES_MAX {
            let clients: BTreeSet<i64> = outgoing.waiting.iter().map(|it| it.client).collect();
            let all = clients.into_iter().map(|client| Redirected { client, keys: Vec::new(), all: true });
            (outgoing.waiting, outgoing.waiting_bytes) = (all.collect(), 0);
        }
        self.flush(node, out);
    }

    fn flush(&mut self, node: NodeId, out: &mut Outbox) {
        let is_due = |outgoing: &&mut Outgoing| outgoing.call.is_none() && !outgoing.waiting.is_empty();
        let Some(outgoing) = self.outgoing.get_mut(&node).filter(is_due) else { return };
        let redirected = std::mem::take(outgoing).waiting;
        let clients = redirected.iter().map(|it| it.client).collect();
        let asked = ClientsAsked { redirected, from: self.me.0, ..ClientsAsked::default() };
        outgoing.call = Some((out.call(node, CLIENTS.number, &asked, DELIVERED_WITHIN), clients));
    }

    /// The node that this call goes to, if it is one of these.
    pub(super) fn node_of(&self, token: u64) -> Option<NodeId> {
        let is_called = |outgoing: &Outgoing| outgoing.call.as_ref().is_some_and(|(call, _)| *call == token);
        self.outgoing.iter().find(|(_, outgoing)| is_called(outgoing)).map(|(node, _)| *node)
    }

    pub(super) fn handle_reply(
        &mut self,
        token: u64,
        result: Result<Bytes, Status>,
        out: &mut Outbox,
    ) -> Option<Delivery> {
        let node = self.node_of(token)?;
        let (_, mut gone) = self.outgoing.get_mut(&node)?.call.take()?;
        let Ok(told) = CLIENTS.decode_reply(result) else { return Some(Delivery::Failed { node }) };
        for client in &told.found {
            gone.remove(client);
        }
        self.flush(node, out);
        Some(Delivery::Done { node, gone })
    }

    /// Another node begins to redirect to this session.
    pub(super) fn add_listener(&mut self, id: SessionId, node: NodeId) {
        self.listeners.entry(id.client().cast_signed()).or_insert((id, BTreeSet::new())).1.insert(node);
    }

    /// Only a session that was added counts: after a restart, another client may have the same id.
    pub(super) fn listener(&self, client: i64, node: NodeId) -> Option<SessionId> {
        self.listeners.get(&client).filter(|(_, nodes)| nodes.contains(&node)).map(|(id, _)| *id)
    }

    pub(super) fn remove_listener(&mut self, id: SessionId) {
        self.listeners.remove(&id.client().cast_signed());
    }

    /// Drops what waits for a node. Returns the sessions that it redirects to.
    pub(super) fn lose(&mut self, node: NodeId) -> Vec<SessionId> {
        if let Some(outgoing) = self.outgoing.get_mut(&node) {
            (outgoing.waiting, outgoing.waiting_bytes) = (Vec::new(), 0);
        }
        self.listeners.values().filter(|(_, nodes)| nodes.contains(&node)).map(|(id, _)| *id).collect()
    }
}
