//! Heartbeat rounds: they prove to the leader that a quorum still followed it at a known time.
//!
//! Every heartbeat contains the number of its round. A round answered by a quorum proves two things: there was no later
//! leader when the round *began*, so reads that arrived before it may be answered (dissertation, section 6.4); and
//! there will be none for one lease after that (section 6.4.1).

use std::collections::VecDeque;

use crate::types::Time;

/// A lease can only be based on this many recent rounds; answers to older ones only show that the follower is alive.
const ROUNDS_KEPT: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// Number of the latest round; the first is 1.
    pub(crate) current: u64,
    /// Answers to this and earlier rounds give no lease, because a leadership transfer was in progress, or the lease was dropped.
    pub(crate) lease_floor: u64,
    sent: VecDeque<(u64, Time)>,
}

impl Rounds {
    pub(crate) fn begin(&mut self, now: Time) -> u64 {
        self.current += 1;
        if self.sent.len() == ROUNDS_KEPT {
            self.sent.pop_front();
        }
        self.sent.push_back((self.current, now));
        self.current
    }

    /// When a round was sent, if still known.
    pub(crate) fn sent_at(&self, round: u64) -> Option<Time> {
        let first = self.sent.front()?.0;
        let offset = usize::try_from(round.checked_sub(first)?).ok()?;
        self.sent.get(offset).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_rounds_are_remembered() {
        let mut rounds = Rounds::default();
        for i in 1..=100 {
            assert_eq!(rounds.begin(Time::from_millis(i)), i);
        }
        assert_eq!(rounds.sent_at(100), Some(Time::from_millis(100)));
        assert_eq!(rounds.sent_at(37), Some(Time::from_millis(37)));
        assert_eq!(rounds.sent_at(36), None);
        assert_eq!(rounds.sent_at(101), None);
        assert_eq!(rounds.sent_at(0), None);
    }
}
