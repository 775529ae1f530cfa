//! [`Churner`]: runs `dstore cluster churn` while any fault wants it, and counts what it has done.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::AGAIN;
use super::process::Process;

/// The flags of a node in a run with churn: the planner splits, moves and repairs by itself too. Without churn, it only places the one range.
pub(super) fn placement_flags(node: usize, has_churn: bool) -> String {
    if !has_churn {
        return "--sharding false".to_owned();
    }
    format!("--replicas 3 --repair-after 3s --range-bytes-max 32MiB --range-bytes-min 1MiB --place zone={}", node % 4)
}

/// Whether the output of `dstore cluster status --json` shows no range that moves or lacks a copy.
pub(super) fn is_at_rest(status: &[u8]) -> bool {
    let status: String = String::from_utf8_lossy(status).split_whitespace().collect();
    ["ranges_moving", "ranges_short"].iter().all(|field| status.contains(&format!("\"{field}\":0")))
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Churner {
    log: PathBuf,
    faults: BTreeSet<u64>,
    process: Option<Process>,
}

impl Churner {
    pub(super) fn new(directory: &Path) -> Churner {
        Churner { log: directory.join("churn.log"), faults: BTreeSet::new(), process: None }
    }

    /// Runs `command` for a fault, unless it runs already. It ends at once if no node answers.
    pub(super) fn begin(&mut self, fault: u64, command: Command) -> std::io::Result<()> {
        if self.process.as_mut().is_none_or(|process| process.ended().is_some() && process.age() > AGAIN) {
            self.process = Some(Process::spawn(command, &self.log)?);
        }
        self.faults.insert(fault);
        Ok(())
    }

    /// The last fault kills the process, often in the middle of a change.
    pub(super) fn end(&mut self, fault: u64) {
        self.faults.remove(&fault);
        self.process.take_if(|_| self.faults.is_empty());
    }

    /// The numbers of splits, merges and moves that it has seen done.
    pub(super) fn changes(&self) -> [(&'static str, u64); 3] {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        ["split", "merge", "move"].map(|kind| (kind, log.lines().filter(|line| line.starts_with(kind)).count() as u64))
    }
}
