//! [`Draft`]: a string being modified by a command that changes a part of it: APPEND, SETRANGE, SETBIT, BITFIELD.
//!
//! It holds the changed parts and reads others on demand: a short string completely, a long one as the chunks that were
//! touched. [`Draft::store`] writes only those.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::layout::Chunked;

use crate::eval::error::ViewError;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::{Chunks, WHOLE_BYTES_MAX, chunk_bits};
use crate::eval::view::View;

/// A string being modified.
pub(crate) struct Draft {
    slot: Slot,
    /// The current length. It never decreases.
    len: usize,
    content: Content,
}

enum Content {
    /// The whole string, up to [`WHOLE_BYTES_MAX`] (or longer if an earlier version stored it whole, until it changes).
    Whole(Vec<u8>),
    /// The changed chunks; others are as stored, or zeros.
    Chunks { bits: u8, changed: BTreeMap<usize, Vec<u8>> },
}

impl Draft {
    /// Starts with the current value of a slot; a missing key is an empty string.
    pub(crate) fn new(view: &dyn View, slot: Slot) -> Result<Draft, ViewError> {
        let Some(record) = slot.live() else {
            return Ok(Draft { slot, len: 0, content: Content::Whole(Vec::new()) });
        };
        let len = record.len();
        let content = match record.head.chunked {
            Some(Chunked { bits, .. }) => Content::Chunks { bits, changed: BTreeMap::new() },
            None => Content::Whole(record.value(view)?.to_vec()),
        };
        Ok(Draft { slot, len, content })
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Fills `out` with the bytes from `at` on; zeros beyond the end.
    pub(crate) fn read(&self, view: &dyn View, at: usize, out: &mut [u8]) -> Result<(), ViewError> {
        out.fill(0);
        let (bits, changed) = match &self.content {
            Content::Whole(bytes) => {
                let found = &bytes[at.min(bytes.len())..(at + out.len()).min(bytes.len())];
                out[..found.len()].copy_from_slice(found);
                return Ok(());
            }
            Content::Chunks { bits, changed } => (*bits, changed),
        };
        let end = at + out.len();
        for (index, part) in pieces(bits, at..end) {
            let base = index << bits;
            let target = &mut out[part.start - at..part.end - at];
            let (from, to) = (part.start - base, part.end - base);
            match (changed.get(&index), self.stored()) {
                (Some(chunk), _) => copy_into(target, chunk, from..to),
                (None, Some(stored)) => copy_into(target, &stored.chunk(view, index)?, from..to),
                (None, None) => {}
            }
        }
        Ok(())
    }

    /// Writes `bytes` at `at`; a gap before it is filled with zeros.
    pub(crate) fn write(&mut self, view: &dyn View, at: usize, bytes: &[u8]) -> Result<(), ViewError> {
        let end = at + bytes.len();
        self.grow(end);
        if let Content::Whole(whole) = &mut self.content
            && whole.len() <= WHOLE_BYTES_MAX
        {
            whole[at..end].copy_from_slice(bytes);
            return Ok(());
        }
        self.split();
        let Content::Chunks { bits, changed } = &mut self.content else { unreachable!("it has just been split") };
        let (bits, stored) = (*bits, self.slot.live().and_then(|record| record.chunks()));
        for (index, part) in pieces(bits, at..end) {
            let base = index << bits;
            let source = &bytes[part.start - at..part.end - at];
            if part.len() == 1 << bits {
                changed.insert(index, source.to_vec());
                continue;
            }
            let chunk = match changed.entry(index) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let before = stored.map_or(Ok(Bytes::new()), |stored| stored.chunk(view, index))?;
                    entry.insert(before.to_vec())
                }
            };
            let (from, to) = (part.start - base, part.end - base);
            if chunk.len() < to {
                chunk.resize(to, 0);
            }
            chunk[from..to].copy_from_slice(source);
        }
        Ok(())
    }

    /// Extends it with zeros to at least `len` bytes.
    pub(crate) fn grow(&mut self, len: usize) {
        if len <= self.len {
            return;
        }
        self.len = len;
        if len > WHOLE_BYTES_MAX {
            self.split();
        }
        if let Content::Whole(bytes) = &mut self.content {
            bytes.resize(len, 0);
        }
    }

    /// Splits a whole string into chunks, all marked as changed.
    fn split(&mut self) {
        let Content::Whole(bytes) = &mut self.content else { return };
        let bytes = std::mem::take(bytes);
        let bits = chunk_bits(self.slot.data_key());
        let changed = bytes.chunks(1 << bits).map(<[u8]>::to_vec).enumerate().collect();
        self.content = Content::Chunks { bits, changed };
    }

    /// The stored chunks, if the stored value has any.
    fn stored(&self) -> Option<Chunks<'_>> {
        self.slot.live().and_then(|record| record.chunks())
    }

    /// Stores the string, keeping its expiry.
    pub(crate) fn store(self, evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
        let expires_at_ms = self.slot.expires_at_ms();
        match self.content {
            Content::Whole(bytes) => evaluation.put_unbounded(&self.slot, &bytes, expires_at_ms)?,
            Content::Chunks { bits, changed } => {
                let chunked = Chunked { len: self.len as u64, bits };
                let changed = changed.into_iter().map(|(index, chunk)| (index, chunk.into()));
                evaluation.put_chunks(&self.slot, chunked, changed, expires_at_ms)?
            }
        };
        Ok(())
    }
}

/// The chunks that overlap a range, each with the overlapping part.
fn pieces(bits: u8, range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    let mut at = range.start;
    std::iter::from_fn(move || {
        let index = at >> bits;
        let part = at..((index + 1) << bits).min(range.end);
        at = part.end;
        (!part.is_empty()).then_some((index, part))
    })
}

/// Copies `source[range]` as far as it exists.
fn copy_into(target: &mut [u8], source: &[u8], range: Range<usize>) {
    let end = range.end.min(source.len());
    if range.start < end {
        target[..end - range.start].copy_from_slice(&source[range.start..end]);
    }
}
