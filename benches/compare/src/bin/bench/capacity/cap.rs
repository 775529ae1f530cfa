//! [`Cap`]: a bound on the processor time of a process, by a control group of version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// A process may run for its share of each period. A short period keeps its pauses far below the election timeout.
const PERIOD_US: u32 = 16_000;

const ROOT: &str = "/sys/fs/cgroup";

/// A control group with one process. Dropping it sets the process free.
#[derive(Debug)]
pub(super) struct Cap {
    group: PathBuf,
    /// The group that the process has come from.
    home: PathBuf,
    pid: u32,
}

impl Cap {
    /// Gives a process one core divided by `divisor`.
    pub(super) fn new(pid: u32, divisor: u32) -> anyhow::Result<Cap> {
        let is_version_2 = Path::new(ROOT).join("cgroup.controllers").exists();
        let root = if is_version_2 { PathBuf::from(ROOT) } else { Path::new(ROOT).join("cpu") };
        let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let home = root.join(group_of(&memberships, is_version_2).context("no control group has the processor")?);
        // In version 2, a group with processes cannot have limits for its children.
        let group = if is_version_2 { &root } else { &home }.join(format!("dstore-bench-{pid}"));
        fs::create_dir(&group)
            .with_context(|| format!("cannot make {}; this benchmark needs root", group.display()))?;
        let (cap, quota_us) = (Cap { group, home, pid }, PERIOD_US / divisor);
        if is_version_2 {
            write(&root.join("cgroup.subtree_control"), "+cpu")?;
            write(&cap.group.join("cpu.max"), &format!("{quota_us} {PERIOD_US}"))?;
        } else {
            write(&cap.group.join("cpu.cfs_period_us"), &PERIOD_US.to_string())?;
            write(&cap.group.join("cpu.cfs_quota_us"), &quota_us.to_string())?;
        }
        write(&cap.group.join("cgroup.procs"), &pid.to_string())?;
        Ok(cap)
    }
}

impl Drop for Cap {
    fn drop(&mut self) {
        // This fails if the process has ended, and then the group is empty as well.
        _ = write(&self.home.join("cgroup.procs"), &self.pid.to_string());
        if let Err(error) = fs::remove_dir(&self.group) {
            println!("{} is left: {error}", self.group.display());
        }
    }
}

fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write `{text}` to {}", file.display()))
}

/// The relative path of the group that controls the processor, from the lines of `/proc/PID/cgroup`.
fn group_of(memberships: &str, is_version_2: bool) -> Option<&str> {
    let wanted = if is_version_2 { "" } else { "cpu" };
    memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|controller| controller == wanted).then(|| path.trim_start_matches('/'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_of_the_processor_is_found_in_both_versions() {
        let memberships = "3:cpuset:/other\n2:cpu,cpuacct:/a/b\n0::/user.slice\n";
        assert_eq!((group_of(memberships, false), group_of(memberships, true)), (Some("a/b"), Some("user.slice")));
        assert_eq!(group_of("0::/\n", false), None);
    }
}
