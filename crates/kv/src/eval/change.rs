//! [`Change`]: a command's change to a key; and [`settle`], which turns changes into writes to the records of a range.
//!
//! Evaluation knows only keys. The range that owns a key keeps derived records: the entry in the expiry index, the key
//! count of the database, and the names of *orphans*, which are sub-records that no head refers to any more. All of
//! them follow from a change and the previous head, which evaluation has read anyway.
//!
//! ```text
//!  evaluate ──> changes ──settle──> effects on records ──> log entry
//! ```

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_resp::DatabaseCount;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::receipt::IndexRecord;
use dstore_storage::layout::{Stamp, chunk, collection, key, local, tag};
use dstore_storage::{Direction, RangeId, WriteOp};
use smallvec::SmallVec;

use crate::eval::databases::PerDatabase;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::view::View;

/// The changes of a command, in order.
pub type Changes = Vec<Change>;

/// One change to the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes or removes a key.
    Key {
        /// The data key of its head record.
        key: Bytes,
        /// The new head record; none if the key is removed.
        record: Option<Bytes>,
        /// The replaced head, expired or not.
        was: Option<Head>,
    },
    /// Writes or removes a sub-record of a key, in the generation that the key's head names; or a record about scripts, or a receipt.
    Sub {
        /// Its data key.
        key: Bytes,
        /// The new value; none if it is removed.
        record: Option<Bytes>,
    },
    /// Removes all keys of a database, or of all databases.
    Emptied {
        /// The database; none for all.
        db: Option<u8>,
    },
}

impl Change {
    /// The new value of the record; none if it is removed.
    pub fn record(&self) -> Option<&Bytes> {
        match self {
            Change::Key { record, .. } | Change::Sub { record, .. } => record.as_ref(),
            Change::Emptied { .. } => None,
        }
    }

    /// Size of key and record in bytes.
    pub fn bytes_len(&self) -> usize {
        match self {
            Change::Key { key, record, .. } | Change::Sub { key, record } => {
                key.len() + record.as_ref().map_or(0, Bytes::len)
            }
            Change::Emptied { .. } => 0,
        }
    }
}

/// The range that owns the changed keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The range whose expiry index, key counts and orphans are updated.
    pub range: RangeId,
    /// The data keys that it owns. Emptying a database removes only these.
    pub span: Range<Bytes>,
}

impl Owner {
    /// A range that owns all user data.
    pub fn of_everything(range: RangeId) -> Owner {
        let span = key::user_span();
        Owner { range, span: span.start.into()..span.end.into() }
    }

    /// Whether it owns a data key.
    pub fn has(&self, data_key: &[u8]) -> bool {
        self.span.start[..] <= *data_key && *data_key < self.span.end[..]
    }
}

/// Adds the writes for `changes` to `effects`, including the updates to the range's derived records, for an entry at
/// `stamp`. `view` is the data that the commands were evaluated over.
///
/// # Errors
/// If the view fails. What was added to `effects` is then invalid.
pub fn settle(
    changes: impl IntoIterator<Item = Change>,
    owner: &Owner,
    stamp: Stamp,
    view: &dyn View,
    effects: &mut Vec<WriteOp>,
) -> Result<(), ViewError> {
    let (databases, chunks_left) = (Databases::default(), CHUNKS_REMOVED_MAX);
    let mut settling = Settling { owner, stamp, view, effects, databases, chunks_left, changes_expiring: false };
    for change in changes {
        match change {
            Change::Key { key, record, was } => settling.key(key, record, was)?,
            Change::Sub { key, record } if key.first() == Some(&tag::RECEIPT) => settling.receipt(key, record)?,
            Change::Sub { key, record } => settling.sub(key, record),
            Change::Emptied { db: Some(db) } => settling.empty(db)?,
            Change::Emptied { db: None } => settling.empty_all()?,
        }
    }
    if settling.changes_expiring {
        settling.put_expiring()?;
    }
    if settling.databases.changed.is_empty() { Ok(()) } else { settling.put_counts() }
}

pub(crate) fn put_or_delete(key: Bytes, record: Option<Bytes>) -> WriteOp {
    match record {
        Some(value) => WriteOp::Put { key, value },
        None => WriteOp::Delete { key },
    }
}

