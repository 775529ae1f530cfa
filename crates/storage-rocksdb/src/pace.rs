//! [`Pace`]: decides whether the loop reads from files itself, or leaves that to other threads.
//!
//! A [read from the kernel's cache](crate::nonblocking) takes about 10 us, including RocksDB's work. Handing it to another thread would
//! cost as much again, so the loop does it itself. But if such reads take much of its time, and there are several cores, the loop *rests*:
//! it reads only RocksDB's own memory, and other reads are refused ([`WouldBlock`](dstore_storage::EngineError::WouldBlock)). Other threads
//! then read in parallel.
//!
//! A lookup that fails costs nearly as much as the one that another thread then does. So its time counts twice. And if most lookups
//! fail during a rest, the first attempt of a read makes none for the remainder of that rest.
//!
//! A lone client would only pay for the handovers, so such a rest ends early unless two requests are handed over at the same time.
//!
//! The loop also rests after a lookup that has waited although it should not, as for a file that was being opened on a slow disk.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// In a longer read, the thread has waited for a processor. Most reads are far faster.
const QUICK: Duration = Duration::from_micros(200);

/// After a lookup that takes so long, the loop rests for a while. Waits for a processor are mostly shorter.
const SLOW: Duration = Duration::from_millis(20);
const SLOW_REST_MS: u64 = 1_000;

/// The thread is busy with reads if those that use a file take so much of a window. It then rests for many windows.
const WINDOW_MS: u64 = 10;
const BUSY_US_MIN: u64 = 5_000;
const BUSY_REST_MS: u64 = 200;
/// Such a rest ends after this time, unless handovers have overlapped. The next one still begins `BUSY_REST_MS` after it.
const TRIAL_MS: u64 = 3;

/// Lookups are futile once so many more have failed than succeeded.
const EXCESS_FAILURES_MAX: u64 = 32;

/// See the [module](self). Used by one thread, except for [`Pace::end_handover`].
pub(crate) struct Pace {
    origin: Instant,
    /// No file is read before this time, in milliseconds since `origin`.
    rests_until_ms: AtomicU64,
    has_several_cores: bool,
    /// The number of the current window, and the time of its reads.
    window: AtomicU64,
    busy_us: AtomicU64,
    /// The end of the last rest, if it lasts its full time.
    busy_until_ms: AtomicU64,
    /// Whether a handover has begun since the last one ended.
    is_handed_over: AtomicBool,
    /// During the current rest: the failed lookups, minus those that have succeeded since.
    excess_failures: AtomicU64,
}

