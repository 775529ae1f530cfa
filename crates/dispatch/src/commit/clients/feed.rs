//! [`FeedClient`]: serves `KV.WATCH ... FROM`, which reads the change log of a key prefix (its *change feed*) across ranges, without locks.
//!
//! The reply must include every change that was acknowledged before the request arrived, although the ranges advance independently:
//!
//! 1. Ask each leader for its latest version. The highest answer is the target version (`goal`).
//! 2. Have each range that is behind log a later timestamp, so that its future changes get versions above the target.
//! 3. Wait until this node has applied those log entries, and the transactions prepared before them have ended.
//! 4. Read the feeds, which are now complete up to the target.
//!
//! New writes do not move the target, so a reader cannot starve. For a range without a local replica, the leader does the waiting: it
//! answers the read only once it has reached the target.

use dstore_storage::RangeId;
use dstore_transaction::messages::{Action, FeedWait, Id, Participant, Subject, TransactionName, Verdict};

use super::blocking::BlockingClient;
use crate::commit::context::Context;
use crate::commit::outbox::Outbox;
use crate::commit::transaction::{Event, StallCause, Transaction};
use crate::evaluation::{Evaluation, FeedRead};

/// Drives a `KV.WATCH ... FROM` request. It first makes sure that its read includes every change that the leaders have acknowledged, and
/// then replies or blocks for new changes.
#[derive(Debug)]
pub(super) struct FeedClient {
    pub(super) blocking: BlockingClient,
    following: FeedCatchUp,
    /// True if the `KV.WATCH` request is waiting to see changes that were already acknowledged to their writers. False if it is waiting for
    /// new changes.
    is_behind: bool,
}

impl FeedClient {
    pub(super) fn new(blocking: BlockingClient) -> FeedClient {
        FeedClient { blocking, following: FeedCatchUp::default(), is_behind: false }
    }

    pub(super) fn is_catching_up(&self, transaction: &Transaction) -> bool {
        self.is_behind && transaction.is_idle()
    }

    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        let is_behind = self.is_catching_up(transaction);
        match event {
            Event::Begun => {
                self.following.schedule_resend();
                self.is_behind = false;
                transaction.advance_locks(context);
            }
            Event::Locked => {
                let mut request = self.blocking.single.evaluation_request(transaction, context.now);
                request.at_least.extend(self.following.target_timestamps());
                self.is_behind = false;
                transaction.begin_evaluation(request, context);
            }
            Event::Evaluated(evaluation) if evaluation.feed.is_some() => {
                // If a message is lost, this timer repeats the attempt.
                transaction.timer = transaction.deadline().min(context.now + context.election_timeout);
                transaction.evaluation = Some(evaluation);
                transaction.locking.release(&[], &mut context.outbox);
                self.reply_or_catch_up(transaction, context);
            }
            Event::Applied => self.reply_or_catch_up(transaction, context),
            Event::Answer(subject, verdict) if is_behind => match verdict {
                _ if !self.following.matches_answer(subject) => {}
                Verdict::Granted(end) => {
                    self.following.record_last_version(subject.range, end.changed_at);
                    self.reply_or_catch_up(transaction, context);
                }
                Verdict::No(_) => transaction.begin_attempt(context),
                other => transaction.handle_verdict(subject.range, other, context),
            },
            // A leader reports a new change to the watched keys, so read again.
            Event::Answer(subject, Verdict::No(_)) if transaction.locking.matches_answer(subject) => {
                transaction.begin_attempt(context)
            }
            Event::Timeout if is_behind => transaction.begin_attempt(context),
            Event::Reshaped { is_void } => {
                // Ask the leaders for their latest versions again: a range that has split does not report later changes to the keys that it
                // gave away.
                self.following = FeedCatchUp::default();
                self.blocking.handle(Event::Reshaped { is_void: is_void || is_behind }, transaction, context);
            }
            other => self.blocking.handle(other, transaction, context),
        }
    }

    /// Checks whether `KV.WATCH` has read every change that was acknowledged before the request arrived. If so, replies or waits for new
    /// changes. Otherwise, continues to catch up.
    fn reply_or_catch_up(&mut self, transaction: &mut Transaction, context: &mut Context<'_>) {
        let Some(evaluation @ Evaluation { feed: Some(read), .. }) = transaction.evaluation.as_deref() else { return };
        let participants: Vec<Participant> =
            match read.ranges.keys().map(|range| context.outbox.ranges.participant(*range).ok_or(*range)).collect() {
                Ok(participants) => participants,
                Err(range) => return transaction.back_off(StallCause::Range(range), context),
            };
        let next = self.following.advance(read, &participants, transaction.name(), &mut context.outbox);
        self.is_behind = !matches!(next, FeedAction::Answer);
        match next {
            FeedAction::Await(range) => transaction.go_idle(Some(StallCause::Range(range))),
            FeedAction::AwaitPrepared => transaction.go_idle(Some(StallCause::Prepared)),
            FeedAction::Evaluate => transaction.advance_locks(context),
            FeedAction::Answer if self.blocking.keeps_waiting(evaluation, context) => {
                let wait = Action::FeedWait(FeedWait { prefix: read.prefix.clone(), cursor: read.cursor }.into());
                for participant in participants {
                    transaction.locking.send_lock_request(participant, wait.clone(), &mut context.outbox);
                }
                self.following = FeedCatchUp::default();
                transaction.go_idle(None);
                transaction.timer = context.now + context.interval;
            }
            FeedAction::Answer => self.blocking.handle(Event::Confirmed { has_written: false }, transaction, context),
        }
    }
}

