//! [`ProblemDebouncer`] debounces health problems, so that an election or a membership change raises no alarm.
//!
//! A problem counts as persistent only after consecutive polls have found it for [`PROBLEM_PERSISTENT_AFTER`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A problem counts as persistent once every poll has found it for this duration.
pub const PROBLEM_PERSISTENT_AFTER: Duration = Duration::from_secs(2);

/// If two health polls are further apart than this, a problem that both find counts as new, because they may have seen two separate short
/// problems.
const GAP_BETWEEN_POLLS_MAX: Duration = Duration::from_secs(5);

/// A long pause between polls normally resets a problem's age. After this many such pauses, the age counts from when the problem was first
/// seen. Otherwise callers that poll rarely would never see a persistent problem.
const POLL_GAPS_UNTIL_PERSISTENT: u32 = 2;

/// A series of consecutive polls that have all found the same problem.
#[derive(Clone, Copy)]
struct ProblemStreak {
    first: Instant,
    /// The time of the first health poll after the latest long pause in polling. Equals `first` if there has been no such pause.
    resumed: Instant,
    gaps: u32,
}

/// Tracks the age of each health problem, to tell persistent problems from transient ones. A problem is identified by
/// its name, so the name must not contain changing numbers.
#[derive(Default)]
pub struct ProblemDebouncer {
    polled_at: Option<Instant>,
    streaks: BTreeMap<String, ProblemStreak>,
}

impl ProblemDebouncer {
    /// Records the problems that one poll has found, and forgets all others.
    pub fn record_poll(&mut self, now: Instant, problems: impl IntoIterator<Item = String>) {
        let before = std::mem::take(&mut self.streaks);
        let is_gap =
            self.polled_at.replace(now).is_some_and(|at| now.saturating_duration_since(at) > GAP_BETWEEN_POLLS_MAX);
        for problem in problems {
            let streak = match before.get(&problem) {
                Some(streak) if is_gap => {
                    ProblemStreak { resumed: now, gaps: streak.gaps.saturating_add(1), ..*streak }
                }
                Some(streak) => *streak,
                None => ProblemStreak { first: now, resumed: now, gaps: 0 },
            };
            self.streaks.insert(problem, streak);
        }
    }

    /// How long `problem` had existed at the last poll; zero if that poll did not find it.
    pub fn age(&self, problem: &str) -> Duration {
        let Some((now, streak)) = self.polled_at.zip(self.streaks.get(problem)) else { return Duration::ZERO };
        now.saturating_duration_since(if streak.gaps >= POLL_GAPS_UNTIL_PERSISTENT {
            streak.first
        } else {
            streak.resumed
        })
    }

    /// Whether `problem` has persisted for at least [`PROBLEM_PERSISTENT_AFTER`].
    pub fn is_persistent(&self, problem: &str) -> bool {
        self.age(problem) >= PROBLEM_PERSISTENT_AFTER
    }
}