struct Settling<'a> {
    owner: &'a Owner,
    stamp: Stamp,
    view: &'a dyn View,
    effects: &'a mut Vec<WriteOp>,
    databases: Databases,
    /// How many chunks may still be removed directly; see [`CHUNKS_REMOVED_MAX`].
    chunks_left: u32,
    /// Whether the number of keys with an expiry may have changed in any database.
    changes_expiring: bool,
}

impl Settling<'_> {
    fn key(&mut self, key: Bytes, record: Option<Bytes>, was: Option<Head>) -> Result<(), ViewError> {
        let is = record.as_deref().map(Head::decode).transpose().map_err(|error| ViewError::corrupt(&key, error))?;
        let range = self.owner.range;
        // A collection may have a second deadline: that of the member that expires next.
        let deadlines =
            |head: &Option<Head>| head.map_or([None; 2], |head| [head.expires_at_ms, head.members_expire_from_ms]);
        let (before, after) = (deadlines(&was), deadlines(&is));
        if before != after {
            if before[0].is_some() != after[0].is_some() {
                self.databases.get_or_insert(key[1]).expiring_added += if after[0].is_some() { 1 } else { -1 };
                self.changes_expiring = true;
            }
            let index_key = |deadline_ms: u64| local::expiry_key(range, deadline_ms, &key);
            let gone = before.into_iter().flatten().filter(|deadline_ms| !after.contains(&Some(*deadline_ms)));
            self.effects.extend(gone.map(|deadline_ms| WriteOp::Delete { key: index_key(deadline_ms) }));
            let new = after.into_iter().flatten().filter(|deadline_ms| !before.contains(&Some(*deadline_ms)));
            self.effects
                .extend(new.map(|deadline_ms| WriteOp::Put { key: index_key(deadline_ms), value: Bytes::new() }));
        }
        let sub_records = |head: &Option<Head>| head.and_then(|head| head.sub_records());
        if let Some(orphans) = sub_records(&was).filter(|orphans| sub_records(&is) != Some(*orphans)) {
            // Removing one chunk takes no more of the entry than naming it in the index.
            let chunks_max = self.chunks_left.max(1);
            let records = was.as_ref().and_then(chunks_removed_at_once).filter(|records| *records <= chunks_max);
            if let Some((records, chunked)) = records.zip(was.and_then(|head| head.chunked)) {
                self.chunks_left = self.chunks_left.saturating_sub(records);
                let chunks = (0..chunked.count()).map(|index| chunk::chunk_key(&key, orphans.number, index));
                let patches = (0..records - chunked.count()).map(|index| chunk::patch_key(&key, orphans.number, index));
                self.effects.extend(chunks.chain(patches).map(|key| WriteOp::Delete { key }));
            } else {
                let index_key = local::expiry_key(range, orphans_due_ms(self.stamp), &orphans.prefix(&key));
                self.effects.push(WriteOp::Put { key: index_key, value: Bytes::new() });
            }
        }
        self.databases.count(key[1], was.is_some(), is.is_some());
        self.effects.push(put_or_delete(key, record));
        Ok(())
    }

    fn sub(&mut self, key: Bytes, record: Option<Bytes>) {
        let has_garbage = key.last() == Some(&collection::DETACHED_TABLE)
            && record.is_some()
            && key::is_users(&key)
            && key::head(&key).is_ok_and(|head| collection::decode_detached(&key[head.len()..]).is_some());
        if has_garbage {
            let index_key = local::expiry_key(self.owner.range, orphans_due_ms(self.stamp), &key);
            self.effects.push(WriteOp::Put { key: index_key, value: Bytes::new() });
        }
        self.effects.push(put_or_delete(key, record));
    }

    /// Stores a receipt, and names it in the expiry index. Only the sweep removes receipts.
    #[inline(never)]
    fn receipt(&mut self, key: Bytes, record: Option<Bytes>) -> Result<(), ViewError> {
        let value = record.unwrap_or_default();
        let indexed = IndexRecord::of_receipt(&key, &value);
        let index_key = indexed.ok_or_else(|| ViewError::corrupt(&key, CorruptReason::Receipt))?.key(self.owner.range);
        self.effects.extend([WriteOp::Put { key, value }, WriteOp::Put { key: index_key, value: Bytes::new() }]);
        Ok(())
    }

    /// Removes a database in constant time. The sweep removes its records in the expiry index later.
    fn empty(&mut self, db: u8) -> Result<(), ViewError> {
        self.delete_owned(key::db_span(db))?;
        let key = local::count_key(self.owner.range, db);
        if self.view.get(&key)?.is_some() {
            self.effects.push(WriteOp::Delete { key });
        }
        self.databases.empty(Some(db));
        self.changes_expiring = true;
        Ok(())
    }

    fn empty_all(&mut self) -> Result<(), ViewError> {
        self.delete_owned(key::user_span())?;
        self.delete_span(local::count_span(self.owner.range))?;
        self.delete_span(local::key_expiry_span(self.owner.range))?;
        self.databases.empty(None);
        self.changes_expiring = true;
        Ok(())
    }

    /// Removes the part of a span that the range owns.
    fn delete_owned(&mut self, span: Range<Vec<u8>>) -> Result<(), ViewError> {
        let owned = &self.owner.span;
        let start = if span.start[..] < owned.start[..] { owned.start.to_vec() } else { span.start };
        let end = if span.end[..] > owned.end[..] { owned.end.to_vec() } else { span.end };
        self.delete_span(start..end)
    }

    /// Removes everything in a span. Skips an empty span, so that flushing an empty database repeatedly leaves no range
    /// tombstones in the engine.
    fn delete_span(&mut self, span: Range<Vec<u8>>) -> Result<(), ViewError> {
        if span.start >= span.end {
            return Ok(());
        }
        let mut is_empty = true;
        self.view.scan(&span.start..&span.end, Direction::Forward, &mut |_, _| {
            is_empty = false;
            ControlFlow::Break(())
        })?;
        if !is_empty {
            self.effects.push(WriteOp::DeleteRange { start: span.start.into(), end: span.end.into() });
        }
        Ok(())
    }

    /// Writes the numbers of keys with an expiry, if the range has counted them.
    fn put_expiring(&mut self) -> Result<(), ViewError> {
        let key = local::expiring_key(self.owner.range);
        let Some(before) = read_expiring(self.view, &key)? else { return Ok(()) };
        let mut after = if self.databases.all_emptied { PerDatabase::default() } else { before.clone() };
        for database in &self.databases.changed {
            let count = &mut after[database.db];
            *count = if database.emptied { 0 } else { *count }.saturating_add_signed(database.expiring_added);
        }
        if after != before {
            self.effects.push(WriteOp::Put { key, value: local::encode_counts(after.values()) });
        }
        Ok(())
    }

    /// Writes the key counts that have changed.
    fn put_counts(&mut self) -> Result<(), ViewError> {
        for database in self.databases.changed.iter().filter(|database| database.added != 0) {
            let key = local::count_key(self.owner.range, database.db);
            let count = self.databases.key_count(database.db, || read_count(self.view, &key))?;
            let record = (count != 0).then(|| local::encode_count(count));
            self.effects.push(put_or_delete(key, record));
        }
        Ok(())
    }
}

