//! [`PendingPositions`]: the complete restore points that the archiver has written, but that may not be uploaded yet.
//!
//! The nodes may discard their logs up to a reported position. So the archiver reports one only when the upload has covered its time.

use std::collections::VecDeque;

use crate::point::RestorePoint;

/// During a long outage of the bucket, later positions replace the last one. That only makes the nodes keep their logs a little longer.
const POSITIONS_MAX: usize = 64;

/// See the [module](self).
#[derive(Default)]
pub(super) struct PendingPositions {
    /// Each position with the archive's time at it, in ascending order.
    queue: VecDeque<(u64, RestorePoint)>,
    last_ms: u64,
}

impl PendingPositions {
    /// Adds the position at which the archive has reached the time `covered_ms`. It is ignored unless that time has advanced, since an
    /// earlier upload with the same time would not prove it durable.
    pub(super) fn push(&mut self, covered_ms: u64, position: RestorePoint) {
        if covered_ms > self.last_ms {
            self.last_ms = covered_ms;
            self.queue.truncate(POSITIONS_MAX - 1);
            self.queue.push_back((covered_ms, position));
        }
    }

    /// Removes the positions up to the durable time `covered_ms`, and returns the last of them.
    pub(super) fn pop_durable(&mut self, covered_ms: u64) -> Option<RestorePoint> {
        let count = self.queue.partition_point(|(ms, _)| *ms <= covered_ms);
        self.queue.drain(..count).next_back().map(|(_, position)| position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_reported_only_when_its_time_is_stored() {
        let (mut pending, at) = (PendingPositions::default(), |index| RestorePoint::of_single_range(1, index, 1));
        for (ms, index) in [(10, 1), (20, 2), (20, 3)].into_iter().chain((30..1000).map(|ms| (ms, ms))) {
            pending.push(ms, at(index));
        }
        assert_eq!(pending.queue.len(), POSITIONS_MAX);
        let reported = [9, 25, 25, 999].map(|ms| pending.pop_durable(ms));
        assert_eq!(reported, [None, Some(at(2)), None, Some(at(999))]);
    }
}
