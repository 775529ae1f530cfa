//! [`Line`]: one line that says how far a command has come.

use std::time::{Duration, Instant};

use dstore_config::terminal::say;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Interval of lines if there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The same on a terminal, where the line is replaced.
const DRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Shows progress on standard error if it is a terminal, else as lines on standard output. Clears the line when dropped.
pub(crate) struct Line {
    bar: ProgressBar,
    began: Instant,
    told: Instant,
}

impl Line {
    pub(crate) fn new() -> Line {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(4));
        bar.set_style(ProgressStyle::with_template("{msg}").expect("the template is constant"));
        Line { bar, began: Instant::now(), told: Instant::now() }
    }

    /// Shows a text, if it is time to. `text` gets the time since the beginning.
    pub(crate) fn show(&mut self, text: impl FnOnce(Duration) -> String) {
        let interval = if self.bar.is_hidden() { LINE_INTERVAL } else { DRAW_INTERVAL };
        if self.told.elapsed() < interval {
            return;
        }
        self.told = Instant::now();
        let text = text(self.began.elapsed());
        if self.bar.is_hidden() { say(&format!("{text}\n")) } else { self.bar.set_message(text) }
    }

    /// Prints a line that stays.
    pub(crate) fn note(&self, text: &str) {
        self.bar.suspend(|| say(&format!("{text}\n")));
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
