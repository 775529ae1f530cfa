//! [`Recorder`]: a view that records the [`ReadSet`] of work on another thread; and [`KeySet`]: keys that were read, changed or locked.
//!
//! Such work reads frozen data. Its result is valid if nothing in its read set has changed since.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_cache::{Cached, EngineWrites};
use dstore_kv::{Change, Meter, View, ViewError, Visitor};
use dstore_storage::layout::{Head, Stamp, key, tag};
use dstore_storage::{Direction, Engine, RangeId, WriteOp};

/// Maximum number of single keys.
const KEYS_MAX: usize = 10_000;
/// Maximum number of single spans.
const SPANS_MAX: usize = 100;

/// Keys and spans. If there are too many, a span that covers them all replaces them. So a set is always small, and never misses a key.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySet {
    keys: BTreeSet<Bytes>,
    spans: Vec<Range<Bytes>>,
}

impl KeySet {
    /// All user keys, scripts and functions.
    pub(crate) fn everything() -> KeySet {
        let all = Bytes::from_static(&[tag::USER])..Bytes::from_static(&[tag::LIBRARY + 1]);
        KeySet { keys: BTreeSet::new(), spans: vec![all] }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.spans.is_empty()
    }

    /// Adds the key that a record belongs to. Records that belong to no key are ignored.
    fn add(&mut self, data_key: &[u8]) {
        if let Some(head) = name_of(data_key) {
            self.add_record(head);
        }
    }

    fn add_record(&mut self, data_key: &[u8]) {
        if !self.keys.contains(data_key) {
            self.keys.insert(Bytes::copy_from_slice(data_key));
        }
        if self.keys.len() > KEYS_MAX
            && let (Some(first), Some(last)) = (self.keys.pop_first(), self.keys.pop_last())
        {
            self.keys.clear();
            self.add_records(&first, &behind(&last));
        }
    }

    fn add_span(&mut self, start: &[u8], end: &[u8]) {
        if matches!(start, [tag::USER | tag::LIBRARY, ..]) {
            self.add_records(start, end);
        }
    }

    fn add_records(&mut self, start: &[u8], end: &[u8]) {
        if start >= end {
            return;
        }
        self.spans.push(Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end));
        if self.spans.len() > SPANS_MAX {
            let all = self.spans.drain(..).reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
            self.spans.extend(all);
        }
    }

    /// Adds the keys that an operation changes.
    pub(crate) fn add_op(&mut self, op: &WriteOp) {
        match op {
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => self.add(key),
            WriteOp::DeleteRange { start, end } => self.add_span(start, end),
        }
    }

    /// Adds all keys of another set.
    pub(crate) fn join(&mut self, other: &KeySet) {
        other.keys.iter().for_each(|key| self.add(key));
        other.spans.iter().for_each(|span| self.add_span(&span.start, &span.end));
    }

    /// Whether the set contains the key that a record belongs to.
    fn has(&self, data_key: &[u8]) -> bool {
        let Some(head) = name_of(data_key) else { return false };
        self.keys.contains(head) || self.spans.iter().any(|span| span.start[..] < *behind(head) && *head < span.end[..])
    }

    fn meets_span(&self, start: &[u8], end: &[u8]) -> bool {
        let from = name_of(start).unwrap_or(start);
        self.keys.range::<[u8], _>((Bound::Included(from), Bound::Excluded(end))).next().is_some()
            || self.spans.iter().any(|span| span.start[..] < *end && *start < span.end[..])
    }

    /// Whether the two sets have a key in common.
    pub(crate) fn meets(&self, other: &KeySet) -> bool {
        other.keys.iter().any(|key| self.has(key))
            || other.spans.iter().any(|span| self.meets_span(&span.start, &span.end))
    }

    /// Whether a change is to one of these keys.
    pub(crate) fn is_changed_by(&self, change: &Change) -> bool {
        match change {
            Change::Key { key, .. } | Change::Sub { key, .. } => self.has(key),
            Change::Emptied { db } => {
                let span = db.map_or_else(key::user_span, key::db_span);
                self.meets_span(&span.start, &span.end)
            }
        }
    }
}

/// The record that names a key. None for internal records such as the count of scripts.
fn name_of(data_key: &[u8]) -> Option<&[u8]> {
    match data_key {
        [tag::LIBRARY, _, _, ..] => Some(data_key),
        _ => key::head(data_key).ok(),
    }
}

/// The end of the key range that holds all records of the key with this head.
fn behind(head: &[u8]) -> Vec<u8> {
    key::prefix_successor(head).expect("it begins with a tag")
}

/// How exactly reads are recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Granularity {
    /// Each record, present or absent, including those of this range itself; a scan up to where it stopped.
    Record(RangeId),
    /// Whole keys, as locks need them. A key is named by its head record, a script or function by its own. Keys expire as of this stamp.
    Key(Stamp),
}

/// What some work has read.
#[derive(Debug)]
pub(crate) struct ReadSet {
    keys: KeySet,
    /// The earliest deadline among the whole keys that were read and had not expired.
    first_deadline_ms: u64,
}

impl ReadSet {
    pub(crate) fn keys(&self) -> &KeySet {
        &self.keys
    }

    /// Whether work over the engine alone would read the same through its cache and write buffer.
    pub(crate) fn is_current(&self, engine: &Cached<impl Engine>, frozen_at: EngineWrites) -> bool {
        let KeySet { keys, spans } = &self.keys;
        engine.is_current(
            frozen_at,
            keys.iter().map(|key| &key[..]),
            spans.iter().map(|span| &span.start[..]..&span.end[..]),
        )
    }

