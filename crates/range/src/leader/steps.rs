//! Handles the coordinator's messages (*steps*) of cross-range transactions: see [`Action`], and `docs/internals/transactions.md`.
//!
//! Invariants:
//!
//! 1. A Yes vote must survive a leader change. So it is sent only once a log entry proposed after the request is committed, as are the
//!    answers to the messages that follow a Prepare. A Validate only checks reads, so it only needs a proof that this node
//!    still leads.
//! 2. A Prepare never waits for a lock; on a conflict, the leader votes No. The messages that end a prepared transaction are never refused
//!    because of overload.

use bytes::Bytes;
use dstore_kv::ViewError;
use dstore_raft::NodeId;
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, Term};
use dstore_transaction::messages::{
    Action, Answer, Id, Part, Participant, Record, Refusal, RefusalReason, Step, Subject, Verdict, Versions, WireKeys,
};
use dstore_transaction::{KeySet, Locks};
use prost::Message as _;

use super::execute::BATCHED_LOG_ENTRY_BYTES_MAX;
use super::portions::quota_state_if_stricter;
use super::proposals::Proposals;
use super::{Leader, blind, deferred_finishes, feeds, locking, portions, reads, validation, versions};
use crate::context::Context;
use crate::executor::Executor;
use crate::output::Output;
use crate::replica::Replica;
use crate::replica::commits::UncommittedWriteCounts;
use crate::replica::tracking::ChangeAuthor;
use crate::rounds::RoundWaiter;
use crate::scheduler::{Scheduler, WaitReason};

/// The longest time that a participant waits before it starts recovery of a prepared transaction, even if the coordinator asks for more.
const RECOVERY_TIMEOUT_MS_MAX: u64 = 600_000;

/// The maximum number of conflicting keys that a participant lists when it votes No on a transaction.
const KEYS_LISTED_IN_REFUSAL_MAX: usize = 128;

/// A leader's answer to a transaction message, and when it may be sent.
pub(super) enum Response {
    Nothing,
    Now(Verdict),
    AfterCommit(Verdict),
    /// The result of a read. It holds if this node still leads, and any proof of that will do.
    IfLeading(Verdict),
    /// An acknowledgement that is sent after the Raft commit, and that no client waits for.
    Receipt(Verdict),
}

pub(super) const CONFLICT_RESPONSE: Response = Response::Now(Verdict::CONFLICT);

/// The answer to a transaction message for a range that this node does not lead.
pub(crate) fn not_leader_answer(to: NodeId, subject: Subject) -> Output {
    answer_to_coordinator(to, subject, Verdict::NotLeader(()))
}

pub(super) fn answer_to_coordinator(to: NodeId, subject: Subject, verdict: Verdict) -> Output {
    Output::Answer(to, Box::new(Answer::new(subject, verdict)))
}

pub(super) fn refusal_response(why: Option<RefusalReason>, keys: impl IntoIterator<Item = Bytes>) -> Response {
    Response::Now(Verdict::No(Refusal { why, keys: keys.into_iter().take(KEYS_LISTED_IN_REFUSAL_MAX).collect() }))
}

pub(super) fn author_of(subject: Subject) -> ChangeAuthor {
    subject.origin().map_or(ChangeAuthor::Batch(subject.id), ChangeAuthor::Client)
}

