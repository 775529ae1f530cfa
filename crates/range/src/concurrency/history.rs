//! [`KeyChangeHistory`]: the keys that a leader has changed recently, for the validation of optimistic reads.
//!
//! Its memory is bounded, so it may report an unchanged key as changed, but never the reverse. A *batch* here is a cross-range
//! transaction that carries the requests of many clients.
//!
//! Where transactions are rare, the history *rests* while nothing uses it: it notes only the timestamp of the last write, and so reports
//! every key as changed until then.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::Id;
use dstore_transaction::{KeySet, name_of};

/// The history's memory limit: a few thousand keys. A transaction whose reads are older than the history must retry with locks.
const HISTORY_BYTES_MAX: usize = 256 << 10;

/// The latest changes of a range, in log order.
#[derive(Debug)]
pub(crate) struct KeyChangeHistory {
    /// The history has all changes after this timestamp.
    begins: Stamp,
    changes: VecDeque<KeyChange>,
    bytes: usize,
    /// The id of the cross-range transaction whose writes are being logged, if that transaction combines the requests of many clients.
    batch: Option<Arc<Id>>,
    /// How many more bytes of changes are recorded before the history rests, unless it is pinned. `None` if it never rests.
    bytes_until_rest: Option<usize>,
    /// Lets a background write validate its reads even after old entries are evicted from `changes`. It holds the write's read timestamp,
    /// and the keys of the evicted changes that are newer than that timestamp.
    pin: Option<(Stamp, KeySet)>,
}

/// The keys that have changed after some timestamp, indexed for repeated lookups.
#[derive(Debug, Default)]
pub(crate) struct ChangedKeys<'a> {
    heads: BTreeSet<&'a [u8]>,
    spans: KeySet,
}

/// A changed key, or a span if `end` is not empty. The bytes are copied, because sharing an operation's buffer would keep its value alive.
#[derive(Debug, PartialEq, Eq)]
struct KeyChange {
    stamp: Stamp,
    start: Box<[u8]>,
    end: Box<[u8]>,
    batch: Option<Arc<Id>>,
}

impl KeyChange {
    fn overlaps(&self, keys: &KeySet) -> bool {
        if self.end.is_empty() { keys.has(&self.start) } else { keys.overlaps_span(&self.start, &self.end) }
    }

    fn bytes(&self) -> usize {
        size_of::<KeyChange>() + self.start.len() + self.end.len()
    }
}

impl KeyChangeHistory {
    /// An empty history that records all changes after `begins`, the last timestamp of the log.
    pub(crate) fn new(begins: Stamp) -> KeyChangeHistory {
        KeyChangeHistory { begins, changes: VecDeque::new(), bytes: 0, batch: None, bytes_until_rest: None, pin: None }
    }

    /// The same for a history that rests once it has turned over without a call of [`KeyChangeHistory::wake`].
    pub(crate) fn resting_when_unused(begins: Stamp) -> KeyChangeHistory {
        KeyChangeHistory { bytes_until_rest: Some(HISTORY_BYTES_MAX), ..KeyChangeHistory::new(begins) }
    }

    /// Records the following changes, for as long as the history can hold the first of them.
    pub(super) fn wake(&mut self) {
        self.bytes_until_rest = self.bytes_until_rest.and(Some(HISTORY_BYTES_MAX));
    }

    /// Takes in the writes of the log entry with the timestamp `stamp`.
    #[inline]
    pub(super) fn record_writes(&mut self, stamp: Stamp, ops: &[WriteOp]) {
        if self.bytes_until_rest != Some(0) || self.pin.is_some() {
            ops.iter().for_each(|op| self.record_write(stamp, op));
        } else if !ops.is_empty() {
            self.begins = self.begins.max(stamp);
            if self.bytes > 0 {
                self.forget_changes();
            }
        }
    }

    #[cold]
    fn forget_changes(&mut self) {
        self.begins = std::mem::take(&mut self.changes).iter().map(|changed| changed.stamp).fold(self.begins, Ord::max);
        self.bytes = 0;
    }

    /// Starts remembering which keys change after `last`, the log's last timestamp, so that a background write can validate its reads. A
    /// summary of these keys is kept even if the history exceeds `HISTORY_BYTES_MAX`.
    pub(super) fn pin(&mut self, last: Stamp) {
        self.pin = Some((last, KeySet::default()));
    }

