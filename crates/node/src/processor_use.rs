//! [`ProcessorUse`]: how much processor time this node's process has used lately, for the web console.

use std::collections::VecDeque;

use dstore_raft::Time;

use crate::host::Usage;

/// The mean is taken over so many seconds. The kernel counts in steps of 10 ms, so one second would be coarse.
const SECONDS: usize = 5;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct ProcessorUse {
    /// The process's total in microseconds at each of the last ticks, oldest first.
    totals: VecDeque<(Time, u64)>,
}

impl ProcessorUse {
    /// Takes in the usage so far. To be called once a second.
    pub(crate) fn tick(&mut self, now: Time, usage: Usage) {
        // A host that cannot measure reports zeros.
        self.totals.extend(Some((now, usage.user_us + usage.system_us)).filter(|(_, us)| *us > 0));
        self.totals.drain(..self.totals.len().saturating_sub(SECONDS + 1));
    }

    /// The mean use in thousandths of a core; none until the second tick.
    pub(crate) fn millicores(&self) -> Option<u64> {
        let ((first_at, first_us), (last_at, last_us)) = (self.totals.front()?, self.totals.back()?);
        last_us.saturating_sub(*first_us).checked_div(last_at.since(*first_at).as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_use_is_the_mean_of_the_last_seconds() {
        let (mut used, mut usage, mut now_ms) = (ProcessorUse::default(), Usage::default(), 0);
        let mut after = |seconds, millicores: u64| {
            for _ in 0..seconds {
                now_ms += 1000;
                usage.user_us += 750 * millicores;
                usage.system_us += 250 * millicores;
                used.tick(Time::from_millis(now_ms), usage);
            }
            used.millicores()
        };
        assert_eq!(after(3, 0), None);
        assert_eq!(after(1, 1500), None);
        assert_eq!(after(20, 1500), Some(1500));
        assert_eq!(after(4, 0), Some(300));
    }
}
