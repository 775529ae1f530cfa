//! [`Batches`]: decides which requests run together as one transaction (a *batch*), and where they are retried when a batch fails.
//!
//! Batching lets many requests (the batch's *members*) share one commit, but one conflict aborts them all. So requests that contend for a
//! key are collected in one place: they are forwarded to the leader of the key's range, which is then their *home* range. There they wait
//! in a [`BatchQueue`], which runs one batch at a time.
//!
//! ```text
//!  local requests ─────────────────> batch ── conflict ──> forwarded to the leader of the key's range
//!  forwarded requests ──> queue ───> batch ── conflict ──> requeued; the next batch locks the key
//!                                      └── other failure ──> each runs as its own transaction, on its client's node
//! ```
//!
//! Local requests are batched once per event loop iteration, and any number of their batches may be in flight.
//!
//! If too many local writes abort only because another member of their batch had a conflict, they go through [`QueueId::Reserving`]
//! instead. Its batches try-lock their keys first, and leave out the requests whose keys are taken.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::{Refusal, RefusalReason, TransactionName};
use dstore_wire::{Hint, Refused, Request, Routing};

use super::batch_size::{BATCH_REQUESTS_MAX, BatchSizeLimit};
use super::clients::{ActiveTransaction, BatchClient, BatchFailure, BatchMember};
use super::conflicts::{ConflictStats, ConflictTolerance};
use super::context::Context;
use super::locking::BatchLocks;
use super::outbox::{Outbox, Output};
use super::queue::{BatchQueue, QueueId};
use super::scatter::ScatterGatherRound;
use crate::evaluation::Regroup;

/// A batch takes no further request once the arguments of its requests have this size.
const BATCH_ARGUMENT_BYTES_MAX: usize = 256 << 10;

/// The maximum number of contending requests that are queued for one range. Further requests are refused as busy.
const QUEUED_REQUESTS_MAX: usize = 16_384;

/// After this many of its batches were refused, a request runs as its own transaction. It can then lock all its keys,
/// so it cannot starve.
const UNBATCH_AFTER_REFUSALS: u32 = 5;

/// How many times a request may find a key locked before it is forwarded to the leader of that key's range.
const LOCK_CONFLICTS_MAX: u32 = 3;

/// Only requests of the same kind are batched into one transaction. Reads are separate because they need no log entry. Writes with CLIENT
/// TRACKING are separate because their replies must wait until every range has applied the commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BatchKind {
    Reads,
    /// Reads that the coordinator executes itself, because they cannot be divided among the range leaders.
    EvaluatedReads,
    Writes,
    TrackedWrites,
}

impl BatchKind {
    fn of(member: &BatchMember) -> BatchKind {
        match &member.inner.request.batch {
            batch if !batch.writes() => BatchKind::Reads,
            batch if batch.is_tracking() => BatchKind::TrackedWrites,
            _ => BatchKind::Writes,
        }
    }
}

/// The requests that wait to be batched, and the conflict statistics that size and route their batches.
#[derive(Debug, Default)]
pub(super) struct Batches {
    gathered: BTreeMap<BatchKind, VecDeque<BatchMember>>,
    /// The limit for the batches that are taken from `gathered`.
    size_limit: BatchSizeLimit,
    conflicts: ConflictStats,
    /// When the leaders last accepted a reserving batch.
    reserving_confirmed_at: Time,
    queues: BTreeMap<QueueId, BatchQueue>,
    /// The queues that may be ready for their next batch.
    due: BTreeSet<QueueId>,
    /// The queues that delay their next batch to collect more requests, each with the end of its delay.
    delayed: BTreeMap<QueueId, Time>,
    /// Requests that have left their batch, and will each run as a separate transaction.
    alone: VecDeque<BatchMember>,
    count: u64,
}

impl Batches {
    /// Whether any queued requests may be ready for [`Batches::poll`] to start as a transaction.
    pub(super) fn has_work(&self) -> bool {
        !self.gathered.is_empty() || !self.due.is_empty() || !self.alone.is_empty()
    }

