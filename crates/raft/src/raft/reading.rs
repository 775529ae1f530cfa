//! Reads without log entries: on the leader, on followers, and under the lease. [`crate::reads`] explains why they are
//! correct.

use super::Raft;
use crate::message::{Body, ReadContext};
use crate::reads::Waiting;
use crate::ready::{ReadDropped, ReadId, ReadReady, Role};
use crate::storage::LogStorage;
use crate::types::{LogIndex, NodeId, Term, Time};

impl<S: LogStorage> Raft<S> {
    /// Requests a read. Its id is later returned by [`Raft::ready`], either as released or as dropped.
    ///
    /// # Errors
    /// If the read cannot be accepted.
    pub fn read(&mut self, id: ReadId) -> Result<(), ReadDropped> {
        if self.reads.len() >= self.config.reads_pending_max {
            return Err(ReadDropped::Full(self.reads.len()));
        }
        if self.role == Role::Leader {
            let waiting = self.waiting(id);
            self.reads.local.push_back(waiting);
        } else if self.leader.is_some() {
            self.reads.ask_for(id);
        } else {
            return Err(ReadDropped::NoLeader);
        }
        Ok(())
    }

    /// Requests a read that `voter` has forwarded. It waits for a round of heartbeats unless [`Raft::is_confirmed_by`] holds. With three
    /// voters, that spares the reads of followers their round.
    ///
    /// # Errors
    /// If the read cannot be accepted.
    pub fn read_for(&mut self, id: ReadId, voter: NodeId, term: Term) -> Result<(), ReadDropped> {
        if !self.is_confirmed_by(voter, term) || self.reads.len() >= self.config.reads_pending_max {
            return self.read(id);
        }
        self.reads.confirm(id, self.log.commit());
        Ok(())
    }

    /// Whether this node leads, and forms a quorum with `voter`, which was in `term` *after* a read had reached it. A state applied up
    /// to [`Raft::commit`] is then recent enough for that read. This relies on no clock.
    pub fn is_confirmed_by(&self, voter: NodeId, term: Term) -> bool {
        self.role == Role::Leader
            && term == self.hard.term
            && self.has_opened_term()
            && self.quorum_value(|id| u64::from(id == self.id || id == voter)) == 1
    }

    /// Whether this node is the only voter. No other node can be elected then.
    #[inline]
    pub fn is_sole_voter(&self) -> bool {
        let configuration = self.configuration();
        !configuration.is_joint() && configuration.voters() == [self.id]
    }

    /// Until when this leader may answer reads from its own state, if at all. Compare this with a time sampled after
    /// the read arrived, at the moment of the answer. [`Raft::ready`] does so for reads passed to [`Raft::read`].
    pub fn lease_until(&self) -> Option<Time> {
        if self.role != Role::Leader || self.transfer.is_some() || !self.has_opened_term() {
            return None;
        }
        // Zero means "never", so times are stored plus one.
        let moment = |at: Option<Time>| at.map_or(0, |at| at.as_nanos().saturating_add(1));
        let since = self.quorum_value(|id| match self.peer(id) {
            _ if id == self.id => moment(Some(self.now)),
            Some(p) if p.round > self.rounds.lease_floor => moment(p.round_sent_at),
            _ => 0,
        });
        (since > 0).then(|| Time::from_nanos(since - 1) + self.config.leader_lease())
    }

    /// Whether this node leads and its lease holds at `now`, so that a state applied up to [`Raft::commit`] is the
    /// latest.
    pub fn holds_lease(&self, now: Time) -> bool {
        self.lease_until().is_some_and(|until| now < until || planted!(self, ReadAfterLease))
    }

    /// Gives up the lease, because this node's clock may have stood still. Only a later round of heartbeats renews it.
    pub fn drop_lease(&mut self) {
        if self.role == Role::Leader {
            self.rounds.lease_floor = self.rounds.lease_floor.max(self.rounds.current);
        }
    }

    fn has_opened_term(&self) -> bool {
        self.log.commit() >= self.term_start
    }

    fn waiting<W>(&self, who: W) -> Waiting<W> {
        let index = self.has_opened_term().then(|| self.log.commit());
        Waiting { who, index, round: self.rounds.current + 1 }
    }

    pub(super) fn step_read_index(&mut self, from: NodeId, context: ReadContext) {
        // The request is of this node's term, and its sender has made it after its reads had arrived.
        if self.is_confirmed_by(from, self.hard.term) {
            return self.send(from, Body::ReadIndexReply { context, index: self.log.commit() });
        }
        if self.role != Role::Leader || self.reads.len() >= self.config.reads_pending_max {
            return;
        }
        let waiting = self.waiting((from, context));
        self.reads.remote.push_back(waiting);
    }

    pub(super) fn step_read_index_reply(&mut self, context: ReadContext, index: LogIndex) {
        self.reads.answered(context, index);
    }

    /// Sends a follower's read request, if there is one.
    pub(super) fn ask_leader(&mut self) {
        if let Some(leader) = self.leader
            && let Some(context) = self.reads.take_question(self.now)
        {
            mark!(ReadOfFollower);
            self.send_bound_to_term(leader, Body::ReadIndex { context });
        }
    }

    /// Releases the reads that the leader may answer, and starts a heartbeat round for the others. Returns the leader's
    /// own reads released by the lease; those confirmed by a round are returned by `Reads::take_ready`.
    pub(super) fn serve_reads(&mut self) -> Vec<ReadReady> {
        let mut ready = Vec::new();
        if (self.reads.local.is_empty() && self.reads.remote.is_empty()) || !self.has_opened_term() {
            if !self.has_opened_term() {
                mark!(ReadWaitsForTerm);
            }
            return ready;
        }
        self.begin_round_for_reads();
        let commit = self.log.commit();
        let leased = self.config.lease_reads && self.holds_lease(self.now);
        let proven = self.proven_round();
        while let Some(w) = self.reads.remote.front() {
            if !leased && w.round > proven {
                break;
            }
            let (to, context) = w.who;
            let index = w.index.unwrap_or(commit);
            self.reads.remote.pop_front();
            self.send(to, Body::ReadIndexReply { context, index });
        }
        while let Some(w) = self.reads.local.front_mut() {
            let index = *w.index.get_or_insert(commit);
            let id = w.who;
            if w.round <= proven {
                mark!(ReadByRound);
                self.reads.confirm(id, index);
            } else if leased && index <= self.log.applied() {
                ready.push(ReadReady { id, index });
            } else {
                break;
            }
            self.reads.local.pop_front();
        }
        ready
    }

    /// The latest heartbeat round that a quorum has answered.
    fn proven_round(&self) -> u64 {
        let current = self.rounds.current;
        self.quorum_value(|id| if id == self.id { current } else { self.peer(id).map_or(0, |p| p.round) })
    }

    /// Reads without a lease wait for the next round. While a round is in progress they gather for the one after it; if
    /// that round is lost, the next heartbeat replaces it.
    fn begin_round_for_reads(&mut self) {
        if self.config.lease_reads && self.holds_lease(self.now) {
            return;
        }
        let current = self.rounds.current;
        let newest = self.reads.local.back().map(|w| w.round).max(self.reads.remote.back().map(|w| w.round));
        if newest.is_some_and(|round| round > current) && self.proven_round() >= current {
            self.begin_round();
        }
    }
}
