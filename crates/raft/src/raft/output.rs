//! The actions for the driver, and its reports.

use super::Raft;
use crate::message::Message;
use crate::progress::{Progress, ProgressState};
use crate::ready::{Leadership, Persist, Ready, Role};
use crate::storage::LogStorage;
use crate::types::{LogIndex, Time};

impl<S: LogStorage> Raft<S> {
    /// The next actions, or `None`. Call this after every input, or after several, until it returns `None`.
    ///
    /// `now` must be sampled after the last input was read, since it decides which reads are released.
    pub fn ready(&mut self, now: Time) -> Option<Ready> {
        self.observe(now);
        let mut reads = Vec::new();
        if self.role == Role::Leader {
            reads = self.serve_reads();
            self.replicate();
        } else {
            self.ask_leader();
        }
        let leadership = Leadership { term: self.hard.term, role: self.role, leader: self.leader };
        let changed = leadership != self.out.leadership;
        if !changed && reads.is_empty() && !self.has_output() {
            return None;
        }
        let persist = self.take_persist();
        let committed = self.log.take_committed(self.config.apply_bytes_max, self.all_have());
        reads.extend(self.reads.take_ready(self.log.applied()));
        self.out.leadership = leadership;
        let messages = std::mem::take(&mut self.out.now);
        let reads_dropped = self.reads.take_dropped();
        let snapshots_wanted = std::mem::take(&mut self.out.snapshots_wanted);
        if !changed
            && messages.is_empty()
            && persist.is_none()
            && committed.is_empty()
            && reads.is_empty()
            && reads_dropped.is_empty()
            && snapshots_wanted.is_empty()
        {
            // What has been collected must wait: for entries from the store, or for the confirmation of reads.
            return None;
        }
        let leadership = changed.then_some(leadership);
        Some(Ready { leadership, messages, persist, committed, reads, reads_dropped, snapshots_wanted })
    }

    /// A shortcut for a driver of many groups: the messages to send now, if everything is applied and [`Raft::ready`] would do
    /// nothing else. That is so after the heartbeats of an idle group.
    pub fn messages_if_idle(&mut self) -> Option<impl Iterator<Item = Message>> {
        let last = self.log.last_index();
        let needs_nothing = |peer: &Progress| match peer.state {
            ProgressState::Replicate => peer.matched == last && peer.commit_sent >= last && !peer.nudge,
            ProgressState::Probe { waiting } => waiting && !peer.nudge,
            ProgressState::SnapshotWanted | ProgressState::SnapshotSent { .. } => false,
        };
        let is_idle = self.log.applied() == last
            && self.out.leadership == Leadership { term: self.hard.term, role: self.role, leader: self.leader }
            && self.reads.len() == 0
            && self.transfer.is_none()
            && !self.retiring
            && !self.has_more_than_messages()
            && self.peers.iter().all(needs_nothing);
        is_idle.then(|| self.out.now.drain(..))
    }

    /// Whether there may be output; cheap, since idle groups are asked often.
    fn has_output(&self) -> bool {
        !self.out.now.is_empty() || self.has_more_than_messages()
    }

    fn has_more_than_messages(&self) -> bool {
        !self.out.after.is_empty()
            || !self.out.snapshots_wanted.is_empty()
            || self.hard != self.hard_handed
            || self.log.has_unhanded()
            || self.log.has_committed(self.config.apply_bytes_max)
            || self.reads.has_output()
    }

    fn take_persist(&mut self) -> Option<Persist> {
        let hard_state = (self.hard != self.hard_handed).then_some(self.hard);
        let (restart_log, entries) = self.log.take_unhanded();
        let nothing = hard_state.is_none() && restart_log.is_none() && entries.is_empty();
        if nothing && self.out.durable_number == self.out.number {
            // Nothing to wait for.
            self.out.now.append(&mut self.out.after);
            return None;
        }
        if nothing && self.out.after.is_empty() {
            return None;
        }
        self.out.number += 1;
        let number = self.out.number;
        if hard_state.is_some() {
            self.hard_handed = self.hard;
            self.hard_number = number;
        }
        self.log.wrote(number, restart_log.is_some());
        let messages = std::mem::take(&mut self.out.after);
        Some(Persist { number, snapshot: self.installing.take(), restart_log, hard_state, entries, messages })
    }

    /// The writes up to `number` are durable, and the driver has sent their messages.
    ///
    /// # Panics
    /// If there was no such write.
    pub fn persisted(&mut self, now: Time, number: u64) {
        assert!(number <= self.out.number, "write {number} was never asked for");
        self.observe(now);
        self.out.durable_number = self.out.durable_number.max(number);
        self.log.persisted(number);
        match self.role {
            Role::Leader => {
                self.maybe_commit();
                self.maybe_finish_any_transfer();
            }
            Role::Candidate => self.record_own_vote_if_durable(),
            Role::Follower | Role::PreCandidate => {}
        }
        self.evict();
    }

    /// All entries up to `index` are applied.
    ///
    /// # Panics
    /// If they were never handed out.
    pub fn applied(&mut self, index: LogIndex) {
        self.log.applied_to(index);
        self.configurations.prune(index);
        self.evict();
    }

    /// The driver knows from elsewhere that this entry is committed. So a group can be applied that has no leader any more. True if the
    /// commit index has advanced: the log has the entry, and this node is no leader, which counts for itself.
    pub fn learn_commit(&mut self, entry: crate::EntryId) -> bool {
        self.role != Role::Leader && self.term_at(entry.index) == Some(entry.term) && self.log.commit_to(entry.index)
    }

    /// Changes [`Config::log_cache_bytes_max`](crate::Config::log_cache_bytes_max), so that several groups can divide one budget.
    pub fn set_log_cache_bytes_max(&mut self, bytes_max: u64) {
        self.config.log_cache_bytes_max = bytes_max;
        self.evict();
    }

    /// No follower needs entries up to here from this node.
    fn all_have(&self) -> LogIndex {
        self.peers.iter().map(|p| p.matched).min().unwrap_or(self.log.last_index())
    }

    fn evict(&mut self) {
        self.log.evict(self.all_have(), self.config.log_cache_bytes_max);
    }
}
