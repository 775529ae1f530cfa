//! Carries transaction messages, remote reads and cancellations between the dispatcher and the range leaders, on this
//! node and others.

use std::collections::VecDeque;
use std::sync::Arc;

use dstore_raft::{NodeId, Time};
use dstore_range::{NodeError, SYSTEM_RANGE};
use dstore_storage::RangeId;
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::messages::{Action, Answer, Envelope, Step, TransactionName, Verdict};
use dstore_wire::messages::EXECUTE;
use dstore_wire::{Now, Origin, Refused};
use prost::Message as _;

use super::{Dispatcher, Event, LocalRanges, Output};
use crate::commit::Output as FromCoordinator;
use crate::evaluate::job::{JobDone, JobResult, new_dispatcher_job, new_freeing_job};
use crate::evaluate::{EvaluationOutput, FetchServerOutput};
use crate::evaluation::{EvaluationStatus, Regroup};
use crate::send::{ClientNotice, SenderOutput, Target};

impl Dispatcher {
    /// Whether the `Sender` or the `SpoolTransport` has queued outputs for [`Dispatcher::flush_sender_output`] to deliver.
    #[inline]
    pub fn has_sender_output(&self) -> bool {
        self.sender.has_output() || !self.spools.outputs.is_empty()
    }

    /// Drains the outputs of the `Sender`. Network messages and calls are appended to `out`. Notices about clients, such as a disconnect,
    /// go to the local ranges and the coordinator.
    pub fn flush_sender_output(
        &mut self,
        now: Now,
        ranges: &mut impl LocalRanges,
        out: &mut VecDeque<impl From<Output>>,
    ) -> Result<(), NodeError> {
        out.extend(self.spools.outputs.drain(..).map(Into::into));
        while let Some(sent) = self.sender.poll_output() {
            match sent {
                SenderOutput::Message { to, method, body } => out.push_back(Output::Send { to, method, body }.into()),
                SenderOutput::Call { to, token, method, body, timeout } => {
                    out.push_back(Output::Call { to, token, method, body, timeout }.into())
                }
                SenderOutput::Reads { to, token, mut execute, timeout } => {
                    execute.replica_term = ranges.followed_term(RangeId(execute.range)).map(|term| term.0);
                    let body = execute.encode_to_vec().into();
                    out.push_back(Output::Call { to, token, method: EXECUTE.number, body, timeout }.into())
                }
                SenderOutput::Notice(Target::Range(range), notice) => {
                    self.handle_notice(now, self.me.node, range, &notice, ranges)?
                }
                SenderOutput::Notice(Target::Coordinator, notice) => {
                    self.notify_coordinator(now.mono, self.me.node, &notice)
                }
            }
        }
        Ok(())
    }

    /// Handles a notice from node `from` that clients have disconnected or were unblocked. The notice goes to the local replica of `range`,
    /// and also to the coordinator, which may hold requests forwarded for those clients.
    pub fn handle_notice(
        &mut self,
        now: Now,
        from: NodeId,
        range: RangeId,
        notice: &ClientNotice,
        ranges: &mut impl LocalRanges,
    ) -> Result<(), NodeError> {
        let Some(replica) = ranges.replica(range).filter(|_| range != SYSTEM_RANGE) else { return Ok(()) };
        match notice {
            ClientNotice::Leave(origin) => replica.cancel_connection_work(*origin),
            ClientNotice::Unblock { lane, with_error } => replica.unblock_client(now, (from, *lane), *with_error),
            ClientNotice::Forget(forget) => replica.delete_client_dedup_records(now, from, forget)?,
        }
        self.notify_coordinator(now.mono, from, notice);
        Ok(())
    }

    fn notify_coordinator(&mut self, now: Time, from: NodeId, notice: &ClientNotice) {
        let (coordinator, cache) = (&mut self.coordinator, self.sender.ranges_mut());
        match notice {
            ClientNotice::Leave(origin) => {
                coordinator.cancel_client_request(now, cache, *origin);
                coordinator.cancel_forwarded_request(now, cache, *origin);
            }
            ClientNotice::Unblock { lane, with_error } => {
                coordinator.unblock_client(now, cache, (from, *lane), *with_error)
            }
            ClientNotice::Forget(forget) => {
                for &lane in &forget.connections {
                    coordinator.cancel_forwarded_request(
                        now,
                        cache,
                        Origin::from_numbers(from.0, forget.incarnation, lane),
                    );
                }
            }
        }
    }

