//! [`BlockingClient`]: a blocking command, such as BLPOP.
//!
//! While the command finds no data, its transaction is idle, and the client is in a wait queue at the leader of each of its ranges. When a
//! key gets data, that leader wakes the client by granting it a lock on the key. The command then runs again under that lock.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_range::blocking::{StillBlockedReason, WakeCondition, is_blocking_move, timeout_reply};
use dstore_resp::Reply;
use dstore_storage::RangeId;
use dstore_transaction::messages::batch::Ticket;
use dstore_transaction::messages::{Action, Part, Participant, Refusal, RefusalReason, Verdict, Wait};
use dstore_transaction::{Member, awaited_keys};
use dstore_wire::messages::UNBLOCKED;
use dstore_wire::{Done, Hint, Refused};

use super::single::UnbatchedClient;
use crate::commit::context::Context;
use crate::commit::transaction::{Event, StallCause, Transaction};
use crate::evaluation::{Evaluation, EvaluationRequest};

/// The state of a blocking command.
#[derive(Debug)]
pub(super) struct BlockingClient {
    pub(super) single: UnbatchedClient,
    /// If the client's node forwarded the command to a range's leader, this holds that range and the leader's permission to commit the
    /// command.
    forwarded: Option<(RangeId, Ticket)>,
    /// When the command times out.
    until: Time,
    /// Whether the wait ends with an error, after CLIENT UNBLOCK.
    fails: bool,
    /// Whether the command has already run and found no data. If so, any side effects of that run, such as creating a stream consumer, are
    /// already committed.
    has_found_nothing: bool,
    /// Whether a leader has woken the client for a key of the right type since the client last began to wait.
    was_woken: bool,
    /// The reply to send if the command times out. It is known if the command first ran in a batch, and saves running the command again at
    /// the timeout.
    nothing: Option<Done>,
    /// The times at which the client renews its places in the leaders' wait queues are rounded up to a multiple of this duration. Many
    /// clients' renewals can then share one message.
    renewal_step: Duration,
}

impl BlockingClient {
    /// A client that waits for data for at most `timeout` after its arrival.
    pub(super) fn new(single: UnbatchedClient, timeout: Option<Duration>) -> BlockingClient {
        let batch = &single.request.batch;
        BlockingClient {
            until: timeout.map_or(Time::default(), |timeout| batch.items[0].arrived + timeout),
            has_found_nothing: batch.items[0].has_waited && batch.blocking_pop().is_some(),
            single,
            forwarded: None,
            fails: false,
            was_woken: false,
            nothing: None,
            renewal_step: Duration::ZERO,
        }
    }

