//! [`MergedFeeds`]: shows a draft the feeds of all ranges as if one range had them.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{Change, Direction, View, ViewError, Visitor};
use dstore_resp::CommandId;
use dstore_storage::RangeId;
use dstore_storage::layout::feed::{self, Feed};
use dstore_storage::layout::tag;
use dstore_transaction::FeedRead;
use dstore_wire::Work;

use super::evaluate::{Source, Sources};
use crate::format::feeds::{LocalFeeds, covers, span_of};

/// The merge reads so many changes of a range at a time, or fewer with so many bytes.
const AHEAD_MAX: usize = 64;
const AHEAD_BYTES_MAX: usize = 16 << 10;

/// See the [module](self).
pub(super) struct MergedFeeds<'a> {
    data: &'a dyn View,
    sources: &'a [Source],
    /// The cursor, if the work only follows a feed. It is not validated, so it sees changes only as far as they are complete.
    cursor: Option<u64>,
    /// The data prefixes that were looked up. The position of one is the id of its merged feed.
    prefixes: RefCell<Vec<Bytes>>,
    #[cfg(feature = "planted")]
    planted: Option<dstore_wire::Planted>,
}

/// The changes of one range during a merge.
struct Input {
    range: RangeId,
    id: u64,
    ahead: VecDeque<(u64, Bytes)>,
    unread: Range<u64>,
}

impl Input {
    /// The version of the next change.
    fn peek(&mut self, view: &dyn View) -> Result<Option<u64>, ViewError> {
        if self.ahead.is_empty() {
            let (versions, mut bytes) = (std::mem::take(&mut self.unread), 0);
            LocalFeeds { view, range: self.range }.changes(self.id, versions.clone(), &mut |key, record| {
                let Some(version) = feed::version_of(key) else { return ControlFlow::Continue(()) };
                let is_full = self.ahead.len() >= AHEAD_MAX || bytes >= AHEAD_BYTES_MAX;
                // After a merge, one range has changes with equal versions.
                if is_full && self.ahead.back().is_some_and(|(last, _)| *last < version) {
                    self.unread = version..versions.end;
                    return ControlFlow::Break(());
                }
                self.ahead.push_back((version, Bytes::copy_from_slice(record)));
                bytes += record.len();
                ControlFlow::Continue(())
            })?;
        }
        Ok(self.ahead.front().map(|(version, _)| *version))
    }
}

