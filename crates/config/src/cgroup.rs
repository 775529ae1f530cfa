//! Finds the control groups whose limits apply to this process, in both versions of the kernel's interface.

use std::fs;
use std::path::{Path, PathBuf};

/// The directory of a control group.
pub(crate) enum Group {
    /// Version 1, in which each controller has a hierarchy of its own.
    V1(PathBuf),
    /// Version 2, with one hierarchy for all controllers.
    V2(PathBuf),
}

/// The groups of this process that may have limits of `controller`, and all groups around them.
pub(crate) fn of_this_process(controller: &str) -> Vec<Group> {
    groups(&fs::read_to_string("/proc/self/cgroup").unwrap_or_default(), Path::new("/sys/fs/cgroup"), controller)
}

/// The same for `memberships`, the text of `/proc/self/cgroup`, and hierarchies that are mounted at `root`.
pub(crate) fn groups(memberships: &str, root: &Path, controller: &str) -> Vec<Group> {
    let mut groups = Vec::new();
    for (controllers, path) in memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        let paths = Path::new(path.trim_start_matches('/')).ancestors();
        if controllers.is_empty() {
            groups.extend(paths.map(|path| Group::V2(root.join(path))));
        } else if controllers.split(',').any(|name| name == controller) {
            groups.extend(paths.map(|path| Group::V1(root.join(controller).join(path))));
        }
    }
    groups
}
