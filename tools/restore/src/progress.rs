//! [`ProgressLine`]: the progress display of a long-running command. Updates are rate-limited, so callers may report every step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dstore_config::terminal::say;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Interval between progress lines if standard error is not a terminal.
const NON_TTY_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between redraws of the progress line on a terminal.
const DRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Shows progress on standard error if it is a terminal, else as lines on standard output. Clears the line when dropped.
pub(crate) struct ProgressLine {
    bar: ProgressBar,
    began: Instant,
    last_shown: Instant,
    /// Prints a line that stays.
    print: fn(&str),
    /// Set only for work within a node, which this flag cancels.
    is_cancelled: Option<Arc<AtomicBool>>,
}

impl ProgressLine {
    pub(crate) fn new() -> ProgressLine {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(4));
        bar.set_style(ProgressStyle::with_template("{msg}").expect("the template is constant"));
        let print = |text: &str| say(&format!("{text}\n"));
        ProgressLine { bar, began: Instant::now(), last_shown: Instant::now(), print, is_cancelled: None }
    }

    /// Creates one for work within a node. It writes its lines to `log`, and another thread may cancel the work.
    pub(crate) fn within_node(log: fn(&str), is_cancelled: Arc<AtomicBool>) -> ProgressLine {
        let now = Instant::now();
        ProgressLine {
            bar: ProgressBar::hidden(),
            began: now,
            last_shown: now,
            print: log,
            is_cancelled: Some(is_cancelled),
        }
    }

    /// Whether the work should end early.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    /// Updates the progress line, unless the last update was too recent. `text` gets the time elapsed since the start.
    pub(crate) fn show(&mut self, text: impl FnOnce(Duration) -> String) {
        let interval = if self.bar.is_hidden() { NON_TTY_PROGRESS_INTERVAL } else { DRAW_INTERVAL };
        if self.last_shown.elapsed() < interval {
            return;
        }
        self.show_now(text(self.began.elapsed()));
    }

    /// Updates the progress line, however recent the last update was.
    pub(crate) fn show_now(&mut self, text: String) {
        self.last_shown = Instant::now();
        if self.bar.is_hidden() { self.print_message(&text) } else { self.bar.set_message(text) }
    }

    /// Whether the progress is drawn on a terminal.
    pub(crate) fn has_terminal(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Prints a message that later progress updates do not overwrite.
    pub(crate) fn print_message(&self, text: &str) {
        self.bar.suspend(|| (self.print)(text));
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