    /// Queues a local client's request for the next batch.
    pub(super) fn enqueue_local(&mut self, member: BatchMember) {
        let kind = BatchKind::of(&member);
        if kind == BatchKind::Writes && self.conflicts.should_try_lock() {
            return self.schedule_queue(QueueId::Reserving).waiting.push_back(member);
        }
        self.gathered.entry(kind).or_default().push_back(member);
    }

    /// Queues a request that was forwarded to the range `home`. If it also uses a contended key in a range with a lower id, redirects it
    /// there instead, so that all requests for that key meet in one queue. Otherwise two queues would keep taking turns to lock the key.
    pub(super) fn enqueue_or_redirect(
        &mut self,
        now: Time,
        home: RangeId,
        member: BatchMember,
        outbox: &mut Outbox<'_>,
    ) {
        match self.schedule_queue(QueueId::Home(home)).find_redirect_target(now, home, &member, outbox) {
            Some(cause) => self.forward_to_contended_range(now, member, cause, outbox),
            None => self.enqueue(QueueId::Home(home), member, outbox),
        }
    }

    /// Appends a request to a queue, or refuses it as busy if the queue is full.
    pub(super) fn enqueue(&mut self, id: QueueId, member: BatchMember, outbox: &mut Outbox<'_>) {
        match self.schedule_queue(id) {
            queue if queue.waiting.len() < QUEUED_REQUESTS_MAX => queue.waiting.push_back(member),
            _ => outbox.answer(member.inner.request, Err(Refused::Busy)),
        }
    }

    fn schedule_queue(&mut self, id: QueueId) -> &mut BatchQueue {
        self.due.insert(id);
        self.queues.entry(id).or_default()
    }

    /// Drops the request of a client that has left, unless its batch has begun.
    pub(super) fn cancel_queued_request(&mut self, is_from_client: impl Fn(&Request) -> bool) {
        let queues = self.queues.values_mut().map(|queue| &mut queue.waiting);
        for members in self.gathered.values_mut().chain(queues).chain([&mut self.alone]) {
            members.retain(|member| !is_from_client(&member.inner.request));
        }
    }

    /// The queued requests, each with the range whose contention queue it is in, if any.
    pub(super) fn queued_requests(&self) -> impl Iterator<Item = (Option<RangeId>, &BatchMember)> {
        self.queues.iter().flat_map(|(id, queue)| queue.waiting.iter().map(|member| (id.contended_range(), member)))
    }

    /// Builds a scatter-gather read from up to one batch of queued reads. Reads that cannot be divided among leaders
    /// are queued for the coordinator to execute.
    pub(super) fn build_scatter_read(
        &mut self,
        now: Time,
        outbox: &mut Outbox<'_>,
    ) -> Option<(TransactionName, ScatterGatherRound)> {
        let reads = self.gathered.get_mut(&BatchKind::Reads).filter(|reads| !reads.is_empty())?;
        if outbox.ranges.read_states().all(|(_, replica)| replica.applied.is_some()) {
            return None;
        }
        let mut scatter = ScatterGatherRound::new(now, outbox);
        let evaluated = Vec::from_iter(
            take_batch(reads, BATCH_REQUESTS_MAX).into_iter().filter_map(|member| scatter.add(member, outbox.ranges)),
        );
        self.gathered.entry(BatchKind::EvaluatedReads).or_default().extend(evaluated);
        Some((self.next_transaction_name(), scatter))
    }

    /// A new name for a transaction that does not belong to one local connection.
    pub(super) fn next_transaction_name(&mut self) -> TransactionName {
        self.count += 1;
        TransactionName::Numbered(self.count)
    }

