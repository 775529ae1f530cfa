//! Elections, and the promises that make them rare.
//!
//! # Rules
//! - After a timeout, a node first asks whether it *would* be elected (pre-vote, dissertation section 9.6). This
//!   changes no term, so a node that returns from a partition, or was removed, disturbs no other.
//! - Of two nodes that ask each other at once, one gives up: that with the shorter log, else with the higher id. Otherwise both would
//!   stand and split the vote, which is likely if a driver fires the timers of many groups together.
//! - A vote request is sent only after term, own vote and *log* are durable. The log matters because a candidate could
//!   crash, restart with a shorter log, start another election in the same term, and win with votes given to the longer log.
//! - A vote is sent, and the candidate's own vote is counted, only when it is durable.
//! - After hearing from a leader, a voter grants no vote for one lease. The leader's reads rely on this promise. After
//!   the lease, until the election timeout, it still refuses, but need not: if the driver reports that the connection
//!   to the leader is lost, it may vote.
//! - A restarted node does not know when it last heard from a leader, so it grants no vote for one lease either.

use super::Raft;
use crate::message::{Body, Handover, Message};
use crate::progress::{Progress, ProgressState};
use crate::quorum::Tally;
use crate::ready::{Role, StepError};
use crate::storage::LogStorage;
use crate::types::{EntryId, HardState, NodeId, Term, Time};

/// Number of election timeouts that a hesitating node waits before it starts an election itself.
const LEFT_TO_OTHERS_MAX: u32 = 5;

/// Maximum increase of the term by one message. Elections take longer than a second on average, so a member that missed this many was
/// away for 136 years: a larger increase is the sender's error. A node that is really so far behind gets closer with each message.
pub(super) const TERM_LEAP_MAX: u64 = 1 << 32;

impl<S: LogStorage> Raft<S> {
    pub(super) fn tick_election(&mut self) {
        let hesitates = self.hesitates && self.left_to_others < LEFT_TO_OTHERS_MAX;
        if self.is_electable() && !self.abstains && !hesitates {
            self.become_pre_candidate();
        } else {
            self.left_to_others = self.left_to_others.saturating_add(1);
            // Like a node that stands, it no longer believes in its leader.
            if self.leader.is_some() {
                self.become_follower(self.hard.term, None);
            } else {
                self.reset_election_deadline();
            }
        }
    }

    /// Starts an election as soon as this node may, instead of at the timeout: at once, unless it has heard from a
    /// leader or restarted within one lease. Its own vote is bound by its promise too. For a group's first election, or
    /// when the driver knows that there is no leader.
    pub fn campaign(&mut self, now: Time) {
        self.observe(now);
        if self.role != Role::Leader && self.is_electable() {
            self.deadline = self.deadline.min(self.promise_ends());
            self.tick(now);
        }
    }

    /// Sets whether this node never starts elections and never succeeds a leader, because its disk is too slow. It
    /// still votes. An election in progress continues.
    pub fn abstain(&mut self, abstains: bool) {
        self.abstains = abstains;
    }

    /// Sets whether this node lets others start elections first. After several election timeouts without a leader it
    /// starts one anyway, since it may be the only one with the complete log. It still succeeds a leader that asks it
    /// to.
    pub fn hesitate(&mut self, hesitates: bool) {
        self.hesitates = hesitates;
    }

    /// When this node may vote again, for itself or others.
    fn promise_ends(&self) -> Time {
        let heard = self.heard_at.map_or(self.now, |at| at + self.config.lease);
        self.now.max(heard).max(self.grace_until)
    }

    /// The connection to a peer is lost, so the peer may have failed and messages to it may be lost. If it was the
    /// leader, this node starts an election as soon as it may, without waiting for the timeout.
    pub fn peer_lost(&mut self, now: Time, peer: NodeId) {
        self.observe(now);
        let sent_to = |p: &&mut Progress| p.id == peer && p.state == ProgressState::Replicate;
        if let Some(p) = self.peers.iter_mut().find(sent_to) {
            p.become_probe();
        }
        if self.role == Role::Follower && self.leader == Some(peer) {
            mark!(LeaderLinkLost);
            self.leader_lost = true;
            // Use different delays, so that the followers do not all start elections at once.
            let spread = self.config.heartbeat_interval.as_nanos() as u64 * 2;
            let wait = Time::from_nanos(self.random.below(spread)).since(Time::default());
            self.deadline = self.deadline.min(self.promise_ends() + wait);
        }
    }

