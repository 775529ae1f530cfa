//! Serves the gateways of other nodes: executes their batches, and tells them about slow ones.

use std::sync::Arc;

use bytes::Bytes;
use dstore_range::SYSTEM_RANGE;
use dstore_rpc::{Identity, NodeId, RequestId};
use dstore_storage::{Engine, RangeId};
use dstore_wire::large_answer::{DISCARD, KeptAnswer};
use dstore_wire::messages::{AWAITED, Awaited, WORKING};
use dstore_wire::{Execute, Executed, Now, Origin, Refused, ReplyTo, Request};
use prost::Message as _;

use super::Node;
use crate::NodeError;
use crate::output::Output;

impl<E: Engine> Node<E> {
    /// Executes a batch for another node's gateway.
    pub(super) fn execute_for(
        &mut self,
        now: Now,
        from: Identity,
        request: RequestId,
        execute: Execute,
    ) -> Result<(), NodeError> {
        let range = RangeId(execute.range);
        let Execute { term, epoch, incarnation, connection, fetches, .. } = execute;
        let is_congested = self.is_congested();
        // Requests from a removed node are refused: its records are about to be deleted. It stops soon, and its clients reconnect elsewhere.
        let refused = if self.governor.is_out(from.node.0, range) || !self.governor.hears(from.node) {
            Refused::NotLeader
        } else if range == SYSTEM_RANGE || !execute.is_own(from) {
            Refused::Stale
        } else if let Some(here) = self.governor.ranges.get_mut(range) {
            if let Some(batch) = execute.batch(now.mono) {
                let origin = Origin { node: from.node.0, incarnation, connection };
                let (reply_to, batch) = (ReplyTo::Peer { request, fetches }, Arc::new(batch));
                let asked = Request { reply_to, origin, is_remembered: true, batch };
                here.handle_remote_request(now, asked, (term, epoch), is_congested)?;
                self.hear_range(now, range);
                return self.governor.take_failure();
            }
            Refused::Stale
        } else {
            Refused::NotLeader
        };
        let result = Ok(Executed::encode_refusal(refused));
        self.governor.outputs.push_back(Output::Answer { request, result });
        Ok(())
    }

    /// Handles a message about batches in progress. False if the message is about something else.
    pub(super) fn handle_batch_message(&mut self, now: Now, from: NodeId, method: u32, body: &Bytes) -> bool {
        let awaited = || Awaited::decode(body.clone()).unwrap_or_default();
        match method {
            number if number == AWAITED.number => self.handle_awaited(now, from, &awaited()),
            number if number == WORKING.number => self.gateway.handle_working(now, &awaited()),
            number if number == DISCARD.number => {
                self.answers.discard(from.0, KeptAnswer::decode(body.clone()).unwrap_or_default());
            }
            _ => return false,
        }
        true
    }

    fn handle_awaited(&mut self, now: Now, from: NodeId, awaited: &Awaited) {
        self.answers.renew(now.mono, from.0, awaited);
        let Some(here) = self.governor.ranges.get_mut(RangeId(awaited.range)) else { return };
        here.renew(now, from.0, awaited);
        let working = here.working_on(now, from.0, awaited);
        if !working.connections.is_empty() {
            let body = working.encode_to_vec().into();
            self.governor.outputs.push_back(Output::Send { to: from, method: WORKING.number, body });
        }
    }
}
