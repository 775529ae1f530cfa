//! [`BatchClient`]: the requests of many clients in one transaction. It makes one attempt; after a [`BatchFailure`], its members are batched anew.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::batch::Reserved;
use dstore_transaction::messages::{Refusal, RefusalReason, Verdict};
use dstore_transaction::{Locks, Member, Waiter};
use dstore_wire::{Done, Origin, Refused, Told};

use crate::commit::commits::Commits;
use crate::commit::context::Context;
use crate::commit::outbox::{Outbox, Output};
use crate::commit::queue::QueueId;
use crate::commit::transaction::{Event, Transaction};
use crate::evaluation::{Evaluation, EvaluationRequest, MemberResult, Members, Regroup};

/// A batch is slow after one retry interval, plus one per this many commands. On a saturated node, a large batch takes long without any fault.
const COMMANDS_PER_INTERVAL: usize = 64;
const INTERVALS_MAX: usize = 4;

/// A batch member: one request, with its retry state at the coordinator.
#[derive(Debug)]
pub(in crate::commit) struct BatchMember {
    pub(in crate::commit) inner: Member,
    /// The member's client gets an error at this time.
    pub(in crate::commit) deadline: Time,
    /// How many of this member's batches were refused, or could not reserve one of its keys.
    pub(in crate::commit) refusals: u32,
    /// The number of failed scatter-gather attempts of this read.
    pub(in crate::commit) rounds: u32,
    /// Whether the member exceeded the limits of a batch even as its only member.
    pub(in crate::commit) is_long: bool,
    /// Whether the member must not share a batch with the members before it.
    pub(in crate::commit) begins_batch: bool,
    /// Whether the client has stopped waiting since the batch began. The member is then not retried.
    pub(in crate::commit) has_left: bool,
    /// Until this time the member begins no batch by itself, and waits for other members.
    pub(in crate::commit) rests_until: Time,
    /// A key of the member that its batch could not reserve, with its range.
    pub(in crate::commit) taken: Option<(RangeId, Bytes)>,
}

impl BatchMember {
    pub(in crate::commit) fn new(inner: Member, deadline: Time) -> BatchMember {
        BatchMember {
            inner,
            deadline,
            refusals: 0,
            rounds: 0,
            is_long: false,
            begins_batch: false,
            has_left: false,
            rests_until: Time::default(),
            taken: None,
        }
    }
}

/// Why an attempt has changed nothing.
#[derive(Debug)]
pub(in crate::commit) enum BatchFailure {
    /// The batch is too slow, or a range is unavailable.
    Apart,
    /// The members must be regrouped into new batches.
    Regroup(Regroup),
    /// A leader has refused the batch, or would.
    Refused(Refusal),
}

/// Drives the transaction of one batch, and answers its members.
#[derive(Debug, Default)]
pub(in crate::commit) struct BatchClient {
    /// The members that have no outcome yet.
    pub(in crate::commit) members: Vec<BatchMember>,
    /// The members deferred to the next batch: the evaluation had no room for them, or their keys could not be reserved.
    pub(in crate::commit) postponed: Vec<BatchMember>,
    /// The blocked clients that the batch's evaluation has served, while they have no outcome.
    pub(in crate::commit) woken: Vec<Waiter>,
    /// The blocking commands that found no data in the confirmed batch and must wait, each with its timeout reply.
    pub(in crate::commit) blocked: Vec<(BatchMember, Done)>,
    /// The queue that the batch came from, if any.
    pub(in crate::commit) queue: Option<QueueId>,
    /// The ranges of the batch's evaluation.
    pub(in crate::commit) ranges: Vec<RangeId>,
    /// The read and write sets of the batch's evaluation. Set after a failure.
    pub(in crate::commit) locks: BTreeMap<RangeId, Locks>,
    pub(in crate::commit) failure: Option<BatchFailure>,
    /// The number of members that the batch began with.
    pub(in crate::commit) size: usize,
    /// Whether the first member may write.
    pub(in crate::commit) writes: bool,
    began: Time,
}

