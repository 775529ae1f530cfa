//! [`Calls`]: call counts and latencies per command, for INFO and LATENCY HISTOGRAM.
//!
//! A command's latency is measured from its arrival to its reply. So it includes the forwarding to the leader and the
//! sync on a majority: what the client experiences. Commands answered without data count as 0. The commands of a MULTI
//! are counted with EXEC, which has the time.

use std::collections::BTreeMap;

use dstore_kv::CallCount;
use dstore_numbers::bucket_of_rank;
use dstore_resp::{COMMAND_COUNT, CommandId, CommandSpec, Reply};

use crate::settings::Config;

/// Buckets per power of two. The percentiles of INFO need finer buckets than `PowerHistogram` has.
const PARTS: usize = 4;
/// Covers 2^40 microseconds, thirteen days.
const BUCKETS: usize = 40 * PARTS;
/// Maximum number of distinct error codes.
const ERRORS_MAX: usize = 128;
/// The statistics of one command.
#[derive(Debug)]
pub(crate) struct Row {
    calls: u64,
    usec: u64,
    rejected: u64,
    failed: u64,
    histogram: [u64; BUCKETS],
}

/// The statistics of all commands.
#[derive(Debug)]
pub(crate) struct Calls {
    rows: Vec<Option<Box<Row>>>,
    errors: BTreeMap<String, u64>,
}

impl Default for Calls {
    fn default() -> Calls {
        let rows = std::iter::repeat_with(|| None).take(COMMAND_COUNT).collect();
        Calls { rows, errors: BTreeMap::new() }
    }
}

impl Calls {
    fn row(&mut self, id: CommandId) -> &mut Row {
        self.rows[id as usize]
            .get_or_insert_with(|| Box::new(Row { calls: 0, usec: 0, rejected: 0, failed: 0, histogram: [0; BUCKETS] }))
    }

    /// Counts answered calls of a command, and how many of them failed. Each took `usec`, which is none if they are not timed.
    pub(crate) fn note_many(&mut self, id: CommandId, usec: Option<u64>, calls: u64, failed: u64) {
        let row = self.row(id);
        row.calls += calls;
        row.failed += failed;
        if let Some(usec) = usec {
            row.usec = row.usec.saturating_add(usec.saturating_mul(calls));
            row.histogram[bucket(usec)] += calls;
        }
    }

    /// Counts an answered command whose time is counted with another command, or not at all.
    pub(crate) fn note_untimed(&mut self, id: CommandId, failed: bool) {
        self.note_many(id, None, 1, failed.into());
    }

    /// Counts a command that scripts have called.
    pub(crate) fn note_called(&mut self, count: &CallCount) {
        let row = self.row(count.id);
        row.calls += count.calls;
        row.failed += count.failed;
        row.rejected += count.rejected;
    }

    /// Counts a command that was refused before it ran.
    pub(crate) fn reject(&mut self, id: CommandId) {
        self.row(id).rejected += 1;
    }

    /// Counts several errors with the same code.
    pub(crate) fn note_errors(&mut self, text: &[u8], more: u64) {
        // Scripts choose codes freely, and INFO shows them.
        let of_name =
            |byte: &u8| if byte.is_ascii_alphanumeric() || b"_-.".contains(byte) { char::from(*byte) } else { '?' };
        let code: String = Reply::error_code(text).iter().map(of_name).collect();
        if let Some(count) = self.errors.get_mut(&code) {
            *count += more;
        } else if self.errors.len() < ERRORS_MAX {
            self.errors.insert(code, more);
        }
    }

