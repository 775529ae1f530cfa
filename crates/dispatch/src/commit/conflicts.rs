//! [`Conflicts`]: tracks the recent conflict rate of local writes, to decide whether they run optimistically, reserve their keys, or are forwarded.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;

/// Batches reserve their keys while more than one member in N would fail for another member's conflict. `WASTED_EXCESS` tolerates random bursts.
const WASTED_ONE_IN: usize = 4;
const WASTED_EXCESS: usize = 12;

/// Ranges are *crowded* if more than one write in N conflicts, each on a different key. All their writes then go to one home range.
const CROWDED_ONE_IN: usize = 10;
const CROWDED_EXCESS: usize = 7;

/// The number of conflicting keys remembered. A key that recurs is hot and gets its own home range, so it does not count as crowding.
const RECENT_KEYS: usize = 16;

/// Leaky-bucket counters of the conflicts of this node's write batches.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// Each counter grows while its rate (`WASTED_ONE_IN`, `CROWDED_ONE_IN`) is exceeded, and shrinks otherwise.
    waste: usize,
    crowding: usize,
    /// The hashes of the keys of the last conflicts.
    recent: VecDeque<u64>,
}

impl Conflicts {
    /// Counts an ended batch. `keys` caused its conflicts; `spared` is the number of members of a conflicting batch that had no conflict themselves.
    pub(super) fn note_batch<'a>(&mut self, members: usize, spared: usize, keys: impl Iterator<Item = &'a Bytes>) {
        for hash in keys.map(|key| BuildHasherDefault::<DefaultHasher>::default().hash_one(key)) {
            if !self.recent.contains(&hash) {
                self.recent.push_front(hash);
                self.recent.truncate(RECENT_KEYS);
                self.crowding += CROWDED_ONE_IN;
            }
        }
        self.crowding = self.crowding.saturating_sub(members).min(2 * CROWDED_EXCESS * CROWDED_ONE_IN);
        // The cap is high, because several large batches in a row may avoid conflicts by chance.
        self.waste =
            (self.waste + spared * WASTED_ONE_IN).saturating_sub(members).min(10 * WASTED_EXCESS * WASTED_ONE_IN);
    }

    /// Whether `count` conflicts in a batch of `members` can be chance, so that retrying here is better than forwarding.
    pub(super) fn is_accident(&self, count: usize, members: usize) -> bool {
        !self.are_crowded() && count <= members.div_ceil(2)
    }

    pub(super) fn need_reservations(&self) -> bool {
        self.waste >= WASTED_EXCESS * WASTED_ONE_IN
    }

    pub(super) fn are_crowded(&self) -> bool {
        self.crowding >= CROWDED_EXCESS * CROWDED_ONE_IN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `(need_reservations, are_crowded)` after ten batches of 32 members, each with `count` conflicts.
    fn after(count: usize, key: fn(usize) -> usize) -> (bool, bool) {
        let mut conflicts = Conflicts::default();
        for batch in 0..10 {
            let keys = Vec::from_iter((0..count).map(|at| Bytes::from(key(32 * batch + at).to_string())));
            conflicts.note_batch(32, 32 - count, keys.iter());
        }
        (conflicts.need_reservations(), conflicts.are_crowded())
    }

    #[test]
    fn rare_conflicts_need_reservations_frequent_ones_a_home_and_a_hot_key_neither() {
        assert_eq!(
            [after(2, |at| at), after(8, |at| at), after(32, |_| 0)],
            [(true, false), (true, true), (false, false)]
        );
    }
}
