//! Finds vectors that are closer together than their 8-bit codes can tell, and [`Centres`] to subtract from them.
//!
//! A code's step is a fixed fraction of its vector's largest element. So vectors that share a large offset get nearly the same code. The
//! code of a *residual*, a vector minus a centre near it, has a step that fits their spread.

use fearless_simd::{Level, dispatch};

use crate::codes::{Code, WideCode, encode, scaled_for_metric};
use crate::metric::Metric;

/// Two vectors are *close* if their distance is at most this many times the usual rounding error of their codes.
const CLOSE_ERRORS_MAX: f64 = 16.0;
/// The same limit for vectors of length 1. Some text embeddings have one large element, which brings their neighbours within ten errors.
/// Their codes still rank them well enough.
const CLOSE_ERRORS_UNIT_MAX: f64 = 3.0;
/// A vector counts as having length 1 if the length of its code differs by less than this.
const UNIT_LENGTH_TOLERANCE: f64 = 0.02;
/// A sample is dense if at least one in this many of its vectors is close to another.
const VECTORS_PER_CLOSE_ONE_MAX: usize = 4;
/// A centre must be close to at least one in this many vectors of the sample, so there are no more centres than this.
const CENTRES_MAX: usize = 16;
/// A centre takes the vectors within this multiple of the distance of close ones, because it may lie at the edge of its cluster.
const CENTRE_REACH_FACTOR: f64 = 2.0;

/// The vectors that are close to one vector.
#[derive(Debug)]
struct Neighbourhood {
    middle: WideCode,
    squared_radius: f64,
}

impl Neighbourhood {
    fn around(code: &[u8]) -> Neighbourhood {
        let mut middle = WideCode::default();
        middle.decode_from(code);
        let is_unit = (middle.norm - 1.0).abs() < UNIT_LENGTH_TOLERANCE;
        let steps = middle.step * if is_unit { CLOSE_ERRORS_UNIT_MAX } else { CLOSE_ERRORS_MAX };
        // Rounding to a step has a variance of a twelfth of its square.
        Neighbourhood { squared_radius: steps * steps * middle.elements.len() as f64 / 12.0, middle }
    }

    /// Whether a vector lies within `factor` times the radius. A code without distance bounds is close to no other.
    fn contains(&self, code: &[u8], factor: f64) -> bool {
        let code = Code::new(code);
        (code.error + self.middle.error).is_finite()
            && dispatch!(Level::new(), simd => self.middle.squared_distance(simd, code))
                <= factor * factor * self.squared_radius
    }
}

/// Whether many vectors of a sample are too close together for their codes. Repeats of a vector do not count. The time is quadratic in the
/// length of `codes`.
pub fn is_denser_than_codes(codes: &[&[u8]]) -> bool {
    let close = codes.iter().filter(|code| {
        let around = Neighbourhood::around(code);
        codes.iter().any(|other| other != *code && around.contains(other, 1.0))
    });
    close.count() * VECTORS_PER_CLOSE_ONE_MAX >= codes.len().max(1)
}

/// A point that is subtracted from the vectors near it.
#[derive(Debug)]
pub struct Centre {
    around: Neighbourhood,
    point: Vec<f64>,
    metric: Metric,
}

impl Centre {
    /// The argument for [`IvfScan::set_centre`](crate::IvfScan::set_centre).
    pub fn point(&self) -> &[f64] {
        &self.point
    }

    /// Appends the code of a vector's residual to `out`. Such codes serve for clustering and lists, but give no distance bounds.
    pub fn encode_residual(&self, numbers: &[f64], out: &mut Vec<u8>) {
        encode(&residual(&scaled_for_metric(numbers, self.metric), &self.point), Metric::L2, out);
    }
}

pub(crate) fn residual(numbers: &[f64], centre: &[f64]) -> Vec<f64> {
    numbers.iter().zip(centre).map(|(number, centre)| number - centre).collect()
}

/// A centre for each large cluster of close vectors.
#[derive(Debug, Default)]
pub struct Centres(Vec<Centre>);

impl Centres {
    /// Chooses centres among the vectors of a sample. The time is quadratic in its length.
    pub fn choose(sample: &[&[f64]], metric: Metric) -> Centres {
        let encoded = |numbers: &[f64]| {
            let mut code = Vec::new();
            encode(numbers, metric, &mut code);
            code
        };
        let mut left = Vec::from_iter(sample.iter().map(|&numbers| (numbers, encoded(numbers))));
        let mut centres = Vec::new();
        loop {
            let counted = left.iter().map(|(numbers, code)| {
                let around = Neighbourhood::around(code);
                (left.iter().filter(|(_, other)| around.contains(other, 1.0)).count(), around, *numbers)
            });
            let best = counted.max_by_key(|(count, ..)| *count);
            let Some((_, around, numbers)) = best.filter(|(count, ..)| count * CENTRES_MAX >= sample.len()) else {
                return Centres(centres);
            };
            left.retain(|(_, code)| !around.contains(code, CENTRE_REACH_FACTOR));
            centres.push(Centre { around, point: scaled_for_metric(numbers, metric), metric });
        }
    }

    /// All centres, in the order of their numbers.
    pub fn all(&self) -> &[Centre] {
        &self.0
    }

    /// The number of the first centre that is near the vector with this code.
    pub fn find(&self, code: &[u8]) -> Option<usize> {
        self.0.iter().position(|centre| centre.around.contains(code, CENTRE_REACH_FACTOR))
    }
}
