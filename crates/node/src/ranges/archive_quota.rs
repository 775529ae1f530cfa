//! [`ArchiveQuota`]: how much log a node may keep for archives, and how long that lasts.

use dstore_raft::Time;
use dstore_storage::log::LogStats;
use dstore_wire::NodeLimits;

use crate::cluster::health::{DiskStatus, Space};

/// The log's index has 32 bytes for each entry, in a buffer that grows by doubling.
pub(super) const MEMORY_BYTES_PER_ENTRY: u64 = 64;
/// The index of the kept entries may take a third of the memory of the caches.
const CACHE_SHARE: u64 = 3;

/// The use of the quota, at the last measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveLogUse {
    /// The size of the whole log. All ranges share its files, so one kept entry keeps all later files.
    pub bytes: u64,
    /// The size up to which it may grow for an archive: `archive_log_bytes_max`, or less if the disk is short.
    pub bytes_max: u64,
    /// The entries that are kept only for an archive.
    pub entries: u64,
    /// How many of these fit into memory.
    pub entries_max: u64,
    /// The time until the quota is used up, at the recent rate of writes, if no archive advances. None without writes.
    pub left_s: Option<u64>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct ArchiveQuota {
    used: ArchiveLogUse,
    /// Whether free space, and not the setting, decides `bytes_max`.
    is_disk_short: bool,
    bytes: Rate,
    entries: Rate,
}

impl ArchiveQuota {
    pub(super) fn used(&self) -> ArchiveLogUse {
        self.used
    }

    /// Takes in the size of the log, and the number of entries that are kept only for an archive.
    pub(super) fn measure(
        &mut self,
        now: Time,
        (bytes, entries): (u64, u64),
        stats: &LogStats,
        disk: &DiskStatus,
        limits: &NodeLimits,
    ) {
        let room = room_on_disk(bytes, disk, limits);
        let bytes_max = room.min(limits.archive_log_bytes_max);
        let entries_max = limits.cache_bytes_max as u64 / CACHE_SHARE / MEMORY_BYTES_PER_ENTRY;
        let by_bytes = bytes_max.saturating_sub(bytes).checked_div(self.bytes.update(now, stats.bytes_total));
        let by_entries = entries_max.saturating_sub(entries).checked_div(self.entries.update(now, stats.records_total));
        let left_s = by_bytes.into_iter().chain(by_entries).min();
        self.used = ArchiveLogUse { bytes, bytes_max, entries, entries_max, left_s };
        self.is_disk_short = room < limits.archive_log_bytes_max;
    }

    /// Why the node can keep nothing more, if so.
    pub(super) fn shortage(&self) -> Option<&'static str> {
        let ArchiveLogUse { bytes, bytes_max, entries, entries_max, .. } = self.used;
        match bytes >= bytes_max {
            true if self.is_disk_short => Some("the disk has too little free space"),
            true => Some("the log has reached archive_log_bytes_max"),
            false => (entries > entries_max).then_some("its entries take too much of memory_bytes_max"),
        }
    }
}

/// The size that the log may have: half of the space that it shares with the free space. Compactions and repairs need the other half.
fn room_on_disk(log_bytes: u64, disk: &DiskStatus, limits: &NodeLimits) -> u64 {
    // The log grows by whole files, each of which holds two of the largest entries.
    let reserve = limits.free_bytes_floor + 2 * limits.entry_bytes_max as u64;
    match disk.free_bytes {
        _ if disk.space != Space::Ample => 0,
        Some(free_bytes) => free_bytes.saturating_add(log_bytes).saturating_sub(reserve) / 2,
        None => u64::MAX,
    }
}

/// The growth of a counter per second, as a moving average.
#[derive(Debug, Default)]
struct Rate {
    last: Option<(Time, u64)>,
    per_second: u64,
}

impl Rate {
    fn update(&mut self, now: Time, total: u64) -> u64 {
        if let Some((then, before)) = self.last.replace((now, total)) {
            let latest = total.saturating_sub(before) * 1000 / (now.since(then).as_millis() as u64).max(1);
            self.per_second = (3 * self.per_second + latest) / 4;
        }
        self.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_rate_of_writes_and_the_tightest_bound() {
        let limits = NodeLimits { archive_log_bytes_max: 10 << 30, entry_bytes_max: 0, ..NodeLimits::default() };
        let left_s = |free_bytes, entries_per_second| {
            let (mut quota, disk) = (ArchiveQuota::default(), DiskStatus { free_bytes, ..DiskStatus::default() });
            for second in 0..100 {
                let (bytes_total, records_total) = (second * (20 << 20), second * entries_per_second);
                let stats = LogStats { bytes_total, records_total, ..LogStats::default() };
                quota.measure(Time::from_millis(second * 1000), (1 << 30, 7_381), &stats, &disk, &limits);
            }
            quota.used().left_s
        };
        assert_eq!(left_s(None, 0), Some(9 * 1024 / 20));
        assert_eq!(left_s(Some(3 << 30), 0), Some(1024 / 20));
        assert_eq!(left_s(None, 10_000), Some(8));
    }
}
