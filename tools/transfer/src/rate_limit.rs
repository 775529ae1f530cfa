//! [`RateLimit`]: the `--rate` of a backup or an export, which several threads share.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A limit on the bytes that all its users together move in a second.
pub struct RateLimit {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// The time by which the limit allows all bytes so far.
    due: Mutex<Instant>,
}

impl RateLimit {
    /// Creates a limit; 0 stands for none.
    pub fn new(bytes_per_second: u64) -> RateLimit {
        RateLimit { bytes_per_second, due: Mutex::new(Instant::now()) }
    }

    /// Sleeps as long as the limit requires for `bytes`, which the caller has moved since `began`.
    pub fn wait(&self, began: Instant, bytes: u64) {
        std::thread::sleep(self.add(began, bytes).saturating_duration_since(Instant::now()));
    }

    /// Returns when the work may go on. The time of the work itself counts, but an earlier idle time does not.
    fn add(&self, began: Instant, bytes: u64) -> Instant {
        if self.bytes_per_second == 0 {
            return began;
        }
        let mut due = self.due.lock().unwrap_or_else(PoisonError::into_inner);
        *due = began.max(*due) + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        *due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simultaneous_work_adds_up_and_idle_time_allows_no_burst() {
        let (limit, second) = (RateLimit::new(100), Duration::from_secs(1));
        let start = Instant::now();
        assert_eq!(limit.add(start, 100), start + second);
        assert_eq!(limit.add(start, 200), start + 3 * second);
        assert_eq!(limit.add(start + 60 * second, 100), start + 61 * second);
        assert_eq!(RateLimit::new(0).add(start, 100), start);
    }
}
