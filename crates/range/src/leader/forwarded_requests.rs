//! Lets a leader forward requests for contended keys to its node's transaction coordinator.
//!
//! Cross-range requests for the same keys would keep conflicting if each ran as its own transaction. So all nodes send them to the leader
//! of one range, their *home*. That leader forwards them to its node's coordinator, which runs many in one transaction (a *batch*).
//!
//! A request must still run at most once, even if it is resent while the coordinator has it. So the coordinator needs a [`Ticket`], the
//! leader's revocable permission to commit the request:
//!
//! 1. The leader issues a ticket only if the request has not run yet and is not part of a prepared transaction.
//! 2. The home range takes part in any transaction that writes for the request, and refuses to prepare unless the ticket is valid. A ticket
//!    becomes invalid when it expires, the Raft term ends, the client disconnects, or the request is resent.
//! 3. The commit stores the request's result in a [`DedupRecord`], which answers later retries. A retry that arrives between prepare and
//!    commit is answered with "outcome unknown".

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{View, ViewError};
use dstore_raft::{NodeId, Time};
use dstore_storage::{Engine, RangeId, Term, WriteOp};
use dstore_transaction::messages::batch::{ForwardedRequest, Ticket, Tickets};
use dstore_transaction::messages::{Id, Part, RefusalReason, Subject};
use dstore_transaction::{Member, Waiter, Waiters};
use dstore_wire::{Batch, Command, Now, Origin, Refused, Request, Routing, joining};

use super::Leader;
use super::proposals::Proposals;
use super::steps::{Response, refusal_response};
use crate::blocking::blocking_move_destination;
use crate::concurrency::{ConcurrencyManager, LockOwner};
use crate::eval::view::IoMode;
use crate::format::request_record::{self, DedupRecord};
use crate::job::Token;
use crate::output::Output;
use crate::replica::Replica;
use crate::scheduler::{Scheduler, Task, WaitReason};

/// How long a transaction coordinator may take to commit a request that the leader has forwarded to it. The request timeout applies instead
/// if it is longer. A blocking command renews this permission (its ticket) for as long as it waits for data.
const COMMIT_TICKET_TTL: Duration = Duration::from_secs(3);

/// Tracks the requests that this leader has forwarded to its node's transaction coordinator. Each has a *ticket*: the leader's permission
/// to commit it.
#[derive(Debug, Default)]
pub(crate) struct ForwardedRequests {
    term: Term,
    /// For each client connection with a forwarded request: this leader's permission to commit the request (its ticket), and when that was
    /// issued or last renewed.
    tickets: BTreeMap<Origin, (Token, Time)>,
    /// Identifies the locks of the latest transaction that this node runs for a batch of forwarded requests. A new request for one of the
    /// locked keys joins the next batch instead of waiting for the lock.
    joinable_batch: Option<LockOwner>,
    expires_at: Time,
}

impl ForwardedRequests {
    pub(super) fn new(term: Term) -> ForwardedRequests {
        ForwardedRequests { term, ..ForwardedRequests::default() }
    }

    pub(super) fn set_joinable_batch(&mut self, lock_id: Id) {
        self.joinable_batch = Some(LockOwner::Unreplicated(lock_id.into()));
    }

    #[inline]
    pub(super) fn has_joinable_batch(&self) -> bool {
        self.joinable_batch.is_some()
    }

    /// Keeps track of the joinable batch when it is prepared, and the owner of its locks changes from `lock_id` to transaction `id`. Does
    /// nothing for any other transaction.
    pub(super) fn mark_batch_prepared(&mut self, lock_id: Id, id: Id) {
        if self.joinable_batch == Some(LockOwner::Unreplicated(lock_id.into())) {
            self.joinable_batch = Some(LockOwner::Prepared(id));
        }
    }

