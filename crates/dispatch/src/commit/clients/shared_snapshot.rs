//! [`SnapshotClient`]: makes one attempt to take a [`SharedSnapshot`], a consistent cross-range snapshot for all waiting searches. Taking
//! it briefly blocks writes to the searched keys, so it first asks a rate limiter for a permit.
//!
//! ```text
//!  wait for a permit ──> lock in all ranges ──> snapshot them ───> validate and unlock
//!                        └──────────────────── writers wait ────────────┘
//! ```

use std::sync::Arc;

use dstore_raft::NodeId;
use dstore_transaction::messages::{Pause, Subject};
use dstore_wire::Done;

use crate::commit::context::Context;
use crate::commit::outbox::Output;
use crate::commit::transaction::{Event, Transaction};
use crate::evaluation::{EvaluationRequest, SharedSnapshot, SnapshotUse};

/// The outcome of an attempt to take a cross-range snapshot for searches.
#[derive(Debug)]
pub(super) enum SnapshotOutcome {
    /// All leaders have validated the snapshot, and have logged its timestamp.
    Confirmed,
    /// The transaction that takes the snapshot was refused. The searches that wait for the snapshot must retry.
    Refused,
    /// Taking the snapshot has failed, and every search that waits for it gets this error.
    Failed(Done),
}

/// Drives the transaction that takes one cross-range snapshot for several searches.
#[derive(Debug)]
pub(in crate::commit) struct SnapshotClient {
    pub(in crate::commit) snapshot: Arc<SharedSnapshot>,
    /// The snapshot's timestamp. It is 0 until the leaders are asked to validate the snapshot.
    pub(super) stamp: u64,
    pub(super) end: SnapshotOutcome,
    /// The node that limits how often snapshots of this search index may block writers, and the permission request that was sent to that
    /// node.
    pacer: Option<(NodeId, Pause)>,
}

impl SnapshotClient {
    pub(super) fn new(snapshot: Arc<SharedSnapshot>) -> SnapshotClient {
        SnapshotClient { snapshot, stamp: 0, end: SnapshotOutcome::Refused, pacer: None }
    }

    pub(super) fn handle(&mut self, event: Event, transaction: &mut Transaction, context: &mut Context<'_>) {
        match event {
            Event::Begun if self.pacer.is_none() => self.request_snapshot_permit(transaction, context),
            // Take the snapshot even if the rate limiter does not answer: the limit only protects write latency.
            Event::Answer(..) | Event::Timeout => {
                context.shared_snapshots.close_to_new_searches(self.snapshot.number);
                transaction.timer = context.now + context.interval;
                transaction.locking.lock_in_parallel(&self.snapshot.keys, &context.outbox);
                transaction.advance_locks(context);
            }
            Event::Locked => {
                let snapshot = Some(SnapshotUse::Freezes(self.snapshot.clone()));
                transaction.begin_evaluation(
                    EvaluationRequest { snapshot, ..transaction.evaluation_request(context.now) },
                    context,
                );
            }
            Event::Evaluated(evaluation) => transaction.precheck_evaluation(evaluation, context),
            Event::Checked(evaluation, participants) => {
                self.stamp = evaluation.parts.values().next().map_or(0, |(_, part)| part.assumptions.stamp);
                transaction.send_prepare_or_validate(evaluation, participants, context);
                self.release_snapshot_permit(context);
            }
            Event::Confirmed { .. } => self.finish(SnapshotOutcome::Confirmed, transaction, context),
            Event::Failed(error) => self.finish(SnapshotOutcome::Failed(error), transaction, context),
            Event::Begun
            | Event::Refused(_)
            | Event::Obstructed(_)
            | Event::Lagged
            | Event::Regroup(_)
            | Event::Readmit
            | Event::Lost
            | Event::Reshaped { is_void: true } => self.finish(SnapshotOutcome::Refused, transaction, context),
            Event::Reshaped { is_void: false } | Event::Reserved(..) | Event::Applied => {}
        }
    }

    /// Asks the rate limiter for permission to take a snapshot, which blocks writers. All nodes ask the same limiter: the one on the node
    /// that leads the range with the index's first key.
    fn request_snapshot_permit(&mut self, transaction: &mut Transaction, context: &mut Context<'_>) {
        let start = self.snapshot.keys.spans().first().map_or(&[][..], |span| &span.start);
        let (range, id) = (context.outbox.ranges.target_range_for_key(start), context.outbox.next_transaction_id());
        let node = context.outbox.ranges.leader(range).unwrap_or(id.node);
        let pause = Pause {
            subject: Subject { range, id, name: transaction.name() },
            pacer: crc32c::crc32c(start),
            has_ended: false,
        };
        context.outbox.outputs.push_back(Output::Pause(node, pause));
        self.pacer = Some((node, pause));
        transaction.go_idle(None);
        transaction.timer = context.now + context.election_timeout.min(context.request_timeout / 2);
    }

    fn release_snapshot_permit(&self, context: &mut Context<'_>) {
        context
            .outbox
            .outputs
            .extend(self.pacer.map(|(node, pause)| Output::Pause(node, Pause { has_ended: true, ..pause })));
    }

    fn finish(&mut self, end: SnapshotOutcome, transaction: &mut Transaction, context: &mut Context<'_>) {
        self.end = end;
        transaction.end(context);
        if self.stamp == 0 {
            self.release_snapshot_permit(context);
        }
    }
}
