//! [`Draft`]: a string being modified by a command that changes a part of it: APPEND, SETRANGE, SETBIT, BITFIELD, PFADD.
//!
//! It holds the changed parts and reads others on demand: a short string completely, a long one as the chunks that were
//! touched. [`Draft::store`] writes only those, or only their [patches](crate::eval::patch).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::layout::Chunked;

use crate::eval::error::ViewError;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::patch::{PATCHED_CHUNK_BITS_MAX, Patch};
use crate::eval::stop::Stop;
use crate::eval::value::{Chunks, WHOLE_BYTES_MAX, chunk_bits};
use crate::eval::view::View;

/// A bitmap or HyperLogLog of this size is worth a chunk and a patch, although reading it then takes three lookups.
const SPLIT_EARLY_BYTES_MIN: usize = 4 << 10;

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
    Chunks { bits: u8, changed: BTreeMap<usize, Changed> },
}

/// What will be written for a chunk.
enum Changed {
    /// All its bytes. The stored patch no longer counts.
    Chunk(Vec<u8>),
    /// A patch in place of the stored one.
    Patch(Patch),
}

impl Draft {
    /// Starts with the current value of a slot; a missing key is an empty string.
    pub(crate) fn new(evaluation: &Evaluation<'_>, slot: Slot) -> Result<Draft, ViewError> {
        let Some(record) = slot.live() else {
            return Ok(Draft { slot, len: 0, content: Content::Whole(Vec::new()) });
        };
        let len = record.len();
        let content = match record.chunks() {
            Some(Chunks { bits, .. }) => Content::Chunks { bits, changed: BTreeMap::new() },
            None => Content::Whole(record.value(evaluation.view)?.to_vec()),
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
                (Some(Changed::Chunk(chunk)), _) => copy_into(target, chunk, from..to),
                (changed, Some(stored)) => {
                    copy_into(target, &stored.unpatched_chunk(view, index)?, from..to);
                    match changed {
                        Some(Changed::Patch(patch)) => patch.apply(from, target),
                        _ => stored.patch(view, index)?.apply(from, target),
                    }
                }
                (_, None) => {}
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
        let may_patch = bits <= PATCHED_CHUNK_BITS_MAX;
        for (index, part) in pieces(bits, at..end) {
            let (from, source) = (part.start - (index << bits), &bytes[part.start - at..part.end - at]);
            let before = match (changed.remove(&index), stored) {
                _ if part.len() == 1 << bits => Changed::Chunk(Vec::new()),
                (Some(before), _) => before,
                (None, Some(stored)) => Changed::Patch(stored.patch(view, index)?),
                (None, None) => Changed::Chunk(Vec::new()),
            };
            let mut chunk = match before {
                Changed::Chunk(chunk) => chunk,
                Changed::Patch(patch) => {
                    if let Some(patch) = may_patch.then(|| patch.with(from, source)).flatten() {
                        changed.insert(index, Changed::Patch(patch));
                        continue;
                    }
                    patch.applied_to(&stored.expect("only a stored chunk is patched").unpatched_chunk(view, index)?)
                }
            };
            chunk.resize(chunk.len().max(from + source.len()), 0);
            chunk[from..from + source.len()].copy_from_slice(source);
            changed.insert(index, Changed::Chunk(chunk));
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
        let changed = bytes.chunks(1 << bits).map(|chunk| Changed::Chunk(chunk.to_vec())).enumerate().collect();
        self.content = Content::Chunks { bits, changed };
    }

    /// The stored chunks, if the stored value has any.
    fn stored(&self) -> Option<Chunks<'_>> {
        self.slot.live().and_then(|record| record.chunks())
    }

    /// Stores a bitmap or a HyperLogLog. More small changes will follow, so one that existed before is split although it is short.
    pub(crate) fn store_for_patches(mut self, evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
        let was_large = self.slot.live().is_some_and(|record| record.len() >= SPLIT_EARLY_BYTES_MIN);
        let may_split = !evaluation.context.meter.needs_whole(self.len);
        if may_split && was_large && chunk_bits(self.slot.data_key()) <= PATCHED_CHUNK_BITS_MAX {
            self.split();
        }
        self.store(evaluation)
    }

    /// Stores the string, keeping its expiry.
    pub(crate) fn store(self, evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
        let expires_at_ms = self.slot.expires_at_ms();
        if matches!(self.content, Content::Chunks { .. }) && evaluation.context.meter.needs_whole(self.len) {
            let mut bytes = vec![0; self.len];
            self.read(evaluation.view, 0, &mut bytes)?;
            return evaluation.put_unbounded(&self.slot, &bytes, expires_at_ms).map(drop);
        }
        match self.content {
            Content::Whole(bytes) => evaluation.put_unbounded(&self.slot, &bytes, expires_at_ms)?,
            Content::Chunks { bits, changed } => {
                let stored = self.slot.live().and_then(|record| record.chunks());
                let (mut chunks, mut is_patched) = (Vec::new(), stored.is_some_and(|stored| stored.is_patched));
                for (index, changed) in changed {
                    match changed {
                        Changed::Chunk(chunk) => chunks.push((index, Bytes::from(chunk))),
                        Changed::Patch(patch) => {
                            let generation = stored.expect("only a stored chunk is patched").generation;
                            evaluation.put_patch(&self.slot, generation, index, Some(patch.into_record()));
                            is_patched = true;
                        }
                    }
                }
                let chunked =
                    Chunked { len: self.len as u64, bits: if is_patched { bits | Chunked::PATCHED } else { bits } };
                evaluation.put_chunks(&self.slot, chunked, chunks.into_iter(), expires_at_ms)?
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
