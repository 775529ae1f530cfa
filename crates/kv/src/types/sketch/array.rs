//! [`PagedArray`]: the bytes of a sketch, which a command reads and changes by pages.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::Direction;
use smallvec::SmallVec;

use super::pending::{BUFFER_BYTES_MEAN, PendingBits};
use crate::eval::meter::{Meter, RECORD_BYTES, Room};
use crate::eval::overflow::CHANGE_OVERHEAD_BYTES;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::collection::records::{Records, Table};

/// Part of the stored format. An item of a Bloom filter changes about ten pages, so they are small.
pub(super) const PAGE_BYTES: usize = 256;
const PAGE_BITS: u64 = 8 * PAGE_BYTES as u64;
/// An array up to this length stays in the head, as a small collection does.
const HEAD_BYTES_MAX: u64 = 1 << 10;
/// The record cache is asked for up to so many pages at once, which costs half as much as a lookup for each.
pub(crate) const BATCH_PAGES_MAX: usize = 256;
/// Fewer pages are looked up one by one.
const BATCH_PAGES_MIN: usize = 8;
/// The bytes of existing sketches that one command, MULTI or script may change in one log entry, which replicas apply
/// without a pause. One of Redis's chunks of 16 MiB fits.
pub(crate) const REWRITTEN_BYTES_MAX: usize = 20 << 20;

type Page = [u8; PAGE_BYTES];
type PageFlags = [bool; BATCH_PAGES_MAX];
/// A value for each page of a batch. Those of a usual command need no allocation.
pub(crate) type Batch<T> = SmallVec<[T; 32]>;

/// An array of bytes, with the changes of a command on top. Bytes that were never written are zero.
pub(crate) struct PagedArray<'a> {
    meter: &'a Meter<'a>,
    len: u64,
    stored: Stored<'a>,
    changed: BTreeMap<u32, Box<Page>>,
    /// Set once a Bloom filter in records has deferred a bit. Only the methods for bits, `to_vec` and `write` know of them.
    pub(super) pending: Option<PendingBits>,
}