    /// Drops old tickets (permissions to commit a forwarded request), because the client's node no longer waits for those requests. Most
    /// such tickets were never used, since the request wrote nothing or was rerouted.
    pub(super) fn expire_commit_tickets(&mut self, now: Time, timeout: Duration) {
        let timeout = timeout.max(COMMIT_TICKET_TTL);
        if !self.tickets.is_empty() && now >= self.expires_at {
            self.expires_at = now + timeout;
            self.tickets.retain(|_, (_, issued_at)| now.since(*issued_at) < timeout);
        }
    }

    /// Returns a refusal if this range must not prepare a cross-range batch. That is the case if a forwarded request in the batch no longer
    /// has a valid ticket (permission to commit), or if the batch would use a key ahead of a client that is blocked on that key.
    pub(super) fn check_tickets_and_wait_order(
        &self,
        id: Id,
        part: &Part,
        concurrency: &ConcurrencyManager,
    ) -> Option<Response> {
        if let Some(tickets) = self.invalid_tickets(part) {
            return Some(Response::Now(RefusalReason::Dismissed(tickets).into()));
        }
        let awaited = keys_with_skipped_waiters(id.node, part, concurrency);
        (!awaited.is_empty()).then(|| refusal_response(Some(RefusalReason::Observed(())), awaited))
    }

    /// Whether the leader should forward a request to the transaction coordinator, which runs it together with other requests for the same
    /// keys. Otherwise the request runs in this range, or waits here for locks.
    pub(super) fn should_join_cross_range_batch(&self, request: &Request, concurrency: &ConcurrencyManager) -> bool {
        request.routing == Routing::ToHome
            || self.joinable_batch.and_then(|owner| concurrency.locks_of(owner)).is_some_and(|locks| {
                let mut commands = joining(&request.batch.items).flat_map(|item| item.work.commands());
                commands.any(|command| command.data_keys().any(|key| locks.reads.has(&key)))
            })
    }

    /// Forwards a client's commands to this node's transaction coordinator, stopping before the first one that cannot share a cross-range
    /// transaction. The client's node resends the remaining commands.
    pub(super) fn forward_to_coordinator(&mut self, now: Now, task: Task, scheduler: &mut Scheduler) {
        let items = &task.batch().items;
        let count = if task.batch().blocking_pop().is_some() { 1 } else { joining(items).count() };
        let batch = match count {
            0 => return scheduler.refuse(task, Refused::Unbatched),
            count if count < items.len() => task.batch().with_items(items[..count].to_vec()),
            _ => task.request.batch.clone(),
        };
        mark!(BatchHandedOver);
        let ticket = Some(self.issue_ticket(now, task.origin(), scheduler.next_token()));
        scheduler.push_output(Output::ForwardedRequest(Box::new(Member {
            request: Request { batch, ..task.request },
            ticket,
        })));
    }

    fn issue_ticket(&mut self, now: Now, origin: Origin, token: Token) -> Ticket {
        self.tickets.insert(origin, (token, now.mono));
        self.commit_ticket_for(token)
    }

    fn commit_ticket_for(&self, token: Token) -> Ticket {
        Ticket { term: self.term, number: token.0 }
    }

    fn is_ticket_valid(&self, origin: Origin, ticket: Ticket) -> bool {
        self.tickets.get(&origin).is_some_and(|(token, _)| self.commit_ticket_for(*token) == ticket)
    }

    /// Revokes the ticket of the request that was forwarded for connection `origin`. This range then refuses to prepare any transaction
    /// that contains the request.
    #[inline]
    pub(crate) fn revoke_ticket(&mut self, origin: Origin) {
        if !self.tickets.is_empty() {
            self.tickets.remove(&origin);
        }
    }

    /// Renews the ticket (the permission to commit) of a forwarded blocking command that still waits for data. Returns false if the ticket
    /// is no longer valid.
    pub(crate) fn renew_ticket(&mut self, now: Time, Member { request, ticket }: &Member) -> bool {
        let is_valid = ticket.is_some_and(|ticket| self.is_ticket_valid(request.origin, ticket));
        self.tickets.get_mut(&request.origin).filter(|_| is_valid).map(|(_, at)| *at = now).is_some()
    }

