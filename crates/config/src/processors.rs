//! The processors that this process may use.

use std::path::{Path, PathBuf};

use crate::memory::read;

/// The cores that this process may run on, or the quota of its control group if that is less. In thousandths of a core.
pub fn allowed_millicores() -> Option<u64> {
    // `available_parallelism` rounds a quota to whole cores.
    let cores = rustix::thread::sched_getaffinity(Some(rustix::process::getpid())).ok()?.count();
    let quota = read("/proc/self/cgroup")
        .and_then(|groups| cgroup_quota(&groups, Path::new("/sys/fs/cgroup"), &|path| read(path)));
    Some(quota.unwrap_or(u64::MAX).min(1000 * u64::from(cores)))
}

/// The lowest quota of the control groups in `/proc/self/cgroup` and of those around them, in thousandths of a core.
fn cgroup_quota(groups: &str, root: &Path, read: &dyn Fn(PathBuf) -> Option<String>) -> Option<u64> {
    let of_group = |controllers: &str, group: &Path| {
        if controllers.is_empty() {
            let text = read(root.join(group).join("cpu.max"))?;
            let (quota_us, period_us) = text.split_once(' ')?;
            return millicores(quota_us, period_us);
        }
        let file = |name| read(root.join("cpu").join(group).join(name));
        millicores(&file("cpu.cfs_quota_us")?, &file("cpu.cfs_period_us")?)
    };
    let memberships = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    memberships
        .filter(|(controllers, _)| controllers.is_empty() || controllers.split(',').any(|name| name == "cpu"))
        .filter_map(|(controllers, group)| {
            Path::new(group.trim_start_matches('/')).ancestors().filter_map(|group| of_group(controllers, group)).min()
        })
        .min()
}

/// None for "no limit", which is `max` in version 2 and `-1` in version 1.
fn millicores(quota_us: &str, period_us: &str) -> Option<u64> {
    quota_us.parse::<u64>().ok()?.checked_mul(1000)?.checked_div(period_us.parse().ok()?)
}

#[cfg(test)]
mod tests {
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
        let quota = |groups: &str| cgroup_quota(groups, Path::new("/r"), &files);
        assert_eq!(quota("0::/a.slice/b.service"), Some(1500));
        assert_eq!(quota("0::/"), None);
        assert_eq!(quota("4:cpu,cpuacct:/c\n0::/a.slice"), Some(250));
        assert_eq!(quota("4:cpu:/\n3:cpuset:/c"), None);
        assert!(allowed_millicores().is_some_and(|millicores| millicores > 0));
    }
}
