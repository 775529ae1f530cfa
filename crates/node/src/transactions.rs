//! [`Transactions`]: connects this node's coordinator with the leaders of ranges, here and on other nodes, and with its drafts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_range::{DraftOutput, Drafts, Pages, Range, ReadDone, SYSTEM_RANGE, Served};
use dstore_storage::{Engine, RangeId, Term};
use dstore_transaction::messages::fetch::{Fetch, Page};
use dstore_transaction::messages::{Action, Answer, Envelope, Step, Subject, Verdict};
use dstore_transaction::{Coordinator, Drafted, Output as FromCoordinator};
use dstore_wire::messages::TRANSACT;
use dstore_wire::{Now, Outcome, Refused, Told};
use prost::Message as _;

use crate::NodeError;
use crate::output::{Outbox, Output};
use crate::ranges::{Ranges, Resources};

/// An envelope is sent before it grows beyond this size. A single step may be larger.
const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// What the coordinator has for the rest of the node.
pub(crate) enum ForNode {
    Outcome(Outcome),
    Told(Told),
    /// This range has outputs, which the coordinator waits for.
    Asked(RangeId),
    /// A point was just drafted for this connection. If it takes a backup, the data must be frozen now.
    Point(u64),
    /// The same for one range that is led here, and the connection of a node that lacks it.
    PointOf {
        node: u64,
        connection: u64,
        range: RangeId,
    },
}

/// See the [module](self).
pub(crate) struct Transactions {
    pub(crate) coordinator: Coordinator,
    pub(crate) drafts: Drafts,
    pages: Pages,
    me: u64,
    has_cuts: bool,
    /// What this turn has for each peer, and its bytes.
    envelopes: BTreeMap<u64, (Envelope, usize)>,
    /// Answers are taken in after the entries that came with them are applied.
    answers: VecDeque<Answer>,
    /// Answers to fetches, to be sent.
    unsent: VecDeque<Page>,
}

impl Transactions {
    pub(crate) fn new(Resources { identity, limits, pool, seed, .. }: &Resources<impl Engine>) -> Transactions {
        let (me, incarnation) = (identity.node.0, identity.incarnation.0);
        let (coordinator, pages) = (Coordinator::new(me, incarnation, limits), Pages::new(pool.clone(), limits));
        let drafts = Drafts::new(me, incarnation, limits, pool.clone(), !seed);
        let (envelopes, answers, unsent) = Default::default();
        Transactions { coordinator, drafts, pages, me, has_cuts: false, envelopes, answers, unsent }
    }

    /// Takes in the state of a replica after its turn.
    pub(crate) fn note_replica(&mut self, now: Time, replica: &Range<impl Engine>) {
        if let Some(span) = replica.span() {
            self.has_cuts = true;
            let leader = replica.leader().map(|(leader, term)| (leader.0, term));
            self.coordinator.set_replica(now, replica.id(), span, leader, Some(replica.applied().stamp));
        }
    }

    /// Takes in what is known of a range that has no usable replica here.
    pub(crate) fn note_remote(
        &mut self,
        now: Time,
        range: RangeId,
        span: &std::ops::Range<Bytes>,
        leader: Option<(u64, Term)>,
    ) {
        self.has_cuts = true;
        self.coordinator.set_replica(now, range, span, leader, None);
    }

    /// Whether the key space is cut.
    pub(crate) fn has_cuts(&self) -> bool {
        self.has_cuts
    }

    pub(crate) fn handle_envelope(
        &mut self,
        now: Now,
        from: u64,
        envelope: Envelope,
        ranges: &mut Ranges<impl Engine>,
    ) -> Result<(), NodeError> {
        self.answers.extend(envelope.answers);
        envelope.pages.iter().for_each(|page| self.drafts.handle_page(from, page));
        for fetch in envelope.fetches.into_iter().filter(|fetch| fetch.subject.id.node == from) {
            self.handle_fetch(now.mono, fetch);
        }
        for pin in envelope.pins.into_iter().filter(|pin| pin.subject.id.node == from) {
            self.pages.handle_pin(now.mono, pin);
        }
        for step in envelope.steps {
            // This is no vote. Only a coordinator's own node votes for a range that is gone.
            if ranges.get(RangeId(step.subject.range)).is_none() {
                let answer = Answer::new(step.subject, Verdict::NotLeader(()));
                self.envelopes.entry(from).or_default().0.answers.push(answer);
            }
            take_step(now, from, step, ranges)?;
        }
        Ok(())
    }

