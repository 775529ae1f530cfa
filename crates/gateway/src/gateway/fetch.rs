//! Makes the calls of [`Fetches`](crate::fetches::Fetches), and completes their batches.

use bytes::Bytes;
use dstore_rpc::{NodeId, Status};
use dstore_wire::large_answer::{DISCARD, FETCH, Fetched, KeptAnswer};
use dstore_wire::{Refused, planted};
use prost::Message as _;

use super::state::Gateway;
use crate::at::At;
use crate::fetches::{Fetching, Step};
use crate::output::Output;
use crate::session::{Outstanding, Place};

impl Gateway {
    /// Starts the fetches that there is memory for.
    pub(super) fn start_fetches(&mut self, at: At<'_>) {
        for fetching in self.fetches.take_waiting() {
            self.fetch_next(at, fetching);
        }
    }

    /// Asks for the next part, or completes the batch.
    fn fetch_next(&mut self, at: At<'_>, fetching: Fetching) {
        let (timeout, session, answer) = (self.limits.request_timeout, fetching.session, fetching.answer);
        let Some(outstanding) = self.batch_of(&fetching) else { return self.discard_answer(answer) };
        // The call times out first, so that there is time left to send the batch again.
        outstanding.deadline = at.now.mono + 2 * timeout;
        let token = self.last_token + 1;
        match self.fetches.step(fetching, token) {
            Step::Wait => {}
            Step::Call(fetch) => {
                self.last_token = token;
                let (to, body) = (NodeId(answer.node), fetch.encode_to_vec().into());
                self.outputs.push_back(Output::Call { to, token, method: FETCH.number, body, timeout });
            }
            Step::Done(done) => self.take_answer(at, session, done),
        }
    }

    /// The call for a part has ended.
    pub(super) fn part_fetched(&mut self, at: At<'_>, mut fetching: Fetching, result: Result<Bytes, Status>) {
        if result.ok().and_then(|body| Fetched::decode(body).ok()).is_some_and(|part| fetching.add(part)) {
            return self.fetch_next(at, fetching);
        }
        mark!(FetchFailed);
        self.discard_answer(fetching.answer);
        if let Some(first) = self.batch_of(&fetching).map(|outstanding| outstanding.batch.first) {
            if planted!(self, CallUnfetchedNotExecuted) {
                return self.give_up(at, fetching.session, "NOQUORUM not executed", false);
            }
            self.take_back(fetching.session, first, Refused::Lost);
        }
    }

    /// Tells a leader to drop an answer.
    pub(super) fn discard_answer(&mut self, answer: KeptAnswer) {
        let body = answer.encode_to_vec().into();
        self.outputs.push_back(Output::Send { to: NodeId(answer.node), method: DISCARD.number, body });
    }

    /// The batch that waits for an answer, unless it was given up.
    fn batch_of(&mut self, fetching: &Fetching) -> Option<&mut Outstanding> {
        let outstanding = self.sessions.get_mut(fetching.session)?.outstanding.as_mut();
        outstanding.filter(|outstanding| outstanding.place == Place::Kept(fetching.answer))
    }
}
