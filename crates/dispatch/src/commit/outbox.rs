//! [`Outbox`]: addresses and queues everything that leaves the coordinator.

use std::collections::VecDeque;
use std::sync::Arc;

use dstore_raft::NodeId;
use dstore_storage::RangeId;
use dstore_transaction::Member;
use dstore_transaction::messages::{Action, Id, Participant, Pause, Step, Subject, TransactionName};
use dstore_wire::{Batch, Done, Hint, Outcome, Refused, Request, Told};

use crate::cache::RangeCache;
use crate::evaluation::EvaluationRequest;

/// An action that the transaction coordinator asks its caller to perform. The caller performs the actions in order.
#[derive(Debug)]
pub(crate) enum Output {
    /// Send a transaction message to the leader on a node, which may be the local node. The message may be lost.
    Step(NodeId, Step),
    /// Send a message to the node that limits how often search snapshots block writers. The message asks for permission to take a snapshot,
    /// or reports that the writers are no longer blocked. The node may be this one, and the message may be lost.
    Pause(NodeId, Pause),
    /// Execute a transaction's commands without committing them, then pass the result to
    /// [`Coordinator::handle_evaluation_result`](super::Coordinator::handle_evaluation_result).
    Evaluate(EvaluationRequest),
    /// Begin to fetch the remote keys that a batch declares. Its [`Output::Evaluate`] or [`Output::CancelEvaluation`] follows.
    FetchEarly(EvaluationRequest),
    /// Stop executing this transaction's commands. The dispatcher must not pass their result to `Coordinator::handle_evaluation_result`.
    CancelEvaluation(TransactionName),
    /// Read the next chunk of a large value from its temporary file on another thread, then call
    /// [`Coordinator::handle_chunk_loaded`](super::Coordinator::handle_chunk_loaded) with this name.
    Load(TransactionName, dstore_transaction::PortionLoad),
    /// Find the [`named_keys`](super::named_keys) of this work on another thread, then call
    /// [`Coordinator::handle_named_keys`](super::Coordinator::handle_named_keys).
    CollectKeys(TransactionName, Arc<Batch>),
    /// Pass the result of a request to the code that serves client connections.
    Outcome(Outcome),
    /// Return a blocked client to the range where it was waiting, because the batch that tried to pop an element for it has failed.
    Return(RangeId, Member),
    /// Pass a notice to the code that serves client connections: a Pub/Sub message, or details for the next result, such as a routing hint.
    Tell(Told),
}

/// The coordinator's output queue, with the range cache and the id counter that are needed to address its messages.
pub(super) struct Outbox<'a> {
    pub(super) ranges: &'a mut RangeCache,
    pub(super) last_id: &'a mut Id,
    pub(super) outputs: &'a mut VecDeque<Output>,
}

impl Outbox<'_> {
    /// Sends a transaction message to the range's leader. If no leader is known, the message goes to this node, which may know that the
    /// range was merged away.
    pub(super) fn send(
        &mut self,
        Participant { range, term }: Participant,
        (id, name): (Id, TransactionName),
        action: Action,
    ) {
        let step =
            Step { subject: Subject { range, id, name }, term: term.0, replica_term: None, action: Some(action) };
        self.outputs.push_back(Output::Step(self.ranges.leader(range).unwrap_or(self.last_id.node), step));
    }

    /// Sends the result of a request to the node that the client is connected to.
    pub(super) fn answer(&mut self, request: Request, result: Result<Vec<Done>, Refused>) {
        self.outputs.push_back(Output::Outcome(request.outcome(result)));
    }

    /// Refuses a request, and sends the client's node a `hint` on how to route the retry.
    pub(super) fn refuse(&mut self, request: Request, why: Refused, hint: Hint) {
        self.outputs.push_back(Output::Tell(Told::Hint(request.reply_to, hint.into())));
        self.answer(request, Err(why));
    }

    pub(super) fn next_transaction_id(&mut self) -> Id {
        self.last_id.number += 1;
        *self.last_id
    }
}
