//! The k most frequent items, by HeavyKeeper (Gong and others, 2018), with Redis's hashes and its order of equal counts.
//!
//! This [sketch](super::sketch) always has a generation. Integers in its array are little-endian, as Redis has those of the buckets.
//!
//! ```text
//! header           k (u32) | width (u32) | depth (u32) | ids in use (u32) | decay (f64)
//! array            bucket ... | entry ...           row after row; then a binary heap of k entries, with the lowest count first
//! bucket           fingerprint (u32) | count (u32)
//! entry            fingerprint (u32) | count (u32) | id (u32)           a free entry has the id 0
//! table TopItems   id (u32)  =  item
//! ```

mod commands;
pub(super) mod descriptor;
pub(crate) mod handlers;
mod heap;

use bytes::{Buf, Bytes};
use dstore_rdb::TopKHeader;
use dstore_storage::layout::head::Kind;

use self::heap::{ENTRY_BYTES, Heap};
use crate::eval::draws;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::types::murmur::murmur32;
use crate::types::sketch::rows::Rows;
use crate::types::sketch::{Batch, StoredSketch, check_restorable};

const FINGERPRINT_SEED: u32 = 1919;
const BUCKET_BYTES: u64 = 8;
/// The bytes of an entry in a DUMP payload, with the shortest item.
const DUMPED_ENTRY_BYTES: u64 = 27;
/// What the meter charges for finding a bucket, besides its page and the item's bytes; and for one step of its decay.
const BUCKET_COST: usize = 32;

/// A top-k sketch, with the changes of a command.
struct TopK<'a> {
    sketch: StoredSketch<'a>,
    header: TopKHeader,
    heap: Heap,
}

/// The count of the item that has taken a place in a row.
#[derive(Clone, Copy)]
struct Bucket {
    fingerprint: u32,
    count: u32,
}

impl Bucket {
    fn decode(bytes: [u8; BUCKET_BYTES as usize]) -> Bucket {
        let word = u64::from_le_bytes(bytes);
        Bucket { fingerprint: word as u32, count: (word >> 32) as u32 }
    }

    fn encode(self) -> [u8; BUCKET_BYTES as usize] {
        (u64::from(self.count) << 32 | u64::from(self.fingerprint)).to_le_bytes()
    }

    /// Counts `arrivals` of an item. Each may lower the count of another item, and the one that lowers it to zero takes the bucket.
    fn count(
        &mut self,
        evaluation: &mut Evaluation<'_>,
        decay: f64,
        fingerprint: u32,
        mut arrivals: u32,
    ) -> Result<(), Stop> {
        while self.count > 0 && self.fingerprint != fingerprint {
            evaluation.spend(BUCKET_COST)?;
            let misses = failures_before_success(evaluation, decay.powf(self.count.into()));
            if misses >= arrivals {
                return Ok(());
            }
            self.count -= 1;
            arrivals -= misses + u32::from(self.count > 0);
        }
        *self = Bucket { fingerprint, count: self.count.saturating_add(arrivals) };
        Ok(())
    }
}

/// Draws from the geometric distribution, so that a large increment does not need a draw for each arrival.
fn failures_before_success(evaluation: &mut Evaluation<'_>, probability: f64) -> u32 {
    const STEPS: u64 = 1 << 53;
    // From above 0 to below 1, so that its logarithm is negative.
    let uniform = (1 + draws::below(evaluation, STEPS - 1)) as f64 / STEPS as f64;
    (uniform.ln() / (-probability).ln_1p()) as u32
}

impl<'a> TopK<'a> {
    fn existing(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<TopK<'a>, Stop> {
        let sketch = StoredSketch::existing(evaluation, Kind::TopK, key, "TopK: key does not exist")?;
        let mut fields = &sketch.header[..];
        let ([Ok(k @ 1..), Ok(width @ 1..), Ok(depth), Ok(ids)], Ok(decay)) =
            ([(); 4].map(|()| fields.try_get_u32()), fields.try_get_f64())
        else {
            return Err(sketch.corrupt());
        };
        let header = TopKHeader { k, width, depth, decay };
        Ok(TopK { sketch, header, heap: Heap::new(header.bucket_bytes(), ids) })
    }

