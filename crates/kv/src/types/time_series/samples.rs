//! [`Samples`]: the compressed chunks of one series.
//!
//! The newest chunk is in the head, and is empty only if the series is. Each older one has a record, under the time of its last sample.
//! So the first record from a time on is the first chunk that a read from that time needs.

use std::collections::BTreeSet;
use std::ops::{AddAssign, Bound, ControlFlow, RangeInclusive, SubAssign};

use dstore_rdb::{ChunkReader, ChunkState, CompressedChunk, Sample};
use dstore_storage::Direction;
use smallvec::{SmallVec, smallvec};

use super::codec::{put_numbers, put_sample, take_numbers, take_sample};
use crate::eval::meter::RECORD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::view::Visitor;
use crate::types::collection::records::{Records, Table};

/// The newest chunk gets a record at this size. Each new sample logs the newest chunk, so it is short.
const CHUNK_BYTES: usize = 256;
/// A chunk that grows beyond this by samples out of order is split.
const CHUNK_BYTES_MAX: usize = CHUNK_BYTES * 3 / 2;
/// The most chunks that one write removes for the retention.
const TRIMMED_CHUNKS_MAX: usize = 256;
/// A deletion of more chunks copies the rest instead. Each removed record takes about 600 bytes of memory until it is applied.
const REMOVED_CHUNKS_MAX: u64 = 32 << 10;
/// What the meter charges for decoding a sample.
const SAMPLE_COST: usize = 16;

/// All times that a sample may have.
pub(super) const ALL_TIMES: RangeInclusive<u64> = 0..=i64::MAX as u64;

/// A chunk, as a scan finds it.
pub(super) struct StoredChunk<'r> {
    pub(super) count: u64,
    pub(super) first: Sample,
    pub(super) last_ms: u64,
    pub(super) bits: &'r [u8],
}

impl<'r> StoredChunk<'r> {
    pub(super) fn decode(key: &[u8], mut record: &'r [u8]) -> Option<StoredChunk<'r>> {
        let ([count], first) = (take_numbers(&mut record)?, take_sample(&mut record)?);
        Some(StoredChunk { count, first, last_ms: u64::from_be_bytes(key.try_into().ok()?), bits: record })
    }

    pub(super) fn samples(&self) -> ChunkReader<'r> {
        ChunkReader::trusted(self.count, self.first, self.bits)
    }

    fn extent(&self) -> Extent {
        Extent { last_ms: self.last_ms, count: self.count, bytes: self.bits.len() as u64 }
    }
}

/// What the removal of a chunk's record needs to know.
#[derive(Clone, Copy)]
struct Extent {
    last_ms: u64,
    count: u64,
    bytes: u64,
}

/// The sums over the chunks that have records.
#[derive(Clone, Copy, Default)]
struct Totals {
    chunks: u64,
    samples: u64,
    bytes: u64,
}

impl From<Extent> for Totals {
    fn from(extent: Extent) -> Totals {
        Totals { chunks: 1, samples: extent.count, bytes: extent.bytes }
    }
}

impl AddAssign<Extent> for Totals {
    fn add_assign(&mut self, extent: Extent) {
        *self =
            Totals { chunks: self.chunks + 1, samples: self.samples + extent.count, bytes: self.bytes + extent.bytes };
    }
}

impl SubAssign for Totals {
    fn sub_assign(&mut self, other: Totals) {
        self.chunks -= other.chunks;
        self.samples -= other.samples;
        self.bytes -= other.bytes;
    }
}

/// The records of a deletion that is too large to remove them one by one. The command copies the others into a new generation instead.
struct Dropped {
    times: RangeInclusive<u64>,
    /// The records within these times that the command has written afterwards.
    written_ms: BTreeSet<u64>,
}

impl Dropped {
    /// The times of the records that stay, in order.
    fn other_spans(&self) -> SmallVec<[RangeInclusive<u64>; 2]> {
        let before = self.times.start().checked_sub(1).map(|to_ms| 0..=to_ms);
        let written = self.written_ms.iter().map(|time_ms| *time_ms..=*time_ms);
        before.into_iter().chain(written).chain(std::iter::once(self.times.end() + 1..=*ALL_TIMES.end())).collect()
    }
}

/// See the [module](self). It also holds samples beyond the retention, until their whole chunk is.
pub(super) struct Samples<'a> {
    pub(super) records: Records<'a>,
    older: Totals,
    /// No record has an earlier time. Scans begin here, so that they do not pass the tombstones of removed chunks.
    floor_ms: u64,
    newest: CompressedChunk,
    dropped: Option<Dropped>,
}

