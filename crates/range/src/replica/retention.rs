//! [`LogRetention`]: decides how far a range's Raft log may be truncated.
//!
//! A replica needs an entry until the applied data is durable, because a restart replays it. Regular engine flushes bound that need.
//! Lagging members need entries too, so the leader tells all members which entries no member needs any more. It waits longer for a slow
//! member than for an absent one, but not forever: a member that returns later gets a snapshot, see `snapshot.rs`.
//!
//! The age of an entry is counted in engine flushes, which the node starts whenever the log has grown by a certain size or disk space is
//! low. Each flush ages the entries of every range, even an idle one. The reason is that all ranges share the log's files, which are
//! deleted oldest first: one old entry would keep every later file on disk.
//!
//! An archive's position does not age. The node decides how long it holds, by the size of the whole log.

use std::collections::VecDeque;
use std::time::Duration;

use dstore_raft::{ProgressState, Status, Time};
use dstore_storage::LogIndex;

/// After this many flushes of the storage engine, a replica may drop an already flushed Raft log entry without the leader's permission.
pub const LOG_RETENTION_FLUSHES_MAX: usize = 52;

/// A replica that was silent for this long counts as absent, so less log is kept for it.
const PEER_SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the leader keeps log entries for an unresponsive member, counted in flushes of the storage engine. The delay gives the member
/// time to restart.
const FLUSHES_KEPT_FOR_ABSENT_PEER: usize = 2;

/// How long the leader keeps log entries for a member that responds but lags, counted in flushes of the storage engine.
const FLUSHES_KEPT_FOR_LAGGING_PEER: usize = 10;

/// While a member receives a snapshot, the leader keeps the entries after the snapshot for this many engine flushes, if disk space is
/// ample. Without those entries, the member would need one snapshot after another under a steady write load.
const FLUSHES_KEPT_FOR_SNAPSHOT: usize = 50;

/// How long a replica keeps log entries for a running backup of several ranges, counted in flushes of the storage engine. Such a backup
/// lags, because it copies the logs only up to a position that is consistent across the ranges.
const FLUSHES_KEPT_FOR_BACKUP: usize = 3;

/// Decides how far a range's log may be truncated.
#[derive(Debug, Default)]
pub(crate) struct LogRetention {
    /// The log index up to which no member needs entries any more, as reported by a leader.
    unneeded: LogIndex,
    /// The applied index that each recent engine flush made durable, oldest first. The indexes never decrease.
    flushed: VecDeque<LogIndex>,
    /// Whether a backup was reading this node's logs at the last flush.
    is_archived: bool,
    /// The last entry that all archives have; none if the node keeps its log for no archive.
    archived: Option<LogIndex>,
}

impl LogRetention {
    pub(crate) fn record_engine_flush(&mut self, index: LogIndex) {
        self.flushed.push_back(index.max(self.durable_index_flushes_ago(1)));
        if self.flushed.len() > LOG_RETENTION_FLUSHES_MAX {
            self.flushed.pop_front();
        }
    }

    pub(crate) fn set_log_archiving_active(&mut self, is_archived: bool) {
        self.is_archived = is_archived;
    }

    pub(crate) fn set_archived_index(&mut self, index: Option<LogIndex>) {
        self.archived = index;
    }

    /// Lowers the index of a truncation to the last entry that all archives have.
    pub(crate) fn limit_to_archived(&self, index: LogIndex) -> LogIndex {
        self.archived.map_or(index, |archived| index.min(archived))
    }

    /// On the leader, returns the index up to which the Raft log may be truncated. The leader keeps the entries that a member still lacks,
    /// unless that member has fallen too far behind.
    pub(crate) fn truncatable_index(&self, now: Time, status: &Status, has_room: bool) -> LogIndex {
        let needed_from = status.peers.iter().map(|peer| {
            let (has, flushes) = match peer.state {
                _ if now.since(peer.heard_at) > PEER_SILENCE_TIMEOUT => (peer.matched, FLUSHES_KEPT_FOR_ABSENT_PEER),
                ProgressState::SnapshotSent { last } if has_room => (last, FLUSHES_KEPT_FOR_SNAPSHOT),
                _ => (peer.matched, FLUSHES_KEPT_FOR_LAGGING_PEER),
            };
            has.max(self.durable_index_flushes_ago(flushes))
        });
        needed_from.fold(status.durable, LogIndex::min)
    }

    pub(crate) fn set_truncatable_index(&mut self, index: LogIndex) {
        self.unneeded = self.unneeded.max(index);
    }

    /// The applied index that this node's latest engine flush made durable.
    pub(crate) fn persisted_index(&self) -> LogIndex {
        self.durable_index_flushes_ago(1)
    }

    /// The highest log index that this replica no longer has to keep for other members or for a backup.
    pub(crate) fn last_unneeded_log_index(&self) -> LogIndex {
        let released = self.unneeded.max(self.durable_index_flushes_ago(LOG_RETENTION_FLUSHES_MAX));
        if self.is_archived { released.min(self.durable_index_flushes_ago(FLUSHES_KEPT_FOR_BACKUP)) } else { released }
    }

    /// The log index up to which the data was on disk `flushes` engine flushes ago, where 1 is the latest flush. Returns 0 if fewer flushes
    /// are recorded.
    fn durable_index_flushes_ago(&self, flushes: usize) -> LogIndex {
        let at = self.flushed.len().checked_sub(flushes);
        at.and_then(|at| self.flushed.get(at)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_counts_for_a_range_that_had_nothing_new() {
        let mut retention = LogRetention::default();
        for index in [3, 5, 9, 9, 9] {
            retention.record_engine_flush(LogIndex(index));
        }
        let ago = |flushes| retention.durable_index_flushes_ago(flushes).0;
        assert_eq!([ago(1), ago(2), ago(3), ago(4), ago(5), ago(6)], [9, 9, 9, 5, 3, 0]);
    }

    #[test]
    fn a_backup_keeps_the_log_of_two_more_flushes() {
        let mut retention = LogRetention::default();
        (1..=9).for_each(|index| retention.record_engine_flush(LogIndex(index)));
        retention.set_truncatable_index(LogIndex(9));
        retention.set_log_archiving_active(true);
        assert_eq!(retention.last_unneeded_log_index(), LogIndex(7));
        retention.set_log_archiving_active(false);
        assert_eq!(retention.last_unneeded_log_index(), LogIndex(9));
    }

    #[test]
    fn the_flush_history_is_bounded() {
        let mut retention = LogRetention::default();
        (1..1000).for_each(|index| retention.record_engine_flush(LogIndex(index)));
        assert_eq!(retention.flushed.len(), LOG_RETENTION_FLUSHES_MAX);
        assert_eq!(
            retention.durable_index_flushes_ago(LOG_RETENTION_FLUSHES_MAX),
            LogIndex(1000 - LOG_RETENTION_FLUSHES_MAX as u64)
        );
    }
}
