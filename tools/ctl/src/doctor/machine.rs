//! The machine: its clock, memory, limits, and settings of the kernel.

use std::io;
use std::time::{Duration, Instant, SystemTime};

use dstore_config::memory::{self, Available, read};
use dstore_config::{Config, descriptors, realtime};
use dstore_net::sys::os::OsPoller;
use indicatif::HumanBytes;

use super::Finding;

/// A clock that moves by more while this command runs was set.
const STEP_MIN: Duration = Duration::from_millis(50);
/// What fewer places for waiting connections mean is noticed when many clients connect at once.
const WAITING_CONNECTIONS_MIN: u64 = 1024;

/// Watches whether the clock is set while the other checks run.
pub(super) struct Clock {
    wall: SystemTime,
    steady: Instant,
}

impl Clock {
    pub(super) fn begin() -> Clock {
        Clock { wall: SystemTime::now(), steady: Instant::now() }
    }

    pub(super) fn judge(self) -> Option<Finding> {
        let steady = self.steady.elapsed();
        let step = match SystemTime::now().duration_since(self.wall) {
            Ok(wall) => wall.abs_diff(steady),
            Err(back) => back.duration() + steady,
        };
        judge_clock(is_synchronised(), step)
    }
}

/// Whether the kernel's clock follows a time server. `None` if it does not say.
#[allow(unsafe_code)] // no library has a safe form
fn is_synchronised() -> Option<bool> {
    // SAFETY: the structure has only numbers, for which 0 is valid. Without modes, the call changes nothing.
    let (answer, status) = unsafe {
        let mut state: libc::timex = std::mem::zeroed();
        (libc::adjtimex(&raw mut state), state.status)
    };
    (answer >= 0).then_some(answer != libc::TIME_ERROR && status & libc::STA_UNSYNC == 0)
}

fn judge_clock(is_synchronised: Option<bool>, step: Duration) -> Option<Finding> {
    const WHAT: &str = "clock";
    if step >= STEP_MIN {
        let found = format!("was set by {} ms within the last seconds", step.as_millis());
        let advice = "keys expire by this clock: let chrony or systemd-timesyncd slew it instead of setting it";
        return Some(Finding::fair(WHAT, found, advice));
    }
    Some(match is_synchronised? {
        true => Finding::good(WHAT, "follows a time server"),
        false => {
            let advice = "keys expire by this clock, and a node whose clock is off by 2 s does not lead: apt install chrony, or \
                          systemctl enable --now systemd-timesyncd";
            Finding::fair(WHAT, "follows no time server", advice)
        }
    })
}

fn number(path: &str) -> Option<u64> {
    read(path)?.parse().ok()
}

/// Memory, limits and settings.
pub(super) fn look(config: &Config) -> Vec<Finding> {
    let findings = [
        memory::available().map(|available| judge_memory(config.node.memory_bytes_max as u64, &available)),
        Some(judge_descriptors(config.node.clients_max, descriptors::clients_possible(config))),
        read("/sys/kernel/mm/transparent_hugepage/enabled").map(|text| judge_huge_pages(&text)),
        memory::meminfo("SwapTotal")
            .zip(number("/proc/sys/vm/swappiness"))
            .map(|(swap, eagerness)| judge_swap(swap, eagerness)),
        number("/proc/sys/vm/overcommit_memory").map(judge_overcommit),
        number("/proc/sys/net/core/somaxconn").map(judge_backlog),
        config.node.realtime_writer.then(|| judge_priority(realtime::probe())),
        config.node.io_uring.then(|| judge_io_uring(OsPoller::new().and_then(|mut poller| poller.use_io_uring()))),
    ];
    findings.into_iter().flatten().collect()
}

fn judge_memory(configured: u64, available: &Available) -> Finding {
    const WHAT: &str = "memory";
    let whose = if available.is_limited { "that its control group may use" } else { "of this machine" };
    let found = format!("{} (memory_bytes_max) of {} {whose}", HumanBytes(configured), HumanBytes(available.bytes));
    match available.advice_on(configured) {
        Some(advice) => Finding::wrong(WHAT, found, advice),
        None => Finding::good(WHAT, found),
    }
}

fn judge_descriptors(wanted: usize, possible: Result<(usize, usize), String>) -> Finding {
    const WHAT: &str = "open files";
    match possible {
        Err(error) => Finding::wrong(WHAT, "too few for a node", error),
        Ok((clients, limit)) if clients < wanted => {
            let found = format!("the limit of {limit} has room for {clients} clients of {wanted} (clients_max)");
            let advice = "raise the hard limit (LimitNOFILE= of systemd, ulimit -Hn, --ulimit nofile= of docker). A service has its own \
                          limit, which this command does not see: systemctl show -P LimitNOFILE dstore";
            Finding::fair(WHAT, found, advice)
        }
        Ok((clients, _)) => Finding::good(WHAT, format!("enough for {clients} clients")),
    }
}

fn judge_huge_pages(text: &str) -> Finding {
    const WHAT: &str = "transparent huge pages";
    let chosen = text.split_once('[').and_then(|(_, rest)| rest.split_once(']')).map_or(text, |(chosen, _)| chosen);
    if chosen == "always" {
        let advice = "they make a node use more memory, and stop it now and then while the kernel joins pages: \
                      echo madvise > /sys/kernel/mm/transparent_hugepage/enabled";
        return Finding::fair(WHAT, chosen, advice);
    }
    Finding::good(WHAT, chosen)
}

