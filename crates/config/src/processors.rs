//! The processors that this process may use.

use std::path::PathBuf;

use crate::cgroup::{self, Group};
use crate::memory::read;

/// The cores that this process may run on, or the quota of its control group if that is less. In thousandths of a core.
pub fn allowed_millicores() -> Option<u64> {
    // `available_parallelism` rounds a quota to whole cores.
    let cores = rustix::thread::sched_getaffinity(Some(rustix::process::getpid())).ok()?.count();
    let quota = lowest_quota(&cgroup::of_this_process("cpu"), &|path| read(path));
    Some(quota.unwrap_or(u64::MAX).min(1000 * u64::from(cores)))
}

/// The lowest quota of these control groups, in thousandths of a core.
fn lowest_quota(groups: &[Group], read: &dyn Fn(PathBuf) -> Option<String>) -> Option<u64> {
    let quota = |group: &Group| match group {
        Group::V1(directory) => {
            millicores(&read(directory.join("cpu.cfs_quota_us"))?, &read(directory.join("cpu.cfs_period_us"))?)
        }
        Group::V2(directory) => {
            let text = read(directory.join("cpu.max"))?;
            let (quota_us, period_us) = text.split_once(' ')?;
            millicores(quota_us, period_us)
        }
    };
    groups.iter().filter_map(quota).min()
}

/// None for "no limit", which is `max` in version 2 and `-1` in version 1.
fn millicores(quota_us: &str, period_us: &str) -> Option<u64> {
    quota_us.parse::<u64>().ok()?.checked_mul(1000)?.checked_div(period_us.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_lowest_quota_of_all_groups_counts() {
        let files = |path: PathBuf| {
            let text = match path.to_str()? {
                "/r/cpu.max" => "max 100000",
                "/r/a.slice/cpu.max" => "150000 100000",
                "/r/a.slice/b.service/cpu.max" => "400000 100000",
                "/r/cpu/cpu.cfs_quota_us" => "-1",
                "/r/cpu/c/cpu.cfs_quota_us" => "12500",
                "/r/cpu/cpu.cfs_period_us" | "/r/cpu/c/cpu.cfs_period_us" => "50000",
                _ => return None,
            };
            Some(text.to_owned())
        };
        let quota = |groups: &str| lowest_quota(&cgroup::groups(groups, Path::new("/r"), "cpu"), &files);
        assert_eq!(quota("0::/a.slice/b.service"), Some(1500));
        assert_eq!(quota("0::/"), None);
        assert_eq!(quota("4:cpu,cpuacct:/c\n0::/a.slice"), Some(250));
        assert_eq!(quota("4:cpu:/\n3:cpuset:/c"), None);
        assert!(allowed_millicores().is_some_and(|millicores| millicores > 0));
    }
}
