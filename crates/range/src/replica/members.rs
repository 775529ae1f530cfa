//! [`MemberChanges`]: the committed changes of a range's members, for the operator's log.

use dstore_raft::Configuration;

/// A range's committed membership, and its changes that are not reported yet.
#[derive(Debug)]
pub(crate) struct MemberChanges {
    current: Configuration,
    /// The members before and after the changes that are not reported yet.
    unreported: Option<(Configuration, Configuration)>,
}

impl MemberChanges {
    pub(super) fn new(current: Configuration) -> MemberChanges {
        MemberChanges { current, unreported: None }
    }

    /// Records a committed membership, and queues the change for the operator's log. With `is_old`, the change is not queued, because it
    /// was replayed at startup or came with a snapshot.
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
