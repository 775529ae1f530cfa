//! Collects and prints a benchmark's throughput, latency percentiles and errors: once a second, and as a final summary.
//!
//! Memory stays bounded however long the benchmark runs: latencies go into histograms, and distinct errors are limited.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dstore_config::terminal::{aligned, say};
use dstore_load::{Histogram, NULL_REPLY_DESCRIPTION};
use indicatif::HumanCount;

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of distinct error messages. Further ones are counted as "other errors".
const DISTINCT_ERRORS_MAX: usize = 20;
/// Error messages are truncated to this length.
const ERROR_CHARS_MAX: usize = 120;

/// The latencies and errors of a workload over some period.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    latencies: Histogram,
    during: Duration,
    /// The number of occurrences of each error message.
    pub(super) errors: BTreeMap<String, usize>,
}

impl Stats {
    /// Formats the cells of a table row: requests per second, latency percentiles in milliseconds, and the error count.
    fn table_cells(&self) -> [String; 6] {
        let rate = self.latencies.sample_count() as f64 / self.during.as_secs_f64().max(0.001);
        let ms = |part| format_ms(self.latencies.quantile_ms(part));
        let errors = self.errors.values().sum::<usize>() as u64;
        [HumanCount(rate as u64).to_string(), ms(0.5), ms(0.99), ms(0.999), ms(1.0), HumanCount(errors).to_string()]
    }

    fn record_errors(&mut self, error: &str, times: usize) {
        let error = if error == NULL_REPLY_DESCRIPTION { "a key was not there" } else { error };
        let error = error.split(" (os error").next().unwrap_or(error);
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        let is_known = self.errors.contains_key(&error) || self.errors.len() < DISTINCT_ERRORS_MAX;
        *self.errors.entry(if is_known { error } else { "other errors".to_owned() }).or_default() += times;
    }
}

/// Formats a latency in milliseconds with about three digits.
fn format_ms(ms: f64) -> String {
    match ms {
        0.0..10.0 => format!("{ms:.2}"),
        10.0..100.0 => format!("{ms:.1}"),
        _ => format!("{ms:.0}"),
    }
}

/// The statistics of a running workload: for the current second, and in total.
pub(crate) struct LiveStats {
    begun: Instant,
    /// The start of the interval that the next progress line will cover.
    since: Instant,
    second: Stats,
    whole: Stats,
}

impl LiveStats {
    pub(super) fn new(now: Instant) -> LiveStats {
        say(&format_progress_line(
            ["", "requests/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "errors"].map(str::to_owned),
        ));
        LiveStats { begun: now, since: now, second: Stats::default(), whole: Stats::default() }
    }

    pub(super) fn record_reply_latency(&mut self, took: Duration, requests: usize) {
        self.second.latencies.add(took, requests as u64);
    }

    pub(super) fn record_errors(&mut self, error: &str, times: usize) {
        self.second.record_errors(error, times);
    }

    /// Prints the benchmark's next progress line, if a second has passed since the last one.
    pub(super) fn print_if_due(&mut self, now: Instant) {
        if now >= self.since + PROGRESS_INTERVAL {
            self.finish_interval(now);
        }
    }

    /// Ends the current interval: adds its statistics to the total, and prints them unless the interval was very short.
    fn finish_interval(&mut self, now: Instant) {
        let mut second = std::mem::take(&mut self.second);
        second.during = now - self.since;
        self.since = now;
        if second.during >= PROGRESS_INTERVAL / 2 {
            let [rate, p50, p99, p999, max, errors] = second.table_cells();
            let at = format!("{:.0} s", (now - self.begun).as_secs_f64());
            say(&format_progress_line([at, rate, p50, p99, p999, max, errors]));
        }
        self.whole.latencies.merge(&second.latencies);
        second.errors.iter().for_each(|(error, times)| self.whole.record_errors(error, *times));
    }

    pub(super) fn into_total_stats(mut self, now: Instant) -> Stats {
        self.finish_interval(now);
        Stats { during: now - self.begun, ..self.whole }
    }
}

/// Formats a progress line. Columns have fixed widths, since the values of later lines are not known yet.
fn format_progress_line(cells: [String; 7]) -> String {
    let [at, rate, p50, p99, p999, max, errors] = cells;
    format!("{at:>7}{rate:>12}{p50:>9}{p99:>9}{p999:>10}{max:>9}{errors:>9}\n")
}

/// Formats the final table, with one row for each workload, followed by the errors.
pub(super) fn format_results_table(results: &[(&str, Stats)]) -> String {
    if results.is_empty() {
        return String::new();
    }
    let mut rows = vec![["load", "requests/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "errors"].map(str::to_owned)];
    for (name, stats) in results {
        let [rate, p50, p99, p999, max, errors] = stats.table_cells();
        rows.push([(*name).to_owned(), rate, p50, p99, p999, max, errors]);
    }
    let mut text = format!("\n{}", aligned(&rows));
    for (name, stats) in results {
        for (error, times) in &stats.errors {
            text += &format!("{name}: {times} times: {error}\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_told_apart_and_bounded() {
        let mut stats = Stats::default();
        for at in 0..1000 {
            stats.record_errors(&format!("ERR {at} {}", "x".repeat(1000)), 2);
        }
        stats.record_errors(NULL_REPLY_DESCRIPTION, 1);
        stats.record_errors("ERR 0 ", 1);
        assert_eq!(stats.errors.len(), DISTINCT_ERRORS_MAX + 1);
        assert_eq!(stats.errors["other errors"], 2 * 980 + 2);
        assert!(stats.errors.keys().all(|error| error.len() <= ERROR_CHARS_MAX));
    }

    #[test]
    fn the_whole_has_every_second() {
        let now = Instant::now();
        let mut live = LiveStats::new(now);
        live.record_reply_latency(Duration::from_millis(1), 300);
        live.print_if_due(now + Duration::from_secs(1));
        live.record_reply_latency(Duration::from_millis(9), 100);
        live.record_errors("ERR no", 3);
        let stats = live.into_total_stats(now + Duration::from_secs(2));
        assert_eq!(stats.table_cells(), ["200", "1.00", "9.04", "9.04", "9.04", "3"].map(str::to_owned));
        let text = format_results_table(&[("mix", stats)]);
        assert!(text.ends_with("mix: 3 times: ERR no\n"), "{text}");
    }
}
