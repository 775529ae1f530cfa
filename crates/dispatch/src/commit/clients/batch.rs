//! [`BatchClient`]: runs the requests of many clients (its *members*) as one transaction. It makes one attempt; after a
//! [`BatchFailure`], the requests are batched anew.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::batch::Reserved;
use dstore_transaction::messages::{Refusal, RefusalReason, Verdict};
use dstore_transaction::{Locks, Member, Waiter};
use dstore_wire::{Done, Origin, Refused, Told};

use crate::commit::context::Context;
use crate::commit::outbox::{Outbox, Output};
use crate::commit::queue::QueueId;
use crate::commit::transaction::{Event, Transaction};
use crate::evaluation::{BatchRequests, BatchedRequestResult, Evaluation, EvaluationRequest, Regroup};

/// A batch counts as slow after one retry interval, plus one more interval for each group of this many keys. Large batches get more
/// time because, on a saturated node, they take long even when nothing has failed.
const SLOW_BATCH_KEYS_PER_INTERVAL: usize = 64;
const SLOW_BATCH_RETRY_INTERVALS_MAX: usize = 8;

/// After a leader has refused a blind write, a node sends none for so long. With data on the disk, most would be refused.
const BLIND_WRITES_PAUSE: Duration = Duration::from_secs(10);

/// One request in a batched transaction, with its retry state at the coordinator.
#[derive(Debug)]
pub(in crate::commit) struct BatchMember {
    pub(in crate::commit) inner: Member,
    /// The request's client gets an error at this time.
    pub(in crate::commit) deadline: Time,
    /// How many times this request's batch was refused, or could not lock one of the request's keys.
    pub(in crate::commit) refusals: u32,
    /// How many times this read was sent to all its ranges in parallel, and failed.
    pub(in crate::commit) rounds: u32,
    /// Whether the request is too expensive to batch: a batch that held only this request still exceeded the limits.
    pub(in crate::commit) is_long: bool,
    /// Whether the request must not share a batch with the requests before it.
    pub(in crate::commit) begins_batch: bool,
    /// Whether the client has stopped waiting since the batch began. The request is then not retried.
    pub(in crate::commit) has_left: bool,
    /// If the batch could not try-lock one of this request's keys because another transaction holds it: the range and the key.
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
            taken: None,
        }
    }
}

/// Why a batch's attempt was aborted.
#[derive(Debug)]
pub(in crate::commit) enum BatchFailure {
    /// The batch is too slow, or a range is unavailable. Each request must run as its own transaction.
    RunUnbatched,
    /// The requests must be regrouped into new batches.
    Regroup(Regroup),
    /// A leader has refused the batch, or this node knows that a leader would.
    Refused(Refusal),
}

/// Drives the transaction of one batch, and answers its requests.
#[derive(Debug, Default)]
pub(in crate::commit) struct BatchClient {
    /// The requests that have no outcome yet.
    pub(in crate::commit) members: Vec<BatchMember>,
    /// The requests deferred to the next batch, because this one was full or their keys were locked.
    pub(in crate::commit) postponed: Vec<BatchMember>,
    /// The blocked clients for which the batch has popped elements. They are answered when the batch commits.
    pub(in crate::commit) woken: Vec<Waiter>,
    /// The batch's blocking commands that found no data and must now wait, each with its timeout reply.
    pub(in crate::commit) blocked: Vec<(BatchMember, Done)>,
    /// The queue that the batch came from, if any.
    pub(in crate::commit) queue: Option<QueueId>,
    /// The ranges that the batch has read or written.
    pub(in crate::commit) ranges: Vec<RangeId>,
    /// The keys that the batch's commands read and wrote, by range. Filled in only when the batch fails.
    pub(in crate::commit) locks: BTreeMap<RangeId, Locks>,
    pub(in crate::commit) failure: Option<BatchFailure>,
    /// Whether all leaders have accepted the batch. If neither this nor `failure` is set at the end, its outcome is unknown.
    pub(in crate::commit) is_confirmed: bool,
    /// The number of requests that the batch began with.
    pub(in crate::commit) size: usize,
    /// Whether this is a batch of writes, judged by whether its first request may write.
    pub(in crate::commit) writes: bool,
    pub(in crate::commit) began: Time,
}

