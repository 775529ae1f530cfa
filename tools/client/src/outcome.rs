//! [`Outcome`]: how a tool has ended.
//!
//! Every subcommand returns `anyhow::Result<Outcome>`: it is *complete*, *incomplete*, or, as the `Err`, *failed*. Only a complete
//! one exits with 0.
//!
//! A tool does not print warnings about missing data. It records what is missing in its outcome, and `main` prints that and picks the
//! exit code from the same record. A record cannot be taken back, so the warning and the exit code cannot disagree.

/// What a tool has left undone, or has found to be missing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "an outcome that is dropped hides what is missing"]
pub struct Outcome {
    missing: Vec<Missing>,
    /// Whether a check has found a fault that its own output describes.
    has_bad_verdict: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Missing {
    /// A sentence for the operator, without a final period.
    what: String,
    /// The flag with which the operator has accepted this loss.
    accepted_with: Option<&'static str>,
}

impl Outcome {
    /// The outcome of a tool that lacks nothing so far.
    pub fn complete() -> Outcome {
        Outcome { missing: Vec::new(), has_bad_verdict: false }
    }

    /// The outcome of a tool that lacks `what`.
    pub fn incomplete(what: impl Into<String>) -> Outcome {
        let mut outcome = Outcome::complete();
        outcome.lacks(what);
        outcome
    }

    /// Complete if `is_whole`, and otherwise incomplete with `what`.
    pub fn complete_if(is_whole: bool, what: impl Into<String>) -> Outcome {
        if is_whole { Outcome::complete() } else { Outcome::incomplete(what) }
    }

    /// The outcome of a check whose output ends with its verdict, so that nothing is left to report.
    pub fn of_verdict(is_good: bool) -> Outcome {
        Outcome { missing: Vec::new(), has_bad_verdict: !is_good }
    }

    /// Records that `what` is missing, which makes the outcome incomplete.
    pub fn lacks(&mut self, what: impl Into<String>) {
        self.missing.push(Missing { what: what.into(), accepted_with: None });
    }

    /// Records a loss that the operator can accept with `flag`, such as `--allow-gap`. The loss is reported either way, but makes the
    /// outcome incomplete only if the flag is not given. The report then names the flag.
    pub fn lacks_unless_accepted(&mut self, what: impl Into<String>, flag: &'static str, is_given: bool) {
        if is_given {
            self.missing.push(Missing { what: what.into(), accepted_with: Some(flag) });
        } else {
            self.lacks(format!("{}. {flag} accepts that", what.into()));
        }
    }

    /// Adds what another step of the same tool lacks.
    pub fn include(&mut self, step: Outcome) {
        self.missing.extend(step.missing);
        self.has_bad_verdict |= step.has_bad_verdict;
    }

    /// Whether nothing is missing, apart from losses that the operator has accepted.
    pub fn is_complete(&self) -> bool {
        !self.has_bad_verdict && self.missing.iter().all(|missing| missing.accepted_with.is_some())
    }

    /// One line for each thing that is missing, in the order in which they were recorded.
    pub fn report(&self) -> impl Iterator<Item = String> {
        self.missing.iter().map(|Missing { what, accepted_with }| match accepted_with {
            Some(flag) => format!("accepted with {flag}: {what}"),
            None => what.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_always_reported_and_only_its_own_flag_accepts_it() {
        let mut outcome = Outcome::complete();
        outcome.lacks_unless_accepted("an hour is not archived", "--allow-gap", true);
        assert!(outcome.is_complete());

        let mut step = Outcome::complete();
        step.lacks_unless_accepted("3 keys have changed", "--skip-changed", false);
        outcome.include(step);
        assert!(!outcome.is_complete());
        assert_eq!(
            Vec::from_iter(outcome.report()),
            ["accepted with --allow-gap: an hour is not archived", "3 keys have changed. --skip-changed accepts that"]
        );
    }
}
