//! Holds a connection at a fence before its messages change their path: see [`message_order`](crate::message_order).

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Group};
use dstore_rpc::NodeId;
use dstore_wire::channels::{FENCE, FENCE_OPEN, Fence};
use dstore_wire::{Now, SessionId, planted, publishes};
use prost::Message as _;

use super::channels::HEARD_AFTER;
use super::state::Gateway;
use crate::at::At;
use crate::message_order::{Offsets, Unfenced, Waiter};
use crate::output::Output;
use crate::rest::Rest;
use crate::session::{Multi, Session};

fn has_events(at: At<'_>) -> bool {
    at.node.shared().events.is_any()
}

/// Whether the leader may send messages when it runs a command.
fn leader_may_publish(at: At<'_>, spec: &CommandSpec) -> bool {
    spec.writes() && (spec.group == Group::Scripting || has_events(at))
}

/// Whether the leader sends the messages of a transaction.
pub(super) fn leader_publishes_for(at: At<'_>, multi: &Multi) -> bool {
    at.node.orders_messages() && multi.commands.iter().any(|(spec, _)| leader_may_publish(at, spec))
}

impl Gateway {
    /// Whether a request must wait at a fence. The session then holds the request and rests.
    pub(super) fn waits_at_fence(
        &mut self,
        at: At<'_>,
        id: SessionId,
        spec: &CommandSpec,
        args: &mut Vec<Bytes>,
    ) -> bool {
        let Some(senders) = self.sessions.get(id).and_then(|session| self.senders_before(at, session, spec)) else {
            return false;
        };
        let Some(session) = self.sessions.get_mut(id) else { return false };
        session.hold_first(std::mem::take(args));
        let until = at.now.mono + HEARD_AFTER;
        if !session.slots.is_empty() {
            self.begin_rest(id, Rest::Turn, until);
            return true;
        }
        session.unfenced = Unfenced::default();
        let number = self.channels.fences.next_number();
        self.begin_rest(id, Rest::Fence { number, senders: senders.len(), until }, until);
        for sender in senders {
            if sender == self.identity.node.0 {
                self.channels.fences.add(Waiter::Session(id, number), until);
            } else {
                let body = Fence { slot: id.slot() as u32, connection: id.client(), number }.encode_to_vec().into();
                self.outputs.push_back(Output::Send { to: NodeId(sender), method: FENCE.number, body });
            }
        }
        true
    }

    /// The nodes whose messages must have arrived before a session runs this command, if any.
    fn senders_before(&self, at: At<'_>, session: &Session, spec: &CommandSpec) -> Option<Vec<u64>> {
        let unfenced = session.unfenced;
        if !(unfenced.through_gateway() || publishes(spec) || spec.id == CommandId::Exec) || self.channels.is_unused() {
            return None;
        }
        let (by_leader, by_gateway) = match &session.multi {
            None => (leader_may_publish(at, spec), publishes(spec)),
            Some(multi) if spec.id == CommandId::Exec => (leader_publishes_for(at, multi), multi.publishes()),
            Some(_) => return None,
        };
        let me = self.identity.node.0;
        let leaders = || self.routes.ranges().filter_map(|range| Some(self.routes.get(range).leader?.0));
        let is_one_path = leaders().all(|leader| leader == me) && self.channels.deferred.is_empty();
        if is_one_path || !at.node.orders_messages() || planted!(self, SkipFences) {
            None
        } else if by_leader {
            unfenced.through_gateway().then(|| vec![me])
        } else {
            (by_gateway && unfenced.through_leader(|| has_events(at))).then(|| leaders().collect())
        }
    }

    /// Tells those whose fence behind this node's messages has opened.
    pub(super) fn open_fences(&mut self, now: Now) {
        let channels = &mut self.channels;
        if channels.fences.is_empty() {
            return;
        }
        let peers = &channels.peers;
        let sent: Offsets = peers.iter().map(|(node, peer)| (*node, peer.sent_bytes)).collect();
        let is_all_sent = channels.deferred.is_empty() && peers.values().all(|peer| peer.pending.is_empty());
        let acknowledged = |node| peers.get(&node).map_or(u64::MAX, |peer| peer.sent_bytes - peer.flying_bytes);
        for waiter in channels.fences.take_open(now.mono, is_all_sent.then_some(&sent), acknowledged) {
            match waiter {
                Waiter::Session(id, number) => self.fence_opened(now, id, number),
                Waiter::Peer(to, fence) => {
                    let body = fence.encode_to_vec().into();
                    self.outputs.push_back(Output::Send { to, method: FENCE_OPEN.number, body });
                }
            }
        }
    }

    /// Handles [`FENCE`] and [`FENCE_OPEN`].
    pub(super) fn handle_fence(&mut self, now: Now, from: NodeId, method: u32, body: &Bytes) {
        let Ok(fence) = Fence::decode(body.clone()) else { return };
        if method == FENCE.number {
            self.channels.fences.add(Waiter::Peer(from, fence), now.mono + HEARD_AFTER);
        } else {
            self.fence_opened(now, SessionId::new(fence.slot, fence.connection), fence.number);
        }
    }

    fn fence_opened(&mut self, now: Now, id: SessionId, opened: u64) {
        let rest = self.sessions.get(id).and_then(|session| session.rest.as_ref());
        if let Some(&Rest::Fence { number, senders, until }) = rest
            && number == opened
        {
            let until = if senders > 1 { until } else { now.mono };
            self.begin_rest(id, Rest::Fence { number, senders: senders.saturating_sub(1), until }, until);
        }
    }
}
