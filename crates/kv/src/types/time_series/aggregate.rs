//! [`Accumulator`]: what the aggregators compute from the samples of a bucket. [`Bucketing`]: where the buckets lie.
//!
//! Counters and sensors have large values with small differences. So sums carry their rounding errors along (compensated summation), and
//! variances grow by each sample's distance from the mean (the update of Youngs and Cramer). A difference of squares would cancel.

use dstore_rdb::{Aggregator, CompactionRule, PartialAggregate, Sample};

/// The times from `start_ms` to before `end_ms`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) start_ms: u64,
    pub(super) end_ms: u64,
}

impl Bucket {
    pub(super) fn contains(self, time_ms: u64) -> bool {
        (self.start_ms..self.end_ms).contains(&time_ms)
    }
}

/// Buckets of one duration. Both numbers are at most `i64::MAX`, like all times.
#[derive(Clone, Copy)]
pub(super) struct Bucketing {
    pub(super) duration_ms: u64,
    pub(super) alignment_ms: u64,
}

impl Bucketing {
    pub(super) fn of(rule: &CompactionRule) -> Bucketing {
        Bucketing { duration_ms: rule.bucket_ms, alignment_ms: rule.alignment_ms }
    }

    /// The bucket with this time. One that would begin before 0 is shorter.
    pub(super) fn bucket_at(self, time_ms: u64) -> Bucket {
        let distance_ms = time_ms.cast_signed() - self.alignment_ms.cast_signed();
        let offset_ms = distance_ms.rem_euclid(self.duration_ms.cast_signed()).cast_unsigned();
        Bucket { start_ms: time_ms.saturating_sub(offset_ms), end_ms: time_ms + (self.duration_ms - offset_ms) }
    }
}

/// Aggregates samples that come in the order of time, or in the reverse order. Only countnan and countall see those that are NaN.
#[derive(Clone, Copy)]
pub(super) struct Accumulator {
    pub(super) aggregator: Aggregator,
    pub(super) partial: PartialAggregate,
}

impl Accumulator {
    pub(super) fn new(aggregator: Aggregator) -> Accumulator {
        Accumulator { aggregator, partial: PartialAggregate::default() }
    }

    /// The open bucket of a rule.
    pub(super) fn of(rule: &CompactionRule) -> Accumulator {
        Accumulator { aggregator: rule.aggregator, partial: rule.partial }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.partial.count == 0
    }

    pub(super) fn takes(&self, value: f64) -> bool {
        match self.aggregator {
            Aggregator::CountAll => true,
            Aggregator::CountNan => value.is_nan(),
            _ => !value.is_nan(),
        }
    }

    /// Adds a sample. If it is the first, twa begins at `edge_ms`, on the line from the sample `before` the bucket.
    #[inline]
    pub(super) fn add(&mut self, sample: Sample, edge_ms: u64, before: Option<Sample>) {
        if !self.takes(sample.value) {
            return;
        }
        let (partial, value) = (&mut self.partial, sample.value);
        let is_first = partial.count == 0;
        partial.count += 1;
        match self.aggregator {
            Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => {}
            Aggregator::First | Aggregator::Min | Aggregator::Max if is_first => partial.value = value,
            Aggregator::Range if is_first => (partial.value, partial.second) = (value, value),
            Aggregator::First => {}
            Aggregator::Last => partial.value = value,
            Aggregator::Min => partial.value = if value < partial.value { value } else { partial.value },
            Aggregator::Max => partial.value = if value > partial.value { value } else { partial.value },
            Aggregator::Range => {
                (partial.value, partial.second) = (partial.value.max(value), partial.second.min(value))
            }
            Aggregator::Sum => add_to_sum(partial, value),
            Aggregator::Avg => add_to_mean(partial, value),
            Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
                add_to_variance(partial, value)
            }
            Aggregator::Twa => {
                if is_first {
                    let begin = before.map_or(sample, |before| interpolate(before, sample, edge_ms));
                    (partial.begin_ms, partial.last_ms, partial.second) = (begin.time_ms, begin.time_ms, begin.value);
                }
                add_area(partial, sample);
            }
        }
    }

    /// The result. Twa ends at `edge_ms`, on the line to the sample `after` the bucket.
    pub(super) fn finish(&self, edge_ms: u64, after: Option<Sample>) -> f64 {
        let PartialAggregate { count, value, second, rounding_error, .. } = self.partial;
        let count = count as f64;
        let differences =
            || self.partial.squared_differences.unwrap_or_else(|| difference_of_squares(count, value, second));
        let variance = || differences() / (count * count);
        let sample_variance = || if count > 1.0 { differences() / (count * (count - 1.0)) } else { 0.0 };
        match self.aggregator {
            Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => count,
            Aggregator::Sum => value + rounding_error,
            _ if self.is_empty() => f64::NAN,
            Aggregator::First | Aggregator::Last | Aggregator::Min | Aggregator::Max => value,
            Aggregator::Range => value - second,
            Aggregator::Avg if second == 0.0 => {
                let (sum, error) = two_sum(value, rounding_error);
                let mean = sum / count;
                if mean.is_finite() { mean + (mean.mul_add(-count, sum) + error) / count } else { mean }
            }
            Aggregator::Avg => value,
            Aggregator::VarP => variance(),
            Aggregator::VarS => sample_variance(),
            Aggregator::StdP => variance().sqrt(),
            Aggregator::StdS => sample_variance().sqrt(),
            Aggregator::Twa => {
                let mut partial = self.partial;
                if let Some(after) = after {
                    let end = interpolate(Sample { time_ms: partial.last_ms, value: second }, after, edge_ms);
                    add_area(&mut partial, end);
                }
                let duration_ms = partial.last_ms.abs_diff(partial.begin_ms);
                if duration_ms == 0 { second } else { partial.value / duration_ms as f64 }
            }
        }
    }
}

