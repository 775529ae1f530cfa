//! [`Histogram`]: latencies, with a precision of 1 %, in constant memory.

use std::time::Duration;

/// The histogram's precision, in significant decimal digits. Two digits give 128 buckets for each power of two.
const SIGNIFICANT_DIGITS: u8 = 2;

/// An HDR histogram of durations.
#[derive(Clone, Debug)]
pub struct Histogram {
    nanos: hdrhistogram::Histogram<u64>,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { nanos: hdrhistogram::Histogram::new(SIGNIFICANT_DIGITS).expect("at most five digits") }
    }
}

impl Histogram {
    /// Adds a duration, `times` times.
    pub fn add(&mut self, duration: Duration, times: u64) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.record_n(nanos, times).expect("the histogram grows as needed");
    }

    /// Adds all durations of another histogram.
    pub fn merge(&mut self, other: &Histogram) {
        self.nanos.add(&other.nanos).expect("the histogram grows as needed");
    }

    /// The number of durations.
    pub fn sample_count(&self) -> u64 {
        self.nanos.len()
    }

    /// The duration at a quantile (0.5: the median), in milliseconds; 0 if the histogram is empty.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.nanos.value_at_quantile(quantile) as f64 / 1e6
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_duration_lies_in_its_bucket_and_close_to_its_end() {
        let histogram = Histogram::default();
        let mut last = 0;
        for ns in (0..100_000).chain((100_000..50_000_000_000).step_by(99_999_989)) {
            let upper = histogram.nanos.highest_equivalent(ns);
            assert!(upper >= last && ns <= upper && upper - ns <= ns / 128, "{ns}: {upper}");
            last = upper;
        }
    }

    #[test]
    fn a_quantile_is_the_end_of_its_bucket() {
        let mut histogram = Histogram::default();
        histogram.add(Duration::from_millis(1), 3);
        assert_eq!(histogram.quantile_ms(0.5), 1.003_519);
    }

    #[test]
    fn parts_are_found() {
        let mut histogram = Histogram::default();
        (1..=100).for_each(|ms| histogram.add(Duration::from_millis(ms), 1));
        assert!((histogram.quantile_ms(0.5) - 50.0).abs() < 0.5 && (histogram.quantile_ms(0.99) - 99.0).abs() < 1.0);
        assert_eq!((Histogram::default().quantile_ms(0.5), histogram.sample_count()), (0.0, 100));
        let mut both = Histogram::default();
        both.add(Duration::from_millis(200), 100);
        both.merge(&histogram);
        assert!(
            (both.quantile_ms(0.5) - 100.0).abs() < 1.0
                && (both.quantile_ms(1.0) - 200.0).abs() < 2.0
                && both.sample_count() == 200
        );
    }
}
