//! [`RangeSizes`]: the sizes that a node adds up to decide on eviction and OOM.
//!
//! A replica cannot tell that it is stale, and a sum that is too high deletes keys. So the sum rests on the leaders' reports:
//!
//! 1. A range counts only while this node has a recent report of it. A range of unknown size counts as empty.
//! 2. This node's replica takes the place of the report once it has applied the reported entry. Only a leader knows what is garbage, so a
//!    follower can lower the reported size, but not raise it.
//! 3. No key counts twice, although the news of a split or merge comes range by range.

use std::collections::BTreeMap;
use std::ops::Range as Span;

use bytes::Bytes;
use dstore_kv::{PerDatabase, ReceiptTotals};
use dstore_raft::Time;
use dstore_range::{DataSize, Range};
use dstore_storage::{Engine, RangeId};
use dstore_wire::planted;

use super::Ranges;
use crate::range_reports::ReportedRange;

/// A report counts for so many election timeouts, which outlasts an election.
const REPORT_TIMEOUTS_MAX: u32 = 3;

/// What each range adds to the size of the cluster.
#[derive(Debug, Default)]
pub(super) struct RangeSizes(BTreeMap<RangeId, Counted>);

#[derive(Debug)]
struct Counted {
    /// The generation of the span that the size belongs to.
    generation: u64,
    bytes: PerDatabase,
}

impl RangeSizes {
    pub(super) fn has(&self, range: RangeId) -> bool {
        self.0.contains_key(&range)
    }
}

/// Leaves out the figures of each range that begins within its left neighbour. Around a split or a merge, the neighbour has its keys too.
pub(crate) fn without_overlaps<T>(mut figures: Vec<(Option<&Span<Bytes>>, T)>) -> impl Iterator<Item = T> {
    figures.sort_by_key(|(span, _)| span.map(|span| &span.start));
    let mut end = None;
    figures.into_iter().filter_map(move |(span, figure)| {
        if span.map(|span| &span.start) < end {
            return None;
        }
        end = span.map(|span| &span.end);
        Some(figure)
    })
}

impl<E: Engine> Ranges<E> {
    /// Adds up the sizes of all ranges anew.
    pub(super) fn count_sizes(&mut self, now: Time) {
        let age_max = REPORT_TIMEOUTS_MAX * self.resources.limits.election_timeout;
        let recent = self.reports.iter().filter(|reported| now.since(reported.heard_at) <= age_max);
        let figures = recent.filter_map(|reported| {
            let (span, counted) = self.latest_size(reported)?;
            Some((Some(span), (RangeId(reported.report.range), counted)))
        });
        let sizes = RangeSizes(without_overlaps(figures.collect()).collect());
        let mut sum = DataSize::default();
        for counted in sizes.0.values() {
            sum.update_range_size(&PerDatabase::default(), &counted.bytes);
        }
        self.sizes = sizes;
        self.update_size(|total| total.bytes = sum.bytes);
    }

    /// Adds up the receipts of all ranges anew. A range counts by its last report, unless this node leads it.
    pub(crate) fn count_receipts(&self) {
        let figures = self.reports.iter().map(|ReportedRange { report, shape, .. }| {
            let replica = self.get(RangeId(report.range));
            match replica.and_then(|replica| Some((replica.span(), replica.receipt_totals()?))) {
                Some(own) => own,
                None => {
                    let told = ReceiptTotals { count: report.receipts, bytes: report.receipt_bytes };
                    (shape.as_ref().map(|shape| &shape.span), told)
                }
            }
        });
        let mut sum = ReceiptTotals::default();
        without_overlaps(figures.collect()).for_each(|totals| sum.add(totals));
        self.resources.pool.receipts.set(sum);
    }

    /// Takes in the new size of a replica. If its span has changed, the next [count](Ranges::count_sizes) does that.
    pub(super) fn follow_size(&mut self, id: RangeId) {
        let latest = self.reports.get(id).and_then(|reported| self.latest_size(reported)).map(|(_, latest)| latest);
        if let Some((latest, counted)) = latest.zip(self.sizes.0.get_mut(&id))
            && latest.generation == counted.generation
        {
            let before = std::mem::replace(&mut counted.bytes, latest.bytes.clone());
            self.update_size(|total| total.update_range_size(&before, &latest.bytes));
        }
    }

    /// The span and the size of a range, from its report or its replica, whichever is newer. None if the key space is not split.
    fn latest_size<'a>(&'a self, reported: &'a ReportedRange) -> Option<(&'a Span<Bytes>, Counted)> {
        let counts_stale = planted!(self, CountStaleReplica);
        let is_newer = |replica: &&Range<E>| !reported.is_ahead_of(replica) || counts_stale;
        let own = self.get(RangeId(reported.report.range)).filter(is_newer);
        let (shape, bytes) = match own.and_then(|replica| replica.descriptor().zip(replica.applied_database_sizes())) {
            Some((shape, bytes)) if own.is_some_and(Range::is_leader) || counts_stale => (shape, bytes.clone()),
            Some((shape, bytes)) => {
                let told = reported.size();
                (shape, bytes.iter().map(|(db, bytes)| bytes.min(told[db])).collect())
            }
            None => (reported.shape.as_ref()?, reported.size()),
        };
        Some((&shape.span, Counted { generation: shape.generation, bytes }))
    }
}