    fn handle_fetch(&mut self, now: Time, fetch: Fetch) {
        self.unsent.extend(self.pages.handle_fetch(now, fetch));
    }

    /// A job of the drafts or for a fetch has ended.
    pub(crate) fn handle_read(
        &mut self,
        now: Now,
        mut done: ReadDone,
        ranges: &mut Ranges<impl Engine>,
    ) -> Result<(), NodeError> {
        if let Some(page) = self.pages.handle_read(&mut done) {
            self.unsent.push_back(page);
        } else if let Some(name) = done.loaded_for() {
            self.coordinator.handle_loaded(now.mono, name);
        } else if let Some((name, drafted)) = self.drafts.handle_read(done, &self.coordinator)? {
            self.pass_drafted(now, name, drafted, ranges);
        }
        Ok(())
    }

    /// Gives the coordinator the result of a draft, and the blocked clients that it has served.
    fn pass_drafted(&mut self, now: Now, name: u64, mut drafted: Drafted, ranges: &mut Ranges<impl Engine>) {
        if let Drafted::Done(draft) = &drafted
            && !draft.woken.is_empty()
        {
            let mut guests = draft.woken.iter().filter_map(|woken| woken.transaction);
            let home = self.coordinator.drafting_line(name);
            let home = home.filter(|home| guests.all(|name| self.coordinator.waiter(*home, name).is_some()));
            if !home.and_then(|home| ranges.get_mut(home)).is_some_and(|home| home.hand_over_woken(now, &draft.woken)) {
                drafted = Drafted::Outdated;
            }
        }
        self.coordinator.handle_drafted(now.mono, name, drafted);
    }

    /// Passes on the answer of a range that is led here. It has applied no more than `stamp`.
    pub(crate) fn answer(&mut self, to: u64, answer: Answer, stamp: u64, out: &mut Outbox) {
        if to == self.me {
            self.answers.push_back(answer)
        } else {
            let envelope = self.envelope(to, answer.encoded_len(), out);
            envelope.stamp = envelope.stamp.max(stamp);
            envelope.answers.push(answer);
        }
    }

    /// Gives the coordinator the answers so far. The ranges have ended their turn.
    pub(crate) fn take_answers(&mut self, now: Time) {
        self.pages.wake(now);
        while let Some(answer) = self.answers.pop_front() {
            self.coordinator.handle_answer(now, answer);
        }
    }

    /// Once a second: keeps the tickets of the guests that wait for data, and ends the waits of those that have lost theirs.
    pub(crate) fn tick(&mut self, now: Now, ranges: &mut Ranges<impl Engine>) {
        let is_valid = |home, guest: &_| ranges.get_mut(home).is_some_and(|home| home.renew_ticket(now, guest));
        self.coordinator.check_tickets(now.mono, is_valid);
    }

    /// How many answers wait for [`Transactions::take_answers`].
    pub(crate) fn answer_count(&self) -> usize {
        self.answers.len()
    }

    /// Gives the coordinator the answers behind the first so many. A range that is led here has just given them.
    pub(crate) fn take_answers_behind(&mut self, now: Time, count: usize) {
        self.answers.drain(count..).for_each(|answer| self.coordinator.handle_answer(now, answer));
    }

