//! Finds the smallest part of a seed that still fails.
//!
//! As far as possible, a seed's draws do not depend on what is left out: an omitted fault is still drawn. But the run itself
//! changes, so leaving something out may hide an unrelated failure or cause another. Therefore any run that fails in the
//! same way as the seed is accepted. First whole kinds of faults are left out, then the faults after the last relevant one,
//! then single ones; then the duration, clients and transactions are reduced, until nothing helps any more.

use std::collections::{BTreeMap, BTreeSet};

use crate::narrow::Narrow;
use crate::nemesis::{KINDS, Kind};
use crate::options::Options;
use crate::run::{Outcome, kind_of};
use crate::time::SECOND;

/// Maximum number of runs for a search.
const RUNS_MAX: u32 = 400;

/// The result of a search.
#[derive(Debug)]
pub struct Shrunk {
    /// The smallest part that failed.
    pub narrow: Narrow,
    /// Its failure.
    pub outcome: Outcome,
    /// The number of runs.
    pub runs: u32,
}

struct Search<F> {
    run: F,
    best: Shrunk,
    /// The original failure of the unrestricted seed.
    wanted: String,
}

impl<F: Fn(&Narrow) -> Outcome> Search<F> {
    /// Tries a change. If the run still fails in the same way, it becomes the new best result.
    fn fails(&mut self, change: impl FnOnce(&mut Narrow)) -> bool {
        let mut narrow = self.best.narrow.clone();
        change(&mut narrow);
        if self.best.runs >= RUNS_MAX || narrow == self.best.narrow {
            return false;
        }
        self.best.runs += 1;
        let outcome = (self.run)(&narrow);
        let failed = outcome.failures.iter().any(|failure| kind_of(failure) == self.wanted);
        if failed {
            (self.best.narrow, self.best.outcome) = (narrow, outcome);
        }
        failed
    }

    fn leave_out_kinds(&mut self) {
        // After a panic there are no counts, so all kinds are tried.
        let counted: BTreeMap<Kind, u64> = self.best.outcome.faults.clone();
        for kind in KINDS.into_iter().filter(|kind| counted.is_empty() || counted.contains_key(kind)) {
            if !self.best.narrow.without.contains(&kind) {
                self.fails(|narrow| narrow.without.extend([kind]));
            }
        }
    }

    /// Leaves out halves, quarters and so on of the remaining faults (Zeller and Hildebrandt, TSE 2002).
    fn leave_out_faults(&mut self, struck: u64) {
        let all = || (0..struck).collect::<BTreeSet<u64>>();
        let mut pieces = 2;
        loop {
            let left: Vec<u64> = self.best.narrow.only.clone().unwrap_or_else(all).into_iter().collect();
            if left.is_empty() {
                return;
            }
            let size = left.len().div_ceil(pieces);
            let without = |piece: &[u64]| left.iter().copied().filter(|fault| !piece.contains(fault)).collect();
            let helped = left.chunks(size).rev().any(|piece| self.fails(|narrow| narrow.only = Some(without(piece))));
            if helped {
                pieces = pieces.saturating_sub(1).max(2);
            } else if size == 1 {
                return;
            } else {
                pieces *= 2;
            }
        }
    }

    /// The smallest number between 1 and `most` that fails, by bisection, as if all larger ones failed too.
    fn least(&mut self, most: u64, mut set: impl FnMut(&mut Narrow, u64)) {
        let (mut low, mut high) = (0, most);
        while high - low > 1 {
            let middle = low.midpoint(high);
            if self.fails(|narrow| set(narrow, middle)) {
                high = middle;
            } else {
                low = middle;
            }
        }
    }
}

