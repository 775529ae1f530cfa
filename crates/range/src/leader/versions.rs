//! Assigns versions to the keys that a transaction writes in this range, and to its records in change feeds.
//!
//! A write that begins after the transaction's reply must get higher versions. The client gets that reply before the commit is applied, so
//! the versions are already fixed at Prepare.

use bytes::Bytes;
use dstore_kv::{Change, Feeds};
use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_transaction::messages::{Part, WireChange};
use dstore_wire::Now;

use super::proposals::Proposals;
use crate::format::feeds::to_range_local_op;
use crate::replica::Replica;

/// The version numbers under which `KV.WATCH` reports a write's changes. Used only if the key space is split into ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct FeedVersions {
    /// The version to give to the change feed record of the first key that the write changes.
    first: u64,
    /// The databases that the write flushes, each identified by the start key of its span.
    flushed: Vec<Bytes>,
    /// The version of the change feed records for database flushes. All ranges use the same version, so that a feed reader sees one flush
    /// instead of one per range.
    flushed_at: u64,
}

impl FeedVersions {
    /// Numbers the change feed records of a single-range write, starting at version `first`. Such a write is never a FLUSHDB or FLUSHALL.
    pub(super) fn starting_at(first: u64) -> FeedVersions {
        FeedVersions { first, ..FeedVersions::default() }
    }

    pub(super) fn of_transaction(part: &Part) -> FeedVersions {
        FeedVersions {
            first: part.feed_version,
            flushed: flushed_database_keys(part).cloned().collect(),
            flushed_at: part.assumptions.end(),
        }
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Skips the version numbers that the change feed records for `changes` use, so that later records get new ones.
    pub(super) fn advance_past(&mut self, feeds: &Feeds, changes: &[WireChange]) {
        let op = |WireChange { key, record, .. }| match record {
            Some(value) => WriteOp::Put { key, value },
            None => WriteOp::Delete { key },
        };
        let is_head = |wire: &&WireChange| matches!(wire.to_change(), Some(Change::Key { .. }));
        self.first += feeds.add(&mut changes.iter().filter(is_head).cloned().map(op).collect(), self.first).0;
    }

    /// Appends to `effects` the change feed records that describe its writes. Returns the number of added records, and the keys to signal
    /// in order to wake the clients that are blocked on these feeds.
    pub(super) fn append_feed_records(
        &self,
        feeds: &Feeds,
        range: RangeId,
        effects: &mut Vec<WriteOp>,
    ) -> (u64, Vec<Bytes>) {
        if feeds.is_empty() {
            return (0, Vec::new());
        }
        let mut records: Vec<_> = effects.iter().filter(|op| op.key().is_some()).cloned().collect();
        let given = records.len();
        let (_, mut names) = feeds.add(&mut records, self.first);
        for (record, name) in self.flushed.iter().flat_map(|start| feeds.flushes(start, self.flushed_at)) {
            records.push(record);
            names.push(name);
        }
        let count = (records.len() - given) as u64;
        effects.extend(records.drain(given..).map(|record| to_range_local_op(range, record)));
        (count, names)
    }
}

fn flushed_database_keys(part: &Part) -> impl Iterator<Item = &Bytes> {
    let empties =
        |wire: &&WireChange| wire.record.is_none() && matches!(wire.to_change(), Some(Change::Emptied { .. }));
    part.changes.iter().filter(empties).map(|wire| &wire.key)
}

/// Whether the leader must refuse a Prepare because its key versions are too old. That happens when the range has already allocated later
/// versions, and the transaction's versions cannot be renumbered because clients see them.
pub(super) fn has_stale_versions(part: &Part, proposals: &Proposals) -> bool {
    let is_watched = |start: &Bytes| !part.feeds.is_empty() || proposals.feeds().flushes(start, 0).next().is_some();
    let is_late = part.has_changes() && part.assumptions.stamp <= proposals.last_version();
    is_late && (part.assumptions.shows_versions || flushed_database_keys(part).any(is_watched))
}

/// Allocates versions for a transaction's keys and change feed records, above all versions that the range has used. If needed, the new
/// versions replace those that the keys got when the commands ran. Large values keep the ids under which their data is stored.
pub(super) fn assign_transaction_versions(
    now: Now,
    part: &mut Part,
    feed_records: u64,
    proposals: &mut Proposals,
    replica: &Replica<impl Engine>,
) {
    let (evaluated, count) = (part.assumptions.stamp..part.assumptions.end(), part.assumptions.versions);
    // A blind write may follow a deletion, which uses no version. Undo tells by the version that the write was later.
    let is_late = !std::mem::take(&mut part.blind).is_empty() || proposals.last_version() >= evaluated.start;
    let keeps_versions = part.assumptions.shows_versions || !is_late;
    proposals.advance_clock_past(now, Stamp::from_u64(evaluated.end), replica);
    if !part.has_changes() {
        return;
    }
    let first = proposals.reserve_versions(now, count + feed_records, replica);
    part.feed_version = if feed_records > 0 { first + count } else { 0 };
    if !keeps_versions {
        part.changes.iter_mut().for_each(|change| change.renumber(evaluated.clone(), first));
        part.first_version = if part.deferred_portions > 0 { first } else { 0 };
    }
}