/// The next step of a change feed reader.
enum FeedAction {
    /// `KV.WATCH` may reply, because it has read every change that was acknowledged before the request arrived.
    Answer,
    /// Read the change feeds again, because more changes are available now.
    Evaluate,
    /// Wait until this range's leader answers, or until its local replica catches up.
    Await(RangeId),
    /// Wait until a prepared transaction commits or aborts.
    AwaitPrepared,
}

/// Tracks whether a `KV.WATCH` read includes all acknowledged changes yet. The reader asks each leader for its latest version, and waits
/// until every range has reached the highest of these versions (`goal`).
#[derive(Debug, Default)]
struct FeedCatchUp {
    /// The id of the `FeedEnd` messages, which ask each range's leader for its latest version. It is `None` until these messages are sent.
    id: Option<Id>,
    /// The ranges whose leaders have not answered the `FeedEnd` message yet.
    pending: Vec<RangeId>,
    /// The ranges that were asked for their latest version, each with its generation, which reveals a later split or merge.
    asked: Vec<(RangeId, u64)>,
    goal: u64,
    has_sent_goal: bool,
}

impl FeedCatchUp {
    /// Brings a `KV.WATCH` request one step closer to seeing all acknowledged changes, and returns what the caller should do next. First
    /// each range in `read` is asked for its latest version. Then the lagging ranges are told to advance to the highest of these versions.
    fn advance(
        &mut self,
        read: &FeedRead,
        participants: &[Participant],
        name: TransactionName,
        outbox: &mut Outbox<'_>,
    ) -> FeedAction {
        // Start over if `read` shows that a range has split or merged since the leaders were asked.
        let asked = Vec::from_iter(read.ranges.iter().map(|(range, state)| (*range, state.generation)));
        if asked != self.asked {
            *self = FeedCatchUp { asked, ..FeedCatchUp::default() };
        }
        let id = *self.id.get_or_insert_with(|| {
            let id = outbox.next_transaction_id();
            participants
                .iter()
                .for_each(|participant| outbox.send(*participant, (id, name), Action::FeedEnd(read.prefix.clone())));
            self.pending = read.ranges.keys().copied().collect();
            id
        });
        if let Some(range) = self.pending.first() {
            return FeedAction::Await(*range);
        } else if read.complete_to >= self.goal {
            return FeedAction::Answer;
        }
        let ranges =
            || read.ranges.iter().map(|(range, state)| (*range, state, outbox.ranges.local_applied_timestamp(*range)));
        let next = match ranges().find(|(.., local)| local.is_some_and(|at| at < self.goal)) {
            Some((range, ..)) => FeedAction::Await(range),
            None if ranges()
                .any(|(_, read, local)| local.map_or(read.complete_to < self.goal, |at| at > read.stamp)) =>
            {
                FeedAction::Evaluate
            }
            None => FeedAction::AwaitPrepared,
        };
        if !std::mem::replace(&mut self.has_sent_goal, true) {
            for (participant, (range, state)) in participants.iter().zip(&read.ranges) {
                if outbox.ranges.local_applied_timestamp(*range).unwrap_or(state.stamp) < self.goal {
                    outbox.send(*participant, (id, name), Action::Pass(self.goal));
                }
            }
        }
        next
    }

    /// Returns each range with the timestamp (`goal`) that it must reach before `KV.WATCH` can reply. Empty until `goal` has been sent to
    /// the leaders.
    fn target_timestamps(&self) -> impl Iterator<Item = (RangeId, u64)> {
        self.asked.iter().filter(|_| self.has_sent_goal).map(|(range, _)| (*range, self.goal))
    }

    fn matches_answer(&self, subject: Subject) -> bool {
        self.id == Some(subject.id)
    }

    /// Records the latest change feed version that the leader of `range` has reported. Every range must catch up to the highest such
    /// version, `goal`.
    fn record_last_version(&mut self, range: RangeId, version: u64) {
        if let Some(at) = self.pending.iter().position(|pending| *pending == range) {
            self.pending.remove(at);
            self.goal = self.goal.max(version);
        }
    }

    /// Makes the next attempt resend the messages to the leaders, in case they were lost. If all leaders have already reported their latest
    /// versions, they are not asked for them again.
    fn schedule_resend(&mut self) {
        self.id = self.id.filter(|_| self.pending.is_empty());
        self.has_sent_goal = false;
    }
}
