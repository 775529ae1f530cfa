//! [`RangeCache`]: the one table that says which range has a key, and which node leads that range.
//!
//! The node fills it from range descriptors, leaders' reports and its own replicas. Any of these may be stale, so the entry with the
//! highest *generation* (a counter that splits and merges raise) wins. A stale entry only costs a retry: a node refuses requests for a
//! range that it does not lead, and for keys outside the range.
//!
//! A range leaves the table only when a range of a later generation owns its first key. That successor inherits the records that
//! deduplicate requests, so unanswered requests can safely be resent to it.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_storage::layout::{Stamp, key, tag};
use dstore_storage::{RangeId, Term};
use dstore_transaction::messages::Participant;
use dstore_wire::PerRange;

use crate::search::indexes::IndexCache;

/// How requests reach a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The leader and its term, if known.
    pub leader: Option<(NodeId, Term)>,
    /// Whether this node leads the range and is ready to execute commands for it.
    pub is_served_here: bool,
    /// Whether the range must be read from another node, because this node has no readable replica of it.
    pub is_remote: bool,
    /// Whether the range has had no leader for so long that its requests fail immediately instead of waiting.
    pub is_down: bool,
}

/// A range's span and applied timestamp, as this node's transactions see them.
#[derive(Debug, Default)]
pub(crate) struct RangeReadState {
    /// The span of the local replica, which may lag behind a split or a merge; or the last known span of a remote range.
    pub(crate) span: Range<Bytes>,
    /// The timestamp that the local replica has applied; none for a remote range.
    pub(crate) applied: Option<Stamp>,
    /// The highest timestamp that a leader has reported as applied.
    pub(crate) heard: u64,
    /// The timestamp that the local replica had yet to apply when a transaction last gave up waiting for it. Until the replica gets there,
    /// transactions that need it take no locks, so that they block nobody while they wait.
    pub(crate) missed: u64,
}

#[derive(Debug, Default)]
struct Entry {
    /// The newest known version of the range's boundaries. Splits and merges raise it; it is 0 before the first split.
    generation: u64,
    /// The range's span in its highest known generation; `None` unless the range is in `RangeCache::owners`.
    span: Option<Range<Bytes>>,
    route: Route,
    /// What this node's transactions know about the range; `None` while they cannot use it.
    state: Option<RangeReadState>,
}

/// The span, generation and leader of each range, as far as this node knows them.
#[derive(Debug)]
pub struct RangeCache {
    entries: PerRange<Entry>,
    /// The ranges that own keys, in key order. A key in a gap between known spans is routed to the preceding range.
    owners: Vec<RangeId>,
    /// The start key of each range in `owners`, ascending from the empty key.
    starts: Vec<Bytes>,
    /// The ranges that were added, resized or removed since the last `take_changed_ranges`.
    changed: Vec<RangeId>,
    /// The ranges that were removed or replaced since the last `take_range_successors`, each with its first key.
    absorbed: Vec<(RangeId, Bytes)>,
    pub(crate) indexes: IndexCache,
}

impl RangeCache {
    /// A cache in which one range has all keys.
    pub(crate) fn new(first: RangeId) -> RangeCache {
        RangeCache {
            entries: PerRange::default(),
            owners: vec![first],
            starts: vec![Bytes::new()],
            changed: Vec::new(),
            absorbed: Vec::new(),
            indexes: IndexCache::default(),
        }
    }