    /// The next transaction to begin.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Option<ActiveTransaction> {
        if let Some(member) = self.alone.pop_front() {
            return Some(ActiveTransaction::for_unbatched_request(member));
        }
        let name = self.next_transaction_name();
        let (members, queue, locks) = self.next_batch_from_queue(name, context).or_else(|| self.next_local_batch())?;
        if members.len() > 1 {
            mark!(RequestsBatched);
        }
        Some(ActiveTransaction::for_batch(context.now, name, members, queue, locks))
    }

    fn next_batch_from_queue(
        &mut self,
        name: TransactionName,
        context: &Context<'_>,
    ) -> Option<(Vec<BatchMember>, Option<QueueId>, BatchLocks)> {
        let now = context.now;
        while let Some(id) = self.due.pop_first() {
            let Some(queue) = self.queues.get_mut(&id).filter(|queue| queue.running.is_none()) else { continue };
            if let Some(until) = queue.delayed_until(now) {
                self.delayed.insert(id, until);
                continue;
            }
            self.delayed.remove(&id);
            let mut members = take_batch(&mut queue.waiting, queue.size_limit.get());
            if !members.is_empty() {
                if id == QueueId::Reserving {
                    // Waiting behind batches that succeed is no sign of a failure, so it restarts the timeout.
                    let deadline = self.reserving_confirmed_at + context.request_timeout;
                    members.iter_mut().for_each(|member| member.deadline = member.deadline.max(deadline));
                }
                queue.begin_batch(now, name, &members);
                let locks = queue.plan_batch_locks(now, id, &members, &context.outbox);
                return Some((members, Some(id), locks));
            }
        }
        None
    }

    fn next_local_batch(&mut self) -> Option<(Vec<BatchMember>, Option<QueueId>, BatchLocks)> {
        while let Some(mut gathered) = self.gathered.first_entry() {
            match take_batch(gathered.get_mut(), self.size_limit.get()) {
                members if members.is_empty() => _ = gathered.remove(),
                members => return Some((members, None, BatchLocks::default())),
            }
        }
        None
    }

    /// Returns the earliest time at which a queue stops waiting for more requests and may begin its next batch.
    pub(super) fn next_batching_deadline(&self) -> Time {
        self.delayed.values().copied().min().unwrap_or(Time::FAR_FUTURE)
    }

    pub(super) fn handle_timeout(&mut self, now: Time) {
        self.due.extend(self.delayed.extract_if(.., |_, until| *until <= now).map(|(id, _)| id));
    }

    /// Drops the idle queues.
    pub(super) fn drop_idle_queues(&mut self, now: Time) {
        self.queues.retain(|_, queue| !queue.prune_and_check_unused(now));
    }

    /// Lets the queue that `batch` came from start its next batch, once `batch` has ended or is slow. A slow batch should not hold up the
    /// queue, because it may be waiting for a range that the queued requests do not need.
    pub(super) fn unblock_queue(&mut self, name: TransactionName, batch: &BatchClient) {
        if let Some(id) = batch.queue {
            self.schedule_queue(id).running.take_if(|running| *running == name);
        }
    }

    /// Handles the end of a batch's attempt: each unanswered request is retried, forwarded or run as its own transaction.
    pub(super) fn handle_batch_ended(
        &mut self,
        name: TransactionName,
        mut batch: BatchClient,
        context: &mut Context<'_>,
    ) {
        match batch.queue {
            Some(id) => self.schedule_queue(id).size_limit.adapt(&batch, context),
            None => self.size_limit.adapt(&batch, context),
        }
        if batch.is_confirmed && batch.queue == Some(QueueId::Reserving) {
            self.reserving_confirmed_at = context.now;
        }
        if batch.writes && batch.queue.is_none_or(|id| id == QueueId::Reserving) {
            self.count_conflicts(&batch, context);
        }
        let (now, outbox) = (context.now, &mut context.outbox);
        self.unblock_queue(name, &batch);
        if let Some(id) = batch.queue {
            if !batch.woken.is_empty() {
                mark!(WokenReturned);
            }
            let lent = batch.woken.drain(..).filter(|woken| woken.transaction.is_none());
            outbox.outputs.extend(lent.filter_map(|woken| Some(Output::Return(id.contended_range()?, woken.member))));
            if !batch.ranges.is_empty() {
                self.schedule_queue(id).record_batch_ranges(std::mem::take(&mut batch.ranges));
            }
        }
        let mut members = std::mem::take(&mut batch.members);
        batch.postponed.retain(|member| !member.has_left);
        self.handle_failed_try_locks(&mut batch, context);
        let outbox = &mut context.outbox;
        if members.extract_if(.., |member| member.has_left).count() > 0 {
            // Just retry the remaining requests: a cancelled one may have caused the failure, and the request indices in `failure` are now
            // wrong.
            batch.failure = Some(BatchFailure::Regroup(Regroup::Outdated));
        }
        match batch.failure.take() {
            None => batch.queue.into_iter().for_each(|id| self.schedule_queue(id).record_batch_success(now)),
            Some(BatchFailure::Regroup(Regroup::Outdated)) => {}
            Some(BatchFailure::RunUnbatched) => members.drain(..).for_each(|member| self.run_unbatched(member, outbox)),
            Some(BatchFailure::Regroup(Regroup::TooMany)) => {
                let is_long = members.len() == 1;
                members.drain(..).for_each(|member| self.run_unbatched(BatchMember { is_long, ..member }, outbox));
            }
            Some(BatchFailure::Regroup(Regroup::Excluded(places))) => {
                let mut at = 0..;
                let leaving = members.extract_if(.., |_| at.next().is_some_and(|at| places.contains(&at)));
                leaving.for_each(|member| self.run_unbatched(member, outbox));
            }
            Some(BatchFailure::Regroup(Regroup::Fewer(count))) => {
                members.get_mut(count).into_iter().for_each(|member| member.begins_batch = true)
            }
            Some(BatchFailure::Refused(refusal)) => members = self.handle_refusal(&batch, members, refusal, context),
        }
        members.append(&mut batch.postponed);
        self.requeue_members(batch.queue, members);
    }

    /// Adds a batch of writes from this node's clients to the conflict statistics: how many of its requests met a conflict, and on which
    /// keys.
    fn count_conflicts(&mut self, batch: &BatchClient, context: &Context<'_>) {
        let outbox = &context.outbox;
        let (mut met, mut is_refused) =
            (Vec::from_iter(batch.postponed.iter().filter_map(|member| member.taken.clone())), false);
        if let Some(BatchFailure::Refused(Refusal { why: None, keys })) = &batch.failure {
            met.extend(conflicting_key_per_member(&batch.members, keys, outbox).into_iter().flatten());
            is_refused = true;
        }
        let spared = if is_refused || !met.is_empty() { batch.size - met.len() } else { 0 };
        let (tolerance, keys) = (ConflictTolerance::of(batch.size, context), met.iter().map(|(_, key)| key));
        self.conflicts.record_batch_conflicts(batch.size, spared, tolerance, keys);
    }

    /// Handles the requests whose try-locks failed: keeps them for the next batch, or forwards them to the contended
    /// key's leader if conflicts are frequent.
    fn handle_failed_try_locks(&mut self, batch: &mut BatchClient, context: &mut Context<'_>) {
        let conflicts_max = LOCK_CONFLICTS_MAX * attempts_factor(context);
        // Where many conflicts are tolerated, only a key that several requests share is a reason to leave.
        let tolerated = match ConflictTolerance::of(batch.size, context) {
            ConflictTolerance::Few => 0,
            _ => BTreeSet::from_iter(batch.postponed.iter().filter_map(|member| member.taken.as_ref())).len(),
        };
        let is_sporadic = self.conflicts.are_conflicts_sporadic(batch.taken_count() - tolerated, batch.size);
        for mut member in std::mem::take(&mut batch.postponed) {
            member.refusals += u32::from(member.taken.is_some());
            match member.taken.take() {
                Some(cause) if !is_sporadic || member.refusals >= conflicts_max => {
                    self.forward_to_contended_range(context.now, member, cause, &mut context.outbox)
                }
                _ => batch.postponed.push(member),
            }
        }
    }

    /// Requeues requests for another batch: at the front of `queue`, or, without a `queue`, behind the waiting local requests.
    fn requeue_members(&mut self, queue: Option<QueueId>, members: Vec<BatchMember>) {
        match queue {
            Some(id) => members.into_iter().rev().for_each(|member| self.schedule_queue(id).waiting.push_front(member)),
            None => members.into_iter().for_each(|member| self.enqueue_local(member)),
        }
    }

    /// Schedules a request to run as its own transaction. A forwarded request or a pipeline is instead refused with `Refused::Unbatched`,
    /// which hands it back to the node that the client is connected to.
    fn run_unbatched(&mut self, member: BatchMember, outbox: &mut Outbox<'_>) {
        mark!(MemberLeaves);
        if member.inner.ticket.is_none() && member.inner.request.batch.items.len() == 1 {
            self.alone.push_back(member);
        } else {
            outbox.answer(member.inner.request, Err(Refused::Unbatched));
        }
    }

    /// Handles a batch that a leader has refused, and returns the requests to retry in another batch. A request that caused the refusal may
    /// instead be forwarded, refused or run on its own.
    fn handle_refusal(
        &mut self,
        batch: &BatchClient,
        members: Vec<BatchMember>,
        Refusal { why, keys }: Refusal,
        context: &mut Context<'_>,
    ) -> Vec<BatchMember> {
        let refusals_max = UNBATCH_AFTER_REFUSALS * attempts_factor(context);
        let (now, outbox) = (context.now, &mut context.outbox);
        let is_repeated =
            batch.queue.is_none_or(|id| self.update_locks_after_refusal(now, id, batch, (&why, &keys), outbox));
        let (causes, mut staying) = (conflicting_key_per_member(&members, &keys, outbox), Vec::new());
        let reserves = batch.queue.is_none()
            && members.first().map(BatchKind::of) == Some(BatchKind::Writes)
            && self.conflicts.should_try_lock();
        let is_sporadic = self.conflicts.are_conflicts_sporadic(causes.iter().flatten().count(), members.len());
        for (mut member, cause) in members.into_iter().zip(causes) {
            member.refusals += 1;
            let is_dismissed = |all: &[_]| member.inner.ticket.is_some_and(|ticket| all.contains(&ticket));
            // If two ranges' queues keep conflicting, move the conflicting requests to the range with the lower id.
            let is_better = |(range, _): &(RangeId, Bytes)| {
                batch.queue.is_none_or(|own| QueueId::Home(*range) < own && is_repeated)
            };
            match (&why, cause) {
                (Some(RefusalReason::Dismissed(tickets)), _) if is_dismissed(&tickets.all) => {
                    mark!(GuestDismissed);
                    outbox.answer(member.inner.request, Err(Refused::Dismissed));
                }
                _ if member.refusals >= refusals_max => self.run_unbatched(member, outbox),
                (Some(RefusalReason::Dismissed(_)), _) => staying.push(member),
                (None, _) if reserves && member.refusals == 1 && is_sporadic => staying.push(member),
                (None | Some(RefusalReason::Observed(())), Some(cause)) if is_better(&cause) => {
                    self.forward_to_contended_range(now, member, cause, outbox)
                }
                (None, None) if batch.queue.is_none() && keys.is_empty() && !reserves => {
                    let id = batch.locks.keys().next().copied().map_or(QueueId::Reserving, QueueId::Home);
                    self.schedule_queue(id).add_wanted_locks(&batch.locks);
                    self.enqueue(id, member, outbox);
                }
                (None, _) => staying.push(member),
                (Some(_), None) if !keys.is_empty() => staying.push(member),
                (Some(_), _) => self.run_unbatched(member, outbox),
            }
        }
        staying
    }

    /// Updates the keys that a queue's next batch will lock, after a leader has refused `batch`. Returns false for a one-off conflict, in
    /// which neither the previous batch nor any of `keys` had conflicted recently.
    fn update_locks_after_refusal(
        &mut self,
        now: Time,
        id: QueueId,
        batch: &BatchClient,
        (why, keys): (&Option<RefusalReason>, &[Bytes]),
        outbox: &Outbox<'_>,
    ) -> bool {
        let queue = self.schedule_queue(id);
        if why.is_some() {
            keys.iter().for_each(|key| queue.remove_contended_key(key));
            return true;
        }
        let was_last = std::mem::replace(&mut queue.has_conflicted, true);
        if keys.is_empty() || was_last {
            queue.add_wanted_locks(&batch.locks);
        }
        keys.iter().fold(was_last, |is_repeated, key| queue.record_conflict(now, key, outbox) | is_repeated)
    }

    /// Moves a request to the queue for the range that owns a contended key. If the request can be forwarded, it is refused with a hint to
    /// resend it to that range's leader. Otherwise it joins this node's queue for that range.
    fn forward_to_contended_range(
        &mut self,
        now: Time,
        member: BatchMember,
        (range, key): (RangeId, Bytes),
        outbox: &mut Outbox<'_>,
    ) {
        let request = &member.inner.request;
        if member.inner.ticket.is_some() || request.routing == Routing::Direct {
            mark!(MemberSentHome);
            let is_crowded = member.inner.ticket.is_none() && self.conflicts.is_contention_widespread();
            outbox.refuse(
                member.inner.request,
                Refused::Contended,
                Hint { contended: Some(key), is_crowded, ..Hint::default() },
            );
        } else {
            self.schedule_queue(QueueId::Home(range)).record_conflict(now, &key, outbox);
            self.enqueue(QueueId::Home(range), member, outbox);
        }
    }
}