    /// Carries out the coordinator's outputs and evaluates its drafts, until there is something for the rest of the node.
    pub(crate) fn poll(
        &mut self,
        now: Now,
        ranges: &mut Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<Option<ForNode>, NodeError> {
        loop {
            match self.coordinator.poll_output() {
                Some(FromCoordinator::Outcome(outcome)) => return Ok(Some(ForNode::Outcome(outcome))),
                Some(FromCoordinator::Tell(told)) => return Ok(Some(ForNode::Told(told))),
                Some(FromCoordinator::Step(_, step)) if ranges.is_gone(RangeId(step.subject.range)) => {
                    // The range may have forgotten the transactions of a node that has left.
                    if ranges.has_member(SYSTEM_RANGE, self.me) {
                        self.coordinator.handle_answer(now.mono, step.answer_of_gone_range());
                    }
                }
                Some(FromCoordinator::Step(to, step)) if to == self.me => {
                    let (range, is_hold) = (RangeId(step.subject.range), matches!(step.action, Some(Action::Hold(_))));
                    take_step(now, to, step, ranges)?;
                    // With its grant in this turn, a batch shares its entries with the Finish of the one before it.
                    if is_hold {
                        return Ok(Some(ForNode::Asked(range)));
                    }
                }
                Some(FromCoordinator::Return(range, woken)) => match ranges.get_mut(range) {
                    Some(home) => home.take_back(now, woken)?,
                    None => return Ok(Some(ForNode::Outcome(woken.request.outcome(Err(Refused::NotLeader))))),
                },
                Some(FromCoordinator::Step(to, step)) => self.envelope(to, step.encoded_len(), out).steps.push(step),
                Some(FromCoordinator::Draft(request)) => self.drafts.push(request),
                Some(FromCoordinator::Load(name, load)) => out.push_back(Output::Read(Drafts::load(name, load))),
                Some(FromCoordinator::CancelDraft(connection)) => self.drafts.cancel(connection),
                None => match self
                    .drafts
                    .poll(now, ranges.locals(), &self.coordinator, |job| out.push_back(Output::Read(job)))?
                {
                    Some((connection, drafted)) => {
                        let is_point = matches!(&drafted, Drafted::Done(draft) if draft.is_point);
                        self.pass_drafted(now, connection, drafted, ranges);
                        if is_point {
                            return Ok(Some(ForNode::Point(connection)));
                        }
                    }
                    None => return self.poll_fetches(now.mono, ranges, out),
                },
            }
        }
    }

    /// Sends the fetches of this node's drafts, and answers those of others.
    #[inline]
    fn poll_fetches(
        &mut self,
        now: Time,
        ranges: &Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<Option<ForNode>, NodeError> {
        while let Some(output) = self.drafts.poll_output() {
            match output {
                DraftOutput::Fetch(to, fetch) if to == self.me => {
                    self.handle_fetch(now, fetch);
                    self.pages.wake(now);
                }
                DraftOutput::Fetch(to, fetch) => self.envelope(to, fetch.encoded_len(), out).fetches.push(fetch),
                DraftOutput::Pin(to, pin) if to == self.me => self.pages.handle_pin(now, pin),
                DraftOutput::Pin(to, pin) => self.envelope(to, pin.encoded_len(), out).pins.push(pin),
                DraftOutput::Read(job) => out.push_back(Output::Read(job)),
            }
        }
        while let Some(page) = self.unsent.pop_front() {
            self.send_page(page, out);
        }
        while let Some(served) = self.pages.poll(now, ranges.user_ranges())? {
            match served {
                Served::Page(page) => self.send_page(page, out),
                Served::Read(job) => out.push_back(Output::Read(job)),
                Served::Point(page) => {
                    let Subject { range, id, connection } = page.subject;
                    self.send_page(page, out);
                    return Ok(Some(ForNode::PointOf { node: id.node, connection, range: RangeId(range) }));
                }
            }
        }
        Ok(None)
    }

    fn send_page(&mut self, page: Page, out: &mut Outbox) {
        if page.subject.id.node == self.me {
            return self.drafts.handle_page(self.me, &page);
        }
        let envelope = self.envelope(page.subject.id.node, page.encoded_len(), out);
        envelope.stamp = envelope.stamp.max(page.state.map_or(0, |state| state.stamp));
        envelope.pages.push(page);
    }

    /// The envelope for a peer, with room for so many bytes.
    fn envelope(&mut self, to: u64, bytes: usize, out: &mut Outbox) -> &mut Envelope {
        if self.envelopes.get(&to).is_some_and(|(_, used)| used + bytes > ENVELOPE_BYTES_MAX) {
            self.send(out);
        }
        let (envelope, used) = self.envelopes.entry(to).or_default();
        *used += bytes;
        envelope
    }

    /// Sends the envelopes.
    pub(crate) fn send(&mut self, out: &mut Outbox) {
        while let Some((to, (envelope, _))) = self.envelopes.pop_first() {
            out.push_back(Output::Send { to: NodeId(to), method: TRANSACT, body: envelope.encode_to_vec().into() });
        }
    }

    /// Time until the coordinator or the drafts have work.
    pub(crate) fn poll_timeout(&self, now: Time) -> Duration {
        self.coordinator.deadline().since(now).min(self.drafts.poll_timeout(now)).min(self.pages.poll_timeout())
    }
}

fn take_step(now: Now, from: u64, step: Step, ranges: &mut Ranges<impl Engine>) -> Result<(), NodeError> {
    // Requests that wait in the gateway do not count: they may wait for this step.
    let is_congested = ranges.is_congested();
    let replica = ranges.get_mut(RangeId(step.subject.range));
    replica.map_or(Ok(()), |replica| replica.handle_step(now, from, step, is_congested))
}
