//! [`ThreadScheduling`]: whether a thread waits for a processor. Such a wait lengthens a sync just as a slow disk does.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

/// What the kernel's scheduler reports about one thread. A thread that its control group throttles waits for a processor too.
#[derive(Debug)]
pub struct ThreadScheduling {
    schedstat: File,
    stat: File,
}

/// The duration of a call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// From its start to its end.
    pub elapsed: Duration,
    /// The part of `elapsed` for which the thread waited for a processor; zero if that is unknown.
    pub run_delay: Duration,
}

impl ThreadScheduling {
    /// The figures of the calling thread; none if the kernel does not provide them.
    #[must_use]
    pub fn of_this_thread() -> Option<ThreadScheduling> {
        let open = |name| File::open(format!("/proc/thread-self/{name}")).ok();
        Some(ThreadScheduling { schedstat: open("schedstat")?, stat: open("stat")? })
    }

    /// Times a call on the thread that `scheduling` describes.
    pub fn time<T>(scheduling: Option<&ThreadScheduling>, call: impl FnOnce() -> T) -> (T, Timing) {
        let run_delay = || scheduling?.run_delay();
        let before = run_delay();
        let begun = Instant::now();
        let result = call();
        let elapsed = begun.elapsed();
        let waited = run_delay().zip(before).map(|(after, before)| after.saturating_sub(before));
        (result, Timing { elapsed, run_delay: waited.unwrap_or_default().min(elapsed) })
    }

    /// Whether the thread runs or waits for a processor now. A thread that waits for a disk does neither.
    #[must_use]
    pub fn is_runnable(&self) -> bool {
        read(&self.stat, &mut [0; 64]).and_then(state) == Some('R')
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
    use std::sync::mpsc;

    use super::*;

    /// Figures that come from ordinary files.
    fn made_up(directory: &std::path::Path) -> ThreadScheduling {
        let open = |name| File::create_new(directory.join(name)).unwrap();
        ThreadScheduling { schedstat: open("schedstat"), stat: open("stat") }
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
