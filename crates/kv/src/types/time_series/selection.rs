//! [`Selection`]: the samples of a series that a read sees.

use std::cell::Cell;
use std::ops::{ControlFlow, RangeInclusive};

use dstore_rdb::Sample;
use dstore_storage::Direction;

use super::Series;
use super::aggregate::is_number;
use super::buckets::{Aggregation, BucketRows, RowSink};
use super::samples::ALL_TIMES;
use crate::eval::stop::Stop;

/// The retained samples that pass the filters of a read. The neighbours of a read come from it too, so a bucket has the same value wherever
/// the read begins and ends.
pub(super) struct Selection<'s, 'a> {
    pub(super) series: &'s Series<'a>,
    /// The open bucket that LATEST adds. It is later than all samples.
    pub(super) latest: Option<Sample>,
    /// The times of FILTER_BY_TS, in order.
    pub(super) listed_ms: Option<&'s [u64]>,
    pub(super) values: Option<&'s RangeInclusive<f64>>,
}

impl Selection<'_, '_> {
    /// Visits the samples within these times. Returns whether `visit` has broken.
    pub(super) fn visit(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        mut visit: impl FnMut(Sample) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<ControlFlow<()>, Stop> {
        let times = self.series.retained_from_ms().max(*times.start())..=*times.end();
        let flow = Cell::new(ControlFlow::Continue(()));
        let mut filtered = |sample: Sample| {
            if self.values.is_none_or(|values| values.contains(&sample.value)) && flow.get().is_continue() {
                flow.set(visit(sample)?);
            }
            Ok(flow.get())
        };
        let is_listed = |time_ms: u64| self.listed_ms.is_none_or(|listed| listed.binary_search(&time_ms).is_ok());
        let latest = self.latest.filter(|latest| times.contains(&latest.time_ms) && is_listed(latest.time_ms));
        let is_forward = direction == Direction::Forward;
        if let Some(latest) = latest.filter(|_| !is_forward) {
            let _ = filtered(latest)?;
        }
        match self.listed_ms {
            Some(listed) => {
                let listed = &listed[..listed.partition_point(|time_ms| time_ms <= times.end())];
                let listed = &listed[listed.partition_point(|time_ms| time_ms < times.start())..];
                for at in (0..listed.len()).take_while(|_| flow.get().is_continue()) {
                    let time_ms = listed[if is_forward { at } else { listed.len() - 1 - at }];
                    self.series.samples.visit(time_ms..=time_ms, Direction::Forward, &mut filtered)?;
                }
            }
            None => self.series.samples.visit(times, direction, &mut filtered)?,
        }
        if let Some(latest) = latest.filter(|_| is_forward) {
            let _ = filtered(latest)?;
        }
        Ok(flow.get())
    }

    /// Gives `sink` a row for each bucket within these times, which are not empty.
    pub(super) fn aggregate(
        &self,
        aggregation: &Aggregation,
        times: RangeInclusive<u64>,
        direction: Direction,
        sink: &mut RowSink<'_>,
    ) -> Result<(), Stop> {
        let (entry_ms, exit_ms, back) = match direction {
            Direction::Forward => (*times.start(), *times.end(), Direction::Backward),
            Direction::Backward => (*times.end(), *times.start(), Direction::Forward),
        };
        let looks_outside = aggregation.reports_empty || aggregation.needs_neighbours();
        let earlier = if looks_outside { self.beyond(entry_ms, back, |_| true)? } else { None };
        let before = match earlier {
            Some(nan) if !is_number(nan) && aggregation.needs_neighbours() => {
                self.beyond(nan.time_ms, back, is_number)?
            }
            _ => earlier.filter(|earlier| is_number(*earlier)),
        };
        let mut rows = BucketRows::new(aggregation, times, direction, before, earlier.is_some());
        let mut from_ms = entry_ms;
        loop {
            // A scan cannot begin inside another one, so the visit pauses for a look ahead.
            let mut waiting = None;
            let flow = self.visit(from_ms.min(exit_ms)..=from_ms.max(exit_ms), direction, |sample| {
                if rows.must_look_ahead(sample) {
                    waiting = Some(sample.time_ms);
                    return Ok(ControlFlow::Break(()));
                }
                rows.push(sample, sink)
            })?;
            match waiting {
                Some(time_ms) => from_ms = time_ms,
                None if flow.is_break() => return Ok(()),
                None => break,
            }
            rows.look_ahead(self.beyond(from_ms, direction, is_number)?);
        }
        let next = if looks_outside { self.beyond(exit_ms, direction, |_| true)? } else { None };
        if let Some(nan) = next.filter(|next| !is_number(*next) && aggregation.needs_neighbours()) {
            rows.look_ahead(self.beyond(nan.time_ms, direction, is_number)?);
        }
        rows.finish(next, sink)
    }

    /// The nearest sample beyond a time, in this direction, that is `wanted`.
    fn beyond(&self, time_ms: u64, direction: Direction, wanted: fn(Sample) -> bool) -> Result<Option<Sample>, Stop> {
        let times = match (direction, time_ms.checked_sub(1)) {
            (Direction::Forward, _) => time_ms + 1..=*ALL_TIMES.end(),
            (Direction::Backward, Some(to_ms)) => 0..=to_ms,
            (Direction::Backward, None) => return Ok(None),
        };
        let mut found = None;
        let _ = self.visit(times, direction, |sample| {
            found = wanted(sample).then_some(sample);
            Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(found)
    }
}
