//! [`MergedFeeds`]: presents the `KV.WATCH` change logs (*change feeds*) of all ranges as if one range had them.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{Change, Direction, Need, RemoteRanges, View, ViewError, Visitor};
use dstore_range::{LocalFeeds, prefix_overlaps_span, prefix_span};
use dstore_storage::RangeId;
use dstore_storage::layout::feed::{self, Feed};
use dstore_storage::layout::tag;
use dstore_wire::Work;

use super::data::{ClusterView, SourceView};
use super::source::{Location, RangeSource};
use super::sources::EvaluationInputs;
use crate::evaluation::FeedRead;

/// How many changes to buffer from each range when combining the ranges' change feeds. Buffering also stops at `READ_AHEAD_BYTES_MAX`
/// bytes.
const READ_AHEAD_CHANGES_MAX: usize = 64;
const READ_AHEAD_BYTES_MAX: usize = 16 << 10;

/// A view that merges the change feeds of all ranges by version, and passes other reads through.
pub(super) struct MergedFeeds<'b, 'a> {
    data: &'b ClusterView<'a>,
    sources: &'a [RangeSource],
    /// The version after `FROM`, if the request is a single `KV.WATCH ... FROM` command. Range leaders do not validate such a read, so it
    /// returns changes only up to `resolved_version`, below which no new change can appear.
    cursor: Option<u64>,
    /// The key prefixes whose change feeds the commands have looked up. A prefix's index in this list is the id of its merged feed.
    prefixes: RefCell<Vec<Bytes>>,
}

/// A buffered cursor over one range's `KV.WATCH` change log. `MergedFeeds` uses one cursor per range to return all changes in version
/// order.
struct FeedCursor<'b, 'a> {
    data: SourceView<'b, 'a>,
    range: RangeId,
    id: u64,
    ahead: VecDeque<(u64, Bytes)>,
    unread: Range<u64>,
}

impl FeedCursor<'_, '_> {
    /// The version of the next change.
    fn peek_version(&mut self) -> Result<Option<u64>, ViewError> {
        if self.ahead.is_empty() {
            let (versions, mut bytes) = (std::mem::take(&mut self.unread), 0);
            LocalFeeds { view: &self.data, range: self.range }.scan_changes(
                self.id,
                versions.clone(),
                &mut |key, record| {
                    let Some(version) = feed::version_of(key) else { return ControlFlow::Continue(()) };
                    let is_full = self.ahead.len() >= READ_AHEAD_CHANGES_MAX || bytes >= READ_AHEAD_BYTES_MAX;
                    // Reading resumes by version, so keep changes of equal version (from a range merge) together.
                    if is_full && self.ahead.back().is_some_and(|(last, _)| *last < version) {
                        self.unread = version..versions.end;
                        return ControlFlow::Break(());
                    }
                    self.ahead.push_back((version, Bytes::copy_from_slice(record)));
                    bytes += record.len();
                    ControlFlow::Continue(())
                },
            )?;
        }
        Ok(self.ahead.front().map(|(version, _)| *version))
    }
}

impl<'b, 'a> MergedFeeds<'b, 'a> {
    pub(super) fn new(data: &'b ClusterView<'a>, sources: &'a EvaluationInputs, work: &Work) -> Self {
        let cursor = crate::evaluation::feed_cursor(work);
        MergedFeeds { data, sources: &sources.all, cursor, prefixes: RefCell::default() }
    }

    /// Returns the watched prefix and the applied state of each range that a standalone `KV.WATCH ... FROM` has read. Returns `None` for
    /// any other request.
    pub(super) fn watched_prefix_and_states(&self) -> Option<FeedRead> {
        let (cursor, prefix) = (self.cursor?, self.prefixes.borrow().first()?.clone());
        let ranges = self
            .sources_of_prefix(&prefix)
            .filter_map(|source| Some((source.range()?, source.state_with_feed_version(Some(&prefix)))))
            .collect();
        Some(FeedRead { complete_to: self.resolved_version(&prefix), prefix, cursor, ranges })
    }

    /// Returns the span of encoded keys for each prefix whose change feed was looked up. These spans belong to the transaction's read set.
    pub(super) fn read_spans(&self) -> Vec<Range<Bytes>> {
        self.prefixes.borrow().iter().map(prefix_span).collect()
    }

