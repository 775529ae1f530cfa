//! [`UnverifiedKeys`] collects the keys that the import must still compare between the source and the cluster. Such a key has been written
//! since it was last compared, or differed at that time.

use std::io;
use std::path::Path;

use dstore_transfer::command::Key;
use dstore_transfer::key_set::SpillingKeySet;

use crate::moves::SlotMigrations;

/// The keys that the import must still compare between the source and the cluster. Before the cutover begins, the set collects only keys
/// whose hash slots have moved between source primaries.
pub(crate) struct UnverifiedKeys {
    pub(crate) keys: SpillingKeySet,
    /// Whether the import must compare all keys between the source and the cluster, not only those in `keys`.
    pub(crate) is_all: bool,
    /// The tracker of slot migrations; none unless the source is a Redis Cluster.
    pub(crate) moves: Option<SlotMigrations>,
    is_switching: bool,
}

impl UnverifiedKeys {
    pub(crate) fn new(directory: &Path, moves: Option<SlotMigrations>) -> anyhow::Result<UnverifiedKeys> {
        Ok(UnverifiedKeys { keys: SpillingKeySet::new(directory)?, is_all: false, moves, is_switching: false })
    }

    /// Records that the cutover has begun. From now on, every key that the source writes is queued to be compared with the cluster's copy.
    pub(crate) fn begin_cutover(&mut self) {
        self.is_switching = true;
    }

    pub(crate) fn has_cutover_begun(&self) -> bool {
        self.is_switching
    }

    pub(crate) fn is_key_in_moved_slot(&self, key: &Key) -> bool {
        self.moves.as_ref().is_some_and(|moves| moves.is_key_in_moved_slot(&key.name))
    }

    pub(crate) fn has_moved_slots(&self) -> bool {
        self.moves.as_ref().is_some_and(|moves| !moves.moved_slots().is_empty())
    }

    /// Records that a source primary has sent this key in its RDB or replicated a write to it, so the key may need to be compared.
    pub(crate) fn record_key_write(&mut self, primary: usize, key: &Key) -> io::Result<()> {
        if let Some(moves) = &mut self.moves {
            moves.record_key_write(primary, &key.name);
        }
        self.add(key)
    }

    /// Queues a key to be compared between the source and the cluster. Before the cutover begins, ignores the key unless its hash slot has
    /// moved between source primaries.
    pub(crate) fn add(&mut self, key: &Key) -> io::Result<()> {
        if self.is_switching || self.is_key_in_moved_slot(key) { self.keys.insert(key.clone()) } else { Ok(()) }
    }

    /// Marks all keys as unverified, after a comparison has failed and lost its list of keys.
    pub(crate) fn mark_all_unverified(&mut self) {
        self.is_all = true;
        if let Some(moves) = &mut self.moves {
            moves.mark_slots_possibly_stale(moves.moved_slots().clone());
        }
    }

    /// Whether the import should compare keys with the source now, without waiting for the cutover. Returns true if a comparison of all
    /// keys is pending, or if the periodic check of migrated hash slots is due. In the second case, also schedules the next check.
    pub(crate) fn poll_key_comparison_due(&mut self) -> bool {
        self.moves.as_mut().is_some_and(SlotMigrations::poll_key_comparison_due) || self.is_all
    }
}