    /// A sketch that has counted nothing.
    fn new(evaluation: &mut Evaluation<'a>, slot: Slot, header: TopKHeader) -> Result<TopK<'a>, Stop> {
        let (bucket_bytes, k) = (header.bucket_bytes(), u64::from(header.k));
        check_restorable(evaluation, bucket_bytes.saturating_add(k * DUMPED_ENTRY_BYTES))?;
        let mut sketch = StoredSketch::new(evaluation, Kind::TopK, slot, bucket_bytes + k * ENTRY_BYTES as u64)?;
        sketch.begin_generation(evaluation)?;
        Ok(TopK { sketch, header, heap: Heap::new(bucket_bytes, 0) })
    }

    /// The offset of an item's bucket in a row.
    fn offset(&self, item: &[u8], row: u32) -> Result<u64, Stop> {
        self.sketch.array.spend(BUCKET_COST + item.len())?;
        let column = murmur32(item, row) % self.header.width;
        Ok((u64::from(row) * u64::from(self.header.width) + u64::from(column)) * BUCKET_BYTES)
    }

    /// Counts an item. Returns the item that it pushes out of the list.
    fn add(&mut self, evaluation: &mut Evaluation<'_>, item: &Bytes, increment: u32) -> Result<Option<Bytes>, Stop> {
        let (fingerprint, decay, mut estimate) = (murmur32(item, FINGERPRINT_SEED), self.header.decay, 0);
        for row in 0..self.header.depth {
            let bucket = self.sketch.array.update(self.offset(item, row)?, |stored| {
                let mut bucket = Bucket::decode(*stored);
                bucket.count(evaluation, decay, fingerprint, increment)?;
                *stored = bucket.encode();
                Ok::<_, Stop>(bucket)
            })??;
            if bucket.fingerprint == fingerprint {
                estimate = estimate.max(bucket.count);
            }
        }
        if estimate < self.heap.lowest_count(&self.sketch)? {
            return Ok(None);
        }
        self.heap.put(&mut self.sketch, item, fingerprint, estimate)
    }

    fn is_listed(&mut self, item: &[u8]) -> Result<bool, Stop> {
        Ok(self.heap.position(&self.sketch, item, murmur32(item, FINGERPRINT_SEED))?.is_some())
    }

    /// The highest count of each item's buckets. As in Redis, those of a listed item count only from the list's lowest count on.
    fn estimates(&mut self, items: &[Bytes]) -> Result<Batch<u32>, Stop> {
        let fingerprints = Batch::from_iter(items.iter().map(|item| murmur32(item, FINGERPRINT_SEED)));
        let mut estimates = Batch::from_elem(0, items.len());
        let mut raise = |at: usize, stored| {
            let bucket = Bucket::decode(stored);
            if bucket.fingerprint == fingerprints[at] {
                estimates[at] = bucket.count.max(estimates[at]);
            }
        };
        let rows = Rows { width: self.header.width.into(), depth: self.header.depth.into() };
        if !rows.visit_whole(&self.sketch.array, items, &mut raise)? {
            for (at, item) in items.iter().enumerate() {
                for row in 0..self.header.depth {
                    raise(at, self.sketch.array.get(self.offset(item, row)?)?);
                }
            }
        }
        for (estimate, item) in estimates.iter_mut().zip(items) {
            if *estimate > 0 && *estimate < self.heap.lowest_count(&self.sketch)? && self.is_listed(item)? {
                *estimate = 0;
            }
        }
        Ok(estimates)
    }

    fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let TopKHeader { k, width, depth, decay } = self.header;
        let integers = [k, width, depth, self.heap.ids()].map(u32::to_be_bytes);
        self.sketch.store(evaluation, &[integers.as_flattened(), &decay.to_be_bytes()].concat())
    }
}
