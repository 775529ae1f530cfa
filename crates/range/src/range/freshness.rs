//! How fresh a replica's state is. The node uses this to decide whether its ACL users may be stale.

use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex};

use super::Range;
use crate::replica::contact::LeaderContact;

impl<E: Engine> Range<E> {
    /// If this node is the serving leader: the end of its lease, before which no other node can lead. The time may be in the past.
    pub fn lease_expiry(&self) -> Option<Time> {
        let raft = self.replica.raft();
        let until = self.serving_term().and_then(|_| raft.lease_until())?;
        let is_alone = !raft.configuration().is_joint() && raft.configuration().voters() == [raft.id()];
        Some(if is_alone { Time::FAR_FUTURE } else { until })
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
