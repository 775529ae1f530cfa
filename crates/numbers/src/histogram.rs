//! [`PowerHistogram`]: counts values by their order of magnitude.

/// A histogram with buckets by powers of two: bucket `i` counts values in `2^(i-1)..2^i`, bucket 0 the value 0, the
/// last one everything above.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PowerHistogram {
    /// Counts by bucket.
    pub buckets: [u64; 32],
    /// The sum of all values.
    pub sum: u64,
    /// Number of values.
    pub count: u64,
    /// The largest value.
    pub max: u64,
}

impl PowerHistogram {
    /// Counts `value`.
    #[inline]
    pub fn record(&mut self, value: u64) {
        self.record_many(value, 1);
    }

    /// Counts `value` so many times, at least once.
    #[inline]
    pub fn record_many(&mut self, value: u64, count: u64) {
        let bucket = (u64::BITS - value.leading_zeros()) as usize;
        self.buckets[bucket.min(self.buckets.len() - 1)] += count;
        self.sum = self.sum.saturating_add(value.saturating_mul(count));
        self.count += count;
        self.max = self.max.max(value);
    }

    /// Adds the values of another histogram.
    pub fn add(&mut self, other: &PowerHistogram) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(count, more)| *count += more);
        self.sum = self.sum.saturating_add(other.sum);
        self.count += other.count;
        self.max = self.max.max(other.max);
    }

    /// The mean; 0 if there are no values.
    #[must_use]
    pub fn mean(&self) -> u64 {
        self.sum.checked_div(self.count).unwrap_or(0)
    }

    /// An upper bound for the given percentile: the end of its bucket.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> u64 {
        let wanted = (self.count * percent.min(100)).div_ceil(100).max(1);
        bucket_of_rank(&self.buckets, wanted).map_or(self.max, |bucket| ((1_u64 << bucket) - 1).min(self.max))
    }
}

/// The bucket that holds the `rank`-th smallest value, counted from 1, given the count of each bucket. `None` if there are fewer values.
pub fn bucket_of_rank(counts: &[u64], rank: u64) -> Option<usize> {
    let mut seen = 0;
    counts.iter().position(|count| {
        seen += count;
        seen >= rank
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_tells_mean_maximum_and_where_most_values_lie() {
        let mut histogram = PowerHistogram::default();
        assert_eq!((histogram.mean(), histogram.percentile(99)), (0, 0));
        (0..99).for_each(|_| histogram.record(100));
        histogram.record(5000);
        assert_eq!((histogram.mean(), histogram.max, histogram.count), (149, 5000, 100));
        assert_eq!((histogram.percentile(50), histogram.percentile(99), histogram.percentile(100)), (127, 127, 5000));
        histogram.record(u64::MAX);
        assert_eq!(histogram.buckets[31], 1, "the last bucket takes what is beyond");
        histogram.record(0);
        assert_eq!(histogram.buckets[0], 1);
        let mut both = histogram;
        both.add(&histogram);
        assert_eq!((both.count, both.buckets[31], both.max), (204, 2, u64::MAX));
    }

    #[test]
    fn a_rank_skips_empty_buckets() {
        assert_eq!([1, 2, 3, 4].map(|rank| bucket_of_rank(&[0, 2, 0, 1], rank)), [Some(1), Some(1), Some(3), None]);
    }
}
