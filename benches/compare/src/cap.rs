//! [`Cap`]: a bound on the processor time or the memory of a process, by a control group of version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// A process may run for its share of each period. A short period keeps its pauses far below the election timeout.
const PERIOD_US: u32 = 16_000;

const ROOT: &str = "/sys/fs/cgroup";

/// A control group with one process. Dropping it sets the process free.
#[derive(Debug)]
pub struct Cap {
    group: PathBuf,
    /// The group that the process has come from.
    home: PathBuf,
    pid: u32,
}

impl Cap {
    /// Gives a process one core divided by `divisor`.
    ///
    /// # Errors
    ///
    /// The control group cannot be made.
    pub fn of_processor(pid: u32, divisor: u32) -> anyhow::Result<Cap> {
        let quota_us = PERIOD_US / divisor;
        let version_1 = [("cpu.cfs_period_us", PERIOD_US.to_string()), ("cpu.cfs_quota_us", quota_us.to_string())];
        Cap::new(pid, "cpu", &version_1, &[("cpu.max", format!("{quota_us} {PERIOD_US}"))])
    }

    /// Limits the memory that a process takes from now on, with the pages that the kernel caches for it.
    ///
    /// # Errors
    ///
    /// The control group cannot be made.
    pub fn of_memory(pid: u32, bytes: usize) -> anyhow::Result<Cap> {
        Cap::new(pid, "memory", &[("memory.limit_in_bytes", bytes.to_string())], &[("memory.max", bytes.to_string())])
    }

    /// Writes the files for this machine's version of control groups.
    fn new(
        pid: u32,
        controller: &str,
        version_1: &[(&str, String)],
        version_2: &[(&str, String)],
    ) -> anyhow::Result<Cap> {
        let is_version_2 = Path::new(ROOT).join("cgroup.controllers").exists();
        let hierarchy = if is_version_2 { "" } else { controller };
        let (root, memberships) = (Path::new(ROOT).join(hierarchy), fs::read_to_string(format!("/proc/{pid}/cgroup"))?);
        let home = group_of(&memberships, hierarchy).with_context(|| format!("no control group has `{controller}`"))?;
        let home = root.join(home);
        // In version 2, a group with processes cannot have limits for its children.
        let group = if is_version_2 { &root } else { &home }.join(format!("dstore-bench-{pid}"));
        fs::create_dir(&group)
            .with_context(|| format!("cannot make {}; this benchmark needs root", group.display()))?;
        let cap = Cap { group, home, pid };
        if is_version_2 {
            write(&root.join("cgroup.subtree_control"), &format!("+{controller}"))?;
        }
        for (file, text) in if is_version_2 { version_2 } else { version_1 } {
            write(&cap.group.join(file), text)?;
        }
        write(&cap.group.join("cgroup.procs"), &pid.to_string())?;
        Ok(cap)
    }
}

impl Drop for Cap {
    #[allow(clippy::print_stdout)] // belongs to the output of a benchmark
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

/// The relative path of a controller's group, from the lines of `/proc/PID/cgroup`. Version 2 names no controller.
fn group_of<'a>(memberships: &'a str, wanted: &str) -> Option<&'a str> {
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
        assert_eq!((group_of(memberships, "cpu"), group_of(memberships, "")), (Some("a/b"), Some("user.slice")));
        assert_eq!(group_of("0::/\n", "cpu"), None);
    }
}
