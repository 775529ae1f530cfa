//! [`Fetcher`]: reads the records that a transaction needs from one remote range, one request at a time.
//!
//! The range keeps applying writes between fetches, but a transaction must read it at a single log index. So at first, each fetch asks for
//! all the records again and replaces the earlier ones. When that gets too costly, the fetcher asks the leader to keep (*pin*) a snapshot,
//! and from then on fetches only the missing records.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_range::TIMESTAMP_MAX;
use dstore_transaction::messages::Subject;
use dstore_transaction::messages::fetch::{Fetch, Page, Pin, SHARD_REQUEST_PREFIX, Scan, State};

use super::fetched_records::FetchedRecords;
use super::page_factor;
use crate::evaluate::misses::{RangeMisses, fetched_record_memory_bytes};
use crate::evaluate::source::Location;

/// After this many fetches, the fetcher asks the range's leader to pin a snapshot for all further fetches. Pinning is put off because it
/// costs the leader a copy of its write buffer.
const PIN_SNAPSHOT_AFTER_FETCHES: u64 = 6;

/// A fetch fails if the leader is silent for more than this many ticks of the resend timer. Together they last one election timeout.
pub(super) const LEADER_SILENCE_TICKS_MAX: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    Due,
    Sent { silent_ticks: u32 },
    Failed,
}

/// Tracks one transaction's remote reads from one range leader.
#[derive(Clone, Debug)]
pub(super) struct Fetcher {
    node: NodeId,
    /// The template for the current fetch request; keys and scans are added when it is sent.
    fetch: Fetch,
    /// The keys to fetch. The flag is true if only the key's header and the length of its value are needed.
    keys: Vec<(Bytes, bool)>,
    scans: Vec<Scan>,
    phase: Phase,
    excerpt: Option<Arc<FetchedRecords>>,
}

impl Fetcher {
    pub(super) fn new(leader: Option<NodeId>, fetch: Fetch) -> Fetcher {
        Fetcher {
            node: leader.unwrap_or_default(),
            fetch: Fetch { pins: fetch.pins && leader.is_some(), ..fetch },
            keys: Vec::new(),
            scans: Vec::new(),
            phase: if leader.is_some() { Phase::Idle } else { Phase::Failed },
            excerpt: None,
        }
    }

    /// Creates a fetcher with which another transaction reads the same remote snapshot as this one.
    pub(super) fn share_pinned_snapshot(&self, subject: Subject) -> Fetcher {
        let fetch = Fetch { subject, pinned_by: Some(self.fetch.subject.id.number), ..self.fetch.clone() };
        Fetcher { fetch, ..self.clone() }
    }

    pub(super) fn target_node(&self) -> NodeId {
        self.node
    }

    pub(super) fn is_busy(&self) -> bool {
        matches!(self.phase, Phase::Due | Phase::Sent { .. })
    }

    pub(super) fn fetched_bytes(&self) -> u64 {
        self.excerpt.as_ref().map_or(0, |excerpt| excerpt.in_memory_bytes())
    }

    pub(super) fn records_mut(&mut self) -> Option<&mut FetchedRecords> {
        self.excerpt.as_mut().map(Arc::make_mut)
    }

    /// Returns the records fetched from the range. Returns `Unreachable` if the remote read has not succeeded, or was made for range bounds
    /// other than `span`.
    pub(super) fn records_or_unreachable(&self, span: &Range<Bytes>) -> Location {
        let is_usable = self.phase == Phase::Idle && (&span.start, &span.end) == (&self.fetch.start, &self.fetch.end);
        self.excerpt.clone().filter(|_| is_usable).map_or(Location::Unreachable, Location::Fetched)
    }

    pub(super) fn queue_misses(&mut self, wanted: RangeMisses) {
        if self.phase == Phase::Failed {
            return;
        }
        if !self.fetch.pins {
            (self.excerpt, self.fetch.pins) = (None, self.fetch.number >= PIN_SNAPSHOT_AFTER_FETCHES);
        }
        // Always pin a snapshot for a remote search. Otherwise each later fetch would repeat the costly search.
        self.fetch.pins |= wanted.keys.keys().next_back().is_some_and(|key| key.starts_with(&SHARD_REQUEST_PREFIX));
        self.keys.extend(wanted.keys);
        self.scans.extend(wanted.scans.into_iter().map(|(scan, _)| scan));
        self.phase = Phase::Due;
    }