/// Changes to whole databases: which are emptied, and how their key counts change.
#[derive(Debug, Default)]
pub(crate) struct Databases {
    /// Usually only one.
    changed: SmallVec<[Database; 2]>,
    all_emptied: bool,
}

#[derive(Debug)]
struct Database {
    db: u8,
    emptied: bool,
    /// Keys added minus keys removed, since the database was emptied if it was.
    added: i64,
    /// The same for keys with an expiry.
    expiring_added: i64,
}

impl Databases {
    /// Counts a key that existed before if `was`, and exists now if `is`.
    pub(crate) fn count(&mut self, db: u8, was: bool, is: bool) {
        if was != is {
            self.get_or_insert(db).added += if is { 1 } else { -1 };
        }
    }

    /// Empties one database, or all.
    pub(crate) fn empty(&mut self, db: Option<u8>) {
        match db {
            Some(db) => {
                let database = self.get_or_insert(db);
                *database = Database { db, emptied: true, added: 0, expiring_added: 0 };
            }
            None => *self = Databases { changed: SmallVec::new(), all_emptied: true },
        }
    }

    fn get_or_insert(&mut self, db: u8) -> &mut Database {
        let found = self.changed.iter().position(|database| database.db == db);
        let at = found.unwrap_or_else(|| {
            self.changed.push(Database { db, emptied: self.all_emptied, added: 0, expiring_added: 0 });
            self.changed.len() - 1
        });
        &mut self.changed[at]
    }

