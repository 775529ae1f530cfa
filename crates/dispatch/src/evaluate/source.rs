//! [`RangeSource`]: where a transaction reads one range's keys, either in a local replica or in records fetched from another node.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_range::eval::{DecidedTransactions, Ownership, ReadBarrier};
use dstore_range::{AppliedState, prefix_span};
use dstore_storage::RangeId;
use dstore_storage::layout::tag;
use dstore_transaction::KeySet;
use dstore_transaction::messages::Id;
use dstore_transaction::messages::fetch::State;

use super::remote::fetched_records::FetchedRecords;

/// Where a transaction reads one span of keys from: a local replica, or records fetched from another node.
#[derive(Clone, Debug)]
pub(crate) struct RangeSource {
    /// The range that owns the span; `None` while this node does not know the owner.
    range: Option<RangeId>,
    /// The span of a remote or unknown range. Empty for a local replica, whose `Ownership` has the span.
    span: Range<Bytes>,
    location: Location,
    /// For a local replica: the prepared transactions whose outcome is known, so that reads need not wait for them.
    decided: DecidedTransactions,
}

/// Where an evaluation finds a range's records.
#[derive(Clone, Debug)]
pub(crate) enum Location {
    Local(Arc<Ownership>, AppliedState),
    /// The range is on other nodes, and the transaction has not fetched any of its records yet.
    Unfetched,
    /// The range is on other nodes, and the transaction has fetched these records so far.
    Fetched(Arc<FetchedRecords>),
    /// The transaction cannot read these keys, for example because a remote read failed or this node does not know which range owns them.
    Unreachable,
}

impl RangeSource {
    pub(super) fn local(
        range: RangeId,
        ownership: Arc<Ownership>,
        applied: AppliedState,
        decided: DecidedTransactions,
    ) -> RangeSource {
        RangeSource {
            range: Some(range),
            span: Range::default(),
            location: Location::Local(ownership, applied),
            decided,
        }
    }

    pub(super) fn remote(range: RangeId, span: Range<Bytes>) -> RangeSource {
        RangeSource { range: Some(range), span, location: Location::Unfetched, decided: DecidedTransactions::default() }
    }

    fn unknown(span: Range<Bytes>) -> RangeSource {
        RangeSource { range: None, span, location: Location::Unreachable, decided: DecidedTransactions::default() }
    }

    /// Marks the range as unreachable for this evaluation.
    pub(super) fn set_unreachable(&mut self) {
        *self = RangeSource { range: self.range, ..RangeSource::unknown(self.span().clone()) };
    }

    pub(super) fn decided_transactions(&self) -> &DecidedTransactions {
        &self.decided
    }

    /// The committed but unapplied transactions whose writes are overlaid on the range's applied state.
    pub(super) fn overlaid_transactions(&self) -> Vec<Id> {
        if let Location::Fetched(excerpt) = &self.location {
            excerpt.overlaid_transactions().to_vec()
        } else {
            self.decided.committed_ids()
        }
    }

    pub(super) fn range(&self) -> Option<RangeId> {
        self.range
    }

    pub(super) fn span(&self) -> &Range<Bytes> {
        if let Location::Local(ownership, _) = &self.location { ownership.span() } else { &self.span }
    }

    pub(super) fn location(&self) -> &Location {
        &self.location
    }

    /// Sets where the range's data is read from: the records fetched so far, or nowhere if the range is unreachable.
    pub(super) fn set_location(&mut self, location: Location) {
        self.location = location;
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self.location, Location::Local(..))
    }

    /// The range's id, if it is remote and nothing was fetched from it yet.
    pub(super) fn unfetched_range(&self) -> Option<RangeId> {
        self.range.filter(|_| matches!(self.location, Location::Unfetched))
    }

    /// Returns how far the range has applied its log. All fields are zero if that is not known.
    #[inline]
    pub(super) fn applied_state(&self) -> State {
        self.state_with_feed_version(None)
    }

    /// Returns how far the range has applied its log. Given a `KV.WATCH` prefix in `feed`, also reports the version up to which the changes
    /// under that prefix are complete.
    #[inline]
    pub(super) fn state_with_feed_version(&self, feed: Option<&Bytes>) -> State {
        match &self.location {
            Location::Local(ownership, applied) => local_replica_state(ownership, *applied, feed),
            Location::Fetched(excerpt) => excerpt.applied_state(),
            Location::Unfetched | Location::Unreachable => State::default(),
        }
    }

    /// Whether a prepared transaction is known to write any key or span in `reads`. Conflicting keys that were read individually are
    /// appended to `found`; conflicting spans are not.
    pub(super) fn collect_locked_keys(&self, reads: &KeySet, found: &mut Vec<Bytes>) -> bool {
        match &self.location {
            Location::Local(ownership, _) => {
                collect_locked_keys(&self.decided.undecided_locks(ownership), reads, found)
            }
            Location::Fetched(excerpt) => collect_locked_keys(excerpt.locked_keys(), reads, found),
            Location::Unfetched | Location::Unreachable => false,
        }
    }
}

fn collect_locked_keys(locked: &impl ReadBarrier, reads: &KeySet, found: &mut Vec<Bytes>) -> bool {
    let before = found.len();
    found.extend(reads.keys().filter(|key| locked.has(key)).cloned());
    found.len() > before || reads.spans().iter().any(|span| locked.overlaps_span(&span.start, &span.end))
}

/// Describes a local replica for a transaction that reads it: how far it has applied the log, its descriptor version, and whether any keys
/// are locked.
#[inline]
pub(super) fn local_replica_state(ownership: &Ownership, applied: AppliedState, feed: Option<&Bytes>) -> State {
    let (stamp, shape) = (applied.stamp.as_u64(), ownership.descriptor());
    let prepared = feed.and_then(|prefix| ownership.min_prepared_feed_version(prefix_span(prefix)));
    State {
        index: applied.position.index.0,
        stamp,
        complete_to: prepared.map_or(stamp, |version| stamp.min(version - 1)),
        generation: shape.generation,
        inherited: shape.inherited_records_range_id().map(|range| range.0),
        has_locks: !ownership.locked_keys().is_empty(),
    }
}

/// Sorts the sources, and adjusts them so that exactly one covers each user key. The node learns of splits and merges range by range, so
/// their spans may overlap or leave gaps. The metadata range must be among the sources.
pub(super) fn fix_span_gaps_and_overlaps(all: &mut Vec<RangeSource>) {
    // Of two ranges with the same start, the one with the lower id was merged away.
    all.sort_by(|a, b| a.span().start.cmp(&b.span().start).then(b.range.cmp(&a.range)));
    all.dedup_by(|a, b| a.span().start == b.span().start);
    let (first, last) = (Bytes::from_static(&[tag::USER]), Bytes::from_static(&[tag::USER + 1]));
    for at in (0..all.len()).rev() {
        let start = (&all[at].span().start).min(&last);
        let end = at.checked_sub(1).map_or(&first, |before| &all[before].span().end);
        if end < start {
            all.insert(at, RangeSource::unknown(end.clone()..start.clone()));
        } else if end > start {
            // Two ranges overlap, so shorten the first. That is correct after a split; after a merge, the leader rejects reads with these
            // bounds.
            let (before, span) = (&all[at - 1], all[at - 1].span().start.clone()..start.clone());
            all[at - 1] = match before.range {
                Some(range) if !before.is_local() => RangeSource::remote(range, span),
                _ => RangeSource::unknown(span),
            };
        }
    }
}
