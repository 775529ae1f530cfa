//! What a load came to: percentiles once a second while it runs, and at its end.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dstore_config::terminal::{aligned, say};
use dstore_load::{Histogram, NOTHING};
use indicatif::HumanCount;

/// Interval of the lines.
const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// Different errors that are told apart.
const ERRORS_MAX: usize = 20;
/// Characters of an error that are kept.
const ERROR_CHARS_MAX: usize = 120;

/// The result of a load.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    latencies: Histogram,
    during: Duration,
    /// How often each error came.
    pub(super) errors: BTreeMap<String, usize>,
}

impl Figures {
    /// Requests per second, percentiles in milliseconds, and errors.
    fn cells(&self) -> [String; 6] {
        let rate = self.latencies.total() as f64 / self.during.as_secs_f64().max(0.001);
        let ms = |part| shown_ms(self.latencies.at(part));
        let errors = self.errors.values().sum::<usize>() as u64;
        [HumanCount(rate as u64).to_string(), ms(0.5), ms(0.99), ms(0.999), ms(1.0), HumanCount(errors).to_string()]
    }

    fn add(&mut self, error: &str, times: usize) {
        let error = if error == NOTHING { "a key was not there" } else { error };
        let error = error.split(" (os error").next().unwrap_or(error);
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        let is_known = self.errors.contains_key(&error) || self.errors.len() < ERRORS_MAX;
        *self.errors.entry(if is_known { error } else { "other errors".to_owned() }).or_default() += times;
    }
}

/// Three digits are enough.
fn shown_ms(ms: f64) -> String {
    match ms {
        0.0..10.0 => format!("{ms:.2}"),
        10.0..100.0 => format!("{ms:.1}"),
        _ => format!("{ms:.0}"),
    }
}

/// The figures of the second that runs, and those of the seconds before.
pub(crate) struct Live {
    begun: Instant,
    /// When the current second began.
    since: Instant,
    second: Figures,
    whole: Figures,
}

impl Live {
    pub(super) fn new(now: Instant) -> Live {
        say(&line(["", "requests/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "errors"].map(str::to_owned)));
        Live { begun: now, since: now, second: Figures::default(), whole: Figures::default() }
    }

    pub(super) fn answered(&mut self, took: Duration, requests: usize) {
        self.second.latencies.add(took, requests as u64);
    }

    pub(super) fn failed(&mut self, error: &str, times: usize) {
        self.second.add(error, times);
    }

    /// Prints a line if a second has passed.
    pub(super) fn look(&mut self, now: Instant) {
        if now >= self.since + LINE_INTERVAL {
            self.turn(now);
        }
    }

    /// Prints the current second, unless it has just begun, and adds it to the whole.
    fn turn(&mut self, now: Instant) {
        let mut second = std::mem::take(&mut self.second);
        second.during = now - self.since;
        self.since = now;
        if second.during >= LINE_INTERVAL / 2 {
            let [rate, p50, p99, p999, max, errors] = second.cells();
            let at = format!("{:.0} s", (now - self.begun).as_secs_f64());
            say(&line([at, rate, p50, p99, p999, max, errors]));
        }
        self.whole.latencies.merge(&second.latencies);
        second.errors.iter().for_each(|(error, times)| self.whole.add(error, *times));
    }

    pub(super) fn end(mut self, now: Instant) -> Figures {
        self.turn(now);
        Figures { during: now - self.begun, ..self.whole }
    }
}

/// A line of the running table. Its columns have fixed widths, since later lines are not known.
fn line(cells: [String; 7]) -> String {
    let [at, rate, p50, p99, p999, max, errors] = cells;
    format!("{at:>7}{rate:>12}{p50:>9}{p99:>9}{p999:>10}{max:>9}{errors:>9}\n")
}

/// The table of all loads, each with its name, and the errors.
pub(super) fn summary(results: &[(&str, Figures)]) -> String {
    if results.is_empty() {
        return String::new();
    }
    let mut rows = vec![["load", "requests/s", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "errors"].map(str::to_owned)];
    for (name, figures) in results {
        let [rate, p50, p99, p999, max, errors] = figures.cells();
        rows.push([(*name).to_owned(), rate, p50, p99, p999, max, errors]);
    }
    let mut text = format!("\n{}", aligned(&rows));
    for (name, figures) in results {
        for (error, times) in &figures.errors {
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
        let mut figures = Figures::default();
        for at in 0..1000 {
            figures.add(&format!("ERR {at} {}", "x".repeat(1000)), 2);
        }
        figures.add(NOTHING, 1);
        figures.add("ERR 0 ", 1);
        assert_eq!(figures.errors.len(), ERRORS_MAX + 1);
        assert_eq!(figures.errors["other errors"], 2 * 980 + 2);
        assert!(figures.errors.keys().all(|error| error.len() <= ERROR_CHARS_MAX));
    }

    #[test]
    fn the_whole_has_every_second() {
        let now = Instant::now();
        let mut live = Live::new(now);
        live.answered(Duration::from_millis(1), 300);
        live.look(now + Duration::from_secs(1));
        live.answered(Duration::from_millis(9), 100);
        live.failed("ERR no", 3);
        let figures = live.end(now + Duration::from_secs(2));
        assert_eq!(figures.cells(), ["200", "1.00", "9.04", "9.04", "9.04", "3"].map(str::to_owned));
        let text = summary(&[("mix", figures)]);
        assert!(text.ends_with("mix: 3 times: ERR no\n"), "{text}");
    }
}
