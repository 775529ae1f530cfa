//! Leadership transfer (dissertation, section 3.10).
//!
//! The leader stops accepting proposals and waits until its successor has the whole log and all of it is committed, so
//! that no proposal's outcome is left uncertain. Then it tells the successor to start an election. That candidate must
//! be able to win while the leader is alive, so voters are released from their promise. Therefore the leader gives up
//! its lease *first*; if the transfer fails, it gets a new lease only from later heartbeats. But its permission may
//! still arrive at any later time. So the permission names the last heartbeat round before it, and a voter that has
//! heard a later round treats it as withdrawn: a quorum that renews the leader's lease will not honour the old
//! permission.

use super::{Raft, Transfer};
use crate::message::{Body, Handover};
use crate::ready::{Role, TransferRefused};
use crate::storage::LogStorage;
use crate::types::{NodeId, Time};

impl<S: LogStorage> Raft<S> {
    /// Transfers leadership to another voter once that has the whole log. Given up after an election timeout.
    ///
    /// # Errors
    /// If the transfer cannot begin.
    pub fn transfer_leadership(&mut self, now: Time, to: NodeId) -> Result<(), TransferRefused> {
        self.observe(now);
        if self.role != Role::Leader {
            return Err(TransferRefused::NotLeader);
        }
        if let Some(t) = &self.transfer {
            return Err(TransferRefused::Transferring(t.to));
        }
        if to == self.id || !self.configuration().voters().contains(&to) {
            return Err(TransferRefused::NotAVoter(to));
        }
        self.rounds.lease_floor = self.rounds.current;
        self.transfer = Some(Transfer { to, deadline: self.now + self.config.election_timeout, sent: false });
        self.maybe_finish_transfer(to);
        Ok(())
    }

    /// Whether a leadership transfer is in progress: no proposals are accepted, and no reads are served by lease.
    pub fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    /// An entry was committed; it may be the last one that a transfer waits for.
    pub(super) fn maybe_finish_any_transfer(&mut self) {
        if let Some(to) = self.transfer.as_ref().map(|transfer| transfer.to) {
            self.maybe_finish_transfer(to);
        }
    }

    /// Tells the successor to start an election, if it is ready.
    pub(super) fn maybe_finish_transfer(&mut self, from: NodeId) {
        let last = self.log.last_index();
        let ready = self.log.commit() == last && self.peer(from).is_some_and(|p| p.matched == last);
        let Some(transfer) = self.transfer.as_mut().filter(|t| t.to == from && ready) else { return };
        // Repeated with every answer of the successor, in case the message was lost.
        transfer.sent = true;
        // Heartbeat rounds sent during the transfer must not renew the lease.
        let round = self.rounds.current;
        self.rounds.lease_floor = round;
        self.send(from, Body::TimeoutNow { round });
    }

    pub(super) fn maybe_abort_transfer(&mut self) {
        if self.transfer.as_ref().is_some_and(|t| self.now >= t.deadline) {
            mark!(HandoverAborted);
            self.transfer = None;
            self.rounds.lease_floor = self.rounds.current;
            self.begin_round();
        }
    }

    /// The leader asks this node to succeed it.
    pub(super) fn step_timeout_now(&mut self, from: NodeId, round: u64) {
        let handover = Handover { term: self.hard.term, round };
        let withdrawn = handover < self.heard_round;
        let follows = self.role == Role::Follower && self.leader.is_none_or(|l| l == from);
        let free = self.now >= self.grace_until;
        if follows && free && !withdrawn && !self.abstains && self.configuration().is_voter(self.id) {
            self.become_candidate(Some(handover));
        }
    }
}
