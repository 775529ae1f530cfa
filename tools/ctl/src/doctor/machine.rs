//! Checks the machine's clock, memory, resource limits and kernel settings. Skips any check for which the OS does not provide the needed
//! information.

use std::io;
use std::time::{Duration, Instant, SystemTime};

use dstore_config::memory::{self, Available, read};
use dstore_config::{Config, descriptors, realtime};
use dstore_net::sys::os::OsPoller;
use indicatif::HumanBytes;

use super::CheckResult;

/// `dstore doctor` reports a jump of the wall clock if, during its run, the wall clock diverges this far from the monotonic clock.
const REPORTED_CLOCK_STEP_MIN: Duration = Duration::from_millis(50);
/// `dstore doctor` warns if `somaxconn` is below this value. A short listen backlog delays clients when many of them connect at the same
/// time.
const LISTEN_BACKLOG_MIN: u64 = 1024;

/// Detects whether the wall clock jumps during a run of `dstore doctor`.
pub(super) struct ClockStepDetector {
    wall: SystemTime,
    steady: Instant,
}

impl ClockStepDetector {
    pub(super) fn begin() -> ClockStepDetector {
        ClockStepDetector { wall: SystemTime::now(), steady: Instant::now() }
    }

    pub(super) fn finish(self) -> Option<CheckResult> {
        let steady = self.steady.elapsed();
        let step = match SystemTime::now().duration_since(self.wall) {
            Ok(wall) => wall.abs_diff(steady),
            Err(back) => back.duration() + steady,
        };
        check_clock(is_clock_synchronized(), step)
    }
}

/// Whether the kernel's clock is synchronized with a time server. `None` if `adjtimex` fails.
#[allow(unsafe_code)] // no library has a safe form
fn is_clock_synchronized() -> Option<bool> {
    // SAFETY: `timex` holds only integers, so all zeros is a valid value. With `modes` 0, `adjtimex` changes no setting.
    let (answer, status) = unsafe {
        let mut state: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut state), state.status)
    };
    (answer >= 0).then_some(answer != libc::TIME_ERROR && status & libc::STA_UNSYNC == 0)
}

fn check_clock(is_synchronised: Option<bool>, step: Duration) -> Option<CheckResult> {
    const CHECK_NAME: &str = "clock";
    if step >= REPORTED_CLOCK_STEP_MIN {
        let found = format!("was set by {} ms within the last seconds", step.as_millis());
        let advice = "keys expire by this clock: let chrony or systemd-timesyncd slew it instead of setting it";
        return Some(CheckResult::warning(CHECK_NAME, found, advice));
    }
    Some(match is_synchronised? {
        true => CheckResult::good(CHECK_NAME, "follows a time server"),
        false => {
            let advice = "keys expire by this clock, and a node whose clock is off by 2 s does not lead: apt install chrony, or \
                          systemctl enable --now systemd-timesyncd";
            CheckResult::warning(CHECK_NAME, "follows no time server", advice)
        }
    })
}

fn read_number(path: &str) -> Option<u64> {
    read(path)?.parse().ok()
}

/// Checks the available memory, resource limits and kernel settings.
pub(super) fn run_checks(config: &Config) -> Vec<CheckResult> {
    let results = [
        memory::available().map(|available| check_memory(config.node.memory_bytes_max as u64, &available)),
        Some(check_open_files_limit(config.node.clients_max, descriptors::clients_possible(config))),
        read("/sys/kernel/mm/transparent_hugepage/enabled").map(|text| check_huge_pages(&text)),
        memory::meminfo("SwapTotal")
            .zip(read_number("/proc/sys/vm/swappiness"))
            .map(|(swap, swappiness)| check_swap(swap, swappiness)),
        read_number("/proc/sys/vm/overcommit_memory").map(check_overcommit),
        read_number("/proc/sys/net/core/somaxconn").map(check_listen_backlog),
        config.node.realtime_writer.then(|| check_log_writer_priority(realtime::probe())),
        config.node.io_uring.then(|| check_io_uring(OsPoller::new().and_then(|mut poller| poller.use_io_uring()))),
    ];
    results.into_iter().flatten().collect()
}

fn check_memory(configured: u64, available: &Available) -> CheckResult {
    const CHECK_NAME: &str = "memory";
    let whose = if available.is_limited { "that its control group may use" } else { "of this machine" };
    let found = format!("{} (memory_bytes_max) of {} {whose}", HumanBytes(configured), HumanBytes(available.bytes));
    match available.advice_on(configured) {
        Some(advice) => CheckResult::critical(CHECK_NAME, found, advice),
        None => CheckResult::good(CHECK_NAME, found),
    }
}

fn check_open_files_limit(wanted: usize, possible: Result<(usize, usize), String>) -> CheckResult {
    const CHECK_NAME: &str = "open files";
    match possible {
        Err(error) => CheckResult::critical(CHECK_NAME, "too few for a node", error),
        Ok((clients, limit)) if clients < wanted => {
            let found = format!("the limit of {limit} has room for {clients} clients of {wanted} (clients_max)");
            let advice = "raise the hard limit (LimitNOFILE= of systemd, ulimit -Hn, --ulimit nofile= of docker). A service has its own \
                          limit, which this command does not see: systemctl show -P LimitNOFILE dstore";
            CheckResult::warning(CHECK_NAME, found, advice)
        }
        Ok((clients, _)) => CheckResult::good(CHECK_NAME, format!("enough for {clients} clients")),
    }
}

