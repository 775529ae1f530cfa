//! [`Budget`]: a token bucket for the bytes of outgoing snapshots.

use std::time::{Duration, Instant};

/// Unused time counts up to this. It makes up for late timers, and keeps a burst too short for clients to notice.
const BURST: Duration = Duration::from_millis(10);
const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Bytes are sent first and paid for afterwards, so a piece of any size passes at any rate.
#[derive(Default)]
pub(super) struct Budget {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// In billionths of a byte. Negative while sent bytes are not paid for.
    balance: i128,
    refilled_at: Option<Instant>,
}

impl Budget {
    /// Adds what the time since the last call has earned. A new rate also applies to the debt.
    pub(super) fn refill(&mut self, now: Instant, bytes_per_second: u64) {
        let earned = |time: Duration| (time.as_nanos() as i128).saturating_mul(bytes_per_second.into());
        let passed = self.refilled_at.replace(now).map_or(Duration::ZERO, |before| now - before);
        self.bytes_per_second = bytes_per_second;
        self.balance = match bytes_per_second {
            0 => 0,
            _ => self.balance.saturating_add(earned(passed)).min(earned(BURST)),
        };
    }

    pub(super) fn charge(&mut self, bytes: usize) {
        if self.bytes_per_second > 0 {
            self.balance -= bytes as i128 * NANOS_PER_SECOND;
        }
    }

    /// How long after the last refill more may be sent; none if at once.
    pub(super) fn wait(&self) -> Option<Duration> {
        let nanos = (self.balance < 0).then(|| self.balance.unsigned_abs().div_ceil(self.bytes_per_second.into()))?;
        Some(Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_kept_and_idle_time_is_not_made_up_for() {
        let (start, mut budget) = (Instant::now(), Budget::default());
        let mut wait_ms = |at_ms, rate, bytes| {
            budget.refill(start + Duration::from_millis(at_ms), rate);
            budget.charge(bytes);
            budget.wait().map(|wait| wait.as_millis())
        };
        assert_eq!(wait_ms(0, 1000, 500), Some(500));
        assert_eq!(wait_ms(10, 1000, 100), Some(590));
        assert_eq!(wait_ms(603, 1000, 100), Some(97), "a late timer costs nothing");
        assert_eq!(wait_ms(5000, 1000, 100), Some(90));
        assert_eq!(wait_ms(5000, 10_000, 0), Some(9), "a new rate counts at once");
        assert_eq!(wait_ms(5000, 0, usize::MAX), None);
        assert_eq!(wait_ms(1 << 45, u64::MAX, 1 << 30), None);
    }
}
