//! [`Pace`]: decides whether a thread that must not block may read from files.
//!
//! The kernel caches the files' pages in unused memory. A read that finds its page there takes about 10 us, including
//! RocksDB's work, and handing it to another thread would cost as much again, so the thread does it itself. A read from
//! the disk can take a thousand times longer. RocksDB cannot tell the two apart in advance, so it is detected
//! afterwards: after a read that had to wait for the device, the thread *rests*. Meanwhile only RocksDB's own memory is read, and other
//! reads are refused ([`WouldBlock`](dstore_storage::EngineError::WouldBlock)) so that another thread does them.
//!
//! - After a short wait, as for an SSD, the rest is short too. A few pages that the kernel has dropped then cost little, and the thread
//!   spends a twentieth of its time at most on such waits.
//! - After a long wait, the rest takes a second, and twice as long each time. The thread then soon waits for one read per [`REST_MS_MAX`].
//!
//! The thread also rests when quick reads take much of its time, if there are several cores. Other threads then read in parallel.
//! A lone client would only pay for the handovers, so such a rest ends early unless two requests are handed over at the same time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A read that takes no longer than this did not wait for a device. Most reads are far faster.
const QUICK: Duration = Duration::from_micros(200);

/// A wait up to this is short. The rest after it takes so many times as long.
const SHORT: Duration = Duration::from_millis(2);
const REST_PER_SHORT_WAIT: u32 = 20;

/// After a lookup slower than this, file reads are suspended, whatever the reason. On a busy machine, a thread may have to wait for a
/// processor for several milliseconds.
const SLOW: Duration = Duration::from_millis(50);

/// Minimum and maximum time without file reads after a long wait, in milliseconds.
const REST_MS_MIN: u64 = 1_000;
const REST_MS_MAX: u64 = 16_000;

/// The thread is busy with reads if those that find a record take so much of a window. It then rests for many windows.
const WINDOW_MS: u64 = 10;
const BUSY_US_MIN: u64 = 5_000;
const BUSY_REST_MS: u64 = 200;
/// Such a rest ends after this time, unless handovers have overlapped. The next one still begins `BUSY_REST_MS` after it.
const TRIAL_MS: u64 = 3;

/// See the [module](self). Used by one thread, except for [`Pace::end_handover`].
pub(crate) struct Pace {
    origin: Instant,
    /// No file is read before this time, in milliseconds since `origin`.
    rests_until_ms: AtomicU64,
    /// The end of the last rest after a long wait.
    long_rest_until_ms: AtomicU64,
    /// The length of the next such rest.
    next_long_rest_ms: AtomicU64,
    /// Bytes this thread had read from devices at the last check.
    device_bytes: AtomicU64,
    has_several_cores: bool,
    /// The number of the current window, and the time of its reads.
    window: AtomicU64,
    busy_us: AtomicU64,
    /// The end of the last rest for being busy, if it lasts its full time.
    busy_until_ms: AtomicU64,
    /// Whether a handover has begun since the last one ended.
    is_handed_over: AtomicBool,
}

