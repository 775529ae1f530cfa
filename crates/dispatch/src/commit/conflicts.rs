//! [`Conflicts`]: how often this node's own writes have lately met conflicts. That decides how they run.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;

/// Batches reserve their keys while more than one member in so many would fail for another's sake. Chance explains some excess.
const WASTED_ONE_IN: usize = 4;
const WASTED_EXCESS: usize = 12;

/// The writes go to one home if more than one in so many meets a conflict, each on another key.
const CROWDED_ONE_IN: usize = 10;
const CROWDED_EXCESS: usize = 7;

/// A key among those of so many conflicts is hot, and gets a home by itself.
const RECENT_KEYS: usize = 16;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// Each counter grows while its share is exceeded, and shrinks otherwise.
    waste: usize,
    crowding: usize,
    /// The hashes of the keys of the last conflicts.
    recent: VecDeque<u64>,
}

impl Conflicts {
    /// A batch of so many members has ended. `spared` had no part in its conflict, which these keys have caused.
    pub(super) fn note_batch<'a>(&mut self, members: usize, spared: usize, keys: impl Iterator<Item = &'a Bytes>) {
        for hash in keys.map(|key| BuildHasherDefault::<DefaultHasher>::default().hash_one(key)) {
            if !self.recent.contains(&hash) {
                self.recent.push_front(hash);
                self.recent.truncate(RECENT_KEYS);
                self.crowding += CROWDED_ONE_IN;
            }
        }
        self.crowding = self.crowding.saturating_sub(members).min(2 * CROWDED_EXCESS * CROWDED_ONE_IN);
        // Several large batches in a row may be lucky.
        self.waste =
            (self.waste + spared * WASTED_ONE_IN).saturating_sub(members).min(10 * WASTED_EXCESS * WASTED_ONE_IN);
    }

    /// Whether so many members of a batch have met a conflict by chance, so that they need no home.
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

    /// The verdicts after ten batches of 32, each with so many conflicts.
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
