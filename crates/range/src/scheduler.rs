//! [`Scheduler`]: holds the batches of client commands that cannot run yet, each with its [`WaitReason`]. It also queues the range's
//! outgoing results and background jobs.
//!
//! A waiting (*parked*) batch has had no effect yet, so it is always safe to refuse it and let the client's node retry. Other modules refer
//! to it by a token. Batches that have already run and only wait for their log entry to commit are kept elsewhere, so an ordinary write is
//! never parked.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dstore_kv::{Message, ScriptCalls};
use dstore_raft::Time;
use dstore_rpc::Incarnation;
use dstore_storage::RangeId;
use dstore_wire::{Batch, Charge, Done, Hint, Origin, Outcome, Outgoing, Refused, ReplyTo, Request, Told};

use crate::error::NodeError;
use crate::eval::view::IoMode;
use crate::job::{JobOutput, RangeJob, Token};
use crate::output::Output;
use crate::rounds::RoundWaiters;

/// Lets the leader detect stale requests from a node that forwards client commands. `incarnation` grows when that node restarts. `epoch`
/// counts the connections to peers that the node had made when it sent its newest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GatewayEpoch {
    pub(crate) incarnation: Incarnation,
    pub(crate) epoch: u64,
}

/// A batch of commands from one client connection, to be executed on this node.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) request: Request,
    /// How many times these commands have waited for their data to be loaded from disk.
    pub(crate) prefetches: u8,
    /// When these commands first had to wait for a transaction's lock; zero if they never had to.
    pub(crate) locked_at: Time,
    /// The commands that the client's scripts have called. This field is set once the task has run.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// Counts the commands' results against the memory limit for replies, until the log entry with their writes is applied.
    pub(crate) charge: Option<Arc<Charge>>,
}

impl Task {
    pub(crate) fn new(request: Request) -> Task {
        Task { request, prefetches: 0, locked_at: Time::default(), script_calls: None, charge: None }
    }

    pub(crate) fn batch(&self) -> &Batch {
        &self.request.batch
    }

    /// The client connection that sent these commands. A connection has only one batch of commands in progress at a time.
    pub(crate) fn origin(&self) -> Origin {
        self.request.origin
    }

    /// The client connection under which the range stores these commands' results, so that a retry does not run them again. `None` if the
    /// commands cannot be resent by another route, so that no results need to be stored.
    pub(crate) fn connection_to_deduplicate(&self) -> Option<Origin> {
        self.request.is_remembered.then_some(self.request.origin)
    }

    /// Whether the batch's client is connected to this node.
    pub(crate) fn is_from_local_client(&self) -> bool {
        matches!(self.request.reply_to, ReplyTo::Session(_))
    }

    /// Whether these commands may block on disk reads when they run. They may only after several attempts to load their data in the
    /// background.
    pub(crate) fn io_mode(&self) -> IoMode {
        IoMode::after_prefetch_attempts(self.prefetches)
    }
}

/// The reason why a batch of client commands cannot run yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// The commands wait for a quorum to confirm that this replica's data is up to date.
    Quorum,
    /// The commands wait for a background job to load their data from disk.
    Disk,
    /// The commands wait for the next iteration of the event loop, because the current iteration has used up its CPU budget.
    NextTurn,
    /// The commands wait for a transaction to finish: they write keys that it has locked, or read keys that it has prepared to change.
    Lock,
    /// The commands wait for eviction or search indexing to catch up with earlier writes.
    Backlog,
    /// A blocking command such as BLPOP waits for a write to one of its keys.
    Key,
    /// The client's commands begin with a read that takes too long to run on the event loop.
    LongRead,
    /// The client's commands begin with a write that takes too long to run on the event loop.
    LongWrite,
}

const WAIT_REASON_COUNT: usize = WaitReason::LongWrite as usize + 1;

/// How the range executes a batch of client commands once its wait ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResumeAction {
    /// The commands read the replica's applied data. Newer data is just as valid for them, so they can still run after the leader steps
    /// down.
    Read,
    /// The commands read the replica's applied data on another thread, so that they do not block the event loop.
    LongRead,
    /// Run the commands as writes. They must not run if the Raft term or the sender's epoch (`None` for a local client) changed while they
    /// waited, because the sender may already have retried them.
    Write(Option<GatewayEpoch>),
}

/// A batch of client commands that cannot run yet. It records when the wait began, and how to run the commands afterwards.
#[derive(Debug)]
pub(crate) struct ParkedTask {
    pub(crate) task: Task,
    pub(crate) resume: ResumeAction,
    pub(crate) since: Time,
}

/// Holds a range's client commands that cannot run yet, and queues the range's outgoing results and background jobs.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    /// The waiting batches of client commands. Each `WaitReason` has its own map, ordered oldest first.
    waiting: [BTreeMap<Token, ParkedTask>; WAIT_REASON_COUNT],
    /// The waiting batches to cancel when their client connection closes. Short reads are not listed, because running them anyway does no
    /// harm.
    cancellable: BTreeMap<(Origin, Token), WaitReason>,
    /// The waiters for a round of heartbeats that are not batches.
    pub(crate) round_waiters: RoundWaiters,
    last_token: Token,
    outputs: VecDeque<Output>,
}

