//! [`DrainProgress`] estimates how long a node that is being removed still needs to move its replicas away.

use std::time::Duration;

use indicatif::{HumanBytes, HumanDuration};

/// Tracks how much data a draining node has moved away, to estimate the time left.
#[derive(Default)]
pub(super) struct DrainProgress {
    /// The estimated total of bytes to move off the node. This is the highest remaining amount reported so far, because clients may add
    /// data during the move.
    bytes: u64,
}

impl DrainProgress {
    /// Appends the bytes moved and the estimated time left to the cluster's `report`. The estimate uses the mean rate
    /// so far, because progress jumps by a whole range at a time.
    pub(super) fn format_progress_with_eta(&mut self, report: &str, bytes_left: u64, elapsed: Duration) -> String {
        self.bytes = self.bytes.max(bytes_left);
        if bytes_left == 0 {
            return report.to_owned();
        }
        let moved = self.bytes - bytes_left;
        let time = Duration::try_from_secs_f64(elapsed.as_secs_f64() * bytes_left as f64 / moved as f64);
        let time = time.map(|time| format!(", about {} left", HumanDuration(time.max(Duration::from_secs(1)))));
        format!("{report}: {} of {} moved{}", HumanBytes(moved), HumanBytes(self.bytes), time.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_is_known_once_something_has_moved() {
        let mut drain = DrainProgress::default();
        let mut at = |s, left| drain.format_progress_with_eta("it leaves", left, Duration::from_secs(s));
        assert_eq!(at(0, 300), "it leaves: 0 B of 300 B moved");
        assert_eq!(at(5, 400), "it leaves: 0 B of 400 B moved");
        assert_eq!(at(10, 300), "it leaves: 100 B of 400 B moved, about 30 seconds left");
        assert_eq!(at(40, 0), "it leaves");
    }
}
