//! What processes have spent, as the kernel counts it.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::time::Duration;

/// A machine is quiet if it has used no more than so many clock ticks in one look. Nobody waits for more than so many looks.
const QUIET_TICKS_MAX: u64 = 4;
const LOOK: Duration = Duration::from_millis(250);
const LOOKS_MAX: usize = 120;

/// CPU time of all these processes together, user and system, all threads. Children count once they are reaped: Redis rewrites its log
/// in one, as dstore compacts in a thread.
///
/// # Panics
///
/// When one of them has ended.
pub fn cpu(pids: &[u32]) -> Duration {
    let ticks: u64 = pids.iter().map(|pid| ticks(&read(*pid, "stat"))).sum();
    Duration::from_secs(ticks) / u32::try_from(rustix::param::clock_ticks_per_second()).expect("it is 100")
}

/// CPU time of a process in nanoseconds, with the threads that have ended, and without children. `/proc` has that sum only in ticks.
///
/// # Errors
///
/// The process has ended.
#[allow(unsafe_code)] // rustix has no clock of another process
pub fn exact_cpu(pid: u32) -> std::io::Result<Duration> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the call only writes to `clock`, which outlives it.
    let code = unsafe { libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) };
    if code != 0 {
        return Err(std::io::Error::from_raw_os_error(code));
    }
    // SAFETY: the call only writes to `time`, which outlives it.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// What a process has spent in its life.
#[derive(Clone, Copy, Debug, Default)]
pub struct Spent {
    /// User and system time.
    pub cpu: Duration,
    /// The most resident memory.
    pub peak_mib: f64,
}

/// Waits for the end of a child.
///
/// # Errors
///
/// It was waited for already.
#[allow(unsafe_code)] // rustix has no wait4
pub fn wait_for_end(child: Child) -> std::io::Result<(ExitStatus, Spent)> {
    // SAFETY: a `rusage` holds only numbers.
    let (mut status, mut usage) = (0, unsafe { std::mem::zeroed::<libc::rusage>() });
    // SAFETY: the call only writes to `status` and `usage`, which outlive it.
    if unsafe { libc::wait4(child.id().cast_signed(), &raw mut status, 0, &raw mut usage) } < 0 {
        return Err(std::io::Error::last_os_error());
    }
    let time = |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    let spent = Spent { cpu: time(usage.ru_utime) + time(usage.ru_stime), peak_mib: usage.ru_maxrss as f64 / 1024.0 };
    Ok((ExitStatus::from_raw(status), spent))
}

/// CPU time of each running thread of a process, by its id.
///
/// # Panics
///
/// When the process has ended.
pub fn cpu_of_threads(pid: u32) -> BTreeMap<u32, Duration> {
    let of = |task: std::fs::DirEntry| {
        let ns = std::fs::read_to_string(task.path().join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
        Some((task.file_name().to_str()?.parse().ok()?, Duration::from_nanos(ns)))
    };
    std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten().filter_map(of).collect()
}

/// The number of processors that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get)
}

/// Resident memory of a process.
///
/// # Panics
///
/// When it has ended.
pub fn memory_mib(pid: u32) -> f64 {
    field_mib(pid, "status", "VmRSS:")
}

/// The most resident memory that a process has had.
///
/// # Panics
///
/// When it has ended.
pub fn peak_memory_mib(pid: u32) -> f64 {
    field_mib(pid, "status", "VmHWM:")
}

/// Resident memory of all these processes together. A page that they share counts once.
///
/// # Panics
///
/// When one of them has ended.
pub fn proportional_memory_mib(pids: &[u32]) -> f64 {
    pids.iter().map(|pid| field_mib(*pid, "smaps_rollup", "Pss:")).sum()
}

fn field_mib(pid: u32, file: &str, field: &str) -> f64 {
    let text = read(pid, file);
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let kib: f64 =
        line.and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse().ok()).expect("Linux has the field");
    kib / 1024.0
}

/// Waits until the machine is quiet, for half a minute at most. A server goes on working after a load: RocksDB compacts, and Valkey
/// rewrites its log in a child process. That would slow down whoever is measured next. False if it stayed busy.
///
/// # Panics
///
/// When `/proc` cannot be read.
pub fn wait_for_quiet() -> bool {
    let busy = || busy_ticks(&std::fs::read_to_string("/proc/stat").expect("Linux has it"));
    (0..LOOKS_MAX).any(|_| {
        let before = busy();
        std::thread::sleep(LOOK);
        busy().saturating_sub(before) <= QUIET_TICKS_MAX
    })
}

/// The ticks in which processors worked or waited for a disk: the first seven numbers of `/proc/stat`, without the idle ones.
fn busy_ticks(stat: &str) -> u64 {
    let numbers = stat.split_whitespace().skip(1).take(7).map(|field| field.parse::<u64>().expect("times are numbers"));
    numbers.enumerate().filter(|(at, _)| *at != 3).map(|(_, ticks)| ticks).sum()
}

fn read(pid: u32, file: &str) -> String {
    let path = format!("/proc/{pid}/{file}");
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Fields 14 to 17 of `stat`. The second field is the program's name in brackets, which may hold anything.
fn ticks(stat: &str) -> u64 {
    let after_name = stat.rsplit_once(')').expect("the name is in brackets").1;
    let number = |field: &str| field.parse::<u64>().expect("times are numbers");
    after_name.split_whitespace().skip(11).take(4).map(number).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_behind_any_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 100 0 0 0 250 13 7 30 20 0 1 0 100 1000 10";
        assert_eq!(ticks(stat), 300);
    }

    #[test]
    fn idle_time_is_not_busy() {
        assert_eq!(busy_ticks("cpu  1 2 4 1000 8 16 32 500 0 0\ncpu0 1"), 63);
    }

    #[test]
    fn this_process_has_memory() {
        assert!(memory_mib(std::process::id()) > 0.1);
    }
}