impl Leader {
    /// Handles a message of a cross-range transaction, such as a Prepare. This leader must be ready to execute commands, and the key space
    /// must be split into ranges.
    pub(crate) fn handle_transaction_step(
        &mut self,
        (from, step): (NodeId, Step),
        context: &mut Context<'_, impl Engine>,
    ) -> Result<(), ViewError> {
        let Step { subject: subject @ Subject { id, .. }, term, replica_term, action } = step;
        let Some(action) = action else { return Ok(()) };
        context.executor.record_transaction_accesses(context.now, &action, context.replica);
        let (now, Leader { proposals, concurrency, participant, sweeper, moves, .. }) = (context.now, &mut *self);
        concurrency.expect_validations();
        let send = match action {
            _ if term > proposals.term().0 => Response::Now(Verdict::NotLeader(())),
            Action::Probe(()) | Action::Revoke(()) | Action::Prepare(_)
                if participant.may_have_forgotten_vote(from, id, &action, proposals, context.replica)? =>
            {
                Response::Nothing
            }
            // A part whose Finish has begun is committed.
            Action::Revoke(()) | Action::Confirm(()) if moves.contains(id) => {
                Response::AfterCommit(Verdict::Confirmed(()))
            }
            Action::Finish(false) if moves.contains(id) => Response::Nothing,
            Action::Finish(true) if participant.get(id).is_some_and(|it| it.part.deferred_portions > 0) => {
                self.begin_move((from, subject), context)?
            }
            Action::Probe(()) => participant.handle_recovery_probe(id),
            Action::Revoke(()) => participant.try_abort_prepared(id, proposals, concurrency, context)?,
            Action::Confirm(()) => participant.mark_irrevocable(id, proposals, context),
            Action::Finish(commits) => self.finish_part(id, commits, Some((from, subject)), context)?,
            Action::Forget(()) => participant.delete_transaction_record(now, id, proposals, context.replica),
            _ if term < proposals.term().0 || from != id.node => Response::Now(Verdict::NotLeader(())),
            Action::Validate(part) => {
                validation::handle_validate_step(now, id, &part, participant, proposals, concurrency, context.replica)?
            }
            Action::Prepare(part) => self.prepare_as_author(subject, *part, context)?,
            Action::Read(reads) => reads::serve_forwarded_reads(reads, proposals, concurrency, context)?,
            Action::Stage(portion) => portions::stage_portion(id, *portion, sweeper, proposals, concurrency, context)?,
            Action::KeepTurn(keys) => {
                concurrency.keep_wait_queue_priority(now.mono, subject, KeySet::from(&*keys));
                Response::Nothing
            }
            Action::Lock(request) if concurrency.can_accept_lock_request(id) => {
                self.handle_lock_request(subject, &request, context)
            }
            Action::Wait(wait) if concurrency.can_accept_lock_request(id) => {
                locking::register_blocked_client(subject, *wait, proposals, concurrency, context)
            }
            Action::FeedWait(wait) if concurrency.can_accept_lock_request(id) => {
                feeds::wait_for_feed(subject, &wait, proposals, concurrency, context)?
            }
            Action::FeedEnd(prefix) => feeds::renew_feed_and_report_version(now, &prefix, proposals, context.replica)?,
            Action::Pass(stamp) => {
                proposals.advance_clock_if_behind(now, stamp, context.replica);
                Response::Nothing
            }
            Action::Lock(_) | Action::Wait(_) | Action::FeedWait(_) | Action::Renew(()) => {
                Response::Now(locking::renew_lock(id, participant, concurrency, context))
            }
            Action::StandBack(()) => locking::stand_back(id, concurrency),
            Action::Release(()) => {
                concurrency.unlock(id);
                Response::Nothing
            }
        };
        self.respond((from, subject), replica_term.map(Term), send, context);
        self.acknowledge_ready_finishes(context);
        Ok(())
    }

    /// Answers each Finish whose woken clients have had their turn.
    fn acknowledge_ready_finishes(&mut self, context: &mut Context<'_, impl Engine>) {
        for sender in self.deferred_finishes.take_ready(context.now.mono, &self.concurrency) {
            let finished = Response::AfterCommit(Verdict::Finished(()));
            self.participant.respond(sender, finished, &mut self.proposals, context);
        }
    }

