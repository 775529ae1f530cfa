//! Looks up key versions for WATCH and EXEC on the leader, including unapplied writes.

use dstore_kv::{Meter, ViewError};
use dstore_storage::Engine;
use dstore_storage::layout::Stamp;
use dstore_wire::{Now, Watched, planted};

use super::proposals::Proposals;
use crate::concurrency::ConcurrencyManager;
use crate::eval::Versions;
use crate::eval::view::IoMode;
use crate::pool::absent_keys::is_absent;
use crate::replica::Replica;

/// Calls `read` with a view of the key versions that includes unapplied writes.
pub(super) fn with_versions<T>(
    now: Now,
    (io, meter): (IoMode, &Meter<'_>),
    proposals: &mut Proposals,
    concurrency: &ConcurrencyManager,
    replica: &Replica<impl Engine>,
    read: impl FnOnce(Versions<'_>) -> T,
) -> T {
    let stamp = proposals.stamp(now, replica);
    let at = if planted!(replica, WatchMissesExpiry) { Stamp::ZERO } else { stamp };
    let view = &proposals.view(io, replica).within(proposals.ownership());
    let seen = view.ownership.map_or(Stamp::from_u64(u64::MAX), |_| proposals.before_next_version(replica));
    read(Versions { view, absent: Some(concurrency.absent()), at, seen, meter })
}

/// Whether all watched keys still have their versions.
pub(super) fn are_unchanged(
    now: Now,
    watched: &[Watched],
    reading: (IoMode, &Meter<'_>),
    proposals: &mut Proposals,
    concurrency: &ConcurrencyManager,
    replica: &Replica<impl Engine>,
) -> Result<bool, ViewError> {
    for Watched { db, key, version } in watched {
        let current = with_versions(now, reading, proposals, concurrency, replica, |versions| {
            versions.since(*db, key, *version)
        })?;
        if current != *version {
            mark!(WatchedKeyChanged);
            if is_absent(current) {
                mark!(WatchedKeyExpired);
                // The key may have expired. Log the time, so that it never reappears.
                proposals.log_timestamp(now, replica);
            }
            return Ok(false);
        }
    }
    Ok(true)
}
