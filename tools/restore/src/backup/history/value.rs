//! [`KeyVersions`]: a key as it was before and after a log entry.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_backup::{KeyRecords, KeyState};
use dstore_kv::{Bounds, Direction, Layer, View, ViewError, Visitor, scan_through};
use dstore_storage::layout::Stamp;
use dstore_transfer::command::Key;
use dstore_transfer::listing::ListedValue;

use crate::offline_reader::OfflineReader;

/// The records of a key before and after the log entry that was applied last.
pub(super) struct KeyVersions<'a> {
    key: &'a Key,
    before: OfflineReader<RecordsView<'a>>,
    after: OfflineReader<RecordsView<'a>>,
}

/// Records, seen through a layer of changed ones if there is one.
struct RecordsView<'a> {
    below: &'a BTreeMap<Bytes, Bytes>,
    above: Option<&'a BTreeMap<Bytes, Option<Bytes>>>,
}

impl<'a> KeyVersions<'a> {
    pub(super) fn new(key: &'a Key, records: &'a KeyRecords) -> KeyVersions<'a> {
        // Commands run at this time, so that nothing counts as expired before the log removes it.
        let reader =
            |above| OfflineReader { view: RecordsView { below: records.current(), above }, at: Stamp::from_ms(1) };
        KeyVersions { key, before: reader(Some(records.replaced())), after: reader(None) }
    }

    pub(super) fn before(&self, state: &KeyState) -> ListedValue<'_> {
        ListedValue { past: &self.before, key: self.key, kind: state.head.kind }
    }

    pub(super) fn after(&self, state: &KeyState) -> ListedValue<'_> {
        ListedValue { past: &self.after, key: self.key, kind: state.head.kind }
    }
}

impl Layer for RecordsView<'_> {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let mut records = self.above?.range::<[u8], _>(bounds);
        let (key, record) = if direction == Direction::Forward { records.next() } else { records.next_back() }?;
        Some((key, record.as_ref()))
    }

    fn hides(&self, _: &[u8]) -> bool {
        false
    }
}

impl View for RecordsView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.above.and_then(|above| above.get(key)).map_or_else(|| self.below.get(key).cloned(), Clone::clone))
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let bounds = (Bound::Included(span.start), Bound::Excluded(span.end));
        scan_through(self, span, direction, visit, |visit| {
            let mut records = self.below.range::<[u8], _>(bounds);
            let next = || if direction == Direction::Forward { records.next() } else { records.next_back() };
            _ = std::iter::from_fn(next).try_for_each(|(key, value)| visit(key, value));
            Ok(())
        })
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Ok(1)
    }
}
