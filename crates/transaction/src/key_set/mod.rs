//! [`KeySet`]: keys that were read, changed or locked; and [`KeyBag`]: many such sets, to be searched at once.

mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_kv::Change;
use dstore_storage::WriteOp;
use dstore_storage::layout::library::{self, Table, catalog};
use dstore_storage::layout::{key, receipt, tag};

/// Maximum number of single keys.
const KEYS_MAX: usize = 10_000;
/// Maximum size of all single keys. The sets of a part must fit into its Prepare, and so into the smallest log entry.
const KEY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of single spans.
const SPANS_MAX: usize = 100;
/// Maximum number of spans that replace them. A widened summary has half as many, so that it covers others of similar sets.
const SUMMARY_SPANS_MAX: usize = 32;

/// Keys and spans. If there are too many, a *summary* replaces them: one span for each group of keys with a common prefix. So a set is always
/// small, never misses a key, and seldom has the keys of other applications.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    keys: BTreeSet<Bytes>,
    key_bytes: usize,
    spans: Vec<Range<Bytes>>,
    has_summary: bool,
}

impl KeySet {
    fn of_keys(keys: impl Iterator<Item = Bytes>) -> KeySet {
        let keys = BTreeSet::from_iter(keys);
        KeySet { key_bytes: keys.iter().map(Bytes::len).sum(), keys, ..KeySet::default() }
    }

    /// All user keys, scripts and functions.
    pub fn everything() -> KeySet {
        let all = Bytes::from_static(&[tag::USER])..Bytes::from_static(&[tag::LIBRARY + 1]);
        KeySet { spans: vec![all], ..KeySet::default() }
    }

    /// The records of all scripts, and the texts of functions.
    pub fn scripts() -> KeySet {
        (library::key(Table::Counts, b"")..library::key(Table::Libraries, b"")).into()
    }

    /// All scripts, functions and indexes.
    pub fn code() -> KeySet {
        let mut set = KeySet::default();
        set.add_span(&catalog::SPAN.start, &catalog::DICTIONARY_SPAN.end);
        set.add_span(&library::key(Table::Counts, b""), &library::key(Table::Settings, b""));
        set
    }

    /// Stands for the version of the metadata. Every change of the metadata locks it in all its ranges, so that two changes exclude each other.
    pub fn metadata_version() -> KeySet {
        let Range { start, end } = library::span(Table::UserChanges);
        (Bytes::from(start)..Bytes::from(end)).into()
    }

    /// The keys that these records belong to. It shares their bytes.
    pub(crate) fn of_records(records: &[Bytes]) -> KeySet {
        if records.len() <= KEYS_MAX {
            return KeySet::of_keys(records.iter().filter_map(|record| Some(record.slice_ref(name_of(record)?))));
        }
        let mut set = KeySet::default();
        records.iter().for_each(|record| set.add(record));
        set
    }

