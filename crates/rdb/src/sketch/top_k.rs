//! The sketches of the k most frequent items. Packed integers are little-endian.
//!
//! ```text
//! value    k | width | depth | decay | buckets (string) | heap (string) | item (string) ...     an item ends with a zero byte
//! bucket   fingerprint (u32) | count (u32)
//! entry    fingerprint (u32) | length of the item (u32) | unused (u64) | count (u32) | unused (u32)     the heap has k of them
//! ```

use super::{INVALID, narrow};
use crate::error::{ModuleName, RdbError};
use crate::module::{ModuleParts, ModuleWriter};

const ENTRY_BYTES: usize = 24;

/// The parameters of a top-k sketch.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TopKHeader {
    /// The number of items that it lists.
    pub k: u32,
    /// The buckets in a row.
    pub width: u32,
    /// The number of rows.
    pub depth: u32,
    /// Another item lowers a bucket's count with this probability, raised to the power of that count.
    pub decay: f64,
}

impl TopKHeader {
    /// The bytes of all buckets, or the largest number if they are more.
    pub fn bucket_bytes(&self) -> u64 {
        (u64::from(self.width) * u64::from(self.depth)).saturating_mul(8)
    }
}

/// A place in the heap of the most frequent items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopKEntry {
    /// The hash of the item.
    pub fingerprint: u32,
    /// The estimate of its frequency.
    pub count: u32,
    /// None while the place is free.
    pub item: Option<Vec<u8>>,
}

/// A whole top-k sketch.
#[derive(Clone, Debug, PartialEq)]
pub struct TopKValue {
    /// Its parameters.
    pub header: TopKHeader,
    /// Row after row.
    pub buckets: Vec<u8>,
    /// A binary heap of k entries, with the lowest count first.
    pub heap: Vec<TopKEntry>,
}

impl TopKValue {
    pub(super) fn read(parts: &mut ModuleParts<'_>) -> Result<TopKValue, RdbError> {
        let header =
            TopKHeader { k: narrow(parts)?, width: narrow(parts)?, depth: narrow(parts)?, decay: parts.double()? };
        let (buckets, entries) = (parts.string()?, parts.string()?);
        let is_valid = header.decay > 0.0
            && header.decay <= 1.0
            && !buckets.is_empty()
            && buckets.len() as u64 == header.bucket_bytes()
            && !entries.is_empty()
            && entries.len() as u64 == u64::from(header.k) * ENTRY_BYTES as u64;
        if !is_valid {
            return Err(INVALID);
        }
        let mut heap = Vec::new();
        for entry in entries.chunks(ENTRY_BYTES) {
            let words = entry.as_chunks::<4>().0;
            let (fingerprint, count) = (u32::from_le_bytes(words[0]), u32::from_le_bytes(words[4]));
            let mut item = parts.string()?;
            item.pop();
            let is_free = item.is_empty() && fingerprint == 0;
            heap.push(TopKEntry { fingerprint, count, item: (!is_free).then_some(item) });
        }
        Ok(TopKValue { header, buckets, heap })
    }

    pub(super) fn write(&self) -> ModuleWriter {
        let TopKHeader { k, width, depth, decay } = self.header;
        let mut parts = ModuleWriter::new(ModuleName::TOP_K, 0);
        parts.integers([k, width, depth].map(u64::from));
        parts.double(decay);
        parts.string(&self.buckets);
        let words = |entry: &TopKEntry| {
            [entry.fingerprint, entry.item.as_ref().map_or(0, Vec::len) as u32, 0, 0, entry.count, 0]
        };
        parts.string(&Vec::from_iter(self.heap.iter().flat_map(words).flat_map(u32::to_le_bytes)));
        for entry in &self.heap {
            parts.string(&[entry.item.as_deref().unwrap_or_default(), b"\0"].concat());
        }
        parts
    }
}
