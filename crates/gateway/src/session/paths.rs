//! [`MessagePaths`]: what a session has sent since its last fence.

use dstore_resp::CommandSpec;
use dstore_wire::Work;

/// The paths on which a connection's messages may still travel.
#[derive(Debug, Default)]
pub(crate) struct MessagePaths {
    /// What it has done since its last fence.
    pub(crate) published: bool,
    pub(crate) read: bool,
    pub(crate) wrote: bool,
    /// A script, or a MULTI whose messages the leader sends.
    pub(crate) published_by_leader: bool,
    /// The number of that fence, and how many nodes have not opened it.
    pub(crate) fence: u64,
    pub(crate) senders: usize,
}

impl MessagePaths {
    /// The paths of a connection that has just asked so many nodes for the fence with this number.
    pub(crate) fn behind_fence(fence: u64, senders: usize) -> MessagePaths {
        MessagePaths { fence, senders, ..MessagePaths::default() }
    }

    /// The gateway sends a message for the connection.
    pub(crate) fn note_publish(&mut self) {
        self.published = true;
    }

    /// The connection sends a [plain command](crate::PlainCommand), whose only messages are keyspace events.
    #[inline]
    pub(crate) fn note_plain_command(&mut self, spec: &CommandSpec) {
        if spec.writes() { self.wrote = true } else { self.read = true }
    }

    #[inline]
    pub(crate) fn note_work(&mut self, work: &Work) {
        if work.writes() {
            self.wrote = true;
            self.published_by_leader |= work.has_own_messages();
        } else {
            self.read = true;
        }
    }
}