    /// Withdraws the permission to commit from all forwarded requests of clients of `node`. If `node` is alive, it resends them.
    pub(super) fn revoke_node_tickets(&mut self, node: NodeId) {
        self.tickets.retain(|origin, _| origin.node != node);
    }

    /// Takes back a request that the transaction coordinator has not run, and revokes the coordinator's permission to commit it. Returns
    /// true if that permission was still valid, in which case this range may run the request itself.
    pub(crate) fn take_back_unexecuted_request(&mut self, Member { request, ticket }: &Member) -> bool {
        let is_valid = ticket.is_some_and(|ticket| self.is_ticket_valid(request.origin, ticket));
        is_valid && self.tickets.remove(&request.origin).is_some()
    }

    /// Checks that each forwarded request in a transaction still has this leader's permission (its ticket) to commit. Returns the tickets
    /// that are no longer valid, or `None` if all are valid.
    fn invalid_tickets(&self, part: &Part) -> Option<Tickets> {
        let invalid = part
            .forwarded_requests
            .iter()
            .filter(|forwarded| !self.is_ticket_valid(forwarded.origin, forwarded.ticket));
        Some(Tickets { all: invalid.map(|forwarded| forwarded.ticket).collect() })
            .filter(|tickets| !tickets.all.is_empty())
    }
}

impl Leader {
    /// Keeps prepared transactions from storing a deduplication record for the closed connection `origin`, because nothing would ever
    /// delete that record.
    pub(crate) fn drop_forwarded_dedup_records(&mut self, origin: Origin) {
        self.participant.drop_forwarded_dedup_records(origin);
    }

    /// Returns the clients that are blocked on `data_key`, so that a cross-range transaction that pushes to the key can serve them too.
    /// `forwarded` looks up a client that waits at this node's transaction coordinator.
    pub(crate) fn clients_blocked_on(
        &self,
        data_key: &[u8],
        forwarded: impl Fn(Subject) -> Option<Waiter>,
        scheduler: &Scheduler,
    ) -> Option<Waiters> {
        let waiter = |token| match self.concurrency.blocked_clients().remote_wait(token) {
            Some((subject, ..)) => forwarded(subject),
            None => {
                let request = scheduler.parked_tasks(WaitReason::Key).get(&token)?.task.request.clone();
                Some(Waiter {
                    member: Member { request, ticket: Some(self.forwarded_requests.commit_ticket_for(token)) },
                    transaction: None,
                })
            }
        };
        self.concurrency
            .blocked_clients()
            .next_waiter(data_key, None)
            .map(|_| Waiters::of(self.concurrency.blocked_clients().waiters_for_key(data_key).map(waiter)))
    }

    pub(crate) fn has_blocked_clients(&self) -> bool {
        !self.concurrency.blocked_clients().is_empty()
    }

    /// Hands the blocked clients in `woken` over to the cross-range transaction that has served them. Each client leaves its wait queues,
    /// and the transaction gets permission to commit that client's pop. If any of the clients is no longer blocked, changes nothing and
    /// returns false.
    pub(crate) fn forward_woken_clients(&mut self, now: Now, woken: &[Waiter], scheduler: &mut Scheduler) -> bool {
        let own = || woken.iter().filter(|woken| woken.transaction.is_none()).map(|woken| &woken.member);
        let tickets = || own().filter_map(|member| Some((member.request.origin, member.ticket?)));
        let waits = |ticket: Ticket| {
            ticket == self.forwarded_requests.commit_ticket_for(Token(ticket.number))
                && scheduler.parked_tasks(WaitReason::Key).contains_key(&Token(ticket.number))
        };
        if !tickets().all(|(_, ticket)| waits(ticket)) {
            return false;
        }
        for (origin, ticket) in tickets() {
            mark!(ClientServedInBatch);
            self.concurrency.blocked_clients_mut().take(Token(ticket.number), scheduler);
            self.forwarded_requests.issue_ticket(now, origin, Token(ticket.number));
        }
        true
    }
}

