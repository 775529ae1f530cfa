//! [`IndexCache`] helps to route searches, which name an index but no keys. It remembers the key spans that the last search of each index
//! read. An outdated entry slows a search down, but does not change the result.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_resp::CommandId;
use dstore_transaction::KeySet;
use dstore_wire::Command;

/// The size limit of `IndexCache`. The whole cache is cleared once more than this many bytes have been inserted.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// The estimated memory of a cached index or key span, not counting the index's name or the span's keys.
const ENTRY_OVERHEAD_BYTES: usize = 96;

/// A search first tries to read without locks. If that attempt conflicts with a write, this many later searches of the index skip the
/// attempt, so only one search in nine wastes it on an index that is written constantly.
const PESSIMISTIC_SEARCHES_PER_CONFLICT: u32 = 8;
const PESSIMISTIC_SEARCHES_MAX: u32 = 1024;

#[derive(Debug)]
struct KnownIndex {
    spans: KeySet,
    skips: u32,
}

/// The key spans and recent conflicts of the indexes that this node has searched.
#[derive(Debug, Default)]
pub(crate) struct IndexCache {
    /// The indexes, by name or alias.
    all: BTreeMap<Bytes, KnownIndex>,
    bytes: usize,
}

/// The index name or alias, if the command is a read-only search.
pub(crate) fn searched_index(command: &Command) -> Option<&Bytes> {
    use CommandId::{FtAggregate, FtHybrid, FtInfo, FtProfile, FtSearch, FtSpellCheck, FtTagVals};
    let searches =
        matches!(command.spec.id, FtSearch | FtAggregate | FtHybrid | FtProfile | FtInfo | FtTagVals | FtSpellCheck);
    command.args.get(1).filter(|_| searches && command.db == 0)
}

impl IndexCache {
    /// The cached key spans that a search index covers.
    pub(crate) fn key_spans_of_index(&self, name: &[u8]) -> Option<&KeySet> {
        self.all.get(name).map(|known| &known.spans)
    }

    /// Remembers which key spans a search of the index `name` has read. Forgets the index if `spans` is empty.
    pub(crate) fn update_spans(&mut self, name: &[u8], spans: &KeySet) {
        if spans.is_empty() {
            self.all.remove(name);
        } else if self.key_spans_of_index(name) != Some(spans) {
            if self.bytes > CACHE_BYTES_MAX {
                *self = IndexCache::default();
            }
            let sizes = spans.spans().iter().map(|span| ENTRY_OVERHEAD_BYTES + span.start.len() + span.end.len());
            self.bytes += ENTRY_OVERHEAD_BYTES + name.len() + sizes.sum::<usize>();
            self.all.insert(Bytes::copy_from_slice(name), KnownIndex { spans: spans.clone(), skips: 0 });
        }
    }

    /// Records whether a search without locks conflicted with a write. After a conflict, `PESSIMISTIC_SEARCHES_PER_CONFLICT` more searches
    /// of the index skip the attempt without locks, up to a limit. A success ends the skipping.
    pub(crate) fn record_optimistic_attempt(&mut self, name: &[u8], met_conflict: bool) {
        if let Some(known) = self.all.get_mut(name) {
            known.skips = if met_conflict {
                PESSIMISTIC_SEARCHES_MAX.min(known.skips + PESSIMISTIC_SEARCHES_PER_CONFLICT)
            } else {
                0
            };
        }
    }

    /// Returns the key spans of an index if, because of recent conflicts, its next search should skip the attempt to read without locks.
    /// Each such call uses up one skip.
    pub(crate) fn take_optimistic_skip(&mut self, name: &[u8]) -> Option<KeySet> {
        let known = self.all.get_mut(name)?;
        known.skips = known.skips.checked_sub(1)?;
        Some(known.spans.clone())
    }
}