    /// The single keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &Bytes> + Clone {
        self.keys.iter()
    }

    /// The spans, in no order.
    pub fn spans(&self) -> &[Range<Bytes>] {
        &self.spans
    }

    /// Whether it has neither keys nor spans.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.spans.is_empty()
    }

    /// Adds the key that a record belongs to. Records that belong to no key are ignored.
    pub fn add(&mut self, data_key: &[u8]) {
        if let Some(head) = name_of(data_key) {
            self.add_record(head);
        }
    }

    /// Adds exactly this record, whatever it belongs to.
    pub fn add_record(&mut self, data_key: &[u8]) {
        if self.has_summary && self.spans.iter().any(|span| has_all_of(span, data_key)) {
            return;
        }
        if !self.keys.contains(data_key) {
            self.keys.insert(Bytes::copy_from_slice(data_key));
            self.key_bytes += data_key.len();
        }
        if self.keys.len() > KEYS_MAX || self.key_bytes > KEY_BYTES_MAX {
            self.summarize(SUMMARY_SPANS_MAX);
        }
    }

    /// Replaces all keys and spans by at most `spans_max` spans.
    #[cold]
    fn summarize(&mut self, spans_max: usize) {
        let keys = std::mem::take(&mut self.keys).into_iter().map(|key| key.clone()..behind(&key).into());
        self.spans = summary::group_by_prefix(self.spans.drain(..).chain(keys).collect(), spans_max);
        (self.key_bytes, self.has_summary) = (0, true);
    }

    /// If it has a summary, makes that cover all keys with its prefixes, as far as they are within `bounds`. The next evaluation of the same
    /// work then stays within these locks, even if some keys have come or gone.
    pub fn widen_summary(&mut self, bounds: &Range<Bytes>) {
        if self.has_summary {
            self.summarize(SUMMARY_SPANS_MAX / 2);
            for span in &mut self.spans {
                let wide = summary::span_of_common_prefix(span);
                *span = hull(span.clone(), wide.start.max(bounds.start.clone())..wide.end.min(bounds.end.clone()));
            }
        }
    }

    /// Removes the single keys, and returns a span that has them all.
    fn take_keys(&mut self) -> Option<Range<Bytes>> {
        let keys = std::mem::take(&mut self.keys);
        self.key_bytes = 0;
        Some(keys.first()?.clone()..behind(keys.last()?).into())
    }

    /// Adds the keys in a span.
    pub fn add_span(&mut self, start: &[u8], end: &[u8]) {
        if matches!(start, [tag::USER | tag::LIBRARY, ..]) {
            self.add_records(start, end);
        }
    }

    /// Adds exactly the records in a span, whatever they belong to.
    pub fn add_records(&mut self, start: &[u8], end: &[u8]) {
        if start >= end || self.covers_span(start, end) {
            return;
        }
        self.spans.push(Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end));
        if self.spans.len() > SPANS_MAX {
            self.spans = summary::group_by_prefix(std::mem::take(&mut self.spans), SUMMARY_SPANS_MAX);
            self.has_summary = true;
        }
    }

    /// Adds the keys that an operation changes.
    pub fn add_op(&mut self, op: &WriteOp) {
        match op {
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => self.add(key),
            WriteOp::DeleteRange { start, end } => self.add_span(start, end),
        }
    }

    /// Adds the keys that a scan over this span has read.
    pub fn add_scanned(&mut self, start: &[u8], end: &[u8]) {
        match name_of(start) {
            Some(head) if *end <= *behind(head) => self.add(head),
            _ => self.add_span(start, end),
        }
    }

    /// Adds the keys of a change.
    pub fn add_change(&mut self, change: &Change) {
        match change {
            Change::Key { key, .. } | Change::Sub { key, .. } => self.add(key),
            Change::Emptied { db } => {
                let span = db.map_or_else(key::user_span, key::db_span);
                self.add_span(&span.start, &span.end);
            }
        }
    }

    /// The part of it that lies in a span. The span must not be inverted.
    #[must_use]
    pub fn within(&self, span: &Range<Bytes>) -> KeySet {
        let mut part = KeySet::of_keys(self.keys.range(span.clone()).cloned());
        for Range { start, end } in &self.spans {
            part.add_records(start.max(&span.start), end.min(&span.end));
        }
        part.has_summary = self.has_summary && !part.is_empty();
        part
    }

    pub(crate) fn is_within(&self, span: &Range<Bytes>) -> bool {
        self.keys.first().into_iter().chain(self.keys.last()).all(|key| span.contains(key))
            && self.spans.iter().all(|own| span.start <= own.start && own.end <= span.end)
    }

    /// If it has spans, one span takes the place of all that it has. That covers the same keys however they are summarized.
    pub fn close_gaps(&mut self) {
        if !self.spans.is_empty() {
            let ends = self.take_keys();
            self.spans = Vec::from_iter(self.spans.drain(..).chain(ends).reduce(hull));
        }
    }

    /// True only if it has all keys of the other set.
    pub fn covers(&self, other: &KeySet) -> bool {
        other.keys.iter().all(|head| self.spans.iter().any(|span| has_all_of(span, head)) || self.keys.contains(head))
            && other.spans.iter().all(|span| self.covers_span(&span.start, &span.end))
    }

    fn covers_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.spans.iter().any(|span| span.start[..] <= *start && *end <= span.end[..])
    }

    /// Adds all keys of another set.
    pub fn join(&mut self, other: &KeySet) {
        other.keys.iter().for_each(|key| self.add(key));
        other.spans.iter().for_each(|span| self.add_span(&span.start, &span.end));
        self.has_summary |= other.has_summary;
    }

    /// Whether the set contains the key that a record belongs to.
    pub fn has(&self, data_key: &[u8]) -> bool {
        let Some(head) = name_of(data_key) else { return false };
        self.keys.contains(head) || self.spans.iter().any(|span| has_part_of(span, head))
    }

    /// If the set [has](KeySet::has) a record: a span around it that has only keys of the set, and all records of its own key.
    pub fn span_around(&self, data_key: &[u8]) -> Option<Range<Bytes>> {
        let head = name_of(data_key)?;
        let own = || Bytes::copy_from_slice(head)..behind(head).into();
        match self.spans.iter().find(|span| has_part_of(span, head)) {
            Some(span) => Some(hull(own(), span.clone())),
            None => self.keys.contains(head).then(own),
        }
    }

    /// Whether it has a key with records in this span.
    pub fn overlaps_span(&self, start: &[u8], end: &[u8]) -> bool {
        let from = name_of(start).unwrap_or(start);
        self.keys.range::<[u8], _>((Bound::Included(from), Bound::Excluded(end))).next().is_some()
            || self.spans.iter().any(|span| span.start[..] < *end && *start < span.end[..])
    }

    /// Whether the two sets have a key in common.
    pub fn meets(&self, other: &KeySet) -> bool {
        other.keys.iter().any(|key| self.has(key))
            || other.spans.iter().any(|span| self.overlaps_span(&span.start, &span.end))
    }

    /// Whether a change is to one of these keys.
    pub fn is_changed_by(&self, change: &Change) -> bool {
        match change {
            Change::Key { key, .. } | Change::Sub { key, .. } => self.has(key),
            Change::Emptied { db } => {
                let span = db.map_or_else(key::user_span, key::db_span);
                self.overlaps_span(&span.start, &span.end)
            }
        }
    }
}

