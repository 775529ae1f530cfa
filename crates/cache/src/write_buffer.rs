//! [`WriteBuffer`]: applied operations that the engine does not have yet.
//!
//! Operations enter the *active* layer. When that is full, the buffer *rotates*: the layer becomes the *outgoing* one, and another thread
//! writes it back as one batch, sorted by key, with one operation per key however often it was written. That is much cheaper for the
//! engine than random writes.
//!
//! While the engine asks for a lower rate, batches are small, and a pause follows each. So writers wait often, but never for long.
//!
//! Invariant: for any key, active is newer than outgoing, and outgoing is newer than or equal to the engine.

mod layer;
mod merged;

use std::hint::black_box;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_storage::{EngineError, WriteOp};
use smallvec::SmallVec;

use self::layer::{Buffered, Layer};
pub(crate) use self::merged::Layers;
use crate::key_hasher::KeyHasher;
use crate::record_cache::{Record, RecordCache, bypasses_cache, load_lines};

/// Operations are written back after so long, however often they are replaced.
pub(crate) const STAYS_SECONDS_MAX: usize = 10;

/// At a limited rate, batches are sized for so many pauses a second. A larger batch, such as one long value, gets a longer pause.
const PACED_BATCHES_PER_SECOND: u64 = 20;
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The processor loads so many operations together, with what they replace. Many more would push each other out of its caches.
const PRELOADED_OPS: usize = 32;

/// Fewer operations are not preloaded: they are one write and the applied position.
const PRELOADED_OPS_MIN: usize = 3;

/// How much the write buffer takes. The batch that is being written back may hold as much again.
#[derive(Clone, Copy, Debug)]
pub struct WriteBufferLimits {
    /// Number of records; 0: nothing is buffered.
    pub records: usize,
    /// Bytes of their keys and values.
    pub bytes: usize,
    /// The same, including records that were replaced since. The log has to keep all of them.
    pub written_bytes: usize,
}

/// See the [module](self). Scans and frozen views share its layers; a change copies a shared layer first.
pub(crate) struct WriteBuffer {
    limits: WriteBufferLimits,
    hasher: KeyHasher,
    active: Arc<Layer>,
    /// How long `active` has stayed.
    seconds: usize,
    outgoing: Arc<Layer>,
    /// The size of a batch while the rate is limited; otherwise `usize::MAX`.
    pub(crate) paced_bytes_max: usize,
    /// The time that must pass before the next write-back.
    pause: Duration,
}