    fn get(&self, db: u8) -> Option<&Database> {
        self.changed.iter().find(|database| database.db == db)
    }

    pub(crate) fn is_emptied(&self, db: u8) -> bool {
        self.get(db).map_or(self.all_emptied, |database| database.emptied)
    }

    /// The changes that empty databases.
    pub(crate) fn emptied(&self) -> impl Iterator<Item = Change> {
        let each = self.changed.iter().filter(|database| database.emptied && !self.all_emptied);
        let all = self.all_emptied.then_some(Change::Emptied { db: None });
        all.into_iter().chain(each.map(|database| Change::Emptied { db: Some(database.db) }))
    }

    /// The new key count of a database that had `before` keys.
    pub(crate) fn key_count(&self, db: u8, before: impl FnOnce() -> Result<u64, ViewError>) -> Result<u64, ViewError> {
        let count = if self.is_emptied(db) { 0 } else { before()? };
        let added = self.get(db).map_or(0, |database| database.added);
        let too_low = || ViewError::corrupt(&key::db_span(db).start, CorruptReason::CountTooLow { count });
        count.checked_add_signed(added).ok_or_else(too_low)
    }
}

/// Maximum chunks of a string that are removed in the same entry as its head. A longer string leaves its chunks to the sweep, so
/// that entries stay small.
const CHUNKS_REMOVED_AT_ONCE: u32 = 64;

/// Maximum chunks that a command removes in its own entry, for all its strings together.
const CHUNKS_REMOVED_MAX: u32 = 1_024;

/// The number of a value's chunks and possible patches, if there are few enough to be removed in the same entry as its head.
pub(crate) fn chunks_removed_at_once(head: &Head) -> Option<u32> {
    head.chunked
        .map(|chunked| chunked.count() << u8::from(chunked.is_patched()))
        .filter(|chunks| *chunks <= CHUNKS_REMOVED_AT_ONCE)
}

/// Orphans become due at multiples of this time, so that one sweep handles those of many writes.
const ORPHANS_DUE_MS: u64 = 100;

/// When the sweep removes orphans of an entry. Like all deadlines set in an entry, this is after its own time.
fn orphans_due_ms(stamp: Stamp) -> u64 {
    (stamp.ms() / ORPHANS_DUE_MS + 1) * ORPHANS_DUE_MS
}

/// The number of keys in a database of a range, including expired keys that are not removed yet.
///
/// # Errors
/// If the view fails.
pub fn key_count(view: &dyn View, range: RangeId, db: u8) -> Result<u64, ViewError> {
    read_count(view, &local::count_key(range, db))
}

/// The numbers of keys with an expiry in a range, including expired keys that are not removed yet. None until it has counted them.
///
/// # Errors
/// If the view fails.
pub fn expiring_counts(view: &dyn View, range: RangeId) -> Result<Option<PerDatabase>, ViewError> {
    read_expiring(view, &local::expiring_key(range))
}

fn read_expiring(view: &dyn View, key: &[u8]) -> Result<Option<PerDatabase>, ViewError> {
    let decode = |value: Bytes| match value.as_chunks() {
        (counts, []) if counts.len() <= DatabaseCount::MAX.get() => {
            Ok(counts.iter().copied().map(u64::from_be_bytes).collect())
        }
        _ => Err(ViewError::corrupt(key, CorruptReason::Count)),
    };
    view.get(key)?.map(decode).transpose()
}

/// Reads a key count; 0 if there is no record.
fn read_count(view: &dyn View, key: &[u8]) -> Result<u64, ViewError> {
    match view.get(key)? {
        None => Ok(0),
        Some(value) => local::decode_count(&value).ok_or_else(|| ViewError::corrupt(key, CorruptReason::Count)),
    }
}
