//! [`UnverifiedKeys`]: the keys that have to be compared. They were written, or they differed, after their last comparison.

use std::io;
use std::path::Path;

use dstore_transfer::command::Key;

use crate::key_set::KeySet;
use crate::moves::SlotMigrations;

/// The keys that the import must compare between the source and the cluster in its next round. Before the cutover begins, the set collects
/// only keys whose hash slots have moved between source primaries.
pub(crate) struct UnverifiedKeys {
    pub(crate) keys: KeySet,
    /// Whether all keys must be compared.
    pub(crate) is_all: bool,
    /// The tracker of slot migrations; none unless the source is a Redis Cluster.
    pub(crate) moves: Option<SlotMigrations>,
    is_switching: bool,
}

impl UnverifiedKeys {
    pub(crate) fn new(directory: &Path, moves: Option<SlotMigrations>) -> anyhow::Result<UnverifiedKeys> {
        Ok(UnverifiedKeys { keys: KeySet::new(directory)?, is_all: false, moves, is_switching: false })
    }

    /// From now on, collects every written key.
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

    /// Notes a key that may differ.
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

    /// Whether the import should compare keys now, without waiting for the cutover. Returns true if all keys are unverified, or if the
    /// timer for migrated slots has expired; an expired timer is restarted.
    pub(crate) fn claim_key_comparison_if_due(&mut self) -> bool {
        self.moves.as_mut().is_some_and(SlotMigrations::claim_key_comparison_if_due) || self.is_all
    }
}
