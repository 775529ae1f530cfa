//! [`Totals`]: sums over all ranges of the cluster. Local replicas give exact figures; those of other ranges are as old as their news.

use dstore_storage::{Engine, RangeId};
use dstore_wire::DATABASES;

use crate::NodeError;
use crate::ranges::Ranges;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Totals {
    /// By database.
    pub(super) keys: [u64; DATABASES as usize],
    /// As `maxmemory` counts them.
    pub(super) bytes: u64,
    /// The indexes of the last applied entries.
    pub(super) applied: u64,
}

impl Totals {
    pub(super) fn of(ranges: &Ranges<impl Engine>) -> Result<Totals, NodeError> {
        let mut parts = Vec::new();
        for replica in ranges.locals() {
            let keys = (0..DATABASES).map(|db| replica.key_count(db)).collect::<Result<_, _>>()?;
            parts.push((replica.span(), keys, replica.data_bytes().unwrap_or(0), replica.applied().position.index.0));
        }
        for sighting in ranges.atlas().iter().filter(|it| ranges.local(RangeId(it.news.range)).is_none()) {
            let (span, news) = (sighting.shape.as_ref().map(|shape| &shape.span), &sighting.news);
            parts.push((span, news.keys.clone(), news.bytes, news.index));
        }
        parts.sort_by_key(|(span, ..)| span.map(|span| &span.start));
        let (mut totals, mut end) = (Totals::default(), None);
        for (span, keys, bytes, applied) in parts {
            // Around a split or a merge, a range may be known both by itself and as a part of its left neighbour.
            if span.map(|span| &span.start) < end {
                continue;
            }
            end = span.map(|span| &span.end);
            totals.keys.iter_mut().zip(keys).for_each(|(sum, keys)| *sum += keys);
            totals.bytes += bytes;
            totals.applied = totals.applied.saturating_add(applied);
        }
        Ok(totals)
    }
}
