//! Looks up key versions for WATCH and EXEC on the leader, including unapplied writes.

use dstore_kv::{Meter, View, ViewError};
use dstore_storage::Engine;
use dstore_storage::layout::Stamp;
use dstore_wire::{Now, Watched, Work};

use super::proposals::Proposals;
use crate::concurrency::ConcurrencyManager;
use crate::eval::KeyVersions;
use crate::eval::view::IoMode;
use crate::pool::absent_keys::is_absent;
use crate::replica::Replica;

/// Calls `read` with a view of the key versions that includes unapplied writes.
pub(super) fn with_key_versions<T>(
    now: Now,
    (io, meter): (IoMode, &Meter<'_>),
    proposals: &mut Proposals,
    concurrency: &ConcurrencyManager,
    replica: &Replica<impl Engine>,
    read: impl FnOnce(KeyVersions<'_>) -> T,
) -> T {
    let at = proposals.next_command_timestamp(now, replica);
    let view = &proposals.view(io, replica).restricted_to(proposals.ownership());
    let seen = view.ownership.map_or(Stamp::from_u64(u64::MAX), |_| proposals.timestamp_before_future_writes(replica));
    read(KeyVersions { view, absent: Some(concurrency.absent_key_versions()), at, seen, meter })
}

/// Whether every watched key of a MULTI still has the version that WATCH saw. A MULTI that has a receipt passes anyway: it has run before.
pub(super) fn passes_watch(
    now: Now,
    work: &Work,
    reading: (IoMode, &Meter<'_>),
    proposals: &mut Proposals,
    concurrency: &ConcurrencyManager,
    replica: &Replica<impl Engine>,
) -> Result<bool, ViewError> {
    let Work::Block { watched, .. } = work else { return Ok(true) };
    if let Some(once) = work.once().filter(|_| !watched.is_empty())
        && proposals.view(reading.0, replica).restricted_to(proposals.ownership()).get(&once.receipt_key)?.is_some()
    {
        return Ok(true);
    }
    for Watched { db, key, version } in watched {
        let current = with_key_versions(now, reading, proposals, concurrency, replica, |versions| {
            versions.version_for_watch_check(*db, key, *version)
        })?;
        if current != *version {
            mark!(WatchedKeyChanged);
            if is_absent(current) {
                mark!(WatchedKeyExpired);
                // The key may have expired. Write the time to the Raft log, so that the key stays expired.
                proposals.ensure_timestamp_is_logged(now, replica);
            }
            return Ok(false);
        }
    }
    Ok(true)
}
