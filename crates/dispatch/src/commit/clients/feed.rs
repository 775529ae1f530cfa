//! [`FeedClient`]: reads a change feed across ranges for `KV.WATCH ... FROM`, without locks. The read must cover all previously acknowledged changes.
//!
//! ```text
//!  FeedEnd: each leader tells its last version ──> the highest is the goal ──> Pass: the other ranges log a later stamp
//!      ──> this node applies that, and the outcomes of parts that were prepared before ──> an evaluation is complete up to the goal
//! ```
//!
//! The goal is fixed while writes go on, so a reader does not starve. The leader of a remote range answers a fetch when it has reached the goal.

use dstore_storage::RangeId;
use dstore_transaction::messages::{Action, FeedWait, Id, Participant, Subject, TransactionName, Verdict};

use super::blocking::BlockingClient;
use crate::commit::context::Context;
use crate::commit::outbox::Outbox;
use crate::commit::transaction::{Event, Obstacle, Transaction};
use crate::evaluation::{Evaluation, FeedRead};

/// Drives a `KV.WATCH ... FROM`: catches up with the leaders, then replies or blocks for new changes.
#[derive(Debug)]
pub(super) struct FeedClient {
    pub(super) blocking: BlockingClient,
    following: Following,
    /// While the transaction is idle: whether its evaluation may lack changes. Otherwise the client waits for new ones.
    is_behind: bool,
}

impl FeedClient {
    pub(super) fn new(blocking: BlockingClient) -> FeedClient {
        FeedClient { blocking, following: Following::default(), is_behind: false }
    }

    pub(super) fn is_catching_up(&self, transaction: &Transaction) -> bool {
        self.is_behind && transaction.is_idle()
    }

    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        let is_behind = self.is_catching_up(transaction);
        match event {
            Event::Begun => {
                self.following.repeat();
                self.is_behind = false;
                transaction.advance_locks(context);
            }
            Event::Locked => {
                let mut request = self.blocking.single.evaluation_request(transaction, context.now);
                request.at_least.extend(self.following.goals());
                self.is_behind = false;
                transaction.begin_evaluation(request, context);
            }
            Event::Evaluated(evaluation) if evaluation.feed.is_some() => {
                // If a message is lost, this timer repeats the attempt.
                transaction.timer = transaction.deadline().min(context.now + context.election_timeout);
                transaction.evaluation = Some(evaluation);
                transaction.locking.release(&[], &mut context.outbox);
                self.follow(transaction, context);
            }
            Event::Applied => self.follow(transaction, context),
            Event::Answer(subject, verdict) if is_behind => match verdict {
                _ if !self.following.is_about(subject) => {}
                Verdict::Granted(end) => {
                    self.following.note_end(subject.range, end.changed_at);
                    self.follow(transaction, context);
                }
                Verdict::No(_) => transaction.begin_attempt(context),
                other => transaction.handle_verdict(subject.range, other, context),
            },
            // A leader has a new change.
            Event::Answer(subject, Verdict::No(_)) if transaction.locking.is_about(subject) => {
                transaction.begin_attempt(context)
            }
            Event::Timeout if is_behind => transaction.begin_attempt(context),
            Event::Reshaped { is_void } => {
                // After a split, the goal may come from the parent range, which lacks the child's later changes.
                self.following = Following::default();
                self.blocking.handle(Event::Reshaped { is_void: is_void || is_behind }, transaction, context);
            }
            other => self.blocking.handle(other, transaction, context),
        }
    }

    /// Answers with the current evaluation if it is complete, and otherwise takes the next step towards the goal.
    fn follow(&mut self, transaction: &mut Transaction, context: &mut Context<'_>) {
        let Some(evaluation @ Evaluation { feed: Some(read), .. }) = transaction.evaluation.as_deref() else { return };
        let participants: Vec<Participant> =
            match read.ranges.keys().map(|range| context.outbox.ranges.participant(*range).ok_or(*range)).collect() {
                Ok(participants) => participants,
                Err(range) => return transaction.back_off(Obstacle::Range(range), context),
            };
        let next = self.following.advance(read, &participants, transaction.name(), &mut context.outbox);
        self.is_behind = !matches!(next, Next::Answer);
        match next {
            Next::Await(range) => transaction.go_idle(Some(Obstacle::Range(range))),
            Next::AwaitPrepared => transaction.go_idle(Some(Obstacle::Prepared)),
            Next::Evaluate => transaction.advance_locks(context),
            Next::Answer if self.blocking.goes_on_waiting(evaluation, context) => {
                let wait = Action::FeedWait(FeedWait { prefix: read.prefix.clone(), cursor: read.cursor }.into());
                for participant in participants {
                    transaction.locking.ask(participant, wait.clone(), &mut context.outbox);
                }
                self.following = Following::default();
                transaction.go_idle(None);
                transaction.timer = context.now + context.interval;
            }
            Next::Answer => self.blocking.handle(Event::Confirmed { has_written: false }, transaction, context),
        }
    }
}

