//! [`Point`]: one moment of a cluster with several ranges.

use std::collections::BTreeMap;

/// Log positions at which all ranges together have each transaction as a whole or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// Its time, in milliseconds since the Unix epoch. It has no write with a later stamp.
    pub at_ms: u64,
    /// The last log entry of each range, by the range's id.
    pub indexes: BTreeMap<u64, u64>,
}

impl Point {
    /// Id and index of each range (u64, little-endian).
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.indexes.iter().flat_map(|(range, index)| [*range, *index]).flat_map(u64::to_le_bytes).collect()
    }

    pub(crate) fn decode(at_ms: u64, stored: &[u8]) -> Option<Point> {
        let (numbers, []) = stored.as_chunks::<8>() else { return None };
        let (pairs, []) = numbers.as_chunks::<2>() else { return None };
        Some(Point { at_ms, indexes: pairs.iter().map(|pair| pair.map(u64::from_le_bytes).into()).collect() })
    }
}
