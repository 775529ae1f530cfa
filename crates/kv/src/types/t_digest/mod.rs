//! T-digests (Dunning and Ertl, 2019), which estimate quantiles.
//!
//! The array of this [sketch](super::sketch) has the merged centroids in order, and then a buffer of unmerged ones. An observation is
//! appended to the buffer. Redis merges the buffer before each estimate. Here a read stores nothing, so it merges a copy, and writes keep
//! the buffer short.
//!
//! ```text
//! header     compression | merged centroids | compressions | merged weight | unmerged weight (u64 each) | min (f64) | max (f64)
//! centroid   mean (f64) | weight (u64)
//! ```

mod centroids;
mod commands;
pub(super) mod descriptor;
pub(crate) mod handlers;

use bytes::Buf;
use dstore_rdb::{Centroid, TDigestValue};
use dstore_storage::layout::head::Kind;

use self::centroids::{Distribution, compress};
use crate::eval::evaluation::Evaluation;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::sketch::StoredSketch;

const CENTROID_BYTES: u64 = 16;
/// A write leaves at most so many centroids unmerged, or half as many as are merged.
const BUFFERED_MAX: u64 = 128;
/// What the meter charges for sorting and merging one centroid.
const CENTROID_COST: usize = 48;

const NOT_FOUND: &str = "ERR T-Digest: key does not exist";

/// A t-digest, with the changes of a command.
struct TDigest<'a> {
    sketch: StoredSketch<'a>,
    header: Header,
}

#[derive(Clone, Copy)]
struct Header {
    compression: u64,
    /// The centroids at the beginning of the array that are merged.
    merged: u64,
    compressions: u64,
    merged_weight: u64,
    unmerged_weight: u64,
    min: f64,
    max: f64,
}

impl Header {
    fn empty(compression: u64) -> Header {
        Header {
            compression,
            merged: 0,
            compressions: 0,
            merged_weight: 0,
            unmerged_weight: 0,
            min: f64::MAX,
            max: f64::MIN,
        }
    }

    fn decode(mut bytes: &[u8]) -> Option<Header> {
        let mut next = || bytes.try_get_u64().ok();
        Some(Header {
            compression: next()?,
            merged: next()?,
            compressions: next()?,
            merged_weight: next()?,
            unmerged_weight: next()?,
            min: f64::from_bits(next()?),
            max: f64::from_bits(next()?),
        })
    }

    fn encode(&self) -> [[u8; 8]; 7] {
        let Header { compression, merged, compressions, merged_weight, unmerged_weight, min, max } = *self;
        [compression, merged, compressions, merged_weight, unmerged_weight, min.to_bits(), max.to_bits()]
            .map(u64::to_be_bytes)
    }

    fn weight(&self) -> u64 {
        self.merged_weight + self.unmerged_weight
    }
}

fn encode(centroids: &[Centroid]) -> Vec<u8> {
    let words = centroids.iter().flat_map(|centroid| [centroid.mean.to_bits(), centroid.weight]);
    words.map(u64::to_be_bytes).collect::<Vec<_>>().into_flattened()
}

impl<'a> TDigest<'a> {
    fn decode(sketch: StoredSketch<'a>) -> Result<TDigest<'a>, Stop> {
        let header = Header::decode(&sketch.header).ok_or_else(|| sketch.corrupt())?;
        Ok(TDigest { sketch, header })
    }

    fn existing(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<TDigest<'a>, Stop> {
        TDigest::decode(StoredSketch::existing(evaluation, Kind::TDigest, key, NOT_FOUND)?)
    }

    /// The centroids, merged or not.
    fn len(&self) -> u64 {
        self.sketch.array.len() / CENTROID_BYTES
    }

    /// All observations as merged centroids.
    fn centroids(&self) -> Result<Vec<Centroid>, Stop> {
        let bytes = self.sketch.array.to_vec(0..self.sketch.array.len())?;
        let decode = |[mean, weight]: &[[u8; 8]; 2]| Centroid {
            mean: f64::from_be_bytes(*mean),
            weight: u64::from_be_bytes(*weight),
        };
        let mut centroids = Vec::from_iter(bytes.as_chunks().0.as_chunks().0.iter().map(decode));
        if self.len() > self.header.merged {
            self.sketch.array.spend(centroids.len() * CENTROID_COST)?;
            compress(&mut centroids, self.header.compression);
        }
        Ok(centroids)
    }

    /// None without observations.
    fn distribution(&self) -> Result<Option<Distribution>, Stop> {
        Ok(Distribution::new(self.centroids()?, self.header.min, self.header.max))
    }

    /// Appends centroids to the buffer. As in Redis, it is merged whenever the digest is at its capacity.
    fn add(&mut self, mut centroids: &[Centroid]) -> Result<(), Stop> {
        let len_max = TDigestValue::capacity(self.header.compression) - 1;
        while !centroids.is_empty() {
            if self.len() >= len_max {
                self.merge_buffer()?;
            }
            let (part, rest) =
                centroids.split_at(centroids.len().min(len_max.saturating_sub(self.len()).max(1) as usize));
            for Centroid { mean, weight } in part {
                self.header.unmerged_weight += weight;
                (self.header.min, self.header.max) = (self.header.min.min(*mean), self.header.max.max(*mean));
                if self.header.weight() > TDigestValue::WEIGHT_MAX {
                    return Err(Stop::own(OwnError::SketchSize, "ERR T-Digest: overflow detected"));
                }
            }
            self.replace_from(self.len(), part)?;
            centroids = rest;
        }
        Ok(())
    }

    /// Replaces the centroids from a position on.
    fn replace_from(&mut self, position: u64, centroids: &[Centroid]) -> Result<(), Stop> {
        self.sketch.array.resize((position + centroids.len() as u64) * CENTROID_BYTES);
        self.sketch.array.write(position * CENTROID_BYTES, &encode(centroids))
    }

    fn merge_buffer(&mut self) -> Result<(), Stop> {
        let centroids = self.centroids()?;
        self.header.compressions = self.header.compressions.saturating_add(1);
        self.set_merged(&centroids)
    }

    /// Replaces all centroids by these merged ones.
    fn set_merged(&mut self, centroids: &[Centroid]) -> Result<(), Stop> {
        self.header.merged = centroids.len() as u64;
        self.header.merged_weight = centroids.iter().map(|centroid| centroid.weight).sum();
        self.header.unmerged_weight = 0;
        self.replace_from(0, centroids)
    }

    fn store(mut self, evaluation: &mut Evaluation<'a>) -> Result<(), Stop> {
        if self.len() - self.header.merged > BUFFERED_MAX.max(self.header.merged / 2) {
            self.merge_buffer()?;
        }
        self.sketch.store(evaluation, self.header.encode().as_flattened())
    }
}