/// Checks whether a client's writes use a key that a blocked cross-range command, such as BLMOVE, waits for at a transaction coordinator.
/// Returns that key and the range that forwarded the blocked command. Sending the writes to that range lets one transaction both run them
/// and serve the blocked command.
pub(super) fn find_key_with_forwarded_waiter(
    batch: &Batch,
    own: RangeId,
    concurrency: &ConcurrencyManager,
    scheduler: &Scheduler,
) -> Option<(Bytes, RangeId)> {
    if !concurrency.blocked_clients().has_forwarded_requests() {
        return None;
    }
    // Only these commands would be forwarded.
    let items = batch.items_before_waiting();
    if !items.iter().any(|item| item.work.writes()) || joining(items).count() < items.len() {
        return None;
    }
    // If the first client blocked on this key runs BLMOVE, its push could wake a forwarded request, so check its destination list too.
    let home_behind = |data_key: &[u8]| {
        let first = scheduler
            .parked_tasks(WaitReason::Key)
            .get(&concurrency.blocked_clients().waiters_for_key(data_key).next()?)?;
        concurrency
            .blocked_clients()
            .forwarding_range_of_key(&blocking_move_destination(first.task.batch())?)
            .filter(|home| *home == own)
    };
    items.iter().flat_map(|item| item.work.commands()).flat_map(Command::data_keys).find_map(|key| {
        concurrency
            .blocked_clients()
            .forwarding_range_of_key(&key)
            .or_else(|| home_behind(&key))
            .map(|home| (Bytes::copy_from_slice(&key), home))
    })
}

/// Whether the first command or MULTI block in `batch` runs a script and declares only keys of this range. Call this after the command has
/// turned out to need keys of other ranges.
pub(super) fn owns_declared_script_keys(batch: &Batch, proposals: &Proposals) -> bool {
    let (work, ownership) = (&batch.items[0].work, proposals.expect_ownership().span());
    let is_own = |key: &[u8]| ownership.start[..] <= *key && *key < ownership.end[..];
    work.runs_script() && work.commands().iter().all(|command| command.data_keys().all(|key| is_own(&key)))
}

/// Returns the keys on which a cross-range transaction would jump the queue of blocked clients. `part` holds the transaction's reads and
/// changes in this range, and `node` is its coordinator.
fn keys_with_skipped_waiters(node: NodeId, part: &Part, concurrency: &ConcurrencyManager) -> Vec<Bytes> {
    let is_of_node =
        |token| concurrency.blocked_clients().remote_wait(token).is_some_and(|(subject, ..)| subject.id.node == node);
    let is_forwarded_by_it = |token| {
        is_of_node(token) && concurrency.blocked_clients().forwarding_range_of_client(token) == part.home.map(RangeId)
    };
    let has_others = |key: &&Bytes| !concurrency.blocked_clients().waiters_for_key(key).all(is_forwarded_by_it);
    let reused = part.reused.iter().filter(|key| concurrency.blocked_clients().next_waiter(key, None).is_some());
    reused.chain(part.served.iter().filter(has_others)).cloned().collect()
}

/// Stores the deduplication records of a committed transaction's forwarded requests.
pub(super) fn store_dedup_records(
    now: Now,
    forwarded_requests: &[ForwardedRequest],
    proposals: &mut Proposals,
    replica: &mut Replica<impl Engine>,
) -> Result<(), ViewError> {
    for ForwardedRequest { origin, end, record, .. } in forwarded_requests {
        let Some(value) = record.clone() else { continue };
        let key = request_record::key(replica.id(), *origin);
        // Keep a newer record. The client gets its reply before this commit is logged, so its next request may have run already.
        let stored = proposals.view(IoMode::Blocking, replica).get(&key)?;
        if stored.is_none_or(|stored| DedupRecord::first_sequence_number(&stored) < Some(*end)) {
            proposals.propose_entry_if_half_full(replica);
            proposals.append_internal_op(now, WriteOp::Put { key, value }, replica);
        }
    }
    Ok(())
}
