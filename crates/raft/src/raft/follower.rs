//! Receiving the leader's log.
//!
//! # Rules
//! - Entries are accepted only after one that both logs contain (paper, section 5.3). So the logs are known to be equal
//!   up to the last accepted entry: `verified`. The leader's commit index counts only up to there. Later entries of
//!   this log may be from an earlier leader and unknown to the current one.
//! - Only a conflicting entry truncates the log. A delayed append must not remove entries of a later one.
//! - An append is acknowledged when it is durable, and only up to its last entry.

use super::Raft;
use crate::configuration::{Configuration, History};
use crate::message::{Body, Handover, Message, SnapshotMeta};
use crate::ready::{Role, StepError};
use crate::storage::LogStorage;
use crate::types::{Entry, EntryId, EntryKind, LogIndex, NodeId, Term, Time};

impl<S: LogStorage> Raft<S> {
    /// Follows the leader that sent this message, in its term.
    pub(super) fn follow(&mut self, from: NodeId, term: Term) -> Result<(), StepError> {
        if term == self.hard.term && (self.role == Role::Leader || self.leader.is_some_and(|l| l != from)) {
            return Err(StepError::TwoLeaders { from, term });
        }
        if term > self.hard.term || self.role != Role::Follower || self.leader != Some(from) {
            self.become_follower(term, Some(from));
        }
        self.heard_at = Some(self.now);
        self.left_to_others = 0;
        self.leader_lost = false;
        self.postpone_election();
        Ok(())
    }

    pub(super) fn step_append(
        &mut self,
        from: NodeId,
        prev: EntryId,
        mut entries: Vec<Entry>,
        commit: LogIndex,
    ) -> Result<(), StepError> {
        let committed = std::iter::once(prev).chain(entries.iter().map(Entry::id));
        for id in committed.take_while(|id| id.index <= self.log.commit()) {
            if self.log.term(id.index).is_some_and(|term| term != id.term) {
                return Err(StepError::ContradictsCommitted { from, index: id.index });
            }
        }
        if prev.index < self.log.commit() {
            // Committed entries are equal everywhere, so the leader may continue from there.
            mark!(AppendBehindCommit);
            self.acknowledge(from, self.log.commit());
            return Ok(());
        }
        let skip = planted!(self, SkipPrevCheck) && prev.index <= self.log.last_index();
        if !skip && !self.log.holds(prev) {
            mark!(AppendRejected);
            let hint = self.log.last_not_after(prev.term, prev.index);
            self.send_bound_to_term(from, Body::AppendRejected { rejected: prev.index, hint });
            return Ok(());
        }
        let last = prev.index + entries.len() as u64;
        let new = entries.iter().position(|e| !self.log.holds(e.id()));
        if let Some(new) = new {
            entries.drain(..new);
            let first = prev.index + new as u64 + 1;
            if first <= self.log.last_index() {
                mark!(ConflictTruncated);
                self.truncate_from(first);
            }
            entries.iter().for_each(|e| self.adopt(e));
            self.log.extend(entries);
        }
        self.verified = self.verified.max(last);
        self.commit_verified(commit);
        self.acknowledge(from, last);
        Ok(())
    }

    fn truncate_from(&mut self, index: LogIndex) {
        self.log.truncate_from(index);
        if self.configurations.current_index() >= index {
            mark!(ConfigurationTruncated);
        }
        self.configurations.truncate_from(index);
    }

    /// Activates the configuration of an entry that is about to be appended.
    pub(super) fn adopt(&mut self, entry: &Entry) {
        if entry.kind == EntryKind::Config {
            let decoded = Configuration::decode(&entry.data);
            self.configurations.push(entry.index, decoded.expect("configurations are decoded before they are taken"));
        }
    }

    /// Advances the commit index towards the leader's, as far as the logs are known to be equal.
    pub(super) fn commit_verified(&mut self, commit: LogIndex) {
        self.log.commit_to(commit.min(self.verified));
    }

    /// Acknowledges the matching part of this log to the leader once it is durable. All appends of one write share one answer.
    fn acknowledge(&mut self, to: NodeId, matched: LogIndex) {
        if planted!(self, AckBeforePersist) {
            return self.send(to, Body::AppendAccepted { matched });
        }
        let term = self.hard.term;
        if let Some(Message { to: t, term: m, body: Body::AppendAccepted { matched: said }, .. }) =
            self.out.after.last_mut()
            && *t == to
            && *m == term
        {
            *said = matched.max(*said);
            return;
        }
        self.send_after_persist(to, Body::AppendAccepted { matched });
    }

    pub(super) fn step_heartbeat(&mut self, from: NodeId, round: u64, commit: LogIndex) {
        self.heard_round = self.heard_round.max(Handover { term: self.hard.term, round });
        // The leader knows from an acknowledgement that the logs are equal up to here.
        self.verified = self.verified.max(commit.min(self.log.last_index()));
        self.commit_verified(commit);
        self.send_bound_to_term(from, Body::HeartbeatReply { round });
        let interval = self.config.heartbeat_interval.as_nanos() as u64;
        self.reads.ask_again_if_before(Time::from_nanos(self.now.as_nanos().saturating_sub(interval)));
    }

    /// Handles a completely received snapshot. It is used only if it is ahead of the commit index.
    pub(super) fn step_snapshot(&mut self, from: NodeId, meta: Box<SnapshotMeta>) {
        if meta.last.index <= self.log.commit() {
            mark!(SnapshotOutOfDate);
            return self.acknowledge(from, self.log.commit());
        }
        if self.log.holds(meta.last) {
            // The log already contains everything, and entries in a snapshot are committed.
            self.verified = self.verified.max(meta.last.index);
            self.log.commit_to(meta.last.index);
            return self.acknowledge(from, meta.last.index);
        }
        mark!(SnapshotAccepted);
        self.log.restart_at(meta.last);
        self.configurations = History::new(meta.last.index, meta.configuration.clone());
        self.verified = meta.last.index;
        self.acknowledge(from, meta.last.index);
        self.installing = Some(meta);
    }
}