/// While votes are slow, locks are held for longer, and a request that leaves its batch costs more. So it gets twice the attempts.
fn attempts_factor(context: &Context<'_>) -> u32 {
    if context.are_votes_slow() { 2 } else { 1 }
}

/// Pops requests from the front of `waiting` until the batch is full.
fn take_batch(waiting: &mut VecDeque<BatchMember>, members_max: usize) -> Vec<BatchMember> {
    let (mut members, mut bytes) = (Vec::new(), 0);
    while members.len() < members_max
        && bytes < BATCH_ARGUMENT_BYTES_MAX
        && let Some(member) = waiting.pop_front_if(|member| members.is_empty() || !member.begins_batch)
    {
        bytes += member.inner.request.batch.items.iter().map(|item| item.work.bytes()).sum::<usize>();
        members.push(BatchMember { begins_batch: false, ..member });
    }
    members
}

/// Finds the requests that caused a batch's conflict: returns, for each request, one of the conflicting `keys` that it declares, with the
/// key's range. If a request declares several, the key with the lowest range id is chosen. A key that no request declares is blamed on all
/// requests that may use undeclared keys, such as scripts.
fn conflicting_key_per_member(
    members: &[BatchMember],
    keys: &[Bytes],
    outbox: &Outbox<'_>,
) -> Vec<Option<(RangeId, Bytes)>> {
    let located = keys.iter().filter_map(|key| Some((&key[..], (outbox.ranges.owner_of(key)?, key.clone()))));
    let located: BTreeMap<&[u8], (RangeId, Bytes)> = located.collect();
    let mut unnamed = located.clone();
    let named = |member: &BatchMember| {
        let own = member.inner.request.batch.data_keys().filter_map(|key| located.get(&key[..]));
        own.inspect(|(_, key)| _ = unnamed.remove(&key[..])).min().cloned()
    };
    let causes = Vec::from_iter(members.iter().map(named));
    let unnamed = unnamed.into_values().min();
    let with_unnamed = |(member, cause): (&BatchMember, Option<_>)| {
        let names_all = member.inner.request.batch.commands().all(|command| command.names_all_keys());
        cause.or_else(|| unnamed.clone().filter(|_| !names_all))
    };
    members.iter().zip(causes).map(with_unnamed).collect()
}
