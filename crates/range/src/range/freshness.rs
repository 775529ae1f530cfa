//! How fresh a replica's state is. The node uses this to decide whether its ACL users may be stale.

use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex, Term};

use super::Range;
use crate::output::Output;
use crate::replica::contact::LeaderContact;
use crate::rounds::RoundWaiter;

impl<E: Engine> Range<E> {
    /// If this node is the serving leader: the end of its lease, before which no other node can lead. The time may be in the past.
    pub fn lease_expiry(&self) -> Option<Time> {
        let raft = self.replica.raft();
        let until = self.serving_term().and_then(|_| raft.lease_until())?;
        Some(if raft.is_sole_voter() { Time::FAR_FUTURE } else { until })
    }

    /// If this node leads, and must not rely on its lease: since when it serves. Only [`Range::request_round`] proves that it still leads.
    pub fn leads_by_rounds_since(&self) -> Option<Time> {
        self.serving_term().filter(|_| self.replica.needs_rounds()).map(|_| self.serving_since)
    }

    /// Has a quorum confirm that this node leads, by a round of heartbeats that begins after this call. [`Output::RoundEnded`] follows.
    pub fn request_round(&mut self, ticket: u64) {
        let token = self.scheduler.next_token();
        if self.serving_term().is_some() && self.replica.request_round(token) {
            self.scheduler.round_waiters.insert(token, RoundWaiter::Node(ticket));
        } else {
            self.scheduler.push_output(Output::RoundEnded { ticket, is_confirmed: false });
        }
    }

    /// The term that this replica confirms to its leader with each read that its node forwards. None unless the replica has heard from
    /// the leader of its term since the node started. So there is none on probation, when the stored term may be older than a lost vote.
    pub fn followed_term(&self) -> Option<Term> {
        self.replica.followed_term()
    }

    /// On a follower: the current period of uninterrupted contact with the leader.
    pub fn leader_contact(&self, now: Time) -> Option<LeaderContact> {
        self.replica.leader_contact(now)
    }

    /// Whether the replica has applied its log up to both `index` and the commit index, and its last applied entry is from the current
    /// term.
    pub fn has_caught_up(&self, index: LogIndex) -> bool {
        let (applied, raft) = (self.applied_state().position, self.replica.raft());
        applied.index >= index.max(raft.commit()) && applied.term == raft.term()
    }

    /// Whether `metadata`, a replica of the metadata range, has every ACL change that this range has applied. Every range takes part in an
    /// ACL change, so this range knows the latest one unless it is frozen for a merge or was down. Changes that are only prepared here do
    /// not matter, because no client has received OK for them yet.
    pub fn has_no_newer_acl_than(&self, metadata: &Range<E>) -> bool {
        self.replica.state().ownership().is_some_and(|own| {
            !own.descriptor().is_frozen_for_merge()
                && metadata.span().is_some()
                && metadata.executor.has_metadata_version_at_least(own.metadata_version())
        })
    }
}