    fn sources_of_prefix(&self, prefix: &Bytes) -> impl Iterator<Item = &'a RangeSource> {
        self.sources.iter().filter(|source| prefix_overlaps_span(prefix, source.span()))
    }

    /// The resolved version of a prefix: all its changes up to this version are readable, and no further one can appear.
    fn resolved_version(&self, prefix: &Bytes) -> u64 {
        self.sources_of_prefix(prefix)
            .map(|source| source.state_with_feed_version(Some(prefix)).complete_to)
            .min()
            .unwrap_or(0)
    }

    /// Returns the `KV.WATCH` change log for `prefix` from each range that overlaps the prefix. Returns `None` if any of those ranges has
    /// no such log.
    fn range_feeds(&self, prefix: &Bytes) -> Result<Option<Vec<(&'a RangeSource, Feed)>>, ViewError> {
        // Do not stop at the first missing feed, so that all remote ranges are fetched in parallel.
        let share = |source: &'a RangeSource| {
            Ok(self.load_feed(source, self.data.source_view(source).range()?, prefix)?.map(|feed| (source, feed)))
        };
        Ok(self.sources_of_prefix(prefix).map(share).collect::<Result<Vec<_>, ViewError>>()?.into_iter().collect())
    }

    /// Reads from `source` the change feed that `range` keeps for `prefix`, if there is one.
    fn load_feed(&self, source: &'a RangeSource, range: RangeId, prefix: &[u8]) -> Result<Option<Feed>, ViewError> {
        LocalFeeds { view: &self.data.source_view(source), range }.feed_for_prefix(prefix)
    }

    fn scan_feeds(&self, span: Range<&[u8]>, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut all = BTreeMap::new();
        // Unreachable ranges can be skipped: `KV.WATCH` lists the feeds only to check limits.
        for source in self.sources.iter().filter(|source| !matches!(source.location(), Location::Unreachable)) {
            let feeds =
                LocalFeeds { view: &self.data.source_view(source), range: self.data.source_view(source).range()? };
            feeds.scan(span.clone(), Direction::Forward, &mut |key, record| {
                all.insert(key.to_vec(), record.to_vec());
                ControlFlow::Continue(())
            })?;
        }
        _ = all.iter().try_for_each(|(key, record)| visit(key, record));
        Ok(())
    }

    fn scan_changes(&self, id: u64, first: u64, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        // A change feed with an unknown id was just created, so it is empty.
        let Some(prefix) = self.prefixes.borrow().get(id as usize).cloned() else { return Ok(()) };
        let end = if self.cursor.is_some() { self.resolved_version(&prefix) + 1 } else { u64::MAX };
        let input = |source, range, Feed { id, .. }| FeedCursor {
            data: self.data.source_view(source),
            range,
            id,
            ahead: VecDeque::new(),
            unread: first..end,
        };
        let mut inputs = Vec::new();
        for (source, feed) in self.range_feeds(&prefix)?.into_iter().flatten() {
            inputs.push(input(source, self.data.source_view(source).range()?, feed));
        }
        for source in self.sources_of_prefix(&prefix) {
            if let Some(range) = source.applied_state().inherited.map(RangeId) {
                inputs.extend(self.load_feed(source, range, &prefix)?.map(|feed| input(source, range, feed)));
            }
        }
        loop {
            let mut version = u64::MAX;
            for input in &mut inputs {
                version = version.min(input.peek_version()?.unwrap_or(u64::MAX));
            }
            let mut equal = Vec::new();
            for input in &mut inputs {
                equal.extend(std::iter::from_fn(|| input.ahead.pop_front_if(|(at, _)| *at == version)));
            }
            // Remove duplicates: every range records the same FLUSHDB, and after a split both ranges have the earlier changes.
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

impl View for MergedFeeds<'_, '_> {
    fn announce(&self, need: Need) {
        self.data.announce(need);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if key.first() != Some(&tag::FEED) {
            return self.data.get(key);
        }
        let (prefix, mut prefixes) = (Bytes::copy_from_slice(feed::prefix_of(key)), self.prefixes.borrow_mut());
        let (shares, all) =
            (self.range_feeds(&prefix)?, Feed { id: prefixes.len() as u64, from: 0, asked_ms: u64::MAX });
        prefixes.push(prefix);
        let join = |all: Feed, (_, one): (_, Feed)| Feed {
            from: all.from.max(one.from),
            asked_ms: all.asked_ms.min(one.asked_ms),
            ..all
        };
        Ok(shares.map(|shares| shares.into_iter().fold(all, join).encode()))
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.data.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.data.remote()
    }

    /// Handles the two scans of `KV.WATCH`, both forward: listing all change feeds, and reading one feed's changes from a given version.
    /// Other scans pass through to the underlying view.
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

/// The watched key prefix, if this change creates or renews a change feed.
pub(super) fn feed_prefix_of(change: &Change) -> Option<Bytes> {
    let Change::Sub { key, .. } = change else { return None };
    (key.first() == Some(&tag::FEED)).then(|| key.slice_ref(feed::prefix_of(key)))
}
