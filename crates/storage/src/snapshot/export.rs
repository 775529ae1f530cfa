//! [`Export`]: the records in some spans as chunks, one at a time; [`Checksum`]: their checksum, in steps.

use std::ops::Range;

use bytes::Bytes;

use super::chunk::{Builder, CHUNK_BYTES};
use super::sum::SpanSum;
use crate::engine::{Caching, Direction, Engine, EngineError, Reader};
use crate::spans::Spans;

/// Iterates over the records of some spans in steps. It holds no cursor between steps, so a slow receiver does not keep
/// obsolete files alive.
struct Walk {
    reader: Box<dyn Reader + Send + Sync>,
    spans: Spans,
    /// The index of the current span; past the end when all are done.
    span: usize,
    /// Where to continue within the span.
    resume: Option<Vec<u8>>,
    sum: SpanSum,
}

impl Walk {
    /// It is boxed to keep the messages small that carry it.
    fn new(reader: Box<dyn Reader + Send + Sync>, spans: Spans) -> Box<Walk> {
        Box::new(Walk { reader, spans, span: 0, resume: None, sum: SpanSum::default() })
    }

    /// Passes records to `take` until it declines one, which is passed again in the next step. True if there are no more.
    fn step(&mut self, mut take: impl FnMut(&[u8], &[u8]) -> bool) -> Result<bool, EngineError> {
        while let Some(span) = self.spans.get(self.span) {
            let start = self.resume.as_deref().unwrap_or(&span.start);
            let mut cursor = self.reader.scan(start..&span.end, Direction::Forward)?;
            while let Some((key, value)) = cursor.entry() {
                if !take(key, value) {
                    self.resume = Some(key.to_vec());
                    return Ok(false);
                }
                self.sum.add(key, value);
                cursor.advance()?;
            }
            self.span += 1;
            self.resume = None;
        }
        Ok(true)
    }
}

/// The records of some spans at one moment, as chunks for an [`Install`](super::Install).
///
/// Holds one chunk in memory, and its frozen view until it is dropped. Cannot continue after an error.
pub struct Export {
    walk: Box<Walk>,
    id: u64,
    /// The number of the next chunk.
    number: u64,
    chunk_bytes: usize,
    ended: bool,
}

impl std::fmt::Debug for Export {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Export").field("id", &self.id).field("number", &self.number).finish_non_exhaustive()
    }
}

impl Export {
    /// Begins with the current state of `engine`. `id` identifies the snapshot; the receiver checks it.
    pub fn begin<E: Engine + ?Sized>(engine: &E, id: u64, spans: Spans) -> Export {
        let view = engine.freeze(Caching::Pass);
        Export { walk: Walk::new(view, spans), id, number: 0, chunk_bytes: CHUNK_BYTES, ended: false }
    }

    /// Changes the maximum bytes of records per chunk from [`CHUNK_BYTES`]; a single larger record is still allowed.
    pub fn set_chunk_bytes(&mut self, bytes: usize) {
        self.chunk_bytes = bytes;
    }

    /// Leaves out the other spans. It has no effect once the first chunk has named them.
    pub fn retain_spans(&mut self, is_wanted: impl Fn(&Range<Bytes>) -> bool) {
        if self.number == 0
            && let Ok(spans) = Spans::new(self.walk.spans.iter().filter(|span| is_wanted(span)).cloned().collect())
        {
            self.walk.spans = spans;
        }
    }

    /// The frozen state, to read what must be sent with it, such as the applied position.
    #[must_use]
    pub fn reader(&self) -> &(dyn Reader + Send + Sync) {
        self.walk.reader.as_ref()
    }

    /// The next chunk; none after the last one. Reads from the disk.
    ///
    /// # Errors
    /// The errors of [`Reader::scan`]; the snapshot cannot be completed then.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, EngineError> {
        if self.ended {
            return Ok(None);
        }
        let chunk = match self.number {
            0 => Builder::spans(&self.walk.spans, self.id),
            number => self.records_or_end(number)?,
        };
        self.number += 1;
        Ok(Some(chunk))
    }

    fn records_or_end(&mut self, number: u64) -> Result<Bytes, EngineError> {
        let mut builder = Builder::with_capacity(self.chunk_bytes);
        let bytes_max = self.chunk_bytes;
        self.walk.step(|key, value| {
            let fits = builder.fits(key, value, bytes_max);
            if fits {
                builder.push(key, value);
            }
            fits
        })?;
        if !builder.is_empty() {
            return Ok(builder.records(self.id, number));
        }
        self.ended = true;
        Ok(Builder::end(self.id, number, self.walk.sum))
    }

    /// The sum of the records sent so far.
    #[must_use]
    pub fn sent(&self) -> SpanSum {
        self.walk.sum
    }
}

/// Computes the sum of the records in some spans at one moment, in steps, so that the caller can do other work in
/// between.
pub struct Checksum {
    walk: Box<Walk>,
}

impl std::fmt::Debug for Checksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checksum").field("sum", &self.walk.sum).finish_non_exhaustive()
    }
}

impl Checksum {
    /// Begins with the current state of `engine`.
    pub fn begin<E: Engine + ?Sized>(engine: &E, spans: Spans) -> Checksum {
        Checksum::of(engine.freeze(Caching::Pass), spans)
    }

    /// Begins with the state that `reader` sees, which must not change.
    pub fn of(reader: Box<dyn Reader + Send + Sync>, spans: Spans) -> Checksum {
        Checksum { walk: Walk::new(reader, spans) }
    }

    /// The frozen state, to read the applied position that it belongs to.
    #[must_use]
    pub fn reader(&self) -> &(dyn Reader + Send + Sync) {
        self.walk.reader.as_ref()
    }

    /// Processes about `bytes_max` bytes of records, at least one record. Returns the sum at the end. Reads from the disk.
    ///
    /// # Errors
    /// The errors of [`Reader::scan`].
    pub fn step(&mut self, bytes_max: usize) -> Result<Option<SpanSum>, EngineError> {
        let mut bytes = 0_usize;
        let done = self.walk.step(|key, value| {
            let take = bytes == 0 || bytes < bytes_max;
            bytes += (key.len() + value.len()).max(1);
            take
        })?;
        Ok(done.then_some(self.walk.sum))
    }
}

/// Computes the sum of the records in `spans` at once. Blocks until all are read.
///
/// # Errors
/// The errors of [`Reader::scan`].
pub fn checksum<E: Engine + ?Sized>(engine: &E, spans: &Spans) -> Result<SpanSum, EngineError> {
    let mut checksum = Checksum::begin(engine, spans.clone());
    loop {
        if let Some(sum) = checksum.step(8 * CHUNK_BYTES)? {
            return Ok(sum);
        }
    }
}
