//! [`Commits`]: the atomic commit protocol for transactions across ranges. A commit runs to its end even if its client has left.
//!
//! The coordinator sends a Prepare message to each participating range, which votes Yes or No. A Finish message then tells the ranges the
//! outcome, and after a commit, Forget lets them delete their records of the transaction.
//!
//! ```text
//!  Voting ── all say Yes to the coordinator ──────────────────────────┬─> Finishing(commit) ──> Forgetting
//!     ├───── all say Yes to recovery ──> Confirming ─┬─ all confirmed ─┘
//!     └───── a range is silent ────────> Revoking ───┘
//!
//!  in Voting, Confirming or Revoking: a participant says No ──> Finishing(abort)
//! ```
//!
//! The coordinator keeps nothing on disk. If it falls silent, a participant's leader recovers the transaction by asking for the votes again
//! (Probe). But the coordinator may still be alive, and be aborting the transaction because a vote is late (Revoke). So before a recovering
//! node commits, it has every participant log a promise to refuse such an abort (Confirm).
//!
//! Invariant: a transaction is committed once its coordinator has a Yes from every participant, or all participants have logged a Confirm.
//! Any number of nodes can therefore run the protocol at once, and reach the same outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::{
    Action, Id, Participant, Refusal, RefusalReason, Subject, TransactionName, Verdict,
};
use dstore_transaction::{LockBag, Locks, Overdue};
use dstore_wire::{Outgoing, Told, planted};
use prost::Message as _;

use super::outbox::{Outbox, Output};
use super::vote_latency::VoteLatency;
use crate::evaluation::Evaluation;

/// The assumed speed at which a transaction's writes reach its participants. They wait longer before they start to recover a large
/// transaction, to allow for sending its writes.
const ASSUMED_BYTES_PER_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Voting,
    Confirming,
    Revoking { silent: RangeId },
    Finishing { commits: bool },
    Forgetting,
}

#[derive(Debug)]
struct Commit {
    name: TransactionName,
    phase: Phase,
    participants: Vec<Participant>,
    /// The participants that have not answered in this phase.
    pending: Vec<Participant>,
    /// When this node sent the Prepare messages. `None` in a recovery.
    prepared_at: Option<Time>,
    sent_at: Time,
    /// When the commit last made progress: when it began, or when a participant last answered. The timeout for votes counts from this time.
    advanced_at: Time,
    /// Whether the participants may delete their transaction records after the commit. Deleting is safe only if the original coordinator
    /// can no longer mistake a missing record for a No vote.
    may_forget: bool,
    /// Whether the client is answered only after all participants have applied the commit.
    is_awaited: bool,
    is_batch: bool,
    /// How long a healthy range may take to vote on the Prepare message. `None` if this node is not allowed to abort the transaction when a
    /// vote is late.
    vote_time: Option<Duration>,
    /// Whether every participant must log a `Confirm` message before this node decides to commit. A node that recovers a transaction sets
    /// this when needed to stop the original coordinator from still aborting it.
    must_confirm: bool,
    /// A range whose leader has said that it cannot vote now.
    stalled: Option<RangeId>,
    locks: Vec<Locks>,
    messages: Vec<Outgoing>,
}

impl Commit {
    fn new(now: Time, participants: Vec<Participant>, may_forget: bool) -> Commit {
        let (pending, locks, messages) = (participants.clone(), Vec::new(), Vec::new());
        Commit {
            name: TransactionName::default(),
            phase: Phase::Voting,
            participants,
            pending,
            prepared_at: None,
            sent_at: now,
            advanced_at: now,
            may_forget,
            is_awaited: false,
            is_batch: false,
            vote_time: None,
            must_confirm: false,
            stalled: None,
            locks,
            messages,
        }
    }

    /// Returns a range whose vote is so late that the transaction should abort. A range that is stalled or has no leader must vote within
    /// `vote_time`. Any other range must vote within `vote_time` plus half of `request_timeout`.
    fn unresponsive_range(&self, now: Time, request_timeout: Duration, outbox: &Outbox<'_>) -> Option<RangeId> {
        let late = now.since(self.advanced_at).checked_sub(self.vote_time.filter(|_| self.phase == Phase::Voting)?)?;
        self.pending.iter().map(|participant| participant.range).find(|range| {
            late >= request_timeout / 2 || self.stalled == Some(*range) || outbox.ranges.participant(*range).is_none()
        })
    }

    /// How long the participant at this place in `pending` has needed for its vote. `None` in a recovery, or if it had an election.
    fn latency_of_vote(&self, now: Time, place: usize, outbox: &Outbox<'_>) -> Option<Duration> {
        let has_same_leader = outbox.ranges.participant(self.pending[place].range) == Some(self.pending[place]);
        self.prepared_at.filter(|_| has_same_leader).map(|at| now.since(at))
    }

    fn is_undecided(&self) -> bool {
        matches!(self.phase, Phase::Voting | Phase::Confirming | Phase::Revoking { .. })
    }

