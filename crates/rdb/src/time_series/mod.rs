//! The time series of Redis 8. [`TimeSeriesValue`] reads and writes one as the [value of a module](crate::ModuleParts):
//!
//! ```text
//! name | retention | chunk size | encoding | last time | last value | samples | duplicate policy | 0, or 1 and the source
//!      | ignored time | ignored difference | labels | (name | value) ... | rules | rule ... | chunks | chunk ...
//! ```
//!
//! The format was learnt from the output of RedisTimeSeries 1.12, which writes version 8 and reads the earlier ones.

mod chunk;
mod rule;

use std::ops::RangeInclusive;

pub use self::chunk::{ChunkReader, ChunkState, CompressedChunk, Sample};
pub use self::rule::{Aggregator, CompactionRule, PartialAggregate};
use crate::error::{ModuleName, RdbError};
use crate::module::{ModuleParts, ModuleWriter};

/// The version of the encoding that is written. It is the first with the ignored time and difference.
const VERSION: u16 = 8;
/// The versions that are read, from that of RedisTimeSeries 1.8.0 on. A value of a later one is accepted only if all its parts are those of [`VERSION`].
const VERSIONS_READ: RangeInclusive<u16> = 6..=9;

const UNCOMPRESSED: u64 = 1;
const COMPRESSED: u64 = 2;
const UNCOMPRESSED_SAMPLE_BYTES: usize = 16;

const INVALID: RdbError = RdbError::Malformed("the parts of a time series do not fit together");

/// What happens to a sample whose time is taken. The numbers are those of Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum DuplicatePolicy {
    /// It is refused.
    #[default]
    Block = 1,
    /// It replaces the old one.
    Last,
    /// The old one stays.
    First,
    /// The lower value stays.
    Min,
    /// The higher value stays.
    Max,
    /// Both are added.
    Sum,
}

impl DuplicatePolicy {
    const ALL: [(DuplicatePolicy, &str); 6] = [
        (DuplicatePolicy::Block, "block"),
        (DuplicatePolicy::Last, "last"),
        (DuplicatePolicy::First, "first"),
        (DuplicatePolicy::Min, "min"),
        (DuplicatePolicy::Max, "max"),
        (DuplicatePolicy::Sum, "sum"),
    ];

    /// Finds one by its name, ignoring case.
    pub fn named(name: &[u8]) -> Option<DuplicatePolicy> {
        DuplicatePolicy::ALL.iter().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(one, _)| *one)
    }

    /// Finds one by its number.
    pub fn numbered(number: u64) -> Option<DuplicatePolicy> {
        DuplicatePolicy::ALL.iter().map(|(one, _)| *one).find(|one| *one as u64 == number)
    }

    /// Its name, in lower case.
    pub fn name(self) -> &'static str {
        DuplicatePolicy::ALL[self as usize - 1].1
    }
}

/// The options of TS.CREATE, without the labels.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SeriesOptions {
    /// How long before the last sample the others are kept; 0 keeps all.
    pub retention_ms: u64,
    /// The size of the chunks in Redis, within [`SeriesOptions::CHUNK_BYTES`].
    pub chunk_bytes: u32,
    /// Whether Redis compresses them.
    pub is_compressed: bool,
    /// None for a series from before Redis 8 that follows the server's setting.
    pub duplicate_policy: Option<DuplicatePolicy>,
    /// A sample is ignored if it is at most this much later than the last one, and its value is near.
    pub ignored_ms: u64,
    /// The greatest difference of values that are near.
    pub ignored_difference: f64,
}

impl SeriesOptions {
    /// The valid sizes of chunks. They are also multiples of 8.
    pub const CHUNK_BYTES: RangeInclusive<u32> = 48..=1 << 20;

    /// The first time that is kept if the last sample has this time.
    pub fn retained_from_ms(&self, last_ms: u64) -> u64 {
        if self.retention_ms == 0 { 0 } else { last_ms.saturating_sub(self.retention_ms) }
    }
}

impl Default for SeriesOptions {
    fn default() -> SeriesOptions {
        SeriesOptions {
            retention_ms: 0,
            chunk_bytes: 4096,
            is_compressed: true,
            duplicate_policy: Some(DuplicatePolicy::Block),
            ignored_ms: 0,
            ignored_difference: 0.0,
        }
    }
}