impl Scheduler {
    /// Whether no client commands are waiting to run.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.iter().all(BTreeMap::is_empty)
    }

    pub(crate) fn next_token(&mut self) -> Token {
        self.last_token.0 += 1;
        self.last_token
    }

    /// Sets aside a batch of client commands that cannot run yet, and returns a token that identifies the batch.
    pub(crate) fn park(&mut self, now: Time, mut task: Task, reason: WaitReason, resume: ResumeAction) -> Token {
        if reason == WaitReason::Lock && task.locked_at == Time::default() {
            task.locked_at = now;
        }
        let token = self.next_token();
        if reason == WaitReason::LongRead || matches!(resume, ResumeAction::Write(_)) {
            self.cancellable.insert((task.origin(), token), reason);
        }
        self.waiting[reason as usize].insert(token, ParkedTask { task, resume, since: now });
        token
    }

    /// The batches of client commands that are waiting because of `reason`, oldest first.
    pub(crate) fn parked_tasks(&self, reason: WaitReason) -> &BTreeMap<Token, ParkedTask> {
        &self.waiting[reason as usize]
    }

    /// Removes and returns the batch of client commands that `token` identifies, if the batch is still waiting.
    pub(crate) fn take_parked(&mut self, reason: WaitReason, token: Token) -> Option<ParkedTask> {
        let waiter = self.waiting[reason as usize].remove(&token)?;
        self.cancellable.remove(&(waiter.task.origin(), token));
        Some(waiter)
    }

    /// Looks at the oldest batch of client commands that is waiting because of `reason`, and removes and returns it if `is_due` returns
    /// true.
    #[inline]
    pub(crate) fn pop_oldest_parked_if(
        &mut self,
        reason: WaitReason,
        is_due: impl FnOnce(&ParkedTask) -> bool,
    ) -> Option<ParkedTask> {
        let (&token, _) = self.parked_tasks(reason).first_key_value().filter(|(_, waiter)| is_due(waiter))?;
        self.take_parked(reason, token)
    }

    /// Lists the waiting command batches that must be cancelled when the client connection `origin` closes.
    #[inline]
    pub(crate) fn parked_by_connection(&self, origin: Origin) -> Vec<(WaitReason, Token)> {
        if self.cancellable.is_empty() {
            return Vec::new();
        }
        self.cancellable
            .range((origin, Token(0))..=(origin, Token(u64::MAX)))
            .map(|((_, token), reason)| (*reason, *token))
            .collect()
    }

    /// Returns the tokens of the command batches that are waiting because of `reason`, for the client connections that `is_selected`
    /// accepts.
    pub(crate) fn find_parked_tokens(&self, reason: WaitReason, is_selected: impl Fn(Origin) -> bool) -> Vec<Token> {
        self.parked_tasks(reason)
            .iter()
            .filter(|(_, waiter)| is_selected(waiter.task.origin()))
            .map(|(token, _)| *token)
            .collect()
    }

    /// Cancels a waiting batch, and sends the refusal `why` to the node that serves its client. Does nothing if the batch no longer waits.
    pub(crate) fn cancel(&mut self, reason: WaitReason, token: Token, why: Refused) {
        match self.take_parked(reason, token) {
            Some(ParkedTask { task, .. }) if reason == WaitReason::Key => {
                self.refuse_with_hint(task, why, Hint { has_waited: true, ..Hint::default() })
            }
            Some(ParkedTask { task, .. }) => self.refuse(task, why),
            None => {}
        }
    }

    /// Refuses the waiting write batches after this node loses leadership, in their order of arrival. Their senders then retry them on the
    /// next leader.
    pub(crate) fn cancel_writes(&mut self) {
        let mut writes: Vec<_> = self.cancellable.iter().map(|((_, token), reason)| (*reason, *token)).collect();
        writes.retain(|(reason, _)| *reason != WaitReason::LongRead);
        let arrived =
            |reason, token| self.parked_tasks(reason)[&token].task.batch().items.first().map(|item| item.arrived);
        writes.sort_by_cached_key(|&(reason, token)| (arrived(reason, token), token));
        for (reason, token) in writes {
            match reason {
                WaitReason::Key => {
                    mark!(LineDissolved);
                }
                WaitReason::LongWrite => {
                    mark!(LongWriteHandedBack);
                }
                _ => {
                    mark!(ColdBatchHandedBack);
                }
            }
            self.cancel(reason, token, Refused::NotLeader);
        }
    }

    /// Refuses all waiting client commands with `NotLeader`, because the replica is being removed.
    pub(crate) fn cancel_all(&mut self) {
        self.cancellable.clear();
        self.outputs.extend(self.round_waiters.drop_all());
        for waiter in std::mem::take(&mut self.waiting).into_iter().flat_map(BTreeMap::into_values) {
            self.refuse(waiter.task, Refused::NotLeader);
        }
    }

    /// Sends the results of a client's commands to the node that the client is connected to.
    pub(crate) fn send_results(&mut self, mut task: Task, done: Vec<Done>) {
        if let Some(calls) = task.script_calls.take() {
            self.outputs.push_back(Output::Tell(Told::ScriptCalls(task.request.reply_to, calls)));
        }
        self.send_outcome(task, Ok(done));
    }

    /// Answers a client's commands with the refusal `why` instead of results. Either this node did not execute the commands, or their
    /// outcome is unknown.
    pub(crate) fn refuse(&mut self, task: Task, why: Refused) {
        self.send_outcome(task, Err(why));
    }

    /// Refuses a client's commands, after sending routing advice (`hint`), such as a contended key, to the client's node.
    pub(crate) fn refuse_with_hint(&mut self, task: Task, why: Refused, hint: Hint) {
        self.notify_gateway(Told::Hint(task.request.reply_to, hint.into()));
        self.refuse(task, why);
    }

    fn send_outcome(&mut self, task: Task, result: Result<Vec<Done>, Refused>) {
        let Request { reply_to, origin, batch, .. } = task.request;
        self.outputs.push_back(Output::Outcome(Outcome { reply_to, origin, batch, result, charge: task.charge }));
    }

    /// Hands Pub/Sub messages to this node for delivery to their subscribers.
    #[inline]
    pub(crate) fn publish_to_subscribers(&mut self, messages: Vec<Outgoing>) {
        messages.into_iter().for_each(|message| self.notify_gateway(Told::Message(Box::new(message))));
    }

    /// Publishes the keyspace notifications that a read has caused. `at` is the read's position in the client's batch of read-only
    /// commands.
    #[inline]
    pub(crate) fn publish_events(&mut self, task: &Task, at: usize, events: Vec<Message>) {
        if !events.is_empty() {
            let mut messages: Vec<Outgoing> = events.into_iter().map(Outgoing::from).collect();
            task.request.sign(at, &mut messages);
            self.publish_to_subscribers(messages);
        }
    }

    /// Queues a notification for the gateway, the part of a node that serves client connections.
    pub(crate) fn notify_gateway(&mut self, told: Told) {
        self.outputs.push_back(Output::Tell(told));
    }

    /// Queues an action, such as sending a message, for the local node to carry out on behalf of this range.
    pub(crate) fn push_output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Runs a job on another thread.
    pub(crate) fn spawn_job(
        &mut self,
        range: RangeId,
        token: Token,
        job: impl FnOnce() -> Result<JobOutput, NodeError> + Send + 'static,
    ) {
        self.outputs.push_back(Output::Read(RangeJob::new(range, token, job)));
    }

    #[inline]
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(connection: u64) -> Origin {
        Origin::from_numbers(1, 1, connection)
    }

    fn park(scheduler: &mut Scheduler, connection: u64, reason: WaitReason, resume: ResumeAction) -> Token {
        let (reply_to, batch) = (
            ReplyTo::Session(dstore_wire::SessionId::new(0, connection).first_lane()),
            Batch { first: 0, items: Vec::new(), stopwatch: Default::default(), users_version: 0 }.into(),
        );
        let request =
            Request { reply_to, origin: origin(connection), is_remembered: false, routing: Default::default(), batch };
        scheduler.park(Time::default(), Task::new(request), reason, resume)
    }

    #[test]
    fn a_step_down_returns_writes_in_order_and_keeps_reads() {
        let mut scheduler = Scheduler::default();
        park(&mut scheduler, 4, WaitReason::Key, ResumeAction::Write(None));
        park(&mut scheduler, 3, WaitReason::Disk, ResumeAction::Read);
        park(&mut scheduler, 2, WaitReason::Disk, ResumeAction::Write(None));
        park(&mut scheduler, 1, WaitReason::LongRead, ResumeAction::LongRead);
        scheduler.cancel_writes();
        let returned = scheduler.outputs.iter().filter_map(|output| match output {
            Output::Outcome(Outcome { origin, result: Err(Refused::NotLeader), .. }) => Some(origin.lane.client()),
            Output::Tell(Told::Hint(ReplyTo::Session(session), hint))
                if hint.has_waited && session.id().client() == 4 =>
            {
                None
            }
            other => panic!("{other:?}"),
        });
        assert_eq!(returned.collect::<Vec<_>>(), [4, 2]);
        assert_eq!(
            [WaitReason::Key, WaitReason::Disk, WaitReason::LongRead]
                .map(|reason| scheduler.parked_tasks(reason).len()),
            [0, 1, 1]
        );
    }

    #[test]
    fn a_write_is_found_by_its_connection_until_it_resumes() {
        let mut scheduler = Scheduler::default();
        let token = park(&mut scheduler, 1, WaitReason::Lock, ResumeAction::Write(None));
        park(&mut scheduler, 2, WaitReason::Lock, ResumeAction::Write(None));
        assert_eq!(scheduler.parked_by_connection(origin(1)), [(WaitReason::Lock, token)]);
        assert_eq!(scheduler.pop_oldest_parked_if(WaitReason::Lock, |_| true).unwrap().task.origin(), origin(1));
        assert_eq!(scheduler.parked_by_connection(origin(1)), []);
    }
}
