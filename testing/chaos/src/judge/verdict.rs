//! [`Verdict`]: the result of a run.

use dstore_sim::checker::Outcome;

use crate::clients::Record;

/// Maximum number of violations described in words. All are counted.
const KEPT_MAX: usize = 20;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// Number of requests judged.
    pub operations: u64,
    /// Number of requests that were answered.
    pub answered: u64,
    /// Number of requests that were refused.
    pub refused: u64,
    /// Number of requests with unknown outcome.
    pub unknown: u64,
    /// Number of acknowledged writes; a transaction counts once for each write in it.
    pub acknowledged: u64,
    /// Number of generations of keys.
    pub generations: u64,
    /// Total number of violations.
    pub violations: u64,
    /// Number of acknowledged writes that are missing at the end.
    pub lost: u64,
    /// Descriptions of the first violations.
    pub told: Vec<String>,
}

impl Verdict {
    /// Counts a violation.
    pub fn blame(&mut self, what: String) {
        self.violations += 1;
        if self.told.len() < KEPT_MAX {
            self.told.push(what);
        }
    }

    pub(super) fn count(&mut self, record: &Record) {
        self.operations += 1;
        match record.outcome {
            Outcome::Committed => self.answered += 1,
            Outcome::NotExecuted => self.refused += 1,
            Outcome::Unknown => self.unknown += 1,
        }
        self.acknowledged += if record.outcome == Outcome::Committed { record.what.writes() } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_are_all_counted_and_the_first_ones_told() {
        let mut verdict = Verdict::default();
        (0..100).for_each(|number| verdict.blame(number.to_string()));
        assert_eq!((verdict.violations, verdict.told.len()), (100, KEPT_MAX));
    }
}
