//! Reports a range's load and finds its split key, for the planner that decides which ranges to split, merge or move.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::SizedKey;
use dstore_raft::Time;
use dstore_storage::layout::key;
use dstore_storage::{Caching, Cursor, Direction, Engine, EngineError};
use dstore_wire::Now;
use dstore_wire::placement::Policy;

use super::Range;
use super::split_key::{self, SplitKeyChooser};
use crate::eval::view::OverlayView;
use crate::executor::generation_and_term;
use crate::format::feeds::{LocalFeeds, prefix_span};
use crate::job::{JobOutput, Token};

/// A split key is outdated after this time.
const SPLIT_KEY_AGE_MAX: Duration = Duration::from_secs(30);

/// The last search for a split key.
pub(super) struct SplitKeySearch {
    token: Token,
    generation: u64,
    /// Dropping this handle cancels the background search for a split key.
    _wanted: Arc<()>,
    found: Option<(Time, Bytes)>,
}

impl<E: Engine> Range<E> {
    /// Returns the reads per second and the writes per second that this replica has served recently. Both rates restart from zero after a
    /// split, a merge or an election.
    pub fn reads_and_writes_per_second(&self, now: Now) -> (u64, u64) {
        self.executor.load_meter().read_write_rates(now.mono, generation_and_term(&self.replica))
    }

    /// On the leader: starts a background search for a split key that halves the range's bytes, or its requests if `by_load` is set. Does
    /// nothing if a search is running or has a recent result.
    pub(super) fn start_split_key_search(&mut self, now: Now, by_load: bool, policy: Policy) {
        if self.serving_term().is_none() || self.current_split_key_search(now).is_some() {
            return;
        }
        let Some(span) = self.span().cloned() else { return };
        let (range, token, wanted) = (self.id(), self.scheduler.next_token(), Arc::new(()));
        let (state, load, is_wanted) = (self.replica.state(), self.executor.load_meter(), Arc::downgrade(&wanted));
        let (data, bytes) = (state.engine().freeze(Caching::Pass), state.stored_size().bytes());
        let requests =
            Vec::from_iter(load.recent_request_key_bounds(now.mono).filter(|(first, _)| span.contains(first)).cloned());
        let mut groups: Vec<_> = load.recent_multi_key_bounds(now.mono).map(split_key::unsplittable_span).collect();
        let learned = Vec::from_iter(policy.learned_spans(now.wall_ms()));
        groups.extend(learned.iter().cloned());
        self.scheduler.spawn_job(range, token, move || {
            groups.extend(
                LocalFeeds { view: &OverlayView::of_snapshot(range, &*data), range }.all()?.keys().map(prefix_span),
            );
            // Ignore key groups that span the whole range: no split can keep them together, and they would hide smaller groups.
            groups.retain(|group| span.start < group.start || group.end < span.end);
            if by_load {
                // A split by load must not divide a span where an earlier split proved costly.
                let found = Some(split_key::split_key_by_load(&requests, groups, policy));
                let is_new =
                    |split_key: &Bytes| !learned.iter().any(|span| span.start < *split_key && *split_key < span.end);
                return Ok(JobOutput::SplitKey(found.filter(is_new).unwrap_or_default()));
            }
            let mut cursor = data.scan(&span.start..&span.end, Direction::Forward)?;
            Ok(JobOutput::SplitKey(split_key_by_bytes(
                &mut *cursor,
                SplitKeyChooser::new(bytes, groups).with_policy(policy),
                &is_wanted,
            )?))
        });
        self.split_key_search =
            Some(SplitKeySearch { token, generation: self.generation(), _wanted: wanted, found: None });
    }

    /// Returns the result of the last search for a split key, unless that result is outdated. The result is a key
    /// [prefix](key::encode_prefix) strictly inside the range, or is empty if the search found no good split key.
    pub fn split_key(&self, now: Now) -> Option<Bytes> {
        self.current_split_key_search(now)?.found.as_ref().map(|(_, split_key)| split_key.clone())
    }

    /// Stores the result of a split key search, unless a newer search has started.
    pub(super) fn store_found_split_key(&mut self, now: Now, token: Token, split_key: Bytes) {
        if let Some(search) = self.split_key_search.as_mut().filter(|search| search.token == token) {
            search.found = Some((now.mono, split_key));
        }
    }

    fn current_split_key_search(&self, now: Now) -> Option<&SplitKeySearch> {
        let search = self.split_key_search.as_ref().filter(|search| search.generation == self.generation())?;
        search.found.as_ref().is_none_or(|(at, _)| now.mono.since(*at) < SPLIT_KEY_AGE_MAX).then_some(search)
    }
}

/// Finds a key that splits the range's data into two halves of about equal size. Usually scans a little more than half of the records.
fn split_key_by_bytes(
    cursor: &mut dyn Cursor,
    mut choice: SplitKeyChooser,
    is_wanted: &Weak<()>,
) -> Result<Bytes, EngineError> {
    while let Some((data_key, stored)) = cursor.entry().filter(|_| is_wanted.strong_count() > 0) {
        if let Some(sized) = SizedKey::of(data_key)
            && key::head(data_key).is_ok_and(|head| !choice.push(head, sized.measure(stored).bytes))
        {
            break;
        }
        cursor.advance()?;
    }
    Ok(choice.finish())
}
