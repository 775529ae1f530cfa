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
    /// The databases that were emptied after the engine snapshot was taken. The background scan of that snapshot still sees their old keys,
    /// so its counts for these databases are discarded.
    emptied: DatabaseSet,
    tally: KeyStats,
}

impl SizeCounter {
    /// Creates a counter that waits for the background scan `token` to count an engine snapshot. `unapplied` holds the changes in key
    /// counts and sizes from the writes that the leader has logged but the snapshot lacks.
    pub(super) fn new(token: Token, wanted: Arc<()>, unapplied: KeyStats) -> SizeCounter {
        SizeCounter { counting: Some((token, wanted)), emptied: DatabaseSet::NONE, tally: unapplied }
    }

    /// Adds the key counts and sizes that a background scan found in the engine snapshot. Does nothing unless `token` identifies the scan
    /// that this counter is waiting for.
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