/// The rounded sum of two numbers, and what it lacks of the exact one (Knuth's TwoSum). The latter is 0 after an overflow.
fn two_sum(one: f64, other: f64) -> (f64, f64) {
    let sum = one + other;
    let part = sum - one;
    let error = (one - (sum - part)) + (other - part);
    (sum, if error.is_finite() { error } else { 0.0 })
}

fn add_to_sum(partial: &mut PartialAggregate, value: f64) {
    let (sum, error) = two_sum(partial.value, value);
    partial.value = sum;
    partial.rounding_error += error;
}

/// `partial.count` includes the new value.
fn add_to_mean(partial: &mut PartialAggregate, value: f64) {
    if partial.second == 0.0 && (partial.value + value).is_finite() {
        return add_to_sum(partial, value);
    }
    let count = partial.count as f64;
    let share_of_others = if partial.second == 0.0 { 1.0 / count } else { (count - 1.0) / count };
    partial.value = partial.value * share_of_others + value / count;
    (partial.second, partial.rounding_error) = (1.0, 0.0);
}

/// `partial.count` includes the new value.
fn add_to_variance(partial: &mut PartialAggregate, value: f64) {
    let (others, sum) = ((partial.count - 1) as f64, partial.value);
    partial.squared_differences = Some(if others == 0.0 {
        0.0
    } else {
        let earlier = partial.squared_differences.unwrap_or_else(|| difference_of_squares(others, sum, partial.second));
        // A sum that has overflowed tells only whether the value is as huge as the others.
        let is_alike = sum.is_infinite() && others * value == sum;
        // This is `others` times the distance from their mean. The fused operation does not round the product.
        let distance = if is_alike { 0.0 } else { others.mul_add(value, -sum) - partial.rounding_error };
        ((others + 1.0) * earlier + distance * distance) / others
    });
    add_to_sum(partial, value);
    partial.second += value * value;
}

/// The squared differences of samples of which only the sums are left. It is imprecise if their mean is large.
fn difference_of_squares(count: f64, sum: f64, squares: f64) -> f64 {
    (count * squares - sum * sum).max(0.0)
}

/// Adds the trapezoid up to a sample. The area stays the nearest double, so its rounding error is tiny and a rule stores it in few bits.
fn add_area(partial: &mut PartialAggregate, sample: Sample) {
    add_to_sum(partial, (partial.second + sample.value) * sample.time_ms.abs_diff(partial.last_ms) as f64 / 2.0);
    (partial.value, partial.rounding_error) = two_sum(partial.value, partial.rounding_error);
    (partial.last_ms, partial.second) = (sample.time_ms, sample.value);
}

/// The point at a time on the line between two samples.
pub(super) fn interpolate(from: Sample, to: Sample, time_ms: u64) -> Sample {
    let (part_ms, whole_ms) = (time_ms.abs_diff(from.time_ms) as f64, to.time_ms.abs_diff(from.time_ms) as f64);
    Sample { time_ms, value: from.value + part_ms * (to.value - from.value) / whole_ms }
}

/// Whether a sample has a number. Only those are neighbours of a bucket.
pub(super) fn is_number(sample: Sample) -> bool {
    !sample.value.is_nan()
}