    /// Handles a bundle of transaction messages and remote reads from another node's dispatcher.
    pub fn handle_envelope(
        &mut self,
        now: Now,
        from: NodeId,
        envelope: Envelope,
        ranges: &mut impl LocalRanges,
        out: &mut VecDeque<impl From<Output>>,
    ) -> Result<(), NodeError> {
        self.sender.observe_commit_timestamp(envelope.stamp);
        self.answers.extend(envelope.answers);
        for page in &envelope.pages {
            self.evaluations.handle_fetch_response(from, page);
        }
        for fetch in envelope.fetches.into_iter().filter(|fetch| fetch.subject.id.node == from) {
            self.unsent.extend(self.pages.handle_fetch(now.mono, fetch));
        }
        for pin in envelope.pins.into_iter().filter(|pin| pin.subject.id.node == from) {
            self.pages.handle_snapshot_pin(now.mono, pin);
        }
        for pause in envelope.pauses.into_iter().filter(|pause| pause.subject.id.node == from) {
            self.pacers.handle_writer_pause(now.mono, pause);
        }
        for step in envelope.steps {
            // Only a replica can vote. If the range was merged into another, the sending node works out the vote itself.
            if ranges.replica(step.subject.range).is_none() {
                self.route_answer_to_coordinator(from, Answer::new(step.subject, Verdict::NotLeader(())), out);
            }
            deliver_step_to_range(now, from, step, ranges)?;
        }
        Ok(())
    }

    /// Handles the result of a background job. The caller must have run [`Dispatcher::poll`] since the dispatcher's last input, so that any
    /// pending cancellation of the job has taken effect.
    pub fn handle_job_done(&mut self, now: Now, done: JobDone, ranges: &mut impl LocalRanges) -> Result<(), NodeError> {
        match done.0? {
            JobResult::Page(page) => {
                self.pages.handle_read_job_done(&page);
                self.unsent.push_back(*page);
            }
            JobResult::Loaded(name) => self.coordinator.handle_chunk_loaded(now.mono, self.sender.ranges_mut(), name),
            JobResult::Named(name, keys) => {
                self.coordinator.handle_named_keys(now.mono, self.sender.ranges_mut(), name, &keys)
            }
            JobResult::Spilled(id) => self.evaluations.handle_spill_done(id),
            JobResult::Pass { token, result, .. } => {
                if let Some((name, evaluated)) =
                    self.evaluations.handle_background_pass_done(now.mono, token, *result, self.sender.ranges())
                {
                    self.deliver_evaluation_result(now, name, evaluated, ranges);
                }
            }
            JobResult::SpoolBlock(to, block) => self.spools.deliver(to, *block),
            JobResult::Freed => {}
        }
        Ok(())
    }

    /// Passes the result of executing a transaction's commands to the coordinator, along with the blocked clients that those commands
    /// served.
    fn deliver_evaluation_result(
        &mut self,
        now: Now,
        name: TransactionName,
        mut evaluated: EvaluationStatus,
        ranges: &mut impl LocalRanges,
    ) {
        if let EvaluationStatus::Done(evaluation) = &evaluated
            && !evaluation.woken.is_empty()
        {
            let mut forwarded_requests = evaluation.woken.iter().filter_map(|woken| woken.transaction);
            let home = self.coordinator.contended_range_of_batch(name);
            let home =
                home.filter(|home| forwarded_requests.all(|name| self.coordinator.waiter(*home, name).is_some()));
            if !home
                .and_then(|home| ranges.replica(home))
                .is_some_and(|home| home.forward_woken_clients(now, &evaluation.woken))
            {
                evaluated = EvaluationStatus::Regroup(Regroup::Outdated);
            }
        }
        self.coordinator.handle_evaluation_result(now.mono, self.sender.ranges_mut(), name, evaluated);
    }

    /// Routes a local range's answer to the transaction coordinator on node `to`, which may be this node.
    pub fn route_answer_to_coordinator(&mut self, to: NodeId, answer: Answer, out: &mut VecDeque<impl From<Output>>) {
        if to == self.me.node {
            return self.answers.push_back(answer);
        }
        let envelope = self.peer_buffers.envelope_with_room(to, answer.encoded_len(), out);
        envelope.stamp = envelope.stamp.max(self.sender.highest_commit_timestamp());
        envelope.answers.push(answer);
    }

    /// Delivers the range leaders' buffered answers to the transaction coordinator, and retries waiting remote reads. Call it in each event
    /// loop iteration, after the ranges have applied their Raft log entries.
    #[inline]
    pub fn deliver_buffered_answers(&mut self, now: Time) {
        self.pages.retry_waiting_fetches(now);
        if !self.answers.is_empty() {
            self.deliver_answers_skipping(now, 0);
        }
    }

