//! [`Metric`]: the distance functions for vectors.

/// How the distance between two vectors is measured. The definitions are those of Redis's search.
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

    /// Computes the constant term (`base`) and scale coefficient (`factor`) of a vector's distance estimate. `squares` is the squared norm
    /// of the residual, which is the vector minus its centroid. `with_residual` and `with_centroid` are the quantized residual's dot
    /// products with the exact residual and with the centroid.
    #[inline(always)]
    pub(crate) fn distance_estimate_coefficients(
        self,
        squares: f32,
        with_residual: f32,
        with_centroid: f32,
    ) -> [f32; 2] {
        let factor = squares / with_residual.max(f32::MIN_POSITIVE);
        // Including `with_centroid` makes the estimate's error scale with the query's distance from the centroid, not with the query's
        // norm.
        let base = squares / 2.0 + factor * with_centroid;
        match self {
            Metric::L2 => [2.0 * base, 2.0 * factor],
            Metric::Cosine => [base, factor],
            Metric::InnerProduct => [0.0, factor],
        }
    }
}
