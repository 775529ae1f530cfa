//! The inputs of a node: messages and the time.

use super::Raft;
use super::election::TERM_LEAP_MAX;
use crate::configuration::Configuration;
use crate::message::{Body, Message};
use crate::ready::{Role, StepError};
use crate::storage::LogStorage;
use crate::types::{Entry, EntryId, EntryKind, NodeId, Term, Time};

/// Higher terms and indexes are refused, so that no peer can cause an overflow.
const NUMBER_MAX: u64 = u64::MAX / 4;

impl<S: LogStorage> Raft<S> {
    /// Time has passed. May be called at any time; must be called at [`Raft::deadline`].
    pub fn tick(&mut self, now: Time) {
        self.observe(now);
        if self.role == Role::Leader {
            self.tick_leader();
        } else if self.now >= self.deadline {
            self.tick_election();
        }
    }

    /// Handles a message.
    ///
    /// # Errors
    /// If no correct member could have sent it. Log, vote and commit index are then unchanged.
    pub fn step(&mut self, now: Time, message: Message) -> Result<(), StepError> {
        self.observe(now);
        self.check(&message)?;
        let Message { from, term, body, .. } = message;
        if term < self.hard.term {
            self.step_outdated(from, &body);
            return Ok(());
        }
        // Pre-votes name a term that no node is in yet.
        let asks = matches!(body, Body::PreVote { .. } | Body::PreVoteReply { granted: true });
        if term.0 - self.hard.term.0 > TERM_LEAP_MAX && !asks {
            return self.step_far_ahead(from, term, &body);
        }
        match body {
            Body::PreVote { last } => self.step_pre_vote(from, term, last),
            Body::PreVoteReply { granted } => self.step_pre_vote_reply(from, term, granted),
            Body::Vote { last, handover } => self.step_vote(from, term, last, handover),
            Body::Append { prev, entries, commit } => {
                self.follow(from, term)?;
                return self.step_append(from, prev, entries, commit);
            }
            Body::Commit { commit } => {
                self.follow(from, term)?;
                self.commit_verified(commit);
            }
            Body::Heartbeat { round, commit } => {
                self.follow(from, term)?;
                self.step_heartbeat(from, round, commit);
            }
            Body::Snapshot(meta) => {
                self.follow(from, term)?;
                self.step_snapshot(from, meta);
            }
            reply => {
                if term > self.hard.term {
                    self.become_follower(term, None);
                }
                return self.step_reply(from, reply);
            }
        }
        Ok(())
    }

    /// Handles messages of the current term that only a leader, a candidate or a chosen successor needs.
    fn step_reply(&mut self, from: NodeId, body: Body) -> Result<(), StepError> {
        match body {
            Body::VoteReply { granted } => self.step_vote_reply(from, granted),
            Body::AppendAccepted { matched } => return self.step_accepted(from, matched),
            Body::AppendRejected { rejected, hint } => self.step_rejected(from, rejected, hint),
            Body::HeartbeatReply { round } => self.step_heartbeat_reply(from, round),
            Body::TimeoutNow { round } => self.step_timeout_now(from, round),
            Body::ReadIndex { context } => self.step_read_index(from, context),
            Body::ReadIndexReply { context, index } => self.step_read_index_reply(context, index),
            _ => {}
        }
        Ok(())
    }

    /// Handles a message of an earlier term: its sender must learn the newer term if it leads or wants to lead.
    /// Otherwise a node that returns with a later term could neither follow nor be followed.
    fn step_outdated(&mut self, from: NodeId, body: &Body) {
        let reply = match body {
            Body::Append { .. } | Body::Commit { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => Body::Outdated,
            Body::PreVote { .. } => Body::PreVoteReply { granted: false },
            Body::Vote { .. } => Body::VoteReply { granted: false },
            _ => return,
        };
        self.send_bound_to_term(from, reply);
    }

    /// Refuses invalid messages before anything is changed.
    fn check(&self, message: &Message) -> Result<(), StepError> {
        if message.to != self.id {
            return Err(StepError::NotForMe(message.to));
        }
        let malformed = |what| Err(StepError::Malformed { from: message.from, what });
        if message.from == self.id {
            return malformed("a message from itself");
        }
        if message.term.0 == 0 || message.term.0 > NUMBER_MAX {
            return malformed("a term out of range");
        }
        match &message.body {
            Body::Append { prev, entries, .. } => {
                if let Some(what) = self.what_is_wrong_with(message.term, *prev, entries) {
                    return malformed(what);
                }
            }
            Body::Snapshot(meta) => {
                if meta.last.index.0 == 0 || meta.last.index.0 > NUMBER_MAX || meta.last.term > message.term {
                    return malformed("a snapshot of an entry out of range");
                }
                if meta.configuration.check().is_err() {
                    return malformed("a snapshot with an impossible configuration");
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn what_is_wrong_with(&self, term: Term, prev: EntryId, entries: &[Entry]) -> Option<&'static str> {
        if prev.index.0 > NUMBER_MAX || prev.term > term {
            return Some("entries after one out of range");
        }
        let mut before = prev;
        for e in entries {
            if e.index != before.index.next() {
                return Some("entries that do not join");
            }
            if e.term < before.term || e.term > term {
                return Some("entries whose terms do not ascend");
            }
            if e.kind == EntryKind::Config && Configuration::decode(&e.data).is_err() {
                return Some("an entry with an impossible configuration");
            }
            if e.data.len() as u64 > self.config.entry_bytes_max && e.kind == EntryKind::Normal {
                return Some("an entry larger than the limit");
            }
            before = e.id();
        }
        None
    }
}