impl BatchClient {
    /// A batch of these members, of which there is at least one.
    pub(super) fn new(now: Time, members: Vec<BatchMember>, queue: Option<QueueId>) -> BatchClient {
        BatchClient {
            size: members.len(),
            writes: members[0].inner.request.batch.writes(),
            members,
            queue,
            began: now,
            ..BatchClient::default()
        }
    }

    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        let outdated = BatchFailure::Regroup(Regroup::Outdated);
        match event {
            Event::Begun => transaction.advance_locks(context),
            Event::Reserved(range, reserved) => self.handle_reserved(range, reserved, transaction, context),
            Event::Locked => {
                let members = Some(self.members(context.commits).into());
                transaction.begin_evaluation(
                    EvaluationRequest { members, ..transaction.evaluation_request(context.now) },
                    context,
                );
            }
            Event::Evaluated(mut evaluation) => {
                self.note_evaluation(&mut evaluation);
                transaction.check(evaluation, context);
            }
            Event::Checked(mut evaluation, participants) => {
                evaluation.flag_parts(self.is_tracking(), !self.woken.is_empty());
                transaction.send(evaluation, participants, context);
            }
            Event::Confirmed { has_written } => {
                let evaluation = transaction.conclude(
                    has_written,
                    self.members.iter().map(|member| &*member.inner.request.batch),
                    context,
                );
                self.succeed(*evaluation, &mut context.outbox);
            }
            Event::Regroup(how) => self.give_up(BatchFailure::Regroup(how), transaction, context),
            // The next evaluation finds the members that need this range.
            Event::Refused(Refusal { why: Some(RefusalReason::Stalled(range)), .. })
                if context.outbox.ranges.participant(RangeId(range)).is_none() =>
            {
                self.give_up(outdated, transaction, context)
            }
            Event::Refused(refusal) => self.give_up(BatchFailure::Refused(refusal), transaction, context),
            Event::Obstructed(obstacle) if dstore_wire::planted!(context.commits, BatchPastLeaderless) => {
                transaction.back_off(obstacle, context)
            }
            Event::Obstructed(_) | Event::Lagged | Event::Failed(_) => {
                self.give_up(BatchFailure::Apart, transaction, context)
            }
            Event::Reshaped { is_void: true } => self.give_up(outdated, transaction, context),
            Event::Lost => {
                transaction.end(context);
                self.lose(&mut context.outbox);
            }
            Event::Reshaped { is_void: false } => {}
            // A batch never leaves its transaction idle.
            Event::Answer(..) | Event::Applied | Event::Timeout => {}
        }
    }

    /// Handles a partial reservation: the batch goes on without the members whose keys others have locked.
    fn handle_reserved(
        &mut self,
        range: RangeId,
        Reserved { grant, taken }: Reserved,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) {
        let taken = BTreeSet::from_iter(taken);
        self.postponed.extend(self.members.extract_if(.., |member| {
            let key = member.inner.request.batch.data_keys().find_map(|key| taken.get(&key[..]));
            member.taken = key.map(|key| (range, key.clone()));
            member.taken.is_some()
        }));
        let Some(first) = self.members.first() else {
            return self.give_up(BatchFailure::Regroup(Regroup::Outdated), transaction, context);
        };
        transaction.work = first.inner.request.batch.clone();
        transaction.handle_verdict(range, Verdict::Granted(grant), context);
    }

    /// Ends the attempt, which has changed nothing.
    pub(super) fn give_up(&mut self, failure: BatchFailure, transaction: &mut Transaction, context: &mut Context<'_>) {
        let parts = transaction.evaluation.iter_mut().flat_map(|evaluation| std::mem::take(&mut evaluation.parts));
        self.locks = parts.map(|(range, (locks, _))| (range, locks)).collect();
        self.failure = Some(failure);
        transaction.end(context);
    }

    /// Marks the members of a client that no longer waits, so that they are not retried.
    pub(in crate::commit) fn leave(&mut self, origin: Origin) {
        for member in self.members.iter_mut().chain(&mut self.postponed) {
            member.has_left |= member.inner.request.origin == origin;
        }
    }

    /// Whether the batch takes longer than its size explains.
    pub(in crate::commit) fn is_slow(&self, now: Time, interval: Duration) -> bool {
        let commands: usize = self.members.iter().map(|member| member.inner.request.batch.commands().count()).sum();
        now.since(self.began) >= interval * (1 + commands / COMMANDS_PER_INTERVAL).min(INTERVALS_MAX) as u32
    }

    fn members(&self, commits: &Commits) -> Members {
        let all = self.members.iter().map(|member| member.inner.clone()).collect();
        Members { all, home: self.queue.and_then(QueueId::home), outcomes: commits.outcomes() }
    }

    fn is_tracking(&self) -> bool {
        self.members
            .iter()
            .map(|member| &member.inner)
            .chain(self.woken.iter().map(|it| &it.member))
            .any(|member| member.request.batch.is_tracking())
    }

    /// Whether the home range refused the batch because this forwarded request's commit ticket was invalid.
    pub(in crate::commit) fn has_dismissed(&self, forwarded: &Member) -> bool {
        let Some(BatchFailure::Refused(Refusal { why: Some(RefusalReason::Dismissed(tickets)), .. })) = &self.failure
        else {
            return false;
        };
        forwarded.ticket.is_some_and(|ticket| tickets.all.contains(&ticket))
    }

    fn note_evaluation(&mut self, evaluation: &mut Evaluation) {
        self.woken = std::mem::take(&mut evaluation.woken);
        self.postponed.extend(self.members.drain(evaluation.results.len() - self.woken.len()..));
        self.ranges = evaluation.parts.keys().copied().collect();
    }

    /// Sends the results of an evaluation that is validated or committed.
    fn succeed(&mut self, evaluation: Evaluation, outbox: &mut Outbox<'_>) {
        let mut results = evaluation.results.into_iter();
        for (member, mut result) in self.members.drain(..).zip(&mut results) {
            match result.done.pop_if(|_| result.blocks) {
                Some(nothing) => self.blocked.push((member, nothing)),
                None => send(member.inner, result, outbox),
            }
        }
        self.woken.drain(..).zip(results).for_each(|(woken, result)| send(woken.member, result, outbox));
    }

    /// Tells all members and woken clients that the commit timed out with an unknown outcome.
    fn lose(&mut self, outbox: &mut Outbox<'_>) {
        let members = self.members.drain(..).map(|member| member.inner).chain(self.woken.drain(..).map(|it| it.member));
        members.for_each(|member| outbox.answer(member.request, Err(Refused::Lost)));
    }
}

fn send(
    Member { request, .. }: Member,
    MemberResult { done, script_calls, .. }: MemberResult,
    outbox: &mut Outbox<'_>,
) {
    outbox.outputs.extend(script_calls.map(|calls| Output::Tell(Told::ScriptCalls(request.reply_to, calls))));
    outbox.answer(request, Ok(done));
}
