//! `dstore doctor`: looks at the machine that a node runs on, or will run on, and says what to change.
//!
//! It changes nothing. To measure the disk, it writes a file without a name, which vanishes with the process. Everything takes a few
//! seconds: what may hang is asked on other threads, which are given up after a while.
//!
//! Each check is a pure function from what the system says to a [`Finding`]; [`machine`], [`disk`] and [`network`] have them.

mod disk;
mod machine;
mod network;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use dstore_config::terminal::{aligned, say};
use dstore_config::{Config, Settings};

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Good,
    /// The node works, but not as well as it could.
    Fair,
    /// The node will not start, will lose data, or will often stand still.
    Wrong,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq)]
struct Finding {
    what: &'static str,
    verdict: Verdict,
    /// What was found.
    found: String,
    /// What to change, and why; empty if nothing.
    advice: String,
}

impl Finding {
    fn good(what: &'static str, found: impl Into<String>) -> Finding {
        Finding { what, verdict: Verdict::Good, found: found.into(), advice: String::new() }
    }

    fn fair(what: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding { what, verdict: Verdict::Fair, found: found.into(), advice: advice.into() }
    }

    fn wrong(what: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Finding {
        Finding { what, verdict: Verdict::Wrong, found: found.into(), advice: advice.into() }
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
    /// Looks at everything, and prints it. `version` is the program's version, which is compared with that of each peer.
    ///
    /// # Errors
    ///
    /// The configuration is invalid.
    pub fn run(self, version: &str) -> anyhow::Result<ExitCode> {
        let file = self.config.map(|path| Settings::read(&path)).transpose()?.unwrap_or_default();
        let mut settings = Settings { data_dir: self.data_dir, ..Settings::default() }.or(file);
        settings.data_dir.get_or_insert_with(|| ".".into());
        let findings = examine(&settings.resolve()?, version);
        say(&report(&findings));
        let is_wrong = findings.iter().any(|finding| finding.verdict == Verdict::Wrong);
        Ok(if is_wrong { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }
}

fn examine(config: &Config, version: &str) -> Vec<Finding> {
    let clock = machine::Clock::begin();
    // The disk is measured while the peers are asked.
    let syncs = disk::Measurement::start(&config.data_dir);
    let peers = network::ask_peers(config);
    let mut findings = vec![syncs.judge(Duration::from_millis(config.node.disk_stall_ms))];
    findings.extend(disk::look(config));
    findings.extend(clock.judge());
    findings.extend(machine::look(config));
    findings.extend(network::look(config, &peers, version));
    findings
}

/// The table, and what to change, the worst first.
fn report(findings: &[Finding]) -> String {
    let mut rows = vec![["check", "verdict", "found"].map(str::to_owned)];
    for Finding { what, verdict, found, .. } in findings {
        let verdict = match verdict {
            Verdict::Good => "ok",
            Verdict::Fair => "could be better",
            Verdict::Wrong => "WRONG",
        };
        rows.push([(*what).to_owned(), verdict.to_owned(), found.clone()]);
    }
    let mut text = aligned(&rows);
    let mut advice: Vec<&Finding> = findings.iter().filter(|finding| !finding.advice.is_empty()).collect();
    advice.sort_by_key(|finding| std::cmp::Reverse(finding.verdict));
    match advice.len() {
        0 => text += "\nnothing to change\n",
        _ => text += "\nto change:\n",
    }
    for Finding { what, advice, .. } in advice {
        text += &format!("- {what}: {advice}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_comes_first_in_the_list_of_changes() {
        let findings = [
            Finding::good("disk", "fast"),
            Finding::fair("swap", "on", "turn it off"),
            Finding::wrong("space", "none", "make room"),
        ];
        let expected = "check  verdict          found\ndisk   ok               fast\nswap   could be better  on\n\
                        space  WRONG            none\n\nto change:\n- space: make room\n- swap: turn it off\n";
        assert_eq!(report(&findings), expected);
        assert!(report(&findings[..1]).ends_with("\nnothing to change\n"));
    }
}