impl From<Range<Bytes>> for KeySet {
    fn from(span: Range<Bytes>) -> KeySet {
        let mut set = KeySet::default();
        set.add_span(&span.start, &span.end);
        set
    }
}

/// The union of sets that come and go.
#[derive(Clone, Debug, Default)]
pub struct KeyBag {
    /// How many sets have each key.
    keys: BTreeMap<Bytes, usize>,
    spans: Vec<Range<Bytes>>,
}

impl KeyBag {
    /// Whether it has no key.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.spans.is_empty()
    }

    /// Adds a set.
    pub fn add(&mut self, set: &KeySet) {
        set.keys.iter().for_each(|head| *self.keys.entry(head.clone()).or_default() += 1);
        self.spans.extend_from_slice(&set.spans);
    }

    /// Removes a set.
    ///
    /// # Panics
    ///
    /// If it was not added.
    pub fn remove(&mut self, set: &KeySet) {
        for head in &set.keys {
            // Mostly no other set has the key, so one search is enough.
            if let (head, count @ 2..) = self.keys.remove_entry(head).expect("the set was added") {
                self.keys.insert(head, count - 1);
            }
        }
        for span in &set.spans {
            let at = self.spans.iter().position(|known| known == span).expect("the set was added");
            self.spans.swap_remove(at);
        }
    }

    /// Whether it has the key that a record belongs to.
    pub fn has(&self, data_key: &[u8]) -> bool {
        let has = |head| self.keys.contains_key(head) || self.spans.iter().any(|span| has_part_of(span, head));
        !self.is_empty() && name_of(data_key).is_some_and(has)
    }

    /// Whether it has a key with records in this span.
    pub fn overlaps_span(&self, start: &[u8], end: &[u8]) -> bool {
        let heads = || (Bound::Included(name_of(start).unwrap_or(start)), Bound::Excluded(end));
        !self.is_empty()
            && start < end
            && (self.keys.range::<[u8], _>(heads()).next().is_some()
                || self.spans.iter().any(|span| span.start[..] < *end && *start < span.end[..]))
    }

    /// Whether it has a key of this set.
    pub fn meets(&self, set: &KeySet) -> bool {
        set.keys.iter().any(|head| self.has(head))
            || set.spans.iter().any(|span| self.overlaps_span(&span.start, &span.end))
    }
}

fn hull(a: Range<Bytes>, b: Range<Bytes>) -> Range<Bytes> {
    a.start.min(b.start)..a.end.max(b.end)
}

/// Whether a span may hold records of the key with this head.
fn has_part_of(span: &Range<Bytes>, head: &[u8]) -> bool {
    (span.start[..] < *head || span.start.starts_with(head)) && *head < span.end[..]
}

