//! Decides which locks a transaction needs to read or change cluster metadata: users, settings, scripts, functions and search indexes.
//! Identifiers call the last three *code*.
//!
//! A metadata change involves every range. To prepare, it needs a lock on all keys, which ensures that no older transaction is still under
//! way. Once prepared, it locks only the metadata version, the keys that it uses, and the code that it removes or replaces. So a change
//! whose outcome stays unknown does not block unrelated commands.
//!
//! The drop of an index with very many documents would stop all writers for as long as it is staged. It never locks all keys: an older
//! transaction that has used the index comes before the drop, and conflicts with it if they share a document.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Change, Need, RemoteRanges, View, ViewError, Visitor};
use dstore_range::eval::{is_code_or_index_key, is_script_key};
use dstore_range::metadata_span;
use dstore_storage::Direction;
use dstore_storage::layout::library::{self, Table};
use dstore_storage::layout::tag;
use dstore_transaction::messages::{Part, WireLocks};
use dstore_transaction::{KeySet, Locks};

/// How much of the metadata range a transaction locks. Most metadata reads need no lock, because any range leader can validate them by
/// checking that the metadata version is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MetadataLockScope {
    Nothing,
    /// Only the scripts are locked. Storing a new script does not raise the metadata version, so it can proceed while a transaction that
    /// changes users, settings or indexes is still undecided.
    Scripts,
    All,
}

impl MetadataLockScope {
    /// Returns how much of the metadata range a transaction must lock after it has read `key` and found no record.
    fn for_absent_record(key: &[u8]) -> MetadataLockScope {
        match (is_code_or_index_key(key), is_script_key(key)) {
            (false, _) => MetadataLockScope::Nothing,
            (true, true) => MetadataLockScope::Scripts,
            (true, false) => MetadataLockScope::All,
        }
    }

    /// Returns the locks to take in the metadata range for a transaction that only reads metadata or adds new scripts.
    pub(super) fn required_locks(self, part: &Part) -> Locks {
        let writes = if part.changes.is_empty() { KeySet::default() } else { KeySet::scripts() };
        let reads = match self {
            MetadataLockScope::Nothing => writes.clone(),
            MetadataLockScope::Scripts => KeySet::scripts(),
            MetadataLockScope::All => metadata_span().into(),
        };
        Locks { reads, writes }
    }
}

/// Makes a metadata change lock all keys of one range while it prepares. Once prepared, it keeps only its existing locks, plus locks on the
/// metadata version and on `removed`: the scripts, functions and indexes that it removes or replaces.
///
/// With `unpaused`, the span of the range, it locks no other keys than its own and the span's first record. That lock ends at a split or
/// merge, which the change must not miss.
pub(super) fn add_metadata_change_locks(
    (locks, part): &mut (Locks, Part),
    removed: &KeySet,
    unpaused: Option<&Range<Bytes>>,
) {
    if let Some(Range { start, .. }) = unpaused {
        locks.reads.add_span(start, &[start, &[0][..]].concat());
    }
    let mut held = locks.clone();
    held.writes.join(removed);
    held.writes.join(&KeySet::metadata_version());
    part.held = Some(Box::new((&held).into()));
    if unpaused.is_none() {
        locks.writes = KeySet::everything();
    }
}

/// The locks that must be free for a part's Prepare: those that its evaluation has wanted, and those that it will hold.
pub(super) fn locks_needed_to_prepare(wanted: &Locks, part: &Part) -> WireLocks {
    part.held.as_deref().filter(|_| wanted.writes != KeySet::everything()).cloned().unwrap_or_else(|| wanted.into())
}

/// Whether all changes of the metadata among these remove indexes or their aliases.
pub(super) fn only_drops_indexes(changes: &[Change]) -> bool {
    changes
        .iter()
        .filter(|change| must_bump_metadata_version(change))
        .all(|change| matches!(change, Change::Sub { key, record: None } if library::catalog::name(key).is_some()))
}

/// The scripts, functions and indexes among an evaluation's metadata reads.
pub(super) fn used_script_and_index_keys(reads: &KeySet) -> KeySet {
    let mut code = KeySet::default();
    if !reads.is_empty() {
        for span in KeySet::code().spans() {
            code.join(&reads.within(span));
        }
    }
    code
}

/// Whether a change must raise the metadata version, so that all ranges see the change atomically. This is true of every metadata change
/// except storing or evicting individual scripts.
pub(super) fn must_bump_metadata_version(change: &Change) -> bool {
    let Change::Sub { key, record } = change else { return false };
    let flushes_scripts = || record.is_none() && *key == library::key(Table::Counts, b"");
    key.first() == Some(&tag::LIBRARY) && (!is_script_key(key) || flushes_scripts())
}

/// Returns the keys of the scripts, functions and search indexes that `changes` remove or replace. Every range must take part in such a
/// change, or it would keep using the old definitions.
pub(super) fn removed_script_and_index_keys(changes: &[Change], view: &dyn View) -> Result<KeySet, ViewError> {
    let mut removed = KeySet::default();
    for change in changes.iter().filter(|change| must_bump_metadata_version(change)) {
        let Change::Sub { key, record } = change else { continue };
        if is_script_key(key) {
            removed.join(&KeySet::scripts());
        } else if is_code_or_index_key(key) && (record.is_none() || view.get(key)?.is_some()) {
            removed.add_record(key);
        }
    }
    Ok(removed)
}

/// A view that watches what a transaction reads, to find out how much of the metadata range the transaction must lock.
pub(super) struct MetadataReadTracker<'a> {
    data: &'a dyn View,
    /// How much of the metadata range the transaction must lock for its reads so far. Checking the metadata version validates reads of
    /// existing records, so only scans and lookups that found nothing can need a lock.
    extent: Cell<MetadataLockScope>,
}

impl<'a> MetadataReadTracker<'a> {
    pub(super) fn new(data: &'a dyn View) -> MetadataReadTracker<'a> {
        MetadataReadTracker { data, extent: Cell::new(MetadataLockScope::Nothing) }
    }

    /// How much of the metadata range the transaction must lock.
    pub(super) fn lock_scope(&self) -> MetadataLockScope {
        self.extent.get()
    }
}

impl View for MetadataReadTracker<'_> {
    fn announce(&self, need: Need) {
        self.data.announce(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let found = self.data.get(key)?;
        if found.is_none() {
            self.extent.update(|extent| extent.max(MetadataLockScope::for_absent_record(key)));
        }
        Ok(found)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.data.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.data.remote()
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.extent.update(|extent| extent.max(MetadataLockScope::for_absent_record(span.start)));
        self.data.scan(span, direction, visit)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.data.key_count(db)
    }
}