impl<'a> MergedFeeds<'a> {
    pub(super) fn new(data: &'a dyn View, sources: &'a Sources, work: &Work) -> MergedFeeds<'a> {
        let cursor = match work {
            Work::One(command) if command.spec.id == CommandId::KvWatch => dstore_kv::feed_cursor(&command.args),
            Work::One(_) | Work::Block { .. } | Work::Watch { .. } => None,
        };
        MergedFeeds {
            data,
            sources: &sources.all,
            cursor,
            prefixes: RefCell::default(),
            #[cfg(feature = "planted")]
            planted: sources.planted,
        }
    }

    /// What the work has read, if it only follows a feed.
    pub(super) fn followed(&self) -> Option<FeedRead> {
        let (cursor, prefix) = (self.cursor?, self.prefixes.borrow().first()?.clone());
        let ranges = self.covered(&prefix).map(|source| (source.range, source.applied)).collect();
        Some(FeedRead { complete_to: self.complete_to(&prefix), prefix, cursor, ranges })
    }

    /// The data keys of all prefixes that were looked up. They count as read.
    pub(super) fn spans(&self) -> Vec<Range<Bytes>> {
        self.prefixes.borrow().iter().map(span_of).collect()
    }

    fn covered(&self, prefix: &Bytes) -> impl Iterator<Item = &Source> {
        self.sources.iter().filter(|source| covers(prefix, source.ownership.span()))
    }

    /// No change up to this version is missing at this node, or can still appear.
    fn complete_to(&self, prefix: &Bytes) -> u64 {
        let each = self.covered(prefix).map(|source| {
            let prepared = source.ownership.first_prepared_change(span_of(prefix));
            source.applied.as_u64().min(prepared.map_or(u64::MAX, |version| version - 1))
        });
        if dstore_wire::planted!(self, CursorPassesSlowRange) { each.max() } else { each.min() }.unwrap_or(0)
    }

    /// The feed of a prefix in each of its ranges; none if one of them lacks it.
    fn shares(&self, prefix: &Bytes) -> Result<Option<Vec<(RangeId, Feed)>>, ViewError> {
        let share =
            |&Source { range, .. }| Ok(LocalFeeds { view: self.data, range }.feed(prefix)?.map(|feed| (range, feed)));
        self.covered(prefix).map(share).collect()
    }

    fn scan_feeds(&self, span: Range<&[u8]>, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut all = BTreeMap::new();
        for &Source { range, .. } in self.sources {
            LocalFeeds { view: self.data, range }.scan(span.clone(), Direction::Forward, &mut |key, record| {
                all.insert(key.to_vec(), record.to_vec());
                ControlFlow::Continue(())
            })?;
        }
        _ = all.iter().try_for_each(|(key, record)| visit(key, record));
        Ok(())
    }

    fn scan_changes(&self, id: u64, first: u64, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        // A feed that this work has created has no changes yet.
        let Some(prefix) = self.prefixes.borrow().get(id as usize).cloned() else { return Ok(()) };
        let end = if self.cursor.is_some() { self.complete_to(&prefix) + 1 } else { u64::MAX };
        let input = |(range, Feed { id, .. })| Input { range, id, ahead: VecDeque::new(), unread: first..end };
        let mut inputs: Vec<Input> = self.shares(&prefix)?.into_iter().flatten().map(input).collect();
        for range in self.covered(&prefix).filter_map(|source| source.ownership.shape().inherited()) {
            inputs.extend(LocalFeeds { view: self.data, range }.feed(&prefix)?.map(|feed| input((range, feed))));
        }
        loop {
            let mut version = u64::MAX;
            for input in &mut inputs {
                version = version.min(input.peek(self.data)?.unwrap_or(u64::MAX));
            }
            let mut equal = Vec::new();
            for input in &mut inputs {
                equal.extend(std::iter::from_fn(|| input.ahead.pop_front_if(|(at, _)| *at == version)));
            }
            // Every range has the same record of a flush, and a parent keeps the changes that its child has copied.
            equal.sort_unstable();
            equal.dedup();
            let mut numbered = equal.iter().zip((0..equal.len() as u32).rev());
            let flow = numbered.try_for_each(|((_, record), more)| visit(&feed::merged_key(id, version, more), record));
            if equal.is_empty() || flow.is_break() {
                return Ok(());
            }
        }
    }
}

impl View for MergedFeeds<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if key.first() != Some(&tag::FEED) {
            return self.data.get(key);
        }
        let (prefix, mut prefixes) = (Bytes::copy_from_slice(feed::prefix_of(key)), self.prefixes.borrow_mut());
        let (shares, all) = (self.shares(&prefix)?, Feed { id: prefixes.len() as u64, from: 0, asked_ms: u64::MAX });
        prefixes.push(prefix);
        let join = |all: Feed, (_, one): (_, Feed)| Feed {
            from: all.from.max(one.from),
            asked_ms: all.asked_ms.min(one.asked_ms),
            ..all
        };
        Ok(shares.map(|shares| shares.into_iter().fold(all, join).encode()))
    }

    /// KV.WATCH scans forward: all feeds, or the changes of one from some version on.
    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        if span.start.first() != Some(&tag::FEED) {
            return self.data.scan(span, direction, visit);
        }
        match feed::id_of(span.start).zip(feed::version_of(span.start)) {
            Some((id, first)) => self.scan_changes(id, first, visit),
            None => self.scan_feeds(span, visit),
        }
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.data.key_count(db)
    }
}

/// The data prefix whose feed a change begins or prolongs.
pub(super) fn kept_by(change: &Change) -> Option<Bytes> {
    let Change::Sub { key, .. } = change else { return None };
    (key.first() == Some(&tag::FEED)).then(|| key.slice_ref(feed::prefix_of(key)))
}
