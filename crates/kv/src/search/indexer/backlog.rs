//! [`BacklogBytes`]: estimates the size of the documents in the unread part of a journal, which every search must read.
//!
//! The estimate is only in the leader's memory. A new leader begins at zero.

use std::collections::BTreeMap;

/// A journal with so many bytes of documents is flushed at once. No single document counts more, so it makes no other writer wait.
pub(super) const URGENT_BYTES: u64 = 4 << 20;
/// With more bytes, the writers of a section wait.
pub(super) const BACKLOG_BYTES_MAX: u64 = 3 * URGENT_BYTES;
/// Further documents are not counted. Their number alone makes writers wait long before.
const DOCUMENTS_MAX: usize = 16_384;

/// The last write of a document.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnreadDocument {
    pub(super) key_hash: u64,
    /// The number of keys before it in the journal.
    pub(super) position: u64,
    pub(super) bytes: u64,
}

/// See the [module](self). A document counts once, however often it was written.
#[derive(Debug, Default)]
pub(super) struct BacklogBytes {
    documents: BTreeMap<u64, UnreadDocument>,
    total: u64,
}

impl BacklogBytes {
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Whether the journal has this document behind its first `keys`.
    pub(super) fn has_from(&self, key_hash: u64, keys: u64) -> bool {
        self.documents.get(&key_hash).is_some_and(|document| document.position >= keys)
    }

    pub(super) fn add(&mut self, written: UnreadDocument) {
        if self.documents.len() < DOCUMENTS_MAX {
            let known = self.documents.entry(written.key_hash).or_insert(UnreadDocument { bytes: 0, ..written });
            let bytes = written.bytes.clamp(known.bytes, URGENT_BYTES);
            self.total += bytes - known.bytes;
            *known = UnreadDocument { bytes, ..written };
        }
    }

    /// Forgets the documents among the first `keys` of the journal.
    pub(super) fn mark_read(&mut self, keys: u64) {
        self.documents.retain(|_, document| document.position >= keys);
        self.total = self.documents.values().map(|document| document.bytes).sum();
    }
}
