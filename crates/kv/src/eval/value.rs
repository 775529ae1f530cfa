//! [`Record`]: the stored value of a key, which can be read in whole or in part. For a collection it is the data behind the head.
//!
//! A string of up to [`WHOLE_BYTES_MAX`] is stored in its head record and read with one lookup. A longer one is split
//! into chunks (`dstore_storage::layout::chunk`), so that partial reads and writes touch only the chunks they need.
//! A shorter bitmap or HyperLogLog is split too once it changes, so that its chunks can get [patches](crate::eval::patch).
//! Earlier versions stored longer strings whole: they remain readable and are split when they are changed.

use std::ops::{ControlFlow, Range};

use bytes::{Buf, Bytes};
use dstore_storage::Direction;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Chunked, Stamp, chunk, key};

use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::patch::Patch;
use crate::eval::stop::Stop;
use crate::eval::view::View;

/// The longest string that is stored whole. For longer ones, rewriting all for a small change costs more than looking up chunks.
pub const WHOLE_BYTES_MAX: usize = 64 << 10;

/// A chunk covers 16 KiB, unless its key is long.
const CHUNK_BITS_MIN: u8 = 14;

/// A chunk covers at least this many times the length of its key, so that keys do not take more space than values.
const CHUNK_KEY_RATIO: usize = 128;

/// So many chunks are looked up together.
const CHUNKS_PRELOADED: usize = 32;

/// A scan loads the patches of so many chunks at a time.
const PATCHES_LOADED: usize = 1024;

/// The chunk size for a value at `data_key`, as a power of two.
pub(crate) fn chunk_bits(data_key: &[u8]) -> u8 {
    let wanted = (data_key.len() * CHUNK_KEY_RATIO).next_power_of_two().trailing_zeros();
    u8::try_from(wanted).expect("keys are short").clamp(CHUNK_BITS_MIN, *Chunked::BITS.end())
}

/// A head record as stored.
pub(crate) struct Record {
    pub(crate) head: Head,
    stored: Bytes,
    /// Its key. Empty if there are no sub-records: then the key is not needed, and this avoids an allocation.
    data_key: Bytes,
}

impl Record {
    /// Reads the head record at `data_key`.
    #[inline]
    pub(crate) fn get(view: &dyn View, data_key: &[u8]) -> Result<Option<Record>, ViewError> {
        let Some(stored) = view.get(data_key)? else {
            return Ok(None);
        };
        let head = Head::decode(&stored).map_err(|error| ViewError::corrupt(data_key, error))?;
        Ok(Some(Record::new(head, stored, data_key)))
    }

    /// Creates a record from its stored bytes; `head` is already decoded from them.
    #[inline]
    pub(crate) fn new(head: Head, stored: Bytes, data_key: &[u8]) -> Record {
        let data_key = if head.generation.is_some() { Bytes::copy_from_slice(data_key) } else { Bytes::new() };
        Record { head, stored, data_key }
    }

    /// The error for a corrupt collection at a key.
    pub(crate) fn corrupt(data_key: &[u8]) -> Stop {
        Stop::View(ViewError::corrupt(data_key, CorruptReason::Collection))
    }

    /// Its key, if it has sub-records.
    pub(crate) fn data_key(&self) -> &[u8] {
        &self.data_key
    }

    /// Length of the value.
    pub(crate) fn len(&self) -> usize {
        match self.head.chunked {
            Some(chunked) => usize::try_from(chunked.len).expect("bounded when it was decoded"),
            None => self.stored.len() - self.head.encoded_len(),
        }
    }

    /// Length of the head record.
    pub(crate) fn stored_len(&self) -> usize {
        self.stored.len()
    }

    /// What is stored behind the head.
    pub(crate) fn behind_head(&self) -> &[u8] {
        &self.stored[self.head.encoded_len()..]
    }