fn check_huge_pages(text: &str) -> CheckResult {
    const CHECK_NAME: &str = "transparent huge pages";
    let chosen = text.split_once('[').and_then(|(_, rest)| rest.split_once(']')).map_or(text, |(chosen, _)| chosen);
    if chosen == "always" {
        let advice = "they make a node use more memory, and stop it now and then while the kernel joins pages: \
                      echo madvise > /sys/kernel/mm/transparent_hugepage/enabled";
        return CheckResult::warning(CHECK_NAME, chosen, advice);
    }
    CheckResult::good(CHECK_NAME, chosen)
}

fn check_swap(swap_bytes: u64, swappiness: u64) -> CheckResult {
    const CHECK_NAME: &str = "swap";
    if swap_bytes == 0 {
        return CheckResult::good(CHECK_NAME, "none");
    }
    let found = format!("{}, vm.swappiness {swappiness}", HumanBytes(swap_bytes));
    if swappiness > 10 {
        let advice = "a node whose memory was moved to the disk stands still while it comes back: sysctl vm.swappiness=1, or swapoff -a";
        return CheckResult::warning(CHECK_NAME, found, advice);
    }
    CheckResult::good(CHECK_NAME, found)
}

fn check_overcommit(mode: u64) -> CheckResult {
    const CHECK_NAME: &str = "vm.overcommit_memory";
    if mode == 2 {
        let advice = "the kernel refuses memory that is only reserved, and a node that gets none ends: sysctl vm.overcommit_memory=0";
        return CheckResult::warning(CHECK_NAME, "2", advice);
    }
    CheckResult::good(CHECK_NAME, mode.to_string())
}

fn check_listen_backlog(places: u64) -> CheckResult {
    const CHECK_NAME: &str = "net.core.somaxconn";
    if places < LISTEN_BACKLOG_MIN {
        let advice = format!(
            "when many clients connect at once, as after a restart, some wait for seconds: sysctl net.core.somaxconn={}",
            LISTEN_BACKLOG_MIN
        );
        return CheckResult::warning(CHECK_NAME, places.to_string(), advice);
    }
    CheckResult::good(CHECK_NAME, places.to_string())
}

fn check_log_writer_priority(promoted: io::Result<()>) -> CheckResult {
    const CHECK_NAME: &str = "priority of the log's writer";
    match promoted {
        Ok(()) => CheckResult::good(CHECK_NAME, "real-time, if the node has the rights of this command"),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let advice = "on busy processors, writes are 10 to 20 % faster with real-time priority: ulimit -r 1, or --ulimit rtprio=1 of \
                          docker. A service has its own limit, which this command does not see: systemctl show -P LimitRTPRIO dstore";
            CheckResult::warning(CHECK_NAME, "ordinary: real-time priority is not allowed", advice)
        }
        Err(error) => CheckResult::good(CHECK_NAME, format!("ordinary: {error}")),
    }
}

fn check_io_uring(opened: io::Result<()>) -> CheckResult {
    const CHECK_NAME: &str = "io_uring";
    match opened {
        Ok(()) => CheckResult::good(CHECK_NAME, "available"),
        Err(error) => {
            let advice = "it saves system calls when many clients are connected. It needs Linux 5.18, sysctl kernel.io_uring_disabled=0, \
                          and a seccomp profile that allows it. If it is forbidden on purpose, set io_uring = false";
            CheckResult::warning(CHECK_NAME, format!("not available: {error}"), advice)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn a_node_must_fit_into_the_memory_it_may_use() {
        let gib = 1 << 30;
        let machine = Available { bytes: 8 * gib, is_limited: false };
        assert_eq!(check_memory(4 * gib, &machine).verdict, Severity::Good);
        assert_eq!(check_memory(7 * gib, &machine).verdict, Severity::Critical);
        let contained = check_memory(4 * gib, &Available { bytes: 4 * gib, is_limited: true });
        assert_eq!(contained.found, "4.00 GiB (memory_bytes_max) of 4.00 GiB that its control group may use");
        assert!(contained.advice.ends_with("set 2976MiB"), "{}", contained.advice);
        let tiny = check_memory(64 << 20, &Available { bytes: 128 << 20, is_limited: true });
        assert!(tiny.advice.ends_with("give it more memory"), "{}", tiny.advice);
    }

    #[test]
    fn settings_that_hurt_are_found() {
        let verdicts = [
            check_huge_pages("[always] madvise never").verdict,
            check_huge_pages("always [madvise] never").verdict,
            check_swap(1 << 30, 60).verdict,
            check_swap(0, 60).verdict,
            check_overcommit(2).verdict,
            check_listen_backlog(128).verdict,
        ];
        use Severity::{Good, Warning};
        assert_eq!(verdicts, [Warning, Good, Warning, Good, Warning, Warning]);
        assert_eq!(check_open_files_limit(100, Ok((50, 1024))).verdict, Warning);
        assert_eq!(check_io_uring(Err(io::ErrorKind::PermissionDenied.into())).verdict, Warning);
        assert_eq!(check_log_writer_priority(Err(io::ErrorKind::PermissionDenied.into())).verdict, Warning);
        assert_eq!(check_log_writer_priority(Err(io::Error::other("there is only one processor"))).verdict, Good);
    }

    #[test]
    fn a_clock_that_was_set_is_reported_before_one_that_follows_nobody() {
        let check =
            |synchronised, ms| check_clock(synchronised, Duration::from_millis(ms)).map(|finding| finding.found);
        assert_eq!(check(Some(true), 0).unwrap(), "follows a time server");
        assert_eq!(check(Some(false), 0).unwrap(), "follows no time server");
        assert_eq!(check(Some(true), 3000).unwrap(), "was set by 3000 ms within the last seconds");
        assert_eq!(check(None, 0), None);
    }
}
