//! [`Lasting`]: tells the problems that last from those that pass by themselves, such as an election or a change of members.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A problem lasts once every look has found it for so long.
pub const LASTS_AFTER: Duration = Duration::from_secs(2);

/// Looks that are further apart say nothing about the time between them.
const GAP_MAX: Duration = Duration::from_secs(5);

/// See the [module](self). A problem is known by a name, which must not contain figures that change while it lasts.
#[derive(Default)]
pub struct Lasting {
    looked_at: Option<Instant>,
    since: BTreeMap<String, Instant>,
}

impl Lasting {
    /// Takes in all problems that a look has found.
    pub fn look(&mut self, now: Instant, problems: impl IntoIterator<Item = String>) {
        let mut before = std::mem::take(&mut self.since);
        if self.looked_at.replace(now).is_some_and(|at| now.saturating_duration_since(at) > GAP_MAX) {
            before.clear();
        }
        for problem in problems {
            let since = before.get(&problem).copied().unwrap_or(now);
            self.since.insert(problem, since);
        }
    }

    /// For how long a problem had been there at the last look.
    pub fn age(&self, problem: &str) -> Duration {
        self.looked_at
            .zip(self.since.get(problem))
            .map_or(Duration::ZERO, |(now, since)| now.saturating_duration_since(*since))
    }

    /// Whether a problem lasts.
    pub fn has(&self, problem: &str) -> bool {
        self.age(problem) >= LASTS_AFTER
    }
}