/// Finds the smallest part of a failing seed that fails in the same way. `run` runs the seed with restrictions.
pub fn shrink(options: &Options, run: impl Fn(&Narrow) -> Outcome) -> Shrunk {
    let narrow = options.narrow.clone();
    let outcome = run(&narrow);
    let wanted = outcome.failures.first().map(|failure| kind_of(failure));
    let best = Shrunk { narrow, outcome, runs: 1 };
    let Some(wanted) = wanted else { return best };
    let mut search = Search { run, best, wanted };
    loop {
        let before = search.best.narrow.clone();
        search.leave_out_kinds();
        // A run that panicked has no count.
        let struck = if search.best.outcome.struck == 0 { 100 } else { search.best.outcome.struck };
        search.leave_out_faults(struck);
        let seconds = search.best.narrow.faults_max.min(20 * SECOND) / SECOND;
        search.least(seconds, |narrow, seconds| narrow.faults_max = seconds * SECOND);
        search.least(6.min(search.best.narrow.clients_max as u64), |narrow, clients| {
            narrow.clients_max = clients as usize
        });
        let (committed, refused, unknown) = search.best.outcome.transactions;
        let transactions = (committed + refused + unknown).min(search.best.narrow.transactions_max) as u64;
        search.least(transactions, |narrow, most| narrow.transactions_max = most as usize);
        if search.best.narrow == before || search.best.runs >= RUNS_MAX {
            return search.best;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[allow(clippy::disallowed_methods)]
    fn options() -> Options {
        Options {
            seed: 1,
            trace: false,
            epoch: std::time::Instant::now(),
            narrow: Narrow::default(),
            #[cfg(feature = "planted")]
            planted: None,
        }
    }

    #[test]
    fn another_failure_is_not_taken_for_the_one_that_is_looked_for() {
        // Without fault 7 another failure occurs, which needs no faults.
        let run = |narrow: &Narrow| {
            let failure = if narrow.lets(7, Kind::Crash) {
                format!("clients do not succeed within {} s: n1 is down", 60 + narrow.only.iter().count())
            } else {
                "n4 stopped: the disk is full".to_owned()
            };
            Outcome { failures: vec![failure], struck: 20, ..Outcome::default() }
        };
        let found = shrink(&options(), run);
        assert_eq!(found.narrow.only, Some(BTreeSet::from([7])));
        assert!(found.outcome.failures[0].starts_with("clients do not succeed"), "{:?}", found.outcome.failures);
    }

    #[test]
    fn failures_are_known_by_what_they_say_and_panics_by_their_place() {
        assert_eq!(kind_of("n4 stopped: 7 of 9\nand more"), kind_of("n13 stopped: 8 of 10"));
        assert_ne!(kind_of("n4 stopped: the disk is full"), kind_of("n4 stopped: entries are missing"));
        let panic = |line| format!("panicked at crates/node/src/node.rs:{line}:9:\nit is 5");
        assert_ne!(kind_of(&panic(10)), kind_of(&panic(11)));
    }

    #[test]
    fn what_does_not_matter_is_left_out() {
        // Fails if faults 7 and 31 occur, with two clients and 40 transactions.
        let run = |narrow: &Narrow| {
            let lets = |number| narrow.lets(number, Kind::Crash);
            let fails = lets(7) && lets(31) && narrow.clients_max >= 2 && narrow.transactions_max >= 40;
            let failures = fails.then(|| "it fails".to_owned()).into_iter().collect();
            let faults = BTreeMap::from([(Kind::Crash, 20), (Kind::Pause, 30)]);
            Outcome { failures, faults, struck: 50, transactions: (500, 3, 2), ..Outcome::default() }
        };
        let found = shrink(&options(), run);
        assert_eq!(found.narrow.only, Some(BTreeSet::from([7, 31])));
        assert_eq!(found.narrow.without, BTreeSet::from([Kind::Pause]));
        assert_eq!((found.narrow.clients_max, found.narrow.transactions_max), (2, 40));
        let arguments = " --without pause --only 7,31 --clients 2 --transactions 40 --seconds 1";
        assert_eq!(found.narrow.arguments(), arguments);
    }
}
