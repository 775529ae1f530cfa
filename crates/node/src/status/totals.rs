//! [`Totals`]: sums over all ranges of the cluster. Each range counts by its local replica or its leader's report, whichever is newer.

use dstore_kv::PerDatabase;
use dstore_range::Range;
use dstore_storage::{Engine, RangeId};
use dstore_wire::channels::RangeTold;

use crate::NodeError;
use crate::cluster::store::Store;
use crate::level_20::unsplit::counted_bytes;
use crate::range_reports::ReportedRange;
use crate::ranges::Ranges;
use crate::ranges::sizes::without_overlaps;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Totals {
    pub(super) keys: PerDatabase,
    pub(super) expiring_keys: PerDatabase,
    /// As `maxmemory` counts them.
    pub(super) bytes: u64,
    /// The same by database. If the key space is not cut, only a leader with a limit knows them.
    pub(super) database_bytes: Option<PerDatabase>,
    /// The indexes of the last applied entries.
    pub(super) applied: u64,
}

impl Totals {
    pub(crate) fn of(ranges: &Ranges<impl Engine>) -> Result<Totals, NodeError> {
        let mut parts = Vec::new();
        for replica in ranges.locals().filter(|replica| ranges.up_to_date(replica.id()).is_some()) {
            parts.push((replica.span(), Totals::of_replica(replica)?));
        }
        for reported in ranges.reports().iter().filter(|it| ranges.up_to_date(RangeId(it.report.range)).is_none()) {
            parts.push((reported.shape.as_ref().map(|shape| &shape.span), Totals::of_reported(reported)));
        }
        let mut totals = Totals::default();
        for part in without_overlaps(parts) {
            add(&mut totals.keys, &part.keys);
            add(&mut totals.expiring_keys, &part.expiring_keys);
            if let Some(bytes) = &part.database_bytes {
                add(totals.database_bytes.get_or_insert_default(), bytes);
            }
            totals.bytes += part.bytes;
            totals.applied = totals.applied.saturating_add(part.applied);
        }
        Ok(totals)
    }

    /// Takes the sizes that the leader of the only range has just told, if this node has none.
    pub(super) fn take_sizes(&mut self, told: &RangeTold) {
        if self.database_bytes.is_none() && !told.database_bytes.is_empty() {
            self.database_bytes = Some(per_database(&told.database_bytes));
            self.bytes = told.bytes;
        }
    }

    fn of_replica(replica: &Range<impl Engine>) -> Result<Totals, NodeError> {
        Ok(Totals {
            keys: replica.key_counts()?,
            expiring_keys: replica.expiring_counts()?.unwrap_or_default(),
            bytes: replica.status().data_bytes().unwrap_or(0),
            database_bytes: replica.status().database_bytes.cloned(),
            applied: replica.applied_state().position.index.0,
        })
    }

    fn of_reported(reported: &ReportedRange) -> Totals {
        let report = &reported.report;
        Totals {
            keys: per_database(&report.keys),
            expiring_keys: per_database(&report.expiring_keys),
            bytes: counted_bytes(reported.shape.as_ref(), report.bytes),
            database_bytes: reported.database_bytes(),
            applied: report.index,
        }
    }
}

/// Messages leave out the zeros at the end.
fn per_database(numbers: &[u64]) -> PerDatabase {
    numbers.iter().copied().collect()
}

fn add(sums: &mut PerDatabase, more: &PerDatabase) {
    sums.merge(more, u64::saturating_add);
}
