//! [`Fetches`]: the [large answers](dstore_wire::large_answer) that the router fetches from leaders, chunk by chunk.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dstore_raft::Time;
use dstore_rpc::Status;
use dstore_wire::large_answer::{DISCARD, FETCH, Fetch, Fetched, KeptAnswer};
use dstore_wire::{Claim, Executed, Refused, SessionId, bytes_of, planted};
use prost::Message as _;

use super::queue::{Part, Place};
use super::{Finished, Router};
use crate::output::Outbox;

/// Chunks on their way at a time. More would fill the connection to the leader, which then refuses answers.
const RUNNING_MAX: usize = 4;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Fetches {
    /// Answers that wait for memory, or for their turn.
    waiting: Vec<Fetching>,
    /// By the token of the call for the next chunk.
    running: BTreeMap<u64, Fetching>,
}

/// An answer, and the chunks of it that have arrived.
pub(crate) struct Fetching {
    session: SessionId,
    answer: KeptAnswer,
    executed: Executed,
    claim: Claim,
    pieces: VecDeque<Bytes>,
    fetched_bytes: usize,
    total_bytes: usize,
}

impl Fetches {
    /// A leader keeps the answer to a session's part.
    pub(super) fn add(&mut self, session: SessionId, answer: KeptAnswer, executed: Executed, claim: Claim) {
        let (total_bytes, pieces) = (executed.kept_bytes(), VecDeque::new());
        self.waiting.push(Fetching { session, answer, executed, claim, pieces, fetched_bytes: 0, total_bytes });
    }

    pub(super) fn is_any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Removes the fetch that a call belongs to.
    pub(super) fn take_running(&mut self, token: u64) -> Option<Fetching> {
        self.running.remove(&token)
    }
}

impl Router {
    /// Removes the fetches that wait, for [`Router::fetch`] to try again.
    pub(crate) fn take_waiting_fetches(&mut self) -> Vec<Fetching> {
        std::mem::take(&mut self.fetches.waiting)
    }

    /// Asks for the next chunk if there is memory for the answer, or completes the part.
    pub(crate) fn fetch(&mut self, now: Time, fetching: Fetching, out: &mut Outbox) -> Option<Finished> {
        let (timeout, answer) = (self.timeout, fetching.answer);
        let Some(part) = self.part_of(&fetching) else {
            out.send(answer.node, DISCARD.number, &answer);
            return None;
        };
        // The call times out first, so that there is time left to send the part again.
        part.deadline = now + 2 * timeout;
        if self.fetches.running.len() >= RUNNING_MAX || !fetching.claim.hold(fetching.total_bytes) {
            mark!(FetchWaitsForMemory);
            self.fetches.waiting.push(fetching);
        } else if fetching.fetched_bytes < fetching.total_bytes {
            let fetch = Fetch { answer, offset: fetching.fetched_bytes as u64 };
            self.fetches.running.insert(out.call(answer.node, FETCH.number, &fetch, timeout), fetching);
        } else {
            return self.take_answer(now, fetching.session, fetching.executed.done_with(fetching.pieces), out);
        }
        None
    }

    /// The call for a chunk has ended. An empty chunk means that the leader no longer has the answer.
    pub(super) fn handle_fetched(
        &mut self,
        now: Time,
        mut fetching: Fetching,
        result: Result<Bytes, Status>,
        out: &mut Outbox,
    ) -> Option<Finished> {
        let chunk = result.ok().and_then(|body| Fetched::decode(body).ok()).unwrap_or_default();
        if let bytes @ 1.. = bytes_of(&chunk.pieces) {
            fetching.fetched_bytes += bytes;
            fetching.pieces.extend(chunk.pieces);
            return self.fetch(now, fetching, out);
        }
        mark!(FetchFailed);
        out.send(fetching.answer.node, DISCARD.number, &fetching.answer);
        let first = self.part_of(&fetching)?.batch.first;
        if planted!(self, CallUnfetchedNotExecuted) {
            return self.give_up(fetching.session, "NOQUORUM not executed", false, out);
        }
        self.take_back(now, fetching.session, first, Refused::Lost);
        None
    }

    /// The part that waits for an answer, unless it was given up.
    fn part_of(&mut self, fetching: &Fetching) -> Option<&mut Part> {
        self.queues.get_mut(fetching.session)?.part_mut().filter(|part| part.place == Place::Kept(fetching.answer))
    }
}