/// The next step of a change feed reader.
enum Next {
    /// The reader's evaluation has all changes that were acknowledged before it asked.
    Answer,
    /// A new evaluation would get further.
    Evaluate,
    /// The reader waits for this range: for its leader, or for its replica here.
    Await(RangeId),
    /// The reader waits for the outcome of a transaction.
    AwaitPrepared,
}

/// A feed reader's target version (its *goal*), and the state of the FeedEnd and Pass steps that establish it.
#[derive(Debug, Default)]
struct Following {
    /// The id of the FeedEnd steps, which ask for each range's last version; none before they are sent.
    id: Option<Id>,
    /// The ranges that have not answered FeedEnd.
    pending: Vec<RangeId>,
    /// All ranges that were asked, with their generations.
    asked: Vec<(RangeId, u64)>,
    goal: u64,
    has_sent_goal: bool,
}

impl Following {
    /// Sends the steps that are due to the participants, which are the ranges of the read.
    fn advance(
        &mut self,
        read: &FeedRead,
        participants: &[Participant],
        name: TransactionName,
        outbox: &mut Outbox<'_>,
    ) -> Next {
        // A fetch may show a split or a merge before the coordinator hears of it.
        let asked = Vec::from_iter(read.ranges.iter().map(|(range, state)| (*range, state.generation)));
        if asked != self.asked {
            *self = Following { asked, ..Following::default() };
        }
        let id = *self.id.get_or_insert_with(|| {
            let id = outbox.next_id();
            participants
                .iter()
                .for_each(|participant| outbox.send(*participant, (id, name), Action::FeedEnd(read.prefix.clone())));
            self.pending = read.ranges.keys().copied().collect();
            id
        });
        if let Some(range) = self.pending.first() {
            return Next::Await(*range);
        } else if read.complete_to >= self.goal {
            return Next::Answer;
        }
        let ranges = || read.ranges.iter().map(|(range, state)| (*range, state, outbox.ranges.applied(*range)));
        let next = match ranges().find(|(.., local)| local.is_some_and(|at| at < self.goal)) {
            Some((range, ..)) => Next::Await(range),
            None if ranges()
                .any(|(_, read, local)| local.map_or(read.complete_to < self.goal, |at| at > read.stamp)) =>
            {
                Next::Evaluate
            }
            None => Next::AwaitPrepared,
        };
        if !std::mem::replace(&mut self.has_sent_goal, true) {
            for (participant, (range, state)) in participants.iter().zip(&read.ranges) {
                if outbox.ranges.applied(*range).unwrap_or(state.stamp) < self.goal {
                    outbox.send(*participant, (id, name), Action::Pass(self.goal));
                }
            }
        }
        next
    }

    /// The stamps that the ranges were told to reach in this attempt.
    fn goals(&self) -> impl Iterator<Item = (RangeId, u64)> {
        self.asked.iter().filter(|_| self.has_sent_goal).map(|(range, _)| (*range, self.goal))
    }

    fn is_about(&self, subject: Subject) -> bool {
        self.id == Some(subject.id)
    }

    /// Records a leader's last version, and raises the goal to it.
    fn note_end(&mut self, range: RangeId, version: u64) {
        if let Some(at) = self.pending.iter().position(|pending| *pending == range) {
            self.pending.remove(at);
            self.goal = self.goal.max(version);
        }
    }

    /// Makes the next attempt resend the steps, which may have been lost. A goal that is already known is kept.
    fn repeat(&mut self) {
        self.id = self.id.filter(|_| self.pending.is_empty());
        self.has_sent_goal = false;
    }
}
