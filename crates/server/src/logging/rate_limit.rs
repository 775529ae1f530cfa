//! Limits on the number of log lines.
//!
//! Anyone who can reach a port can trigger log lines repeatedly. So each place in the code may log [`LINES_MAX`] lines per
//! [`WINDOW`]; further lines are counted, and the count is logged. The levels `debug` and `trace` are not limited.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;

/// Maximum lines per place in the code within [`WINDOW`]. More than a healthy cluster ever logs.
const LINES_MAX: u32 = 20;

/// The period for this limit.
const WINDOW: Duration = Duration::from_secs(10);

static QUOTAS: LazyLock<Mutex<Quotas<Identifier>>> = LazyLock::new(Mutex::default);

/// The counts of this process.
pub fn quotas() -> MutexGuard<'static, Quotas<Identifier>> {
    QUOTAS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Logs how many lines were dropped, for each place whose window has ended; with `all`, for every place. Returns when
/// to call this again, if needed.
pub fn tell_left_out(all: bool) -> Option<Duration> {
    let now = Instant::now();
    let (over, next) = quotas().take_over(now, all);
    for LeftOut { lines, like } in over {
        tracing::warn!("{lines} similar lines were omitted: {like}");
    }
    next.map(|at| at.saturating_duration_since(now))
}

/// Counts logged and dropped lines per place.
#[derive(Debug)]
pub struct Quotas<K> {
    places: HashMap<K, Quota>,
    /// Counts of windows that have ended, to be logged.
    over: Vec<LeftOut>,
}

impl<K> Default for Quotas<K> {
    fn default() -> Quotas<K> {
        Quotas { places: HashMap::new(), over: Vec::new() }
    }
}

#[derive(Debug)]
struct Quota {
    until: Instant,
    said: u32,
    left_out: LeftOut,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LeftOut {
    lines: u64,
    /// The first line that was logged, as an example.
    like: String,
}

/// Whether a line may be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    First,
    Said,
    FirstLeftOut,
    LeftOut,
}

impl<K: Eq + Hash> Quotas<K> {
    /// Counts a line of a place, and decides about it.
    pub fn admit(&mut self, place: K, now: Instant) -> Verdict {
        let fresh = || Quota { until: now + WINDOW, said: 0, left_out: LeftOut::default() };
        let quota = self.places.entry(place).or_insert_with(fresh);
        if now >= quota.until {
            let ended = std::mem::replace(quota, fresh());
            self.over.extend(Some(ended.left_out).filter(|left_out| left_out.lines > 0));
        }
        if quota.said < LINES_MAX {
            quota.said += 1;
            return if quota.said == 1 { Verdict::First } else { Verdict::Said };
        }
        quota.left_out.lines += 1;
        if quota.left_out.lines == 1 { Verdict::FirstLeftOut } else { Verdict::LeftOut }
    }

    /// Stores an example line for a place.
    pub fn name(&mut self, place: &K, like: String) {
        if let Some(quota) = self.places.get_mut(place) {
            quota.left_out.like = like;
        }
    }

    /// The counts to log now, and when the next ones are due.
    fn take_over(&mut self, now: Instant, all: bool) -> (Vec<LeftOut>, Option<Instant>) {
        let mut over = std::mem::take(&mut self.over);
        let mut next = None;
        for quota in self.places.values_mut().filter(|quota| quota.left_out.lines > 0) {
            if all || now >= quota.until {
                over.push(quota.left_out.clone());
                quota.left_out.lines = 0;
            } else {
                next = Some(next.map_or(quota.until, |next: Instant| next.min(quota.until)));
            }
        }
        (over, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_says_so_many_lines_and_then_how_many_more_there_were() {
        let (mut quotas, begun) = (Quotas::default(), Instant::now());
        assert_eq!(quotas.admit("flood", begun), Verdict::First);
        quotas.name(&"flood", "water".to_owned());
        assert!((1..LINES_MAX).all(|_| quotas.admit("flood", begun) == Verdict::Said));
        assert_eq!(quotas.admit("flood", begun), Verdict::FirstLeftOut);
        assert!((0..99).all(|_| quotas.admit("flood", begun) == Verdict::LeftOut));
        assert_eq!(quotas.admit("other", begun), Verdict::First, "others are not held back");

        assert_eq!(quotas.take_over(begun, false), (Vec::new(), Some(begun + WINDOW)));
        let left_out = || LeftOut { lines: 100, like: "water".to_owned() };
        assert_eq!(quotas.take_over(begun + WINDOW, false), (vec![left_out()], None));
        assert_eq!(quotas.take_over(begun + WINDOW, false), (Vec::new(), None), "once");
        assert_eq!(quotas.admit("flood", begun + WINDOW), Verdict::First);
    }

    #[test]
    fn what_was_left_out_is_told_even_if_the_next_flood_begins_first_or_the_program_ends() {
        let (mut quotas, begun) = (Quotas::default(), Instant::now());
        let flood = |quotas: &mut Quotas<&str>, at| {
            let verdicts: Vec<Verdict> = (0..LINES_MAX + 5).map(|_| quotas.admit("flood", at)).collect();
            assert_eq!(verdicts.last(), Some(&Verdict::LeftOut));
        };
        flood(&mut quotas, begun);
        flood(&mut quotas, begun + WINDOW);
        let told = |(over, _): (Vec<LeftOut>, Option<Instant>)| over.iter().map(|over| over.lines).collect::<Vec<_>>();
        assert_eq!(told(quotas.take_over(begun + WINDOW, false)), [5]);
        assert_eq!(told(quotas.take_over(begun + WINDOW, true)), [5]);
    }
}