fn judge_swap(swap_bytes: u64, eagerness: u64) -> Finding {
    const WHAT: &str = "swap";
    if swap_bytes == 0 {
        return Finding::good(WHAT, "none");
    }
    let found = format!("{}, vm.swappiness {eagerness}", HumanBytes(swap_bytes));
    if eagerness > 10 {
        let advice = "a node whose memory was moved to the disk stands still while it comes back: sysctl vm.swappiness=1, or swapoff -a";
        return Finding::fair(WHAT, found, advice);
    }
    Finding::good(WHAT, found)
}

fn judge_overcommit(mode: u64) -> Finding {
    const WHAT: &str = "vm.overcommit_memory";
    if mode == 2 {
        let advice = "the kernel refuses memory that is only reserved, and a node that gets none ends: sysctl vm.overcommit_memory=0";
        return Finding::fair(WHAT, "2", advice);
    }
    Finding::good(WHAT, mode.to_string())
}

fn judge_backlog(places: u64) -> Finding {
    const WHAT: &str = "net.core.somaxconn";
    if places < WAITING_CONNECTIONS_MIN {
        let advice = format!(
            "when many clients connect at once, as after a restart, some wait for seconds: sysctl net.core.somaxconn={}",
            WAITING_CONNECTIONS_MIN
        );
        return Finding::fair(WHAT, places.to_string(), advice);
    }
    Finding::good(WHAT, places.to_string())
}

fn judge_priority(promoted: io::Result<()>) -> Finding {
    const WHAT: &str = "priority of the log's writer";
    match promoted {
        Ok(()) => Finding::good(WHAT, "real-time, if the node has the rights of this command"),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let advice = "on busy processors, writes are 10 to 20 % faster with real-time priority: ulimit -r 1, or --ulimit rtprio=1 of \
                          docker. A service has its own limit, which this command does not see: systemctl show -P LimitRTPRIO dstore";
            Finding::fair(WHAT, "ordinary: real-time priority is not allowed", advice)
        }
        Err(error) => Finding::good(WHAT, format!("ordinary: {error}")),
    }
}

fn judge_io_uring(opened: io::Result<()>) -> Finding {
    const WHAT: &str = "io_uring";
    match opened {
        Ok(()) => Finding::good(WHAT, "available"),
        Err(error) => {
            let advice = "it saves system calls when many clients are connected. It needs Linux 5.18, sysctl kernel.io_uring_disabled=0, \
                          and a seccomp profile that allows it. If it is forbidden on purpose, set io_uring = false";
            Finding::fair(WHAT, format!("not available: {error}"), advice)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn a_node_must_fit_into_the_memory_it_may_use() {
        let gib = 1 << 30;
        let machine = Available { bytes: 8 * gib, is_limited: false };
        assert_eq!(judge_memory(4 * gib, &machine).verdict, Verdict::Good);
        assert_eq!(judge_memory(7 * gib, &machine).verdict, Verdict::Wrong);
        let contained = judge_memory(4 * gib, &Available { bytes: 4 * gib, is_limited: true });
        assert_eq!(contained.found, "4.00 GiB (memory_bytes_max) of 4.00 GiB that its control group may use");
        assert!(contained.advice.ends_with("set 2976MiB"), "{}", contained.advice);
        let tiny = judge_memory(64 << 20, &Available { bytes: 128 << 20, is_limited: true });
        assert!(tiny.advice.ends_with("give it more memory"), "{}", tiny.advice);
    }

    #[test]
    fn settings_that_hurt_are_found() {
        let verdicts = [
            judge_huge_pages("[always] madvise never").verdict,
            judge_huge_pages("always [madvise] never").verdict,
            judge_swap(1 << 30, 60).verdict,
            judge_swap(0, 60).verdict,
            judge_overcommit(2).verdict,
            judge_backlog(128).verdict,
        ];
        use Verdict::{Fair, Good};
        assert_eq!(verdicts, [Fair, Good, Fair, Good, Fair, Fair]);
        assert_eq!(judge_descriptors(100, Ok((50, 1024))).verdict, Fair);
        assert_eq!(judge_io_uring(Err(io::ErrorKind::PermissionDenied.into())).verdict, Fair);
        assert_eq!(judge_priority(Err(io::ErrorKind::PermissionDenied.into())).verdict, Fair);
        assert_eq!(judge_priority(Err(io::Error::other("there is only one processor"))).verdict, Good);
    }

    #[test]
    fn a_clock_that_was_set_is_reported_before_one_that_follows_nobody() {
        let judge =
            |synchronised, ms| judge_clock(synchronised, Duration::from_millis(ms)).map(|finding| finding.found);
        assert_eq!(judge(Some(true), 0).unwrap(), "follows a time server");
        assert_eq!(judge(Some(false), 0).unwrap(), "follows no time server");
        assert_eq!(judge(Some(true), 3000).unwrap(), "was set by 3000 ms within the last seconds");
        assert_eq!(judge(None, 0), None);
    }
}