    /// Records a range's span in `generation`, unless the cache has newer information. An empty `end` means no upper bound.
    pub fn update_span(&mut self, range: RangeId, (start, end): (&Bytes, &Bytes), generation: u64) {
        if !RangeCache::stores_generation((start, end)) || self.generation(range) >= generation {
            return;
        }
        let start = if start[..] == [tag::USER] { Bytes::new() } else { start.clone() };
        let is_below = |key: &Bytes, end: &[u8]| end.is_empty() || key[..] < *end;
        let overlaps =
            |at: &usize| is_below(&self.starts[*at], end) && is_below(&start, self.end_key(self.owners[*at]));
        let overlapped = Vec::from_iter((0..self.owners.len()).filter(overlaps));
        if overlapped.iter().any(|at| self.generation(self.owners[*at]) >= generation) {
            return;
        }
        self.changed.extend(overlapped.iter().map(|at| self.owners[*at]).chain([range]));
        for at in overlapped.into_iter().rev() {
            if self.starts[at] >= start {
                let old = self.owners.remove(at);
                self.entries.get_or_default(old).span = None;
                self.absorbed.push((old, self.starts.remove(at)));
            }
        }
        let at = self.starts.partition_point(|other| *other < start);
        self.starts.insert(at, start.clone());
        self.owners.insert(at, range);
        let entry = self.entries.get_or_default(range);
        entry.generation = generation;
        entry.span = Some(start..end.clone());
        // Stop serving the range locally for now: the local replica may not have applied this split or merge yet.
        entry.route.is_served_here = false;
    }

    /// The ranges that were added, resized or removed since the last call, if any. The caller must set their routes again.
    #[inline]
    pub fn take_changed_ranges(&mut self) -> Option<Vec<RangeId>> {
        (!self.changed.is_empty()).then(|| std::mem::take(&mut self.changed))
    }

    /// Maps each range that was removed since the last call to the range that now owns its first key.
    pub(crate) fn take_range_successors(&mut self) -> BTreeMap<RangeId, RangeId> {
        let absorbed = std::mem::take(&mut self.absorbed).into_iter();
        absorbed
            .map(|(range, start)| (range, self.target_range_for_key(&start)))
            .filter(|(range, successor)| range != successor)
            .collect()
    }

    /// Sets the route to a range. Returns the previous route.
    pub(crate) fn set_route(&mut self, range: RangeId, route: Route) -> Route {
        let entry = self.entries.get_or_default(range);
        if let Some(state) = &mut entry.state
            && entry.route.leader != route.leader
        {
            // Stop waiting for the local replica to catch up: the new leader may not have the awaited log entry.
            state.missed = 0;
        }
        std::mem::replace(&mut entry.route, route)
    }

    pub(crate) fn read_state_or_default(&mut self, range: RangeId) -> &mut RangeReadState {
        self.entries.get_or_default(range).state.get_or_insert_default()
    }

    /// Drops the `RangeReadState` of a range that has no local replica and no known span. Returns whether that state existed.
    pub(crate) fn remove_read_state(&mut self, range: RangeId) -> bool {
        let had_state = self.entries.get_mut(range).and_then(|entry| entry.state.take()).is_some();
        if !self.owners.contains(&range) {
            self.entries.remove(range);
        }
        had_state
    }

    /// The ranges that own keys, in the order of their keys.
    #[inline]
    pub fn ids_in_key_order(&self) -> &[RangeId] {
        &self.owners
    }

    /// The range that gets the requests for all user keys, if there is one. The metadata range lies behind these.
    #[inline]
    pub(crate) fn range_of_all_keys(&self) -> Option<RangeId> {
        let is_behind_keys = |start: &Bytes| start.first().is_some_and(|first| *first > tag::USER);
        self.starts.get(1).is_none_or(is_behind_keys).then(|| self.owners[0])
    }

    /// The first encoded key and the id of each range that owns keys, in key order.
    pub fn start_keys(&self) -> impl Iterator<Item = (&Bytes, &RangeId)> {
        self.starts.iter().zip(&self.owners)
    }

    /// Each key-owning range whose leader is known, with that leader.
    pub fn leaders(&self) -> impl Iterator<Item = (RangeId, NodeId)> {
        self.owners.iter().filter_map(|range| Some((*range, self.leader(*range)?)))
    }

    /// Returns the newest known version of a range's descriptor, or 0 if none is known. Splits and merges raise this version.
    #[inline]
    pub fn generation(&self, range: RangeId) -> u64 {
        self.entries.get(range).map_or(0, |entry| entry.generation)
    }

