//! Simulated time, and the slightly inaccurate clocks of machines.

use std::time::{Duration, Instant};

/// Nanoseconds since the simulation began.
pub type Moment = u64;

/// One microsecond.
pub const MICRO: Moment = 1_000;
/// One millisecond.
pub const MILLI: Moment = 1_000_000;
/// One second.
pub const SECOND: Moment = 1_000_000_000;

/// The initial date; any date of this century would do.
const WALL_START_US: u64 = 1_700_000_000_000_000;
/// The same in milliseconds.
pub const WALL_START_MS: u64 = WALL_START_US / 1000;

/// The clocks that stand still while a machine is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The monotonic one. The date is set when the machine resumes.
    Monotonic,
    /// Both: the machine cannot see the pause.
    Both,
}

/// The clocks of a machine: a monotonic one that runs slightly too fast or too slow, and a wall clock with an error of
/// some milliseconds.
#[derive(Clone, Debug)]
pub struct Clock {
    /// An arbitrary real instant: only differences to it are used.
    epoch: Instant,
    /// The initial value of the monotonic clock.
    start: u64,
    /// How much too fast it runs, in parts per million.
    drift_ppm: i64,
    /// The error of the date.
    wall_offset_us: i64,
    /// A further error of the date, which all machines share.
    common_error_us: i64,
    /// Since when the machine is paused with its clocks.
    stopped: Option<(Moment, Stopped)>,
    /// How long the monotonic clock has stood still before.
    lost: Moment,
}

impl Clock {
    /// Creates a clock. `epoch` is the same for all clocks of a simulation.
    pub fn new(epoch: Instant, start: u64, drift_ppm: i64, wall_offset_us: i64) -> Clock {
        Clock { epoch, start, drift_ppm, wall_offset_us, common_error_us: 0, stopped: None, lost: 0 }
    }

    /// Stops clocks until [`Clock::resume`].
    pub fn stop(&mut self, moment: Moment, which: Stopped) {
        self.stopped.get_or_insert((moment, which));
    }

    /// Lets the clocks go on from where they stopped.
    pub fn resume(&mut self, moment: Moment) {
        let Some((since, which)) = self.stopped.take() else { return };
        self.lost += moment - since;
        if which == Stopped::Both {
            self.wall_offset_us -= ((moment - since) / MICRO).cast_signed();
        }
    }

    /// The value of the monotonic clock, in nanoseconds.
    pub fn monotonic(&self, moment: Moment) -> u64 {
        let moment = self.stopped.map_or(moment, |(since, _)| since) - self.lost;
        let drift = i128::from(moment) * i128::from(self.drift_ppm) / 1_000_000;
        self.start + moment.saturating_add_signed(i64::try_from(drift).expect("a simulation lasts hours at most"))
    }

    /// The same as an `Instant`, for the protocol between nodes.
    pub fn instant(&self, moment: Moment) -> Instant {
        self.epoch + Duration::from_nanos(self.monotonic(moment))
    }

    /// This machine's date, in microseconds since the Unix epoch.
    pub fn wall_us(&self, moment: Moment) -> u64 {
        (WALL_START_US + moment / 1000).saturating_add_signed(self.wall_offset_us + self.common_error_us)
    }

    /// The first moment at which this much time has passed on the machine's own clock since `moment`.
    pub fn after(&self, moment: Moment, own: Duration) -> Moment {
        let own = i128::try_from(own.as_nanos()).unwrap_or(i128::MAX / 2_000_000);
        let rate = 1_000_000 + i128::from(self.drift_ppm);
        // Rounded up, so that no wake-up is too early.
        let wait = own * 1_000_000 / rate + 1;
        moment.saturating_add(u64::try_from(wait).unwrap_or(u64::MAX))
    }

    /// Sets the error of the date.
    pub fn set_wall_offset_us(&mut self, offset_us: i64) {
        self.wall_offset_us = offset_us;
    }

    /// Sets the error of the date that all machines share.
    pub fn set_common_error_us(&mut self, error_us: i64) {
        self.common_error_us = error_us;
    }
}

/// Formats a moment for traces.
pub fn seconds(moment: Moment) -> String {
    format!("{}.{:06}", moment / SECOND, moment / MICRO % 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods)]
    fn stopped_clocks_miss_the_pause() {
        for (which, wall_us) in [(Stopped::Both, 2_000_000), (Stopped::Monotonic, 6_000_000)] {
            let mut clock = Clock::new(Instant::now(), 0, 0, 0);
            clock.stop(SECOND, which);
            clock.resume(5 * SECOND);
            assert_eq!((clock.monotonic(6 * SECOND), clock.wall_us(6 * SECOND)), (2 * SECOND, WALL_START_US + wall_us));
        }
    }

    #[test]
    #[allow(clippy::disallowed_methods)]
    fn a_clock_wakes_nobody_too_early() {
        for drift_ppm in [-900, -1, 0, 1, 900] {
            let clock = Clock::new(Instant::now(), 77, drift_ppm, 5);
            for (moment, own) in [(0, 1), (SECOND, MILLI), (3 * SECOND + 17, 999_999_999)] {
                let later = clock.after(moment, Duration::from_nanos(own));
                let passed = clock.monotonic(later) - clock.monotonic(moment);
                assert!(passed >= own && passed <= own + 3, "{passed} of {own} at {drift_ppm} ppm");
            }
        }
    }
}
