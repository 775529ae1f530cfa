//! [`Inquiries`]: questions to other nodes that must be answered before a request starts.
//!
//! The request waits, starts again, and then takes the answers. The questions travel as calls about clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_rpc::Status;
use dstore_wire::SessionId;
use dstore_wire::channels::{CLIENTS, ClientsAsked, ClientsTold};

use super::client_query::ANSWER_WITHIN;
use crate::output::Outbox;

struct Inquiry {
    asked: ClientsAsked,
    /// The nodes, by the tokens of the calls in progress.
    calls: BTreeMap<u64, NodeId>,
    answers: Answers,
}

/// The answer of each node that was asked; none if it has not answered.
pub(crate) type Answers = BTreeMap<NodeId, Option<ClientsTold>>;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Inquiries(BTreeMap<SessionId, Inquiry>);

impl Inquiries {
    /// Asks these nodes, unless this session has asked already. True if its request must wait.
    pub(crate) fn begin(&mut self, id: SessionId, asked: ClientsAsked, nodes: &[NodeId], out: &mut Outbox) -> bool {
        if self.0.get(&id).is_some_and(|inquiry| inquiry.asked == asked) {
            return false;
        }
        let calls = nodes.iter().map(|node| (out.call(*node, CLIENTS.number, &asked, ANSWER_WITHIN), *node)).collect();
        self.0.insert(id, Inquiry { asked, calls, answers: nodes.iter().map(|node| (*node, None)).collect() });
        !nodes.is_empty()
    }

    pub(crate) fn awaits(&self, token: u64) -> bool {
        self.0.values().any(|inquiry| inquiry.calls.contains_key(&token))
    }

    /// A call has ended. Returns its session if it was the last.
    pub(crate) fn handle_reply(&mut self, token: u64, result: Result<Bytes, Status>) -> Option<SessionId> {
        let (id, inquiry) = self.0.iter_mut().find(|(_, inquiry)| inquiry.calls.contains_key(&token))?;
        let node = inquiry.calls.remove(&token)?;
        inquiry.answers.insert(node, CLIENTS.decode_reply(result).ok());
        inquiry.calls.is_empty().then_some(*id)
    }

    /// Ends a session's inquiry, if it has one.
    pub(crate) fn take(&mut self, id: SessionId) -> Option<Answers> {
        self.0.remove(&id).map(|inquiry| inquiry.answers)
    }
}
