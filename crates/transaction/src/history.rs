//! [`History`]: the keys that a leader has changed lately. It tells whether a draft over an older state is still current.

use std::collections::VecDeque;

use dstore_storage::WriteOp;
use dstore_storage::layout::Stamp;

use crate::key_set::{KeySet, name_of};

/// Memory for the changes: some thousand keys. A draft that is older runs again, under holds.
const BYTES_MAX: usize = 256 << 10;

/// The latest changes of a range, in log order.
#[derive(Debug)]
pub struct History {
    /// It has all changes behind this stamp.
    begins: Stamp,
    changes: VecDeque<Changed>,
    bytes: usize,
}

/// A key, or a span if it has an end. The bytes are copies: those of an operation would keep its value alive.
#[derive(Debug, PartialEq, Eq)]
struct Changed {
    stamp: Stamp,
    start: Box<[u8]>,
    end: Box<[u8]>,
}

impl Changed {
    fn bytes(&self) -> usize {
        size_of::<Changed>() + self.start.len() + self.end.len()
    }
}

impl History {
    /// Begins behind the last stamp of the log.
    pub fn new(begins: Stamp) -> History {
        History { begins, changes: VecDeque::new(), bytes: 0 }
    }

    /// Records an operation of the entry with this stamp.
    pub fn note(&mut self, stamp: Stamp, op: &WriteOp) {
        let changed = match op {
            WriteOp::DeleteRange { start, end } => Changed { stamp, start: start[..].into(), end: end[..].into() },
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                let Some(head) = name_of(key) else { return };
                Changed { stamp, start: head.into(), end: Box::default() }
            }
        };
        if self.changes.back() != Some(&changed) {
            self.bytes += changed.bytes();
            self.changes.push_back(changed);
        }
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.begins = oldest.stamp;
        }
    }

    /// Whether these keys are certainly as they were in the state with the stamp `since`.
    pub fn is_unchanged(&self, keys: &KeySet, since: Stamp) -> bool {
        self.changed_at(keys, since) <= since
    }

    /// A stamp behind which none of these keys has changed. It looks no further back than `since`.
    pub fn changed_at(&self, keys: &KeySet, since: Stamp) -> Stamp {
        let is_meant = |Changed { start, end, .. }: &&Changed| {
            if end.is_empty() { keys.has(start) } else { keys.meets_span(start, end) }
        };
        let latest = self.changes.iter().rev().take_while(|changed| changed.stamp > since).find(is_meant);
        latest.map_or(since.max(self.begins), |changed| changed.stamp)
    }
}
