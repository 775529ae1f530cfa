//! [`SortedRun`]: records in ascending order, in the blocks of a [`BlockFile`]. Merging several is the second half of an external sort.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Direction, ViewError, Visitor};
use dstore_transaction::messages::WireChange;

use super::file::{BlockFile, BlockLocation};

/// The block index stores only a prefix of each block's first key: the shortest prefix that sorts after the previous block, plus this many
/// bytes. The extra bytes tell a merge more exactly where the block starts, so that it does not load the block long before it is needed.
const INDEX_SEPARATOR_EXTRA_BYTES: usize = 8;

/// The size, or the size limit, of a chunk of records: a record count and a byte count.
#[derive(Clone, Copy, Default)]
pub(super) struct ChunkSize {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

impl ChunkSize {
    /// Adds `more` and returns true, unless the sum would exceed `max`. The first addition always succeeds, so that an
    /// oversized record still fits somewhere.
    pub(super) fn try_add(&mut self, more: ChunkSize, max: ChunkSize) -> bool {
        let sum = ChunkSize { records: self.records + more.records, bytes: self.bytes + more.bytes };
        let fits = self.records == 0 || (sum.records <= max.records && sum.bytes <= max.bytes);
        if fits {
            *self = sum;
        }
        fits
    }
}

#[derive(Clone)]
pub(super) struct RunBlock {
    /// A separator key: at most the block's first key, and above all keys of earlier blocks.
    separator: Bytes,
    pub(super) size: ChunkSize,
    pub(super) location: BlockLocation,
}

/// A run of an external sort: blocks of records in key order, with their index in memory.
#[derive(Clone, Default)]
pub(super) struct SortedRun {
    blocks: Vec<RunBlock>,
    /// The last key appended to the run. Cleared when the run is closed to further appends.
    last_key: Vec<u8>,
}

impl SortedRun {
    pub(super) fn blocks(&self) -> &[RunBlock] {
        &self.blocks
    }

    /// Returns whether `key` can be appended: the run must be open, and `key` must sort after its last key. A key that is out of order
    /// closes the run to further appends.
    pub(super) fn check_appendable_or_close(&mut self, key: &[u8]) -> bool {
        if *key <= self.last_key[..] {
            self.last_key = Vec::new();
        }
        !self.last_key.is_empty()
    }

    /// Appends sorted `records`, whose keys must be greater than every key already in the run.
    pub(super) fn append(&mut self, records: impl Iterator<Item = WireChange>, block_max: ChunkSize, file: &BlockFile) {
        let mut records = records.peekable();
        while let Some(first) = records.peek() {
            let prefix_bytes = super::element_prefix_and_generation(&first.key).map_or(0, |(prefix, _)| prefix.len());
            let common = first.key.iter().zip(&self.last_key).take_while(|(one, other)| one == other).count();
            let separator_bytes = first.key.len().min(common.max(prefix_bytes) + 1 + INDEX_SEPARATOR_EXTRA_BYTES);
            let (separator, mut size) = (Bytes::copy_from_slice(&first.key[..separator_bytes]), ChunkSize::default());
            let mut fits = |next: &WireChange| {
                let bytes = next.key.len() + next.record.as_ref().map_or(0, Bytes::len);
                size.try_add(ChunkSize { records: 1, bytes }, block_max)
            };
            let block = Vec::from_iter(std::iter::from_fn(|| records.next_if(&mut fits)));
            self.last_key = block[block.len() - 1].key.to_vec();
            self.blocks.push(RunBlock { separator, size, location: file.write(block) });
        }
    }

    /// Merges several runs into one. For duplicate keys, the latest run wins.
    pub(super) fn merge(runs: &[SortedRun], block_max: ChunkSize, file: &BlockFile) -> Result<SortedRun, ViewError> {
        let (mut merge, mut merged, mut result) = (KWayMerge::new(runs), SortedRun::default(), Ok(()));
        let records = std::iter::from_fn(|| merge.pop(file).map_err(|error| result = Err(error)).ok()?);
        merged.append(records, block_max, file);
        result.map(|()| merged)
    }

    pub(super) fn scan(
        &self,
        span: Range<&[u8]>,
        direction: Direction,
        file: &BlockFile,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let blocks = &self.blocks[..self.blocks.partition_point(|block| block.separator < span.end)];
        let mut blocks =
            blocks[blocks.partition_point(|block| block.separator <= span.start).saturating_sub(1)..].iter();
        while let Some(block) = if direction == Direction::Forward { blocks.next() } else { blocks.next_back() } {
            let mut records = file.read(&block.location)?;
            if direction == Direction::Backward {
                records.reverse();
            }
            for WireChange { key, record, .. } in records.iter().filter(|change| span.contains(&&change.key[..])) {
                if visit(key, record.as_deref().unwrap_or_default()).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// A k-way merge of sorted runs, with at most one block of each run in memory.
struct KWayMerge<'a> {
    /// One cursor for each run, the latest run first.
    cursors: Vec<RunCursor<'a>>,
    /// For each cursor with records left: a lower bound on its next key, and its index in `cursors`.
    next: BinaryHeap<Reverse<(Bytes, usize)>>,
    last_key: Bytes,
}

struct RunCursor<'a> {
    loaded: std::vec::IntoIter<WireChange>,
    unread: &'a [RunBlock],
}

impl<'a> KWayMerge<'a> {
    fn new(runs: &'a [SortedRun]) -> KWayMerge<'a> {
        let cursors = runs.iter().rev().map(|run| RunCursor { loaded: Vec::new().into_iter(), unread: &run.blocks });
        let mut merge = KWayMerge { cursors: cursors.collect(), next: BinaryHeap::new(), last_key: Bytes::new() };
        for at in 0..runs.len() {
            merge.enqueue_cursor(at);
        }
        merge
    }

    fn enqueue_cursor(&mut self, at: usize) {
        let RunCursor { loaded, unread } = &self.cursors[at];
        let bound = loaded.as_slice().first().map(|next| &next.key).or(unread.first().map(|block| &block.separator));
        self.next.extend(bound.map(|bound| Reverse((bound.clone(), at))));
    }

    fn pop(&mut self, file: &BlockFile) -> Result<Option<WireChange>, ViewError> {
        while let Some(Reverse((_, at))) = self.next.pop() {
            let cursor = &mut self.cursors[at];
            let record = cursor.loaded.next();
            if record.is_none() {
                cursor.loaded = file.read(&cursor.unread[0].location)?.into_iter();
                cursor.unread = &cursor.unread[1..];
            }
            self.enqueue_cursor(at);
            if let Some(record) = record.filter(|record| record.key != self.last_key) {
                self.last_key = record.key.clone();
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}
