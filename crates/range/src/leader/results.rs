//! [`PendingResults`] holds command results until their log entries are applied. If the leader steps down first, [`InDoubtResults`] holds
//! them until it is known whether the entries committed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex, Position};
use dstore_wire::waits::Cause;
use dstore_wire::{Done, Outgoing, Refused, Told};

use crate::job::Token;
use crate::replica::Replica;
use crate::scheduler::{Scheduler, Task};

/// Once a log write has run this long, the leader records it as a cause of latency for the waiting requests. Recording it only when the
/// write ends would miss the requests that time out first.
const REPORTED_LOG_STALL_MIN: Duration = Duration::from_secs(1);

/// The results of a client's commands, which the leader holds back until their log entry is applied.
#[derive(Debug)]
pub(super) struct PendingResult {
    /// The batch's first log entry, if its writes span several.
    pub(super) begun: Option<Position>,
    pub(super) task: Task,
    pub(super) done: Vec<Done>,
}

/// The command results and Pub/Sub messages that wait for their log entries to be applied, in log order.
#[derive(Debug, Default)]
pub(crate) struct PendingResults {
    /// The results of the proposed entries, followed by those of the current log entry.
    results: VecDeque<PendingResult>,
    /// How many items at the end of `results` belong to the log entry that is not proposed yet.
    open: usize,
    sealed: VecDeque<ProposedEntry>,
    /// The results that have no log entry and wait for a round of heartbeats, by the id of their Raft read. If an entry is proposed first,
    /// they wait for that entry instead, so that no later write overtakes them.
    unconfirmed: BTreeMap<Token, PendingResult>,
}

#[derive(Debug)]
struct ProposedEntry {
    position: Position,
    /// The number of results that wait for this entry.
    results: usize,
    /// The Pub/Sub messages to publish once the entry is applied. The log does not contain them. After a leader change, the new leader can
    /// [recreate](dstore_wire::Request::copies) only the messages of PUBLISH commands, from the retried request. The subscribers of the
    /// others are disconnected.
    messages: Vec<Outgoing>,
}

impl PendingResults {
    /// Holds a result until the current log entry is applied.
    #[inline]
    pub(super) fn push(&mut self, result: PendingResult) {
        self.results.push_back(result);
        self.open += 1;
    }

    /// Holds a result until Raft releases the read with this token.
    pub(super) fn push_unconfirmed(&mut self, token: Token, result: PendingResult) {
        self.unconfirmed.insert(token, result);
    }

    pub(super) fn inherit_unconfirmed(&mut self, before: PendingResults) {
        self.unconfirmed = before.unconfirmed;
    }

    pub(super) fn send_confirmed(&mut self, token: Token, scheduler: &mut Scheduler) {
        if let Some(PendingResult { task, done, .. }) = self.unconfirmed.remove(&token) {
            scheduler.send_results(task, done);
        }
    }

    /// Notes that the current log entry was proposed at `position`.
    pub(super) fn mark_proposed(&mut self, position: Position, messages: Vec<Outgoing>) {
        while let Some((_, result)) = self.unconfirmed.pop_first() {
            self.push(result);
        }
        self.sealed.push_back(ProposedEntry { position, results: std::mem::take(&mut self.open), messages });
    }

    /// Returns how many client requests wait for the log entry being built, and how many wait for entries that are already proposed.
    pub(super) fn open_and_proposed_counts(&self) -> (usize, usize) {
        (self.open, self.results.len() - self.open)
    }

    /// For each slow request whose entry is applied, adds the causes of the commit's delay to its latency breakdown.
    #[inline]
    pub(super) fn record_commit_waits(&self, now: Time, replica: &Replica<impl Engine>) {
        let (applied, commits) = (replica.state().applied().position.index, &replica.commit_latency().waits);
        let mut stopwatches = self.results.iter().map(|result| &result.task.batch().stopwatch);
        for sealed in self.sealed.iter().take_while(|sealed| sealed.position.index <= applied) {
            for stopwatch in stopwatches.by_ref().take(sealed.results) {
                if stopwatch.is_late(now)
                    && let Some(commit) = commits.of_entry(sealed.position.index)
                {
                    commit.add_to_latency_breakdown(now, stopwatch);
                }
            }
        }
    }

    /// Records a slow log sync as the cause of latency for all waiting requests, if a log write on this node has held up commits for at
    /// least `REPORTED_LOG_STALL_MIN`.
    pub(crate) fn record_log_stall(&self, now: Time, replica: &Replica<impl Engine>) {
        let Some((written, proposed)) =
            replica.log_writes().oldest_submitted_at().zip(replica.commit_latency().first_proposed_at())
        else {
            return;
        };
        let since = written.max(proposed);
        if now.since(since) >= REPORTED_LOG_STALL_MIN {
            for result in &self.results {
                result.task.batch().stopwatch.note(since..now, Cause::Sync, Some(replica.raft().id()));
            }
        }
    }