    /// Returns how many answers from range leaders [`Dispatcher::deliver_buffered_answers`] has yet to pass to the transaction coordinator.
    pub fn buffered_answer_count(&self) -> usize {
        self.answers.len()
    }

    /// Delivers the buffered answers to the coordinator, except for the first `count`, which stay buffered. The node uses this to deliver
    /// only the answers that its own ranges have just produced.
    pub fn deliver_answers_skipping(&mut self, now: Time, count: usize) {
        for answer in self.answers.drain(count..) {
            self.coordinator.handle_answer(now, self.sender.ranges_mut(), answer);
        }
    }

    /// Renews the commit permits of forwarded blocking commands, and cancels each command whose permit is no longer valid. A command may
    /// commit only with such a permit from the leader of the range that it was forwarded to. The node calls this once a second.
    pub fn renew_commit_permits(&mut self, now: Now, ranges: &mut impl LocalRanges) {
        let is_valid =
            |home, forwarded: &_| ranges.replica(home).is_some_and(|home| home.renew_commit_ticket(now, forwarded));
        self.coordinator.cancel_revoked_requests(now.mono, self.sender.ranges_mut(), is_valid);
    }

    /// Whether [`Dispatcher::poll`] certainly has no work.
    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.coordinator.has_output()
            && self.evaluations.is_idle()
            && self.unsent.is_empty()
            && self.large_requests.iter().all(|batch| Arc::strong_count(batch) > 1)
            && !self.pacers.has_admitted_snapshot()
            && !self.pages.poll_timeout().is_zero()
    }

    /// Advances this node's transactions by sending their messages and executing their commands. Returns as soon as there is an event for
    /// the node to handle.
    pub fn poll(
        &mut self,
        now: Now,
        ranges: &mut impl LocalRanges,
        out: &mut VecDeque<impl From<Output>>,
    ) -> Result<Option<Event>, NodeError> {
        if !self.large_requests.is_empty() {
            let ended = self.large_requests.extract_if(.., |batch| Arc::strong_count(batch) == 1);
            out.extend(ended.map(|batch| Output::Job(new_freeing_job(batch)).into()));
        }
        loop {
            while let Some(output) = self.coordinator.poll_output() {
                if let event @ Some(_) = self.execute_output(now, output, ranges, out)? {
                    return Ok(event);
                }
            }
            if let Some(subject) = self.pacers.poll_admitted_snapshot() {
                let earlier = self.buffered_answer_count();
                self.route_answer_to_coordinator(subject.id.node, Answer::new(subject, Verdict::YES), out);
                self.deliver_answers_skipping(now.mono, earlier);
                continue;
            }
            let spawn = |job| out.push_back(Output::Job(job).into());
            let polled =
                self.evaluations.poll(now, ranges.readable(), self.sender.ranges(), &self.coordinator, spawn)?;
            let Some((name, evaluated)) = polled else { return self.poll_fetches(now, ranges, out) };
            let is_point = matches!(&evaluated, EvaluationStatus::Done(evaluation) if evaluation.is_point);
            self.deliver_evaluation_result(now, name, evaluated, ranges);
            if is_point && let TransactionName::Lane(lane) = name {
                return Ok(Some(Event::Point(Origin { node: self.me.node, incarnation: self.me.incarnation, lane })));
            }
        }
    }

    fn execute_output(
        &mut self,
        now: Now,
        output: FromCoordinator,
        ranges: &mut impl LocalRanges,
        out: &mut VecDeque<impl From<Output>>,
    ) -> Result<Option<Event>, NodeError> {
        match output {
            FromCoordinator::Outcome(outcome) => return Ok(Some(Event::Outcome(outcome))),
            FromCoordinator::Tell(told) => return Ok(Some(Event::Told(told))),
            FromCoordinator::Step(_, step) if ranges.is_merged(step.subject.range) => {
                // Reply on behalf of the range, which a merge has removed. Only cluster members may: others may have lost their transaction
                // records.
                if ranges.is_member() {
                    self.coordinator.handle_answer(now.mono, self.sender.ranges_mut(), step.answer_of_gone_range());
                }
            }
            FromCoordinator::Step(to, step) if to == self.me.node => {
                let (range, is_lock) = (step.subject.range, matches!(step.action, Some(Action::Lock(_))));
                deliver_step_to_range(now, to, step, ranges)?;
                // Let the range grant the lock now, so that the Prepare that follows can share a log entry with the previous commit.
                return Ok(is_lock.then_some(Event::Asked(range)));
            }
            FromCoordinator::Step(to, mut step) => {
                if step.only_reads() {
                    step.replica_term = ranges.followed_term(step.subject.range).map(|term| term.0);
                }
                self.peer_buffers.envelope_with_room(to, step.encoded_len(), out).steps.push(step)
            }
            FromCoordinator::Pause(to, pause) if to == self.me.node => self.pacers.handle_writer_pause(now.mono, pause),
            FromCoordinator::Pause(to, pause) => {
                self.peer_buffers.envelope_with_room(to, pause.encoded_len(), out).pauses.push(pause)
            }
            FromCoordinator::Return(range, woken) => match ranges.replica(range) {
                Some(home) => home.reclaim_woken_client(now, woken)?,
                None => return Ok(Some(Event::Outcome(woken.request.outcome(Err(Refused::NotLeader))))),
            },
            FromCoordinator::Evaluate(request) => self.evaluations.push(request),
            FromCoordinator::FetchEarly(request) => {
                self.evaluations.fetch_early(now, &request, ranges.readable(), self.sender.ranges(), &self.coordinator)
            }
            FromCoordinator::Load(name, load) => out.push_back(
                Output::Job(new_dispatcher_job(move || Ok(load.run().map(|()| JobResult::Loaded(name))?))).into(),
            ),
            FromCoordinator::CollectKeys(name, batch) => {
                let collect =
                    move || Ok(JobResult::Named(name, crate::commit::named_keys(&batch.items[0].work).into()));
                out.push_back(Output::Job(new_dispatcher_job(collect)).into());
            }
            FromCoordinator::CancelEvaluation(name) => self.evaluations.cancel(now.mono, name),
        }
        Ok(None)
    }

    /// Sends the remote reads of this node's transactions, and answers the remote reads that this node has received.
    fn poll_fetches(
        &mut self,
        now: Now,
        ranges: &impl LocalRanges,
        out: &mut VecDeque<impl From<Output>>,
    ) -> Result<Option<Event>, NodeError> {
        while let Some(output) = self.evaluations.poll_output() {
            match output {
                EvaluationOutput::Fetch(to, fetch) if to == self.me.node => {
                    self.unsent.extend(self.pages.handle_fetch(now.mono, *fetch));
                    self.pages.retry_waiting_fetches(now.mono);
                }
                EvaluationOutput::Fetch(to, fetch) => {
                    self.peer_buffers.envelope_with_room(to, fetch.encoded_len(), out).fetches.push(*fetch)
                }
                EvaluationOutput::Pin(to, pin) if to == self.me.node => self.pages.handle_snapshot_pin(now.mono, pin),
                EvaluationOutput::Pin(to, pin) => {
                    self.peer_buffers.envelope_with_room(to, pin.encoded_len(), out).pins.push(pin)
                }
                EvaluationOutput::Job(job) => out.push_back(Output::Job(job).into()),
            }
        }
        while let Some(page) = self.unsent.pop_front() {
            self.send_fetch_response(page, out);
        }
        while let Some(served) = self.pages.poll(now, ranges.readable())? {
            match served {
                FetchServerOutput::Page(page) => self.send_fetch_response(page, out),
                FetchServerOutput::Job(job) => out.push_back(Output::Job(job).into()),
                FetchServerOutput::Point(page) => {
                    let subject = page.subject;
                    self.send_fetch_response(page, out);
                    if let Some(origin) = subject.origin() {
                        return Ok(Some(Event::PointOf(origin, subject.range)));
                    }
                }
            }
        }
        Ok(None)
    }

    fn send_fetch_response(&mut self, page: Page, out: &mut VecDeque<impl From<Output>>) {
        if page.subject.id.node == self.me.node {
            return self.evaluations.handle_fetch_response(self.me.node, &page);
        }
        let envelope = self.peer_buffers.envelope_with_room(page.subject.id.node, page.encoded_len(), out);
        envelope.stamp = envelope.stamp.max(page.state.map_or(0, |state| state.stamp));
        envelope.pages.push(page);
    }

    /// Sends each peer the messages that were buffered during this event loop iteration.
    pub fn flush_peer_buffers(&mut self, out: &mut VecDeque<impl From<Output>>) {
        self.peer_buffers.flush(out);
    }
}

fn deliver_step_to_range(now: Now, from: NodeId, step: Step, ranges: &mut impl LocalRanges) -> Result<(), NodeError> {
    // Count only Raft log or storage lag as overload, not queued requests: those may be waiting for this very message.
    let is_congested = ranges.lags();
    ranges
        .replica(step.subject.range)
        .map_or(Ok(()), |replica| replica.handle_transaction_step(now, from, step, is_congested))
}
