//! T-digests. Redis merges its buffer before it saves one, and saves only merged centroids.
//!
//! ```text
//! compression | min | max | capacity | merged | unmerged | compressions | merged weight | unmerged weight | mean ... | weight ...
//! ```
//!
//! The four counts from the capacity on are integers. All other parts are doubles.

use super::INVALID;
use crate::error::{ModuleName, RdbError};
use crate::module::{ModuleParts, ModuleWriter};

/// Neighbouring observations, which are known only by their mean and their number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Centroid {
    /// Their mean. It is finite.
    pub mean: f64,
    /// Their number.
    pub weight: u64,
}

/// A whole t-digest.
#[derive(Clone, Debug, PartialEq)]
pub struct TDigestValue {
    /// The higher it is, the more centroids are kept.
    pub compression: u64,
    /// The lowest observation, or `f64::MAX` without any.
    pub min: f64,
    /// The highest observation, or `f64::MIN` without any.
    pub max: f64,
    /// How often centroids were merged.
    pub compressions: u64,
    /// Ordered by their means.
    pub centroids: Vec<Centroid>,
}

impl TDigestValue {
    /// The highest compression. Its centroids take up to 10 MB.
    pub const COMPRESSION_MAX: u64 = 100_000;

    /// The most observations. A double holds no larger weight exactly.
    pub const WEIGHT_MAX: u64 = 1 << 53;

    /// The centroids for which Redis has room at this compression, its buffer included.
    pub fn capacity(compression: u64) -> u64 {
        6 * compression + 10
    }

    pub(super) fn read(parts: &mut ModuleParts<'_>) -> Result<TDigestValue, RdbError> {
        let compression = whole(parts.double()?, Self::COMPRESSION_MAX)?;
        let (min, max, _capacity) = (parts.double()?, parts.double()?, parts.integer()?);
        let (merged, unmerged, compressions) = (parts.integer()?, parts.integer()?, parts.integer()?);
        let _weights = (parts.double()?, parts.double()?);
        if merged >= Self::capacity(compression) || !min.is_finite() || !max.is_finite() {
            return Err(INVALID);
        }
        let means = (0..merged).map(|_| parts.double()).collect::<Result<Vec<_>, _>>()?;
        let (mut centroids, mut room) = (Vec::new(), Self::WEIGHT_MAX);
        for mean in means {
            let weight = whole(parts.double()?, room)?;
            room -= weight;
            centroids.push(Centroid { mean, weight });
        }
        // Redis leaves a single observation in its buffer, which it does not save.
        if (merged, unmerged) == (0, 1) {
            centroids.push(Centroid { mean: min, weight: 1 });
        }
        let (min, max) = if centroids.is_empty() { (f64::MAX, f64::MIN) } else { (min, max) };
        centroids.sort_by(|one, other| one.mean.total_cmp(&other.mean));
        let is_valid =
            centroids.iter().all(|centroid| centroid.mean.is_finite()) && (centroids.is_empty() || min <= max);
        is_valid.then_some(TDigestValue { compression, min, max, compressions, centroids }).ok_or(INVALID)
    }

    pub(super) fn write(&self) -> ModuleWriter {
        let mut parts = ModuleWriter::new(ModuleName::T_DIGEST, 0);
        for double in [self.compression as f64, self.min, self.max] {
            parts.double(double);
        }
        parts.integers([Self::capacity(self.compression), self.centroids.len() as u64, 0, self.compressions]);
        let means = self.centroids.iter().map(|centroid| centroid.mean);
        let weights = self.centroids.iter().map(|centroid| centroid.weight as f64);
        let total = weights.clone().fold(0.0, |total, weight| total + weight);
        for double in [total, 0.0].into_iter().chain(means).chain(weights) {
            parts.double(double);
        }
        parts
    }
}

/// The integer from 1 to `max` that a double holds.
fn whole(double: f64, max: u64) -> Result<u64, RdbError> {
    Some(double as u64).filter(|integer| *integer as f64 == double && (1..=max).contains(integer)).ok_or(INVALID)
}
