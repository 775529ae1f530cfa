//! [`BucketRows`]: turns the samples of a read into one row for each bucket.

use std::ops::{ControlFlow, RangeInclusive};

use dstore_rdb::{Aggregator, Sample};
use dstore_storage::Direction;
use smallvec::SmallVec;

use super::aggregate::{Accumulator, Bucket, Bucketing, interpolate, is_number};
use crate::eval::stop::Stop;

/// The most aggregators of one read.
pub(super) const AGGREGATORS_MAX: usize = 16;

/// Receives the time and the values of a row.
pub(super) type RowSink<'s> = dyn FnMut(u64, &[f64]) -> Result<ControlFlow<()>, Stop> + 's;

/// The AGGREGATION of a read.
pub(super) struct Aggregation {
    pub(super) aggregators: SmallVec<[Aggregator; AGGREGATORS_MAX]>,
    pub(super) bucketing: Bucketing,
    /// How long after its start a bucket is reported.
    pub(super) reported_after_ms: u64,
    pub(super) reports_empty: bool,
}

impl Aggregation {
    /// Whether a row can depend on the nearest numbers outside its bucket. Last needs them for a bucket that is reported without a number.
    pub(super) fn needs_neighbours(&self) -> bool {
        let has = |aggregator| self.aggregators.contains(&aggregator);
        let reports_without_numbers = self.reports_empty || has(Aggregator::CountNan) || has(Aggregator::CountAll);
        has(Aggregator::Twa) || (has(Aggregator::Last) && reports_without_numbers)
    }
}

/// See the [module](self). *Before* and *after* follow the direction of the read.
pub(super) struct BucketRows<'q> {
    aggregation: &'q Aggregation,
    times: RangeInclusive<u64>,
    direction: Direction,
    accumulators: SmallVec<[Accumulator; 2]>,
    /// The bucket of the last sample. It is empty before the first.
    bucket: Bucket,
    /// Where the read enters that bucket.
    entry_ms: u64,
    /// The last sample that is a number.
    before: Option<Sample>,
    /// The next number behind the present run of NaN, or None within if there is none. It is known only after a look ahead.
    ahead: Option<Option<Sample>>,
    /// Whether the series has a sample before the times of the read. Empty buckets are reported only between samples.
    has_earlier: bool,
}

