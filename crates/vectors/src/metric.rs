//! [`Metric`]: the distance functions for vectors.

/// A distance, as Redis's search defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine. NaN if a vector is zero.
    Cosine,
}

impl Metric {
    /// All metrics.
    pub const ALL: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

    /// The metric's name in FT.CREATE.
    pub fn name(self) -> &'static str {
        match self {
            Metric::L2 => "L2",
            Metric::InnerProduct => "IP",
            Metric::Cosine => "COSINE",
        }
    }

    /// The coefficients `base` and `factor` of the distance estimate for a residual (vector minus centroid). `squares` is the residual's squared
    /// norm. `with_residual` and `with_centroid` are the dot products of the quantized residual with the exact one and with the centroid.
    #[inline(always)]
    pub(crate) fn distance_coefficients(self, squares: f32, with_residual: f32, with_centroid: f32) -> [f32; 2] {
        let factor = squares / with_residual.max(f32::MIN_POSITIVE);
        // The centroid term makes the estimate's error proportional to the query's distance from the centroid, instead
        // of to the query's norm.
        let base = squares / 2.0 + factor * with_centroid;
        match self {
            Metric::L2 => [2.0 * base, 2.0 * factor],
            Metric::Cosine => [base, factor],
            Metric::InnerProduct => [0.0, factor],
        }
    }
}
