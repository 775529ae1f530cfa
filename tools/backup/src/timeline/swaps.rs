//! [`SwapFinder`] recognizes the deletions that may be part of a SWAPDB. The log has only the command's effects: many keys vanish from one
//! database, and as many are written to another at the same timestamp.

use std::collections::BTreeMap;

use dstore_storage::layout::Stamp;

/// The number of recent timestamps whose keys are counted. Ranges are archived in turns, so the parts of a transaction are read apart.
const RECENT_STAMPS_MAX: usize = 1 << 16;
/// The most swaps that are kept. Beyond this limit, the oldest are forgotten.
const SWAPS_MAX: usize = 10_000;

/// The numbers of keys that were deleted and written in one database.
#[derive(Clone, Copy, Default)]
struct KeyCounts {
    deleted: u32,
    written: u32,
}

#[derive(Default)]
pub(super) struct SwapFinder {
    recent: BTreeMap<Stamp, BTreeMap<u8, KeyCounts>>,
    /// The database that got keys, by the timestamp and the database that lost them.
    swaps: BTreeMap<(Stamp, u8), u8>,
}

impl SwapFinder {
    /// Counts a key that was written or deleted. Swaps of fewer than `keys_min` keys are ignored.
    pub(super) fn add_key(&mut self, stamp: Stamp, db: u8, is_deleted: bool, keys_min: usize) {
        let counts = self.recent.entry(stamp).or_default().entry(db).or_default();
        let count = if is_deleted { &mut counts.deleted } else { &mut counts.written };
        *count = count.saturating_add(1);
        self.keep_recent(RECENT_STAMPS_MAX, keys_min);
    }

    fn keep_recent(&mut self, count: usize, keys_min: usize) {
        while self.recent.len() > count
            && let Some((stamp, databases)) = self.recent.pop_first()
        {
            for (db, own) in databases.iter().filter(|(_, own)| own.deleted as usize >= keys_min.max(1)) {
                let mut others = databases.iter().filter(|(other, it)| *other != db && it.written >= own.deleted);
                self.swaps.extend(others.next().map(|(other, _)| ((stamp, *db), *other)));
            }
            while self.swaps.len() > SWAPS_MAX {
                self.swaps.pop_first();
            }
        }
    }

    /// Returns the database that got keys, by the timestamp and the database that lost them.
    pub(super) fn finish(mut self, keys_min: usize) -> BTreeMap<(Stamp, u8), u8> {
        self.keep_recent(0, keys_min);
        self.swaps
    }
}
