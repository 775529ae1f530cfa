//! [`SortedRun`]: records in ascending order, in the blocks of a [`BlockFile`]. Merging several is the second half of an external sort.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Direction, ViewError, Visitor};
use dstore_transaction::messages::WireChange;

use super::file::{BlockFile, BlockPlace};

/// The index keeps a prefix of each block's first key, this many bytes longer than needed to separate it from the previous block. With
/// this tighter bound, a merge loads a block only shortly before it needs the records.
const START_EXTRA_BYTES: usize = 8;

/// A number of records and their bytes, as a size or as a limit.
#[derive(Clone, Copy, Default)]
pub(super) struct Extent {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

impl Extent {
    /// Adds `more`, unless that would exceed `max`. An empty extent takes any amount.
    pub(super) fn try_add(&mut self, more: Extent, max: Extent) -> bool {
        let sum = Extent { records: self.records + more.records, bytes: self.bytes + more.bytes };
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
    start: Bytes,
    pub(super) extent: Extent,
    pub(super) place: BlockPlace,
}

/// A run of an external sort: blocks of records in key order, with their index in memory.
#[derive(Clone, Default)]
pub(super) struct SortedRun {
    blocks: Vec<RunBlock>,
    /// The last key; empty once the run is closed.
    last: Vec<u8>,
}

impl SortedRun {
    pub(super) fn blocks(&self) -> &[RunBlock] {
        &self.blocks
    }

    /// Whether records from this key on may be appended. If not, the run is closed.
    pub(super) fn continues_with(&mut self, key: &[u8]) -> bool {
        if *key <= self.last[..] {
            self.last = Vec::new();
        }
        !self.last.is_empty()
    }

    /// Adds records that are above all earlier ones.
    pub(super) fn append(&mut self, records: impl Iterator<Item = WireChange>, block_max: Extent, file: &BlockFile) {
        let mut records = records.peekable();
        while let Some(first) = records.peek() {
            let name_bytes = super::generation_of(&first.key).map_or(0, |(name, _)| name.len());
            let common = first.key.iter().zip(&self.last).take_while(|(one, other)| one == other).count();
            let start_bytes = first.key.len().min(common.max(name_bytes) + 1 + START_EXTRA_BYTES);
            let (start, mut extent) = (Bytes::copy_from_slice(&first.key[..start_bytes]), Extent::default());
            let mut fits = |next: &WireChange| {
                let bytes = next.key.len() + next.record.as_ref().map_or(0, Bytes::len);
                extent.try_add(Extent { records: 1, bytes }, block_max)
            };
            let block = Vec::from_iter(std::iter::from_fn(|| records.next_if(&mut fits)));
            self.last = block[block.len() - 1].key.to_vec();
            self.blocks.push(RunBlock { start, extent, place: file.write(block) });
        }
    }

    /// Merges several runs into one. For duplicate keys, the latest run wins.
    pub(super) fn merge(runs: &[SortedRun], block_max: Extent, file: &BlockFile) -> Result<SortedRun, ViewError> {
        let (mut merge, mut merged, mut result) = (Merge::new(runs), SortedRun::default(), Ok(()));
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
        let blocks = &self.blocks[..self.blocks.partition_point(|block| block.start < span.end)];
        let mut blocks = blocks[blocks.partition_point(|block| block.start <= span.start).saturating_sub(1)..].iter();
        while let Some(block) = if direction == Direction::Forward { blocks.next() } else { blocks.next_back() } {
            let mut records = file.read(&block.place)?;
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

/// Reads several runs in the order of their keys, with at most one block of each in memory.
struct Merge<'a> {
    /// One cursor for each run, the latest run first.
    cursors: Vec<RunCursor<'a>>,
    /// For each cursor with records left: a lower bound on its next key, and its index in `cursors`.
    next: BinaryHeap<Reverse<(Bytes, usize)>>,
    last: Bytes,
}

struct RunCursor<'a> {
    loaded: std::vec::IntoIter<WireChange>,
    unread: &'a [RunBlock],
}

impl<'a> Merge<'a> {
    fn new(runs: &'a [SortedRun]) -> Merge<'a> {
        let cursors = runs.iter().rev().map(|run| RunCursor { loaded: Vec::new().into_iter(), unread: &run.blocks });
        let mut merge = Merge { cursors: cursors.collect(), next: BinaryHeap::new(), last: Bytes::new() };
        for at in 0..runs.len() {
            merge.enqueue(at);
        }
        merge
    }

    fn enqueue(&mut self, at: usize) {
        let RunCursor { loaded, unread } = &self.cursors[at];
        let bound = loaded.as_slice().first().map(|next| &next.key).or(unread.first().map(|block| &block.start));
        self.next.extend(bound.map(|bound| Reverse((bound.clone(), at))));
    }

    fn pop(&mut self, file: &BlockFile) -> Result<Option<WireChange>, ViewError> {
        while let Some(Reverse((_, at))) = self.next.pop() {
            let cursor = &mut self.cursors[at];
            let record = cursor.loaded.next();
            if record.is_none() {
                cursor.loaded = file.read(&cursor.unread[0].place)?.into_iter();
                cursor.unread = &cursor.unread[1..];
            }
            self.enqueue(at);
            if let Some(record) = record.filter(|record| record.key != self.last) {
                self.last = record.key.clone();
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}
