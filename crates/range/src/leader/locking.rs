//! Handles the messages with which a transaction waits at a range's leader. A transaction waits either for unreplicated (in-memory) locks,
//! or, on behalf of a blocked client, for a key to receive data.

use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{View, ViewError};
use dstore_raft::Time;
use dstore_storage::{Engine, RangeId};
use dstore_transaction::messages::batch::Reserved;
use dstore_transaction::messages::{Grant, Id, LockRequest, RefusalReason, Subject, Verdict, Wait};
use dstore_transaction::{KeySet, Locks};

use super::participant::ParticipantState;
use super::proposals::Proposals;
use super::steps::{CONFLICT_RESPONSE, Response, answer_to_coordinator, refusal_response};
use super::{Leader, lock_records, validation};
use crate::blocking::{StillBlockedReason, WakeCondition};
use crate::concurrency::{Blocker, ConcurrencyManager, LockOwner, LockStatus, RemoteWait, WakeOutcome};
use crate::context::Context;
use crate::eval::view::IoMode;
use crate::job::Token;
use crate::scheduler::{ResumeAction, WaitReason};

impl Leader {
    pub(super) fn handle_lock_request(
        &mut self,
        subject: Subject,
        request: &LockRequest,
        context: &mut Context<'_, impl Engine>,
    ) -> Response {
        let locks = Locks::from(request);
        if request.is_reservation {
            let (free, taken) = self.concurrency.try_lock(context.now.mono, subject, locks);
            let grant = grant_lock(subject, free, &mut self.proposals, &mut self.concurrency, context);
            return Response::Now(
                taken.map_or(Verdict::Granted(grant), |taken| Verdict::Reserved(Reserved { grant, taken })),
            );
        }
        let keys_of = |owner| {
            let locked = self.concurrency.locks_of(owner);
            locks.reads.keys().filter(move |key| locked.is_some_and(|it| it.reads.has(key))).cloned()
        };
        let blocker = self.concurrency.long_lived_blocker(&locks);
        match blocker {
            Some(Blocker::InDoubt(id)) => {
                return refusal_response(self.participant.in_doubt_refusal(id), keys_of(LockOwner::Prepared(id)));
            }
            Some(Blocker::LongWork(owner)) if request.is_for_batch => {
                return refusal_response(Some(RefusalReason::Stalled(subject.range.0)), keys_of(owner));
            }
            Some(Blocker::LongWork(_)) | None => {}
        }
        if request.invites && subject.id.node == context.replica.raft().id() {
            self.forwarded_requests.set_joinable_batch(subject.id);
        }
        let tells_wait =
            blocker.is_some() || (request.is_parallel && self.concurrency.blocked_by_unreplicated_lock(&locks));
        let writes_wait = || {
            context
                .scheduler
                .parked_tasks(WaitReason::Lock)
                .values()
                .any(|it| matches!(it.resume, ResumeAction::Write(_)))
        };
        let free = self.concurrency.request_lock(context.now.mono, subject, locks, request.is_for_batch, writes_wait);
        if request.is_logged && context.executor.node_resources().allows_large_writes() {
            self.concurrency.set_lock_logged(subject.id);
        }
        match free {
            Some(locks) => Response::Now(Verdict::Granted(grant_lock(
                subject,
                locks,
                &mut self.proposals,
                &mut self.concurrency,
                context,
            ))),
            None if tells_wait => {
                Response::Now(renew_lock(subject.id, &self.participant, &mut self.concurrency, context))
            }
            None => Response::Nothing,
        }
    }

    /// Grants the queued unreplicated locks that no longer conflict. Call it after locks were released.
    pub(crate) fn grant_locks(&mut self, context: &mut Context<'_, impl Engine>) {
        for (subject, locks) in self.concurrency.dequeue_grantable_locks() {
            let grant = match locks {
                Some(locks) => grant_lock(subject, locks, &mut self.proposals, &mut self.concurrency, context),
                None => Grant { changed_at: 0, date_ms: date_for_grant(context) },
            };
            context.scheduler.push_output(answer_to_coordinator(subject.id.node, subject, Verdict::Granted(grant)));
        }
    }
}

/// The date for a transaction that holds a lock here. A time that is far ahead must not pass for the date: the transaction would set wrong
/// deadlines, and carry that time into a new era.
fn date_for_grant(context: &Context<'_, impl Engine>) -> u64 {
    let (now, replica, limits) = (context.now, &*context.replica, &context.executor.settings().limits.commands);
    limits.date_for(replica.next_timestamp(now).ms(), replica.corrected_wall_clock_ms(now))
}

