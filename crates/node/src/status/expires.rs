//! Counts the keys with an expiry, for INFO at this node or another.

use dstore_kv::PerDatabase;
use dstore_range::Range;
use dstore_storage::layout::{key, local};
use dstore_storage::{Engine, Reader};
use dstore_wire::Now;
use dstore_wire::channels::Expires;

use crate::{NodeError, metadata};

/// One INFO reads at most this many records of a node's expiry indexes. Bounds how long it blocks the loop.
const RECORDS_MAX: usize = 10_000;
const RECORDS_MIN: usize = 8;

/// The records that one INFO may still read, and the part of them that each range gets.
pub(super) struct Budget {
    left: usize,
    each: usize,
}

impl Budget {
    pub(super) fn for_ranges(count: usize) -> Budget {
        Budget { left: RECORDS_MAX, each: (RECORDS_MAX / count.max(1)).max(RECORDS_MIN) }
    }
}

/// The keys with an expiry in a range of this node, by database. Their mean time to live is that of the soonest, as many as the budget
/// allows. So is their number, until the range has counted them.
pub(super) fn count<E: Engine>(
    now: Now,
    data: &dyn Reader,
    replica: &Range<E>,
    Budget { left, each }: &mut Budget,
) -> Result<Vec<Expires>, NodeError> {
    let counted = replica.expiring_counts()?;
    let records = if counted.is_some() { *each } else { *left };
    let mut expires = PerDatabase::default();
    metadata::scan(data, local::key_expiry_span(replica.id()), records, |index_key, _| {
        *left = left.saturating_sub(1);
        let (deadline_ms, data_key) = local::decode_expiry(index_key)?;
        // A longer data key is left from a deleted value, not a key of its own.
        let decoded = key::decode(data_key).ok().filter(|decoded| decoded.sub.is_empty())?;
        let one = Expires { keys: 1, left_ms: deadline_ms.saturating_sub(now.wall_ms()) };
        add(expires.get_mut(decoded.db), one);
        Some(())
    })?;
    for (db, keys) in counted.iter().flat_map(PerDatabase::iter) {
        let seen = expires.get_mut(db);
        *seen = Expires { keys, left_ms: seen.left_ms.checked_div(seen.keys).unwrap_or(0).saturating_mul(keys) };
    }
    Ok(expires.values().into())
}

pub(super) fn add(sum: &mut Expires, more: Expires) {
    *sum = Expires { keys: sum.keys.saturating_add(more.keys), left_ms: sum.left_ms.saturating_add(more.left_ms) };
}