/// Where the bytes from before the command are.
enum Stored<'a> {
    Head(Bytes),
    Records(Records<'a>),
    /// The command has begun this generation, so it has no pages yet.
    NewRecords(Records<'a>),
}

/// The pages that a span touches: the number of each, the part of it, and where that part is within the span.
fn pages_of(span: Range<u64>) -> impl Iterator<Item = (u32, Range<usize>, usize)> {
    let mut at = span.start;
    std::iter::from_fn(move || {
        let (number, start) = (at / PAGE_BYTES as u64, at as usize % PAGE_BYTES);
        let (len, done) = ((PAGE_BYTES - start).min((span.end - at) as usize), (at - span.start) as usize);
        at += len as u64;
        (len > 0).then_some((number as u32, start..start + len, done))
    })
}

/// Copies as much of `source` from `start` on as fits, and as it has.
fn copy_from(source: &[u8], start: usize, target: &mut [u8]) {
    let source = source.get(start..).unwrap_or_default();
    let len = source.len().min(target.len());
    target[..len].copy_from_slice(&source[..len]);
}

/// Counts a page or a buffer, named by its generation and number, against [`REWRITTEN_BYTES_MAX`].
fn count_rewrite(meter: &Meter<'_>, record: (u64, u32), bytes: usize) -> Result<(), Stop> {
    let total = meter.page_writes.rewrite(record, bytes);
    match meter.room_for_changes(total, REWRITTEN_BYTES_MAX)? {
        // A changed page takes as much memory again for its key and its place among the changes.
        Room::Enough => Ok(meter.hold(2 * total)?),
        Room::ExceedsEntry => Err(Stop::from(OwnError::SketchPages)),
        Room::ExceedsMemory => Err(Stop::own(OwnError::SketchPages, crate::eval::errors::CHANGES_EXCEED_MEMORY)),
    }
}

/// The length of a page without the zeros at its end.
fn stored_len(page: &Page) -> usize {
    let words = page.as_chunks::<8>().0;
    let Some(last) = words.iter().rposition(|word| *word != [0; 8]) else { return 0 };
    8 * (last + 1) - u64::from_le_bytes(words[last]).leading_zeros() as usize / 8
}

impl<'a> PagedArray<'a> {
    pub(super) fn in_head(meter: &'a Meter<'a>, bytes: Bytes) -> PagedArray<'a> {
        PagedArray {
            meter,
            len: bytes.len() as u64,
            stored: Stored::Head(bytes),
            changed: BTreeMap::new(),
            pending: None,
        }
    }

    pub(super) fn in_records(meter: &'a Meter<'a>, records: Records<'a>, len: u64) -> PagedArray<'a> {
        PagedArray { meter, len, stored: Stored::Records(records), changed: BTreeMap::new(), pending: None }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Changes the length. Bytes that are cut off may come back when it grows again.
    pub(crate) fn resize(&mut self, len: u64) {
        self.len = len;
    }

    /// Counts work as expensive as reading this many bytes.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), Stop> {
        Ok(self.meter.spend(bytes as u64)?)
    }

    /// The records of its generation. None while it is in the head.
    pub(crate) fn records(&self) -> Option<&Records<'a>> {
        match &self.stored {
            Stored::Head(_) => None,
            Stored::Records(records) | Stored::NewRecords(records) => Some(records),
        }
    }

    /// The same, for records of other tables than its pages.
    pub(crate) fn records_mut(&mut self) -> Option<&mut Records<'a>> {
        match &mut self.stored {
            Stored::Head(_) => None,
            Stored::Records(records) | Stored::NewRecords(records) => Some(records),
        }
    }

    /// Says that the bytes at these offsets are about to be read.
    pub(crate) fn preload(&self, offsets: impl ExactSizeIterator<Item = u64>) -> Result<(), Stop> {
        if let Stored::Records(records) = &self.stored {
            self.spend(offsets.len() * records.prefix_len())?;
            records.preload_numbered(Table::SketchPages, offsets.map(|offset| (offset / PAGE_BYTES as u64) as u32));
        }
        Ok(())
    }

    /// The same for bits, which may be pending.
    pub(crate) fn preload_bits(&self, positions: &[u64]) -> Result<(), Stop> {
        if let (Some(_), Some(records)) = (&self.pending, self.records()) {
            PendingBits::preload(records, self.len, positions);
        }
        self.preload(positions.iter().map(|position| position / 8))
    }

    /// Copies a stored page from `start` on. `out` must hold zeros.
    fn read_stored(&self, number: u32, start: usize, out: &mut [u8]) -> Result<(), Stop> {
        match &self.stored {
            Stored::Head(bytes) => copy_from(bytes, number as usize * PAGE_BYTES + start, out),
            Stored::Records(records) => {
                if let Some(page) = records.get_unread(Table::SketchPages, &number.to_be_bytes())? {
                    copy_from(&page, start, out);
                }
            }
            Stored::NewRecords(_) => {}
        }
        Ok(())
    }

    /// Lends `visit` those of these stored pages that the record cache has, each with its position. Returns which these are.
    fn visit_cached(&self, numbers: &[u32], mut visit: impl FnMut(usize, &[u8])) -> Result<PageFlags, Stop> {
        let mut is_cached = [false; BATCH_PAGES_MAX];
        if let (Stored::Records(records), BATCH_PAGES_MIN..) = (&self.stored, numbers.len()) {
            records.visit_cached(Table::SketchPages, numbers, |at, page| {
                is_cached[at] = true;
                visit(at, page);
            })?;
        }
        Ok(is_cached)
    }

    /// [`PagedArray::read`] for many pages. If the record cache lacks a quarter of a batch, a scan reads the rest.
    fn read_in_batches(&self, offset: u64, out: &mut [u8]) -> Result<(), Stop> {
        let span = offset..offset + out.len() as u64;
        let mut pages = pages_of(span.clone());
        loop {
            let batch = Vec::from_iter(pages.by_ref().take(BATCH_PAGES_MAX));
            let Some(&(_, _, start)) = batch.first() else { break };
            let is_cached = self.visit_cached(&Vec::from_iter(batch.iter().map(|page| page.0)), |at, page| {
                let (_, part, done) = &batch[at];
                copy_from(page, part.start, &mut out[*done..done + part.len()]);
            })?;
            let others = batch.iter().zip(is_cached).filter(|(_, is_cached)| !is_cached);
            if others.clone().count() > BATCH_PAGES_MAX / 4 && matches!(self.stored, Stored::Records(_)) {
                self.scan(offset + start as u64, &mut out[start..])?;
                break;
            }
            for ((number, part, done), _) in others {
                self.read_stored(*number, part.start, &mut out[*done..done + part.len()])?;
            }
        }
        for (number, part, done) in pages_of(span).filter(|_| !self.changed.is_empty()) {
            if let Some(page) = self.changed.get(&number) {
                out[done..done + part.len()].copy_from_slice(&page[part]);
            }
        }
        Ok(())
    }

    /// Copies the stored pages from `offset` on.
    fn scan(&self, offset: u64, out: &mut [u8]) -> Result<(), Stop> {
        let Some(records) = self.records() else { return Ok(()) };
        let ends = [offset, offset + out.len() as u64 - 1].map(|at| ((at / PAGE_BYTES as u64) as u32).to_be_bytes());
        let bounds = (Bound::Included(&ends[0][..]), Bound::Included(&ends[1][..]));
        records.scan(Table::SketchPages, bounds, Direction::Forward, &mut |number, page| {
            let start = number.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)) * PAGE_BYTES as u64;
            let target = out.get_mut(start.saturating_sub(offset) as usize..).unwrap_or_default();
            copy_from(page, offset.saturating_sub(start) as usize, target);
            ControlFlow::Continue(())
        })?;
        Ok(())
    }

    /// Fills `out`, which must hold zeros, with the bytes from `offset` on.
    pub(crate) fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), Stop> {
        for (number, part, done) in pages_of(offset..offset + out.len() as u64) {
            let out = &mut out[done..done + part.len()];
            match self.changed.get(&number) {
                Some(page) => out.copy_from_slice(&page[part]),
                None => self.read_stored(number, part.start, out)?,
            }
        }
        Ok(())
    }

    pub(crate) fn get<const N: usize>(&self, offset: u64) -> Result<[u8; N], Stop> {
        let mut bytes = [0; N];
        self.read(offset, &mut bytes).map(|()| bytes)
    }

    /// The `N` bytes at each of up to [`BATCH_PAGES_MAX`] offsets. These must be multiples of `N`, and `N` a power of two.
    pub(crate) fn get_each<const N: usize>(&self, offsets: &[u64]) -> Result<Batch<[u8; N]>, Stop> {
        let numbers = Batch::from_iter(offsets.iter().map(|offset| (offset / PAGE_BYTES as u64) as u32));
        let mut values = Batch::from_elem([0; N], offsets.len());
        let is_cached = self.visit_cached(&numbers, |at, page| {
            copy_from(page, offsets[at] as usize % PAGE_BYTES, &mut values[at]);
        })?;
        for (at, value) in values.iter_mut().enumerate() {
            if !is_cached[at] || self.changed.contains_key(&numbers[at]) {
                *value = self.get(offsets[at])?;
            }
        }
        Ok(values)
    }

    /// A copy of a span, which counts as work and as memory of the command.
    pub(crate) fn to_vec(&self, span: Range<u64>) -> Result<Vec<u8>, Stop> {
        let len = (span.end - span.start) as usize;
        self.spend(len)?;
        self.meter.hold(len)?;
        let mut bytes = vec![0; len];
        if len < BATCH_PAGES_MIN * PAGE_BYTES {
            self.read(span.start, &mut bytes)?;
        } else {
            self.read_in_batches(span.start, &mut bytes)?;
        }
        if let Some((pending, records)) = self.pending.as_ref().zip(self.records()) {
            pending.apply(records, self.len, span.start, &mut bytes)?;
        }
        Ok(bytes)
    }

    /// Whether a bit is set. Position 0 is the lowest bit of the first byte.
    pub(crate) fn has_bit(&self, position: u64) -> Result<bool, Stop> {
        self.has_bit_of(self.get(position / 8)?, position)
    }

    /// The same for up to [`BATCH_PAGES_MAX`] bits.
    pub(crate) fn has_bits(&self, positions: &[u64]) -> Result<Batch<bool>, Stop> {
        let bytes = self.get_each(&Batch::from_iter(positions.iter().map(|position| position / 8)))?;
        bytes.into_iter().zip(positions).map(|(byte, position)| self.has_bit_of(byte, *position)).collect()
    }

    /// Whether a bit is set in its byte, or is pending.
    fn has_bit_of(&self, [byte]: [u8; 1], position: u64) -> Result<bool, Stop> {
        if byte >> (position % 8) & 1 != 0 {
            return Ok(true);
        }
        self.pending
            .as_ref()
            .zip(self.records())
            .map_or(Ok(false), |(pending, records)| pending.has(records, self.len, position))
    }

    /// Sets bits. If they `may_wait`, an array that has pages only notes them as [pending](super::pending).
    pub(crate) fn set_bits(&mut self, positions: impl ExactSizeIterator<Item = u64>) -> Result<(), Stop> {
        let Stored::Records(records) = &mut self.stored else {
            return positions.into_iter().try_for_each(|position| self.set_in_page(&[position]));
        };
        let (meter, generation, key_bytes) = (self.meter, records.generation(), records.prefix_len());
        let count_write = |key: u32, bytes: usize| {
            meter.spend(RECORD_BYTES + (key_bytes + bytes) as u64)?;
            // A buffer counts only once, and the command may add more to it.
            count_rewrite(meter, (generation, key), bytes.max(BUFFER_BYTES_MEAN))
        };
        let pending = self.pending.get_or_insert_with(|| PendingBits::new(Bytes::new()));
        let due = pending.add(records, self.len, positions, &count_write)?;
        records.hold(0)?;
        let pages = due.chunk_by(|one, other| one / PAGE_BITS == other / PAGE_BITS);
        if !due.is_empty() {
            self.preload(Vec::from_iter(pages.clone().map(|positions| positions[0] / 8)).into_iter())?;
        }
        pages.into_iter().try_for_each(|positions| self.set_in_page(positions))
    }

    /// Sets bits that are all in one page.
    fn set_in_page(&mut self, positions: &[u64]) -> Result<(), Stop> {
        self.change((positions[0] / PAGE_BITS) as u32, 0..PAGE_BYTES, |page| {
            for position in positions {
                page[(position % PAGE_BITS / 8) as usize] |= 1 << (position % 8);
            }
        })
    }

    /// Lets `change` edit a part of a page. A page that stays the same is not written.
    fn change<T>(&mut self, number: u32, part: Range<usize>, change: impl FnOnce(&mut [u8]) -> T) -> Result<T, Stop> {
        if let Some(page) = self.changed.get_mut(&number) {
            return Ok(change(&mut page[part]));
        }
        let (mut page, mut before) = (Box::new([0; PAGE_BYTES]), [0; PAGE_BYTES]);
        self.read_stored(number, 0, &mut page[..])?;
        before[part.clone()].copy_from_slice(&page[part.clone()]);
        let result = change(&mut page[part.clone()]);
        if page[part.clone()] != before[part] {
            if let Stored::Records(records) = &self.stored {
                count_rewrite(self.meter, (records.generation(), number), PAGE_BYTES)?;
            }
            self.changed.insert(number, page);
            let key_bytes = self.records().map_or(0, Records::prefix_len);
            self.meter.spend(RECORD_BYTES + key_bytes as u64)?;
            self.meter.hold(self.changed.len() * (PAGE_BYTES + CHANGE_OVERHEAD_BYTES + key_bytes))?;
        }
        Ok(result)
    }

    /// Lets `change` edit the `N` bytes at `offset`. That must be a multiple of `N`, and `N` a power of two.
    pub(crate) fn update<const N: usize, T>(
        &mut self,
        offset: u64,
        change: impl FnOnce(&mut [u8; N]) -> T,
    ) -> Result<T, Stop> {
        let start = offset as usize % PAGE_BYTES;
        self.change((offset / PAGE_BYTES as u64) as u32, start..start + N, |bytes| {
            change(&mut bytes.as_chunks_mut().0[0])
        })
    }

    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Stop> {
        self.spend(bytes.len())?;
        if let (Some(pending), Stored::Records(records)) = (&mut self.pending, &mut self.stored) {
            pending.clear(records, self.len, offset..offset + bytes.len() as u64)?;
        }
        for (number, part, done) in pages_of(offset..offset + bytes.len() as u64) {
            self.change(number, part, |target| target.copy_from_slice(&bytes[done..done + target.len()]))?;
        }
        Ok(())
    }

    pub(super) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
            || self.pending.as_ref().is_some_and(PendingBits::has_changed)
            || self.records().is_some_and(Records::has_changes)
    }

    pub(super) fn has_outgrown_head(&self) -> bool {
        self.len > HEAD_BYTES_MAX && matches!(self.stored, Stored::Head(_))
    }

    /// Moves an array that is in the head into the records of a new generation.
    pub(super) fn move_to(&mut self, records: Records<'a>) -> Result<(), Stop> {
        let bytes = self.to_vec(0..self.len.min(HEAD_BYTES_MAX))?;
        self.stored = Stored::NewRecords(records);
        self.write(0, &bytes)
    }

    /// The records of an array that is not in the head, with its changed pages.
    pub(super) fn into_records(self) -> Records<'a> {
        let (mut records, is_new) = match self.stored {
            Stored::Records(records) => (records, false),
            Stored::NewRecords(records) => (records, true),
            Stored::Head(_) => unreachable!("the array is in the head"),
        };
        for (number, page) in self.changed {
            match stored_len(&page) {
                0 if is_new => {}
                0 => records.remove(Table::SketchPages, &number.to_be_bytes()),
                len => records.put_parts(Table::SketchPages, &number.to_be_bytes(), &[&page[..len]]),
            }
            if is_new {
                records.maybe_spill(&[]);
            }
        }
        if is_new {
            records.maybe_spill_rest();
        }
        records
    }
}