/// A whole time series.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TimeSeriesValue {
    /// Its key.
    pub name: Vec<u8>,
    /// Its options.
    pub options: SeriesOptions,
    /// Its labels, as names and values.
    pub labels: Vec<(Vec<u8>, Vec<u8>)>,
    /// The series whose rule writes to this one. Redis stores it in files, but not in DUMP payloads.
    pub source: Option<Vec<u8>>,
    /// Its rules. The same holds for them.
    pub rules: Vec<CompactionRule>,
    /// Its samples, in chunks of `options.chunk_bytes`. None is empty.
    chunks: Vec<CompressedChunk>,
}

impl TimeSeriesValue {
    /// The samples in each part but the last, when a series moves in parts. They fit into 160 KiB.
    pub const PART_SAMPLES: usize = 8192;

    /// Whether a value that begins with these bytes, from its RDB type on, is a time series.
    pub fn is_value(value: &[u8]) -> bool {
        ModuleParts::of_value(value, 0).is_ok_and(|parts| parts.name() == ModuleName::TIME_SERIES)
    }

    /// The same series without its samples.
    pub fn without_samples(&self) -> TimeSeriesValue {
        let (name, labels, source) = (self.name.clone(), self.labels.clone(), self.source.clone());
        TimeSeriesValue { name, options: self.options, labels, source, rules: self.rules.clone(), chunks: Vec::new() }
    }

    /// The last sample.
    pub fn last(&self) -> Option<Sample> {
        self.chunks.last().and_then(CompressedChunk::last)
    }

    /// The samples within the retention, oldest first.
    pub fn samples(&self) -> impl Iterator<Item = Sample> {
        let from_ms = self.options.retained_from_ms(self.last().map_or(0, |last| last.time_ms));
        self.chunks.iter().flat_map(CompressedChunk::samples).skip_while(move |sample| sample.time_ms < from_ms)
    }

    /// The size of all chunks in a payload.
    pub fn chunk_bytes(&self) -> usize {
        self.chunks.len() * self.options.chunk_bytes as usize
    }

    /// Adds a sample that is later than the others.
    pub fn push(&mut self, sample: Sample) {
        let needed_bytes = |chunk: &CompressedChunk| match self.options.is_compressed {
            true => chunk.bytes.len() + CompressedChunk::SAMPLE_BYTES_MAX,
            false => (chunk.count as usize + 1) * UNCOMPRESSED_SAMPLE_BYTES,
        };
        if self.chunks.last().is_none_or(|chunk| needed_bytes(chunk) > self.options.chunk_bytes as usize) {
            self.chunks.last_mut().into_iter().for_each(|full| full.bytes.shrink_to_fit());
            self.chunks.push(CompressedChunk::default());
        }
        self.chunks.last_mut().expect("one was added").push(sample);
    }

    /// Reads a value, from its RDB type on. Bytes behind it are ignored.
    ///
    /// # Errors
    /// It is no valid time series in a known encoding, or its strings together exceed `string_bytes_max`.
    pub fn decode(value: &[u8], string_bytes_max: usize) -> Result<TimeSeriesValue, RdbError> {
        let mut parts = ModuleParts::of_value(value, string_bytes_max)?;
        if parts.name() != ModuleName::TIME_SERIES || !VERSIONS_READ.contains(&parts.version()) {
            return Err(RdbError::UnknownEncoding(parts.encoding()));
        }
        let mut series = TimeSeriesValue { name: parts.string()?, ..TimeSeriesValue::default() };
        let [retention_ms, chunk_bytes, encoding, _last_ms] = parts.integers()?;
        let (_last_value, [_count, policy, has_source]) = (parts.double()?, parts.integers()?);
        series.source = (has_source != 0).then(|| parts.string()).transpose()?;
        let (ignored_ms, ignored_difference) =
            if parts.version() < VERSION { (0, 0.0) } else { (parts.integer()?, parts.double()?) };
        let sizes = SeriesOptions::CHUNK_BYTES;
        series.options = SeriesOptions {
            retention_ms: within_63_bits(retention_ms)?,
            chunk_bytes: chunk_bytes.clamp(u64::from(*sizes.start()), u64::from(*sizes.end())) as u32 / 8 * 8,
            is_compressed: encoding & UNCOMPRESSED == 0,
            duplicate_policy: (policy != 0).then(|| DuplicatePolicy::numbered(policy).ok_or(INVALID)).transpose()?,
            ignored_ms: within_63_bits(ignored_ms)?,
            ignored_difference,
        };
        for _ in 0..parts.integer()? {
            series.labels.push((parts.string()?, parts.string()?));
        }
        for _ in 0..parts.integer()? {
            series.rules.push(CompactionRule::read(&mut parts)?);
        }
        for _ in 0..parts.integer()? {
            series.read_chunk(&mut parts)?;
        }
        parts.end().map(|()| series)
    }