impl<'q> BucketRows<'q> {
    /// `before` is the last number before the times of the read.
    pub(super) fn new(
        aggregation: &'q Aggregation,
        times: RangeInclusive<u64>,
        direction: Direction,
        before: Option<Sample>,
        has_earlier: bool,
    ) -> BucketRows<'q> {
        let accumulator = |aggregator: &Aggregator| match (*aggregator, direction) {
            (Aggregator::First, Direction::Backward) => Accumulator::new(Aggregator::Last),
            (Aggregator::Last, Direction::Backward) => Accumulator::new(Aggregator::First),
            (aggregator, _) => Accumulator::new(aggregator),
        };
        let accumulators = aggregation.aggregators.iter().map(accumulator).collect();
        let bucket = Bucket::default();
        BucketRows {
            aggregation,
            times,
            direction,
            accumulators,
            bucket,
            entry_ms: 0,
            before,
            ahead: None,
            has_earlier,
        }
    }

    /// Whether a sample must wait for [`BucketRows::look_ahead`]. That is a NaN which closes a bucket that needs the next number.
    #[inline]
    pub(super) fn must_look_ahead(&self, sample: Sample) -> bool {
        !is_number(sample)
            && self.ahead.is_none()
            && !self.bucket.contains(sample.time_ms)
            && self.aggregation.needs_neighbours()
    }

    /// Tells the next number that will come, within the times of the read or after them.
    pub(super) fn look_ahead(&mut self, number: Option<Sample>) {
        self.ahead = Some(number);
    }

    /// Takes the next sample, and reports the buckets that it closes.
    #[inline]
    pub(super) fn push(&mut self, sample: Sample, sink: &mut RowSink<'_>) -> Result<ControlFlow<()>, Stop> {
        if !self.bucket.contains(sample.time_ms) {
            if !self.aggregation.reports_empty && !self.accumulators.iter().any(|it| it.takes(sample.value)) {
                return Ok(ControlFlow::Continue(()));
            }
            if self.close(Some(sample), sink)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            self.open(sample.time_ms);
        }
        for accumulator in &mut self.accumulators {
            accumulator.add(sample, self.entry_ms, self.before);
        }
        if is_number(sample) {
            self.before = Some(sample);
            self.ahead = None;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Reports the last buckets. `next` is the first sample after the times of the read.
    pub(super) fn finish(mut self, next: Option<Sample>, sink: &mut RowSink<'_>) -> Result<(), Stop> {
        self.close(next, sink).map(drop)
    }

    /// Orders two things that are given in the order of time by the direction of the read, or the other way round.
    fn oriented<T>(&self, one: T, other: T) -> (T, T) {
        if self.direction == Direction::Forward { (one, other) } else { (other, one) }
    }

    /// Where the read enters and leaves the bucket.
    fn edges_ms(&self) -> (u64, u64) {
        self.oriented(self.bucket.start_ms.max(*self.times.start()), self.bucket.end_ms.min(*self.times.end()))
    }

    fn open(&mut self, time_ms: u64) {
        self.bucket = self.aggregation.bucketing.bucket_at(time_ms);
        self.entry_ms = self.edges_ms().0;
        for accumulator in &mut self.accumulators {
            *accumulator = Accumulator::new(accumulator.aggregator);
        }
    }

    /// Reports the open bucket, and the empty ones up to the next sample.
    fn close(&mut self, next: Option<Sample>, sink: &mut RowSink<'_>) -> Result<ControlFlow<()>, Stop> {
        let is_open = self.bucket != Bucket::default();
        let has_row = self.aggregation.reports_empty || !self.accumulators.iter().all(Accumulator::is_empty);
        if is_open && has_row && self.report(next, sink)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
        let Some(next) = next.filter(|_| self.aggregation.reports_empty) else { return Ok(ControlFlow::Continue(())) };
        let first_ms = self.has_earlier.then(|| self.oriented(*self.times.start(), *self.times.end()).0);
        let mut time_ms = if is_open { self.time_after_bucket() } else { first_ms };
        while let Some(within_ms) = time_ms.filter(|time_ms| self.times.contains(time_ms)) {
            self.open(within_ms);
            if self.bucket.contains(next.time_ms) && self.times.contains(&next.time_ms) {
                break;
            }
            if self.report(Some(next), sink)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            time_ms = self.time_after_bucket();
        }
        Ok(ControlFlow::Continue(()))
    }

    fn time_after_bucket(&self) -> Option<u64> {
        self.oriented(self.bucket.start_ms.checked_sub(1), Some(self.bucket.end_ms)).1
    }

    fn report(&self, next: Option<Sample>, sink: &mut RowSink<'_>) -> Result<ControlFlow<()>, Stop> {
        let (entry_ms, exit_ms) = self.edges_ms();
        let after = next.filter(|next| is_number(*next)).or(self.ahead.flatten());
        let value = |(accumulator, aggregator): (&Accumulator, &Aggregator)| match aggregator {
            Aggregator::Last if accumulator.is_empty() => {
                self.oriented(self.before, after).0.map_or(f64::NAN, |earlier| earlier.value)
            }
            Aggregator::Twa if accumulator.is_empty() => self.before.zip(after).map_or(f64::NAN, |(before, after)| {
                (interpolate(before, after, entry_ms).value + interpolate(before, after, exit_ms).value) / 2.0
            }),
            _ => accumulator.finish(exit_ms, after),
        };
        let values: SmallVec<[f64; AGGREGATORS_MAX]> =
            self.accumulators.iter().zip(&self.aggregation.aggregators).map(value).collect();
        // The start of the first bucket may be cut off at 0, so the time counts back from the end.
        let before_end_ms = self.aggregation.bucketing.duration_ms - self.aggregation.reported_after_ms;
        sink(self.bucket.end_ms.saturating_sub(before_end_ms).min(i64::MAX as u64), &values)
    }
}
