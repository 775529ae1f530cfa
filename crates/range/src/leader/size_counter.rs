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
    /// Creates a counter whose totals are complete once the background job `token` has scanned an engine snapshot. It starts from
    /// `unapplied`: the effect on key counts and sizes of the logged writes that the snapshot lacks.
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

    /// Updates the key counts and sizes for a write just added to the Raft log.
    pub(super) fn add_delta(&mut self, delta: &KeyStatsDelta) {
        self.emptied = self.emptied | delta.emptied;
        self.tally.apply_delta(delta);
    }

    /// Returns the key counts and sizes of each database, or `None` while they are still being counted.
    pub(super) fn key_stats(&self) -> Option<&KeyStats> {
        self.counting.is_none().then_some(&self.tally)
    }
}