    /// Whether the work would read the same at `now_ms`, after these keys have changed.
    pub(crate) fn is_valid(&self, changed: &KeySet, now_ms: u64) -> bool {
        now_ms < self.first_deadline_ms && !changed.meets(&self.keys)
    }
}

/// A view that records what is read through it.
pub(crate) struct Recorder<'a> {
    view: &'a dyn View,
    granularity: Granularity,
    read: RefCell<ReadSet>,
}

impl<'a> Recorder<'a> {
    pub(crate) fn new(view: &'a dyn View, granularity: Granularity) -> Recorder<'a> {
        let read = RefCell::new(ReadSet { keys: KeySet::default(), first_deadline_ms: u64::MAX });
        Recorder { view, granularity, read }
    }

    pub(crate) fn finish(self) -> ReadSet {
        self.read.into_inner()
    }

    /// Records the deadline of a key that was read, from its head record.
    fn note_deadline(&self, data_key: &[u8], record: &[u8]) {
        if let Granularity::Key(at) = self.granularity
            && key::is_head(data_key) == Ok(true)
            && let Ok(head) = Head::decode(record)
        {
            let deadlines = [head.expires_at_ms, head.members_expire_from_ms].into_iter().flatten();
            let mut read = self.read.borrow_mut();
            for deadline_ms in deadlines.filter(|deadline_ms| *deadline_ms > at.ms()) {
                read.first_deadline_ms = read.first_deadline_ms.min(deadline_ms);
            }
        }
    }
}

impl View for Recorder<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match self.granularity {
            Granularity::Record(_) => self.read.borrow_mut().keys.add_record(key),
            Granularity::Key(_) => self.read.borrow_mut().keys.add(key),
        }
        let found = self.view.get(key)?;
        if let Some(record) = &found {
            self.note_deadline(key, record);
        }
        Ok(found)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut stopped_at = None;
        self.view.scan(span.clone(), direction, &mut |key, value| {
            self.note_deadline(key, value);
            let flow = visit(key, value);
            stopped_at = flow.is_break().then(|| key.to_vec());
            flow
        })?;
        let keys = &mut self.read.borrow_mut().keys;
        match (self.granularity, stopped_at, direction) {
            (Granularity::Key(_), ..) => match name_of(span.start) {
                Some(head) if *span.end <= *behind(head) => keys.add(head),
                _ => keys.add_span(span.start, span.end),
            },
            (_, None, _) => keys.add_records(span.start, span.end),
            (_, Some(last), Direction::Forward) => keys.add_records(span.start, &[&last[..], &[0]].concat()),
            (_, Some(last), Direction::Backward) => keys.add_records(&last, span.end),
        }
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        if let Granularity::Record(range) = self.granularity {
            return dstore_kv::key_count(self, range, db);
        }
        let span = key::db_span(db);
        self.read.borrow_mut().keys.add_span(&span.start, &span.end);
        self.view.key_count(db)
    }

    fn meter(&self) -> Option<&Meter<'_>> {
        self.view.meter()
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::library::{self, Table};

    use super::*;

    fn put(data_key: impl Into<Bytes>) -> WriteOp {
        WriteOp::Put { key: data_key.into(), value: Bytes::new() }
    }

    fn of(ops: &[WriteOp]) -> KeySet {
        let mut set = KeySet::default();
        ops.iter().for_each(|op| set.add_op(op));
        set
    }

    fn member(name: &[u8]) -> Vec<u8> {
        [&key::encode(0, name)[..], b"member"].concat()
    }

    #[test]
    fn a_key_is_the_same_by_whichever_of_its_records() {
        let head = of(&[put(key::encode(0, b"k"))]);
        assert!(head.meets(&of(&[put(member(b"k"))])));
        assert!(of(&[put(member(b"k"))]).meets(&head));
        assert!(!head.meets(&of(&[put(key::encode(1, b"k"))])), "another database");
        assert!(!head.meets(&of(&[put(key::encode(0, b"k2"))])));
        assert!(of(&[put(vec![tag::RANGE_LOCAL, 1])]).is_empty(), "what the range notes for itself");
    }

    #[test]
    fn a_function_is_locked_like_a_key() {
        let [function, other] = [b"f", b"g"].map(|name| put(library::key(Table::Functions, name)));
        let set = of(std::slice::from_ref(&function));
        assert!(set.meets(&of(&[function])) && !set.meets(&of(&[other])));
        assert!(KeySet::everything().meets(&set));
        assert!(
            of(&[put(library::key(Table::Counts, b""))]).is_empty(),
            "or each new script would wait for the others"
        );
    }

    #[test]
    fn spans_meet_the_keys_in_them() {
        let span = key::db_span(3);
        let emptied = of(&[WriteOp::DeleteRange { start: span.start.into(), end: span.end.into() }]);
        let inside = of(&[put(key::encode(3, b"x"))]);
        assert!(emptied.meets(&inside) && inside.meets(&emptied));
        assert!(!emptied.meets(&of(&[put(key::encode(2, b"x"))])));
        assert!(inside.is_changed_by(&Change::Emptied { db: None }));
        assert!(!inside.is_changed_by(&Change::Emptied { db: Some(2) }));
        assert!(KeySet::everything().meets(&inside));
    }

    #[test]
    fn many_keys_become_a_span_that_holds_them_all() {
        let many: Vec<WriteOp> = (0..=KEYS_MAX).map(|n| put(key::encode(0, format!("k{n:06}").as_bytes()))).collect();
        let set = of(&many);
        assert!(set.keys.len() <= 1 && set.spans.len() == 1);
        assert!(many.iter().all(|op| set.meets(&of(std::slice::from_ref(op)))));
        assert!(!set.meets(&of(&[put(key::encode(0, b"l"))])));
    }
}