    /// Drops the fetched records and asks for them again, if they are from before the timestamp `at_least`. Pinned records stay, and
    /// validation decides about them.
    pub(super) fn refetch_if_older(&mut self, at_least: u64) {
        let is_older = |excerpt: &mut Arc<FetchedRecords>| excerpt.applied_state().complete_to < at_least;
        if self.phase == Phase::Idle && !self.fetch.pins && self.excerpt.take_if(is_older).is_some() {
            mark!(FetchedEarlyAgain);
            (self.fetch.at_least, self.phase) = (at_least, Phase::Due);
        }
    }

    /// The next fetch, if one is due. From a pinned snapshot, it asks for `page_factor` times the usual size.
    pub(super) fn poll(&mut self, page_bytes: u64, page_factor: u32) -> Option<Fetch> {
        (self.phase == Phase::Due).then(|| {
            self.fetch.page_factor = if self.fetch.pins { page_factor } else { 0 };
            self.fetch.number += 1;
            self.phase = Phase::Sent { silent_ticks: 0 };
            self.build_fetch(page_bytes)
        })
    }

    /// Builds the next fetch, with no more keys and scans than one response can answer.
    fn build_fetch(&self, page_bytes: u64) -> Fetch {
        let (mut used, page_bytes) = (0, page_bytes * page_factor(&self.fetch));
        let mut fits = |bytes: u64| {
            used += bytes;
            used - bytes < page_bytes
        };
        let (keys, takes_stubs) =
            self.keys.iter().take_while(|(key, _)| fits(fetched_record_memory_bytes(key, &[]))).cloned().collect();
        let scans = self
            .scans
            .iter()
            .take_while(|scan| fits(fetched_record_memory_bytes(&scan.start, &scan.end)))
            .cloned()
            .collect();
        Fetch { keys, takes_stubs, scans, ..self.fetch.clone() }
    }

    /// Handles a range leader's response to a remote read. Returns false if the response does not match the request in flight.
    pub(super) fn handle_response(&mut self, from: NodeId, page: &Page) -> bool {
        let is_awaited = (from, page.subject, page.number) == (self.node, self.fetch.subject, self.fetch.number)
            && matches!(self.phase, Phase::Sent { .. });
        if is_awaited {
            self.phase = if page.is_pending { Phase::Sent { silent_ticks: 0 } } else { self.store_response(page) };
        }
        is_awaited
    }

    fn store_response(&mut self, page: &Page) -> Phase {
        let (keys, scans) = (page.values.len(), page.scans as usize);
        let is_sound = |state: &State| {
            (self.fetch.at_least..=state.stamp).contains(&state.complete_to) && state.stamp < TIMESTAMP_MAX
        };
        let Some(state) = page.state.filter(is_sound) else {
            return Phase::Failed;
        };
        // If the data's version differs, the leader has lost the snapshot that our earlier fetches read.
        let is_other = self.excerpt.as_ref().is_some_and(|excerpt| excerpt.applied_state() != state);
        if is_other || keys > self.keys.len() || scans > self.scans.len() {
            return Phase::Failed;
        }
        let is_complete = (keys, scans) == (self.keys.len(), self.scans.len()) && page.rest.is_none();
        if is_complete || self.fetch.pins {
            Arc::make_mut(self.excerpt.get_or_insert_default()).add_response(state, &self.keys, page);
        }
        if self.fetch.pins {
            self.keys.drain(..keys);
            self.scans.splice(..scans, page.rest.clone());
        }
        self.fetch.pins |= !is_complete;
        if is_complete { Phase::Idle } else { Phase::Due }
    }

    /// Advances the timeout of the remote read in flight by one tick. Returns the request if the caller must resend it.
    pub(super) fn tick(&mut self, leader: Option<NodeId>, page_bytes: u64) -> Option<Fetch> {
        let Phase::Sent { silent_ticks } = self.phase else { return None };
        // A leader change fails the fetch only if nothing was fetched yet: an old leader still serves its pinned snapshot.
        if silent_ticks >= LEADER_SILENCE_TICKS_MAX || (self.excerpt.is_none() && leader != Some(self.node)) {
            self.phase = Phase::Failed;
            return None;
        }
        self.phase = Phase::Sent { silent_ticks: silent_ticks + 1 };
        (silent_ticks > 0).then(|| self.build_fetch(page_bytes))
    }

    /// The message that renews or releases the snapshot that this fetcher has pinned at the leader, if any.
    pub(super) fn snapshot_pin_message(&self, is_needed: bool) -> Option<Pin> {
        (self.fetch.pins && self.fetch.pinned_by.is_none()).then_some(Pin { subject: self.fetch.subject, is_needed })
    }
}