impl WriteBuffer {
    /// `hasher` must be that of the record cache.
    pub(crate) fn new(limits: WriteBufferLimits, hasher: KeyHasher) -> WriteBuffer {
        WriteBuffer {
            limits,
            active: Layer::new(&hasher).into(),
            seconds: 0,
            outgoing: Layer::new(&hasher).into(),
            hasher,
            paced_bytes_max: usize::MAX,
            pause: Duration::ZERO,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.outgoing.is_empty()
    }

    /// The newest operation on a key.
    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Buffered> {
        self.active.get(key).or_else(|| self.outgoing.get(key))
    }

    pub(crate) fn has_any_in(&self, span: &Range<&[u8]>) -> bool {
        self.active.has_any_in(span) || self.outgoing.has_any_in(span)
    }

    /// The operations as they are now.
    pub(crate) fn layers(&self) -> Layers {
        Layers::new([&self.active, &self.outgoing])
    }

    /// See [`Cached::make_room`](crate::Cached::make_room).
    #[inline]
    pub(crate) fn make_room(&mut self, records: usize, bytes: usize) -> Result<bool, EngineError> {
        let WriteBuffer { active, limits, .. } = self;
        if !active.is_empty()
            && (active.len() + records > limits.records
                || active.bytes() + bytes > limits.bytes.min(self.paced_bytes_max))
        {
            self.check_written_back()?;
            self.maybe_rotate();
        }
        Ok(self.limits.records > 0)
    }

    /// Adds puts and deletes, and notes them in the cache.
    pub(crate) fn add<'a>(&mut self, mut ops: impl Iterator<Item = &'a WriteOp>, cache: &mut RecordCache) {
        let (active, limits) = (Arc::make_mut(&mut self.active), self.limits);
        let (mut group, mut is_full) = (SmallVec::<[HashedOp<'_>; PRELOADED_OPS]>::new(), false);
        loop {
            for op in ops.by_ref().take(PRELOADED_OPS) {
                let (key, value) = match op {
                    WriteOp::Put { key, value } => (key, Some(value)),
                    WriteOp::Delete { key } => (key, None),
                    WriteOp::DeleteRange { .. } => panic!("a range deletion cannot be buffered"),
                };
                group.push(HashedOp { key, value, hash: self.hasher.hash(key) });
            }
            if group.len() >= PRELOADED_OPS_MIN {
                preload(&group, active, cache);
            }
            for &HashedOp { key, value, hash } in &group {
                // It is written back at once, and copying all of a very long value would stop the loop.
                if let Some(value) = value.filter(|value| active.bytes() + value.len() > limits.bytes) {
                    is_full = true;
                    active.add(hash, Buffered::apart(key, value));
                    cache.update_hashed(hash, Record::elsewhere(key));
                    continue;
                }
                // One copy serves both, and is freed when the key is written again. So a key that is written often takes no more room.
                let record = Record::new(key, value.map(|value| &value[..]));
                active.add(hash, Buffered::sharing(&record));
                cache.update_hashed(hash, record);
            }
            if group.len() < PRELOADED_OPS {
                break;
            }
            group.clear();
        }
        if is_full || active.len() > limits.records || active.written_bytes() > limits.written_bytes {
            self.maybe_rotate();
        }
    }

    /// Called once a second. Rotates, unless the operations are being replaced all the time.
    pub(crate) fn tick(&mut self) {
        let seconds = self.seconds + 1;
        // Each second has replaced as much as there is, on average.
        let is_hot = !self.active.is_empty() && self.active.written_bytes() > self.active.bytes() * (seconds + 1);
        if is_hot && seconds < STAYS_SECONDS_MAX {
            self.seconds = seconds;
        } else {
            self.maybe_rotate();
        }
    }

    /// Rotates, unless the previous batch is not written yet. A later call does it then.
    pub(crate) fn maybe_rotate(&mut self) {
        if self.outgoing.is_empty() {
            // The next batch will be about as large; reserving avoids rehashing.
            let next = Arc::new(self.active.empty_of_same_size());
            (self.outgoing, self.seconds) = (std::mem::replace(&mut self.active, next), 0);
        }
    }

    /// The batch to write back, if there is one.
    #[inline]
    pub(crate) fn outgoing(&self) -> Option<&Arc<Layer>> {
        Some(&self.outgoing).filter(|layer| !layer.is_empty())
    }

    /// The engine has the outgoing batch, and wants at most so many bytes per second from now on.
    pub(crate) fn drop_outgoing(&mut self, rate_max: Option<u64>) {
        let bytes = std::mem::replace(&mut self.outgoing, Layer::new(&self.hasher).into()).bytes() as u64;
        self.paced_bytes_max = rate_max.map_or(usize::MAX, |rate| (rate / PACED_BATCHES_PER_SECOND) as usize);
        self.pause = Duration::from_millis(rate_max.map_or(0, |rate| bytes * 1000 / rate.max(1))).min(PAUSE_MAX);
    }

    pub(crate) fn take_pause(&mut self) -> Duration {
        std::mem::take(&mut self.pause)
    }

    /// Passes all operations to `write`, and drops them if it succeeds.
    pub(crate) fn drain(
        &mut self,
        write: impl FnOnce(Vec<WriteOp>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        self.check_written_back()?;
        write(self.active.ops())?;
        (self.active, self.seconds) = (Layer::new(&self.hasher).into(), 0);
        Ok(())
    }

    /// No write may overtake the outgoing batch.
    fn check_written_back(&self) -> Result<(), EngineError> {
        match self.outgoing() {
            Some(_) => Err(EngineError::Busy("the write buffer is being written back".to_owned())),
            None => Ok(()),
        }
    }
}

/// A put, or without a value a delete, and the hash of its key.
#[derive(Clone, Copy)]
struct HashedOp<'a> {
    key: &'a Bytes,
    value: Option<&'a Bytes>,
    hash: u64,
}

/// Makes the processor load the values of these operations, and the records that they replace.
fn preload(ops: &[HashedOp<'_>], active: &Layer, cache: &RecordCache) {
    black_box(ops.iter().filter_map(|op| op.value).fold(0, |all, value| all ^ load_lines(value)));
    active.preload(ops.iter().map(|op| (&op.key[..], op.hash)));
    cache.preload_replaced(ops.iter().filter(|op| !bypasses_cache(op.key)).map(|op| op.hash));
}