    fn enter_phase(&mut self, now: Time, id: Id, phase: Phase, outbox: &mut Outbox<'_>) {
        (self.phase, self.pending) = (phase, self.participants.clone());
        self.send_phase_messages(now, id, outbox);
    }

    fn send_phase_messages(&mut self, now: Time, id: Id, outbox: &mut Outbox<'_>) {
        self.sent_at = now;
        let action = match self.phase {
            Phase::Voting => {
                mark!(TransactionProbed);
                Action::Probe(())
            }
            Phase::Confirming => Action::Confirm(()),
            Phase::Revoking { .. } => Action::Revoke(()),
            Phase::Finishing { commits } => Action::Finish(commits),
            Phase::Forgetting => Action::Forget(()),
        };
        self.pending.iter().for_each(|participant| outbox.send(*participant, (id, self.name), action.clone()));
    }
}

/// The commits that this node coordinates or recovers, with their locks.
#[derive(Debug, Default)]
pub(super) struct Commits {
    all: BTreeMap<Id, Commit>,
    /// The locks of this node's unfinished transactions. They predict conflicts before a Prepare is sent.
    locked: LockBag,
    /// The outcome (true for commit) of each transaction, from its decision until all participants have applied it.
    finishing: BTreeMap<Id, bool>,
    pub(super) vote_latency: VoteLatency,
    #[cfg(feature = "planted")]
    pub(super) planted: Option<dstore_wire::Planted>,
}

impl Commits {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether Pub/Sub messages wait for the decision on a commit.
    pub(super) fn holds_messages(&self) -> bool {
        self.all.values().any(|commit| commit.is_undecided() && !commit.messages.is_empty())
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        self.all.contains_key(&id)
    }

    pub(super) fn last_progress_at(&self, id: Id) -> Option<Time> {
        Some(self.all.get(&id)?.advanced_at)
    }

    /// Returns the participants of transaction `id` that have not yet answered in the current phase of its commit.
    pub(super) fn pending_participants(&self, id: Id) -> &[Participant] {
        self.all.get(&id).map_or(&[], |commit| &commit.pending)
    }

    /// Returns one range that has not yet answered in the current commit phase of transaction `id`.
    pub(super) fn awaited_range(&self, id: Id) -> Option<RangeId> {
        Some(self.pending_participants(id).first()?.range)
    }

    /// The outcome (true for commit) of each transaction that is decided but not finished.
    pub(super) fn outcomes(&self) -> BTreeMap<Id, bool> {
        self.finishing.clone()
    }

    /// Whether a transaction is known to be committed, and not yet finished.
    pub(super) fn is_committed(&self, id: Id) -> bool {
        self.finishing.get(&id) == Some(&true)
    }

    /// Whether these locks conflict with an earlier transaction of this node.
    pub(super) fn any_conflicts_with(&self, locks: &Locks) -> bool {
        self.locked.conflicts_with(locks)
    }

    /// The individual keys (not spans) in `locks` that conflict with an earlier transaction of this node.
    pub(super) fn conflicting_keys(&self, locks: &Locks) -> impl Iterator<Item = Bytes> {
        locks.reads.keys().filter(|key| self.locked.forbids(key, locks)).cloned()
    }

    /// Begins the commit by sending each participating range a Prepare message with the transaction's reads and writes in that range. The
    /// reads, writes and Pub/Sub messages are moved out of `evaluation`. A vote is late after `timeout`, and leaders wait `extension`
    /// longer before they begin a recovery.
    pub(super) fn prepare(
        &mut self,
        now: Time,
        (name, timeout, extension): (TransactionName, Duration, Duration),
        participants: Vec<Participant>,
        evaluation: &mut Evaluation,
        outbox: &mut Outbox<'_>,
    ) -> Id {
        let (id, messages) = (outbox.next_transaction_id(), std::mem::take(&mut evaluation.messages));
        let mut commit = Commit { name, messages, prepared_at: Some(now), ..Commit::new(now, participants, true) };
        let bytes: u64 = evaluation.parts.values().map(|(_, part)| part.encoded_len() as u64).sum();
        for (participant, (locks, part)) in commit.participants.iter().zip(evaluation.parts.values_mut()) {
            let timeout = timeout + Duration::from_millis(bytes / ASSUMED_BYTES_PER_MS);
            (part.participants, part.timeout_ms) =
                (commit.participants.clone(), (timeout + extension).as_millis() as u64);
            part.is_revocable = commit.participants.len() > 1;
            commit.vote_time = part.is_revocable.then_some(timeout);
            (commit.is_awaited, commit.is_batch) = (part.is_awaited, part.assumptions.is_batch);
            let held = part.held.as_deref().map_or_else(|| locks.clone(), Locks::from);
            outbox.send(*participant, (id, name), Action::Prepare(std::mem::take(part).into()));
            self.locked.add(&held);
            commit.locks.push(held);
        }
        self.all.insert(id, commit);
        id
    }

