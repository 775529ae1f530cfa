//! [`UnbatchedClient`]: one request that runs alone, and tries again until it succeeds or times out.

use dstore_raft::Time;
use dstore_resp::Reply;
use dstore_wire::{Done, Refused, Request, Told, Work};

use crate::commit::context::Context;
use crate::commit::outbox::Output;
use crate::commit::transaction::{Event, StallCause, Transaction};
use crate::evaluation::EvaluationRequest;

/// Runs a single client request as its own transaction, and sends the reply.
#[derive(Debug)]
pub(super) struct UnbatchedClient {
    pub(super) request: Request,
    /// Whether the request is already known to be so expensive that it must run on a background thread, until the transaction is told.
    pub(super) is_long: bool,
}

impl UnbatchedClient {
    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        match event {
            Event::Begun => {
                if std::mem::take(&mut self.is_long) {
                    transaction.expect_long_work();
                }
                transaction.advance_locks(context)
            }
            Event::Locked => transaction.begin_evaluation(self.evaluation_request(transaction, context.now), context),
            Event::Evaluated(evaluation) => transaction.precheck_evaluation(evaluation, context),
            Event::Checked(mut evaluation, participants) => {
                self.request.sign(0, &mut evaluation.messages);
                transaction.send_prepare_or_validate(evaluation, participants, context);
            }
            Event::Confirmed { has_written } => self.finish_and_reply(has_written, transaction, context),
            Event::Refused(refusal) => transaction.retry(refusal, context),
            Event::Obstructed(obstacle) => transaction.back_off(obstacle, context),
            Event::Lagged | Event::Regroup(_) => transaction.back_off(StallCause::Replicas, context),
            Event::Reshaped { is_void: true } => {
                transaction.reset_conflict_count();
                transaction.begin_attempt(context);
            }
            Event::Failed(done) => self.answer(Ok(vec![done]), transaction, context),
            Event::Readmit => self.answer(Err(Refused::NotReady), transaction, context),
            Event::Lost => self.answer(Err(Refused::Lost), transaction, context),
            Event::Reshaped { is_void: false } => {}
            // Only batches and transactions in the `Idle` phase get these events, and this transaction is neither.
            Event::Reserved(..) | Event::Answer(..) | Event::Applied | Event::Timeout => {}
        }
    }

    pub(super) fn evaluation_request(&self, transaction: &Transaction, now: Time) -> EvaluationRequest {
        let request = transaction.evaluation_request(now);
        EvaluationRequest { is_long: self.is_long || request.is_long, ..request }
    }

    fn finish_and_reply(&self, has_written: bool, transaction: &mut Transaction, context: &mut Context<'_>) {
        let mut evaluation =
            transaction.finish_and_take_evaluation(has_written, std::iter::once(&*self.request.batch), context);
        if let Work::Watch { keys, .. } = &self.request.batch.items[0].work
            && matches!(evaluation.done[..], [Done::Reply(Reply::Null)])
        {
            // The evaluation has left the versions to the leaders. If one omitted a key, use version 0. No key has that version, so the later EXEC fails.
            evaluation.done =
                vec![Done::Versions(keys.iter().map(|name| transaction.watched_version(name).unwrap_or(0)).collect())];
        }
        let calls = evaluation.script_calls.map(|calls| Told::ScriptCalls(self.request.reply_to, calls));
        let flush = evaluation.flushes_nothing.then_some(Told::FlushedNothing);
        context.outbox.outputs.extend(calls.into_iter().chain(flush).map(Output::Tell));
        context.outbox.answer(self.request.clone(), Ok(evaluation.done));
    }

    pub(super) fn answer(
        &self,
        result: Result<Vec<Done>, Refused>,
        transaction: &mut Transaction,
        context: &mut Context<'_>,
    ) {
        transaction.end(context);
        context.outbox.answer(self.request.clone(), result);
    }
}
