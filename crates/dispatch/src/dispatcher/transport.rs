//! Carries transaction messages, remote reads and cancellations between the dispatcher and the range leaders, on this
//! node and others.

use std::collections::VecDeque;

use dstore_raft::{NodeId, Time};
use dstore_range::{NodeError, SYSTEM_RANGE};
use dstore_storage::RangeId;
use dstore_transaction::messages::fetch::Page;
use dstore_transaction::messages::{Action, Answer, Envelope, Step, TransactionName, Verdict};
use dstore_wire::{Now, Origin, Refused};
use prost::Message as _;

use super::{Dispatcher, Event, LocalRanges, Output};
use crate::commit::Output as FromCoordinator;
use crate::evaluate::job::{JobDone, JobResult, job};
use crate::evaluate::{EvaluationOutput, PageOutput};
use crate::evaluation::{Evaluated, Regroup};
use crate::send::{Notice, Sent, Target};

impl Dispatcher {
    /// Whether [`Dispatcher::flush`] has work.
    #[inline]
    pub fn has_sender_output(&self) -> bool {
        self.sender.has_output()
    }

    /// Delivers the sender's outputs: messages and calls to `out`, and notices to the local ranges and the coordinator.
    pub fn flush(
        &mut self,
        now: Now,
        ranges: &mut impl LocalRanges,
        out: &mut VecDeque<impl From<Output>>,
    ) -> Result<(), NodeError> {
        while let Some(sent) = self.sender.poll_output() {
            match sent {
                Sent::Message { to, method, body } => out.push_back(Output::Send { to, method, body }.into()),
                Sent::Call { to, token, method, body, timeout } => {
                    out.push_back(Output::Call { to, token, method, body, timeout }.into())
                }
                Sent::Notice(Target::Range(range), notice) => {
                    self.handle_notice(now, self.me.node, range, &notice, ranges)?
                }
                Sent::Notice(Target::Coordinator, notice) => self.notify_coordinator(now.mono, self.me.node, &notice),
            }
        }
        Ok(())
    }

    /// Passes a node's notice that clients have left or were unblocked to a local range, and to the coordinator, which
    /// may hold their forwarded requests.
    pub fn handle_notice(
        &mut self,
        now: Now,
        from: NodeId,
        range: RangeId,
        notice: &Notice,
        ranges: &mut impl LocalRanges,
    ) -> Result<(), NodeError> {
        let Some(replica) = ranges.replica(range).filter(|_| range != SYSTEM_RANGE) else { return Ok(()) };
        match notice {
            Notice::Leave(origin) => replica.leave(*origin),
            Notice::Unblock { lane, with_error } => replica.unblock(now, (from, *lane), *with_error),
            Notice::Forget(forget) => replica.forget(now, from, forget)?,
        }
        self.notify_coordinator(now.mono, from, notice);
        Ok(())
    }

