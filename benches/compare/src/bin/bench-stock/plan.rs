//! [`Plan`]: what to measure, and how often.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::Context;

const ROUNDS: usize = 7;

/// The closing lines: names and ratios.
pub(crate) type Ratios = Vec<(String, f64)>;

/// See the [module](self).
pub(crate) struct Plan {
    rounds: usize,
    rows: Option<String>,
    beside: Option<String>,
    base: Option<PathBuf>,
}

impl Plan {
    pub(crate) fn from_environment() -> anyhow::Result<Plan> {
        let setting = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let rounds = setting("ROUNDS").map_or(Ok(ROUNDS), |rounds| rounds.parse().map(NonZeroUsize::get));
        let rounds = rounds.context("ROUNDS must be a positive number")?;
        Ok(Plan { rounds, rows: setting("ROWS"), beside: setting("BESIDE"), base: setting("BASE").map(PathBuf::from) })
    }

    pub(crate) fn has(&self, row: &str) -> bool {
        self.rows.as_ref().is_none_or(|rows| rows.split_whitespace().any(|word| row.starts_with(word)))
    }

    pub(crate) fn is_beside(&self, server: &str) -> bool {
        self.beside.as_ref().is_none_or(|names| names.split_whitespace().any(|name| name == server))
    }

    pub(crate) fn base(&self) -> Option<&Path> {
        self.base.as_deref()
    }

    /// Whose turn it is, through all rounds. Who begins changes with every round.
    pub(crate) fn turns(&self, sides: usize) -> impl Iterator<Item = usize> {
        (0..self.rounds).flat_map(move |round| (0..sides).map(move |side| (round + side) % sides))
    }
}

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// The list of Python packages, among them the installer for conda-forge.
pub(crate) fn requirements() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/requirements.txt")
}
