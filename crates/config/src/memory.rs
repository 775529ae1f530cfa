//! The memory that this process may use, and the share that a node takes of it unless it is told.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cgroup::{self, Group};

/// A node takes a quarter by default, which leaves room for other programs on the machine.
const SHARE: u64 = 4;
const SHARE_MIN: u64 = 64 << 20;
const SHARE_MAX: u64 = 16 << 30;

/// The default where the kernel does not say how much memory there is.
const SHARE_OF_UNKNOWN: u64 = 512 << 20;

/// Memory that a node needs besides `memory_bytes_max`: the program, the newest log entries, messages for peers.
const BESIDES_BYTES: u64 = 128 << 20;

/// The memory that this process may use.
pub struct Available {
    /// The size of the machine's memory, or the limit of the control group.
    pub bytes: u64,
    /// A control group has less than the machine.
    pub is_limited: bool,
}

impl Available {
    /// What to do, if a node with this `memory_bytes_max` may run out of memory.
    pub fn advice_on(&self, budget: u64) -> Option<String> {
        if budget + budget / 4 + BESIDES_BYTES <= self.bytes {
            return None;
        }
        let fitting = self.bytes.saturating_sub(BESIDES_BYTES) * 3 / 4;
        let remedy =
            if fitting < SHARE_MIN { "give it more memory".to_owned() } else { format!("set {}MiB", fitting >> 20) };
        let need = format!("a node needs up to 1.25 times memory_bytes_max plus {} MiB", BESIDES_BYTES >> 20);
        Some(format!("{need}, and the kernel ends it when there is no more: {remedy}"))
    }
}

/// The memory that this process has now.
pub fn resident_bytes() -> Option<u64> {
    let pages: u64 = read("/proc/self/statm")?.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// The memory of the machine, or of this process's control group if that is less.
pub fn available() -> Option<Available> {
    let total = meminfo("MemTotal")?;
    let limit = lowest_limit(&cgroup::of_this_process("memory"), &|path| read(path));
    Some(match limit {
        Some(limit) if limit < total => Available { bytes: limit, is_limited: true },
        _ => Available { bytes: total, is_limited: false },
    })
}

/// The default of `memory_bytes_max`, in whole MiB.
pub(crate) fn share() -> u64 {
    available().map_or(SHARE_OF_UNKNOWN, |available| share_of(available.bytes))
}

/// The same in a pod. Its limit is for the node alone, which takes half and leaves the rest to the page cache.
pub(crate) fn share_in_pod() -> u64 {
    let limit = available().filter(|available| available.is_limited);
    limit.map_or_else(share, |limit| ((limit.bytes / 2) >> 20 << 20).max(SHARE_MIN))
}

fn share_of(available: u64) -> u64 {
    ((available / SHARE) >> 20 << 20).clamp(SHARE_MIN, SHARE_MAX)
}

/// The text of a small file of the kernel.
pub fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

/// A line of `/proc/meminfo`, in bytes.
pub fn meminfo(name: &str) -> Option<u64> {
    line(&read("/proc/meminfo")?, name)
}

fn line(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

/// The lowest memory limit of these control groups.
fn lowest_limit(groups: &[Group], read: &dyn Fn(PathBuf) -> Option<String>) -> Option<u64> {
    let files = groups.iter().flat_map(|group| match group {
        Group::V1(directory) => vec![directory.join("memory.limit_in_bytes")],
        // Above `memory.high` the kernel throttles the process, which then stands nearly still.
        Group::V2(directory) => vec![directory.join("memory.max"), directory.join("memory.high")],
    });
    let limits = files.filter_map(|file| read(file)?.parse::<u64>().ok());
    // Version 1 says "no limit" with a number beyond any memory.
    limits.filter(|limit| *limit < 1 << 60).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_groups_counts() {
        let files = |path: PathBuf| {
            let text = match path.to_str()? {
                "/r/memory.max" => "max",
                "/r/a.slice/memory.max" => "1073741824",
                "/r/a.slice/b.service/memory.max" => "2147483648",
                "/r/a.slice/memory.high" => "max",
                "/r/a.slice/d.service/memory.high" => "268435456",
                "/r/memory/c/memory.limit_in_bytes" => "536870912",
                "/r/memory/memory.limit_in_bytes" => "9223372036854771712",
                _ => return None,
            };
            Some(text.to_owned())
        };
        let limit = |groups: &str| lowest_limit(&cgroup::groups(groups, Path::new("/r"), "memory"), &files);
        assert_eq!(limit("0::/a.slice/b.service"), Some(1 << 30));
        assert_eq!(limit("0::/a.slice/d.service"), Some(256 << 20));
        assert_eq!(limit("0::/"), None);
        assert_eq!(limit("4:cpu:/c\n5:memory:/c\n0::/a.slice"), Some(512 << 20));
        assert_eq!(limit("5:memory:/"), None);
    }

    #[test]
    fn a_node_takes_a_quarter_within_limits() {
        assert_eq!(line("MemTotal:       16 kB\nSwapTotal:  0 kB", "MemTotal"), Some(16384));
        assert_eq!(share_of(8 << 30), 2 << 30);
        assert_eq!(share_of((2 << 30) + 12345), 512 << 20);
        assert_eq!((share_of(1 << 20), share_of(1 << 40)), (SHARE_MIN, SHARE_MAX));
    }
}
