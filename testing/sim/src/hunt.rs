//! The search for a seed at which a planted bug's check catches it.

use std::ops::Range;

use crate::options::Options;
use crate::planted::Bug;
use crate::run::{Outcome, run};

/// The result of [`Bug::hunt`].
#[derive(Debug, Default)]
pub struct Hunt {
    /// The first seed at which the bug's own check has failed, and the first line of that report.
    pub caught: Option<(u64, String)>,
    /// For each earlier seed at which only other checks have failed, the first line of a report.
    pub others: Vec<String>,
}

impl Bug {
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
