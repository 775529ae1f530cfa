//! Count-min sketches (Cormode and Muthukrishnan, 2005), with Redis's hashes.
//!
//! The array of this [sketch](super::sketch) has the counters as Redis has them: row after row, each a little-endian `u32`.
//!
//! ```text
//! header   width (u64) | depth (u64) | sum of all increments (u64)
//! ```

mod commands;
pub(super) mod descriptor;
pub(crate) mod handlers;

use bytes::{Buf, Bytes};
use dstore_rdb::CountMinHeader;
use dstore_storage::layout::head::Kind;

use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::types::murmur::murmur32;
use crate::types::sketch::rows::Rows;
use crate::types::sketch::{BATCH_PAGES_MAX, Batch, StoredSketch, check_restorable};

const COUNTER_BYTES: usize = size_of::<u32>();
/// What the meter charges for finding a counter, besides its page and the item's bytes.
const COUNTER_COST: usize = 16;

/// A count-min sketch, with the changes of a command.
struct CountMin<'a> {
    sketch: StoredSketch<'a>,
    header: CountMinHeader,
}

impl<'a> CountMin<'a> {
    fn existing(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<CountMin<'a>, Stop> {
        let sketch = StoredSketch::existing(evaluation, Kind::CountMin, key, "CMS: key does not exist")?;
        let mut fields = &sketch.header[..];
        let (Ok(width @ 1..), Ok(depth), Ok(count)) =
            (fields.try_get_u64(), fields.try_get_u64(), fields.try_get_u64())
        else {
            return Err(sketch.corrupt());
        };
        Ok(CountMin { sketch, header: CountMinHeader { width, depth, count } })
    }

    /// A sketch whose counters are zero.
    fn new(evaluation: &Evaluation<'a>, slot: Slot, header: CountMinHeader) -> Result<CountMin<'a>, Stop> {
        check_restorable(evaluation, header.bytes())?;
        Ok(CountMin { sketch: StoredSketch::new(evaluation, Kind::CountMin, slot, header.bytes())?, header })
    }

    /// The offset of an item's counter in a row.
    fn offset(&self, item: &[u8], row: u64) -> Result<u64, Stop> {
        self.sketch.array.spend(COUNTER_COST + item.len())?;
        let column = u64::from(murmur32(item, row as u32)) % self.header.width;
        Ok((row * self.header.width + column) * COUNTER_BYTES as u64)
    }

    /// The lowest of each item's counters.
    fn estimates(&self, items: &[Bytes]) -> Result<Batch<u32>, Stop> {
        let mut estimates = Batch::from_elem(u32::MAX, items.len());
        let rows = Rows::<COUNTER_BYTES> { width: self.header.width, depth: self.header.depth };
        let lower = |at: usize, counter| estimates[at] = estimates[at].min(u32::from_le_bytes(counter));
        if rows.visit_whole(&self.sketch.array, items, lower)? {
            return Ok(estimates);
        }
        let mut counters = (0..items.len()).flat_map(|at| (0..self.header.depth).map(move |row| (at, row)));
        loop {
            let batch = Batch::from_iter(counters.by_ref().take(BATCH_PAGES_MAX));
            if batch.is_empty() {
                return Ok(estimates);
            }
            let offsets: Result<Batch<u64>, Stop> =
                batch.iter().map(|&(at, row)| self.offset(&items[at], row)).collect();
            for ((at, _), counter) in batch.into_iter().zip(self.sketch.array.get_each(&offsets?)?) {
                estimates[at] = estimates[at].min(u32::from_le_bytes(counter));
            }
        }
    }

    /// Returns the new estimate. Counters stay at their maximum.
    fn add(&mut self, item: &[u8], increment: u64) -> Result<u32, Stop> {
        let mut estimate = u32::MAX;
        for row in 0..self.header.depth {
            self.sketch.array.update(self.offset(item, row)?, |counter| {
                let count = u32::from_le_bytes(*counter).saturating_add(increment.try_into().unwrap_or(u32::MAX));
                *counter = count.to_le_bytes();
                estimate = estimate.min(count);
            })?;
        }
        self.header.count = self.header.count.wrapping_add(increment);
        Ok(estimate)
    }

    fn store(self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        let CountMinHeader { width, depth, count } = self.header;
        self.sketch.store(evaluation, [width, depth, count].map(u64::to_be_bytes).as_flattened())
    }
}
