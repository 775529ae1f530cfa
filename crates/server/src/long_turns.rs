//! Counts the turns of a thread's event loop that take much processor time, for INFO.
//!
//! To read a thread's processor time takes a system call. So it is read only when a turn ends at least [`SAMPLE_INTERVAL`] after the last
//! reading. A turn may be charged for the short turns before it, but never for more than that interval.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::workers::processor_time;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);

/// A turn is long if it takes more than this.
const SHORT_TURN_MAX: Duration = Duration::from_millis(10);

/// The upper bounds of the classes. They repeat for each further power of ten.
const BOUNDS_MS: [u64; 6] = [15, 20, 30, 50, 70, 100];

thread_local! {
    static TURNS: RefCell<LongTurns> = const { RefCell::new(LongTurns { sample: None, counts: BTreeMap::new() }) };
}

/// Notes the end of a turn on this thread.
#[inline]
pub(crate) fn note_turn() {
    TURNS.with_borrow_mut(|turns| turns.note(Instant::now(), processor_time));
}

/// The bounds of the classes that have turns of this thread, ascending, each with its count.
pub(crate) fn counts() -> Vec<(u64, u64)> {
    TURNS.with_borrow(|turns| turns.counts.clone().into_iter().collect())
}

#[derive(Default)]
struct LongTurns {
    /// When the processor time is due to be read again, and its last value.
    sample: Option<(Instant, Duration)>,
    counts: BTreeMap<u64, u64>,
}

impl LongTurns {
    fn note(&mut self, now: Instant, processor_time: impl FnOnce() -> Duration) {
        if self.sample.is_some_and(|(due, _)| now < due) {
            return;
        }
        let used = processor_time();
        let Some((_, before)) = self.sample.replace((now + SAMPLE_INTERVAL, used)) else { return };
        let turn = used.saturating_sub(before);
        if turn > SHORT_TURN_MAX {
            let mut bounds = (0..10).flat_map(|power| BOUNDS_MS.map(|ms| ms * 10_u64.pow(power)));
            let bound = bounds.find(|ms| turn <= Duration::from_millis(*ms));
            *self.counts.entry(bound.unwrap_or(u64::MAX)).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_counts_by_its_processor_time_and_not_by_its_wait() {
        let (mut turns, mut now, mut used) = (LongTurns::default(), Instant::now(), Duration::ZERO);
        for (wait_ms, work_ms) in [(0, 500), (900, 10), (0, 100), (0, 101), (5, 71), (0, 2500)] {
            now += Duration::from_millis(wait_ms + work_ms);
            used += Duration::from_millis(work_ms);
            turns.note(now, || used);
        }
        assert_eq!(Vec::from_iter(turns.counts.clone()), [(100, 2), (150, 1), (3000, 1)], "the start is no turn");
        turns.note(now + SAMPLE_INTERVAL / 2, || panic!("a short turn makes no system call"));
    }
}
