//! Waiting reads.
//!
//! A read is answered from the applied state, which requires two things: the state must contain everything committed
//! before the read arrived, and no other leader may have committed more. The leader records its commit index when the
//! read arrives. It answers when it has applied that index, and either its lease holds *at that moment* or a quorum has
//! answered a heartbeat round that began after the read arrived. One round serves all reads waiting for it. Both also
//! require that the first entry of the leader's term is committed: before that, its commit index may be behind what
//! earlier leaders committed.
//!
//! A voter that passes a read to the leader can take the place of its own answer to a round. It names the term that it was in after
//! the read had arrived. If that is the leader's term, it had voted for no later leader by then. So where these two are a quorum, no
//! later leader had been elected when the read began.
//!
//! A follower sends all its waiting reads as one numbered request. An answer also covers earlier requests. An answer to
//! a request from before this node's crash must not be taken for one to a current request with the same number; the
//! incarnation distinguishes them.

use std::collections::VecDeque;

use crate::message::ReadContext;
use crate::ready::{ReadId, ReadReady};
use crate::types::{LogIndex, NodeId, Time};

/// A read waiting on the leader.
#[derive(Debug)]
pub(crate) struct Waiting<W> {
    pub(crate) who: W,
    /// The commit index when it arrived, or when the first entry of the leader's term was committed, whichever was later.
    pub(crate) index: Option<LogIndex>,
    /// The first heartbeat round that begins after it arrived.
    pub(crate) round: u64,
}

#[derive(Debug)]
pub(crate) struct Reads {
    /// Leader: its own reads in order of arrival, and so ordered by index and round.
    pub(crate) local: VecDeque<Waiting<ReadId>>,
    /// Leader: requests of followers, ordered the same way.
    pub(crate) remote: VecDeque<Waiting<(NodeId, ReadContext)>>,
    /// Follower: reads that need an index from the leader, with the number of their request.
    asked: VecDeque<(ReadId, u64)>,
    /// Reads that may be answered once this node has applied their index.
    confirmed: VecDeque<ReadReady>,
    dropped: Vec<ReadId>,
    incarnation: u64,
    /// Number of the latest request.
    batch: u64,
    /// Number of the last request that was sent.
    sent: u64,
    /// Whether the request must be sent, or sent again.
    ask: bool,
    /// When it was last sent.
    asked_at: Time,
}

impl Reads {
    pub(crate) fn new(incarnation: u64) -> Reads {
        Reads {
            local: VecDeque::new(),
            remote: VecDeque::new(),
            asked: VecDeque::new(),
            confirmed: VecDeque::new(),
            dropped: Vec::new(),
            incarnation,
            batch: 0,
            sent: 0,
            ask: false,
            asked_at: Time::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.local.len() + self.remote.len() + self.asked.len() + self.confirmed.len()
    }

    /// Adds a follower's read to the request that was not sent yet. It must not join one that is being resent: an
    /// answer from before this read may already be on its way.
    pub(crate) fn ask_for(&mut self, id: ReadId) {
        if self.batch == self.sent {
            self.batch += 1;
        }
        self.asked.push_back((id, self.batch));
        self.ask = true;
    }

    /// Resends the request if it was sent before `then`: it or its answer may have been lost.
    pub(crate) fn ask_again_if_before(&mut self, then: Time) {
        self.ask |= !self.asked.is_empty() && self.asked_at < then;
    }

    /// The request to send now. Later reads are not part of it.
    #[inline]
    pub(crate) fn take_question(&mut self, now: Time) -> Option<ReadContext> {
        let ask = std::mem::take(&mut self.ask);
        if ask {
            (self.asked_at, self.sent) = (now, self.batch);
        }
        ask.then_some(ReadContext { incarnation: self.incarnation, batch: self.batch })
    }

    /// Handles the leader's answer: it covers this request and all earlier ones.
    pub(crate) fn answered(&mut self, context: ReadContext, index: LogIndex) {
        if context.incarnation != self.incarnation {
            return;
        }
        while let Some((id, _)) = self.asked.pop_front_if(|(_, batch)| *batch <= context.batch) {
            self.confirm(id, index);
        }
    }

    pub(crate) fn confirm(&mut self, id: ReadId, index: LogIndex) {
        self.confirmed.push_back(ReadReady { id, index });
    }

    /// Leadership has changed: reads that are not confirmed are dropped.
    pub(crate) fn drop_unanswered(&mut self) {
        self.dropped.extend(self.local.drain(..).map(|w| w.who));
        self.dropped.extend(self.asked.drain(..).map(|(id, _)| id));
        self.remote.clear();
        self.ask = false;
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.confirmed.is_empty() || !self.dropped.is_empty()
    }

    #[inline]
    pub(crate) fn take_dropped(&mut self) -> Vec<ReadId> {
        std::mem::take(&mut self.dropped)
    }

    /// Confirmed reads whose index is applied. Answers of two leaders may arrive out of order, so all reads are checked.
    #[inline]
    pub(crate) fn take_ready(&mut self, applied: LogIndex) -> Vec<ReadReady> {
        if self.confirmed.is_empty() {
            return Vec::new();
        }
        let ready = self.confirmed.iter().filter(|r| r.index <= applied).copied().collect();
        self.confirmed.retain(|r| r.index > applied);
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer to a question that was sent may be on its way, and lack a write that was acknowledged since. The
    /// explorer cannot reach this case, because it takes the output after every call.
    #[test]
    fn a_read_does_not_join_a_question_that_may_be_answered_already() {
        let mut reads = Reads::new(1);
        let now = Time::from_nanos(1000);
        reads.ask_for(ReadId(1));
        reads.ask_for(ReadId(2));
        let first = reads.take_question(now).unwrap();
        // The answer is slow, so the request is resent, and another read arrives before that happens.
        reads.ask_again_if_before(Time::from_nanos(2000));
        reads.ask_for(ReadId(3));
        reads.answered(first, LogIndex(7));
        let ids = |ready: Vec<ReadReady>| ready.into_iter().map(|read| read.id).collect::<Vec<_>>();
        assert_eq!(ids(reads.take_ready(LogIndex(7))), [ReadId(1), ReadId(2)]);
        let second = reads.take_question(now).unwrap();
        assert!(second.batch > first.batch);
        reads.answered(second, LogIndex(8));
        assert_eq!(ids(reads.take_ready(LogIndex(8))), [ReadId(3)]);
    }

    #[test]
    fn an_answer_to_an_earlier_start_confirms_no_read() {
        let mut reads = Reads::new(2);
        reads.ask_for(ReadId(1));
        let question = reads.take_question(Time::from_nanos(1000)).unwrap();
        reads.answered(ReadContext { incarnation: 1, ..question }, LogIndex(7));
        assert!(reads.take_ready(LogIndex(7)).is_empty());
        reads.answered(question, LogIndex(7));
        assert_eq!(reads.take_ready(LogIndex(7)).len(), 1);
    }
}