    /// Its chunks, if the value is split.
    pub(crate) fn chunks(&self) -> Option<Chunks<'_>> {
        let chunked = self.head.chunked?;
        let generation = self.head.generation.expect("checked when it was decoded");
        Some(Chunks {
            data_key: &self.data_key,
            generation,
            bits: chunked.size_bits(),
            is_patched: chunked.is_patched(),
        })
    }

    /// The value; shares the record's memory if it is stored whole.
    pub(crate) fn value(&self, view: &dyn View) -> Result<Bytes, ViewError> {
        self.part(view, 0..self.len())
    }

    /// The value of a small collection or document, from its head or its only chunk. Unlike a string, it has no gaps.
    pub(crate) fn packed(&self, view: &dyn View) -> Result<Bytes, ViewError> {
        let Some(chunks) = self.chunks() else { return Ok(self.head.value(&self.stored)) };
        let stored = chunks.unpatched_chunk(view, 0)?;
        if stored.len() != self.len() {
            return Err(ViewError::corrupt(&self.data_key, CorruptReason::Collection));
        }
        Ok(stored)
    }

    /// The value, consuming the record; without an allocation if it is stored whole.
    pub(crate) fn into_value(self, view: &dyn View) -> Result<Bytes, ViewError> {
        match self.chunks() {
            Some(chunks) => chunks.read(view, 0..self.len()),
            None => Ok(self.head.into_value(self.stored)),
        }
    }

    /// A part of the value; `range` must be within it.
    pub(crate) fn part(&self, view: &dyn View, range: Range<usize>) -> Result<Bytes, ViewError> {
        match self.chunks() {
            Some(chunks) => chunks.read(view, range),
            None => Ok(self.head.value(&self.stored).slice(range)),
        }
    }
}

/// The version of a key at time `at`, for WATCH: 0 if it is absent or expired.
///
/// # Errors
/// If the view fails.
pub fn version_of(view: &dyn View, db: u8, user_key: &[u8], at: Stamp) -> Result<u64, ViewError> {
    Ok(live_head_of(view, db, user_key, at)?.map_or(0, |head| head.version))
}

/// The head of a key, unless it is absent or has expired at this time.
#[inline]
pub fn live_head_of(view: &dyn View, db: u8, user_key: &[u8], at: Stamp) -> Result<Option<Head>, ViewError> {
    let record = Record::get(view, &key::encode_buf(db, user_key))?;
    Ok(record.map(|record| record.head).filter(|head| !head.expired_at(at.ms())))
}

/// The location of a value's chunks.
#[derive(Clone, Copy)]
pub(crate) struct Chunks<'a> {
    pub(crate) data_key: &'a [u8],
    pub(crate) generation: u64,
    pub(crate) bits: u8,
    /// Whether a chunk may have a patch.
    pub(crate) is_patched: bool,
}