/// Whether a span holds all records of the key with this head.
fn has_all_of(span: &Range<Bytes>, head: &[u8]) -> bool {
    span.start[..] <= *head && *head < span.end[..] && !span.end.starts_with(head)
}

/// The record that names a key, or the name of a receipt. None for internal records such as the count of scripts.
pub fn name_of(data_key: &[u8]) -> Option<&[u8]> {
    match data_key {
        [tag::LIBRARY, _, _, ..] => Some(data_key),
        [tag::USER, ..] => key::head(data_key).ok().or_else(|| receipt::is_name(data_key).then_some(data_key)),
        _ => receipt::name_of(data_key),
    }
}

/// The end of the key range that holds all records of the key with this head.
fn behind(head: &[u8]) -> Vec<u8> {
    key::prefix_successor(head).expect("it begins with a tag")
}

#[cfg(test)]
mod tests {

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
    fn long_keys_become_a_span_before_they_fill_a_log_entry() {
        let ops = Vec::from_iter((0..5_000).map(|number| put(key::encode(0, format!("{number:01000}").as_bytes()))));
        let set = of(&ops);
        assert!(set.keys().map(Bytes::len).sum::<usize>() <= KEY_BYTES_MAX);
        assert!(ops.iter().all(|op| set.has(op.key().unwrap())));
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
    fn a_receipt_is_locked_apart_from_its_key() {
        let [one, other] = [b"1", b"2"].map(|id| of(&[put(receipt::encode_key(0, b"k", id, b"ann"))]));
        let mut key = KeySet::default();
        key.add_scanned(&member(b"k"), &behind(&key::encode(0, b"k")));
        assert!(one.meets(&one) && !one.meets(&other) && !one.meets(&key) && !key.meets(&one));
        let [start, end] = [b"k", b"l"].map(|name| Bytes::from(key::encode_prefix(0, name)));
        assert_eq!(one.within(&(start..end)), one);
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
    fn a_bag_meets_the_spans_that_its_set_meets() {
        let (set, mut bag) = (KeySet::of_records(&[member(b"k").into()]), KeyBag::default());
        (0..2).for_each(|_| bag.add(&set));
        bag.remove(&set);
        let bounds = [b"j", b"k", b"l"].map(|name| [key::encode(0, name).to_vec(), member(name)]).concat();
        for (at, start) in bounds.iter().enumerate() {
            for (to, end) in bounds.iter().enumerate().skip(at + 1) {
                assert_eq!([bag.overlaps_span(start, end), set.overlaps_span(start, end)], [at <= 3 && to >= 3; 2]);
            }
        }
        bag.remove(&set);
        assert!(bag.is_empty());
    }

    fn numbered(prefix: &str, numbers: impl Iterator<Item = usize>) -> Vec<WriteOp> {
        numbers.map(|number| put(key::encode(0, format!("{prefix}{}", number * 7919 % 100_003).as_bytes()))).collect()
    }

    #[test]
    fn many_keys_become_spans_that_hold_them_all_but_not_the_keys_between_their_prefixes() {
        let function = put(library::key(Table::Functions, b"f"));
        let many = [vec![function], numbered("cache:", 0..2 * KEYS_MAX), numbered("user:", 0..KEYS_MAX)].concat();
        let mut set = of(&many);
        for _ in 0..2 {
            assert!(set.keys.len() <= KEYS_MAX && set.spans.len() <= SUMMARY_SPANS_MAX);
            assert!(many.iter().all(|op| set.has(op.key().unwrap())));
            assert!(["a", "job:1", "z"].iter().all(|name| !set.has(&key::encode(0, name.as_bytes()))));
            set.widen_summary(&KeySet::everything().spans[0]);
        }
    }

    #[test]
    fn a_widened_summary_covers_the_next_attempt_and_stays_within_its_range() {
        let bounds = Bytes::from(key::encode_prefix(0, b"cache:"))..Bytes::from(key::encode_prefix(0, b"cache:5"));
        let attempt = |first| of(&numbered("cache:", first..first + 35_000)).within(&bounds);
        let mut wanted = attempt(0);
        assert!(!wanted.covers(&attempt(500)));
        wanted.widen_summary(&bounds);
        assert!(wanted.covers(&attempt(500)) && wanted.is_within(&bounds));
    }
}
