//! [`Report`]: logs what a node waits for.

use std::time::{Duration, Instant};

/// Delay before the first line, so that a short wait logs nothing.
const FIRST_REPORT: Duration = Duration::from_secs(1);

/// Logs a reason when it differs from the last one.
pub struct Report {
    subject: &'static str,
    last: String,
    from: Instant,
}

impl Report {
    /// Each line begins with `subject`.
    pub fn new(subject: &'static str) -> Report {
        Report { subject, last: String::new(), from: Instant::now() + FIRST_REPORT }
    }

    /// The wait goes on for this reason.
    pub fn say(&mut self, why: String) {
        if Instant::now() >= self.from && self.last != why {
            tracing::info!("{}: {why}", self.subject);
            self.last = why;
        }
    }
}
