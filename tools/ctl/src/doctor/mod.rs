//! `dstore doctor`: checks whether a machine is fit to run a node, and recommends changes.
//!
//! The command changes nothing: its only test file is unlinked at once. It takes a few seconds, because the disk and
//! network probes run on other threads with timeouts.
//!
//! Each check turns an observation of the system into a [`CheckResult`]. The checks are in [`machine`], [`disk`] and
//! [`network`].

mod disk;
mod machine;
mod network;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dstore_client::outcome::Outcome;
use dstore_config::terminal::{aligned, say};
use dstore_config::{Config, Settings};

/// The severity of a check's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Good,
    /// The node works, but not as well as it could.
    Warning,
    /// The node will fail to start, lose data, or stall often.
    Critical,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq)]
struct CheckResult {
    what: &'static str,
    verdict: Severity,
    /// The observed value or condition, as shown in the report.
    found: String,
    /// The recommended change and its reason; empty if the check passed.
    advice: String,
}

impl CheckResult {
    fn good(what: &'static str, found: impl Into<String>) -> CheckResult {
        CheckResult { what, verdict: Severity::Good, found: found.into(), advice: String::new() }
    }

    fn warning(what: &'static str, found: impl Into<String>, advice: impl Into<String>) -> CheckResult {
        CheckResult { what, verdict: Severity::Warning, found: found.into(), advice: advice.into() }
    }

    fn critical(what: &'static str, found: impl Into<String>, advice: impl Into<String>) -> CheckResult {
        CheckResult { what, verdict: Severity::Critical, found: found.into(), advice: advice.into() }
    }
}

/// The arguments of `dstore doctor`.
#[derive(Args)]
pub struct Doctor {
    /// Data directory of the node, which need not exist yet [default: the one of the configuration, or this directory]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// The node's configuration: its addresses, peers and memory are looked at too
    #[arg(long, value_name = "FILE.toml")]
    config: Option<PathBuf>,
}

impl Doctor {
    /// Runs all checks, and prints the report. `version` is this binary's version, which is compared with each peer's.
    ///
    /// # Errors
    ///
    /// The configuration is invalid.
    pub fn run(self, version: &str) -> anyhow::Result<Outcome> {
        let file = self.config.map(|path| Settings::read(&path)).transpose()?.unwrap_or_default();
        let mut settings = Settings { data_dir: self.data_dir, ..Settings::default() }.or(file);
        settings.data_dir.get_or_insert_with(|| ".".into());
        let results = run_all_checks(&settings.resolve()?, version);
        say(&format_report(&results));
        let is_wrong = results.iter().any(|result| result.verdict == Severity::Critical);
        Ok(Outcome::of_verdict(!is_wrong))
    }
}

fn run_all_checks(config: &Config, version: &str) -> Vec<CheckResult> {
    let clock = machine::ClockStepDetector::begin();
    // Measure fsync latency in the background while probing the peers.
    let syncs = disk::FsyncProbe::start(&config.data_dir);
    let peers = network::probe_peers(config);
    let mut results = vec![syncs.finish(Duration::from_millis(config.node.disk_stall_ms))];
    results.extend(disk::run_checks(config));
    results.extend(clock.finish());
    results.extend(machine::run_checks(config));
    results.extend(network::run_checks(config, &peers, version));
    results
}

/// Formats the results as a table, followed by the recommended changes, the most severe first.
fn format_report(results: &[CheckResult]) -> String {
    let mut rows = vec![["check", "verdict", "found"].map(str::to_owned)];
    for CheckResult { what, verdict, found, .. } in results {
        let verdict = match verdict {
            Severity::Good => "ok",
            Severity::Warning => "could be better",
            Severity::Critical => "WRONG",
        };
        rows.push([(*what).to_owned(), verdict.to_owned(), found.clone()]);
    }
    let mut text = aligned(&rows);
    let mut advice: Vec<&CheckResult> = results.iter().filter(|result| !result.advice.is_empty()).collect();
    advice.sort_by_key(|result| std::cmp::Reverse(result.verdict));
    match advice.len() {
        0 => text += "\nnothing to change\n",
        _ => text += "\nto change:\n",
    }
    for CheckResult { what, advice, .. } in advice {
        text += &format!("- {what}: {advice}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_comes_first_in_the_list_of_changes() {
        let results = [
            CheckResult::good("disk", "fast"),
            CheckResult::warning("swap", "on", "turn it off"),
            CheckResult::critical("space", "none", "make room"),
        ];
        let expected = "check  verdict          found\ndisk   ok               fast\nswap   could be better  on\n\
                        space  WRONG            none\n\nto change:\n- space: make room\n- swap: turn it off\n";
        assert_eq!(format_report(&results), expected);
        assert!(format_report(&results[..1]).ends_with("\nnothing to change\n"));
    }
}