    /// Prepares a part, and names its transaction as the author of what that logs.
    fn prepare_as_author(
        &mut self,
        subject: Subject,
        part: Part,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Response, ViewError> {
        self.proposals.set_change_author(Some(author_of(subject)));
        let response =
            self.prepare_transaction(subject.id, Part { feed_version: 0, first_version: 0, ..part }, context);
        self.proposals.set_change_author(None);
        response
    }

    /// Sends or holds the response to a step. The result of a read gets the cheapest proof that this node still leads: the lease, the
    /// term of the sender's replica, a round of heartbeats, or else a log entry.
    fn respond(
        &mut self,
        (from, subject): (NodeId, Subject),
        replica_term: Option<Term>,
        response: Response,
        context: &mut Context<'_, impl Engine>,
    ) {
        let (term, Context { now, replica, scheduler, .. }) = (self.proposals.term(), &mut *context);
        let response = match response {
            Response::IfLeading(verdict)
                if replica.has_valid_lease(*now, term) || replica.is_confirmed_by(from, replica_term) =>
            {
                Response::Now(verdict)
            }
            Response::IfLeading(verdict) if replica.needs_only_confirmation(term) => {
                let token = scheduler.next_token();
                if replica.request_round(token) {
                    let answer = Box::new(Answer::new(subject, verdict));
                    return scheduler.round_waiters.insert(token, RoundWaiter::Answer(from, answer));
                }
                Response::AfterCommit(verdict)
            }
            response => response,
        };
        self.participant.respond((from, subject), response, &mut self.proposals, context);
    }

    /// Commits or aborts a prepared transaction, and serves the clients that are blocked on its keys.
    pub(super) fn finish_part(
        &mut self,
        id: Id,
        commits: bool,
        sender: Option<(NodeId, Subject)>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Response, ViewError> {
        let mut chained = Vec::new();
        if let Some(Record { part, is_committed: false, .. }) = self.participant.get(id).filter(|_| commits) {
            chained = deferred_finishes::keys_with_further_waiters(part, &self.concurrency);
            // The expiry times that the transaction sets may have passed since its commands ran.
            self.sweeper.rewind_expiry_cursor(Stamp::from_u64(part.assumptions.stamp).ms());
        }
        self.proposals.set_change_author(sender.map(|(_, subject)| author_of(subject)));
        let response =
            self.participant.commit_or_abort(id, commits, &mut self.proposals, &mut self.concurrency, context)?;
        self.proposals.set_change_author(None);
        self.wake_blocked(context)?;
        let Some(sender) = sender.filter(|_| !chained.is_empty() && !matches!(response, Response::Nothing)) else {
            return Ok(response);
        };
        self.deferred_finishes.push(context.now.mono, sender, chained);
        Ok(Response::Nothing)
    }

    /// Protects an overloaded node by returning a refusal for a transaction message that would lead to writes. If `is_stalled` is set, also
    /// refuses transactions that would hold locks in other ranges while waiting for this one.
    pub(crate) fn refuse_txn_step_for_overload(
        &mut self,
        from: NodeId,
        step: &Step,
        is_stalled: bool,
    ) -> Option<Output> {
        let Step { subject: subject @ Subject { id, range, .. }, term, ref action, .. } = *step;
        let is_refused = match action.as_ref().filter(|_| term == self.proposals.term().0 && from == id.node)? {
            Action::Probe(()) if is_stalled => return Some(answer_to_coordinator(from, subject, Verdict::Waiting(()))),
            Action::Prepare(part) if is_stalled && part.portions == 0 => {
                self.concurrency.unlock(part.lock_id(id));
                self.participant.record_vote_if_newer(id)
            }
            // Under mere overload, accept a Prepare that holds an in-memory lock: it was admitted when it took the lock. Remember a
            // refusal, so that a retry cannot get a Yes vote.
            Action::Prepare(part) => {
                part.lock_number == 0 && part.has_changes() && self.participant.record_vote_if_newer(id)
            }
            Action::Lock(locks) => {
                (is_stalled || locks.writes != WireKeys::default()) && self.concurrency.can_accept_lock_request(id)
            }
            action => matches!(action, Action::Stage(_)),
        };
        is_refused.then(|| answer_to_coordinator(from, subject, RefusalReason::Busy(range.0).into()))
    }

    /// Counts the log entries that are not committed yet and the writers that wait for them, including transactions.
    #[inline]
    pub(crate) fn uncommitted_counts(
        &self,
        replica: &Replica<impl Engine>,
        scheduler: &Scheduler,
    ) -> UncommittedWriteCounts {
        let mut load = self.proposals.uncommitted_counts(replica);
        if self.proposals.ownership().is_some() {
            let sealed = replica.state().last_timestamp();
            let has_endings = self.participant.count_pending_answers(sealed, &mut load);
            let is_awaited = load.open_writers > 0
                || self.participant.has_woken_clients_after(sealed)
                || self.concurrency.awaits_entry_after(sealed)
                || !scheduler.parked_tasks(WaitReason::Lock).is_empty();
            load.unawaited_entries = if has_endings && !is_awaited { load.open_entries } else { 0 };
        }
        load
    }

    fn prepare_transaction(
        &mut self,
        id: Id,
        mut part: Part,
        Context { now, replica, executor, .. }: &mut Context<'_, impl Engine>,
    ) -> Result<Response, ViewError> {
        let (now, Leader { proposals, concurrency, participant, forwarded_requests, reshaper, .. }) = (*now, self);
        if participant.has_record(id) || !participant.record_vote_if_newer(id) {
            // Answer a repeated or late Prepare only after the pending log entries commit: one of them may abort the transaction.
            concurrency.unlock(part.lock_id(id));
            return Ok(participant.handle_recovery_probe(id));
        }
        let mut locks = Locks::of(&part);
        let logged = concurrency.logged_portions(part.lock_id(id));
        let has_all_chunks = (logged.all, logged.deferred) == (part.portions, part.deferred_portions);
        let valid =
            validation::validate_reads_and_unlock(now, id, &part, &locks.reads, proposals, concurrency, replica);
        if let Err(refusal) = validation::check_watched_keys(now, &part, proposals, concurrency, replica)? {
            return Ok(refusal);
        }
        let own = Participant { range: replica.id(), term: proposals.term() };
        if !part.participants.contains(&own)
            || !valid.is_some_and(|it| has_all_chunks && concurrency.may_lock_without_waiting(&locks, it.was_locked))
            || reshaper.refuses_prepare(&locks)
            || (!valid.is_some_and(|it| it.was_logged)
                && validation::may_have_read_expired_key(now, &part.assumptions, proposals, replica))
        {
            return Ok(validation::conflict_vote(&part, &locks, participant, proposals, concurrency));
        }
        let refusal = forwarded_requests.check_tickets_and_wait_order(id, &part, concurrency);
        if let Some(refusal) = refusal.or_else(|| refuse_changes(&part, proposals, executor)) {
            return Ok(refusal);
        } else if !blind::add_replaced_heads(now, &mut part, proposals, replica)? {
            return Ok(Response::Now(RefusalReason::Unread(()).into()));
        }
        feeds::create_or_renew_change_feeds(now, &part, proposals, concurrency, replica)?;
        let Some((effect_bytes, feed_records)) =
            portions::commit_bytes_upper_bound(&part, &locks.writes, proposals, replica)?
        else {
            return Ok(CONFLICT_RESPONSE);
        };
        // Refuse the pipeline: a change feed needs every change, but the transaction keeps only each key's last one.
        if part.assumptions.is_pipeline && feed_records > 0 {
            return Ok(Response::Now(RefusalReason::Observed(()).into()));
        }
        let continues_chain = !deferred_finishes::keys_with_further_waiters(&part, concurrency).is_empty();
        let mut record = prepared_record_of(part, continues_chain);
        let (bytes, bytes_max) = (record.encoded_len(), executor.settings().limits.entry_bytes_max);
        // A deferred change shares its entry with the copies that feeds get.
        let moved_bytes = logged.head_bytes_max * (1 + proposals.feeds().records_per_key_max() as usize);
        if bytes.max(effect_bytes).max(moved_bytes) > bytes_max {
            return Ok(Response::Now(RefusalReason::TooLarge(()).into()));
        }
        if proposals.open_entry_bytes() + bytes > BATCHED_LOG_ENTRY_BYTES_MAX.min(bytes_max) {
            proposals.propose_open_entry(replica);
        }
        locks = record.part.held.as_deref().map_or(locks, Locks::from);
        concurrency.lock_prepared(id, locks);
        forwarded_requests.mark_batch_prepared(record.part.lock_id(id), id);
        versions::assign_transaction_versions(now, &mut record.part, feed_records, proposals, replica);
        participant.log_transaction_record(now, id, Some(record), proposals, replica);
        Ok(Response::AfterCommit(Verdict::Yes(Versions { continues_chain, ..Versions::default() })))
    }
}

/// Returns the refusal of a transaction whose changes this range cannot take, although its reads are valid.
fn refuse_changes(part: &Part, proposals: &Proposals, executor: &Executor) -> Option<Response> {
    if let Some(quota_state) =
        quota_state_if_stricter(&part.assumptions, part.assumptions.is_staged, executor).filter(|_| part.has_changes())
    {
        return Some(Response::Now(RefusalReason::OverQuota(quota_state).into()));
    }
    versions::has_stale_versions(part, proposals).then(|| Response::Now(RefusalReason::Overtaken(()).into()))
}

/// Builds the record that a range stores for a prepared transaction. It omits what was needed only to accept the Prepare, such as the
/// watched keys.
fn prepared_record_of(part: Part, continues_chain: bool) -> Record {
    let (watched, after, reused, served, home, used_code) = Default::default();
    let timeout_ms = part.timeout_ms.min(RECOVERY_TIMEOUT_MS_MAX);
    let (has_woken, is_awaited) = (continues_chain, part.is_awaited || continues_chain);
    let part = Part { watched, after, reused, served, home, used_code, timeout_ms, has_woken, is_awaited, ..part };
    Record { part, is_committed: false, is_confirmed: false }
}
