//! [`ThreadScheduling`]: whether a thread waits for a processor. Such a wait lengthens a sync just as a slow disk does.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The precision of [`Timing::run_delay`]. Reading the kernel's counter twice costs a few percent of a write to a fast disk. So a
/// reading is used again for this long, and a shorter call needs none at its end. No sync counts as slow below 10 ms.
const RESOLUTION: Duration = Duration::from_millis(2);

/// What the kernel's scheduler reports about one thread. A thread that its control group throttles waits for a processor too.
#[derive(Debug)]
pub struct ThreadScheduling {
    schedstat: File,
    stat: File,
    /// The last reading of the run delay, and its time.
    reading: Mutex<Option<(Instant, Duration)>>,
}

/// The duration of a call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// From its start to its end.
    pub elapsed: Duration,
    /// The part of `elapsed` for which the thread waited for a processor, to within 2 ms; zero if that is unknown.
    pub run_delay: Duration,
}

impl ThreadScheduling {
    /// The figures of the calling thread; none if the kernel does not provide them.
    #[must_use]
    pub fn of_this_thread() -> Option<ThreadScheduling> {
        let open = |name| File::open(format!("/proc/thread-self/{name}")).ok();
        Some(ThreadScheduling { schedstat: open("schedstat")?, stat: open("stat")?, reading: Mutex::default() })
    }

    /// Times a call on the thread that `scheduling` describes.
    pub fn time<T>(scheduling: Option<&ThreadScheduling>, call: impl FnOnce() -> T) -> (T, Timing) {
        ThreadScheduling::time_with_clock(scheduling, Instant::now, call)
    }

    fn time_with_clock<T>(
        scheduling: Option<&ThreadScheduling>,
        clock: impl Fn() -> Instant,
        call: impl FnOnce() -> T,
    ) -> (T, Timing) {
        let begun = clock();
        let before = scheduling.and_then(|it| it.recent_run_delay(begun));
        let result = call();
        let ended = clock();
        let elapsed = ended.duration_since(begun);
        let after = scheduling.filter(|_| elapsed >= RESOLUTION).and_then(|it| it.recent_run_delay(ended));
        let waited = after.zip(before).map(|(after, before)| after.saturating_sub(before));
        (result, Timing { elapsed, run_delay: waited.unwrap_or_default().min(elapsed) })
    }

    /// Whether the thread runs or waits for a processor now. A thread that waits for a disk does neither.
    #[must_use]
    pub fn is_runnable(&self) -> bool {
        read(&self.stat, &mut [0; 64]).and_then(state) == Some('R')
    }

    /// The run delay as it was less than [`RESOLUTION`] before `now`.
    fn recent_run_delay(&self, now: Instant) -> Option<Duration> {
        let mut reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        if reading.is_none_or(|(at, _)| now.duration_since(at) >= RESOLUTION) {
            *reading = self.run_delay().map(|run_delay| (now, run_delay));
        }
        reading.map(|(_, run_delay)| run_delay)
    }

    /// For how long the thread has waited for a processor so far. A wait counts once it has ended.
    fn run_delay(&self) -> Option<Duration> {
        let mut buffer = [0; 64];
        let nanoseconds = read(&self.schedstat, &mut buffer)?.split(' ').nth(1)?;
        nanoseconds.parse().ok().map(Duration::from_nanos)
    }
}

/// The beginning of a file's current text.
fn read<'a>(file: &File, buffer: &'a mut [u8]) -> Option<&'a str> {
    let len = file.read_at(buffer, 0).ok()?;
    str::from_utf8(&buffer[..len]).ok()
}

/// The state follows the thread's name, which is in parentheses and may contain any character.
fn state(stat: &str) -> Option<char> {
    stat.rsplit_once(") ")?.1.chars().next()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::mpsc;

    use super::*;

    /// Figures that come from ordinary files.
    fn made_up(directory: &std::path::Path) -> ThreadScheduling {
        let open = |name| File::create_new(directory.join(name)).unwrap();
        ThreadScheduling { schedstat: open("schedstat"), stat: open("stat"), reading: Mutex::default() }
    }

    #[test]
    fn only_the_run_delay_during_a_call_counts_and_it_never_exceeds_the_call() {
        let directory = tempfile::tempdir().unwrap();
        let scheduling = made_up(directory.path());
        let set = |ns: u64| std::fs::write(directory.path().join("schedstat"), format!("7 {ns} 3\n")).unwrap();
        let time = |ns| {
            let call = || {
                std::thread::sleep(Duration::from_millis(2));
                set(ns);
            };
            ThreadScheduling::time(Some(&scheduling), call).1
        };
        assert_eq!(time(5_000_000).run_delay, Duration::ZERO, "the file was empty");
        assert_eq!(time(6_000_000).run_delay, Duration::from_millis(1));
        let timing = time(u64::MAX);
        assert_eq!(timing.run_delay, timing.elapsed);
    }

    #[test]
    fn fast_calls_share_a_reading_and_a_slow_call_among_them_is_still_explained() {
        let directory = tempfile::tempdir().unwrap();
        let scheduling = made_up(directory.path());
        let (now, total_us) = (Cell::new(Instant::now()), Cell::new(0));
        let pass = |us: u64, waiting_us: u64| {
            now.set(now.get() + Duration::from_micros(us));
            total_us.set(total_us.get() + waiting_us);
            std::fs::write(directory.path().join("schedstat"), format!("7 {} 3\n", total_us.get() * 1000)).unwrap();
        };
        let run_delay_us = |us, waiting_us| {
            let timed = ThreadScheduling::time_with_clock(Some(&scheduling), || now.get(), || pass(us, waiting_us));
            timed.1.run_delay.as_micros()
        };
        pass(0, 0);
        let first = Some((now.get(), Duration::ZERO));
        for _ in 0..6 {
            assert_eq!(run_delay_us(300, 100), 0);
        }
        assert_eq!(*scheduling.reading.lock().unwrap(), first, "the counter was read once");
        assert_eq!(run_delay_us(80_000, 70_000), 70_600, "waits since the reading count too");
        pass(500_000, 400_000);
        assert_eq!(run_delay_us(80_000, 0), 0, "a long wait before a call does not count");
    }

    #[test]
    fn a_thread_is_runnable_unless_it_is_blocked() {
        assert_eq!(state("12 (a) R (b) D 1 12"), Some('D'));
        let own = ThreadScheduling::of_this_thread().unwrap();
        assert!(own.is_runnable() && own.run_delay().is_some());
        let (sender, receiver) = mpsc::channel();
        let (_ends_it, ended) = mpsc::channel::<()>();
        std::thread::spawn(move || {
            sender.send(ThreadScheduling::of_this_thread().unwrap()).unwrap();
            _ = ended.recv();
        });
        let (other, begun) = (receiver.recv().unwrap(), Instant::now());
        while other.is_runnable() {
            assert!(begun.elapsed() < Duration::from_secs(60), "the thread never blocks");
            std::thread::yield_now();
        }
    }
}
