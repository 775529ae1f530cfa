//! [`ParticipantState`]: a range leader's side of two-phase commit. It tracks the transactions logged in this range, and holds back
//! responses until their log entries are committed.
//!
//! It handles the messages that follow a Prepare. They come from the transaction's coordinator, or from recovery, which takes over if the
//! coordinator does not end the transaction in time.
//!
//! - `Probe` asks how this range voted. If it has not voted yet, it votes No.
//! - `Revoke` is the coordinator's request to abort the transaction despite a Yes vote.
//! - `Confirm` makes any later `Revoke` fail, so that recovery can safely commit.
//! - `Finish` commits or aborts the transaction.
//! - `Forget` deletes the record of a committed transaction.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_kv::{View, ViewError};
use dstore_raft::{NodeId, Time};
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Engine, WriteOp};
use dstore_transaction::messages::batch::ForwardedRequest;
use dstore_transaction::messages::{Action, Answer, Id, InDoubt, Part, Record, RefusalReason, Subject, Verdict};
use dstore_transaction::{Locks, Overdue, PreparedPart};
use dstore_wire::{Now, Origin, planted};
use prost::Message as _;

use super::execute::BATCHED_LOG_ENTRY_BYTES_MAX;
use super::proposals::Proposals;
use super::steps::{Response, answer_to_coordinator};
use super::{forwarded_requests, moves, portions};
use crate::concurrency::ConcurrencyManager;
use crate::context::Context;
use crate::error::NodeError;
use crate::eval::ownership::stored_transactions;
use crate::eval::view::IoMode;
use crate::format::transaction_record;
use crate::output::Output;
use crate::replica::Replica;
use crate::replica::commits::UncommittedWriteCounts;
use crate::scheduler::{Scheduler, Task};

/// The maximum number of coordinators in `vote_floors`. No term sees this many, so a peer that names more is faulty.
const TRACKED_COORDINATORS_MAX: usize = 100_000;

/// An answer to a coordinator that is held back until the log entry with timestamp `stamp` is applied.
#[derive(Debug)]
struct DeferredAnswer {
    stamp: Stamp,
    since: Time,
    to: NodeId,
    answer: Box<Answer>,
}

/// A leader's transaction records, votes and delayed answers, as a participant in two-phase commit.
#[derive(Debug, Default)]
pub(super) struct ParticipantState {
    /// The range's transaction records, including unapplied ones, each with the time at which its recovery is due.
    records: BTreeMap<Id, (Record, Time)>,
    /// The ids of the prepared transactions that include a request forwarded by this range.
    with_forwarded: Vec<Id>,
    /// The forwarded requests of aborted transactions, each with the timestamp of the abort's log entry. The leader keeps them until that
    /// entry is applied. Before then the abort is not certain: this leader may be deposed, and its successor may have committed the
    /// transaction.
    aborting: VecDeque<(Stamp, ForwardedRequest)>,
    /// The timestamp of the last commit that woke blocked clients. A reader must never see that commit's changes without the pops of the
    /// woken clients.
    woke_at: Stamp,
    /// For each coordinator, the highest transaction id that was voted on in this term. Prepares with that id or a lower one are refused. A
    /// Prepare is valid in one term only, so a No vote is final without being logged.
    vote_floors: BTreeMap<NodeId, Id>,
    /// The answers to coordinators that a client's reply depends on. Each is held until the log is applied up to its timestamp.
    answers: VecDeque<DeferredAnswer>,
    /// Acknowledgements of commit and cleanup messages that no client waits for. Each is sent when the entry with its
    /// timestamp is applied.
    receipts: VecDeque<DeferredAnswer>,
}

