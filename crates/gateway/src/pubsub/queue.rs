//! [`Queue`]: the messages that wait for a turn of the loop, in their order of arrival.

use std::collections::VecDeque;

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_wire::channels::Cause;

use super::topic::Topic;

/// When the queue takes this much memory, further messages are lost, and their subscribers are disconnected.
const BYTES_MAX: usize = 64 << 20;

/// A message that waits.
#[derive(Debug)]
pub(super) struct Queued {
    /// The node that has sent it here, and awaits an acknowledgement. None for a message of this node, which other nodes have yet to get too.
    pub(super) from: Option<NodeId>,
    pub(super) channel: Topic,
    pub(super) payload: Bytes,
    pub(super) cause: Option<Cause>,
}

impl Queued {
    fn memory_bytes(&self) -> usize {
        size_of::<Queued>() + self.channel.name.len() + self.payload.len()
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Queue {
    messages: VecDeque<Queued>,
    /// The memory of all messages, and of those of this node.
    bytes: usize,
    own_bytes: usize,
}

impl Queue {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// The memory of the messages of this node; 0 only if there are none.
    pub(super) fn own_bytes(&self) -> usize {
        self.own_bytes
    }

    pub(super) fn push(&mut self, message: Queued) {
        self.bytes += message.memory_bytes();
        self.own_bytes += if message.from.is_none() { message.memory_bytes() } else { 0 };
        self.messages.push_back(message);
    }

    pub(super) fn front(&self) -> Option<&Queued> {
        self.messages.front()
    }

    pub(super) fn pop(&mut self) -> Option<Queued> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.memory_bytes();
        self.own_bytes -= if message.from.is_none() { message.memory_bytes() } else { 0 };
        if self.messages.is_empty() {
            self.messages.shrink_to(1024);
        }
        Some(message)
    }
}
