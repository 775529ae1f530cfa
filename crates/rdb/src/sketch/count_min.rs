//! Count-min sketches.
//!
//! ```text
//! width | depth | count | counters (string)
//! ```

use super::INVALID;
use crate::error::{ModuleName, RdbError};
use crate::module::{ModuleParts, ModuleWriter};

/// The dimensions and the total of a count-min sketch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountMinHeader {
    /// The counters in a row.
    pub width: u64,
    /// The number of rows.
    pub depth: u64,
    /// The sum of all increments.
    pub count: u64,
}

impl CountMinHeader {
    /// The bytes of all counters, or the largest number if they are more.
    pub fn bytes(&self) -> u64 {
        self.width.saturating_mul(self.depth).saturating_mul(size_of::<u32>() as u64)
    }
}

/// A whole count-min sketch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CountMinValue {
    /// Its dimensions and its total.
    pub header: CountMinHeader,
    /// Row after row, each counter a little-endian `u32`.
    pub counters: Vec<u8>,
}

impl CountMinValue {
    pub(super) fn read(parts: &mut ModuleParts<'_>) -> Result<CountMinValue, RdbError> {
        let header = CountMinHeader { width: parts.integer()?, depth: parts.integer()?, count: parts.integer()? };
        let counters = parts.string()?;
        let is_valid = !counters.is_empty() && counters.len() as u64 == header.bytes();
        is_valid.then_some(CountMinValue { header, counters }).ok_or(INVALID)
    }

    pub(super) fn write(&self) -> ModuleWriter {
        let mut parts = ModuleWriter::new(ModuleName::COUNT_MIN, 0);
        parts.integers([self.header.width, self.header.depth, self.header.count]);
        parts.string(&self.counters);
        parts
    }
}
