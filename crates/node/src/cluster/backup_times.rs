//! The record of what `dstore backup` has stored. It is in the system range: every node has that, and no backup or archive does.

use dstore_range::SYSTEM_RANGE;
use dstore_storage::layout::system;
use dstore_wire::Now;
use dstore_wire::dates::BackupTimes;

use super::admin::{Answer, done, pending, require_served};
use super::store::Store;
use crate::{NodeError, metadata};

/// The times according to this node's copy of the system range.
pub(crate) fn read(ranges: &impl Store) -> Result<BackupTimes, NodeError> {
    Ok(metadata::decode(ranges.data().get(&system::backup_times_key())?).unwrap_or_default())
}

/// Stores the later of the known and the reported times and gaps. A report without any time clears all.
pub(super) fn report(now: Now, reported: &BackupTimes, ranges: &mut impl Store) -> Answer {
    require_served(SYSTEM_RANGE, ranges)?;
    let key = system::backup_times_key();
    let logged: BackupTimes = metadata::decode(ranges.read_system(&key)?).unwrap_or_default();
    let clears = *reported == BackupTimes::default();
    // A time in the future would silence the alerts until then.
    let later = |known: u64, new: u64| if clears { 0 } else { known.max(new).min(now.wall_ms()) };
    let gaps = match (&logged.gaps, &reported.gaps) {
        (Some(known), Some(new)) if new.checked_ms < known.checked_ms && known.checked_ms <= now.wall_ms() => {
            &logged.gaps
        }
        (_, None) if !clears => &logged.gaps,
        _ => &reported.gaps,
    };
    let times = BackupTimes {
        backup_ms: later(logged.backup_ms, reported.backup_ms),
        archive_ms: later(logged.archive_ms, reported.archive_ms),
        gaps: gaps.clone(),
    };
    if times != logged {
        ranges.write_system(now, metadata::put(key, &times));
    }
    // Each repetition of such a report would store another time.
    let is_ahead = reported.backup_ms.max(reported.archive_ms) > now.wall_ms();
    Ok(if is_ahead || read(ranges)? == times { done("stored") } else { pending("") })
}
