//! [`PauseDetector`]: watches for jumps (steps) of the wall clock. A jump may mean that the machine was paused while its monotonic clock
//! stood still.
//!
//! A hypervisor may stop all clocks of a paused VM. When the VM resumes, a leader's lease seems to hold although another node leads. A
//! guest agent or NTP then corrects the wall clock, but nothing corrects the monotonic clock. So a step of the wall clock may mean a
//! pause. A false alarm costs one round of heartbeats.

use dstore_wire::Now;

/// The offset between the wall clock and the monotonic clock must change by more than this to count as a clock step. Smaller changes are
/// noise, because the clocks are read one after the other.
const CLOCK_STEP_US_MIN: u64 = 1000;

/// Detects jumps of the wall clock by comparing it with the monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct PauseDetector {
    /// The wall clock minus the monotonic clock in microseconds, when the detector last compared the two.
    offset_us: i64,
}

impl PauseDetector {
    pub(crate) fn new(now: Now) -> PauseDetector {
        PauseDetector { offset_us: now.wall_us.wrapping_sub(now.mono.as_nanos() / 1000).cast_signed() }
    }

    /// Whether the wall clock has jumped relative to the monotonic clock since the previous call.
    pub(crate) fn detect_wall_clock_jump(&mut self, now: Now) -> bool {
        let before = std::mem::replace(self, PauseDetector::new(now));
        self.offset_us.abs_diff(before.offset_us) > CLOCK_STEP_US_MIN
    }
}