    fn notify_coordinator(&mut self, now: Time, from: NodeId, notice: &Notice) {
        let (coordinator, cache) = (&mut self.coordinator, self.sender.ranges_mut());
        match notice {
            Notice::Leave(origin) => {
                coordinator.leave(now, cache, *origin);
                coordinator.cancel_forwarded(now, cache, *origin);
            }
            Notice::Unblock { lane, with_error } => coordinator.unblock(now, cache, (from, *lane), *with_error),
            Notice::Forget(forget) => {
                for &lane in &forget.connections {
                    coordinator.cancel_forwarded(now, cache, Origin::from_numbers(from.0, forget.incarnation, lane));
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
        self.sender.note_stamp(envelope.stamp);
        self.answers.extend(envelope.answers);
        for page in &envelope.pages {
            self.evaluations.handle_page(from, page);
        }
        for fetch in envelope.fetches.into_iter().filter(|fetch| fetch.subject.id.node == from) {
            self.unsent.extend(self.pages.handle_fetch(now.mono, fetch));
        }
        for pin in envelope.pins.into_iter().filter(|pin| pin.subject.id.node == from) {
            self.pages.handle_pin(now.mono, pin);
        }
        for pause in envelope.pauses.into_iter().filter(|pause| pause.subject.id.node == from) {
            self.pacers.handle_pause(now.mono, pause);
        }
        for step in envelope.steps {
            // This node lacks the range, so it does not vote. The coordinator's own node answers for merged ranges.
            if ranges.replica(step.subject.range).is_none() {
                self.handle_answer(from, Answer::new(step.subject, Verdict::NotLeader(())), out);
            }
            take_step(now, from, step, ranges)?;
        }
        Ok(())
    }

    /// Handles the result of a background job. [`Dispatcher::poll`] must have run since the last input: the coordinator
    /// may have cancelled the job.
    pub fn handle_job(&mut self, now: Now, done: JobDone, ranges: &mut impl LocalRanges) -> Result<(), NodeError> {
        match done.0? {
            JobResult::Page(page) => {
                self.pages.handle_read(&page);
                self.unsent.push_back(*page);
            }
            JobResult::Loaded(name) => self.coordinator.handle_loaded(now.mono, self.sender.ranges_mut(), name),
            JobResult::Spilled(id) => self.evaluations.handle_spilled(id),
            JobResult::Pass { token, result, .. } => {
                if let Some((name, evaluated)) =
                    self.evaluations.handle_pass(now.mono, token, *result, self.sender.ranges())
                {
                    self.deliver_evaluated(now, name, evaluated, ranges);
                }
            }
            JobResult::Freed => {}
        }
        Ok(())
    }

    /// Gives the coordinator the result of an evaluation, and the blocked clients that it has served.
    fn deliver_evaluated(
        &mut self,
        now: Now,
        name: TransactionName,
        mut evaluated: Evaluated,
        ranges: &mut impl LocalRanges,
    ) {
        if let Evaluated::Done(evaluation) = &evaluated
            && !evaluation.woken.is_empty()
        {
            let mut forwarded_requests = evaluation.woken.iter().filter_map(|woken| woken.transaction);
            let home = self.coordinator.queue_range_of_batch(name);
            let home =
                home.filter(|home| forwarded_requests.all(|name| self.coordinator.waiter(*home, name).is_some()));
            if !home
                .and_then(|home| ranges.replica(home))
                .is_some_and(|home| home.hand_over_woken(now, &evaluation.woken))
            {
                evaluated = Evaluated::Regroup(Regroup::Outdated);
            }
        }
        self.coordinator.handle_evaluated(now.mono, self.sender.ranges_mut(), name, evaluated);
    }

    /// Passes the answer of a range that is led here to the coordinator on a node.
    pub fn handle_answer(&mut self, to: NodeId, answer: Answer, out: &mut VecDeque<impl From<Output>>) {
        if to == self.me.node {
            return self.answers.push_back(answer);
        }
        let envelope = self.peer_buffers.envelope(to, answer.encoded_len(), out);
        envelope.stamp = envelope.stamp.max(self.sender.stamp());
        envelope.answers.push(answer);
    }

    /// Gives the coordinator the leaders' buffered answers, and retries waiting remote reads. Call it after the ranges
    /// have applied this iteration's entries.
    #[inline]
    pub fn take_answers(&mut self, now: Time) {
        self.pages.wake(now);
        if !self.answers.is_empty() {
            self.take_answers_after(now, 0);
        }
    }

    /// How many answers wait for [`Dispatcher::take_answers`].
    pub fn answer_count(&self) -> usize {
        self.answers.len()
    }

    /// Gives the coordinator all buffered answers but the first `count`. Used for answers that were just produced on this node.
    pub fn take_answers_after(&mut self, now: Time, count: usize) {
        for answer in self.answers.drain(count..) {
            self.coordinator.handle_answer(now, self.sender.ranges_mut(), answer);
        }
    }

    /// Renews the leaders' permissions to commit forwarded blocking commands, and ends the commands that have lost
    /// theirs. Called once a second.
    pub fn renew_tickets(&mut self, now: Now, ranges: &mut impl LocalRanges) {
        let is_valid = |home, forwarded: &_| ranges.replica(home).is_some_and(|home| home.renew_ticket(now, forwarded));
        self.coordinator.check_tickets(now.mono, self.sender.ranges_mut(), is_valid);
    }

    /// Whether [`Dispatcher::poll`] certainly has no work.
    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.coordinator.has_output()
            && self.evaluations.is_idle()
            && self.unsent.is_empty()
            && !self.pacers.has_admitted()
            && !self.pages.poll_timeout().is_zero()
    }

    /// Carries out the coordinator's outputs and runs its evaluations, until there is an event for the rest of the node.
    pub fn poll(
        &mut self,
        now: Now,
        ranges: &mut impl LocalRanges,
        out: &mut VecDeque<impl From<Output>>,
    ) -> Result<Option<Event>, NodeError> {
        loop {
            while let Some(output) = self.coordinator.poll_output() {
                if let event @ Some(_) = self.execute_output(now, output, ranges, out)? {
                    return Ok(event);
                }
            }
            if let Some(subject) = self.pacers.poll_admitted() {
                let earlier = self.answer_count();
                self.handle_answer(subject.id.node, Answer::new(subject, Verdict::YES), out);
                self.take_answers_after(now.mono, earlier);
                continue;
            }
            let spawn = |job| out.push_back(Output::Job(job).into());
            let polled =
                self.evaluations.poll(now, ranges.readable(), self.sender.ranges(), &self.coordinator, spawn)?;
            let Some((name, evaluated)) = polled else { return self.poll_fetches(now, ranges, out) };
            let is_point = matches!(&evaluated, Evaluated::Done(evaluation) if evaluation.is_point);
            self.deliver_evaluated(now, name, evaluated, ranges);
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
                // Only a cluster member may infer the answer: the range may have deleted the transaction records of a
                // removed node.
                if ranges.is_member() {
                    self.coordinator.handle_answer(now.mono, self.sender.ranges_mut(), step.answer_of_gone_range());
                }
            }
            FromCoordinator::Step(to, step) if to == self.me.node => {
                let (range, is_lock) = (step.subject.range, matches!(step.action, Some(Action::Lock(_))));
                take_step(now, to, step, ranges)?;
                // If the lock is granted at once, this batch's Prepare shares a log entry with the previous batch's commit.
                return Ok(is_lock.then_some(Event::Asked(range)));
            }
            FromCoordinator::Step(to, step) => self.peer_buffers.envelope(to, step.encoded_len(), out).steps.push(step),
            FromCoordinator::Pause(to, pause) if to == self.me.node => self.pacers.handle_pause(now.mono, pause),
            FromCoordinator::Pause(to, pause) => {
                self.peer_buffers.envelope(to, pause.encoded_len(), out).pauses.push(pause)
            }
            FromCoordinator::Return(range, woken) => match ranges.replica(range) {
                Some(home) => home.take_back(now, woken)?,
                None => return Ok(Some(Event::Outcome(woken.request.outcome(Err(Refused::NotLeader))))),
            },
            FromCoordinator::Evaluate(request) => self.evaluations.push(request),
            FromCoordinator::Load(name, load) => {
                out.push_back(Output::Job(job(move || Ok(load.run().map(|()| JobResult::Loaded(name))?))).into())
            }
            FromCoordinator::CancelEvaluation(name) => self.evaluations.cancel(now.mono, name),
        }
        Ok(None)
    }

    /// Sends the fetches of this node's evaluations, and answers the fetches that it has received.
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
                    self.pages.wake(now.mono);
                }
                EvaluationOutput::Fetch(to, fetch) => {
                    self.peer_buffers.envelope(to, fetch.encoded_len(), out).fetches.push(*fetch)
                }
                EvaluationOutput::Pin(to, pin) if to == self.me.node => self.pages.handle_pin(now.mono, pin),
                EvaluationOutput::Pin(to, pin) => self.peer_buffers.envelope(to, pin.encoded_len(), out).pins.push(pin),
                EvaluationOutput::Job(job) => out.push_back(Output::Job(job).into()),
            }
        }
        while let Some(page) = self.unsent.pop_front() {
            self.send_page(page, out);
        }
        while let Some(served) = self.pages.poll(now, ranges.readable())? {
            match served {
                PageOutput::Page(page) => self.send_page(page, out),
                PageOutput::Job(job) => out.push_back(Output::Job(job).into()),
                PageOutput::Point(page) => {
                    let subject = page.subject;
                    self.send_page(page, out);
                    if let Some(origin) = subject.origin() {
                        return Ok(Some(Event::PointOf(origin, subject.range)));
                    }
                }
            }
        }
        Ok(None)
    }

    fn send_page(&mut self, page: Page, out: &mut VecDeque<impl From<Output>>) {
        if page.subject.id.node == self.me.node {
            return self.evaluations.handle_page(self.me.node, &page);
        }
        let envelope = self.peer_buffers.envelope(page.subject.id.node, page.encoded_len(), out);
        envelope.stamp = envelope.stamp.max(page.state.map_or(0, |state| state.stamp));
        envelope.pages.push(page);
    }

    /// Sends each peer the messages that were buffered during this event loop iteration.
    pub fn end_turn(&mut self, out: &mut VecDeque<impl From<Output>>) {
        self.peer_buffers.send(out);
    }
}

fn take_step(now: Now, from: NodeId, step: Step, ranges: &mut impl LocalRanges) -> Result<(), NodeError> {
    // Requests that are queued in the sender do not count as overload: they may be waiting for this very message.
    let is_congested = ranges.lags();
    ranges.replica(step.subject.range).map_or(Ok(()), |replica| replica.handle_step(now, from, step, is_congested))
}
