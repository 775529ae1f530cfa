//! Counts the keys with an expiry, for INFO at this node or another.

use dstore_storage::layout::{key, local};
use dstore_storage::{RangeId, Reader};
use dstore_wire::channels::Expires;
use dstore_wire::{DATABASES, Now};

use crate::{NodeError, metadata};

/// One INFO reads at most this many records of a node's expiry indexes. Bounds how long it blocks the loop.
pub(super) const RECORDS_MAX: usize = 10_000;

/// Counts in a range of this node by database, soonest first, while records are `left`.
pub(super) fn count(now: Now, data: &dyn Reader, range: RangeId, left: &mut usize) -> Result<Vec<Expires>, NodeError> {
    let mut expires = vec![Expires::default(); usize::from(DATABASES)];
    metadata::scan(data, local::expiry_span(range), *left, |index_key, _| {
        *left -= 1;
        let (deadline_ms, data_key) = local::decode_expiry(index_key)?;
        // A longer data key is left from a deleted value, not a key of its own.
        let decoded = key::decode(data_key).ok().filter(|decoded| decoded.sub.is_empty())?;
        let one = Expires { keys: 1, left_ms: deadline_ms.saturating_sub(now.wall_ms()) };
        add(expires.get_mut(usize::from(decoded.db))?, one);
        Some(())
    })?;
    Ok(expires)
}

pub(super) fn add(sum: &mut Expires, more: Expires) {
    *sum = Expires { keys: sum.keys.saturating_add(more.keys), left_ms: sum.left_ms.saturating_add(more.left_ms) };
}
