//! [`MomentClient`]: makes one attempt to take a shared snapshot (a [`Moment`]) for waiting searches. A pacer (the *gate*) limits how often snapshots
//! block writers.
//!
//! ```text
//!  wait at the gate ──> lock in all ranges ──> freeze and pin ──> Validate, which ends the locks
//!                       └──────────────────── writers wait ────────────┘
//! ```

use std::sync::Arc;

use dstore_raft::NodeId;
use dstore_transaction::messages::{Pause, Subject};
use dstore_wire::{Done, planted};

use crate::commit::context::Context;
use crate::commit::outbox::Output;
use crate::commit::transaction::{Event, Transaction};
use crate::evaluation::{EvaluationRequest, Moment, MomentUse};

/// How the attempt has ended.
#[derive(Debug)]
pub(super) enum MomentEnd {
    /// All leaders have confirmed the frozen data, and have logged its time.
    Confirmed,
    /// The searches begin again.
    Refused,
    /// The searches get this error.
    Failed(Done),
}

/// Drives the transaction that takes a shared snapshot.
#[derive(Debug)]
pub(in crate::commit) struct MomentClient {
    pub(in crate::commit) moment: Arc<Moment>,
    /// The snapshot's stamp; 0 until Validate is sent.
    pub(super) stamp: u64,
    pub(super) end: MomentEnd,
    /// The node that paces this index's snapshots, and the request that was sent to it.
    gate: Option<(NodeId, Pause)>,
}

impl MomentClient {
    pub(super) fn new(moment: Arc<Moment>) -> MomentClient {
        MomentClient { moment, stamp: 0, end: MomentEnd::Refused, gate: None }
    }

    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        match event {
            Event::Begun if self.gate.is_none() => self.ask_gate(transaction, context),
            // Pacing only protects the writers' latency, so go ahead if the pacer does not answer.
            Event::Answer(..) | Event::Timeout => {
                if !planted!(context.commits, JoinFrozenMoment) {
                    context.moments.close(self.moment.number);
                }
                transaction.timer = context.now + context.interval;
                transaction.locking.want_in_parallel(&self.moment.keys, &context.outbox);
                transaction.advance_locks(context);
            }
            Event::Locked => {
                let moment = Some(MomentUse::Freezes(self.moment.clone()));
                transaction.begin_evaluation(
                    EvaluationRequest { moment, ..transaction.evaluation_request(context.now) },
                    context,
                );
            }
            Event::Evaluated(evaluation) => transaction.check(evaluation, context),
            Event::Checked(evaluation, participants) => {
                self.stamp = evaluation.parts.values().next().map_or(0, |(_, part)| part.assumptions.stamp);
                transaction.send(evaluation, participants, context);
                self.leave_gate(context);
            }
            Event::Confirmed { .. } => self.finish(MomentEnd::Confirmed, transaction, context),
            Event::Failed(error) => self.finish(MomentEnd::Failed(error), transaction, context),
            Event::Begun
            | Event::Refused(_)
            | Event::Obstructed(_)
            | Event::Lagged
            | Event::Regroup(_)
            | Event::Lost
            | Event::Reshaped { is_void: true } => self.finish(MomentEnd::Refused, transaction, context),
            Event::Reshaped { is_void: false } | Event::Reserved(..) | Event::Applied => {}
        }
    }

    /// Asks the pacer for permission to block writers. All nodes use the pacer at the leader of the index's first key.
    fn ask_gate(&mut self, transaction: &mut Transaction, context: &mut Context<'_>) {
        let start = self.moment.keys.spans().first().map_or(&[][..], |span| &span.start);
        let (range, id) = (context.outbox.ranges.range_at(start), context.outbox.next_id());
        let node = context.outbox.ranges.leader(range).unwrap_or(id.node);
        let pause = Pause {
            subject: Subject { range, id, name: transaction.name() },
            gate: crc32c::crc32c(start),
            has_ended: false,
        };
        context.outbox.outputs.push_back(Output::Pause(node, pause));
        self.gate = Some((node, pause));
        transaction.go_idle(None);
        transaction.timer = context.now + context.election_timeout.min(context.request_timeout / 2);
    }

    fn leave_gate(&self, context: &mut Context<'_>) {
        context
            .outbox
            .outputs
            .extend(self.gate.map(|(node, pause)| Output::Pause(node, Pause { has_ended: true, ..pause })));
    }

    fn finish(&mut self, end: MomentEnd, transaction: &mut Transaction, context: &mut Context<'_>) {
        self.end = end;
        transaction.end(context);
        if self.stamp == 0 {
            self.leave_gate(context);
        }
    }
}