    pub(super) fn unpin(&mut self) {
        self.pin = None;
    }

    /// Tags the writes recorded from now on with `batch`, the id of a cross-range transaction shared by many clients. Transactions that
    /// have already seen these writes can then ignore them during validation. `None` ends the tagging.
    pub(super) fn attribute_writes_to_batch(&mut self, batch: Option<Id>) {
        self.batch = batch.map(Arc::new);
    }

    /// Records the key or span that `op` changes. `stamp` is the timestamp of the log entry that contains `op`.
    pub(super) fn record_write(&mut self, stamp: Stamp, op: &WriteOp) {
        let (start, end) = match op {
            WriteOp::DeleteRange { start, end } => (start[..].into(), end[..].into()),
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                let Some(head) = name_of(key) else { return };
                (head.into(), Box::default())
            }
        };
        let changed = KeyChange { stamp, start, end, batch: self.batch.clone() };
        if self.changes.back() != Some(&changed) {
            self.bytes += changed.bytes();
            self.bytes_until_rest = self.bytes_until_rest.map(|left| left.saturating_sub(changed.bytes()));
            self.changes.push_back(changed);
        }
        while self.bytes > HISTORY_BYTES_MAX
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.begins = self.begins.max(oldest.stamp);
            if let Some((_, older)) = self.pin.as_mut().filter(|(pinned, _)| oldest.stamp > *pinned) {
                if oldest.end.is_empty() {
                    older.add(&oldest.start)
                } else {
                    older.add_span(&oldest.start, &oldest.end)
                }
            }
        }
    }

    /// Whether the history proves that none of `keys` has changed after the timestamp `since`. Changes made by the cross-range batches
    /// listed in `after` are ignored.
    pub(super) fn is_unchanged(&self, keys: &KeySet, since: Stamp, after: &[Id]) -> bool {
        let older_are_unchanged = self.begins <= since
            || self.pin.as_ref().is_some_and(|(pinned, older)| *pinned <= since && !older.meets(keys));
        older_are_unchanged
            && !self.changes_after(since, |batch| after.contains(batch)).any(|changed| changed.overlaps(keys))
    }

    /// Returns a timestamp, at least `since`, after which none of these keys has changed. Ignores the writes of the cross-range
    /// transactions for which `is_known` returns true.
    pub(super) fn last_change_timestamp(&self, keys: &KeySet, since: Stamp, is_known: impl Fn(&Id) -> bool) -> Stamp {
        self.changes_after(since, is_known)
            .find(|changed| changed.overlaps(keys))
            .map_or(since.max(self.begins), |changed| changed.stamp)
    }

    /// Returns the keys that changed after `since`, ignoring the writes of the cross-range transactions in `after`. Returns `None` if the
    /// history does not reach back to `since`.
    pub(super) fn changed_keys(&self, since: Stamp, after: &[Id]) -> Option<ChangedKeys<'_>> {
        let mut keys = (self.begins <= since).then(ChangedKeys::default)?;
        for KeyChange { start, end, .. } in self.changes_after(since, |batch| after.contains(batch)) {
            if end.is_empty() { _ = keys.heads.insert(start) } else { keys.spans.add_span(start, end) }
        }
        Some(keys)
    }

    /// Returns the key changes after `since`, newest first. Skips the writes of the cross-range transactions for which `is_known` returns
    /// true.
    fn changes_after(&self, since: Stamp, is_known: impl Fn(&Id) -> bool) -> impl Iterator<Item = &KeyChange> {
        let later = self.changes.iter().rev().take_while(move |changed| changed.stamp > since);
        later.filter(move |changed| !changed.batch.as_deref().is_some_and(&is_known))
    }
}

impl ChangedKeys<'_> {
    /// Whether the Redis key that owns the storage key `data_key` has changed.
    pub(crate) fn contains(&self, data_key: &[u8]) -> bool {
        (!self.heads.is_empty() && name_of(data_key).is_some_and(|head| self.heads.contains(head)))
            || (!self.spans.is_empty() && self.spans.has(data_key))
    }

    /// Whether any of the changed keys may have records in `start..end`.
    pub(crate) fn overlaps_span(&self, start: &[u8], end: &[u8]) -> bool {
        let first = self.heads.range(name_of(start).unwrap_or(start)..).next();
        start < end && (first.is_some_and(|head| *head < end) || self.spans.overlaps_span(start, end))
    }
}