    /// Begins the recovery of a transaction whose record has stayed in a range for too long.
    pub(super) fn recover(
        &mut self,
        now: Time,
        Overdue { id, participants, is_committed, is_revocable }: Overdue,
        may_forget: bool,
        outbox: &mut Outbox<'_>,
    ) {
        mark!(TransactionRecovered);
        let phase = if is_committed { Phase::Finishing { commits: true } } else { Phase::Voting };
        let mut commit = Commit::new(now, participants, may_forget);
        commit.must_confirm = is_revocable;
        self.all.entry(id).or_insert(commit).enter_phase(now, id, phase, outbox);
    }

    /// Handles a participant's answer. Returns the transaction's name and outcome once its client can be told.
    pub(super) fn handle_answer(
        &mut self,
        now: Time,
        Subject { range, id, .. }: Subject,
        verdict: Verdict,
        outbox: &mut Outbox<'_>,
    ) -> Option<(TransactionName, Result<(), Refusal>)> {
        let commit = self.all.get_mut(&id)?;
        let at = commit.pending.iter().position(|participant| participant.range == range)?;
        if let (Phase::Voting, Verdict::Yes(yes)) = (commit.phase, &verdict) {
            commit.is_awaited |= yes.continues_chain;
            commit.latency_of_vote(now, at, outbox).into_iter().for_each(|took| self.vote_latency.record(now, took));
        }
        match (commit.phase, verdict) {
            (phase, Verdict::No(mut refusal)) if commit.is_undecided() => {
                mark!(TransactionAborted);
                if let Phase::Revoking { silent } = phase {
                    refusal = Refusal { why: Some(RefusalReason::Stalled(silent.0)), keys: Vec::new() };
                }
                if commit.participants.len() > 1 {
                    commit.participants.retain(|participant| participant.range != range);
                }
                commit.enter_phase(now, id, Phase::Finishing { commits: false }, outbox);
                self.finishing.insert(id, false);
                commit.locks.drain(..).for_each(|locks| self.locked.remove(&locks));
                return Some((commit.name, Err(refusal)));
            }
            (Phase::Voting, Verdict::Yes(_))
            | (Phase::Confirming | Phase::Revoking { .. }, Verdict::Confirmed(()))
            | (Phase::Finishing { .. }, Verdict::Finished(()))
            | (Phase::Forgetting, Verdict::Forgotten(())) => {
                commit.pending.swap_remove(at);
                commit.advanced_at = now;
            }
            (Phase::Voting, Verdict::Waiting(())) => {
                commit.stalled = Some(range);
                return None;
            }
            (Phase::Finishing { .. }, Verdict::Waiting(())) => {
                commit.advanced_at = now;
                return None;
            }
            _ => return None,
        }
        let is_hasty = planted!(self, CommitAtFirstYes) && commit.phase == Phase::Voting;
        if commit.pending.is_empty() || is_hasty { self.end_phase(now, id, outbox) } else { None }
    }

    /// Moves a commit on after its last participant has answered. Returns the same as [`Commits::handle_answer`].
    fn end_phase(
        &mut self,
        now: Time,
        id: Id,
        outbox: &mut Outbox<'_>,
    ) -> Option<(TransactionName, Result<(), Refusal>)> {
        let commit = self.all.get_mut(&id)?;
        if commit.phase == Phase::Voting && commit.must_confirm {
            commit.enter_phase(now, id, Phase::Confirming, outbox);
            return None;
        } else if commit.is_undecided() {
            mark!(TransactionCommitted);
            commit.enter_phase(now, id, Phase::Finishing { commits: true }, outbox);
            self.finishing.insert(id, true);
            outbox.outputs.extend(commit.messages.drain(..).map(|message| Output::Tell(Told::Message(message.into()))));
            // A committed batch no longer conflicts with later batches, which can read its writes even before the participants apply them.
            if commit.is_batch {
                commit.locks.drain(..).for_each(|locks| self.locked.remove(&locks));
            }
            return (!commit.is_awaited).then_some((commit.name, Ok(())));
        }
        commit.locks.drain(..).for_each(|locks| self.locked.remove(&locks));
        self.finishing.remove(&id);
        if commit.phase == (Phase::Finishing { commits: true }) && commit.may_forget {
            // Delay the Forget messages until the resend timer fires, so that one log entry deletes the records of many transactions.
            (commit.phase, commit.pending) = (Phase::Forgetting, commit.participants.clone());
            return commit.is_awaited.then_some((commit.name, Ok(())));
        }
        self.all.remove(&id);
        None
    }

    /// Resends the messages that have had no answer for `interval`, and aborts the transactions that wait for an
    /// unresponsive range.
    pub(super) fn resend_or_abort_overdue(
        &mut self,
        now: Time,
        interval: Duration,
        request_timeout: Duration,
        outbox: &mut Outbox<'_>,
    ) {
        for (id, commit) in self.all.iter_mut().filter(|(_, commit)| now.since(commit.sent_at) >= interval) {
            match commit.unresponsive_range(now, request_timeout, outbox).filter(|_| !planted!(self, NeverRevoke)) {
                Some(silent) => commit.enter_phase(now, *id, Phase::Revoking { silent }, outbox),
                None => commit.send_phase_messages(now, *id, outbox),
            }
        }
    }
}
