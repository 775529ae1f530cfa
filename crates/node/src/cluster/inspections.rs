//! [`Inspections`]: asks all nodes about their replicas for an operator, and keeps the replies until the operator asks again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_rpc::Status;
use dstore_wire::Now;
use dstore_wire::operations::{INSPECT, Inspect, Inspected};

use super::Controller;

use crate::NodeError;
use crate::cluster::store::Store;
use crate::descriptors::Descriptors;
use crate::output::{Caller, Outbox, Output};

/// Time for a node's reply. It waits for nothing.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// A peer counts as a contact for so long. It reports once a second.
pub(super) const CONTACT_AGE_MAX: Duration = Duration::from_secs(3);

/// So many operators can ask at a time. One more displaces the oldest, whose request then begins again.
const ROUNDS_MAX: usize = 8;

/// One request to all nodes.
#[derive(Debug, Default)]
pub(super) struct Inspection {
    /// The id of the operator's request.
    pub(super) id: u64,
    pub(super) began_at: Time,
    pub(super) request: Inspect,
    /// The descriptors when it began. Later ones would name ranges that no reply has yet.
    pub(super) descriptors: Descriptors,
    /// The calls in flight, and the node of each.
    calls: BTreeMap<u64, NodeId>,
    pub(super) replies: BTreeMap<NodeId, Inspected>,
    pub(super) silent: Vec<NodeId>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    rounds: VecDeque<Inspection>,
    last_call: u64,
    /// Whether a recovery has given this node orders since the last look.
    has_recovered: bool,
}

impl Inspections {
    pub(super) fn is_running(&self, id: u64) -> bool {
        self.rounds.iter().any(|round| round.id == id && !round.calls.is_empty())
    }

    /// Takes the last round of a request, if it has one.
    pub(super) fn take(&mut self, id: u64) -> Option<Inspection> {
        self.rounds.remove(self.rounds.iter().position(|round| round.id == id)?)
    }

    pub(crate) fn handle_reply(&mut self, call: u64, result: Result<Bytes, Status>) {
        let found = self.rounds.iter_mut().find_map(|round| Some((round.calls.remove(&call)?, round)));
        let Some((node, round)) = found else { return };
        match INSPECT.decode_reply(result) {
            Ok(reply) => _ = round.replies.insert(node, reply),
            Err(_) => round.silent.push(node),
        }
    }

    /// True once after each step of a recovery.
    pub(crate) fn take_recovered(&mut self) -> bool {
        std::mem::take(&mut self.has_recovered)
    }
}

impl Controller {
    /// Gives a request to this node and to all its peers.
    pub(super) fn inspect_all(
        &mut self,
        now: Now,
        id: u64,
        request: Inspect,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        let (own, body) = (self.inspect(now, &request, ranges, out)?, INSPECT.encode(&request));
        let mut round = Inspection {
            id,
            began_at: now.mono,
            request,
            descriptors: ranges.descriptors().clone(),
            replies: [(ranges.me(), own)].into(),
            ..Inspection::default()
        };
        for to in self.registry().peers() {
            self.inspections.last_call += 1;
            round.calls.insert(self.inspections.last_call, to);
            let token = Caller::Inspection(self.inspections.last_call).token();
            out.push_back(Output::Call {
                to,
                token,
                method: INSPECT.number,
                body: body.clone(),
                timeout: ANSWER_WITHIN,
            });
        }
        if self.inspections.rounds.len() == ROUNDS_MAX {
            self.inspections.rounds.pop_front();
        }
        self.inspections.rounds.push_back(round);
        Ok(())
    }

    /// Carries out the orders of a request at this node, and reports.
    pub(crate) fn inspect(
        &mut self,
        now: Now,
        request: &Inspect,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<Inspected, NodeError> {
        if !request.wants_replicas {
            return ranges.inspect(now, request, false);
        }
        let obeys = !request.lost.is_empty() && !request.lost.contains(&ranges.me().0);
        if obeys {
            self.inspections.has_recovered = true;
            self.membership.declare_lost(now, request.lost.iter().copied().map(NodeId), ranges, out)?;
        }
        Ok(Inspected {
            contacts: self.health.contacts(now.mono, CONTACT_AGE_MAX).iter().map(|node| node.0).collect(),
            ..ranges.inspect(now, request, obeys)?
        })
    }
}
