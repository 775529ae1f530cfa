//! [`RunningScripts`]: the scripts of clients that cache keys, and the changes that happen while they run.
//!
//! The keys that a script reads are known only when it has ended. Those that have changed since it was sent are invalidated then.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use dstore_wire::{Origin, SessionId};

/// The keys that scripts have read; none if they are unknown.
pub(crate) type Reads = Option<BTreeSet<Bytes>>;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct RunningScripts {
    clients: BTreeMap<SessionId, Client>,
    /// The number of the last change.
    changes: u64,
    /// By 16 bits of a key's hash, which bounds the memory. A collision costs a needless invalidation.
    changed: BTreeMap<u16, Changed>,
}

#[derive(Debug, Default)]
struct Client {
    /// For each unanswered request with scripts: the last change before it. Never empty.
    sent_after: VecDeque<u64>,
    /// For the batch whose replies come next.
    reads: Reads,
}

#[derive(Debug, Default)]
struct Changed {
    last: u64,
    writer: Option<Origin>,
    /// The last change by another writer than that.
    by_others: u64,
}

fn hash(name: &[u8]) -> u16 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(name) as u16
}

impl RunningScripts {
    pub(super) fn begin(&mut self, id: SessionId) {
        if self.clients.is_empty() {
            self.changed.clear();
        }
        self.clients.entry(id).or_default().sent_after.push_back(self.changes);
    }

    pub(super) fn note_change(&mut self, name: &[u8], writer: Option<Origin>) {
        if !self.clients.is_empty() {
            self.changes += 1;
            let known = self.changed.entry(hash(name)).or_default();
            let by_others = if known.writer == writer { known.by_others } else { known.last };
            *known = Changed { last: self.changes, writer, by_others };
        }
    }

    pub(super) fn report(&mut self, id: SessionId, reads: Reads) {
        self.clients.entry(id).and_modify(|client| client.reads = reads);
    }

    /// A batch with so many such requests has ended. Returns the last change before them, and the keys that they have read.
    pub(super) fn end(&mut self, id: SessionId, requests: usize) -> Option<(u64, BTreeSet<Bytes>)> {
        let client = self.clients.get_mut(&id)?;
        let ended = client.sent_after.drain(..requests.min(client.sent_after.len())).next().zip(client.reads.take());
        if client.sent_after.is_empty() {
            self.remove(id);
        }
        ended
    }

    /// Whether a key may have changed after this change, other than by an `ignored` writer.
    pub(super) fn has_changed(&self, name: &[u8], after: u64, ignored: Option<Origin>) -> bool {
        let last = |it: &Changed| if ignored.is_some() && it.writer == ignored { it.by_others } else { it.last };
        self.changed.get(&hash(name)).map_or(0, last) > after
    }

    pub(super) fn remove(&mut self, id: SessionId) {
        self.clients.remove(&id);
    }
}
