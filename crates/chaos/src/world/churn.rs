//! [`Churner`]: runs `dstore cluster churn` while any fault wants it, and counts what it has done.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::AGAIN;
use super::process::Process;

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

    /// The numbers of splits and of merges that it has seen done.
    pub(super) fn changes(&self) -> [(&'static str, u64); 2] {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        ["split", "merge"].map(|kind| (kind, log.lines().filter(|line| line.starts_with(kind)).count() as u64))
    }
}
