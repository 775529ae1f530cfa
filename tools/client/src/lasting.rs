//! [`Lasting`]: tells the problems that last from those that pass by themselves, such as an election or a change of members.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A problem lasts once every look has found it for so long.
pub const LASTS_AFTER: Duration = Duration::from_secs(2);

/// Two looks that are further apart may have met two passing problems of the same name.
const GAP_MAX: Duration = Duration::from_secs(5);

/// A problem that was found across so many such gaps in a row is no coincidence. Scripts and hidden tabs look rarely.
const GAPS_MIN: u32 = 2;

/// The looks in a row that have found a problem.
#[derive(Clone, Copy)]
struct Streak {
    first: Instant,
    /// The first look after the last gap.
    resumed: Instant,
    gaps: u32,
}

/// Tracks how long each problem has existed, to tell lasting problems from passing ones. A problem is known by a name, which must not contain figures that change while it lasts.
#[derive(Default)]
pub struct Lasting {
    looked_at: Option<Instant>,
    streaks: BTreeMap<String, Streak>,
}

impl Lasting {
    /// Takes in all problems that a look has found.
    pub fn look(&mut self, now: Instant, problems: impl IntoIterator<Item = String>) {
        let before = std::mem::take(&mut self.streaks);
        let is_gap = self.looked_at.replace(now).is_some_and(|at| now.saturating_duration_since(at) > GAP_MAX);
        for problem in problems {
            let streak = match before.get(&problem) {
                Some(streak) if is_gap => Streak { resumed: now, gaps: streak.gaps.saturating_add(1), ..*streak },
                Some(streak) => *streak,
                None => Streak { first: now, resumed: now, gaps: 0 },
            };
            self.streaks.insert(problem, streak);
        }
    }

    /// For how long a problem had been there at the last look.
    pub fn age(&self, problem: &str) -> Duration {
        let Some((now, streak)) = self.looked_at.zip(self.streaks.get(problem)) else { return Duration::ZERO };
        now.saturating_duration_since(if streak.gaps >= GAPS_MIN { streak.first } else { streak.resumed })
    }

    /// Whether a problem lasts.
    pub fn has(&self, problem: &str) -> bool {
        self.age(problem) >= LASTS_AFTER
    }
}