fn grant_lock(
    subject: Subject,
    locks: Locks,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Grant {
    // The keys of a lock may be too long for an entry.
    let is_logged = concurrency.is_lock_logged(subject.id)
        && locks.reads.keys().map(|key| key.len() + size_of::<u64>()).sum::<usize>() <= proposals.entry_bytes_max / 2;
    if is_logged {
        lock_records::log_lock(context.now, subject.id, &locks.reads, proposals, context.replica);
    }
    let (now, replica) = (context.now, &*context.replica);
    // A metadata change that gets stuck blocks all later ones. So first prove that this range has a quorum, by making the coordinator wait
    // until a new log entry commits. The holder of a logged lock waits for that lock's entry.
    let new_entry = (is_logged || locks.writes.covers(&KeySet::everything())).then(|| {
        proposals.ensure_timestamp_is_logged(now, replica);
        proposals.next_command_timestamp(now, replica)
    });
    let needs = concurrency.grant(subject.id, locks, replica.state().applied().stamp, new_entry);
    Grant { changed_at: needs.as_u64(), date_ms: date_for_grant(context) }
}

/// Notes that the turn of transaction `id` need lock nothing.
pub(super) fn stand_back(id: Id, concurrency: &mut ConcurrencyManager) -> Response {
    concurrency.stand_back(id);
    Response::Nothing
}

/// Keeps the in-memory lock of transaction `id` from expiring. Returns the answer for its coordinator: granted, still waiting or refused.
pub(super) fn renew_lock(
    id: Id,
    participant: &ParticipantState,
    concurrency: &mut ConcurrencyManager,
    context: &Context<'_, impl Engine>,
) -> Verdict {
    match concurrency.renew_lock(context.now.mono, id) {
        LockStatus::Ended => Verdict::CONFLICT,
        LockStatus::Granted(changed_at) => {
            Verdict::Granted(Grant { changed_at: changed_at.as_u64(), date_ms: date_for_grant(context) })
        }
        LockStatus::Waiting(Some(Blocker::InDoubt(other))) => {
            participant.in_doubt_refusal(other).map_or(Verdict::Waiting(()), Verdict::from)
        }
        LockStatus::Waiting(_) => Verdict::Waiting(()),
    }
}

/// Queues a client on the keys that it waits for in this range, when its blocking command runs at a transaction coordinator. Responds with
/// a conflict if the data that the command read has changed. With `wait.is_unchecked`, the leader queues the client anyway, and wakes it if
/// one of the keys may already exist.
pub(super) fn register_blocked_client(
    subject: Subject,
    wait: Wait,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Response {
    let kind = WakeCondition::decode(wait.kind);
    let (reads, is_unchecked) =
        (KeySet::from(&wait.part.locks.reads), wait.is_unchecked && kind != WakeCondition::AnyChange);
    let is_current = validation::validate_reads_and_unlock(
        context.now,
        subject.id,
        &wait.part,
        &reads,
        proposals,
        concurrency,
        context.replica,
    )
    .is_some();
    let is_covered =
        |key: &Bytes| if is_unchecked { proposals.expect_ownership().contains_key(key) } else { reads.has(key) };
    if !(is_current || is_unchecked) || !wait.keys.iter().all(is_covered) {
        return CONFLICT_RESPONSE;
    }
    let arrived = Time::from_nanos(context.now.mono.as_nanos().saturating_sub(wait.waited_us.saturating_mul(1000)));
    let token = context.scheduler.next_token();
    let claim_interval = wait.claim_interval_ms.map(|ms| Duration::from_millis(ms.max(1).into()));
    let remote = RemoteWait { keys: wait.keys.clone(), kind, claim_interval, home: wait.home.map(RangeId) };
    concurrency.block_remote_client(context.now.mono, (arrived, token), subject, remote);
    for key in wait.keys.iter().filter(|_| is_unchecked) {
        // Wake the client if the key may exist. A prepared write to the key wakes it later, on commit.
        if !matches!(proposals.view(IoMode::NonBlocking, context.replica).get(key), Ok(None)) {
            concurrency.blocked_clients_mut().signal_key_ready(key);
        }
    }
    Response::Nothing
}

/// Wakes a client whose blocking command runs at a transaction coordinator. The leader locks the awaited keys that now have data, so that
/// clients later in the queue cannot take the data first.
pub(super) fn wake_client_at_coordinator(
    token: Token,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Result<WakeOutcome, ViewError> {
    let (subject, kind, keys) = concurrency.blocked_clients().remote_wait(token).expect("it waits at a coordinator");
    if kind == WakeCondition::Feed {
        concurrency.unlock(subject.id);
        context.scheduler.push_output(answer_to_coordinator(subject.id.node, subject, Verdict::CONFLICT));
        return Ok(WakeOutcome::Done);
    }
    let (mut offered, mut are_absent) = (KeySet::default(), true);
    for key in keys {
        let stored = proposals.view(IoMode::Blocking, context.replica).get(key)?;
        are_absent &= stored.is_none();
        if kind.is_met_by(stored.as_deref()) {
            offered.add(key);
        }
    }
    let writes = if kind.waiter_may_write() { offered.clone() } else { KeySet::default() };
    let locks = Locks { reads: offered, writes };
    if locks.reads.is_empty() {
        let is_last = are_absent && kind.waiter_may_write();
        return Ok(WakeOutcome::Found(if is_last {
            StillBlockedReason::Nothing
        } else {
            StillBlockedReason::NothingForItself
        }));
    } else if !concurrency.try_wake_remote_client(token, &locks) {
        return Ok(WakeOutcome::Locked);
    }
    let granted = Verdict::Granted(grant_lock(subject, locks, proposals, concurrency, context));
    context.scheduler.push_output(answer_to_coordinator(subject.id.node, subject, granted));
    Ok(WakeOutcome::Done)
}
