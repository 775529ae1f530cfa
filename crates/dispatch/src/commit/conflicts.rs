//! [`ConflictStats`]: tracks the recent conflict rate of local writes, to decide whether they run optimistically, try-lock
//! their keys first, or are forwarded to one leader.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;

use super::batch_size::BATCH_REQUESTS_MIN;
use super::context::Context;

/// Batches try to lock their keys in advance while more than one in this many requests is aborted needlessly, that is, only because another
/// request in its batch had a conflict. `NEEDLESS_ABORTS_BURST_MAX` allows for short bursts of such aborts.
const REQUESTS_PER_TOLERATED_ABORT: usize = 4;
const NEEDLESS_ABORTS_BURST_MAX: usize = 12;

/// Contention counts as widespread if more than one in this many writes has a conflict, not counting repeated conflicts on the same key.
/// All writes to the affected ranges are then forwarded to one leader.
const WRITES_PER_TOLERATED_CONFLICT: usize = 10;
const TOLERATED_CONFLICT_BURST_MAX: usize = 7;

/// How many keys of recent conflicts are remembered. Another conflict on one of them indicates a single hot key, so it does not count
/// towards widespread contention.
const RECENT_CONFLICT_KEYS_MAX: usize = 16;

/// How many of every `WRITES_PER_TOLERATED_CONFLICT` requests of a batch may conflict before the contention counts as widespread.
/// Widespread contention sends all writes to one node, which is the last resort.
#[derive(Clone, Copy, Debug)]
pub(super) enum ConflictTolerance {
    Few = 1,
    /// Votes are slow, so probably no node has time for the work of the others.
    Most = 6,
    /// The batch is large. Its conflicts make the next batches smaller instead.
    All = WRITES_PER_TOLERATED_CONFLICT as isize,
}

impl ConflictTolerance {
    pub(super) fn of(members: usize, context: &Context<'_>) -> ConflictTolerance {
        match members > 2 * BATCH_REQUESTS_MIN {
            true => ConflictTolerance::All,
            false if context.are_votes_slow() => ConflictTolerance::Most,
            false => ConflictTolerance::Few,
        }
    }
}

/// Tracks how often this node's writes conflict, to decide whether they should lock their keys first or be forwarded to one leader.
#[derive(Debug, Default)]
pub(super) struct ConflictStats {
    /// Two measures of how frequent conflicts are. `waste` rises when a request aborts only because another one in its batch had a
    /// conflict. `contention` rises when a write conflicts on a key that is not in `recent`. Every request lowers both, as in a leaky
    /// bucket.
    waste: usize,
    contention: usize,
    /// The hashes of the keys of the last conflicts.
    recent: VecDeque<u64>,
}

impl ConflictStats {
    /// Updates the conflict rates after a batch of `members` requests has ended. `keys` are the keys that had conflicts. `spared` counts
    /// the requests that had no conflict themselves, although their batch had one.
    pub(super) fn record_batch_conflicts<'a>(
        &mut self,
        members: usize,
        spared: usize,
        tolerance: ConflictTolerance,
        keys: impl Iterator<Item = &'a Bytes>,
    ) {
        for hash in keys.map(|key| BuildHasherDefault::<DefaultHasher>::default().hash_one(key)) {
            if !self.recent.contains(&hash) {
                self.recent.push_front(hash);
                self.recent.truncate(RECENT_CONFLICT_KEYS_MAX);
                self.contention += WRITES_PER_TOLERATED_CONFLICT;
            }
        }
        self.contention = self
            .contention
            .saturating_sub(members * tolerance as usize)
            .min(2 * TOLERATED_CONFLICT_BURST_MAX * WRITES_PER_TOLERATED_CONFLICT);
        // Batches try-lock their keys as long as `waste` is high. The generous cap keeps a few lucky large batches from draining it.
        self.waste = (self.waste + spared * REQUESTS_PER_TOLERATED_ABORT)
            .saturating_sub(members)
            .min(10 * NEEDLESS_ABORTS_BURST_MAX * REQUESTS_PER_TOLERATED_ABORT);
    }

    /// Whether conflicts are rare enough to retry the requests on this node, instead of forwarding them to a range's leader. `count` is the
    /// number of conflicts in a batch of `members` requests.
    pub(super) fn are_conflicts_sporadic(&self, count: usize, members: usize) -> bool {
        !self.is_contention_widespread() && count <= members.div_ceil(2)
    }

    pub(super) fn should_try_lock(&self) -> bool {
        self.waste >= NEEDLESS_ABORTS_BURST_MAX * REQUESTS_PER_TOLERATED_ABORT
    }

    pub(super) fn is_contention_widespread(&self) -> bool {
        self.contention >= TOLERATED_CONFLICT_BURST_MAX * WRITES_PER_TOLERATED_CONFLICT
    }
}

#[cfg(test)]
mod tests {
    use super::ConflictTolerance::{All, Few, Most};
    use super::*;

    /// Returns `(should_try_lock, is_contention_widespread)` after ten batches of 32 requests, each with `count` conflicts.
    fn after(count: usize, tolerance: ConflictTolerance, key: fn(usize) -> usize) -> (bool, bool) {
        let mut conflicts = ConflictStats::default();
        for batch in 0..10 {
            let keys = Vec::from_iter((0..count).map(|at| Bytes::from(key(32 * batch + at).to_string())));
            conflicts.record_batch_conflicts(32, 32 - count, tolerance, keys.iter());
        }
        (conflicts.should_try_lock(), conflicts.is_contention_widespread())
    }

    #[test]
    fn rare_conflicts_need_try_locks_frequent_ones_forwarding_and_a_hot_key_neither() {
        assert_eq!(
            [after(2, Few, |at| at), after(8, Few, |at| at), after(32, Few, |_| 0)],
            [(true, false), (true, true), (false, false)]
        );
    }

    #[test]
    fn while_votes_are_slow_most_writes_must_conflict_before_they_are_forwarded() {
        let is_widespread = |(count, tolerance)| after(count, tolerance, |at| at).1;
        assert_eq!([(16, Most), (24, Most), (32, All)].map(is_widespread), [false, true, false]);
    }
}
