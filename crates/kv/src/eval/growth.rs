//! [`Growth`]: the writes that a leader refuses while disks are nearly full.

use dstore_resp::{CommandFlags, CommandSpec};

/// What is refused, and why. The node decides this, since it knows the disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Growth {
    /// Whether to refuse every write except deletes, instead of only those that may grow the data.
    pub all_but_removals: bool,
    /// The reason, with the nodes whose disks are nearly full.
    pub why: String,
}

impl Growth {
    /// The error reply for a command that must not run for lack of space.
    pub fn refusal(&self, spec: &CommandSpec) -> Option<String> {
        let grows = spec.flags.has(CommandFlags::DENYOOM);
        let writes = spec.writes() && !spec.only_removes();
        let refused = grows || (writes && self.all_but_removals);
        refused.then(|| format!("OOM command not allowed when {}; make room there, or delete keys", self.why))
    }
}
