//! [`Last`]: the last node of a stream, which receives new entries. Its newest ones, the *tail*, are in the head.

use std::cell::RefCell;

use bytes::Bytes;
use dstore_call::Limits;
use dstore_rdb::{StreamId, StreamNode, StreamNodeBuf};

/// Maximum size of a node that still accepts entries, whatever the settings say, since a growing node is rewritten repeatedly.
const NODE_BYTES_MAX: usize = 16 << 10;

/// A node's record with its first and last id.
pub(super) type Found = RefCell<Option<(StreamId, StreamId, Bytes)>>;

/// The last node, which receives new entries.
pub(super) struct Last {
    /// Entries, deleted entries and bytes in its record; all 0 without a record.
    pub(super) stored: [u32; 3],
    /// The entries after those.
    pub(super) tail: StreamNodeBuf,
}

impl Last {
    /// A stored node with an empty tail.
    pub(super) fn of(node: StreamNode<'_>) -> Last {
        Last { stored: sizes(node), tail: StreamNodeBuf::behind(node) }
    }

    pub(super) fn first_id(&self) -> StreamId {
        self.tail.as_node().first_id()
    }

    pub(super) fn has_record(&self) -> bool {
        self.stored[2] > 0
    }

    pub(super) fn live(&self) -> u64 {
        u64::from(self.stored[0]) + self.tail.as_node().counts().0
    }

    /// Whether all entries from an id on are in the tail.
    pub(super) fn tail_holds(&self, from: StreamId) -> bool {
        let begins = if self.has_record() { self.tail.as_node().begins() } else { Some(self.first_id()) };
        begins.is_some_and(|begins| begins <= from)
    }

    /// Whether Redis would start a new node for an entry of this size.
    pub(super) fn is_full(&self, limits: &Limits, entry_bytes: usize) -> bool {
        let tail = self.tail.as_node();
        let bytes = if self.has_record() {
            self.stored[2] as usize + tail.entries_bytes()
        } else {
            tail.as_listpack().as_bytes().len()
        };
        let bytes_max = if limits.stream_node_max_bytes == 0 { usize::MAX } else { limits.stream_node_max_bytes };
        let (there, deleted) = tail.counts();
        let entries = there + deleted + u64::from(self.stored[0]) + u64::from(self.stored[1]);
        let entries_max = limits.stream_node_max_entries;
        bytes + entry_bytes >= bytes_max.min(NODE_BYTES_MAX) || (entries_max != 0 && entries >= entries_max)
    }
}

/// Entries, deleted entries and bytes of a node.
pub(super) fn sizes(node: StreamNode<'_>) -> [u32; 3] {
    let (there, deleted) = node.counts();
    [there, deleted, node.as_listpack().as_bytes().len() as u64].map(|size| u32::try_from(size).unwrap_or(u32::MAX))
}