    /// Sends the Pub/Sub messages and results of the entries up to `applied`.
    pub(super) fn send_applied(&mut self, applied: LogIndex, scheduler: &mut Scheduler) {
        let mut ready = 0;
        while let Some(sealed) = self.sealed.pop_front_if(|sealed| sealed.position.index <= applied) {
            // Publish first. Otherwise a client could get its reply and publish a message that overtakes the earlier ones.
            scheduler.publish_to_subscribers(sealed.messages);
            ready += sealed.results;
        }
        if ready > 0 {
            self.results.drain(..ready).for_each(|PendingResult { task, done, .. }| scheduler.send_results(task, done));
        }
    }

    /// Handles the unsent command results when the leader steps down. Requests from other nodes are refused, and those nodes retry at the
    /// next leader. Results for this node's clients move to `unresolved` until the log shows whether their writes committed.
    pub(super) fn handle_step_down(mut self, unresolved: &mut InDoubtResults, scheduler: &mut Scheduler) {
        for ProposedEntry { position, results, messages } in self.sealed {
            report_lost(messages, self.results.iter().take(results), scheduler);
            for result in self.results.drain(..results) {
                if result.task.is_from_local_client() {
                    unresolved.0.push((position, result));
                } else {
                    scheduler.refuse(result.task, Refused::Lost);
                }
            }
        }
        // A batch with no proposed entry has had no effect. If only some of its writes were proposed, its outcome is unknown.
        for PendingResult { begun, task, .. } in self.results.into_iter().chain(self.unconfirmed.into_values()) {
            scheduler.refuse(task, if begun.is_some() { Refused::Lost } else { Refused::NotLeader });
        }
    }
}

/// Tells the gateway which of an entry's messages are lost at a step-down: all but those that are sent again with these results.
fn report_lost<'a>(
    messages: Vec<Outgoing>,
    results: impl Iterator<Item = &'a PendingResult>,
    scheduler: &mut Scheduler,
) {
    let mut copies = BTreeMap::<_, usize>::new();
    for PendingResult { task, done, .. } in results {
        for Outgoing { message, .. } in done.iter().enumerate().flat_map(|(at, done)| task.request.copies(at, done)) {
            *copies.entry((message.is_shard, message.channel)).or_default() += 1;
        }
    }
    for Outgoing { message, .. } in messages {
        match copies.get_mut(&(message.is_shard, message.channel.clone())) {
            Some(left @ 1..) => *left -= 1,
            _ => scheduler.notify_gateway(Told::Lost(Box::new(message))),
        }
    }
}

/// Command results for this node's clients whose writes may or may not commit, because this node lost leadership after proposing them. Each
/// result is stored with the position of its last log entry.
#[derive(Debug, Default)]
pub(crate) struct InDoubtResults(Vec<(Position, PendingResult)>);

impl InDoubtResults {
    /// Records the leader change as the cause of each request's wait up to `now`, in the request's latency breakdown.
    pub(crate) fn record_leader_change_waits(&self, now: Time) {
        for (_, result) in &self.0 {
            result.task.batch().stopwatch.note_until(now, Cause::Leader, None);
        }
    }

    /// Fails all held requests with an unknown outcome. Call this when this replica will never learn whether their log entries committed.
    pub(crate) fn report_all_unknown(&mut self, scheduler: &mut Scheduler) {
        self.0.drain(..).for_each(|(_, result)| scheduler.refuse(result.task, Refused::Lost));
    }

    /// Completes the held requests for which the Raft log now shows whether their writes committed. A log entry is certainly lost once an
    /// entry of a *later term* is committed at or before its index, since terms never decrease along a log. A request whose entry is
    /// neither committed nor lost keeps waiting.
    pub(crate) fn resolve(&mut self, replica: &Replica<impl Engine>, scheduler: &mut Scheduler) {
        if self.0.is_empty() {
            return;
        }
        let (raft, applied) = (replica.raft(), replica.state().applied().position.index);
        let commit = raft.commit();
        let commit_term = raft.term_at(commit).expect("the log knows the term of what it has just committed");
        // Gives `None` if log compaction has removed the entry.
        let is_committed = |at: Position| {
            if at.index > commit { Some(false) } else { raft.term_at(at.index).map(|term| term == at.term) }
        };
        for (last, result) in std::mem::take(&mut self.0) {
            match is_committed(last) {
                _ if last.index > commit && commit_term <= last.term => self.0.push((last, result)),
                Some(true) if last.index > applied => self.0.push((last, result)),
                Some(true) => {
                    mark!(ResolvedCommitted);
                    for (at, done) in result.done.iter().enumerate() {
                        scheduler.publish_to_subscribers(result.task.request.copies(at, done));
                    }
                    scheduler.send_results(result.task, result.done);
                }
                None => {
                    mark!(ResolvedUnknown);
                    scheduler.refuse(result.task, Refused::Lost);
                }
                // The batch's last log entry did not commit, but an earlier one may have.
                Some(false) => {
                    mark!(ResolvedGone);
                    let is_gone = result.begun.is_none_or(|begun| is_committed(begun) == Some(false));
                    scheduler.refuse(result.task, if is_gone { Refused::NotLeader } else { Refused::Lost });
                }
            }
        }
    }
}
