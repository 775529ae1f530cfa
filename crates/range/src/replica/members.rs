//! [`MemberChanges`]: collects a range's committed membership changes, so that the node can report them in the server log.

use dstore_raft::Configuration;

/// A range's committed Raft membership, and the membership changes that the node has yet to log for the operator.
#[derive(Debug)]
pub(crate) struct MemberChanges {
    current: Configuration,
    /// The membership before and after a change that the node has not yet reported to the operator. Consecutive changes are merged into
    /// one.
    unreported: Option<(Configuration, Configuration)>,
}

impl MemberChanges {
    pub(super) fn new(current: Configuration) -> MemberChanges {
        MemberChanges { current, unreported: None }
    }

    /// Records a committed Raft membership, so that the node can log the change for the operator. The caller sets `is_old` for a change
    /// that was replayed at startup or came with a snapshot; such a change is not logged.
    pub(super) fn record_membership(&mut self, after: Configuration, is_old: bool) {
        let before = std::mem::replace(&mut self.current, after.clone());
        if !is_old && !before.is_empty() {
            self.unreported = Some((self.unreported.take().map_or(before, |(before, _)| before), after));
        }
    }

    /// The old and the new membership, if it has changed since the last call.
    pub(super) fn take(&mut self) -> Option<(Configuration, Configuration)> {
        self.unreported.take()
    }
}
