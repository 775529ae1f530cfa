//! [`History`]: what a node stores about the starts of its own disk and of its peers' disks; and how starts are numbered.

use dstore_rpc::Incarnation;
use dstore_storage::Log;
use dstore_wire::rollback::{DiskPoint, Witnessed};

/// A node remembers so many of its starts. A peer that has missed more of them compares only the offset of the log.
const STARTS_MAX: usize = 64;

/// The low bits of an incarnation count the starts. The others are a date in milliseconds.
const COUNT_BITS: u32 = 20;

/// A later date counts as this one, in the year 2248. That leaves as much room again for the starts after it.
const DATE_MS_MAX: u64 = u64::MAX >> (COUNT_BITS + 1);

/// If the clock is behind the previous start, the date advances by a random step of up to this size instead.
const STEP_MS_MAX: u64 = 1 << 20;

/// The stored state from which a node finds disks that went back in time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The points at which the latest starts on this disk began, oldest first. They must be durable before the node runs.
    pub starts: Vec<DiskPoint>,
    /// The last [`Output::Witnessed`](crate::Output::Witnessed), or an earlier one.
    pub witnessed: Witnessed,
}

impl History {
    /// Adds a start. Nothing may have been submitted to its log yet.
    pub fn add_start(&mut self, incarnation: Incarnation, log: &dyn Log) {
        self.starts.drain(..self.starts.len().saturating_sub(STARTS_MAX - 1));
        self.starts.push(DiskPoint { incarnation: incarnation.0, log_offset: log.durable_offset() });
    }
}

/// Whether a disk has passed through the point `seen`. If not, it has gone back in time, or is a copy that went its own way.
///
/// `log_offset` is where the log of the last of its `starts` is now.
pub fn has_passed(starts: &[DiskPoint], log_offset: u64, seen: DiskPoint) -> bool {
    let (up_to_seen, later) = starts.split_at(starts.partition_point(|start| start.incarnation <= seen.incarnation));
    // A start before the first of the list may have been dropped from it.
    let knows_start = up_to_seen.last().is_none_or(|start| start.incarnation == seen.incarnation);
    knows_start && seen.log_offset <= later.first().map_or(log_offset, |next| next.log_offset)
}

/// The incarnation of the start after `previous`, at the date `wall_us`.
///
/// A count alone would repeat on an older copy of the disk, and ranges would answer the new start's requests from the records of the
/// forgotten one. So the date comes first.
pub fn next_incarnation(previous: Incarnation, wall_us: u64, random: u64) -> Incarnation {
    let (previous_ms, now_ms) = (previous.0 >> COUNT_BITS, (wall_us / 1000).min(DATE_MS_MAX));
    let date_ms = if now_ms > previous_ms { now_ms } else { previous_ms + 1 + random % STEP_MS_MAX };
    Incarnation(date_ms.saturating_mul(1 << COUNT_BITS) | start_count(previous.0.wrapping_add(1)))
}

/// How often a node had been started at this incarnation.
pub fn start_count(incarnation: u64) -> u64 {
    incarnation % (1 << COUNT_BITS)
}

#[cfg(test)]
mod tests {
    use dstore_storage::MemoryLog;

    use super::*;

    fn point(incarnation: u64, log_offset: u64) -> DiskPoint {
        DiskPoint { incarnation, log_offset }
    }

    #[test]
    fn a_disk_has_passed_only_through_its_own_starts_and_only_up_to_the_next() {
        let starts = [point(10, 100), point(20, 200), point(30, 300)];
        let has = |incarnation, offset| has_passed(&starts, 350, point(incarnation, offset));
        assert!(has(10, 150) && has(10, 200) && has(20, 300) && has(30, 350));
        assert!(
            !has(20, 301),
            "a snapshot was taken during that start, even if the log has grown past the offset since"
        );
        assert!(!has(30, 351), "the process was set back together with its disk");
        assert!(!has(25, 200) && !has(40, 200), "the disk was copied before that start");
        assert!(has(5, 100) && !has(5, 101), "of a start before the list, only the offset counts");
    }

    #[test]
    fn only_the_latest_starts_are_kept() {
        let mut history = History::default();
        (1..=100).for_each(|start| history.add_start(Incarnation(start), &MemoryLog::new()));
        assert_eq!(Vec::from_iter(history.starts.iter().map(|start| start.incarnation)), Vec::from_iter(37..=100));
    }

    #[test]
    fn a_start_on_an_old_copy_gets_a_new_number_whatever_the_clock_says() {
        const DATE_US: u64 = 1_800_000_000_000_000;
        let copied = next_incarnation(Incarnation(7), DATE_US, 0);
        let forgotten = next_incarnation(copied, DATE_US + 1000, 0);
        assert!(next_incarnation(copied, DATE_US + 2000, 0) > forgotten && forgotten > copied);
        let with_slow_clock = [1, 2].map(|random| next_incarnation(copied, 0, random));
        assert!(with_slow_clock[0] > copied && with_slow_clock[0] != with_slow_clock[1]);
        assert_eq!([copied, forgotten, with_slow_clock[0]].map(|start| start_count(start.0)), [8, 9, 9]);
        let far = next_incarnation(copied, u64::MAX, 0);
        assert!(next_incarnation(far, u64::MAX, u64::MAX) > far);
    }
}