    /// Whether this node may lead: it votes in the current configuration, or in one that may still be in force. Until the
    /// configuration that removes a node is committed, that node may be the only one with enough of the log to be elected.
    /// So it must be able to start an election, although it does not count its own vote (dissertation, section 4.2.2).
    fn is_electable(&self) -> bool {
        self.configurations.since(self.log.commit()).any(|c| c.is_voter(self.id))
    }

    pub(super) fn reset_election_deadline(&mut self) {
        let base = self.config.election_timeout.as_nanos() as u64;
        self.timeout_nanos = base + self.random.below(base.max(1));
        self.postpone_election();
    }

    pub(super) fn postpone_election(&mut self) {
        self.deadline = Time::from_nanos(self.now.as_nanos().saturating_add(self.timeout_nanos));
    }

    /// Enters a term, or stays in it, as a follower.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if term > self.hard.term {
            if self.role == Role::Leader {
                mark!(LeaderDeposed);
            }
            self.hard = HardState { term, vote: None };
            self.verified = self.log.commit();
        }
        if self.leader != leader || self.role == Role::Leader {
            if self.reads.len() > 0 {
                mark!(ReadsDropped);
            }
            self.reads.drop_unanswered();
        }
        self.role = Role::Follower;
        self.leader = leader;
        self.leader_lost = false;
        self.votes.clear();
        self.handover = None;
        self.peers.clear();
        self.transfer = None;
        self.retiring = false;
        self.reset_election_deadline();
    }

    fn become_pre_candidate(&mut self) {
        assert!(self.promise_ends() <= self.now, "nobody stands while its vote is promised");
        if !self.configurations.current().is_voter(self.id) {
            mark!(ElectableByUncommitted);
        }
        self.become_follower(self.hard.term, None);
        self.role = Role::PreCandidate;
        let body = Body::PreVote { last: self.log.last() };
        let term = self.hard.term.next();
        for to in self.configuration().members() {
            if to != self.id && self.configuration().is_voter(to) {
                self.out.now.push(Message { from: self.id, to, term, body: body.clone() });
            }
        }
        self.record_vote(self.id, true);
    }

    /// Starts an election, with the old leader's permission or after a won pre-vote.
    pub(super) fn become_candidate(&mut self, handover: Option<Handover>) {
        self.become_follower(self.hard.term.next(), None);
        self.role = Role::Candidate;
        self.hard.vote = Some(self.id);
        self.handover = handover;
        let body = Body::Vote { last: self.log.last(), handover };
        for to in self.configuration().members() {
            if to != self.id && self.configuration().is_voter(to) {
                self.send_after_persist(to, body.clone());
            }
        }
        // Its own vote is counted when it is durable: see `Raft::persisted`.
    }

    pub(super) fn record_own_vote_if_durable(&mut self) {
        if self.role == Role::Candidate && self.is_term_durable() && !self.votes.iter().any(|v| v.0 == self.id) {
            self.record_vote(self.id, true);
        }
    }

    fn record_vote(&mut self, from: NodeId, granted: bool) {
        if !self.votes.iter().any(|v| v.0 == from) {
            self.votes.push((from, granted));
        }
        let votes = &self.votes;
        let vote = |id| votes.iter().find(|v| v.0 == id).map(|v| v.1);
        match (self.configuration().quorum_vote(vote), self.role) {
            (Tally::Won, Role::PreCandidate) => self.become_candidate(None),
            (Tally::Won, Role::Candidate) => self.become_leader(),
            (Tally::Lost, _) => {
                mark!(PreVoteLost);
                self.become_follower(self.hard.term, None);
            }
            _ => {}
        }
    }

    /// Whether this node's promise to a leader, which may still be alive, forbids it to vote.
    fn is_bound(&self, from: NodeId, handover: Option<Handover>) -> bool {
        if self.now < self.grace_until {
            mark!(VoteBoundAfterRestart);
            return true;
        }
        if let Some(h) = handover {
            let taken_back = if self.role == Role::Leader && h.term == self.hard.term {
                !self.transfer.as_ref().is_some_and(|t| t.to == from && t.sent)
            } else {
                h < self.heard_round
            };
            if !taken_back {
                return false;
            }
            mark!(HandoverTakenBack);
        }
        if self.role == Role::Leader {
            return self.has_quorum_contact();
        }
        let Some(heard_at) = self.heard_at else { return false };
        let promised = self.now < heard_at + self.config.lease;
        let polite = self.leader.is_some() && !self.leader_lost && self.now < heard_at + self.config.election_timeout;
        if promised {
            mark!(VoteBoundByLease);
        }
        promised || polite
    }

    /// Handles a message with an implausibly high term: ignores it, but raises the term towards it by the maximum step.
    /// So no single message can exhaust the terms, and the node can still catch up with a real term that is far ahead.
    pub(super) fn step_far_ahead(&mut self, from: NodeId, term: Term, body: &Body) -> Result<(), StepError> {
        let own = self.hard.term;
        let bound = matches!(body, Body::Vote { handover, .. } if self.is_bound(from, *handover));
        if !bound {
            self.become_follower(Term(own.0 + TERM_LEAP_MAX), None);
        }
        Err(StepError::TermFarAhead { from, term, own })
    }

    pub(super) fn step_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        let up_to_date = self.is_up_to_date(last);
        let granted = term > self.hard.term && up_to_date && !self.is_bound(from, None);
        if granted {
            // The answer refers to the term that would be entered.
            self.out.now.push(Message { from: self.id, to: from, term, body: Body::PreVoteReply { granted } });
            if self.gives_way_to(from, last) {
                self.become_follower(self.hard.term, None);
            }
        } else {
            self.send_bound_to_term(from, Body::PreVoteReply { granted });
        }
    }

    /// Whether it gives up its own pre-vote for one that it has granted.
    fn gives_way_to(&self, rival: NodeId, last: EntryId) -> bool {
        self.role == Role::PreCandidate && (last > self.log.last() || rival < self.id)
    }

    pub(super) fn step_pre_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        if granted {
            if self.role == Role::PreCandidate && term == self.hard.term.next() {
                self.record_vote(from, true);
            }
        } else if term > self.hard.term {
            self.become_follower(term, None);
        } else if self.role == Role::PreCandidate {
            self.record_vote(from, false);
        }
    }

    pub(super) fn step_vote(&mut self, from: NodeId, term: Term, last: EntryId, handover: Option<Handover>) {
        if self.is_bound(from, handover) {
            // Do not adopt its term, even if it is later: that alone would depose the leader.
            if term == self.hard.term {
                self.send_bound_to_term(from, Body::VoteReply { granted: false });
            }
            return;
        }
        if term > self.hard.term {
            self.become_follower(term, None);
        }
        let free = match self.hard.vote {
            Some(voted) => voted == from,
            None => self.leader.is_none(),
        };
        let up_to_date = self.is_up_to_date(last);
        if !up_to_date {
            mark!(PreVoteRefusedForLog);
        } else if !free {
            mark!(VoteAlreadyGiven);
        }
        let granted = up_to_date && (free || planted!(self, VoteTwice));
        if granted {
            self.hard.vote = Some(from);
            self.reset_election_deadline();
        }
        self.send_after_persist(from, Body::VoteReply { granted });
    }

    pub(super) fn step_vote_reply(&mut self, from: NodeId, granted: bool) {
        if self.role == Role::Candidate {
            self.record_vote(from, granted);
        }
    }

    /// Whether a candidate whose log ends with `last` has every entry that this node may have acknowledged.
    fn is_up_to_date(&self, last: EntryId) -> bool {
        last >= self.log.last() || planted!(self, VoteForShorterLog)
    }
}
