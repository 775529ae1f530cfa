//! [`SizeCounter`]: counts the keys and bytes of a leader's data, including the writes that are not applied yet.
//!
//! A background thread counts a snapshot of the applied data once. The event loop adds the changes of each later command. So the
//! counts are exact, and cost nothing while no leader needs them.

use std::sync::Arc;

use dstore_kv::DatabaseSet;

use crate::job::Token;
use crate::tally::{KeyStats, KeyStatsDelta};

/// Key counts and sizes per database: a one-time scan of a snapshot, plus the deltas of all later writes.
#[derive(Debug)]
pub(super) struct SizeCounter {
    /// The token of the job that scans the snapshot, and a handle that cancels the job when dropped. None once the job is done.
    counting: Option<(Token, Arc<()>)>,
    /// The databases that were flushed after the snapshot. The job's counts for them are discarded.
    emptied: DatabaseSet,
    tally: KeyStats,
}

impl SizeCounter {
    /// Starts a count. `unapplied` is the delta of the writes that the leader has logged but the snapshot lacks.
    pub(super) fn new(token: Token, wanted: Arc<()>, unapplied: KeyStats) -> SizeCounter {
        SizeCounter { counting: Some((token, wanted)), emptied: DatabaseSet::NONE, tally: unapplied }
    }

    /// Adds the counts of the snapshot. Ignores them unless `token` is that of this counter's job.
    pub(super) fn add_snapshot_counts(&mut self, token: Token, mut frozen: KeyStats) {
        if self.counting.take_if(|(counting, _)| *counting == token).is_some() {
            frozen.clear_databases(self.emptied);
            self.tally.add(&frozen);
        }
    }

    /// Adds the delta of a newly logged write.
    pub(super) fn add_delta(&mut self, delta: &KeyStatsDelta) {
        self.emptied = self.emptied | delta.emptied;
        self.tally.apply_delta(delta);
    }

    /// The counts, or None while the snapshot is still being scanned.
    pub(super) fn key_stats(&self) -> Option<&KeyStats> {
        self.counting.is_none().then_some(&self.tally)
    }
}