    /// Returns the span of keys that a range is known to own. Returns `None` if the span is unknown, or if the key space has never been
    /// split.
    pub fn span(&self, range: RangeId) -> Option<Range<Bytes>> {
        let Range { start, end } = self.entries.get(range)?.span.as_ref().filter(|span| !span.end.is_empty())?;
        let end = self.starts.get(self.position_for_key(start) + 1).map_or(end, |next| end.min(next)).clone();
        Some(if start.is_empty() { Bytes::from_static(&[tag::USER]) } else { start.clone() }..end)
    }

    fn end_key(&self, range: RangeId) -> &[u8] {
        self.entries.get(range).and_then(|entry| entry.span.as_ref()).map_or(&[], |span| &span.end)
    }

    /// The position in [`RangeCache::ids_in_key_order`] of the range that gets the requests for an encoded key.
    pub(crate) fn position_for_key(&self, data_key: &[u8]) -> usize {
        self.starts.partition_point(|start| start[..] <= *data_key) - 1
    }

    /// Finds the range that holds all cached key spans of a search index, and returns its position in `owners`. Returns `None` if no single
    /// range holds them all, or if that range has no known leader.
    pub(crate) fn range_position_for_index(&self, name: &[u8]) -> Option<usize> {
        let spans = self.indexes.key_spans_of_index(name)?.spans();
        let at = self.position_for_key(spans.iter().map(|span| &span.start).min()?);
        let has_all = self.starts.get(at + 1).is_none_or(|next| spans.iter().all(|span| span.end <= *next));
        (has_all && self.leader(self.owners[at]).is_some()).then_some(at)
    }

    /// The range that gets the requests for an encoded key.
    pub fn target_range_for_key(&self, data_key: &[u8]) -> RangeId {
        self.owners[self.position_for_key(data_key)]
    }

    /// The range of an encoded key; none if the key lies in a gap between the known spans.
    pub(crate) fn owner_of(&self, data_key: &[u8]) -> Option<RangeId> {
        Some(self.target_range_for_key(data_key)).filter(|range| data_key < self.end_key(*range))
    }

    #[inline]
    pub(crate) fn route(&self, range: RangeId) -> Route {
        self.entries.get(range).map_or(Route::default(), |entry| entry.route)
    }

    /// The node that is known to lead a range.
    pub fn leader(&self, range: RangeId) -> Option<NodeId> {
        Some(self.route(range).leader?.0)
    }

    /// The ranges that are [down](Route::is_down).
    pub(crate) fn down_ranges(&self) -> impl Iterator<Item = RangeId> {
        self.entries.iter().filter(|(_, entry)| entry.route.is_down).map(|(range, _)| range)
    }

    /// A range with its current term, if it has a leader and can take part in transactions.
    pub(crate) fn participant(&self, range: RangeId) -> Option<Participant> {
        let (_, term) = self.entries.get(range).filter(|entry| entry.state.is_some())?.route.leader?;
        Some(Participant { range, term })
    }

    pub(crate) fn read_state(&self, range: RangeId) -> Option<&RangeReadState> {
        self.entries.get(range)?.state.as_ref()
    }

    pub(crate) fn read_state_mut(&mut self, range: RangeId) -> Option<&mut RangeReadState> {
        self.entries.get_mut(range)?.state.as_mut()
    }

    /// Returns the read state of each range that transactions can read, in range id order.
    pub(crate) fn read_states(&self) -> impl Iterator<Item = (RangeId, &RangeReadState)> + Clone {
        self.entries.iter().filter_map(|(range, entry)| Some((range, entry.state.as_ref()?)))
    }

    /// Whether some user keys are covered by no readable range, as in the middle of a split or a merge.
    pub(crate) fn has_key_space_gap(&self) -> bool {
        let (all, spans) = (key::user_span(), self.read_states().map(|(_, state)| &state.span));
        let is_continued = |end: &Bytes| *end >= all.end || spans.clone().any(|span| span.contains(end));
        !is_continued(&all.start.clone().into())
            || !spans.clone().filter(|span| !span.is_empty()).all(|span| is_continued(&span.end))
    }

