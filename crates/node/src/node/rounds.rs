//! What waits at this node for a round of heartbeats to confirm it as the leader of a range: the reads that I/O threads hold, and
//! questions about the users.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_gateway::USERS_QUESTION;
use dstore_rpc::{Code, Execution, RequestId, Status};
use dstore_storage::{Engine, RangeId};
use dstore_wire::Now;
use dstore_wire::channels::CLIENTS;

use super::Node;
use crate::output::{Output, RoundTicket};

/// The gateway that has made a call about clients.
#[derive(Clone, Copy)]
pub(super) enum Asker {
    Peer(RequestId),
    /// This node's own, with the token of its call.
    Own(u64),
}

enum Waiter {
    Thread(RoundTicket),
    /// A question about the users, with the body of its call.
    Question(Asker, Bytes),
}

/// The waiters, by the tickets that their ranges know. A range ends every round that it is asked for.
#[derive(Default)]
pub(super) struct RoundWaiters {
    waiting: BTreeMap<u64, Waiter>,
    last_ticket: u64,
}

impl<E: Engine> Node<E> {
    /// Has a quorum confirm that this node leads a range, for the reads that an I/O thread holds. [`Output::RoundEnded`] follows.
    pub fn request_round(&mut self, range: RangeId, ticket: RoundTicket) {
        self.wait_for_round(self.now, range, Waiter::Thread(ticket));
    }

    /// Answers a call about clients. A question about the users waits until this node is confirmed as the leader that was asked.
    pub(super) fn handle_clients_call(&mut self, now: Now, asker: Asker, body: Bytes) {
        let question = CLIENTS.decode_request(body.clone()).ok().filter(|asked| asked.args == [USERS_QUESTION]);
        let range = question.and_then(|asked| self.ranges.get(RangeId(*asked.ranges.first()?)));
        match range.filter(|range| range.leads_by_rounds_since().is_some()).map(|range| range.id()) {
            Some(range) => self.wait_for_round(now, range, Waiter::Question(asker, body)),
            None => self.answer_clients_call(now, asker, body),
        }
    }

    fn wait_for_round(&mut self, now: Now, range: RangeId, waiter: Waiter) {
        self.round_waiters.last_ticket += 1;
        let ticket = self.round_waiters.last_ticket;
        self.round_waiters.waiting.insert(ticket, waiter);
        match self.ranges.get_mut(range) {
            Some(replica) => replica.request_round(ticket),
            None => self.end_round(now, range, ticket, false),
        }
    }

    pub(super) fn end_round(&mut self, now: Now, range: RangeId, ticket: u64, is_confirmed: bool) {
        match self.round_waiters.waiting.remove(&ticket) {
            Some(Waiter::Thread(ticket)) => self.outputs.push_back(Output::RoundEnded { range, ticket, is_confirmed }),
            Some(Waiter::Question(asker, body)) if is_confirmed => self.answer_clients_call(now, asker, body),
            Some(Waiter::Question(asker, _)) => {
                let status = Status::new(Code::Unavailable, Execution::NotExecuted, "it no longer leads".to_owned());
                self.send_answer(now, asker, Err(status));
            }
            None => {}
        }
    }

    fn answer_clients_call(&mut self, now: Now, asker: Asker, body: Bytes) {
        let answer = self.gateway.clients_asked(at!(self, now), body);
        self.drain_gateway(now);
        self.send_answer(now, asker, answer);
    }

    fn send_answer(&mut self, now: Now, asker: Asker, result: Result<Bytes, Status>) {
        match asker {
            Asker::Peer(request) => self.outputs.push_back(Output::Answer { request, result }),
            Asker::Own(token) => self.gateway.handle_reply(at!(self, now), token, result),
        }
    }
}
