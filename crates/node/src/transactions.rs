//! [`Transactions`]: connects this node's coordinator with the leaders of ranges, here and on other nodes, and with its drafts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_range::{Drafts, Range, ReadDone, SYSTEM_RANGE};
use dstore_storage::{Engine, RangeId, Term};
use dstore_transaction::messages::{Answer, Envelope, Step};
use dstore_transaction::{Coordinator, Drafted, Output as FromCoordinator};
use dstore_wire::messages::TRANSACT;
use dstore_wire::{Now, Outcome, Told};
use prost::Message as _;

use crate::NodeError;
use crate::output::{Outbox, Output};
use crate::ranges::{Ranges, Resources};

/// An envelope is sent before it grows beyond this size. A single step may be larger.
const ENVELOPE_BYTES_MAX: usize = 64 << 10;

/// What the coordinator has for the gateway.
pub(crate) enum ForGateway {
    Outcome(Outcome),
    Told(Told),
    /// A point was just drafted for this connection. If it takes a backup, the data must be frozen now.
    Point(u64),
}

/// See the [module](self).
pub(crate) struct Transactions {
    pub(crate) coordinator: Coordinator,
    pub(crate) drafts: Drafts,
    me: u64,
    has_cuts: bool,
    /// What this turn has for each peer, and its bytes.
    envelopes: BTreeMap<u64, (Envelope, usize)>,
    /// Answers are taken in after the entries that came with them are applied.
    answers: VecDeque<Answer>,
}

impl Transactions {
    pub(crate) fn new(Resources { identity, limits, pool, seed, .. }: &Resources<impl Engine>) -> Transactions {
        let (me, drafts) = (identity.node.0, Drafts::new(pool.clone(), !seed));
        let coordinator = Coordinator::new(me, identity.incarnation.0, limits);
        Transactions { coordinator, drafts, me, has_cuts: false, envelopes: BTreeMap::new(), answers: VecDeque::new() }
    }

    /// Takes in the state of a replica after its turn.
    pub(crate) fn note_replica(&mut self, now: Time, replica: &Range<impl Engine>) {
        if let Some(span) = replica.span() {
            self.has_cuts = true;
            let leader = replica.leader().map(|(leader, term)| (leader.0, term));
            self.coordinator.set_replica(now, replica.id(), span, leader, replica.applied().stamp);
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
        self.coordinator.set_replica(now, range, span, leader, Default::default());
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
        // Only a coordinator's own node answers for a range that is gone.
        envelope.steps.into_iter().try_for_each(|step| take_step(now, from, step, ranges))
    }

    /// A job of the drafts has ended.
    pub(crate) fn handle_read(&mut self, now: Time, done: ReadDone) -> Result<(), NodeError> {
        if let Some((connection, drafted)) = self.drafts.handle_read(done)? {
            self.coordinator.handle_drafted(now, connection, drafted);
        }
        Ok(())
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
        while let Some(answer) = self.answers.pop_front() {
            self.coordinator.handle_answer(now, answer);
        }
    }

    /// Carries out the coordinator's outputs and evaluates its drafts, until there is something for the gateway.
    pub(crate) fn poll(
        &mut self,
        now: Now,
        ranges: &mut Ranges<impl Engine>,
        out: &mut Outbox,
    ) -> Result<Option<ForGateway>, NodeError> {
        loop {
            match self.coordinator.poll_output() {
                Some(FromCoordinator::Outcome(outcome)) => return Ok(Some(ForGateway::Outcome(outcome))),
                Some(FromCoordinator::Tell(told)) => return Ok(Some(ForGateway::Told(told))),
                Some(FromCoordinator::Step(_, step)) if ranges.is_gone(RangeId(step.subject.range)) => {
                    // The range may have forgotten the transactions of a node that has left.
                    if ranges.has_member(SYSTEM_RANGE, self.me) {
                        self.coordinator.handle_answer(now.mono, step.answer_of_gone_range());
                    }
                }
                Some(FromCoordinator::Step(to, step)) if to == self.me => take_step(now, to, step, ranges)?,
                Some(FromCoordinator::Step(to, step)) => self.envelope(to, step.encoded_len(), out).steps.push(step),
                Some(FromCoordinator::Draft(request)) => self.drafts.push(request),
                Some(FromCoordinator::CancelDraft(connection)) => self.drafts.cancel(connection),
                None => match self.drafts.poll(now, ranges.user_ranges(), |job| out.push_back(Output::Read(job)))? {
                    Some((connection, drafted)) => {
                        let is_point = matches!(&drafted, Drafted::Done(draft) if draft.is_point);
                        self.coordinator.handle_drafted(now.mono, connection, drafted);
                        if is_point {
                            return Ok(Some(ForGateway::Point(connection)));
                        }
                    }
                    None => return Ok(None),
                },
            }
        }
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
        self.coordinator.deadline().since(now).min(self.drafts.poll_timeout())
    }
}

fn take_step(now: Now, from: u64, step: Step, ranges: &mut Ranges<impl Engine>) -> Result<(), NodeError> {
    // Requests that wait in the gateway do not count: they may wait for this step.
    let is_congested = ranges.is_congested();
    let replica = ranges.get_mut(RangeId(step.subject.range));
    replica.map_or(Ok(()), |replica| replica.handle_step(now, from, step, is_congested))
}