impl Pace {
    pub(crate) fn new() -> Pace {
        Pace {
            origin: Instant::now(),
            rests_until_ms: AtomicU64::new(0),
            has_several_cores: std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1),
            window: AtomicU64::new(0),
            busy_us: AtomicU64::new(0),
            busy_until_ms: AtomicU64::new(0),
            is_handed_over: AtomicBool::new(false),
            excess_failures: AtomicU64::new(0),
        }
    }

    /// Does a lookup in files if it is allowed now, and records its time. Returns `None` if it is not allowed.
    pub(crate) fn read<T, E>(&self, read: impl FnOnce() -> Result<Option<T>, E>) -> Option<Result<Option<T>, E>> {
        let begun = Instant::now();
        if self.is_resting_at(begun) {
            return None;
        }
        self.excess_failures.store(0, Ordering::Relaxed);
        let result = read();
        let took = begun.elapsed();
        if took > SLOW {
            self.rest_until(self.ms(begun + took) + SLOW_REST_MS);
        }
        // Filters in memory answer for absent keys, so a rest would not save that time.
        if self.has_several_cores && !matches!(result, Ok(None)) {
            self.note_work(self.ms(begun), if result.is_ok() { took } else { 2 * took });
        }
        Some(result)
    }

    /// Does a lookup in RocksDB's own memory during a rest, and notes whether it has failed.
    pub(crate) fn read_resting<T, E>(&self, read: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let (result, before) = (read(), self.excess_failures.load(Ordering::Relaxed));
        let after = if result.is_ok() { before.saturating_sub(1) } else { (before + 1).min(EXCESS_FAILURES_MAX) };
        self.excess_failures.store(after, Ordering::Relaxed);
        result
    }

    /// Whether the loop rests, and most of its lookups have failed meanwhile.
    pub(crate) fn are_lookups_futile(&self) -> bool {
        self.excess_failures.load(Ordering::Relaxed) == EXCESS_FAILURES_MAX && self.is_resting()
    }

    fn note_work(&self, now_ms: u64, took: Duration) {
        if self.window.swap(now_ms / WINDOW_MS, Ordering::Relaxed) != now_ms / WINDOW_MS {
            self.busy_us.store(0, Ordering::Relaxed);
        }
        let took_us = took.min(QUICK).as_micros() as u64;
        let is_busy = self.busy_us.fetch_add(took_us, Ordering::Relaxed) + took_us >= BUSY_US_MIN;
        if is_busy && now_ms >= self.busy_until_ms.load(Ordering::Relaxed) {
            self.busy_until_ms.store(now_ms + BUSY_REST_MS, Ordering::Relaxed);
            self.rest_until(now_ms + TRIAL_MS);
        }
    }

    /// Notes that another thread gets a view to read from. If the last one is still in use, a rest lasts its full time.
    pub(crate) fn begin_handover(&self) {
        if self.is_handed_over.swap(true, Ordering::Relaxed) {
            self.rest_until(self.busy_until_ms.load(Ordering::Relaxed));
        }
    }

    /// Notes that such a view is released.
    pub(crate) fn end_handover(&self) {
        self.is_handed_over.store(false, Ordering::Relaxed);
    }

    /// Whether the loop must leave all reads of files to other threads now.
    pub(crate) fn is_resting(&self) -> bool {
        self.is_resting_at(Instant::now())
    }

    fn is_resting_at(&self, now: Instant) -> bool {
        self.ms(now) < self.rests_until_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn rest_until(&self, ms: u64) {
        self.rests_until_ms.fetch_max(ms, Ordering::Relaxed);
    }

    fn ms(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.origin).as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_waited_is_the_last_for_a_while() {
        let pace = Pace::new();
        let waiting = || {
            std::thread::sleep(2 * SLOW);
            Ok::<_, ()>(Some(1))
        };
        assert_eq!(pace.read(waiting), Some(Ok(Some(1))));
        assert!(pace.rests_until_ms.load(Ordering::Relaxed) > SLOW_REST_MS);
    }

    #[test]
    fn lookups_are_futile_only_while_most_of_them_fail_during_a_rest() {
        for (one_success_in, rests, expected) in [(2, true, false), (10, true, true), (10, false, false)] {
            let pace = Pace::new();
            pace.rest_until(if rests { u64::MAX } else { 0 });
            (0..1_000).for_each(|at| _ = pace.read_resting(|| if at % one_success_in == 0 { Ok(()) } else { Err(()) }));
            assert_eq!(pace.are_lookups_futile(), expected, "one in {one_success_in}");
        }
    }

    #[test]
    fn a_thread_rests_only_if_reads_take_half_of_its_time() {
        for (reads_per_ms, took_us, rests) in [(10, 30, false), (1, 900, false), (20, 30, true)] {
            let pace = Pace::new();
            (0..1_000 * reads_per_ms).for_each(|at| pace.note_work(at / reads_per_ms, Duration::from_micros(took_us)));
            assert_eq!(pace.rests_until_ms.load(Ordering::Relaxed) > 0, rests, "{reads_per_ms} of {took_us} us");
        }
    }

    #[test]
    fn a_busy_thread_goes_on_reading_for_a_lone_client() {
        let pace = Pace::new();
        let rest_after_work = |now_ms| {
            (0..100).for_each(|_| pace.note_work(now_ms, Duration::from_micros(100)));
            pace.rests_until_ms.load(Ordering::Relaxed)
        };
        assert_eq!(rest_after_work(1_000), 1_000 + TRIAL_MS);
        for _ in 0..5 {
            pace.begin_handover();
            pace.end_handover();
        }
        assert_eq!(rest_after_work(1_100), 1_000 + TRIAL_MS, "the next trial is not due");

        assert_eq!(rest_after_work(2_000), 2_000 + TRIAL_MS);
        pace.begin_handover();
        pace.begin_handover();
        assert_eq!(pace.rests_until_ms.load(Ordering::Relaxed), 2_000 + BUSY_REST_MS);
    }
}