impl Chunks<'_> {
    /// The bytes in `range`; zeros where no chunk has data.
    pub(crate) fn read(self, view: &dyn View, range: Range<usize>) -> Result<Bytes, ViewError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let (first, last) = (range.start >> self.bits, (range.end - 1) >> self.bits);
        if first == last {
            return self.read_one(view, first, range);
        }
        if let Some(meter) = view.meter() {
            meter.expect(range.len() as u64)?;
            meter.hold(range.len())?;
        }
        // Not zeroed in advance: for long values the kernel would have to clear every page.
        let mut out = Vec::with_capacity(range.len());
        let mut found = 0;
        self.visit(view, first..last + 1, &mut |index, stored| {
            let base = index << self.bits;
            let (from, to) = (base.max(range.start), (base + stored.len()).min(range.end));
            if from < to {
                found += to - from;
                out.resize(from - range.start, 0);
                out.extend_from_slice(&stored[from - base..to - base]);
            }
        })?;
        out.resize(range.len(), 0);
        if let Some(meter) = view.meter() {
            // Filling a gap with zeros takes as long as reading data.
            meter.spend((range.len() - found) as u64)?;
        }
        Ok(Bytes::from(out))
    }

    /// The indexes of the chunks that cover a range of bytes.
    pub(crate) fn indexes(self, range: &Range<usize>) -> Range<usize> {
        range.start >> self.bits..range.end.div_ceil(1 << self.bits)
    }

    /// The bytes in `range` as parts of the stored chunks, with zeros where they have no data.
    pub(crate) fn parts(self, view: &dyn View, range: Range<usize>) -> Result<Vec<Bytes>, ViewError> {
        let indexes = self.indexes(&range);
        let mut parts = Vec::with_capacity(indexes.len());
        for first in indexes.clone().step_by(CHUNKS_PRELOADED) {
            let key_of = |index| chunk::chunk_key(self.data_key, self.generation, chunk_index(index));
            let keys: Vec<Bytes> = (first..indexes.end.min(first + CHUNKS_PRELOADED)).map(key_of).collect();
            view.preload(&keys.iter().map(|key| &key[..]).collect::<Vec<_>>());
            for (index, chunk_key) in (first..).zip(&keys) {
                let stored = view.get_unread(chunk_key)?.unwrap_or_default();
                self.check(chunk_key, stored.len())?;
                let mut stored = self.patched(view, index, stored)?;
                let base = index << self.bits;
                let (from, to) = (range.start.saturating_sub(base), (range.end - base).min(1 << self.bits));
                stored.truncate(to);
                stored.advance(from.min(stored.len()));
                let missing = to - from - stored.len();
                parts.push(stored);
                if missing > 0 {
                    view.meter().map_or(Ok(()), |meter| meter.spend(missing as u64))?;
                    parts.push(vec![0; missing].into());
                }
            }
        }
        Ok(parts)
    }

    fn read_one(self, view: &dyn View, index: usize, range: Range<usize>) -> Result<Bytes, ViewError> {
        let base = index << self.bits;
        let (from, to) = (range.start - base, range.end - base);
        let (stored, patch) = (self.unpatched_chunk(view, index)?, self.patch(view, index)?);
        if to <= stored.len() && patch.is_empty() {
            return Ok(stored.slice(from..to));
        }
        let mut out = stored.get(from..to.min(stored.len())).unwrap_or_default().to_vec();
        out.resize(to - from, 0);
        patch.apply(from, &mut out);
        Ok(Bytes::from(out))
    }

    /// The patch of a chunk. It is empty if there is none.
    #[inline]
    pub(crate) fn patch(self, view: &dyn View, index: usize) -> Result<Patch, ViewError> {
        if !self.is_patched {
            return Ok(Patch::default());
        }
        let key = chunk::patch_key(self.data_key, self.generation, chunk_index(index));
        Patch::decode(view.get(&key)?.unwrap_or_default(), self.bits)
            .ok_or_else(|| ViewError::corrupt(&key, CorruptReason::Chunk))
    }

    #[inline]
    fn patched(self, view: &dyn View, index: usize, stored: Bytes) -> Result<Bytes, ViewError> {
        let patch = self.patch(view, index)?;
        Ok(if patch.is_empty() { stored } else { patch.applied_to(&stored).into() })
    }

    /// The stored bytes of one chunk, without its patch.
    pub(crate) fn unpatched_chunk(self, view: &dyn View, index: usize) -> Result<Bytes, ViewError> {
        let chunk_key = chunk::chunk_key(self.data_key, self.generation, chunk_index(index));
        let stored = view.get(&chunk_key)?.unwrap_or_default();
        self.check(&chunk_key, stored.len())?;
        Ok(stored)
    }

    /// The bytes of one chunk with its patch, read with [`View::get_unread`].
    pub(crate) fn unread_chunk(self, view: &dyn View, index: usize) -> Result<Bytes, ViewError> {
        let chunk_key = chunk::chunk_key(self.data_key, self.generation, chunk_index(index));
        let stored = view.get_unread(&chunk_key)?.unwrap_or_default();
        self.check(&chunk_key, stored.len())?;
        self.patched(view, index, stored)
    }

    /// Visits the existing chunks with these indexes, in order and with their patches applied.
    pub(crate) fn visit(
        self,
        view: &dyn View,
        indexes: Range<usize>,
        visit: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), ViewError> {
        self.visit_while(view, indexes, &mut |index, stored| {
            visit(index, stored);
            Ok(true)
        })
    }

    /// Like [`Chunks::visit`], for as long as `visit` returns true.
    pub(crate) fn visit_while(
        self,
        view: &dyn View,
        indexes: Range<usize>,
        visit: &mut impl FnMut(usize, &[u8]) -> Result<bool, ViewError>,
    ) -> Result<(), ViewError> {
        if !self.is_patched {
            return self.scan(view, indexes, visit);
        }
        let mut goes_on = true;
        for first in indexes.clone().step_by(PATCHES_LOADED) {
            let part = first..indexes.end.min(first + PATCHES_LOADED);
            let mut patches = self.patches(view, part.clone())?.into_iter().peekable();
            let mut visit_and_note = |index: usize, bytes: &[u8]| {
                goes_on = visit(index, bytes)?;
                Ok::<_, ViewError>(goes_on)
            };
            // Without a chunk, the meter has not seen the zeros that the patch adds.
            let alone = |patch: Patch| {
                let bytes = patch.applied_to(&[]);
                view.meter().map_or(Ok(()), |meter| meter.spend(bytes.len() as u64)).map(|()| bytes)
            };
            self.scan(view, part, &mut |index, stored| {
                while let Some((missing, patch)) = patches.next_if(|(patched, _)| *patched < index) {
                    if !visit_and_note(missing, &alone(patch)?)? {
                        return Ok(false);
                    }
                }
                match patches.next_if(|(patched, _)| *patched == index) {
                    Some((_, patch)) => visit_and_note(index, &patch.applied_to(stored)),
                    None => visit_and_note(index, stored),
                }
            })?;
            while goes_on && let Some((missing, patch)) = patches.next() {
                goes_on = visit(missing, &alone(patch)?)?;
            }
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    /// The patches of the chunks with these indexes, in order.
    fn patches(self, view: &dyn View, indexes: Range<usize>) -> Result<Vec<(usize, Patch)>, ViewError> {
        let (first, mut patches) = (chunk::PATCH_INDEX as usize, Vec::new());
        self.scan(view, first + indexes.start..first + indexes.end, &mut |index, stored| {
            let patch = Patch::decode(Bytes::copy_from_slice(stored), self.bits);
            patches
                .push((index - first, patch.ok_or_else(|| ViewError::corrupt(self.data_key, CorruptReason::Chunk))?));
            Ok(true)
        })?;
        Ok(patches)
    }

    /// Visits the records with these indexes as they are stored.
    fn scan(
        self,
        view: &dyn View,
        indexes: Range<usize>,
        visit: &mut impl FnMut(usize, &[u8]) -> Result<bool, ViewError>,
    ) -> Result<(), ViewError> {
        let span = chunk::span(self.data_key, self.generation, chunk_index(indexes.start)..chunk_index(indexes.end));
        let mut bad = None;
        view.scan(&span.start..&span.end, Direction::Forward, &mut |found, stored| {
            let index = found.get(self.data_key.len()..).and_then(chunk::decode).map(|(_, index)| index as usize);
            let checked = index
                .ok_or_else(|| ViewError::corrupt(found, CorruptReason::Chunk))
                .and_then(|index| self.check(found, stored.len()).map(|()| index));
            match checked.and_then(|index| visit(index, stored)) {
                Ok(true) => ControlFlow::Continue(()),
                Ok(false) => ControlFlow::Break(()),
                Err(error) => {
                    bad = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        bad.map_or(Ok(()), Err)
    }

    /// Checks that a chunk is not longer than the part it covers.
    fn check(self, chunk_key: &[u8], len: usize) -> Result<(), ViewError> {
        if len > 1 << self.bits {
            return Err(ViewError::corrupt(chunk_key, CorruptReason::Chunk));
        }
        Ok(())
    }
}

/// The index of a chunk as used in its key.
pub(crate) fn chunk_index(index: usize) -> u32 {
    u32::try_from(index).expect("values have fewer than 2^32 chunks")
}

/// The data key of the head for a sub-record at `data_key`, whose decoded part is `sub`.
pub(crate) fn head_key<'a>(data_key: &'a [u8], sub: &[u8]) -> &'a [u8] {
    &data_key[..data_key.len() - sub.len()]
}

/// The end of the key range of a key and all its sub-records.
pub(crate) fn behind(head_key: &[u8]) -> Vec<u8> {
    key::prefix_successor(head_key).expect("tag 0x03 has a successor")
}
