//! [`DefinitionRemovals`] collects the removals of what is not a key: indexes, aliases, dictionaries, function libraries and users.

use std::collections::{BTreeMap, BTreeSet};

use dstore_storage::layout::Stamp;
use dstore_storage::layout::library::{self, Table, catalog};

/// The most names that are kept. Beyond this limit, the oldest removals are omitted.
const NAMES_MAX: usize = 100_000;
/// The number of recent timestamps whose deleted keys are summed up. Ranges are archived in turns, so the removal of an index may be read
/// seconds before or after the deletion of its documents.
const RECENT_STAMPS_MAX: usize = 1 << 16;
/// The common prefix of deleted keys is cut to this length.
const PREFIX_BYTES_MAX: usize = 128;

/// The definitions that one log entry or transaction has removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DefinitionRemoval {
    /// The timestamp of the removal.
    pub stamp: Stamp,
    /// The effective timestamp of the last log entry that has removed a definition.
    pub end: Stamp,
    /// The storage keys of the definitions.
    pub records: BTreeSet<Vec<u8>>,
    /// The keys of database 0 that were deleted together with an index, as by FT.DROPINDEX DD.
    pub documents: Option<DeletedKeys>,
}

/// Some keys that were deleted at the same timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedKeys {
    /// Their number.
    pub count: u64,
    /// What their names begin with.
    pub prefix: Vec<u8>,
    /// The effective timestamp of the last log entry that has deleted one.
    pub end: Stamp,
}

impl DefinitionRemoval {
    /// The effective timestamp of the last log entry that has removed a definition or a document.
    pub fn end_with_documents(&self) -> Stamp {
        self.documents.as_ref().map_or(self.end, |keys| keys.end.max(self.end))
    }

    /// Whether an index or an alias is among the definitions.
    pub fn has_index(&self) -> bool {
        self.records.iter().any(|key| catalog::name(key).is_some())
    }
}

/// Whether a record is an index, an alias or a dictionary. A flush of database 0 removes these.
pub(super) fn is_of_search(key: &[u8]) -> bool {
    catalog::name(key).or(catalog::dictionary_name(key)).is_some()
}

#[derive(Default)]
pub(super) struct DefinitionRemovals {
    removals: BTreeMap<Stamp, DefinitionRemoval>,
    names: usize,
    recent: BTreeMap<Stamp, DeletedKeys>,
    pub(super) omitted: u64,
}

impl DefinitionRemovals {
    /// Takes in a change of a metadata record. A record that is written again at the same timestamp was only replaced. `end` is
    /// the effective timestamp of the log entry.
    pub(super) fn add_change(&mut self, stamp: Stamp, end: Stamp, key: &[u8], is_removed: bool) {
        let is_in = |table| key.starts_with(&library::span(table).start);
        if !is_removed {
            self.names -= usize::from(self.removals.get_mut(&stamp).is_some_and(|it| it.records.remove(key)));
        } else if is_of_search(key) || is_in(Table::Libraries) || is_in(Table::Users) {
            let removal =
                self.removals.entry(stamp).or_insert_with(|| DefinitionRemoval { stamp, ..Default::default() });
            removal.end = removal.end.max(end);
            self.names += usize::from(removal.records.insert(key.to_vec()));
        }
        while self.names.max(self.removals.len()) > NAMES_MAX
            && let Some((_, oldest)) = self.removals.pop_first()
        {
            self.names -= oldest.records.len();
            self.omitted += 1;
        }
    }

    /// Takes in the deletion of a key of database 0.
    pub(super) fn add_deleted_key(&mut self, stamp: Stamp, end: Stamp, name: &[u8]) {
        let first = || DeletedKeys { count: 0, prefix: name[..name.len().min(PREFIX_BYTES_MAX)].to_vec(), end };
        let keys = self.recent.entry(stamp).or_insert_with(first);
        keys.count += 1;
        keys.end = keys.end.max(end);
        keys.prefix.truncate(keys.prefix.iter().zip(name).take_while(|(one, other)| one == other).count());
        self.keep_recent(RECENT_STAMPS_MAX);
    }

    /// Forgets the deletions of all but the latest timestamps, except those that belong to an index.
    fn keep_recent(&mut self, count: usize) {
        while self.recent.len() > count
            && let Some((stamp, keys)) = self.recent.pop_first()
        {
            if let Some(removal) = self.removals.get_mut(&stamp).filter(|removal| removal.has_index()) {
                removal.documents = Some(keys);
            }
        }
    }

    /// Returns the removals, without the definitions of search that went with a flush at one of `flushes`.
    pub(super) fn finish(mut self, flushes: impl Iterator<Item = Stamp>) -> impl Iterator<Item = DefinitionRemoval> {
        for stamp in flushes {
            if let Some(removal) = self.removals.get_mut(&stamp) {
                removal.records.retain(|key| !is_of_search(key));
            }
        }
        self.keep_recent(0);
        self.removals.into_values().filter(|removal| !removal.records.is_empty())
    }
}
