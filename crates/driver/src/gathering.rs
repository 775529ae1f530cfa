//! [`Gathering`]: decides whether a node that forwards requests rests between two turns.
//!
//! A follower serves a request much faster than the leader commits it. With hundreds of clients, it would wake and send a message for every
//! few requests, which then queue at the leader. So it lets them gather, for a small part of the time that they take anyway.

use std::time::Duration;

/// The leader has a queue if so many calls in a row are unanswered.
const QUEUED_CALLS: usize = 32;

/// A turn with more calls has paid for its wake-up and its message.
const FEW_CALLS_MAX: usize = 32;

/// A rest is one part in so many of the time that a call takes.
const REST_ONE_IN: u32 = 32;

/// The kernel cannot time a shorter rest.
const REST_MIN: Duration = Duration::from_micros(100);
const REST_MAX: Duration = Duration::from_micros(700);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    /// Calls to other nodes in this turn.
    calls: usize,
    /// How long the call took that was answered last.
    last_took: Duration,
}

impl Gathering {
    pub(crate) fn note_call(&mut self) {
        self.calls += 1;
    }

    pub(crate) fn note_answer(&mut self, took: Duration) {
        self.last_took = took;
    }

    /// The rest after this turn, if any. `awaits_last` tells whether so many of the last calls are all unanswered.
    pub(crate) fn end_turn(&mut self, awaits_last: impl FnOnce(usize) -> bool) -> Option<Duration> {
        let has_few = (1..=FEW_CALLS_MAX).contains(&std::mem::take(&mut self.calls));
        let rest = (self.last_took / REST_ONE_IN).min(REST_MAX);
        (has_few && rest >= REST_MIN && awaits_last(QUEUED_CALLS)).then_some(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rest_us(calls: usize, took_ms: u64, is_queued: bool) -> Option<u128> {
        let mut gathering = Gathering::default();
        gathering.note_answer(Duration::from_millis(took_ms));
        (0..calls).for_each(|_| gathering.note_call());
        let rest = gathering.end_turn(|_| is_queued);
        assert_eq!(gathering.end_turn(|_| true), None, "the next turn has no calls");
        rest.map(|rest| rest.as_micros())
    }

    #[test]
    fn a_node_rests_only_if_few_requests_join_a_slow_queue() {
        assert_eq!(rest_us(5, 16, true), Some(500));
        assert_eq!(rest_us(5, 10_000, true), Some(700));
        assert_eq!(rest_us(5, 3, true), None);
        assert_eq!(rest_us(5, 16, false), None);
        assert_eq!(rest_us(33, 16, true), None);
    }
}