    /// Returns the timestamp up to which this node's replica has applied the log. Returns `None` for a remote range: its leader does the
    /// waiting, by delaying each fetch until it has applied the required timestamp.
    pub(crate) fn local_applied_timestamp(&self, range: RangeId) -> Option<u64> {
        self.read_state(range).map_or(Some(0), |state| state.applied.map(Stamp::as_u64))
    }

    /// The highest timestamp that a range is known to have applied.
    pub(crate) fn known_applied_timestamp(&self, range: RangeId) -> u64 {
        self.read_state(range).map_or(0, |state| state.heard.max(state.applied.map_or(0, Stamp::as_u64)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn learned(reports: &[(u64, &'static str, &'static str, u64)]) -> RangeCache {
        let mut cache = RangeCache::new(RangeId(1));
        for (range, start, end, generation) in reports {
            cache.update_span(RangeId(*range), (&Bytes::from(*start), &Bytes::from(*end)), *generation);
        }
        cache.take_changed_ranges().unwrap();
        cache
    }

    /// Feeds these range reports into a new cache, and formats each resulting range's start key and id.
    fn after(reports: &[(u64, &'static str, &'static str, u64)]) -> String {
        learned(reports).start_keys().map(|(start, range)| format!("{}{range} ", start.escape_ascii())).collect()
    }

    #[test]
    fn a_key_in_a_gap_has_no_owner_and_goes_to_the_range_before_it() {
        let cache = learned(&[(1, "", "m", 4)]);
        assert_eq!(
            (cache.owner_of(b"a"), cache.owner_of(b"m"), cache.target_range_for_key(b"m")),
            (Some(RangeId(1)), None, RangeId(1))
        );
    }

    #[test]
    fn the_metadata_range_takes_no_user_keys() {
        let (keys, metadata) = ((1, "\x03", "\x04", 1), (2, "\x05", "\x06", 1));
        assert_eq!(learned(&[keys, metadata]).range_of_all_keys(), Some(RangeId(1)));
        assert_eq!(learned(&[keys, metadata, (3, "\x03\x00m", "\x04", 2)]).range_of_all_keys(), None);
    }

    #[test]
    fn the_successor_of_a_merged_range_is_the_latest_owner_of_its_first_key() {
        let mut cache = learned(&[(1, "", "m", 4), (4, "m", "z", 4), (1, "", "z", 5), (6, "k", "z", 6)]);
        assert_eq!(cache.take_range_successors(), [(RangeId(4), RangeId(6))].into());
    }

    #[test]
    fn a_child_is_known_before_or_after_its_parent_has_shrunk() {
        assert_eq!(after(&[(1, "", "z", 3), (4, "m", "z", 4), (1, "", "m", 4)]), "1 m4 ");
        assert_eq!(after(&[(1, "", "z", 3), (1, "", "m", 4), (4, "m", "z", 4)]), "1 m4 ");
    }

    #[test]
    fn stale_reports_neither_restore_nor_remove_a_range() {
        assert_eq!(after(&[(1, "", "z", 5), (4, "m", "z", 4)]), "1 ");
        assert_eq!(after(&[(4, "m", "z", 4), (1, "", "z", 3)]), "1 m4 ");
    }

    #[test]
    fn a_range_leaves_only_when_a_later_one_has_its_first_key() {
        let split = [(1, "", "m", 4), (4, "m", "z", 4)];
        assert_eq!(after(&[split[0], split[1], (1, "", "z", 5)]), "1 ");
        assert_eq!(after(&[split[0], split[1], (6, "p", "z", 6)]), "1 m4 p6 ");
        assert_eq!(after(&[split[0], split[1], (6, "m", "z", 6)]), "1 m6 ");
    }
}