impl Pace {
    pub(crate) fn new() -> Pace {
        Pace {
            origin: Instant::now(),
            rests_until_ms: AtomicU64::new(0),
            long_rest_until_ms: AtomicU64::new(0),
            next_long_rest_ms: AtomicU64::new(REST_MS_MIN),
            device_bytes: AtomicU64::new(device_bytes().unwrap_or(0)),
            has_several_cores: std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1),
            window: AtomicU64::new(0),
            busy_us: AtomicU64::new(0),
            busy_until_ms: AtomicU64::new(0),
            is_handed_over: AtomicBool::new(false),
        }
    }

    /// Does a lookup in files if it is allowed now, and records its time. Returns `None` if it is not allowed.
    pub(crate) fn read<T, E>(&self, read: impl FnOnce() -> Result<Option<T>, E>) -> Option<Result<Option<T>, E>> {
        let begun = self.begin()?;
        let result = read();
        let took = self.end(begun, SLOW);
        // Filters in memory answer for absent keys, so a rest would not save that time.
        if self.has_several_cores && matches!(result, Ok(Some(_))) {
            self.note_work(self.ms(begun), took);
        }
        Some(result)
    }

    fn note_work(&self, now_ms: u64, took: Duration) {
        if self.window.swap(now_ms / WINDOW_MS, Ordering::Relaxed) != now_ms / WINDOW_MS {
            self.busy_us.store(0, Ordering::Relaxed);
        }
        // In a longer read, the thread has waited for a device or a processor.
        let took_us = took.min(QUICK).as_micros() as u64;
        let is_busy = self.busy_us.fetch_add(took_us, Ordering::Relaxed) + took_us >= BUSY_US_MIN;
        if is_busy && now_ms >= self.busy_until_ms.load(Ordering::Relaxed) {
            self.busy_until_ms.store(now_ms + BUSY_REST_MS, Ordering::Relaxed);
            self.rests_until_ms.fetch_max(now_ms + TRIAL_MS, Ordering::Relaxed);
        }
    }

    /// Notes that another thread gets a view to read from. If the last one is still in use, a rest for being busy lasts its full time.
    pub(crate) fn begin_handover(&self) {
        if self.is_handed_over.swap(true, Ordering::Relaxed) {
            self.rests_until_ms.fetch_max(self.busy_until_ms.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// Notes that such a view is released.
    pub(crate) fn end_handover(&self) {
        self.is_handed_over.store(false, Ordering::Relaxed);
    }

    /// Starts a read that may use files. Returns `None` if file reads are suspended.
    pub(crate) fn begin(&self) -> Option<Instant> {
        let now = Instant::now();
        (self.ms(now) >= self.rests_until_ms.load(Ordering::Relaxed)).then_some(now)
    }

    /// Ends a read that started at `begun`, and returns its time. If it took longer than `slow`, file reads are suspended whatever the reason.
    pub(crate) fn end(&self, begun: Instant, slow: Duration) -> Duration {
        let took = begun.elapsed();
        // A thread that was merely not scheduled for a while did not wait for a device.
        if took > QUICK && (self.went_to_device() || took > slow) {
            self.note_wait(self.ms(Instant::now()), took);
        }
        took
    }

    fn note_wait(&self, now_ms: u64, waited: Duration) {
        if waited > SHORT {
            return self.rest_long(now_ms);
        }
        let rest_ms = (waited * REST_PER_SHORT_WAIT).as_millis() as u64 + 1;
        self.rests_until_ms.fetch_max(now_ms + rest_ms, Ordering::Relaxed);
    }

    /// Suspends reads from files after a long wait.
    pub(crate) fn rest_long(&self, now_ms: u64) {
        // There was no long wait for a long time, so the suspension starts at the minimum again.
        let is_first = now_ms >= self.long_rest_until_ms.load(Ordering::Relaxed) + REST_MS_MAX;
        let rest_ms = if is_first { REST_MS_MIN } else { self.next_long_rest_ms.load(Ordering::Relaxed) };
        self.rests_until_ms.store(now_ms + rest_ms, Ordering::Relaxed);
        self.long_rest_until_ms.store(now_ms + rest_ms, Ordering::Relaxed);
        self.next_long_rest_ms.store((2 * rest_ms).min(REST_MS_MAX), Ordering::Relaxed);
        if is_first {
            tracing::debug!("reads of the data wait for the disk; other threads do them");
        }
    }

    fn ms(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.origin).as_millis()).unwrap_or(u64::MAX)
    }

    fn went_to_device(&self) -> bool {
        let Some(bytes) = device_bytes() else { return true };
        self.device_bytes.swap(bytes, Ordering::Relaxed) != bytes
    }
}

/// Bytes that the kernel has read from devices for this thread, if it counts them (`CONFIG_TASK_IO_ACCOUNTING`).
fn device_bytes() -> Option<u64> {
    let io = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    io.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_met_a_slow_disk_probes_it_ever_less_often() {
        let pace = Pace::new();
        let mut now_ms = 20_000;
        let mut rests = Vec::new();
        for _ in 0..7 {
            pace.rest_long(now_ms);
            let until_ms = pace.rests_until_ms.load(Ordering::Relaxed);
            rests.push(until_ms - now_ms);
            now_ms = until_ms;
        }
        assert_eq!(rests, [1_000, 2_000, 4_000, 8_000, 16_000, 16_000, 16_000]);
        now_ms += REST_MS_MAX;
        pace.rest_long(now_ms);
        assert_eq!(pace.rests_until_ms.load(Ordering::Relaxed), now_ms + REST_MS_MIN, "it was quick for long");
    }

    #[test]
    fn short_waits_cost_short_rests_however_many_there_are() {
        let pace = Pace::new();
        let mut now_ms = 20_000;
        let mut rest_after = |waited| {
            pace.note_wait(now_ms, waited);
            let until_ms = pace.rests_until_ms.load(Ordering::Relaxed);
            until_ms - std::mem::replace(&mut now_ms, until_ms)
        };
        assert_eq!(rest_after(SLOW), REST_MS_MIN);
        (0..3_000).for_each(|_| assert_eq!(rest_after(Duration::from_micros(300)), 7));
        assert_eq!(rest_after(SLOW), REST_MS_MIN, "the last long wait was long ago");
    }

    #[test]
    fn a_read_that_waited_is_the_last_for_a_while() {
        let pace = Pace::new();
        let read = |number| pace.read(|| Ok::<_, ()>(Some(number)));
        assert_eq!(read(1), Some(Ok(Some(1))));
        assert_eq!(read(2), Some(Ok(Some(2))), "the first was quick");
        let long_ago = Instant::now().checked_sub(2 * SLOW).expect("the machine has been up for longer");
        pace.end(long_ago, SLOW);
        assert_eq!(read(3), None);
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
