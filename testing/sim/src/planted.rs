//! [`Bug`]: a planted bug, and the search for a seed at which its check catches it.

use std::fmt;
use std::ops::Range;

use dstore_node::Planted;

use crate::run::{Options, Outcome, run};

/// A planted bug of every node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Bug(pub(crate) Planted);

/// The result of [`Bug::hunt`].
#[derive(Debug, Default)]
pub struct Hunt {
    /// The first seed at which the bug's own check has failed, and the first line of that report.
    pub caught: Option<(u64, String)>,
    /// For each earlier seed at which only other checks have failed, the first line of a report.
    pub others: Vec<String>,
}

impl Bug {
    /// Every bug.
    pub fn all() -> impl Iterator<Item = Bug> {
        Planted::ALL.into_iter().map(Bug)
    }

    /// Runs seeds with this bug, one after the other, until its own check catches it.
    pub fn hunt(self, options: &Options, seeds: Range<u64>) -> Hunt {
        let mut others = Vec::new();
        for seed in seeds {
            let Outcome { failures, .. } = run(Options { seed, planted: Some(self), ..options.clone() });
            let mut reports = failures.iter().filter_map(|failure| failure.lines().next());
            if let Some(own) = reports.clone().find(|report| report.contains(self.check())) {
                return Hunt { caught: Some((seed, own.to_owned())), others };
            }
            others.extend(reports.next().map(str::to_owned));
        }
        Hunt { caught: None, others }
    }
}

impl fmt::Debug for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
