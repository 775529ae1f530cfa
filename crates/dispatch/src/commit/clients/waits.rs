//! Latency accounting: records in each request's latency breakdown how long its transaction has waited, and why.

use dstore_raft::{NodeId, Time};
use dstore_storage::RangeId;
use dstore_transaction::messages::{Answer, Verdict};
use dstore_wire::waits::{Cause, Wait};

use super::ActiveTransaction;
use crate::commit::context::Context;

impl ActiveTransaction {
    /// Adds the time that the transaction has been waiting to its requests' latency breakdowns. Call this before passing the transaction a
    /// message or a timeout, which may change what it waits for.
    pub(in crate::commit) fn note_wait(&mut self, context: &Context<'_>) {
        self.has_lost_leader &= self.transaction.is_voting();
        if self.noted_until < context.now
            && let Some((cause, node)) = self.transaction.wait(context.outbox.ranges, context.commits)
        {
            self.record_wait_time(context.now, &[], cause, node);
        } else if !self.transaction.is_voting() {
            self.noted_until = context.now;
        }
    }

    /// Records the time spent waiting for a leader's answer. With several leaders, each is charged the time since the
    /// previous answer.
    pub(in crate::commit) fn note_answer(&mut self, answer: &Answer, context: &Context<'_>) {
        if self.transaction.awaits_answers(answer.subject.id) && !matches!(answer.verdict, Some(Verdict::Waiting(()))) {
            let (cause, node) =
                match context.outbox.ranges.leader(answer.subject.range).filter(|_| !self.has_lost_leader) {
                    None => (Cause::Leader, None),
                    Some(leader) if leader == context.outbox.last_id.node => (Cause::Work, Some(leader)),
                    leader => (Cause::Peer, leader),
                };
            self.record_wait_time(context.now, &answer.waits, cause, node);
        }
    }

    /// If the transaction is waiting for `range`, records in its latency statistics that a leader change caused the wait.
    pub(in crate::commit) fn note_leader_change(&mut self, range: RangeId, context: &Context<'_>) {
        if self.transaction.awaits_range(range, context.commits) {
            self.has_lost_leader = true;
            self.record_wait_time(context.now, &[], Cause::Leader, None);
        }
    }

    fn record_wait_time(&mut self, now: Time, parts: &[Wait], rest: Cause, node: Option<NodeId>) {
        let since = std::mem::replace(&mut self.noted_until, now);
        let Some(batch) = self.batch() else {
            return self.transaction.work.stopwatch.note_parts(since..now, parts, rest, node);
        };
        for member in batch.members.iter().chain(&batch.postponed) {
            member.inner.request.batch.stopwatch.note_parts(since..now, parts, rest, node);
        }
    }
}