impl ParticipantState {
    /// Loads the transaction records of earlier terms, and rebuilds their locks.
    pub(super) fn load_from_earlier_terms(
        &mut self,
        now: Time,
        concurrency: &mut ConcurrencyManager,
        replica: &Replica<impl Engine>,
    ) -> Result<(), NodeError> {
        for (id, record) in stored_transactions(replica.id(), replica.state().engine())? {
            if !record.is_committed {
                mark!(PreparedInherited);
                concurrency.lock_prepared(id, Locks::held_by(&record.part));
            }
            self.insert(now, id, record);
        }
        Ok(())
    }

    /// Takes over from `before` the highest transaction id that this leader has voted on for each coordinator. These ids must last for the
    /// whole term, even when a split or merge rebuilds the leader's state.
    pub(super) fn inherit_latest_votes(&mut self, before: ParticipantState) {
        self.vote_floors = before.vote_floors;
    }

    /// Whether the range has no record of any transaction.
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn has_record(&self, id: Id) -> bool {
        self.records.contains_key(&id)
    }

    pub(super) fn get(&self, id: Id) -> Option<&Record> {
        self.records.get(&id).map(|(record, _)| record)
    }

    fn insert(&mut self, now: Time, id: Id, record: Record) {
        let overdue_at = now + Duration::from_millis(record.part.timeout_ms);
        self.insert_with_deadline(id, record, overdue_at);
    }

    fn insert_with_deadline(&mut self, id: Id, record: Record, overdue_at: Time) {
        self.with_forwarded.extend((!record.part.forwarded_requests.is_empty()).then_some(id));
        self.records.insert(id, (record, overdue_at));
    }

    /// Whether a prepared or aborting transaction contains a forwarded command from connection `origin` with sequence number `number` or
    /// higher.
    #[inline]
    fn has_forwarded_request(&self, origin: Origin, number: u64) -> bool {
        let prepared = self.with_forwarded.iter().flat_map(|id| &self.records[id].0.part.forwarded_requests);
        let mut forwarded_requests = prepared.chain(self.aborting.iter().map(|(_, forwarded)| forwarded));
        forwarded_requests.any(|forwarded| forwarded.origin == origin && number < forwarded.end)
    }

    /// Removes a closed connection's deduplication records from the prepared transactions. Otherwise the commits would store these records
    /// after the connection's cleanup, and they would never be deleted.
    pub(super) fn drop_forwarded_dedup_records(&mut self, origin: Origin) {
        for id in &self.with_forwarded {
            let forwarded_requests =
                self.records.get_mut(id).into_iter().flat_map(|(record, _)| &mut record.part.forwarded_requests);
            forwarded_requests
                .filter(|forwarded| forwarded.origin == origin)
                .for_each(|forwarded| forwarded.record = None);
        }
    }

    /// Remembers the client requests of an aborted transaction until the abort's log entry, at timestamp `stamp`, is applied. Until then, a
    /// new leader could still commit those requests.
    fn retain_aborted_requests(&mut self, stamp: Stamp, forwarded_requests: Vec<ForwardedRequest>) {
        self.aborting.extend(forwarded_requests.into_iter().map(|forwarded| (stamp, forwarded)));
    }

    /// Whether readers may treat a transaction as committed although the applied state still shows it as prepared. There is no such
    /// shortcut for an abort: readers must wait until the abort is applied.
    pub(super) fn is_committed(&self, id: Id, applied: Stamp) -> bool {
        self.woke_at <= applied && self.records.get(&id).is_some_and(|(record, _)| record.is_committed)
    }

    fn record_client_wakeup(&mut self, stamp: Stamp) {
        self.woke_at = stamp;
    }

    /// Whether a transaction that committed after this timestamp has woken blocked clients.
    pub(super) fn has_woken_clients_after(&self, stamp: Stamp) -> bool {
        self.woke_at > stamp
    }

    /// Keeps a prepared part from becoming overdue, because this leader is finishing it.
    pub(super) fn suspend_recovery(&mut self, id: Id) {
        self.records.entry(id).and_modify(|(_, overdue_at)| *overdue_at = Time::FAR_FUTURE);
    }