impl<'a> Samples<'a> {
    pub(super) fn new(records: Records<'a>) -> Samples<'a> {
        Samples { records, older: Totals::default(), floor_ms: 0, newest: CompressedChunk::default(), dropped: None }
    }

    /// Reads the end of a head.
    pub(super) fn decode(records: Records<'a>, bytes: &[u8]) -> Option<Samples<'a>> {
        let (older, floor_ms, newest) = decode_fields(bytes)?;
        Some(Samples { records, older, floor_ms, newest, dropped: None })
    }

    /// Adds its fields to a head, and returns the bytes that follow them.
    pub(super) fn encode(&self, out: &mut Vec<u8>) -> &[u8] {
        let CompressedChunk { count, first, state, bit_len, ref bytes } = self.newest;
        put_numbers(out, [self.older.chunks, self.older.samples, self.older.bytes, self.floor_ms]);
        put_numbers(out, [count, bit_len, state.distance_ms, state.leading_zeros.into(), state.trailing_zeros.into()]);
        put_sample(out, first);
        put_sample(out, state.last);
        bytes
    }

    /// Whether the series must be [copied](Samples::copy_to) before it is stored.
    pub(super) fn needs_copy(&self) -> bool {
        self.dropped.is_some()
    }

    /// The same samples and other records in a new generation of the key at `data_key`. They are spilled, so they take little memory.
    pub(super) fn copy_to(
        &self,
        data_key: &[u8],
        generation: u64,
        has_freed_buckets: bool,
    ) -> Result<Samples<'a>, Stop> {
        let mut records = self.records.empty_at(data_key, generation);
        if self.older.chunks > 0 {
            self.scan_records(self.floor_ms..=*ALL_TIMES.end(), Direction::Forward, &mut |key, record| {
                records.put_parts(Table::SampleChunks, key, &[record]);
                records.maybe_spill(&[]);
                ControlFlow::Continue(())
            })?;
        }
        for table in [Some(Table::Labels), has_freed_buckets.then_some(Table::FreedBuckets)].into_iter().flatten() {
            if let Some(record) = self.records.get(table, b"")? {
                records.put(table, b"", record);
            }
        }
        records.maybe_spill_rest();
        Ok(Samples { records, newest: self.newest.clone(), dropped: None, ..*self })
    }

    pub(super) fn last(&self) -> Option<Sample> {
        self.newest.last()
    }

    pub(super) fn len(&self) -> u64 {
        self.older.samples + self.newest.count
    }

    /// The number of chunks that have records.
    pub(super) fn older_chunks(&self) -> u64 {
        self.older.chunks
    }

    /// The size of the bits of those chunks.
    pub(super) fn older_bytes(&self) -> u64 {
        self.older.bytes
    }

    /// Visits the chunks that overlap these times, until `visit` breaks or fails.
    pub(super) fn visit_chunks(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        visit: &mut dyn FnMut(StoredChunk<'_>) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        let CompressedChunk { count, first, state, ref bytes, .. } = self.newest;
        let newest = StoredChunk { count, first, last_ms: state.last.time_ms, bits: bytes };
        let has_newest = count > 0 && first.time_ms <= *times.end();
        if times.is_empty() || *times.start() > newest.last_ms {
            return Ok(());
        }
        if direction == Direction::Forward {
            if self.scan(times, direction, visit)?.is_continue() && has_newest {
                return visit(newest).map(drop);
            }
        } else if !has_newest || visit(newest)?.is_continue() {
            return self.scan(times, direction, visit).map(drop);
        }
        Ok(())
    }

    /// The same for the chunks that have records. Returns whether `visit` has broken.
    fn scan(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        visit: &mut dyn FnMut(StoredChunk<'_>) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<ControlFlow<()>, Stop> {
        let (from_ms, to_ms) = times.into_inner();
        let (start_ms, mut end_ms) = (from_ms.max(self.floor_ms), self.newest.first.time_ms);
        if direction == Direction::Backward && to_ms < end_ms {
            // The chunk that has `to_ms` is stored under a later time.
            let _ = self.scan(to_ms..=to_ms, Direction::Forward, &mut |chunk| {
                end_ms = chunk.last_ms;
                Ok(ControlFlow::Break(()))
            })?;
            end_ms = if end_ms == self.newest.first.time_ms { to_ms } else { end_ms };
        }
        if self.older.chunks == 0 || start_ms > end_ms || start_ms >= self.newest.first.time_ms {
            return Ok(ControlFlow::Continue(()));
        }
        let mut flow = Ok(ControlFlow::Continue(()));
        self.scan_records(start_ms..=end_ms, direction, &mut |key, record| {
            match StoredChunk::decode(key, record) {
                Some(chunk) if chunk.first.time_ms > to_ms => return ControlFlow::Break(()),
                Some(chunk) => flow = visit(chunk),
                None => flow = Err(self.records.corrupt()),
            }
            *flow.as_ref().unwrap_or(&ControlFlow::Break(()))
        })?;
        flow
    }

    /// Visits the records that are stored under these times, except the dropped ones.
    fn scan_records(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Stop> {
        let mut spans = self.dropped.as_ref().map_or_else(|| smallvec![ALL_TIMES], Dropped::other_spans);
        if direction == Direction::Backward {
            spans.reverse();
        }
        let mut flow = ControlFlow::Continue(());
        for span in spans {
            let (start, end) =
                (span.start().max(times.start()).to_be_bytes(), span.end().min(times.end()).to_be_bytes());
            if start <= end && flow.is_continue() {
                let bounds = (Bound::Included(&start[..]), Bound::Included(&end[..]));
                self.records.scan(Table::SampleChunks, bounds, direction, &mut |key, record| {
                    flow = visit(key, record);
                    flow
                })?;
            }
        }
        Ok(())
    }

    /// Visits the samples within these times, until `visit` breaks or fails.
    pub(super) fn visit(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        mut visit: impl FnMut(Sample) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        let (from_ms, to_ms) = (*times.start(), *times.end());
        let mut reversed = Vec::new();
        self.visit_chunks(times, direction, &mut |chunk| {
            self.records.spend(chunk.count as usize * SAMPLE_COST)?;
            for sample in chunk.samples().take_while(|sample| sample.time_ms <= to_ms) {
                if sample.time_ms < from_ms {
                } else if direction == Direction::Backward {
                    reversed.push(sample);
                } else if visit(sample)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            while let Some(sample) = reversed.pop() {
                if visit(sample)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Fails at once if the meter would stop a read of these times, were the samples evenly spread. So a long read is not begun twice.
    pub(super) fn expect(&self, times: &RangeInclusive<u64>) -> Result<(), Stop> {
        let (from_ms, to_ms) = (self.floor_ms, self.newest.first.time_ms);
        let read_ms = to_ms.min(*times.end()).saturating_sub(from_ms.max(*times.start()));
        let share = read_ms as f64 / to_ms.saturating_sub(from_ms).max(1) as f64;
        let whole = self.older.samples * SAMPLE_COST as u64 + self.older.chunks * RECORD_BYTES + self.older.bytes;
        Ok(self.records.expect((share * whole as f64) as u64)?)
    }

    /// The first sample within these times, in this direction, that is `wanted`.
    pub(super) fn find(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        wanted: impl Fn(Sample) -> bool,
    ) -> Result<Option<Sample>, Stop> {
        let mut found = None;
        self.visit(times, direction, |sample| {
            found = wanted(sample).then_some(sample);
            Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(found)
    }

    /// The number of samples before a time.
    pub(super) fn count_before(&self, time_ms: u64) -> Result<u64, Stop> {
        let (Some(to_ms), mut count) = (time_ms.checked_sub(1), 0) else { return Ok(0) };
        self.visit_chunks(0..=to_ms, Direction::Forward, &mut |chunk| {
            let is_whole = chunk.last_ms <= to_ms;
            count +=
                if is_whole { chunk.count } else { chunk.samples().filter(|it| it.time_ms <= to_ms).count() as u64 };
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    }

    /// Adds a sample that is later than all others. Returns whether that began a new chunk.
    pub(super) fn push(&mut self, sample: Sample) -> bool {
        let is_full = self.newest.bytes.len() >= CHUNK_BYTES;
        if is_full {
            let full = std::mem::take(&mut self.newest);
            self.put_record(&full);
        }
        self.newest.push(sample);
        is_full
    }

    /// The samples of the chunk that a time belongs in, with its record unless it is the newest. The meter counts them as rewritten.
    fn chunk_for(&self, time_ms: u64) -> Result<(Option<Extent>, Vec<Sample>), Stop> {
        let (mut extent, mut samples) = (None, Vec::new());
        let _ = self.scan(time_ms..=*ALL_TIMES.end(), Direction::Forward, &mut |chunk| {
            (extent, samples) = (Some(chunk.extent()), chunk.samples().collect());
            Ok(ControlFlow::Break(()))
        })?;
        if extent.is_none() {
            samples.extend(self.newest.samples());
        }
        self.records.spend(2 * samples.len() * SAMPLE_COST)?;
        Ok((extent, samples))
    }

    /// Stores a sample that is not later than all others. If its time is taken, `merge` makes the value from the old one.
    pub(super) fn upsert(&mut self, sample: Sample, merge: impl FnOnce(f64) -> Result<f64, Stop>) -> Result<(), Stop> {
        let (extent, mut samples) = self.chunk_for(sample.time_ms)?;
        match samples.binary_search_by_key(&sample.time_ms, |it| it.time_ms) {
            Ok(at) => samples[at].value = merge(samples[at].value)?,
            Err(at) => samples.insert(at, sample),
        }
        let mut chunk = compress(&samples);
        if chunk.bytes.len() > CHUNK_BYTES_MAX {
            let (earlier, later) = samples.split_at(samples.len() / 2);
            self.put_record(&compress(earlier));
            chunk = compress(later);
        }
        match extent {
            Some(extent) => {
                self.remove_record(extent);
                self.put_record(&chunk);
            }
            None => self.newest = chunk,
        }
        Ok(())
    }

    /// Those of these ascending samples whose times are free.
    pub(super) fn lacking(&self, mut samples: &[Sample]) -> Result<Vec<Sample>, Stop> {
        let mut lacking = Vec::new();
        while let Some(first) = samples.first() {
            let (extent, present) = self.chunk_for(first.time_ms)?;
            let is_free = |sample: &&Sample| present.binary_search_by_key(&sample.time_ms, |it| it.time_ms).is_err();
            lacking.extend(split_off_for(extent, &mut samples).iter().filter(is_free));
        }
        Ok(lacking)
    }

    /// Adds or replaces ascending samples. Each chunk is rewritten once.
    pub(super) fn insert_all(&mut self, mut added: &[Sample]) -> Result<(), Stop> {
        while let Some(first) = added.first() {
            let (extent, present) = self.chunk_for(first.time_ms)?;
            let mut samples = [split_off_for(extent, &mut added), &present].concat();
            samples.sort_by_key(|sample| sample.time_ms);
            samples.dedup_by_key(|sample| sample.time_ms);
            extent.into_iter().for_each(|extent| self.remove_record(extent));
            let mut chunk = CompressedChunk::default();
            for sample in samples {
                if chunk.bytes.len() >= CHUNK_BYTES {
                    self.put_record(&std::mem::take(&mut chunk));
                }
                chunk.push(sample);
            }
            if extent.is_some() {
                self.put_record(&chunk)
            } else {
                self.newest = chunk
            }
            self.records.hold(0)?;
        }
        Ok(())
    }

    /// Removes the samples within these times, and returns their number.
    pub(super) fn remove(&mut self, times: RangeInclusive<u64>) -> Result<u64, Stop> {
        if times.is_empty() {
            return Ok(0);
        }
        let before = self.len();
        let rest_of =
            |samples: ChunkReader<'_>| compress(&Vec::from_iter(samples.filter(|it| !times.contains(&it.time_ms))));
        let (mut removed, mut removed_ms, mut rests) = (Totals::default(), Vec::new(), Vec::new());
        let _ = self.scan(times.clone(), Direction::Forward, &mut |chunk| {
            removed += chunk.extent();
            removed_ms
                .extend((removed.chunks <= REMOVED_CHUNKS_MAX || self.dropped.is_some()).then_some(chunk.last_ms));
            if !(times.contains(&chunk.first.time_ms) && times.contains(&chunk.last_ms)) {
                rests.push(rest_of(chunk.samples()));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.older -= removed;
        if removed.chunks > removed_ms.len() as u64 {
            self.dropped = Some(Dropped { times: times.clone(), written_ms: BTreeSet::new() });
        } else {
            removed_ms.iter().for_each(|time_ms| self.records.remove(Table::SampleChunks, &time_ms.to_be_bytes()));
            self.records.hold(0)?;
        }
        if times.contains(&self.floor_ms) {
            self.floor_ms = times.end() + 1;
        }
        rests.iter().for_each(|rest| self.put_record(rest));
        let rest = rest_of(self.newest.samples());
        if rest.count == 0 {
            self.take_last_record()?
        } else {
            self.newest = rest
        }
        Ok(before - self.len())
    }

    /// Replaces the newest chunk by the one before it.
    fn take_last_record(&mut self) -> Result<(), Stop> {
        let (mut extent, mut chunk) = (None, CompressedChunk::default());
        let _ = self.scan(ALL_TIMES, Direction::Backward, &mut |last| {
            extent = Some(last.extent());
            last.samples().for_each(|sample| chunk.push(sample));
            Ok(ControlFlow::Break(()))
        })?;
        extent.into_iter().for_each(|extent| self.remove_record(extent));
        self.newest = chunk;
        Ok(())
    }

    /// Removes the oldest chunks that end before a time, and shows each to `freed`. If there are many, later calls remove the rest.
    pub(super) fn trim(&mut self, time_ms: u64, mut freed: impl FnMut(StoredChunk<'_>)) -> Result<(), Stop> {
        if time_ms <= self.floor_ms {
            return Ok(());
        }
        let (mut expired, mut floor_ms) = (Vec::new(), self.floor_ms);
        let _ = self.scan(ALL_TIMES, Direction::Forward, &mut |chunk| {
            floor_ms = chunk.last_ms;
            if chunk.last_ms >= time_ms || expired.len() == TRIMMED_CHUNKS_MAX {
                return Ok(ControlFlow::Break(()));
            }
            expired.push(chunk.extent());
            freed(chunk);
            Ok(ControlFlow::Continue(()))
        })?;
        self.floor_ms = floor_ms;
        expired.into_iter().for_each(|extent| self.remove_record(extent));
        Ok(())
    }

    fn put_record(&mut self, chunk: &CompressedChunk) {
        let mut fields = Vec::with_capacity(24);
        put_numbers(&mut fields, [chunk.count]);
        put_sample(&mut fields, chunk.first);
        let last_ms = chunk.state.last.time_ms;
        self.records.put_parts(Table::SampleChunks, &last_ms.to_be_bytes(), &[&fields, &chunk.bytes]);
        self.floor_ms = if self.older.chunks == 0 { last_ms } else { self.floor_ms.min(last_ms) };
        self.older += Extent { last_ms, count: chunk.count, bytes: chunk.bytes.len() as u64 };
        if let Some(dropped) = self.dropped.as_mut().filter(|dropped| dropped.times.contains(&last_ms)) {
            dropped.written_ms.insert(last_ms);
        }
    }

    fn remove_record(&mut self, extent: Extent) {
        self.records.remove(Table::SampleChunks, &extent.last_ms.to_be_bytes());
        self.older -= Totals::from(extent);
    }
}

/// Reads the end of a head: the totals, the floor and the newest chunk.
fn decode_fields(mut bytes: &[u8]) -> Option<(Totals, u64, CompressedChunk)> {
    let [chunks, samples, older_bytes, floor_ms] = take_numbers(&mut bytes)?;
    let [count, bit_len, distance_ms, leading_zeros, trailing_zeros] = take_numbers(&mut bytes)?;
    let (first, last) = (take_sample(&mut bytes)?, take_sample(&mut bytes)?);
    let (leading_zeros, trailing_zeros) = (leading_zeros.try_into().ok()?, trailing_zeros.try_into().ok()?);
    let state = ChunkState { last, distance_ms, leading_zeros, trailing_zeros };
    let mut bits = Vec::with_capacity(bytes.len() + CompressedChunk::SAMPLE_BYTES_MAX);
    bits.extend_from_slice(bytes);
    let newest = CompressedChunk { count, first, state, bit_len, bytes: bits };
    let older = Totals { chunks, samples, bytes: older_bytes };
    (bit_len.div_ceil(8) == bytes.len() as u64).then_some((older, floor_ms, newest))
}

/// The number of samples in records, and the newest chunk, from the end of a head.
pub(super) fn head_samples(bytes: &[u8]) -> Option<(u64, CompressedChunk)> {
    decode_fields(bytes).map(|(older, _, newest)| (older.samples, newest))
}

/// Takes the ascending samples that belong in a chunk from the front. The newest chunk has no extent, and takes all.
fn split_off_for<'s>(extent: Option<Extent>, samples: &mut &'s [Sample]) -> &'s [Sample] {
    let len = samples.partition_point(|sample| extent.is_none_or(|extent| sample.time_ms <= extent.last_ms));
    samples.split_off(..len).unwrap_or_default()
}

fn compress(samples: &[Sample]) -> CompressedChunk {
    let mut chunk = CompressedChunk { bytes: Vec::with_capacity(CHUNK_BYTES_MAX), ..CompressedChunk::default() };
    for sample in samples {
        chunk.push(*sample);
    }
    chunk
}