impl BatchClient {
    /// A batch of these requests, of which there is at least one.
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
            Event::Begun => {
                transaction.advance_locks(context);
                if transaction.is_reserving() {
                    context.outbox.outputs.push_back(Output::FetchEarly(self.evaluation_request(transaction, context)));
                }
            }
            Event::Reserved(range, reserved) => self.handle_partly_granted_locks(range, reserved, transaction, context),
            Event::Locked => transaction.begin_evaluation(self.evaluation_request(transaction, context), context),
            Event::Evaluated(mut evaluation) => {
                self.update_members_from_evaluation(&mut evaluation);
                transaction.precheck_evaluation(evaluation, context);
            }
            Event::Checked(mut evaluation, participants) => {
                evaluation.set_await_and_wakeup_flags(self.has_client_tracking(), !self.woken.is_empty());
                transaction.send_prepare_or_validate(evaluation, participants, context);
            }
            Event::Confirmed { has_written } => {
                let evaluation = transaction.finish_and_take_evaluation(
                    has_written,
                    self.members.iter().map(|member| &*member.inner.request.batch),
                    context,
                );
                self.is_confirmed = true;
                self.send_results(*evaluation, &mut context.outbox);
            }
            Event::Regroup(how) => self.abort_attempt(BatchFailure::Regroup(how), transaction, context),
            // The range has no leader. Retry the batch; the retry leaves out the requests that need this range.
            Event::Refused(Refusal { why: Some(RefusalReason::Stalled(range)), .. })
                if context.outbox.ranges.participant(RangeId(range)).is_none() =>
            {
                self.abort_attempt(outdated, transaction, context)
            }
            Event::Refused(Refusal { why: Some(RefusalReason::Unread(())), .. }) => {
                mark!(BlindWriteRefused);
                *context.reads_all_until = context.now + BLIND_WRITES_PAUSE;
                self.abort_attempt(outdated, transaction, context)
            }
            Event::Refused(refusal) => self.abort_attempt(BatchFailure::Refused(refusal), transaction, context),
            Event::Obstructed(_) | Event::Lagged | Event::Failed(_) | Event::Readmit => {
                self.abort_attempt(BatchFailure::RunUnbatched, transaction, context)
            }
            Event::Reshaped { is_void: true } => self.abort_attempt(outdated, transaction, context),
            Event::Lost => {
                transaction.end(context);
                self.fail_as_ambiguous(&mut context.outbox);
            }
            Event::Reshaped { is_void: false } => {}
            // Only a transaction in the `Idle` phase emits these events, and a batch's transaction never enters that phase.
            Event::Answer(..) | Event::Applied | Event::Timeout => {}
        }
    }

    /// Handles a leader's answer that it could try-lock only some of the batch's keys. The requests that need the other keys are postponed,
    /// and the batch continues without them.
    fn handle_partly_granted_locks(
        &mut self,
        range: RangeId,
        Reserved { grant, taken }: Reserved,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) {
        let taken = BTreeSet::from_iter(taken);
        self.postponed.extend(self.members.extract_if(.., |member| {
            let batch = &member.inner.request.batch;
            let taken_receipt = || batch.commands().find_map(|command| taken.get(command.receipt_name()?));
            let key = batch.data_keys().find_map(|key| taken.get(&key[..])).or_else(taken_receipt);
            member.taken = key.map(|key| (range, key.clone()));
            member.taken.is_some()
        }));
        let Some(first) = self.members.first() else {
            return self.abort_attempt(BatchFailure::Regroup(Regroup::Outdated), transaction, context);
        };
        transaction.work = first.inner.request.batch.clone();
        transaction.handle_verdict(range, Verdict::Granted(grant), context);
    }

    /// Aborts the batch's transaction. Keeps `failure` and the keys that the batch's commands used, which decide how the requests are
    /// retried.
    pub(super) fn abort_attempt(
        &mut self,
        failure: BatchFailure,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) {
        let parts = transaction.evaluation.iter_mut().flat_map(|evaluation| std::mem::take(&mut evaluation.parts));
        self.locks = parts.map(|(range, (locks, _))| (range, locks)).collect();
        self.failure = Some(failure);
        transaction.end(context);
    }

    /// Marks the requests of a client that no longer waits, so that they are not retried.
    pub(in crate::commit) fn leave(&mut self, origin: Origin) {
        for member in self.members.iter_mut().chain(&mut self.postponed) {
            member.has_left |= member.inner.request.origin == origin;
        }
    }

    /// The number of requests that were postponed because another transaction holds one of their keys.
    pub(in crate::commit) fn taken_count(&self) -> usize {
        self.postponed.iter().filter(|member| member.taken.is_some()).count()
    }

    /// Whether the batch has run longer than expected for its number of keys.
    pub(in crate::commit) fn is_slow(&self, context: &Context<'_>) -> bool {
        let commands = self.members.iter().flat_map(|member| member.inner.request.batch.commands());
        let keys: usize = commands.map(|command| command.keys().count().max(1)).sum();
        let intervals = (1 + keys / SLOW_BATCH_KEYS_PER_INTERVAL).min(SLOW_BATCH_RETRY_INTERVALS_MAX) as u32;
        context.now.since(self.began) >= context.interval * intervals + context.timeout_extension()
    }

    fn evaluation_request(&self, transaction: &Transaction, context: &Context<'_>) -> EvaluationRequest {
        let members = BatchRequests {
            all: self.members.iter().map(|member| member.inner.clone()).collect(),
            home: self.queue.and_then(QueueId::contended_range),
            outcomes: context.commits.outcomes(),
            may_write_blind: *context.reads_all_until <= context.now,
        };
        EvaluationRequest { members: Some(members.into()), ..transaction.evaluation_request(context.now) }
    }

    fn has_client_tracking(&self) -> bool {
        self.members
            .iter()
            .map(|member| &member.inner)
            .chain(self.woken.iter().map(|it| &it.member))
            .any(|member| member.request.batch.is_tracking())
    }

    /// Whether the batch failed because the ticket of `forwarded` was revoked. A ticket is a range leader's permission to commit a request
    /// that was forwarded to it.
    pub(in crate::commit) fn has_revoked_ticket(&self, forwarded: &Member) -> bool {
        let Some(BatchFailure::Refused(Refusal { why: Some(RefusalReason::Dismissed(tickets)), .. })) = &self.failure
        else {
            return false;
        };
        forwarded.ticket.is_some_and(|ticket| tickets.all.contains(&ticket))
    }

    fn update_members_from_evaluation(&mut self, evaluation: &mut Evaluation) {
        self.woken = std::mem::take(&mut evaluation.woken);
        self.postponed.extend(self.members.drain(evaluation.results.len() - self.woken.len()..));
        self.ranges = evaluation.parts.keys().copied().collect();
    }

    /// Sends each client its result, once the batch's reads are validated or its writes are committed. Blocking commands that found no data
    /// move to `blocked` instead.
    fn send_results(&mut self, evaluation: Evaluation, outbox: &mut Outbox<'_>) {
        let mut results = evaluation.results.into_iter();
        for (member, mut result) in self.members.drain(..).zip(&mut results) {
            match result.done.pop_if(|_| result.blocks) {
                Some(nothing) => self.blocked.push((member, nothing)),
                None => send_member_result(member.inner, result, outbox),
            }
        }
        self.woken.drain(..).zip(results).for_each(|(woken, result)| send_member_result(woken.member, result, outbox));
    }

    /// Tells all requests and woken clients that the commit timed out with an unknown outcome.
    fn fail_as_ambiguous(&mut self, outbox: &mut Outbox<'_>) {
        let members = self.members.drain(..).map(|member| member.inner).chain(self.woken.drain(..).map(|it| it.member));
        members.for_each(|member| outbox.answer(member.request, Err(Refused::Lost)));
    }
}

fn send_member_result(
    Member { request, .. }: Member,
    BatchedRequestResult { done, script_calls, .. }: BatchedRequestResult,
    outbox: &mut Outbox<'_>,
) {
    outbox.outputs.extend(script_calls.map(|calls| Output::Tell(Told::ScriptCalls(request.reply_to, calls))));
    outbox.answer(request, Ok(done));
}