    /// Puts back the record of a transaction whose commit could not be logged. The transaction is immediately due for recovery, without the
    /// usual timeout.
    fn restore_as_in_doubt(&mut self, now: Time, id: Id, record: Record) {
        self.insert_with_deadline(id, record, now);
    }

    /// Removes and returns a transaction's record, if its state matches `is_committed`.
    fn take_record(&mut self, id: Id, is_committed: bool) -> Option<Record> {
        self.records.get(&id).filter(|(record, _)| record.is_committed == is_committed)?;
        self.with_forwarded.retain(|with_forwarded| *with_forwarded != id);
        self.records.remove(&id).map(|(record, _)| record)
    }

    pub(super) fn prepared_transactions(&self) -> impl Iterator<Item = PreparedPart<'_>> {
        let prepared = self.records.iter().filter(|(_, (record, _))| !record.is_committed);
        prepared.map(|(id, (record, overdue_at))| PreparedPart { id: *id, part: &record.part, overdue_at: *overdue_at })
    }

    fn is_newer_than_voted_txns(&self, id: Id) -> bool {
        self.vote_floors.get(&id.node).map_or(self.vote_floors.len() < TRACKED_COORDINATORS_MAX, |floor| *floor < id)
    }

    /// Records that this leader has voted on transaction `id`. Returns true if it had not yet voted on this transaction, or on a later one
    /// from the same coordinator.
    pub(super) fn record_vote_if_newer(&mut self, id: Id) -> bool {
        let is_first = self.is_newer_than_voted_txns(id);
        if is_first {
            self.vote_floors.insert(id.node, id);
        }
        is_first
    }

    /// Asks the node to recover the transactions that are overdue. Returns those in doubt: prepared, but not committed.
    pub(super) fn request_overdue_txn_recovery(&self, now: Time, scheduler: &mut Scheduler) -> Vec<Id> {
        let mut in_doubt = Vec::new();
        for (&id, (Record { part, is_committed, .. }, _)) in self.records.iter().filter(|(_, (_, at))| *at <= now) {
            in_doubt.extend((!is_committed).then_some(id));
            let (participants, is_revocable) = (part.participants.clone(), part.is_revocable);
            scheduler.push_output(Output::Overdue(Overdue {
                id,
                participants,
                is_committed: *is_committed,
                is_revocable,
            }));
        }
        in_doubt
    }

    /// Builds the reason for refusing a request whose keys are locked by transaction `id`, which should have committed or aborted by now.
    /// Returns `None` if the range has no record of the transaction.
    pub(super) fn in_doubt_refusal(&self, id: Id) -> Option<RefusalReason> {
        Some(RefusalReason::InDoubt(InDoubt { id, participants: self.get(id)?.part.participants.clone() }))
    }

    /// Tells group commit how many transaction responses clients are waiting for, by adding them to `load`. `sealed` is the timestamp of
    /// the last proposed log entry. Returns true if the entry being built holds a transaction commit or cleanup that no client waits for.
    pub(super) fn count_pending_answers(&self, sealed: Stamp, load: &mut UncommittedWriteCounts) -> bool {
        let sealed_answers = self.answers.partition_point(|held| held.stamp <= sealed);
        load.sealed_writers += sealed_answers;
        load.open_writers += self.answers.len() - sealed_answers;
        self.receipts.back().is_some_and(|held| held.stamp > sealed)
    }

    /// Sends transaction coordinators the responses that were held back until their log entries were applied.
    #[inline]
    pub(super) fn send_answers_once_applied(
        &mut self,
        now: Time,
        replica: &Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) {
        let applied = replica.state().applied().stamp;
        while self.aborting.pop_front_if(|(stamp, _)| *stamp <= applied).is_some() {}
        while let Some(mut held) = self.answers.pop_front_if(|held| held.stamp <= applied) {
            held.answer.waits = replica.commit_latency().waits.latency_breakdown(held.since, now, replica.raft().id());
            scheduler.push_output(Output::Answer(held.to, held.answer));
        }
        while let Some(held) = self.receipts.pop_front_if(|held| held.stamp <= applied) {
            scheduler.push_output(Output::Answer(held.to, held.answer));
        }
    }

    #[inline]
    pub(super) fn is_task_prepared(&self, task: &Task) -> bool {
        task.connection_to_deduplicate().is_some_and(|origin| self.has_forwarded_request(origin, task.batch().first))
    }

    /// Whether this range may have voted on transaction `id` and then deleted its record of the vote. Voting No now could contradict that
    /// vote. This is possible only if the coordinator was removed from the cluster, because records are deleted without waiting for a
    /// removed node.
    pub(super) fn may_have_forgotten_vote(
        &self,
        from: NodeId,
        id: Id,
        action: &Action,
        proposals: &Proposals,
        replica: &Replica<impl Engine>,
    ) -> Result<bool, ViewError> {
        let is_first_vote = matches!(action, Action::Prepare(_)) && self.is_newer_than_voted_txns(id);
        if from != id.node || is_first_vote || self.has_record(id) {
            return Ok(false);
        }
        Ok(proposals.view(IoMode::Blocking, replica).get(&local::removed_key(replica.id(), from.0))?.is_some())
    }

    pub(super) fn respond(
        &mut self,
        (from, subject): (NodeId, Subject),
        response: Response,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) {
        match response {
            Response::Nothing => {}
            Response::Now(verdict) => context.scheduler.push_output(answer_to_coordinator(from, subject, verdict)),
            Response::AfterCommit(verdict) | Response::IfLeading(verdict) => {
                self.answer_after_commit(context.now, (from, subject), verdict, true, proposals, context.replica)
            }
            Response::Receipt(verdict) => {
                self.answer_after_commit(context.now, (from, subject), verdict, false, proposals, context.replica)
            }
        }
    }

    fn answer_after_commit(
        &mut self,
        now: Now,
        (to, subject): (NodeId, Subject),
        verdict: Verdict,
        is_awaited: bool,
        proposals: &mut Proposals,
        replica: &Replica<impl Engine>,
    ) {
        proposals.ensure_timestamp_is_logged(now, replica);
        let answer = Box::new(Answer::new(subject, verdict));
        let held =
            DeferredAnswer { stamp: proposals.next_command_timestamp(now, replica), since: now.mono, to, answer };
        if is_awaited { &mut self.answers } else { &mut self.receipts }.push_back(held);
    }

    pub(super) fn handle_recovery_probe(&mut self, id: Id) -> Response {
        self.record_vote_if_newer(id);
        Response::AfterCommit(if self.has_record(id) { Verdict::YES } else { Verdict::CONFLICT })
    }

    /// Aborts a prepared transaction at its coordinator's request, unless recovery may have decided to commit it.
    pub(super) fn try_abort_prepared(
        &mut self,
        id: Id,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Response, ViewError> {
        let is_final = |record: &Record| record.is_committed || !record.part.is_revocable || record.is_confirmed;
        if self.get(id).is_some_and(is_final) {
            return Ok(Response::AfterCommit(Verdict::Confirmed(())));
        }
        self.commit_or_abort(id, false, proposals, concurrency, context)?;
        Ok(Response::AfterCommit(Verdict::CONFLICT))
    }

    /// At the request of recovery, logs that the coordinator may no longer abort prepared transaction `id`. Recovery can then safely commit
    /// it without the coordinator.
    pub(super) fn mark_irrevocable(
        &mut self,
        id: Id,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Response {
        let Some(record) = self.get(id) else { return self.handle_recovery_probe(id) };
        if !record.is_confirmed
            && let Some(record) = self.take_record(id, false)
        {
            if proposals.open_entry_bytes() + record.encoded_len()
                > BATCHED_LOG_ENTRY_BYTES_MAX.min(context.executor.settings().limits.entry_bytes_max)
            {
                proposals.propose_open_entry(context.replica);
            }
            self.log_transaction_record(
                context.now,
                id,
                Some(Record { is_confirmed: true, ..record }),
                proposals,
                context.replica,
            );
        }
        Response::AfterCommit(Verdict::Confirmed(()))
    }

    pub(super) fn delete_transaction_record(
        &mut self,
        now: Now,
        id: Id,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> Response {
        if self.take_record(id, true).is_some() {
            proposals.propose_entry_if_half_full(replica);
            self.log_transaction_record(now, id, None, proposals, replica);
        }
        Response::Receipt(Verdict::Forgotten(()))
    }

    /// Commits a prepared transaction by logging its changes, or aborts it by discarding them. Then releases the transaction's locks.
    pub(super) fn commit_or_abort(
        &mut self,
        id: Id,
        commits: bool,
        proposals: &mut Proposals,
        concurrency: &mut ConcurrencyManager,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Response, ViewError> {
        self.record_vote_if_newer(id);
        let Some(record) = self.take_record(id, false) else {
            return Ok(Response::Receipt(Verdict::Finished(())));
        };
        proposals.propose_entry_if_half_full(context.replica);
        concurrency.attribute_writes_to_batch(record.part.assumptions.is_batch.then_some(id));
        let bytes_max = context.executor.settings().limits.entry_bytes_max;
        let drops_changes = !commits || (planted!(context.replica, LosePart) && context.replica.id().0 % 2 == 1);
        // Deferred changes are in place by now, and the part's own with them.
        let has_deferred = record.part.deferred_portions > 0;
        let is_written = drops_changes
            || has_deferred
            || portions::log_committed_changes(
                context.now,
                &record.part,
                bytes_max,
                proposals,
                concurrency,
                context.replica,
            )?;
        concurrency.attribute_writes_to_batch(None);
        if !is_written {
            portions::warn_of_oversized_member(context.replica.id(), id);
            self.restore_as_in_doubt(context.now.mono, id, record);
            return Ok(Response::Nothing);
        }
        let part = record.part;
        if commits {
            proposals.attribute_writes_to_clients(&part.writers, context.replica);
            forwarded_requests::store_dedup_records(context.now, &part.forwarded_requests, proposals, context.replica)?;
            let view = proposals.view(IoMode::Blocking, context.replica);
            let op = transaction_record::atomicity_checksum_op(context.replica.id(), id, &part.participants, &view)?;
            proposals.append_internal_op(context.now, op, context.replica);
        }
        if has_deferred {
            moves::end_part((id, &part), commits, proposals, concurrency, context);
        }
        concurrency.release_prepared(id);
        let left = Part { participants: part.participants, timeout_ms: part.timeout_ms, ..Part::default() };
        self.log_transaction_record(
            context.now,
            id,
            commits.then_some(Record { part: left, is_committed: true, is_confirmed: false }),
            proposals,
            context.replica,
        );
        if concurrency.blocked_clients().has_ready_keys() {
            self.record_client_wakeup(proposals.next_command_timestamp(context.now, context.replica));
        }
        let (finished, frees_forwarded) = (Verdict::Finished(()), !commits && !part.forwarded_requests.is_empty());
        if frees_forwarded {
            self.retain_aborted_requests(
                proposals.next_command_timestamp(context.now, context.replica),
                part.forwarded_requests,
            );
        }
        Ok(if part.is_awaited || frees_forwarded {
            Response::AfterCommit(finished)
        } else {
            Response::Receipt(finished)
        })
    }

    /// Logs a transaction's record, or its deletion.
    pub(super) fn log_transaction_record(
        &mut self,
        now: Now,
        id: Id,
        record: Option<Record>,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) {
        let key = transaction_record::key(replica.id(), id);
        let Some(record) = record else { return proposals.append_internal_op(now, WriteOp::Delete { key }, replica) };
        proposals.append_internal_op(now, WriteOp::Put { key, value: record.encode_to_vec().into() }, replica);
        self.insert(now.mono, id, record);
    }
}