    /// The commands that were called.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&'static CommandSpec, &Row)> {
        CommandSpec::all().iter().zip(&self.rows).filter_map(|(spec, row)| Some((spec, row.as_deref()?)))
    }

    pub(crate) fn command_lines(&self) -> Vec<String> {
        let line = |(spec, row): (&CommandSpec, &Row)| {
            let per_call = if row.calls == 0 { 0.0 } else { row.usec as f64 / row.calls as f64 };
            format!(
                "cmdstat_{}:calls={},usec={},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}",
                spec.full_name, row.calls, row.usec, row.rejected, row.failed
            )
        };
        self.rows().map(line).collect()
    }

    pub(crate) fn latency_lines(&self, config: &Config) -> Vec<String> {
        let rows = self.rows().filter(|(_, row)| config.latency_tracking && row.is_timed());
        let line = |(spec, row): (&CommandSpec, &Row)| {
            let figure = |percent: &f64| format!("p{percent}={:.3}", row.percentile(*percent) as f64);
            let figures: Vec<String> = config.percentiles.iter().map(figure).collect();
            format!("latency_percentiles_usec_{}:{}", spec.full_name, figures.join(","))
        };
        rows.map(line).collect()
    }

    pub(crate) fn error_lines(&self) -> Vec<String> {
        self.errors.iter().map(|(code, count)| format!("errorstat_{code}:count={count}")).collect()
    }
}

impl Row {
    pub(crate) fn is_timed(&self) -> bool {
        self.histogram.iter().any(|count| *count > 0)
    }

    /// The latency that `percent` of the calls did not exceed, in microseconds.
    pub(crate) fn percentile(&self, percent: f64) -> u64 {
        let total: u64 = self.histogram.iter().sum();
        let wanted = (total as f64 * percent / 100.0).ceil().max(1.0) as u64;
        bucket_of_rank(&self.histogram, wanted).map_or(0, bucket_end)
    }

    /// The LATENCY HISTOGRAM reply: for each power of two, the number of calls within it.
    pub(crate) fn describe(&self) -> Reply {
        let text = Reply::bulk_static;
        let total: u64 = self.histogram.iter().sum();
        let mut steps = Vec::new();
        let (mut sum, mut limit) = (0, 1);
        for (at, count) in self.histogram.iter().enumerate() {
            while bucket_end(at) > limit {
                limit *= 2;
            }
            sum += count;
            if *count > 0 {
                steps.retain(|(known, _)| *known != Reply::Integer(limit.cast_signed()));
                steps.push((Reply::Integer(limit.cast_signed()), Reply::Integer(sum.cast_signed())));
            }
        }
        Reply::Map(vec![
            (text("calls"), Reply::Integer(total.cast_signed())),
            (text("histogram_usec"), Reply::Map(steps)),
        ])
    }
}

fn bucket(usec: u64) -> usize {
    let usec = usec.max(1);
    let power = usec.ilog2() as usize;
    let part = ((u128::from(usec) * PARTS as u128) >> power) as usize - PARTS;
    (power * PARTS + part).min(BUCKETS - 1)
}

/// The upper bound of a bucket.
fn bucket_end(at: usize) -> u64 {
    let (power, part) = (at / PARTS, (at % PARTS) as u128);
    let end = ((1_u128 << power) * (PARTS as u128 + part + 1)).div_ceil(PARTS as u128) - 1;
    u64::try_from(end).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_time_falls_into_a_bucket_that_holds_it() {
        let mut last = 0;
        for usec in (1..5000).chain([1 << 20, (1 << 20) + 1, 1 << 39]) {
            let at = bucket(usec);
            assert!(at >= last && bucket_end(at) >= usec, "{usec} in {at}, which ends at {}", bucket_end(at));
            assert!(usec < 8 || bucket_end(at) <= usec + usec / 3, "{usec} in a bucket up to {}", bucket_end(at));
            last = at;
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_and_the_histogram_follow_from_the_calls() {
        let mut calls = Calls::default();
        for usec in [1, 2, 3, 100, 1000] {
            calls.note_many(CommandId::Get, Some(usec), 1, 0);
        }
        calls.note_untimed(CommandId::Get, true);
        let (_, row) = calls.rows().next().unwrap();
        assert_eq!((row.calls, row.failed, row.usec), (6, 1, 1106));
        assert!((100..128).contains(&row.percentile(80.0)), "{}", row.percentile(80.0));
        assert!((1000..1280).contains(&row.percentile(100.0)));
        let Reply::Map(fields) = row.describe() else { panic!("no map") };
        assert_eq!(fields[0].1, Reply::Integer(5));
        let step = |limit, count| (Reply::Integer(limit), Reply::Integer(count));
        assert_eq!(fields[1].1, Reply::Map(vec![step(1, 1), step(2, 2), step(4, 3), step(128, 4), step(1024, 5)]));
    }
}
