//! [`Unverified`]: the keys that have to be compared. They were written, or they differed, after their last comparison.

use std::io;
use std::path::Path;

use dstore_transfer::command::Key;

use crate::key_set::KeySet;
use crate::moves::SlotMigrations;

/// The keys that the next round compares. Until the cutover begins, only the keys of moved slots are collected.
pub(crate) struct Unverified {
    pub(crate) keys: KeySet,
    /// Whether all keys must be compared.
    pub(crate) is_all: bool,
    /// The tracker of slot migrations; none unless the source is a Redis Cluster.
    pub(crate) moves: Option<SlotMigrations>,
    is_switching: bool,
}

impl Unverified {
    pub(crate) fn new(directory: &Path, moves: Option<SlotMigrations>) -> anyhow::Result<Unverified> {
        Ok(Unverified { keys: KeySet::new(directory)?, is_all: false, moves, is_switching: false })
    }

    /// From now on, collects every written key.
    pub(crate) fn begin_switch(&mut self) {
        self.is_switching = true;
    }

    pub(crate) fn is_switching(&self) -> bool {
        self.is_switching
    }

    pub(crate) fn has_moved(&self, key: &Key) -> bool {
        self.moves.as_ref().is_some_and(|moves| moves.has_moved(&key.name))
    }

    pub(crate) fn has_any_moved(&self) -> bool {
        self.moves.as_ref().is_some_and(|moves| !moves.moved().is_empty())
    }

    /// Notes a key that a primary has sent or written.
    pub(crate) fn note_written(&mut self, primary: usize, key: &Key) -> io::Result<()> {
        if let Some(moves) = &mut self.moves {
            moves.note(primary, &key.name);
        }
        self.add(key)
    }

    /// Notes a key that may differ.
    pub(crate) fn add(&mut self, key: &Key) -> io::Result<()> {
        if self.is_switching || self.has_moved(key) { self.keys.insert(key.clone()) } else { Ok(()) }
    }

    /// Marks all keys as unverified, after a round has failed and lost the keys that it had taken.
    pub(crate) fn forget(&mut self) {
        self.is_all = true;
        if let Some(moves) = &mut self.moves {
            moves.mark_suspect(moves.moved().clone());
        }
    }

    /// Whether a round of comparisons is due before the cutover.
    pub(crate) fn take_due(&mut self) -> bool {
        self.moves.as_mut().is_some_and(SlotMigrations::take_due) || self.is_all
    }
}
