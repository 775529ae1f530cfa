//! [`History`]: the keys that a leader has changed lately. It tells whether a draft over an older state is still current.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;

use crate::key_set::{KeySet, name_of};
use crate::messages::Id;

/// Memory for the changes: some thousand keys. A draft that is older runs again, under holds.
const BYTES_MAX: usize = 256 << 10;

/// The latest changes of a range, in log order.
#[derive(Debug)]
pub struct History {
    /// It has all changes behind this stamp.
    begins: Stamp,
    changes: VecDeque<Changed>,
    bytes: usize,
    /// The batch whose Finish makes the current changes.
    batch: Option<Arc<Id>>,
}

/// The keys that have changed behind some stamp, for many searches.
#[derive(Debug, Default)]
pub struct ChangedKeys<'a> {
    heads: BTreeSet<&'a [u8]>,
    spans: KeySet,
}

/// A key, or a span if it has an end. The bytes are copies: those of an operation would keep its value alive.
#[derive(Debug, PartialEq, Eq)]
struct Changed {
    stamp: Stamp,
    start: Box<[u8]>,
    end: Box<[u8]>,
    batch: Option<Arc<Id>>,
}

impl Changed {
    fn bytes(&self) -> usize {
        size_of::<Changed>() + self.start.len() + self.end.len()
    }
}

impl History {
    /// Begins behind the last stamp of the log.
    pub fn new(begins: Stamp) -> History {
        History { begins, changes: VecDeque::new(), bytes: 0, batch: None }
    }

    /// Names the batch that the next operations finish, or ends that.
    pub fn set_batch(&mut self, batch: Option<Id>) {
        self.batch = batch.map(Arc::new);
    }

    /// Records an operation of the entry with this stamp.
    pub fn note(&mut self, stamp: Stamp, op: &WriteOp) {
        let (start, end) = match op {
            WriteOp::DeleteRange { start, end } => (start[..].into(), end[..].into()),
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                let Some(head) = name_of(key) else { return };
                (head.into(), Box::default())
            }
        };
        let changed = Changed { stamp, start, end, batch: self.batch.clone() };
        if self.changes.back() != Some(&changed) {
            self.bytes += changed.bytes();
            self.changes.push_back(changed);
        }
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.begins = oldest.stamp;
        }
    }

    /// Whether these keys are certainly as they were in the state with the stamp `since`, but for the changes of the batches `after`.
    pub fn is_unchanged(&self, keys: &KeySet, since: Stamp, after: &[Id]) -> bool {
        self.changed_at(keys, since, |batch| after.contains(batch)) <= since
    }

    /// A stamp behind which none of these keys has changed, other than by batches that are known. It looks no further back than `since`.
    pub fn changed_at(&self, keys: &KeySet, since: Stamp, is_known: impl Fn(&Id) -> bool) -> Stamp {
        let is_meant = |Changed { start, end, .. }: &&Changed| {
            if end.is_empty() { keys.has(start) } else { keys.meets_span(start, end) }
        };
        self.behind(since, is_known).find(is_meant).map_or(since.max(self.begins), |changed| changed.stamp)
    }

    /// The keys that have changed behind `since`, other than by the batches `after`. None if that is too long ago.
    pub fn changed_keys(&self, since: Stamp, after: &[Id]) -> Option<ChangedKeys<'_>> {
        let mut keys = (self.begins <= since).then(ChangedKeys::default)?;
        for Changed { start, end, .. } in self.behind(since, |batch| after.contains(batch)) {
            if end.is_empty() { _ = keys.heads.insert(start) } else { keys.spans.add_span(start, end) }
        }
        Some(keys)
    }

    /// The latest first.
    fn behind(&self, since: Stamp, is_known: impl Fn(&Id) -> bool) -> impl Iterator<Item = &Changed> {
        let later = self.changes.iter().rev().take_while(move |changed| changed.stamp > since);
        later.filter(move |changed| !changed.batch.as_deref().is_some_and(&is_known))
    }
}

impl ChangedKeys<'_> {
    /// Whether the key that a record belongs to has changed.
    pub fn has(&self, data_key: &[u8]) -> bool {
        (!self.heads.is_empty() && name_of(data_key).is_some_and(|head| self.heads.contains(head)))
            || (!self.spans.is_empty() && self.spans.has(data_key))
    }

    /// Whether a key with records in this span has changed.
    pub fn meets_span(&self, start: &[u8], end: &[u8]) -> bool {
        let first = self.heads.range(name_of(start).unwrap_or(start)..).next();
        start < end && (first.is_some_and(|head| *head < end) || self.spans.meets_span(start, end))
    }
}