    fn read_chunk(&mut self, parts: &mut ModuleParts<'_>) -> Result<(), RdbError> {
        if !self.options.is_compressed {
            let ([_first_ms, count, _size], bytes) = (parts.integers()?, parts.string()?);
            let (words, _) = bytes.as_chunks::<8>();
            let samples = words.as_chunks::<2>().0.get(..count as usize).ok_or(INVALID)?;
            return samples.iter().try_for_each(|[time_ms, value]| {
                self.push_checked(Sample { time_ms: u64::from_le_bytes(*time_ms), value: f64::from_le_bytes(*value) })
            });
        }
        let [_size, count, bit_len, first_value, first_ms, _, _, _, _, _] = parts.integers()?;
        let bytes = parts.string()?;
        // A sample takes at least two bits.
        if bit_len > bytes.len() as u64 * 8 || count > bit_len / 2 + 1 {
            return Err(INVALID);
        }
        let mut samples =
            ChunkReader::new(count, Sample { time_ms: first_ms, value: f64::from_bits(first_value) }, &bytes);
        samples.try_for_each(|sample| self.push_checked(sample))?;
        if samples.position() as u64 > bit_len { Err(INVALID) } else { Ok(()) }
    }

    fn push_checked(&mut self, sample: Sample) -> Result<(), RdbError> {
        if self.last().is_some_and(|last| last.time_ms >= sample.time_ms) {
            return Err(INVALID);
        }
        within_63_bits(sample.time_ms).map(|_| self.push(sample))
    }

    /// The payload for RESTORE.
    pub fn dump(&self) -> Vec<u8> {
        let (options, last) = (&self.options, self.last().unwrap_or_default());
        let mut parts = ModuleWriter::new(ModuleName::TIME_SERIES, VERSION);
        parts.string(&self.name);
        let encoding = if options.is_compressed { COMPRESSED } else { UNCOMPRESSED };
        parts.integers([options.retention_ms, options.chunk_bytes.into(), encoding, last.time_ms]);
        parts.double(last.value);
        parts.integer(self.chunks.iter().map(|chunk| chunk.count).sum());
        parts.integers([options.duplicate_policy.map_or(0, |policy| policy as u64), self.source.is_some().into()]);
        self.source.iter().for_each(|source| parts.string(source));
        parts.integer(options.ignored_ms);
        parts.double(options.ignored_difference);
        parts.integer(self.labels.len() as u64);
        for (name, value) in &self.labels {
            parts.string(name);
            parts.string(value);
        }
        parts.integer(self.rules.len() as u64);
        self.rules.iter().for_each(|rule| rule.write(&mut parts));
        // Redis expects a chunk even in an empty series.
        let empty = self.chunks.is_empty().then(CompressedChunk::default);
        parts.integer(self.chunks.len().max(1) as u64);
        self.chunks.iter().chain(&empty).for_each(|chunk| self.write_chunk(chunk, &mut parts));
        parts.into_payload()
    }

    fn write_chunk(&self, chunk: &CompressedChunk, parts: &mut ModuleWriter) {
        let (size, CompressedChunk { count, first, state, bit_len, .. }) = (self.options.chunk_bytes.into(), chunk);
        let mut bytes = Vec::with_capacity(size as usize);
        if self.options.is_compressed {
            parts.integers([size, *count, *bit_len, first.value.to_bits(), first.time_ms]);
            parts.integers([state.last.time_ms, state.distance_ms, state.last.value.to_bits()]);
            parts.integers([state.leading_zeros, state.trailing_zeros].map(u64::from));
            bytes.extend_from_slice(&chunk.bytes);
        } else {
            parts.integers([first.time_ms, *count, size]);
            bytes.extend(chunk.samples().flat_map(|it| [it.time_ms, it.value.to_bits()]).flat_map(u64::to_le_bytes));
        }
        bytes.resize(size as usize, 0);
        parts.string(&bytes);
    }
}

fn within_63_bits(number: u64) -> Result<u64, RdbError> {
    i64::try_from(number).map(|_| number).map_err(|_| INVALID)
}
