//! [`Metric`]: what the distance of two vectors is.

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
    /// All of them.
    pub const ALL: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

    /// Its name in FT.CREATE.
    pub fn name(self) -> &'static str {
        match self {
            Metric::L2 => "L2",
            Metric::InnerProduct => "IP",
            Metric::Cosine => "COSINE",
        }
    }

    /// The two numbers of an estimate, for an offset from a centre that was rounded to a few bits. They follow from its squared length, and
    /// from the products of the rounded offset with the true one and with the centre.
    #[inline(always)]
    pub(crate) fn base_and_factor(self, squares: f32, with_offset: f32, with_centre: f32) -> [f32; 2] {
        let factor = squares / with_offset.max(f32::MIN_POSITIVE);
        // With this term, the error grows with the query's distance from the centre, and not with its length.
        let base = squares / 2.0 + factor * with_centre;
        match self {
            Metric::L2 => [2.0 * base, 2.0 * factor],
            Metric::Cosine => [base, factor],
            Metric::InnerProduct => [0.0, factor],
        }
    }
}
