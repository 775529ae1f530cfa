//! [`PauseDetector`]: notices from the date that the monotonic clock has stood still.
//!
//! A hypervisor may stop all clocks of a paused guest. When it resumes, a leader's lease seems to hold although another node leads.
//! A guest agent or NTP then sets the date, and nothing sets the monotonic clock. So a step of the date may mean a pause. A false
//! alarm costs one round of heartbeats.

use dstore_wire::Now;

/// The two clocks are read one after the other, so they may differ by this much without a step.
const STEP_US_MIN: u64 = 1000;

/// See the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct PauseDetector {
    /// The date minus the monotonic clock, at the last look.
    offset_us: i64,
}

impl PauseDetector {
    pub(crate) fn new(now: Now) -> PauseDetector {
        PauseDetector { offset_us: now.wall_us.wrapping_sub(now.mono.as_nanos() / 1000).cast_signed() }
    }

    /// Whether the date was set since the last look.
    pub(crate) fn look(&mut self, now: Now) -> bool {
        let before = std::mem::replace(self, PauseDetector::new(now));
        self.offset_us.abs_diff(before.offset_us) > STEP_US_MIN
    }
}