    /// Continues a forwarded command that first ran in a batch and found no data. `forwarded` holds the leader's permission to commit the
    /// command, and `nothing` is the reply to send if the command times out.
    pub(super) fn continue_from_batch_attempt(
        self,
        forwarded: Option<(RangeId, Ticket)>,
        nothing: Done,
    ) -> BlockingClient {
        BlockingClient { forwarded, nothing: Some(nothing), ..self }
    }

    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        match event {
            Event::Begun if self.should_keep_waiting(context) => self.rejoin_wait_queues(transaction, context),
            Event::Locked => {
                let request = EvaluationRequest {
                    forwarded: self.forwarded_request(),
                    ..self.single.evaluation_request(transaction, context.now)
                };
                transaction.begin_evaluation(request, context);
            }
            Event::Checked(mut evaluation, participants) => {
                evaluation.set_await_and_wakeup_flags(false, self.was_woken);
                if !self.keeps_waiting(&evaluation, context) {
                    self.single.handle(Event::Checked(evaluation, participants), transaction, context);
                } else if evaluation.has_writes() && !self.has_found_nothing {
                    transaction.send_prepare_or_validate(evaluation, participants, context);
                } else {
                    self.block(&participants, &mut evaluation, transaction, context);
                    transaction.evaluation = Some(evaluation);
                }
            }
            Event::Confirmed { has_written: true }
                if transaction
                    .evaluation
                    .as_ref()
                    .is_some_and(|evaluation| self.keeps_waiting(evaluation, context)) =>
            {
                self.has_found_nothing = true;
                transaction.begin_attempt(context);
            }
            Event::Confirmed { .. } => {
                if let Some(evaluation) =
                    transaction.evaluation.as_mut().filter(|evaluation| self.found_no_data(evaluation))
                {
                    let reply = if self.fails { Reply::error(UNBLOCKED) } else { timeout_reply(&evaluation.done[0]) };
                    evaluation.done = vec![Done::Reply(reply)];
                }
                self.single.handle(event, transaction, context);
            }
            Event::Refused(Refusal { why: Some(RefusalReason::Dismissed(_)), .. }) => {
                self.cancel_forwarded_request(transaction, context)
            }
            Event::Answer(subject, verdict) if transaction.locking.matches_answer(subject) => {
                if let Verdict::Granted(_) = verdict {
                    mark!(TransactionWoken);
                    self.was_woken = true;
                    transaction.locking.leave_other_wait_queues(subject.range, &mut context.outbox);
                    transaction.reset_conflict_count();
                }
                transaction.handle_verdict(subject.range, verdict, context);
            }
            Event::Timeout if context.now >= self.until => match self.nothing.take() {
                Some(_) if self.fails => transaction.fail(UNBLOCKED),
                Some(nothing) => self.single.answer(Ok(vec![nothing]), transaction, context),
                None => transaction.begin_attempt(context),
            },
            Event::Timeout => renew_wait_queue_entries(transaction, context),
            other => self.single.handle(other, transaction, context),
        }
    }

    /// Whether the command has found no data.
    fn found_no_data(&self, evaluation: &Evaluation) -> bool {
        let batch = &self.single.request.batch;
        // A woken BLMOVE has a source list with data, so a WRONGTYPE error must come from the destination key.
        let blames_destination = self.was_woken && batch.waiting_command().is_some_and(is_blocking_move);
        StillBlockedReason::from_result(
            &batch.items[0].work,
            &evaluation.done[0],
            self.has_found_nothing && !blames_destination,
        )
        .is_some()
    }

    pub(super) fn keeps_waiting(&self, evaluation: &Evaluation, context: &Context<'_>) -> bool {
        context.now < self.until && self.found_no_data(evaluation)
    }

    /// Adds the client to the leaders' wait queues for its keys, after its command has run and found no data.
    fn block(
        &mut self,
        participants: &[Participant],
        evaluation: &mut Evaluation,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) {
        let (keys, mut wait) = self.begin_wait(transaction, context);
        // An error does not prove that the keys are empty (BLMOVE can fail on its destination), so the leaders must check them.
        wait.is_unchecked = matches!(evaluation.done[0], Done::Reply(Reply::Error(_)))
            && self.single.request.batch.blocking_pop().is_some();
        for (participant, (locks, part)) in participants.iter().zip(evaluation.parts.values_mut()) {
            let keys = keys.iter().filter(|key| locks.reads.has(key)).cloned().collect();
            let part = Part { changes: Vec::new(), ..std::mem::take(part) };
            transaction.locking.send_lock_request(
                *participant,
                Action::Wait(Wait { part, keys, ..wait.clone() }.into()),
                &mut context.outbox,
            );
        }
        // A key of the wrong type kept the command from reading its later keys. Join their wait queues too.
        if wait.is_unchecked {
            self.register_remaining_waits(&keys, &wait, transaction, context);
        }
    }

    /// Whether the client should rejoin the wait queues without running its command again, after a split, a merge or a leader change.
    /// Running the command could pop an element that is due to a client that has waited longer.
    fn should_keep_waiting(&self, context: &Context<'_>) -> bool {
        let BlockingClient { has_found_nothing, was_woken, until, .. } = *self;
        has_found_nothing && !was_woken && context.now < until && self.single.request.batch.blocking_pop().is_some()
    }

    /// Registers the client in the leaders' wait queues again, at the position of its original arrival time.
    pub(super) fn rejoin_wait_queues(&mut self, transaction: &mut Transaction, context: &mut Context<'_>) {
        let (keys, wait) = self.begin_wait(transaction, context);
        if !self.register_remaining_waits(&keys, &Wait { is_unchecked: true, ..wait }, transaction, context) {
            transaction.back_off(StallCause::Replicas, context);
        }
    }

    /// Registers the client at each range of `keys` where it does not wait yet. False if a range has no leader.
    fn register_remaining_waits(
        &mut self,
        keys: &[Bytes],
        wait: &Wait,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) -> bool {
        let mut by_range = BTreeMap::<_, Vec<Bytes>>::new();
        keys.iter().for_each(|key| by_range.entry(context.outbox.ranges.owner_of(key)).or_default().push(key.clone()));
        by_range.into_iter().all(|(range, keys)| {
            let Some(participant) = range.and_then(|range| context.outbox.ranges.participant(range)) else {
                return false;
            };
            if !transaction.locking.has_requested_lock_or_wait(participant.range) {
                transaction.locking.send_lock_request(
                    participant,
                    Action::Wait(Wait { keys, ..wait.clone() }.into()),
                    &mut context.outbox,
                );
            }
            true
        })
    }

    /// Makes the transaction idle while its client waits for data. Returns the encoded keys to wait on, and a template for the `Wait`
    /// message to each range's leader.
    fn begin_wait(&mut self, transaction: &mut Transaction, context: &mut Context<'_>) -> (Vec<Bytes>, Wait) {
        let command = self.single.request.batch.waiting_command().expect("it has found nothing");
        transaction.locking.release_wait_queue_priority(&mut context.outbox);
        let kind = WakeCondition::for_command(command).encode();
        let claim_interval_ms =
            dstore_kv::claim_interval(command.spec, &command.args).map(|interval| interval.as_millis() as u32);
        let waited_us = context.now.since(self.single.request.batch.items[0].arrived).as_micros() as u64;
        self.renewal_step = context.interval / 4;
        let home = self.forwarded.map(|(home, _)| home.0);
        self.has_found_nothing = true;
        self.was_woken = false;
        transaction.go_idle(None);
        (awaited_keys(command), Wait { kind, waited_us, claim_interval_ms, home, ..Wait::default() })
    }

    /// Returns the range that this blocking command was forwarded to, and the forwarded request. Returns `None` if it was not forwarded.
    pub(super) fn forwarded_request(&self) -> Option<(RangeId, Member)> {
        self.forwarded
            .map(|(home, ticket)| (home, Member { request: self.single.request.clone(), ticket: Some(ticket) }))
    }

    pub(super) fn was_woken(&self) -> bool {
        self.was_woken
    }

    /// Returns when the client next renews its entries in the leaders' wait queues, or when its command times out if that is earlier.
    /// Renewal times are rounded up so that many clients' renewals share one message.
    pub(super) fn next_renewal_or_timeout(&self, timer: Time) -> Time {
        let step = self.renewal_step.as_nanos() as u64;
        timer.as_nanos().checked_next_multiple_of(step).map_or(timer, Time::from_nanos).min(self.until)
    }

    /// Refuses a forwarded command that the leader no longer permits to commit. The client's node resends it if the
    /// client still waits.
    pub(super) fn cancel_forwarded_request(&self, transaction: &mut Transaction, context: &mut Context<'_>) {
        mark!(GuestDismissed);
        transaction.end(context);
        context.outbox.refuse(
            self.single.request.clone(),
            Refused::Dismissed,
            Hint { has_waited: true, ..Hint::default() },
        );
    }

    pub(super) fn unblock(&mut self, now: Time, with_error: bool) {
        self.until = now;
        self.fails = with_error;
    }
}

/// Renews a client's entries in the leaders' wait queues, or begins a new attempt if a leader's term has ended.
pub(super) fn renew_wait_queue_entries(transaction: &mut Transaction, context: &mut Context<'_>) {
    if !transaction.locking.renew(&mut context.outbox) {
        transaction.begin_attempt(context);
    }
}
