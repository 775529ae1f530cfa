//! [`Fetches`]: the [large answers](dstore_wire::large_answer) that this gateway fetches from leaders.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dstore_wire::large_answer::{Fetch, Fetched, KeptAnswer};
use dstore_wire::{Claim, Done, Executed, ReplyBudget, SessionId};

/// Parts on their way at a time. More would fill the connection to the leader, which then refuses answers.
const RUNNING_MAX: usize = 4;

/// See the [module](self).
pub(crate) struct Fetches {
    budget: ReplyBudget,
    /// Answers that wait for memory, or for their turn.
    waiting: Vec<Fetching>,
    /// By the token of the call for the next part.
    running: BTreeMap<u64, Fetching>,
}

/// An answer, and the parts of it that have arrived.
pub(crate) struct Fetching {
    pub(crate) session: SessionId,
    pub(crate) answer: KeptAnswer,
    executed: Executed,
    claim: Claim,
    pieces: VecDeque<Bytes>,
    fetched_bytes: usize,
    total_bytes: usize,
}

/// The next step of a fetch.
pub(crate) enum Step {
    /// It waits for memory, or for its turn.
    Wait,
    /// Make this call.
    Call(Fetch),
    /// These are the results; `None` if they cannot be read.
    Done(Option<Vec<Done>>),
}

impl Fetches {
    pub(crate) fn new(budget: ReplyBudget) -> Fetches {
        Fetches { budget, waiting: Vec::new(), running: BTreeMap::new() }
    }

    pub(crate) fn budget(&self) -> &ReplyBudget {
        &self.budget
    }

    /// A leader keeps the answer to a session's batch.
    pub(crate) fn add(&mut self, session: SessionId, answer: KeptAnswer, executed: Executed) {
        let (claim, total_bytes, pieces) = (self.budget.claim(), executed.kept_bytes(), VecDeque::new());
        self.waiting.push(Fetching { session, answer, executed, claim, pieces, fetched_bytes: 0, total_bytes });
    }

    pub(crate) fn waits_for_memory(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn take_waiting(&mut self) -> Vec<Fetching> {
        std::mem::take(&mut self.waiting)
    }

    /// Removes the fetch that a call belongs to.
    pub(crate) fn take_running(&mut self, token: u64) -> Option<Fetching> {
        self.running.remove(&token)
    }

    /// Takes a fetch one step further. A call gets this token.
    pub(crate) fn step(&mut self, fetching: Fetching, token: u64) -> Step {
        if self.running.len() >= RUNNING_MAX || !fetching.claim.hold(fetching.total_bytes) {
            mark!(FetchWaitsForMemory);
            self.waiting.push(fetching);
            Step::Wait
        } else if fetching.fetched_bytes < fetching.total_bytes {
            let fetch = Fetch { answer: fetching.answer, offset: fetching.fetched_bytes as u64 };
            self.running.insert(token, fetching);
            Step::Call(fetch)
        } else {
            Step::Done(fetching.executed.done_with(fetching.pieces))
        }
    }
}

impl Fetching {
    /// Adds the next part. False if it is empty: the leader no longer has the answer.
    pub(crate) fn add(&mut self, part: Fetched) -> bool {
        let bytes: usize = part.pieces.iter().map(Bytes::len).sum();
        self.fetched_bytes += bytes;
        self.pieces.extend(part.pieces);
        bytes > 0
    }
}
