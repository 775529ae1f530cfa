//! [`LargeAnswers`] downloads, chunk by chunk, the leaders' responses that are [too large for one message](dstore_wire::large_answer).

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_rpc::Status;
use dstore_wire::large_answer::{DISCARD, FETCH, Fetch, Fetched, KeptAnswer};
use dstore_wire::{Claim, Executed, NodeLimits, RefusalCode, ReplyBudget, SessionLane, bytes_of};
use prost::Message as _;

use super::queue::{SubBatch, SubBatchLocation};
use super::{FinishedSubBatch, Sender};

/// This node fetches as many bytes concurrently as so many full chunks have. More would fill the connection to the leader, and other
/// responses would wait behind them.
const CHUNKS_IN_FLIGHT_MAX: usize = 4;

/// The RPCs in flight share the size of so many chunks, for the responses that are sent without a fetch.
const UNFETCHED_CHUNKS: usize = 8;

/// The running and queued downloads of leaders' responses that are too large for one message.
pub(super) struct LargeAnswers {
    chunk_bytes: usize,
    /// A response up to this size is never fetched.
    small_bytes: usize,
    /// The bytes that the RPCs in flight share, for the responses that are sent without a fetch.
    unfetched_bytes: usize,
    /// The downloads that wait for memory, or until fewer bytes are being fetched.
    waiting: Vec<LargeAnswer>,
    /// The downloads that are fetching a chunk, keyed by the token of that RPC.
    running: BTreeMap<u64, LargeAnswer>,
}

/// The download of a leader's response that is too large for one message, with the chunks received so far.
pub(super) struct LargeAnswer {
    lane: SessionLane,
    answer: KeptAnswer,
    executed: Executed,
    claim: Claim,
    pieces: VecDeque<Bytes>,
    fetched_bytes: usize,
    total_bytes: usize,
}

impl LargeAnswers {
    pub(super) fn new(limits: &NodeLimits) -> LargeAnswers {
        let chunk_bytes = limits.answer_part_bytes;
        LargeAnswers {
            chunk_bytes,
            small_bytes: limits.small_reply_bytes_max,
            unfetched_bytes: (UNFETCHED_CHUNKS * chunk_bytes).min(limits.replies_bytes_max / UNFETCHED_CHUNKS),
            waiting: Vec::new(),
            running: BTreeMap::new(),
        }
    }

    /// The size above which the response to a new RPC must be fetched, if that is less than a chunk. `calls` are in flight already.
    ///
    /// A response that is not fetched arrives whether or not this node has memory for it. So the more RPCs are in flight, the smaller it
    /// must be.
    #[inline]
    pub(super) fn fetches_above(&self, calls: usize, budget: &ReplyBudget) -> Option<u32> {
        let share = if budget.has_room() { self.unfetched_bytes / (calls + 1) } else { 0 };
        (share < self.chunk_bytes).then(|| share.max(self.small_bytes) as u32)
    }

    /// Whether another chunk may be fetched now.
    fn has_room(&self) -> bool {
        let bytes =
            self.running.values().map(|it| it.total_bytes.saturating_sub(it.fetched_bytes).min(self.chunk_bytes));
        bytes.sum::<usize>() < CHUNKS_IN_FLIGHT_MAX * self.chunk_bytes
    }

    /// Queues the download of a response that a leader has kept because it is too large for one message.
    pub(super) fn add(&mut self, lane: SessionLane, answer: KeptAnswer, executed: Executed, claim: Claim) {
        let (total_bytes, pieces) = (executed.kept_bytes(), VecDeque::new());
        self.waiting.push(LargeAnswer { lane, answer, executed, claim, pieces, fetched_bytes: 0, total_bytes });
    }

    pub(super) fn has_waiting_downloads(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Removes and returns the download whose next chunk was requested by the RPC with this token.
    pub(super) fn take_in_flight_fetch(&mut self, token: u64) -> Option<LargeAnswer> {
        self.running.remove(&token)
    }
}

impl Sender {
    /// Resumes the downloads of large responses that waited for memory or for other downloads. Returns the commands that are now complete,
    /// with their results.
    #[inline]
    pub fn resume_large_answer_fetches(&mut self, now: Time) -> Vec<FinishedSubBatch> {
        let mut finished = Vec::new();
        if self.large_answers.has_waiting_downloads() {
            for fetching in std::mem::take(&mut self.large_answers.waiting) {
                finished.extend(self.fetch_next_chunk(now, fetching));
            }
        }
        finished
    }

    /// Requests the next chunk of a leader's large response, or queues the download if memory is short or too many chunks are in flight.
    /// Once all chunks have arrived, returns the commands with their results.
    fn fetch_next_chunk(&mut self, now: Time, fetching: LargeAnswer) -> Option<FinishedSubBatch> {
        let (timeout, answer) = (self.timeout, fetching.answer);
        let Some(sub_batch) = self.sub_batch_of(&fetching) else {
            self.out.send(NodeId(answer.node), DISCARD.number, &answer);
            return None;
        };
        // Allow twice the RPC's timeout, so that the commands can still be resent if the RPC times out.
        sub_batch.deadline = now + 2 * timeout;
        if !self.large_answers.has_room() || !fetching.claim.hold(fetching.total_bytes) {
            mark!(FetchWaitsForMemory);
            self.large_answers.waiting.push(fetching);
        } else if fetching.fetched_bytes < fetching.total_bytes {
            let fetch = Fetch { answer, offset: fetching.fetched_bytes as u64 };
            self.large_answers
                .running
                .insert(self.out.queue_peer_rpc(NodeId(answer.node), FETCH.number, &fetch, timeout), fetching);
        } else {
            return self.complete_with_remote_outcomes(
                now,
                fetching.lane,
                fetching.executed.done_with(fetching.pieces),
            );
        }
        None
    }

    /// Handles the result of an RPC that fetched one chunk of a large response. An empty chunk means that the leader no longer has the
    /// response.
    pub(super) fn handle_fetched_chunk(
        &mut self,
        now: Time,
        mut fetching: LargeAnswer,
        result: Result<Bytes, Status>,
    ) -> Option<FinishedSubBatch> {
        let chunk = result.ok().and_then(|body| Fetched::decode(body).ok()).unwrap_or_default();
        if let bytes @ 1.. = bytes_of(&chunk.pieces) {
            fetching.fetched_bytes += bytes;
            fetching.pieces.extend(chunk.pieces);
            return self.fetch_next_chunk(now, fetching);
        }
        mark!(AnswerNotFetched);
        self.out.send(NodeId(fetching.answer.node), DISCARD.number, &fetching.answer);
        let first = self.sub_batch_of(&fetching)?.batch.first;
        self.handle_refusal(now, fetching.lane, first, RefusalCode::Lost);
        None
    }

    /// Returns the commands whose response is being downloaded, or `None` if they no longer wait for that response.
    fn sub_batch_of(&mut self, fetching: &LargeAnswer) -> Option<&mut SubBatch> {
        self.queues
            .get_mut(fetching.lane)?
            .sub_batch_mut()
            .filter(|sub_batch| sub_batch.place == SubBatchLocation::Kept(fetching.answer))
    }
}
